//! Write-ahead log: a sequence of checksummed segment files.
//!
//! [`Journal::append`] buffers records as a batch; they are durable once [`Journal::sync`] returns.
//! A batch is one write and one sync, and no batch is written before the sync of the previous one
//! has finished.
//!
//! Owns the positions of batches, the change to the next segment, and the repair of an incomplete
//! last batch. Never decides what to log or when to sync.
//!
//! JOURNAL-1: everything before `link` is durable; the end mark is at `link` while no sync is
//! running.
//! JOURNAL-2: after a failed write or sync, nothing more is written. Only a write that finds the
//!     disk full is retried first, with space from the reserve.
//! JOURNAL-3: a segment always has space for the batch that seals it.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_planted::planted;

use crate::batch::{BATCH_HEAD, BatchChecksum, batch_bytes};
use crate::checkpoint::CheckpointHead;
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::error::LogError;
use crate::position::{EntryAt, Link, Position, ReplayPoint, ReplayPoints};
use crate::record::{
    CopiedValue, ENTRY_HEAD, Entry, HARD_STATE_BYTES, HardState, encode_entry, encode_hard_state,
    encode_moved, encode_sealed,
};
use crate::replay::{Committed, Recovered, Replayed, Tail, replay};
use crate::reserve::{Batches, check_overwrite, next_segment_bytes, prepare_segment, with_reserve};
use crate::rewind::{self, SHORT_SEGMENT};
use crate::salvage::salvage;
use crate::segment::{
    Config, check_segment, encode_header, end_write, fill_with_zeros, list_segments, longest_batch,
    seal_bytes, segment_name,
};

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
    /// The segments up to the one being written, in order.
    segments: Vec<u32>,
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
    /// Whether the last batch on disk has no records, or only seals its segment.
    last_empty: bool,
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
    /// Opens the journal of `directory`, replays it from `checkpoint` on, and repairs its end. All
    /// that is returned is durable.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], before anything is changed, if acknowledged data would be lost.
    pub fn open(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint: Option<&CheckpointHead>,
    ) -> Result<(Self, Recovered), LogError> {
        Self::open_with(disk, directory, config, checkpoint, None)
    }

    /// As [`Self::open`], but passes entries known to be committed to `committed`, if given, during
    /// the replay, so that they need not all be in memory at once. If opening fails, they must be
    /// ignored.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint: Option<&CheckpointHead>,
        committed: Option<&mut Committed<'_>>,
    ) -> Result<(Self, Recovered), LogError> {
        assert!(config.min_segment_bytes >= 1024, "a segment holds at least a header and a batch");
        // Replay only reads. Nothing on disk changes until the whole journal has been accepted.
        let (from, applied) = start(checkpoint);
        let replayed = replay(&disk, directory, &from, applied, committed)?;
        Self::continue_after(disk, directory, config, replayed)
    }

    /// Opens a journal that is corrupt or cannot be applied, so that it can continue after a state
    /// received from another member. Recovers only the member's term, vote and last entry; `None`
    /// if these cannot be read. [`Self::install`] must be called before anything else.
    ///
    /// # Errors
    /// As [`Self::open`], except for [`LogError::Corrupt`].
    pub fn open_corrupt(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint: Option<&CheckpointHead>,
    ) -> Result<Option<(Self, Recovered)>, LogError> {
        let (from, applied) = start(checkpoint);
        let replayed = salvage(&disk, directory, from, applied)?;
        let opened =
            replayed.map(|replayed| Self::continue_after(disk, directory, config, replayed));
        opened.transpose()
    }

    /// Repairs the end of the journal that replay found, and continues there.
    fn continue_after(
        disk: D,
        directory: DirectoryId,
        config: Config,
        replayed: Replayed,
    ) -> Result<(Self, Recovered), LogError> {
        assert!(
            replayed.segments.last() == Some(&replayed.link.at.segment),
            "the last segment is the one to write to"
        );
        assert!(
            replayed.recovered.hard.commit <= replayed.recovered.last_index,
            "a committed entry is in the log"
        );
        let header = replayed.header;
        let checksum = BatchChecksum::new(directory, header.number);
        with_reserve(&disk, 0, || repair(&disk, &replayed, &checksum))?;
        // A previous run may have prepared the next segment.
        let next = replayed.link.at.segment + 1;
        let next_prepared = adopt_next(&disk, directory, next, config)?;
        let recovered = replayed.recovered;
        let link = replayed.link;
        let state = RaftState { last_index: recovered.last_index, hard: recovered.hard };
        let journal = Self {
            disk,
            directory,
            config,
            segments: replayed.segments,
            name: segment_name(link.at.segment),
            segment_bytes: header.bytes,
            checksum,
            link,
            durable: state,
            buffered: state,
            commit: recovered.hard.commit,
            batch: vec![0; BATCH_HEAD],
            last_empty: replayed.last_empty,
            mean_batch: 0,
            next_prepared,
            is_low_on_space: false,
            poisoned: false,
            defers_syncs: false,
            points: replayed.points,
            tail: replayed.tail,
        };
        Ok((journal, recovered))
    }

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
        let (content, link) = self.short_segment(point.link);
        self.poisoned = true;
        if !rewind::begin(&self.disk, first, &content)? {
            self.poisoned = false;
            return Ok(None);
        }
        rewind::finish(&self.disk)?;
        self.poisoned = false;
        self.segments.retain(|segment| *segment <= first);
        self.points.end_at(point);
        self.write_to(first, SHORT_SEGMENT);
        self.link = link;
        self.last_empty = true;
        self.next_prepared = false;
        self.tail.last_received = 0;
        Ok(Some(first))
    }

    /// The content of a segment that begins at `link` and has only the hard state and an idle mark,
    /// and the end of these.
    fn short_segment(&self, mut link: Link) -> (Vec<u8>, Link) {
        let segment = link.at.segment;
        let checksum = BatchChecksum::new(self.directory, segment);
        let mut content = encode_header(self.directory, segment, SHORT_SEGMENT);
        let RaftState { last_index, hard } = self.durable;
        let mut with_hard_state = vec![0; BATCH_HEAD];
        encode_hard_state(hard, &mut with_hard_state);
        for mut batch in [with_hard_state, vec![0; BATCH_HEAD]] {
            let chain = checksum.close(&mut batch, link, self.commit.min(last_index));
            content.extend_from_slice(&batch);
            link.advance(batch.len(), chain);
        }
        end_write(&mut content, 0, &checksum, SHORT_SEGMENT);
        content.resize(SHORT_SEGMENT as usize, 0);
        (content, link)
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
    /// none.
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.check_alive()?;
        // Each batch is synced when it is written, so only the buffered one can be missing.
        if self.batch.len() > BATCH_HEAD {
            self.write_batch(false)
        } else {
            assert!(
                self.durable == self.buffered,
                "without buffered records, everything is durable"
            );
            Ok(())
        }
    }

    /// Makes all appended records durable, then writes an empty batch after them, the *idle mark*:
    /// it distinguishes corruption of the last records from a torn write. Does nothing if the
    /// journal already ends with one.
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn idle_mark(&mut self) -> Result<(), LogError> {
        self.sync()?;
        if self.last_empty {
            return Ok(());
        }
        if self.fits(0) {
            // The header alone is the mark: replay needs only a valid batch after the records.
            self.write_batch(true)
        } else {
            // The batch that seals the segment serves as the mark.
            self.roll(0)
        }
    }

    /// Length of the buffered records, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.batch.len() - BATCH_HEAD
    }

    /// Whether appending and syncing this many entries or values may need the next segment. `bytes`
    /// is the length of their keys and data.
    pub fn may_roll(&self, records: usize, bytes: usize) -> bool {
        let data = records * ENTRY_HEAD + bytes + VOTE_BYTES;
        // Large appends are split into several batches; a sixteenth is more than enough for their
        // headers.
        !self.fits(HARD_STATE_BYTES + data + data / 16 + 2 * batch_bytes(0))
    }

    /// The number of the next segment, if it should be prepared now. This is when the current one
    /// is a quarter full, so that a member that writes little does not need disk space for two.
    ///
    /// Call [`Journal::set_prepared`] after [`crate::Reserve::prepare`]. Until then, append
    /// nothing for which [`Journal::may_roll`] returns true: the journal would prepare the same
    /// segment.
    pub fn wants_prepared(&self) -> Option<u32> {
        (!self.next_prepared && self.link.at.offset >= self.segment_bytes / 4)
            .then_some(self.link.at.segment + 1)
    }

    /// The size of the recent batches, for [`prepare_segment`].
    pub fn batches(&self) -> Batches {
        let is_large = self.defers_syncs || self.mean_batch >= LARGE_BATCH;
        if is_large { Batches::Large } else { Batches::Small }
    }

    /// From now on, records are durable only after [`Self::idle_mark`], and a crash before that may
    /// corrupt the journal. So this is only for a directory that is discarded after a crash.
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
        segments.retain(|segment| *segment <= point.link.at.segment);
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
        self.idle_mark()?;
        assert!(self.buffered_bytes() == 0, "buffered records belong before the received state");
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
        self.keep_received(point.link.at.segment);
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
                || checkpoints.iter().any(|position| position.segments.contains(segment))
        };
        self.segments.extract_if(.., |segment| !is_needed(segment)).collect()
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
        assert!(self.segments.last() == Some(&self.link.at.segment), "segments are used in order");
        let next = self.link.at.segment + 1;
        // The seal must not refer to a missing segment.
        let segment_bytes =
            self.prepare_next(record_bytes).inspect_err(|_| self.poisoned = true)?;
        encode_sealed(&mut self.batch);
        self.write_batch(true)?;
        self.link.next_segment();
        self.segments.push(next);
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

    /// Writes and syncs the buffered batch; `empty` becomes `last_empty`.
    fn write_batch(&mut self, empty: bool) -> Result<(), LogError> {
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
            let _ = with_reserve(&self.disk, 0, || check_overwrite(&self.disk, bytes));
        }
        // JOURNAL-2: an early return leaves the flag set. A failed sync is never retried, because
        // the kernel may have dropped the pages and would then report success.
        self.poisoned = true;
        self.write_buffer()?;
        // A seal is always synced, so only one segment is in flight.
        if empty || !self.defers_syncs {
            self.disk.sync(&self.name)?;
        } else if at.offset as usize % BATCH_TARGET + batch_bytes >= BATCH_TARGET {
            self.disk.start_sync(&self.name);
        }
        self.poisoned = false;
        self.link.advance(batch_bytes, chain);
        self.durable = self.buffered;
        self.last_empty = empty;
        self.mean_batch = (self.mean_batch * 7 + batch_bytes) / 8;
        self.batch.truncate(BATCH_HEAD);
        // Release the memory of an unusually long record.
        self.batch.shrink_to(BATCH_TARGET);
        Ok(())
    }
}

/// Where replay starts, and the index of the last entry in the state.
pub(crate) fn start(checkpoint: Option<&CheckpointHead>) -> (Position, u64) {
    let resume = checkpoint.map(|head| (head.position.clone(), head.index));
    resume.unwrap_or((Position::beginning(), 0))
}

/// Makes the result of replay durable: writes the last batch again, and a clean end after it.
/// Replay may have read that batch from the page cache only: after a failed sync, the kernel may
/// treat unwritten pages as written.
fn repair<D: Disk>(
    disk: &D,
    replayed: &Replayed,
    checksum: &BatchChecksum,
) -> Result<(), DiskError> {
    let EntryAt { segment, offset } = replayed.link.at;
    let name = segment_name(segment);
    if let Some((at, bytes)) = &replayed.last {
        let last_name = segment_name(at.segment);
        disk.write_at(&last_name, u64::from(at.offset), bytes)?;
        if at.segment != segment {
            disk.sync(&last_name)?;
        }
    }
    // A disk replaces a bad block when all of it is written. Appending to a part of it would fail.
    // If this erases the header of the next segment, that is prepared again. This comes before the
    // end marks are erased, which show that these blocks hide no batch.
    for (segment, block) in &replayed.bad_blocks {
        fill_with_zeros(disk, &segment_name(*segment), block.clone(), u32::MAX)?;
    }
    let mut torn_end = replayed.torn_end;
    if planted!(KeepsTornEndMark) {
        torn_end = None;
    }
    if let Some(end) = torn_end {
        // Otherwise the next start would find the same traces, and report another torn batch.
        fill_with_zeros(disk, &name, offset..end, u32::MAX)?;
    }
    disk.write_at(&name, u64::from(offset), &checksum.end_mark(offset))?;
    disk.sync(&name)
}

/// Whether segment `next` is ready for use; makes it durable if so.
fn adopt_next<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    next: u32,
    config: Config,
) -> Result<bool, LogError> {
    if !list_segments(disk)?.contains(&next) {
        return Ok(false);
    }
    // Replay found no batch in it. An unfinished segment is created again.
    let lengths = config.min_segment_bytes..=config.segment_bytes;
    match check_segment(disk, directory, next) {
        Ok(header) if lengths.contains(&header.bytes) => {
            // The previous run may have stopped before the file and its name were durable (LOG-4).
            disk.sync(&segment_name(next))?;
            disk.sync_dir()?;
            Ok(true)
        }
        Ok(_) | Err(LogError::Corrupt(_)) => Ok(false),
        Err(other) => Err(other),
    }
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
