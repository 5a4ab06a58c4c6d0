//! Steps 1 and 2 of a round: checks the repository if that is due, and uploads the new entries.
//!
//! ```text
//! after a failure, or when a check is due                                otherwise
//!    |                                                                       |
//! Scanning --> Listing --> CatchingUp --> Comparing ---------------------> Uploading
//!    ^                                        |                              |  |
//!    +--------- Branching <-- Searching <-----+ the folder has a fork      Heartbeat
//! ```
//!
//! In a new directory, `CreatingFolder` follows `Scanning`. Otherwise a check needs no successful
//! write to the store (BACKUP-13).
//!
//! A branch is a command, so a leader that cannot commit writes no new folder, and every later
//! leader continues the same one (FOLDER-3).

use std::mem;
use std::time::Duration;

use quorate_planted::{planted, test_assert};
use quorate_store::{MemberChange, Timeline, TimelineId, UnixMs};

use crate::catalog::{LogChunk, UploadEnd};
use crate::config::WriterConfig;
use crate::effect::{Effect, MemberRole, MemberView};
use crate::error::BackupError;
use crate::gaps::{Coverage, missing_entries};
use crate::limits::MAX_CHUNK_ENTRIES;
use crate::log::{LogEntries, Trailer};
use crate::object::{Exchange, Request, Response, StoreResult};
use crate::point::Point;
use crate::prefix::{add_prefix, strip_prefix};
use crate::record::Heartbeat;
use crate::resume::{BranchSearch, Comparison, Resumption, Tail, TailListing};
use crate::scan::Scan;
use crate::sizes::Sizes;
use crate::timelines::Timelines;
use crate::window::RestoreWindow;

/// Uploads the log.
#[derive(Default)]
pub(crate) struct Uploader {
    config: WriterConfig,
    phase: Phase,
    /// The cluster's timeline when the last check began.
    timeline: Timeline,
    /// `None` until a check has succeeded.
    position: Option<UploadPosition>,
    /// The last upload to that timeline's folder by this process, or according to the record.
    last_upload: Option<UploadEnd>,
    /// The log index up to which this process has called that folder restorable; 0 for none.
    promised_index: u64,
    window: RestoreWindow,
    /// This process has written to the location.
    has_uploaded: bool,
    /// The cluster leaves its folder, and the writer has not learned of that yet.
    has_forked: bool,
    /// Describes an open timeline of the location that is not this cluster's.
    pub(crate) other_timeline: Option<String>,
    /// Describes an invalid object that the last check has skipped.
    pub(crate) invalid_object: Option<String>,
    /// What the last check has found out about gaps.
    pub(crate) coverage: Coverage,
    /// The timeline whose objects this process has last found or written.
    pub(crate) seen_timeline: Option<TimelineId>,
    /// The last upload, if the last check has not found it.
    pub(crate) unlisted: Option<Point>,
    pub(crate) heartbeat: Heartbeat,
    /// Whether the last check has shown that the folder has this cluster's log.
    has_passed_check: bool,
    /// The last scan has found no valid record in that folder.
    lacks_record: bool,
    check_began: Duration,
    next_check: Duration,
    /// Later writes may not be restorable from full copies up to this log index.
    damaged_index: u64,
    pub(crate) sizes: Sizes,
}

/// What the uploader knows about the repository.
struct UploadPosition {
    /// The end of the uploaded log, including the chunk in flight.
    end: Point,
    /// The newest full copy, if the log leads from it to `end`.
    copy: Option<Point>,
}

/// An upload of all entries that were applied when it began.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Upload {
    pub(crate) end: Point,
    trailer: Trailer,
    /// `end.time` by the monotonic clock.
    pub(crate) began: Duration,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Scanning(Box<Scan>),
    CreatingFolder,
    Listing(TailListing),
    CatchingUp(Tail),
    Comparing(Box<Comparison>),
    Searching(BranchSearch),
    Branching,
    /// With the end of the upload, if its last chunk is in flight.
    Uploading(Upload, Option<UploadEnd>),
    Heartbeat(Upload),
}

impl Uploader {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// The full copy from which the uploaded log can be restored.
    pub(crate) fn base_copy(&self) -> Option<Point> {
        let copy = self.position.as_ref()?.copy;
        copy.filter(|copy| copy.index > self.damaged_index)
    }

    pub(crate) fn has_passed_check(&self) -> bool {
        self.has_passed_check
    }

    /// The timeline that this cluster writes, if it [`Self::has_passed_check`].
    pub(crate) fn timeline(&self) -> TimelineId {
        self.timeline.id
    }

    /// Whether the cluster has left its folder, or found a fork there, since the last call.
    pub(crate) fn take_fork(&mut self) -> bool {
        mem::take(&mut self.has_forked)
    }

    /// Stops counting on the full copies up to a log index, so that a new one is taken.
    pub(crate) fn distrust_copies(&mut self, index: u64) {
        self.damaged_index = index;
    }

    /// Notes that objects are corrupt, up to the first full copy at or after `first_index`.
    pub(crate) fn note_damage(&mut self, first_index: u64, wall: UnixMs) {
        self.window.note_damage(first_index, wall);
        self.coverage.loss = self.window.loss;
    }

    /// Makes the next round check the repository.
    pub(crate) fn check_soon(&mut self) {
        self.next_check = Duration::ZERO;
    }

    /// Makes the next round only upload. Returns whether it can, because the position is known.
    pub(crate) fn skip_check(&mut self) -> bool {
        self.next_check = Duration::MAX;
        self.position.is_some()
    }

    /// Makes the next round start from scratch. Must be called after an error.
    pub(crate) fn forget_position(&mut self) {
        self.phase = Phase::Idle;
        self.position = None;
    }

    /// Advances the current round, or begins one.
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        let is_scanning = matches!(self.phase, Phase::Scanning(_));
        if !is_scanning && let Err(error @ BackupError::Corrupt(..)) = &response {
            self.invalid_object = Some(error.to_string());
        }
        let response =
            if is_scanning { response } else { strip_prefix(self.timeline.id, response) };
        self.phase = match &mut self.phase {
            Phase::Idle => self.first_phase(member)?,
            Phase::Scanning(scan) => match scan.step(response)? {
                Exchange::Send(request) => return Ok(Exchange::Send(Effect::Store(request))),
                Exchange::Done(timelines) => return self.end_scan(&timelines, member),
            },
            Phase::CreatingFolder => {
                response?;
                self.begin_listing()
            }
            Phase::Listing(listing) => match listing.step(response)? {
                Exchange::Send(request) => return self.send(request),
                Exchange::Done(tail) => return self.catch_up(tail, member),
            },
            Phase::CatchingUp(tail) => {
                response?;
                let comparison = Comparison::new(mem::take(tail), member.applied, self.last_upload);
                Phase::Comparing(Box::new(comparison))
            }
            Phase::Comparing(comparison) => match comparison.step(response, member)? {
                Exchange::Send(request) => return self.send(request),
                Exchange::Done(resumption) => {
                    let tail = mem::take(&mut comparison.tail);
                    if let Some(index) = comparison.corrupt_index {
                        self.note_damage(index, member.applied.time);
                    }
                    self.end_comparison(&tail, resumption, member)?
                }
            },
            Phase::Searching(search) => match search.step(response, member)? {
                Exchange::Send(request) => return self.send(request),
                Exchange::Done(common) => return self.branch(common, member),
            },
            Phase::Branching => {
                response?;
                if !self.has_left_timeline(member) {
                    return Err(BackupError::NotLeader);
                }
                self.begin_scan(member)?
            }
            &mut Phase::Uploading(upload, sent) => {
                response?;
                self.note_upload(sent);
                return self.put(upload, member);
            }
            &mut Phase::Heartbeat(upload) => {
                self.heartbeat.record(&response, member.now, &self.config);
                Phase::Uploading(upload, None)
            }
        };
        // The new phase has no request in flight yet.
        self.step(Ok(Response::Done), member)
    }

    fn send(&self, request: Request) -> Result<Exchange<Upload, Effect>, BackupError> {
        Ok(Exchange::Send(Effect::Store(add_prefix(self.timeline.id, request))))
    }

    fn has_left_timeline(&self, member: &MemberView<'_>) -> bool {
        member.ancestry.timeline.as_ref().is_none_or(|timeline| timeline.id != self.timeline.id)
    }

    /// Keeps the newer one of this and the known last upload.
    fn note_upload(&mut self, upload: Option<UploadEnd>) {
        let uploads = self.last_upload.into_iter().chain(upload);
        self.last_upload = uploads.max_by_key(|upload| upload.point.index);
    }

    fn first_phase(&mut self, member: &MemberView<'_>) -> Result<Phase, BackupError> {
        self.check_began = member.now;
        let is_check_due = member.now >= self.next_check || self.has_left_timeline(member);
        self.has_passed_check = self.position.is_some() && !is_check_due;
        if self.has_passed_check { begin_upload(member) } else { self.begin_scan(member) }
    }

    fn begin_scan(&mut self, member: &MemberView<'_>) -> Result<Phase, BackupError> {
        self.has_passed_check = false;
        if self.has_left_timeline(member) {
            // Nothing that this process knows of the old folder holds for the new one.
            *self = Self {
                timeline: member.ancestry.timeline.clone().ok_or(BackupError::NotLeader)?,
                has_uploaded: self.has_uploaded,
                has_forked: true,
                check_began: self.check_began,
                ..Self::new(self.config)
            };
        }
        Ok(Phase::Scanning(Box::new(Scan::routine(member))))
    }

    /// Checks that the cluster may write to the location, and begins to list its folder.
    fn end_scan(
        &mut self,
        timelines: &Timelines,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        self.other_timeline = None;
        self.invalid_object.clone_from(&timelines.invalid_object);
        let is_allowed = self.has_uploaded || self.config.may_share_location;
        timelines.check_access(&self.timeline, is_allowed)?;
        self.other_timeline = timelines.describe_rival(&self.timeline);
        let id = self.timeline.id;
        let folder = timelines.get(id);
        let needs_directory = self.config.is_directory && folder.is_none();
        if needs_directory && !member.location_use.may_create(id, timelines) {
            return Err(BackupError::NoFolder(id));
        }
        if folder.is_some_and(|folder| !folder.is_empty()) {
            self.seen_timeline = Some(id);
        }
        self.lacks_record = folder.is_none_or(|folder| folder.record.is_none());
        if needs_directory {
            self.phase = Phase::CreatingFolder;
            return Ok(Exchange::Send(Effect::CreateFolder(id)));
        }
        let record = folder.and_then(|folder| folder.record.as_ref());
        if let Some(record) = record {
            self.note_upload(record.last_upload);
            self.heartbeat.confirm(record.confirmed.0);
            // Other leaders may have checked the folder, or deleted expired copies.
            if self.position.is_none() {
                self.window.adopt(record.window);
            }
        }
        self.phase = self.begin_listing();
        self.step(Ok(Response::Done), member)
    }

    fn begin_listing(&self) -> Phase {
        let uploaded_index = self.last_upload.map_or(0, |upload| upload.point.index);
        Phase::Listing(TailListing::new(self.lacks_record, uploaded_index))
    }

    fn catch_up(
        &mut self,
        tail: Tail,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        self.phase = Phase::CatchingUp(tail);
        if planted!(ComparesBackupWhileBehind) {
            return self.step(Ok(Response::Done), member);
        }
        // Afterwards, this member has applied all that other leaders had uploaded.
        Ok(Exchange::Send(Effect::ReadIndex))
    }

    fn end_comparison(
        &mut self,
        tail: &Tail,
        resumption: Resumption,
        member: &MemberView<'_>,
    ) -> Result<Phase, BackupError> {
        // An earlier leader has branched, which this member had not applied yet.
        if self.has_left_timeline(member) {
            return self.begin_scan(member);
        }
        let end = match resumption {
            Resumption::After(end) => end,
            Resumption::NewLog => start_of_new_log(member),
            Resumption::Gap => {
                let after_revision = tail.catalog.log.last().map(|chunk| chunk.end.revision);
                tracing::warn!(after_revision, "cannot resume backup log: taking a full copy");
                self.damaged_index = member.applied.index;
                start_of_new_log(member)
            }
            Resumption::Fork(index) => {
                self.has_forked = true;
                return Ok(Phase::Searching(BranchSearch::before(index)));
            }
        };
        self.end_check(tail, end, member);
        begin_upload(member)
    }

    /// Proposes a timeline that begins after the `common` upload (BACKUP-11).
    fn branch(
        &mut self,
        common: Option<UploadEnd>,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        if member.role != MemberRole::Leader {
            return Err(BackupError::NotLeader);
        }
        let UploadEnd { point, client_writes, .. } = common.unwrap_or_default();
        let parent = self.timeline.id;
        // A copy of the process's memory has the same seed.
        let moment = [member.applied.index, member.applied.time.0, member.digest];
        let id = TimelineId::derive([parent.0, self.config.seed].into_iter().chain(moment));
        tracing::error!(
            %parent,
            timeline = %id,
            common_revision = point.revision,
            "the backup has writes that this cluster lacks: beginning a new timeline"
        );
        self.phase = Phase::Branching;
        let change = MemberChange::Branch { parent, id, revision: point.revision, client_writes };
        Ok(Exchange::Send(Effect::Branch(change)))
    }

    /// Continues the log after `end`.
    fn end_check(&mut self, tail: &Tail, end: Point, member: &MemberView<'_>) {
        let catalog = &tail.catalog;
        self.has_passed_check = true;
        let period = catalog.periods().pop();
        let copy = period.and_then(|(copy, last)| {
            if planted!(IgnoresGapInBackup) {
                return Some(copy);
            }
            // After a gap, the copy no longer leads to the next entries (BACKUP-8).
            (end.index <= last.index).then_some(copy)
        });
        self.position = Some(UploadPosition { end, copy });
        self.sizes.copy_bytes = catalog.copies.last().map_or(0, |copy| copy.bytes);
        self.sizes.chunks = catalog.log.len() as u64;
        self.next_check = member.now + self.config.check_pause(member.now - self.check_began);

        // A reader would list the same objects.
        let uploaded = self.last_upload.map(|upload| upload.point);
        self.unlisted = uploaded.filter(|uploaded| catalog.last_index() < uploaded.index);
        if self.unlisted.is_some() {
            self.next_check = member.now + self.config.check_interval.0;
        }

        // Entries that are uploaded again repair only the end of the log (BACKUP-18).
        let wall = member.applied.time;
        self.window.check(&tail.listed_copies, wall, self.config.retention);
        let restorable_index = period.map_or(0, |(_, last)| last.index);
        if copy.is_none() && restorable_index < mem::take(&mut self.promised_index) {
            self.window.note_loss(member.applied.index + 1, wall);
        }
        // Without the record, only this member's files show that there was a backup (BACKUP-19).
        let is_empty = self.lacks_record && tail.listed_copies.is_empty() && catalog.log.is_empty();
        if is_empty && member.location_use.expects(self.timeline.id) {
            self.window.note_loss(0, wall);
        }
        self.coverage = Coverage {
            copies: tail.listed_copies.clone(),
            missing_index: last_missing_entry(tail, end),
            loss: self.window.loss,
        };
    }

    /// Sends the next chunk of an upload, if there is one.
    fn put(
        &mut self,
        upload: Upload,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        let heartbeat =
            self.heartbeat.request(member, &self.timeline, self.last_upload, self.window);
        if let Some(request) = heartbeat {
            self.phase = Phase::Heartbeat(upload);
            return self.send(request);
        }
        let position = self.position.as_mut().expect("a check has succeeded");
        if position.end.index >= upload.end.index {
            self.phase = Phase::Idle;
            self.has_uploaded = true;
            self.seen_timeline = Some(self.timeline.id);
            if member.role == MemberRole::Leader {
                self.heartbeat.confirm(Some(upload.end));
            }
            if position.copy.is_some() {
                self.promised_index = upload.end.index;
            }
            return Ok(Exchange::Done(upload));
        }
        let first = position.end.index + 1;
        let mut end = position.end;
        let mut content = Vec::new();
        let last_index = upload.end.index.min(end.index + MAX_CHUNK_ENTRIES);
        while end.index < last_index && content.len() < self.config.object_bytes {
            end.index += 1;
            // If the entry is gone, the next check finds that it cannot continue the log.
            let entry = member.backlog.read(end.index, member.log);
            let (term, command) = entry.ok_or(BackupError::Behind)?;
            LogEntries::encode(term, &command, &mut content);
        }
        // Only the state after the last chunk is known. The others keep the previous revision.
        let is_last = end.index == upload.end.index;
        let end = if is_last { upload.end } else { end };
        test_assert!(first <= end.index, "BACKUP-9: each chunk advances the log");
        let chunk = LogChunk { first, end, writer: self.config.seed as u32 };
        position.end = end;
        self.sizes.add_chunk(end.index + 1 - first, content.len() as u64);
        let Trailer { client_writes, epoch, .. } = upload.trailer;
        let upload_end = UploadEnd { point: end, client_writes, epoch };
        self.phase = Phase::Uploading(upload, is_last.then_some(upload_end));
        self.send(LogEntries::put(&chunk, content, is_last.then_some(upload.trailer)))
    }
}

/// The last entry after the newest full copy that the log lacks, if it continues after `end`.
fn last_missing_entry(tail: &Tail, end: Point) -> Option<u64> {
    let copy = tail.listed_copies.last()?;
    let mut chunks = tail.catalog.log.clone();
    chunks.push(LogChunk { first: end.index + 1, end, writer: 0 });
    missing_entries(copy.index, &chunks).last().map(|entries| *entries.end())
}

fn begin_upload(member: &MemberView<'_>) -> Result<Phase, BackupError> {
    if member.role == MemberRole::Quarantined {
        return Err(BackupError::NotLeader);
    }
    let trailer = Trailer {
        digest: member.digest,
        client_writes: member.ancestry.client_writes,
        epoch: member.ancestry.epochs.last(),
    };
    Ok(Phase::Uploading(Upload { end: member.applied, trailer, began: member.now }, None))
}

/// The state after which a log starts anew.
fn start_of_new_log(member: &MemberView<'_>) -> Point {
    if planted!(GapAfterFirstCopy) {
        return member.applied;
    }
    // BACKUP-10: a new log includes the current entry. Otherwise it could stay empty, and the next
    // check would start it anew, after the first full copy.
    Point { index: member.applied.index - 1, ..member.applied }
}
