//! The steps of an upload that tell readers where the backup ends, and that its cluster still runs.
//!
//! In a directory, the leader does both by overwriting the record. An object store may keep each
//! version of an object, limit how often it is overwritten, or forbid that. So from
//! [`END_MARKER_FORMAT`] on, a leader there names its last upload in a new object (`end_marker`),
//! and the uploads themselves are its heartbeats: an idle leader commits an empty command.
//!
//! A survey by an earlier build notices only an upload to the latest timeline, or a change of any
//! record. So the record is the fallback while uploads fail, or another timeline is the latest.
//!
//! No failure here stops the uploads, because a store may refuse all overwrites.
//!
//! FOLDER-4: while a cluster has a leader that reaches the store, the result of a survey changes
//!     within each [`WriterConfig::heartbeat_interval`], also in an earlier build. That takes
//!     one round more after a full copy, and [`OVERDUE_HEARTBEATS`] intervals with the fallback.
//! RECORD-1: a process never writes a name in an object store twice within one
//!     [`WriterConfig::upload_interval`].
//! RECORD-2: with end markers and without faults, a leader overwrites the record only after its
//!     election, after the first full copy, and at the [`WriterConfig::record_interval`].
//! RECORD-3: a leader reports a record or an end marker that it cannot write, unless the store has
//!     never accepted an overwrite of the record.

use std::mem;
use std::time::Duration;

use quorate_planted::planted;
use quorate_store::command::END_MARKER_FORMAT;
use quorate_store::{Timeline, TimelineId};

use crate::catalog::UploadEnd;
use crate::config::WriterConfig;
use crate::end_marker::MarkerName;
use crate::error::BackupError;
use crate::host::{Host, MemberRole, MemberView};
use crate::object::{RECORD, Request};
use crate::point::Point;
use crate::prefix::execute_in;
use crate::record::{Record, Trailing};
use crate::session::Session;
use crate::window::RestoreWindow;

/// After this number of intervals without a heartbeat, the leader writes the record in any case.
const OVERDUE_HEARTBEATS: u32 = 2;
/// After this many consecutive failures, the error of an object store is reported.
const LASTING_FAILURES: u32 = 2;

/// What one process knows about the record and the end markers of its timeline.
#[derive(Default)]
pub(crate) struct Heartbeat {
    config: WriterConfig,
    /// A survey picks another timeline, so earlier builds do not notice the uploads to this one.
    pub(crate) is_beside_latest: bool,
    /// When the process last wrote a chunk.
    chunk_written: Duration,
    /// When it last wrote, or tried to write, something that every build notices.
    heartbeat_written: Duration,
    /// The number of clients' writes in the last upload that it has named.
    client_writes: u64,
    /// See [`Record::confirmed`].
    confirmed: Option<Point>,
    record: RecordState,
    /// The end of its own last upload.
    own_upload: Option<UploadEnd>,
    /// `None` if another leader has written the last marker or record.
    next_marker: Option<MarkerName>,
    marker_failures: Failures,
}

/// The parts of a record that the uploader provides.
pub(crate) struct FolderState {
    pub(crate) timeline: Timeline,
    pub(crate) last_upload: Option<UploadEnd>,
    pub(crate) window: RestoreWindow,
}

#[derive(Default)]
struct RecordState {
    /// What the store has, as of the last check or write; `None` if it is missing or damaged.
    stored: Option<Record>,
    /// The last one that the process has sent. It may have arrived despite an error.
    sent: Option<Record>,
    /// The last check has found no valid record, and the process has sent none since.
    needs_repair: bool,
    /// When any process may last have written it.
    written: Option<Duration>,
    due: Duration,
    failures: Failures,
}

/// The failures to write one kind of object since the last success.
#[derive(Default)]
struct Failures {
    count: u32,
    last_error: String,
}

impl Heartbeat {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Takes the record that a check has read; `None` if it is missing or damaged.
    pub(crate) fn note_record(&mut self, record: Option<&Record>, now: Duration) {
        let previous = mem::replace(&mut self.record.stored, record.cloned());
        self.record.needs_repair = record.is_none();
        let Some(record) = record else { return };
        self.confirm(record.confirmed.0);
        if previous.iter().chain(&self.record.sent).all(|known| !known.is_same_write(record)) {
            // Another leader or a restore has written it, perhaps just now.
            self.record.written = Some(now);
            self.record.due = now;
            self.heartbeat_written = now;
            self.next_marker = None;
        }
    }

    /// Takes the last upload that a check has found in the record or an end marker.
    pub(crate) fn note_recorded_end(&mut self, upload: UploadEnd) {
        self.next_marker.take_if(|name| name.index < upload.point.index);
    }

    /// Notes that the store has accepted a chunk. `end` is that of the upload, if it is complete.
    pub(crate) fn note_chunk(&mut self, end: Option<UploadEnd>, member: &MemberView) {
        self.own_upload = end.or(self.own_upload);
        self.chunk_written = member.now;
        if planted!(HidesBesideLatestTimeline) {
            self.heartbeat_written = member.now;
        }
        if self.has_markers(member) && !self.is_beside_latest {
            self.heartbeat_written = member.now;
        }
    }

    /// Notes that the log is uploaded up to a state that was the latest at its time. Only a later
    /// round records that, so a leader that was replaced meanwhile has had time to notice.
    pub(crate) fn confirm(&mut self, point: Option<Point>) {
        self.confirmed = self.confirmed.max(point);
    }

    /// Gives a leader that has uploaded all its entries a new one, if a heartbeat is due. That
    /// entry also proves that the cluster was idle until then (TIME-1).
    pub(crate) async fn commit_if_due(&mut self, session: &mut Session<impl Host>) {
        if planted!(IdleLeaderCommitsNothing) {
            return;
        }
        let member = &session.member;
        let is_due = member.now >= self.chunk_written + self.pause();
        if is_due && self.has_markers(member) && member.role == MemberRole::Leader {
            // If this keeps failing, the record becomes overdue.
            let _ = session.call(async |host| host.commit_empty().await).await;
        }
    }

    /// Writes the record first if it is urgent, because the upload may be slow or fail.
    pub(crate) async fn before_chunk(
        &mut self,
        session: &mut Session<impl Host>,
        folder: FolderState,
    ) {
        if self.is_record_urgent(&session.member) {
            self.write_record(session, folder).await;
        }
    }

    /// Names an upload with a client's write, and writes the record if that is due.
    pub(crate) async fn after_upload(
        &mut self,
        session: &mut Session<impl Host>,
        folder: FolderState,
    ) {
        let has_markers = self.has_markers(&session.member);
        if has_markers {
            self.write_marker_if_due(session, folder.timeline.id).await;
        }
        let client_writes = folder.last_upload.map_or(0, |upload| upload.client_writes);
        let must_name_upload = !has_markers && client_writes > self.client_writes;
        if must_name_upload || self.is_record_due(&session.member, folder.window) {
            self.write_record(session, folder).await;
        }
    }

    /// Why the record or an end marker cannot be written (RECORD-3).
    pub(crate) fn error(&self) -> Option<String> {
        let failures = &self.record.failures;
        if self.config.is_directory {
            // It is the only sign that an idle leader cannot write to its directory.
            return (failures.count > 0).then(|| failures.last_error.clone());
        }
        if let Some(reason) = self.marker_failures.lasting_error() {
            return Some(BackupError::EndMarkerRefused(reason).to_string());
        }
        if planted!(IgnoresRefusedRecord) {
            return None;
        }
        if self.record.may_be_write_once() {
            return None;
        }
        failures.lasting_error().map(|reason| BackupError::RecordRefused(reason).to_string())
    }

    fn has_markers(&self, member: &MemberView) -> bool {
        !self.config.is_directory && member.format >= END_MARKER_FORMAT
    }

    /// The time between two heartbeats. The next one also waits for a round, and perhaps a check.
    fn pause(&self) -> Duration {
        let WriterConfig { heartbeat_interval, upload_interval, .. } = self.config;
        heartbeat_interval.saturating_sub(upload_interval * 3 / 2).max(upload_interval)
    }

    fn is_record_urgent(&self, member: &MemberView) -> bool {
        let overdue = self.heartbeat_written + self.config.heartbeat_interval * OVERDUE_HEARTBEATS;
        member.role == MemberRole::Leader && (self.record.needs_repair || member.now >= overdue)
    }

    fn is_record_due(&self, member: &MemberView, window: RestoreWindow) -> bool {
        let sent = self.record.sent.as_ref();
        let has_changed = sent.is_some_and(|sent| window.has_unrecorded_change(&sent.window));
        let is_due = has_changed || member.now >= self.record.due;
        self.is_record_urgent(member) || (is_due && member.role == MemberRole::Leader)
    }

    async fn write_marker_if_due(&mut self, session: &mut Session<impl Host>, id: TimelineId) {
        if planted!(WritesNoEndMarker) {
            return;
        }
        let Some(upload) = self.own_upload else { return };
        let name = self.next_marker.unwrap_or(MarkerName::first(upload));
        if upload.client_writes <= self.client_writes || upload.point.index <= name.index {
            return;
        }
        // A failed write may have arrived, so the retry has another name. It follows the next
        // upload, which is at most a heartbeat away.
        self.next_marker = Some(MarkerName::after(Some(upload)));
        let response = execute_in(session, id, name.put(upload)).await;
        if let Err(error) = response {
            return self.marker_failures.add("an end marker", &error);
        }
        self.client_writes = upload.client_writes;
        if mem::take(&mut self.marker_failures).count > 0 {
            // No object names this marker's predecessor, so the record must restart the chain.
            self.record.due = session.member.now;
        }
    }

    async fn write_record(&mut self, session: &mut Session<impl Host>, folder: FolderState) {
        self.await_rate_limit(session).await;
        let record = self.next_record(&session.member, &folder);
        let request = Request::put(RECORD, record.to_bytes());
        match execute_in(session, record.timeline.id, request).await {
            Ok(_) => {
                self.record.failures = Failures::default();
                self.record.stored = Some(record.clone());
                // Readers list the markers from the record's upload on. The name that follows
                // another leader's upload is that leader's.
                let is_own = record.last_upload == self.own_upload;
                self.next_marker = is_own.then_some(MarkerName::after(record.last_upload));
            }
            Err(error) => self.record.failures.add("the record", &error),
        }
        let member = &session.member;
        if !self.has_markers(member) {
            self.client_writes = record.last_upload.map_or(0, |upload| upload.client_writes);
        }
        let lacks_upload = record.last_upload != folder.last_upload;
        let pause = if lacks_upload { self.pause() } else { self.record_pause(member) };
        self.record.due = member.now + pause;
        self.record.sent = Some(record);
        self.record.needs_repair = false;
        self.record.written = Some(member.now);
        self.heartbeat_written = member.now;
    }

    fn next_record(&self, member: &MemberView, folder: &FolderState) -> Record {
        // The first record must not look like an overwrite, even if it arrives late (RECORD-3).
        let last_upload = if self.record.is_first_pending() { None } else { folder.last_upload };
        Record {
            cluster_id: member.cluster_id,
            timeline: folder.timeline.clone(),
            last_upload,
            window: folder.window,
            wall_ms: member.applied.time.0,
            uptime_us: member.now.as_micros() as u64,
            confirmed: Trailing(self.confirmed),
        }
    }

    /// R2 and GCS accept one write to a name per second (RECORD-1).
    async fn await_rate_limit(&self, session: &mut Session<impl Host>) {
        if planted!(OverwritesRecordAtOnce) {
            return;
        }
        let Some(written) = self.record.written else { return };
        let pause = (written + self.config.upload_interval).saturating_sub(session.member.now);
        if !self.config.is_directory && !pause.is_zero() {
            session.call(async |host| host.sleep(pause).await).await;
        }
    }

    /// The time from one write of the record to the next.
    fn record_pause(&self, member: &MemberView) -> Duration {
        if planted!(OverwritesRecordOften) {
            return self.pause();
        }
        let failures = &self.record.failures;
        let is_policy = self.record.may_be_write_once() && failures.count >= LASTING_FAILURES;
        let is_settled = failures.count == 0 || is_policy;
        if self.has_markers(member) && is_settled {
            return self.config.record_interval;
        }
        self.pause()
    }
}

impl RecordState {
    /// Whether the process has failed to write the first record of its timeline.
    fn is_first_pending(&self) -> bool {
        let was_first = self.sent.as_ref().is_some_and(|sent| !sent.is_overwrite());
        self.stored.is_none() && was_first && self.failures.count > 0
    }

    /// Whether the store has accepted the record, but no overwrite of it.
    fn may_be_write_once(&self) -> bool {
        self.stored.as_ref().is_some_and(|record| !record.is_overwrite())
    }
}

impl Failures {
    /// Logs only the first one. `object` describes what could not be written.
    fn add(&mut self, object: &str, error: &BackupError) {
        if self.count == 0 {
            tracing::warn!(%error, "cannot write {object} of the backup");
        }
        self.count = self.count.saturating_add(1);
        self.last_error = error.to_string();
    }

    fn lasting_error(&self) -> Option<String> {
        (self.count >= LASTING_FAILURES).then(|| self.last_error.clone())
    }
}
