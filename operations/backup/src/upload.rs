//! Steps 1 and 2 of a round: checks the repository if that is due, and uploads the new entries.
//!
//! A check scans the location, lists the end of the cluster's folder, catches up with the cluster,
//! and compares the two logs. Except in a new directory, it needs no successful write to the store
//! (BACKUP-13).
//!
//! A branch is a command, so a leader that cannot commit writes no new folder, and every later
//! leader continues the same one (FOLDER-3).

use std::mem;
use std::time::Duration;

use quorate_planted::{planted, test_assert};
use quorate_store::{MemberChange, Timeline, TimelineId, UnixMs};

use crate::catalog::{LogChunk, UploadEnd};
use crate::config::WriterConfig;
use crate::delegation::Delegation;
use crate::end_marker::EndMarkers;
use crate::error::BackupError;
use crate::gaps::{Coverage, missing_entries};
use crate::heartbeat::{FolderState, Heartbeat};
use crate::host::{Host, MemberRole, MemberView};
use crate::limits::MAX_CHUNK_ENTRIES;
use crate::log::{LogEntries, Trailer};
use crate::point::Point;
use crate::prefix::{InFolder, execute_in};
use crate::quick_check::QuickCheck;
use crate::resume::{OwnFolder, Resumption, Tail};
use crate::scan::Scan;
use crate::session::Session;
use crate::sizes::Sizes;
use crate::status::Upload;
use crate::target::RecoveryTarget;
use crate::timelines::{Folder, Timelines};
use crate::window::RestoreWindow;

/// Uploads the log.
#[derive(Default)]
pub(crate) struct Uploader {
    config: WriterConfig,
    /// The cluster's timeline when the last check began.
    timeline: Timeline,
    /// `None` until a check has succeeded.
    position: Option<UploadPosition>,
    /// The last upload to that timeline's folder by this process, its record or an end marker.
    last_upload: Option<UploadEnd>,
    /// The log index up to which this process has called that folder restorable; 0 for none.
    promised_index: u64,
    window: RestoreWindow,
    /// This process has written to the location, or has branched from a timeline there.
    is_admitted: bool,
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
    pub(crate) delegation: Delegation,
    /// Whether the last check has shown that the folder has this cluster's log.
    has_passed_check: bool,
    next_check: Duration,
    /// `None` if the next check is due soon in any case.
    quick_check: Option<QuickCheck>,
    /// Later writes may not be restorable from full copies up to this log index.
    damaged_index: u64,
    pub(crate) sizes: Sizes,
}

/// What the uploader knows about the repository.
struct UploadPosition {
    /// The end of the uploaded log.
    end: Point,
    /// The newest full copy, if the log leads from it to `end`.
    copy: Option<Point>,
}

/// The result of a check of the repository.
pub(crate) enum CheckOutcome {
    Passed,
    /// An earlier leader has branched, which this member had not applied yet.
    LeftTimeline,
    /// The cluster must branch before this index.
    Fork(u64),
}

impl Uploader {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, heartbeat: Heartbeat::new(config), ..Self::default() }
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

    /// Whether it knows where the log in the folder ends.
    pub(crate) fn has_position(&self) -> bool {
        self.position.is_some()
    }

    /// Makes the next round only upload.
    pub(crate) fn skip_check(&mut self) {
        self.next_check = Duration::MAX;
    }

    /// Makes the next round start from scratch.
    pub(crate) fn forget_position(&mut self) {
        self.position = None;
    }

    /// Whether the leader asks this member for entries that it has, and has not uploaded yet
    /// (BACKUP-22).
    pub(crate) fn can_help_leader(&self, member: &MemberView) -> bool {
        let Some(index) = member.peers.upload_request else { return false };
        let is_done = self.last_upload.is_some_and(|upload| upload.point.index > index);
        member.role == MemberRole::Follower
            && member.has_leaders_location(self.config.location_hash)
            && member.backlog.get(index).is_some()
            && !is_done
    }

    /// Shows that the cluster still runs, while it waits for an upload (FOLDER-4).
    pub(crate) async fn write_heartbeat(&mut self, session: &mut Session<impl Host>) {
        let folder = self.folder_state();
        self.heartbeat.after_upload(session, folder).await;
    }

    /// Whether the next upload must wait for a check.
    pub(crate) fn is_check_due(&self, member: &MemberView) -> bool {
        self.position.is_none() || member.now >= self.next_check || self.has_left_timeline(member)
    }

    /// Makes a check due unless a quick one passes (BACKUP-21).
    pub(crate) async fn check_quickly(&mut self, session: &mut Session<impl Host>) {
        let began = session.member.now;
        if self.is_check_due(&session.member) {
            return;
        }
        let Some(quick_check) = self.quick_check.as_mut().filter(|one| began >= one.due) else {
            return;
        };
        // The check reports an error if that lasts.
        if !quick_check.passes(session, self.timeline.id).await.unwrap_or(false) {
            return self.check_soon();
        }
        let now = session.member.now;
        let interval = self.config.quick_check_interval.unwrap_or_default();
        quick_check.due = now + self.config.check_pause(now - began).max(interval);
    }

    /// Begins a check. Returns whether the cluster has another timeline than at the last one.
    pub(crate) fn follow_timeline(&mut self, member: &MemberView) -> Result<bool, BackupError> {
        self.has_passed_check = false;
        if !self.has_left_timeline(member) {
            return Ok(false);
        }
        // Nothing that this process knows of the old folder holds for the new one.
        *self = Self {
            timeline: member.ancestry.timeline.clone().ok_or(BackupError::NotLeader)?,
            is_admitted: self.is_admitted,
            ..Self::new(self.config)
        };
        Ok(true)
    }

    /// Finds out where the log continues.
    pub(crate) async fn check(
        &mut self,
        session: &mut Session<impl Host>,
        began: Duration,
    ) -> Result<CheckOutcome, BackupError> {
        let timelines = Scan::of_leader(&session.member, self.is_admitted).run(session).await?;
        self.check_location(session, &timelines).await?;
        let lacks_record = timelines.get(self.timeline.id).is_none_or(|one| one.record.is_none());
        let recorded = self.last_upload;
        let uploaded_index = recorded.map_or(0, |upload| upload.point.index);
        let mut folder = self.folder(session);
        let mut tail = Tail::list(&mut folder, uploaded_index, lacks_record).await?;
        let listed_chunks = tail.catalog.log.len();
        catch_up(folder.session).await?;
        let resumption = folder.compare(&mut tail.catalog, recorded).await?;
        let member = &session.member;
        if self.has_left_timeline(member) {
            return Ok(CheckOutcome::LeftTimeline);
        }
        if let Resumption::Fork(index) = resumption {
            return Ok(CheckOutcome::Fork(index));
        }
        let end = self.choose_start(&tail, resumption, member)?;
        self.delegation = Delegation::default();
        self.next_check = member.now + self.config.check_pause(member.now - began);
        self.plan_quick_checks(&timelines, tail.from_index, listed_chunks, member.now);
        self.end_check(&tail, end, lacks_record, member);
        Ok(CheckOutcome::Passed)
    }

    /// In an object store, postpones the next check in favour of quick ones (BACKUP-21).
    fn plan_quick_checks(
        &mut self,
        timelines: &Timelines,
        from_index: u64,
        chunks: usize,
        now: Duration,
    ) {
        self.quick_check = None;
        if let Some(interval) = self.config.quick_check_interval
            && timelines.transient_failure().is_none()
        {
            let folders = timelines.listed_folders;
            self.quick_check =
                Some(QuickCheck { due: now + interval, folders, from_index, chunks });
            self.next_check = now + self.config.check_interval.1;
        }
    }

    /// Begins a timeline after the last upload that is the cluster's own (BACKUP-11).
    pub(crate) async fn branch(
        &mut self,
        session: &mut Session<impl Host>,
        fork_index: u64,
    ) -> Result<(), BackupError> {
        let common = self.folder(session).find_common_upload(fork_index).await?;
        let member = &session.member;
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
        let change = MemberChange::Branch { parent, id, revision: point.revision, client_writes };
        session.call(async |host| host.branch(change).await).await?;
        self.is_admitted = true;
        if self.has_left_timeline(&session.member) { Ok(()) } else { Err(BackupError::NotLeader) }
    }

    /// Gives an idle leader something to upload, if a heartbeat is due (FOLDER-4).
    pub(crate) async fn commit_if_idle(&mut self, session: &mut Session<impl Host>) {
        let position = self.position.as_ref().expect("a check has succeeded");
        if position.end.index >= session.member.applied.index {
            self.heartbeat.commit_if_due(session).await;
        }
    }

    /// Uploads all entries that the member has applied so far.
    pub(crate) async fn upload(
        &mut self,
        session: &mut Session<impl Host>,
    ) -> Result<Upload, BackupError> {
        // After an error, the next round starts from scratch.
        let mut position = self.position.take().expect("a check has succeeded");
        let member = &session.member;
        if member.role == MemberRole::Quarantined {
            return Err(BackupError::NotLeader);
        }
        let upload = Upload { end: member.applied, began: member.now };
        let trailer = Trailer {
            digest: member.digest,
            client_writes: member.ancestry.client_writes,
            epoch: member.ancestry.epochs.last(),
        };
        while position.end.index < upload.end.index {
            let folder = self.folder_state();
            self.heartbeat.before_chunk(session, folder).await;
            position.end = self.put_chunk(session, position.end, upload.end, trailer).await?;
        }
        let folder = self.folder_state();
        self.heartbeat.after_upload(session, folder).await;
        self.is_admitted = true;
        self.seen_timeline = Some(self.timeline.id);
        if session.member.role == MemberRole::Leader {
            self.heartbeat.confirm(Some(upload.end));
        }
        if position.copy.is_some() {
            self.promised_index = upload.end.index;
        }
        self.position = Some(position);
        Ok(upload)
    }

    fn folder<'a, H>(&'a mut self, session: &'a mut Session<H>) -> OwnFolder<'a, H> {
        OwnFolder { session, id: self.timeline.id, invalid_object: &mut self.invalid_object }
    }

    fn folder_state(&self) -> FolderState {
        let Self { last_upload, window, .. } = *self;
        FolderState { timeline: self.timeline.clone(), last_upload, window }
    }

    fn has_left_timeline(&self, member: &MemberView) -> bool {
        member.ancestry.timeline.as_ref().is_none_or(|timeline| timeline.id != self.timeline.id)
    }

    /// Keeps the newer one of this and the known last upload.
    fn note_upload(&mut self, upload: Option<UploadEnd>) {
        let uploads = self.last_upload.into_iter().chain(upload);
        self.last_upload = uploads.max_by_key(|upload| upload.point.index);
    }

    /// Checks that the cluster may write to the location, and reads what its folder records.
    async fn check_location(
        &mut self,
        session: &mut Session<impl Host>,
        timelines: &Timelines,
    ) -> Result<(), BackupError> {
        self.other_timeline = None;
        self.invalid_object = timelines.describe_invalid();
        let is_allowed = self.is_admitted || self.config.may_share_location;
        timelines.check_access(&self.timeline, is_allowed)?;
        self.other_timeline = timelines.describe_rival(&self.timeline);
        let id = self.timeline.id;
        let latest = timelines.latest(RecoveryTarget::Latest).ok().flatten();
        self.heartbeat.is_beside_latest = latest.is_some_and(|latest| latest.id() != id);
        let record = timelines.get(id).and_then(|folder| folder.record.as_ref());
        self.heartbeat.note_record(record, session.member.now);
        let Some(folder) = timelines.get(id) else {
            if session.member.role != MemberRole::Leader {
                return Err(BackupError::NotLeader);
            }
            if self.config.is_directory {
                if !session.member.location_use.may_create(id, timelines) {
                    return Err(BackupError::NoFolder(id));
                }
                session.call(async |host| host.create_folder(id).await).await?;
            }
            return Ok(());
        };
        if !folder.is_empty() {
            self.seen_timeline = Some(id);
        }
        self.note_recorded_end(session, folder).await?;
        // Other leaders may have checked the folder, or deleted expired copies.
        if let Some(record) = record
            && self.position.is_none()
        {
            self.window.adopt(record.window);
        }
        Ok(())
    }

    /// Notes the last upload that the record and the end markers of the cluster's folder name, and
    /// a marker that a restore could not read.
    async fn note_recorded_end(
        &mut self,
        session: &mut Session<impl Host>,
        folder: &Folder,
    ) -> Result<(), BackupError> {
        let recorded = folder.record.as_ref().and_then(|record| record.last_upload);
        let copy_index = folder.tail.copies.last().map_or(0, |copy| copy.point.index);
        let store = &mut InFolder(session, folder.id());
        let markers = EndMarkers::read(store, recorded, copy_index).await?;
        if let Some(damage) = markers.damage {
            let id = folder.id();
            self.invalid_object = Some(format!("in timeline {id}, {damage}"));
        }
        let upload = markers.last_upload.or(recorded);
        if let Some(upload) = upload {
            self.heartbeat.note_recorded_end(upload);
        }
        self.note_upload(upload);
        Ok(())
    }

    /// The state after which the next upload begins, in a folder without a fork.
    fn choose_start(
        &mut self,
        tail: &Tail,
        resumption: Resumption,
        member: &MemberView,
    ) -> Result<Point, BackupError> {
        if let Resumption::After(end) = resumption {
            return Ok(end);
        }
        // Only a leader takes the full copy that a new log needs.
        if member.role != MemberRole::Leader {
            return Err(BackupError::NotLeader);
        }
        if let Resumption::Gap { corrupt_index } = resumption {
            let last = tail.catalog.log.last().expect("a gap follows a chunk").end;
            if let Some(index) = corrupt_index {
                self.note_damage(index, member.applied.time);
            } else if self.delegation.advance(last.index, member, &self.config) {
                return Err(BackupError::AwaitsUpload);
            }
            let after_revision = last.revision;
            tracing::warn!(after_revision, "cannot resume backup log: taking a full copy");
            self.damaged_index = member.applied.index;
        }
        Ok(start_of_new_log(member))
    }

    /// Continues the log after `end`.
    fn end_check(&mut self, tail: &Tail, end: Point, lacks_record: bool, member: &MemberView) {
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
        let is_empty = lacks_record && tail.listed_copies.is_empty() && catalog.log.is_empty();
        if is_empty && member.location_use.expects(self.timeline.id) {
            self.window.note_loss(0, wall);
        }
        self.coverage = Coverage {
            copies: tail.listed_copies.clone(),
            missing_index: last_missing_entry(tail, end),
            loss: self.window.loss,
        };
    }

    /// Uploads the chunk that follows the state `end`, and returns the chunk's end. `last` is the
    /// state with which the whole upload ends.
    async fn put_chunk(
        &mut self,
        session: &mut Session<impl Host>,
        mut end: Point,
        last: Point,
        trailer: Trailer,
    ) -> Result<Point, BackupError> {
        let first = end.index + 1;
        let mut content = Vec::new();
        let last_index = last.index.min(end.index + MAX_CHUNK_ENTRIES);
        while end.index < last_index && content.len() < self.config.object_bytes {
            end.index += 1;
            // If the entry is gone, the next check finds that it cannot continue the log.
            let entry = session.host.read_entry(end.index).await;
            let (term, command) = entry.ok_or(BackupError::Behind)?;
            LogEntries::encode(term, &command, &mut content);
        }
        // Only the state after the last chunk is known. The others keep the previous revision.
        let is_last = end.index == last.index;
        let end = if is_last { last } else { end };
        test_assert!(first <= end.index, "BACKUP-9: each chunk advances the log");
        let chunk = LogChunk { first, end, writer: self.config.seed as u32 };
        self.sizes.add_chunk(end.index + 1 - first, content.len() as u64);
        let request = LogEntries::put(&chunk, content, is_last.then_some(trailer));
        execute_in(session, self.timeline.id, request).await?;
        if let Some(quick_check) = &mut self.quick_check {
            quick_check.chunks += 1;
        }
        let Trailer { client_writes, epoch, .. } = trailer;
        let upload = is_last.then_some(UploadEnd { point: end, client_writes, epoch });
        self.note_upload(upload);
        self.heartbeat.note_chunk(upload, &session.member);
        Ok(end)
    }
}

/// Afterwards, this member has applied all that other leaders had uploaded.
async fn catch_up(session: &mut Session<impl Host>) -> Result<(), BackupError> {
    if planted!(ComparesBackupWhileBehind) {
        return Ok(());
    }
    session.call(async |host| host.read_index().await).await
}

/// The last entry after the newest full copy that the log lacks, if it continues after `end`.
fn last_missing_entry(tail: &Tail, end: Point) -> Option<u64> {
    let copy = tail.listed_copies.last()?;
    let mut chunks = tail.catalog.log.clone();
    chunks.push(LogChunk { first: end.index + 1, end, writer: 0 });
    missing_entries(copy.index, &chunks).last().map(|entries| *entries.end())
}

/// The state after which a log starts anew.
fn start_of_new_log(member: &MemberView) -> Point {
    if planted!(GapAfterFirstCopy) {
        return member.applied;
    }
    // BACKUP-10: a new log includes the current entry. Otherwise it could stay empty, and the next
    // check would start it anew, after the first full copy.
    Point { index: member.applied.index - 1, ..member.applied }
}
