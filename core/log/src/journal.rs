//! Write-ahead log: a sequence of checksummed segment files.
//!
//! [`Journal::append`] buffers records as a batch; they are durable once [`Journal::sync`] returns.
//! A batch is one write and one sync, and no batch is written before the sync of the previous one
//! has finished.
//!
//! Owns the positions of batches, the change to the next segment, the end record, and the repair
//! of an incomplete last batch. Never decides what to log or when to sync.
//!
//! JOURNAL-1: everything before `link` is durable; the end mark is at `link` while no sync is
//! running.
//! JOURNAL-2: after a failed write or sync, nothing more is written. Only a write that finds the
//!     disk full is retried first, with space from the reserve.
//! JOURNAL-3: a segment always has space for the batch that seals it.

mod open;
mod probe;

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_planted::planted;

pub(crate) use self::open::start;
use crate::batch::{BATCH_HEAD, BatchChecksum, batch_bytes};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::end_record::EndRecord;
use crate::error::LogError;
use crate::position::{EntryAt, Link, Position, ReplayPoint, ReplayPoints, SEGMENT_HEAD, Segments};
use crate::record::{
    CopiedValue, ENTRY_HEAD, Entry, HARD_STATE_BYTES, HardState, encode_entry, encode_hard_state,
    encode_moved, encode_sealed,
};
use crate::replay::Tail;
use crate::reserve::{
    Batches, check_overwrite, next_segment_bytes, prepare_segment, release_for_overwrite,
    with_reserve,
};
use crate::rewind::{self, SHORT_SEGMENT};
use crate::segment::{Config, Header, end_write, longest_batch, seal_bytes, segment_name};

/// A batch is written before it exceeds this size, unless a single record is longer. In bytes.
const BATCH_TARGET: usize = 4 << 20;
/// The mean size from which batches are [`Batches::Large`], in bytes. From here on, the zeros for
/// a batch are more than the metadata that its sync writes without them.
const LARGE_BATCH: usize = 32 << 10;
/// Space for a few batches with a hard state, in bytes.
const VOTE_BYTES: usize = 512;

/// The member's Raft state after some of the journal's records.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct RaftState {
    last_index: u64,
    hard: HardState,
}

/// The write-ahead log of one member.
#[derive(Debug)]
pub struct Journal<D> {
    disk: D,
    directory: DirectoryId,
    config: Config,
    /// The segments up to the one being written.
    segments: Segments,
    /// The file name and length of the segment being written.
    name: String,
    segment_bytes: u32,
    checksum: BatchChecksum,
    /// Where the buffered batch will be written: the end of the durable part.
    link: Link,
    /// The state without the buffered records.
    durable: RaftState,
    /// The state with them.
    buffered: RaftState,
    /// The highest known commit index.
    commit: u64,
    /// Space for the batch's header, then the buffered records.
    batch: Vec<u8>,
    /// The contents of the end record.
    recorded: EndRecord,
    /// A moving average over about the last eight batches, in bytes.
    mean_batch: usize,
    /// Whether the next segment is ready for use.
    next_prepared: bool,
    /// See [`Self::is_low_on_space`].
    is_low_on_space: bool,
    poisoned: bool,
    /// See [`Self::defer_syncs`].
    defers_syncs: bool,
    points: ReplayPoints,
    tail: Tail,
}

impl<D: Disk> Journal<D> {
    /// Buffers a hard state and entries, in this order, for the next [`Journal::sync`].
    ///
    /// Adds the location of each entry's data to `locations`. Writes and syncs buffered records by
    /// itself when there are many or a segment is full, so some may be durable early.
    ///
    /// # Errors
    /// [`LogError::TooLarge`], and nothing is buffered; any other error poisons the journal.
    ///
    /// # Panics
    /// If an entry's index leaves a gap.
    pub fn append(
        &mut self,
        hard: Option<HardState>,
        entries: &[Entry],
        commit: u64,
        locations: &mut Vec<(u64, EntryAt)>,
    ) -> Result<(), LogError> {
        self.check_alive()?;
        let limit = self.config.longest_entry();
        // Check all entries first, so that a refused call leaves the batch unchanged.
        if let Some(entry) = entries.iter().find(|entry| entry.data.len() > limit) {
            let bytes = entry.data.len() as u64;
            return Err(LogError::TooLarge { bytes, limit: limit as u64 });
        }
        // The hard state comes first: if the entries are split over several batches, none becomes
        // durable before its term.
        if let Some(mut hard) = hard {
            let previous = self.buffered.hard;
            assert!(hard.may_follow(previous), "{hard:?} after {previous:?}");
            // See the comment on `self.commit` below.
            hard.commit = hard.commit.min(self.commit);
            self.make_room(HARD_STATE_BYTES)?;
            encode_hard_state(hard, &mut self.batch);
            self.buffered.hard = hard;
        }
        for entry in entries {
            let last = self.buffered.last_index;
            // An index below `last + 1` is valid: it replaces entries of an earlier leader (LOG-2).
            assert!(entry.index > 0, "replay refuses an entry 0");
            assert!(last == 0 || entry.index <= last + 1, "entry {} after {last}", entry.index);
            self.make_room(ENTRY_HEAD + entry.data.len())?;
            encode_entry(entry, &mut self.batch);
            self.buffered.last_index = entry.index;
            // `make_room` may write a batch, which contains the commit index. Update the index
            // after the call for this entry: the batch must not mark entries as committed that this
            // one replaces. Update it before the next call, which may write this entry: if this is
            // a membership change, its batch must show that earlier ones are committed, or two
            // majorities might not overlap.
            self.commit = self.commit.max(commit);
            locations.push((entry.index, self.location_of_last(entry.data.len())));
            self.tail.last_needed = self.link.at.segment;
        }
        self.commit = self.commit.max(commit);
        Ok(())
    }

    /// Buffers copies of values for the next [`Journal::sync`], and adds their locations to
    /// `locations`. Until a sync covers a copy, the old location must be used.
    ///
    /// # Errors
    /// Any error poisons the journal.
    ///
    /// # Panics
    /// If a value does not fit into a segment. The entry that wrote it was longer, so this is a
    /// bug.
    pub fn append_copies(
        &mut self,
        copies: &[CopiedValue],
        locations: &mut Vec<EntryAt>,
    ) -> Result<(), LogError> {
        self.check_alive()?;
        for copy in copies {
            self.make_room(copy.record_bytes())?;
            encode_moved(copy, &mut self.batch);
            locations.push(self.location_of_last(copy.data.len()));
            self.tail.last_needed = self.link.at.segment;
        }
        Ok(())
    }

    /// Buffers values of a state that is being received, and returns their locations. Call
    /// [`Self::keep_received`] or [`Self::discard_received`] when the transfer has ended.
    ///
    /// # Errors
    /// [`LogError::Full`] if there is no space for another segment, and [`LogError::TooLarge`]. The
    /// journal remains usable after these. Any other error poisons it.
    pub fn append_received(&mut self, values: Vec<Bytes>) -> Result<Vec<EntryAt>, LogError> {
        self.check_alive()?;
        let mut locations = Vec::with_capacity(values.len());
        for value in values.into_iter().map(CopiedValue::received) {
            let bytes = value.data.len() as u64;
            let limit = self.config.longest_entry() as u64;
            if bytes > limit {
                return Err(LogError::TooLarge { bytes, limit });
            }
            // Leave space for some votes, in case this is the last segment that the disk has.
            if !self.fits(value.record_bytes() + VOTE_BYTES) {
                self.prepare_next(value.record_bytes())?;
            }
            self.make_room(value.record_bytes())?;
            encode_moved(&value, &mut self.batch);
            locations.push(self.location_of_last(value.data.len()));
            self.tail.last_received = self.link.at.segment;
        }
        Ok(locations)
    }

    /// Protects the received values up to the end of `segment` from [`Self::discard_received`],
    /// because a state refers to them.
    pub fn keep_received(&mut self, segment: u32) {
        let segment = segment.min(self.link.at.segment);
        self.tail.last_needed = self.tail.last_needed.max(segment);
    }

    /// Removes the segments at the end that have only received values and hard states. Other
    /// segments with such values are left to [`Self::free`]. No segment may be in preparation.
    ///
    /// Returns the number of the new last segment, if there is one. Its file was replaced, and all
    /// later ones were removed. Everything is durable afterwards (REWIND-1).
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn discard_received(&mut self) -> Result<Option<u32>, LogError> {
        self.sync()?;
        let first = self.tail.last_needed + 1;
        if self.tail.last_received < first {
            return Ok(None);
        }
        let Some(point) = self.points.first_in(first) else {
            return Ok(None);
        };
        let (content, link) = self.short_segment(point.link)?;
        assert!(self.recorded.end <= point.link.at, "END-1: the recorded end stays in the journal");
        self.poisoned = true;
        if !rewind::begin(&self.disk, first, &content)? {
            self.poisoned = false;
            return Ok(None);
        }
        rewind::finish(&self.disk)?;
        self.poisoned = false;
        self.segments.retain(|segment, _| *segment < first);
        self.segments.insert(first, None);
        self.points.end_at(point);
        self.write_to(first, SHORT_SEGMENT);
        self.link = link;
        self.next_prepared = false;
        self.tail.last_received = 0;
        Ok(Some(first))
    }

    /// The content of a segment that begins at `link` and has only the hard state, and the end of
    /// that batch.
    fn short_segment(&self, mut link: Link) -> Result<(Vec<u8>, Link), DiskError> {
        let segment = link.at.segment;
        let checksum = BatchChecksum::new(self.directory, segment);
        let mut content = Header::new(&self.disk, segment, SHORT_SEGMENT)?.encode(self.directory);
        let RaftState { last_index, hard } = self.durable;
        let mut batch = vec![0; BATCH_HEAD];
        encode_hard_state(hard, &mut batch);
        let chain = checksum.close(&mut batch, link, self.commit.min(last_index));
        content.extend_from_slice(&batch);
        link.advance(batch.len(), chain);
        end_write(&mut content, 0, &checksum, SHORT_SEGMENT);
        content.resize(SHORT_SEGMENT as usize, 0);
        Ok((content, link))
    }

    /// Where the last `bytes` bytes of the buffered batch will be written.
    fn location_of_last(&self, bytes: usize) -> EntryAt {
        let before = u32::try_from(self.batch.len() - bytes);
        // The batch will be written at `link`, so the location is known before the write.
        let mut at = self.link.at;
        at.offset += before.expect("make_room keeps batches in a segment");
        at
    }

    /// Makes all appended records durable with one write and one sync. Does nothing if there are
    /// none. A new term or vote takes a second sync, for the end record (END-2).
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.check_alive()?;
        // Each batch is synced when it is written, so only the buffered one can be missing.
        if self.buffered_bytes() == 0 {
            assert!(
                self.durable == self.buffered,
                "without buffered records, everything is durable"
            );
            return Ok(());
        }
        self.write_batch(!self.defers_syncs)?;
        let mut is_vote_recorded = self.is_vote_recorded();
        if planted!(OmitsVoteFromRecord) {
            is_vote_recorded = true;
        }
        if is_vote_recorded || self.defers_syncs { Ok(()) } else { self.save_record() }
    }

    /// Makes all appended records durable, then writes the end record: from now on, damage to them
    /// is corruption, and not a torn write. Does nothing if the record is up to date.
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn record_end(&mut self) -> Result<(), LogError> {
        self.sync()?;
        if self.defers_syncs {
            self.disk.sync(&self.name).inspect_err(|_| self.poisoned = true)?;
        }
        if self.recorded.end == self.permanent_end() && self.is_vote_recorded() {
            return Ok(());
        }
        self.save_record()
    }

    fn is_vote_recorded(&self) -> bool {
        let HardState { term, vote, .. } = self.durable.hard;
        term == self.recorded.hard.term && vote == self.recorded.hard.vote
    }

    /// The durable end, without the segments that [`Self::discard_received`] may remove. So the
    /// record never has to be lowered (END-1).
    fn permanent_end(&self) -> EntryAt {
        self.link.at.min(EntryAt { segment: self.tail.last_needed + 1, offset: SEGMENT_HEAD })
    }

    fn save_record(&mut self) -> Result<(), LogError> {
        assert!(!self.is_before_gap(), "END-1: the journal does not reach a position in a gap");
        let commit = self.commit.min(self.durable.last_index);
        self.recorded.end = self.permanent_end();
        self.recorded.hard = HardState { commit, ..self.durable.hard };
        // JOURNAL-2: an early return leaves the flag set.
        self.poisoned = true;
        self.recorded.save(&self.disk, self.directory).map_err(LogError::of_reserve)?;
        self.poisoned = false;
        Ok(())
    }

    /// Whether the journal's end was lost, and nothing was written since. See [`crate::salvage`].
    fn is_before_gap(&self) -> bool {
        self.segment_bytes == 0
    }

    /// Length of the buffered records, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.batch.len() - BATCH_HEAD
    }

    /// Whether appending and syncing this many entries or values may need the next segment. `bytes`
    /// is the length of their keys and data.
    pub fn may_roll(&self, records: usize, bytes: usize) -> bool {
        !self.fits(max_append_bytes(records, bytes))
    }

    /// Whether the next segment is prepared, and has room for all of such an append. The journal
    /// then creates no file for it.
    pub fn is_prepared_for(&self, records: usize, bytes: usize) -> bool {
        let room = longest_batch(self.config.min_segment_bytes);
        self.next_prepared && max_append_bytes(records, bytes) <= room
    }

    /// The number of the next segment, if it should be prepared now. This is when the current one
    /// is a quarter full, so that a member that writes little does not need disk space for two.
    ///
    /// Call [`Journal::set_prepared`] after [`crate::Reserve::prepare`]. Until then, append
    /// nothing for which [`Journal::may_roll`] returns true: the journal would prepare the same
    /// segment.
    pub fn wants_prepared(&self) -> Option<u32> {
        let is_due = !self.is_before_gap() && self.link.at.offset >= self.segment_bytes / 4;
        (is_due && !self.next_prepared).then_some(self.link.at.segment + 1)
    }

    /// The size of the recent batches, for [`prepare_segment`].
    pub fn batches(&self) -> Batches {
        let is_large = self.defers_syncs || self.mean_batch >= LARGE_BATCH;
        if is_large { Batches::Large } else { Batches::Small }
    }

    /// From now on, records are durable only after [`Self::record_end`], and a crash before that
    /// may corrupt the journal. So this is only for a directory that is discarded after a crash.
    pub fn defer_syncs(&mut self) {
        self.defers_syncs = true;
    }

    /// Notes that segment `number` was prepared.
    pub fn set_prepared(&mut self, number: u32) {
        let next = self.link.at.segment + 1;
        assert!(number <= next, "segment {next} would be missing");
        // A late report of an older segment is ignored: the journal has prepared that one itself.
        self.next_prepared |= number == next;
    }

    /// The number of the segment after the one being written.
    pub fn next_segment(&self) -> u32 {
        self.link.at.segment + 1
    }

    /// Continues in segment `number`, if that is the next one and is prepared. Returns whether all
    /// earlier segments are sealed now. [`Self::discard_received`] will then not replace them.
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn seal_before(&mut self, number: u32) -> Result<bool, LogError> {
        self.sync()?;
        if number == self.next_segment() && self.next_prepared {
            self.roll(0)?;
        }
        self.keep_received(number - 1);
        Ok(number < self.next_segment())
    }

    /// Whether the last batch has found less than a segment free on a copy-on-write file system.
    pub fn is_low_on_space(&self) -> bool {
        self.is_low_on_space
    }

    /// The disk that it writes to.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Layout of new segments.
    pub fn config(&self) -> Config {
        self.config
    }

    /// The id of the data directory.
    pub fn directory(&self) -> DirectoryId {
        self.directory
    }

    /// Where replay must start for a checkpoint of the state at index `applied`, which must not
    /// decrease between calls. Replay also reads about `recent_bytes` of the journal before that,
    /// if available: entries that other members may need.
    pub fn position_for(&mut self, applied: u64, recent_bytes: u64) -> Position {
        let end = self.durable_point();
        // Replay can start at the end only if the state has every entry and no peer needs older
        // ones.
        let point = if recent_bytes == 0 && end.last_index <= applied {
            end
        } else {
            self.points.newest_for(applied, recent_bytes, self.link)
        };
        assert!(
            point.last_index <= applied,
            "LOG-1: replay would leave out entries after {applied}"
        );
        self.keep_received(point.link.at.segment);
        // Earlier segments may hold values. The caller removes the others: see `Position::retain`.
        let mut segments = self.segments.clone();
        segments.retain(|segment, _| *segment <= point.link.at.segment);
        Position { point, segments }
    }

    /// The `recent_bytes` for [`Self::position_for`] with which replay reads the entry at `index`,
    /// if it is still available.
    pub fn bytes_since(&self, index: u64) -> u64 {
        self.points.distance(self.points.before(index).link.at, self.link)
    }

    /// Continues after a received state that ends with entry `index`. Earlier records are then
    /// needed only for their values. Returns where replay must start for that state.
    ///
    /// No entries may be appended until the state's checkpoint is durable: after a crash, the
    /// member starts with the old state, which they do not follow.
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn install(&mut self, index: u64, hard: HardState) -> Result<Position, LogError> {
        self.sync()?;
        if self.is_before_gap() {
            self.roll(0)?;
        }
        self.keep_received(self.link.at.segment);
        self.record_end()?;
        let previous = self.durable.hard;
        assert!(hard.may_follow(previous), "{hard:?} after {previous:?}");
        // The log jumps to `index` without a record. Only the returned position, which the
        // checkpoint stores, says so.
        self.durable = RaftState { last_index: index, hard };
        self.buffered = self.durable;
        self.commit = self.commit.max(hard.commit);
        let point = self.durable_point();
        // Replay from an earlier point would lead to the old state.
        self.points = ReplayPoints::new(point);
        let segments = self.segments.clone();
        Ok(Position { point, segments })
    }

    /// Drops the segments that are needed neither for replay nor for their values, and returns
    /// their numbers. Pass these to [`crate::Reserve::recycle`] once nobody reads the segments.
    ///
    /// `checkpoints` are the positions of the kept checkpoints. With fewer than two, nothing is
    /// freed: if the only checkpoint is corrupt, the whole journal is replayed.
    pub fn free(&mut self, checkpoints: &[Position]) -> Vec<u32> {
        if checkpoints.len() < 2 {
            return Vec::new();
        }
        // Replay must also work from the older checkpoint, in case the newer one is corrupt.
        let oldest = checkpoints.iter().min_by_key(|position| position.point.link.at);
        let oldest = oldest.expect("there are two checkpoints");
        assert!(oldest.point.link.at <= self.link.at, "the segment being written is not freed");
        self.points.begin_at(oldest.point);
        let is_needed = |segment: &u32| {
            *segment >= oldest.segment()
                || checkpoints.iter().any(|position| position.segments.contains_key(segment))
        };
        let freed = self.segments.extract_if(.., |segment, _| !is_needed(segment));
        freed.map(|(segment, _)| segment).collect()
    }

    /// The replay point after the last durable batch.
    fn durable_point(&self) -> ReplayPoint {
        let RaftState { last_index, hard } = self.durable;
        ReplayPoint { link: self.link, last_index, hard }
    }

    fn check_alive(&self) -> Result<(), LogError> {
        if self.poisoned { Err(LogError::Poisoned) } else { Ok(()) }
    }

    /// Whether the buffered batch fits this segment with `more` bytes of records, and the batch
    /// that seals it.
    fn fits(&self, more: usize) -> bool {
        let batch = batch_bytes(self.buffered_bytes() + more) + seal_bytes() as usize;
        self.link.at.offset as usize + batch <= self.segment_bytes as usize
    }

    /// Makes space for a record of `bytes` bytes in the batch.
    fn make_room(&mut self, bytes: usize) -> Result<(), LogError> {
        // A record never spans batches or segments. Write what is buffered, and if the record still
        // does not fit, continue in the next segment.
        if self.batch.len() + bytes > BATCH_TARGET || !self.fits(bytes) {
            self.sync()?;
        }
        if !self.fits(bytes) {
            self.roll(bytes)?;
        }
        assert!(self.fits(bytes), "JOURNAL-3: an accepted entry fits an empty segment");
        Ok(())
    }

    /// Seals this segment durably, and continues in the next one, which has room for a record of
    /// `record_bytes` bytes (LOG-4).
    fn roll(&mut self, record_bytes: usize) -> Result<(), LogError> {
        assert!(self.buffered_bytes() == 0, "buffered records belong to the old segment");
        let next = self.link.at.segment + 1;
        assert!(self.segments.range(next..).next().is_none(), "segments are used in order");
        // The seal must not refer to a missing segment.
        let segment_bytes =
            self.prepare_next(record_bytes).inspect_err(|_| self.poisoned = true)?;
        if !self.is_before_gap() {
            let seal = self.link.at;
            encode_sealed(&mut self.batch);
            // A seal is always synced, so only one segment is in flight.
            self.write_batch(true)?;
            self.segments.insert(seal.segment, Some(seal.offset));
        }
        self.link.next_segment();
        self.segments.insert(next, None);
        self.write_to(next, segment_bytes);
        self.next_prepared = false;
        Ok(())
    }

    /// Directs the next batches to a segment that this program has created.
    fn write_to(&mut self, segment: u32, segment_bytes: u32) {
        self.name = segment_name(segment);
        self.segment_bytes = segment_bytes;
        self.checksum = BatchChecksum::new(self.directory, segment);
    }

    /// Prepares the next segment, unless another thread has done that, as it normally has, and a
    /// record of `record_bytes` bytes fits. Returns its length.
    fn prepare_next(&mut self, record_bytes: usize) -> Result<u32, LogError> {
        let disk = &self.disk;
        let next = self.link.at.segment + 1;
        let prepare = || {
            let mut bytes = if self.next_prepared {
                disk.len(&segment_name(next))? as u32
            } else {
                next_segment_bytes(disk, self.config)?
            };
            let mut is_prepared = self.next_prepared;
            // Another member may accept longer requests than this one.
            while longest_batch(bytes) < record_bytes && bytes < self.config.segment_bytes {
                bytes = self.config.longer(bytes);
                is_prepared = false;
            }
            if !is_prepared {
                prepare_segment(disk, self.directory, next, bytes, self.batches())?;
            }
            Ok(bytes)
        };
        let prepared = prepare().map_err(LogError::of_reserve);
        self.poisoned = matches!(prepared, Err(LogError::Disk(_)));
        self.next_prepared |= prepared.is_ok();
        prepared
    }

    /// Writes the buffered batch, with space from the reserve if the disk is full (JOURNAL-2).
    fn write_buffer(&self) -> Result<(), DiskError> {
        let offset = u64::from(self.link.at.offset);
        let write = || self.disk.write_at(&self.name, offset, &self.batch);
        if planted!(TrustsAllocatedBlocks) {
            return write();
        }
        // The free space that btrfs reports may not include recent allocations.
        with_reserve(&self.disk, 0, write)
    }

    /// Writes the buffered batch.
    fn write_batch(&mut self, must_sync: bool) -> Result<(), LogError> {
        assert!(!self.poisoned, "JOURNAL-2: nothing is written after a failure");
        // A replay point describes the journal before this batch, hence `durable`.
        self.points.offer(self.durable_point());
        let at = self.link.at;
        // The commit index may refer to entries that are not buffered yet.
        let commit = self.commit.min(self.buffered.last_index);
        let chain = self.checksum.close(&mut self.batch, self.link, commit);
        let batch_bytes = self.batch.len();
        assert!(
            at.offset as usize + batch_bytes <= self.segment_bytes as usize,
            "JOURNAL-3: a longer segment would be refused at the next start"
        );
        end_write(&mut self.batch, at.offset, &self.checksum, self.segment_bytes);
        if planted!(OmitsEndMark) {
            self.batch.truncate(batch_bytes);
        }
        let segment_bytes = u64::from(self.segment_bytes);
        self.is_low_on_space = check_overwrite(&self.disk, segment_bytes).is_err();
        if self.is_low_on_space {
            // The margin is for the file system's metadata. The write may succeed even without it.
            let bytes = self.batch.len() as u64 + segment_bytes / 8;
            release_for_overwrite(&self.disk, bytes);
        }
        // JOURNAL-2: an early return leaves the flag set. A failed sync is never retried, because
        // the kernel may have dropped the pages and would then report success.
        self.poisoned = true;
        self.write_buffer()?;
        if must_sync {
            self.disk.sync(&self.name)?;
        } else if at.offset as usize % BATCH_TARGET + batch_bytes >= BATCH_TARGET {
            self.disk.start_sync(&self.name);
        }
        self.poisoned = false;
        self.link.advance(batch_bytes, chain);
        self.durable = self.buffered;
        self.mean_batch = (self.mean_batch * 7 + batch_bytes) / 8;
        self.batch.truncate(BATCH_HEAD);
        // Release the memory of an unusually long record.
        self.batch.shrink_to(BATCH_TARGET);
        Ok(())
    }
}

/// The space that an append of this many records takes at most. `bytes` is the length of their keys
/// and data.
fn max_append_bytes(records: usize, bytes: usize) -> usize {
    let data = records * ENTRY_HEAD + bytes + VOTE_BYTES;
    // Large appends are split into several batches; a sixteenth is more than enough for their
    // headers.
    HARD_STATE_BYTES + data + data / 16 + 2 * batch_bytes(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CheckpointWriter, Identity, MemoryDisk, newest_checkpoint};

    #[test]
    fn the_log_since_an_entry_is_measured_across_segments_that_grow() {
        let disk = MemoryDisk::default();
        let config = Config { min_segment_bytes: 1 << 12, segment_bytes: 1 << 16 };
        let directory = Identity::create(&disk, config, [1; 16], 1, 1).unwrap().directory;
        let (mut journal, _) = Journal::open(disk, directory, config, None).unwrap();
        let mut locations = Vec::new();
        for index in 1..=1_000 {
            let data = vec![7; 1_000 - BATCH_HEAD - ENTRY_HEAD].into();
            let entry = Entry { index, term: 1, kind: crate::EntryKind::Normal, data };
            journal.append(None, &[entry], index, &mut locations).unwrap();
            journal.sync().unwrap();
        }
        assert_eq!(journal.segment_bytes, config.segment_bytes);
        let bytes = journal.bytes_since(10);
        assert!((991_000..1_010_000).contains(&bytes), "{bytes}");
        assert_eq!(journal.position_for(1_000, bytes).segment(), locations[9].1.segment);
    }

    #[test]
    fn a_checkpoint_that_points_past_the_end_of_its_segment_is_corrupt() {
        let config = Config::fixed(1 << 14);
        for offset in [config.segment_bytes, 1 << 31, u32::MAX - 7] {
            let disk = MemoryDisk::default();
            let directory = Identity::create(&disk, config, [1; 16], 1, 1).unwrap().directory;
            let mut position = Position::after(1, HardState::default());
            position.point.link = Link::first(1, offset);
            let writer = CheckpointWriter::begin(disk.clone(), directory, 1, 1, &position, &[]);
            writer.unwrap().finish().unwrap();
            let head = newest_checkpoint(&disk, directory).unwrap().reader.unwrap().head().clone();

            assert!(!crate::verify(&disk).unwrap().is_sound());
            let remains = crate::scan(&disk).unwrap().unwrap();
            assert_eq!((remains.runs.len(), remains.damage.len()), (0, 1));
            let error = Journal::open(disk.clone(), directory, config, Some(&head)).err();
            assert!(matches!(error, Some(LogError::Corrupt(_))), "{error:?}");
            assert!(Journal::open_corrupt(disk, directory, config, Some(&head)).unwrap().is_none());
        }
    }
}
