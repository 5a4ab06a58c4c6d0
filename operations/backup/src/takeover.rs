//! Lets a follower check that it could continue the backup if it became the leader.
//!
//! It scans the location as a new leader would, which tests the URL, the credentials and the key.
//! It also writes and deletes an empty probe in the cluster's folder, because its credentials or
//! its mount may be read-only. Last, it checks that its key file is unchanged, because its next
//! start reads that again.
//!
//! BACKUP-14: a follower that could not continue the backup reports that while the leader still
//!     writes it. Its check changes no object of a backup.

use std::time::Duration;

use quorate_planted::planted;
use quorate_store::TimelineId;

use crate::config::{MISSED_HEARTBEATS, WriterConfig};
use crate::error::BackupError;
use crate::host::{Host, LocationUse, MemberRole, MemberView};
use crate::object::{AsyncStore, Request, StoreResult};
use crate::prefix::execute_in;
use crate::record::Record;
use crate::scan::Scan;
use crate::session::Session;
use crate::timelines::Timelines;

/// The probe is repeated after this multiple of the longest pause between two checks.
const PROBE_FACTOR: u32 = 6;

/// The checks of one process, for as long as it follows.
#[derive(Default)]
pub(crate) struct TakeoverCheck {
    config: WriterConfig,
    /// `None` before the first check.
    due: Option<Duration>,
    /// The checks before this time look only at the key file.
    next_scan: Duration,
    /// Whether any scan has passed. Only a second one can see a heartbeat.
    has_passed: bool,
    next_probe: Duration,
    /// The record of the cluster's folder at the last scan.
    record: Option<Record>,
    /// The last check has failed to delete the probe, so the next one only repeats that.
    must_delete_probe: bool,
    /// Since when the cluster has had a leader whose uploads the scans have not found.
    unseen_since: Option<Duration>,
    /// The store has failed the last check.
    has_store_failed: bool,
    error: Option<String>,
    key_file_error: Option<String>,
    /// The timeline whose objects a scan has last found.
    pub(crate) seen_timeline: Option<TimelineId>,
}

/// The result of a check that has found no fault.
enum ScanOutcome {
    Passed,
    /// The leader may just not have written yet.
    LeaderNotSeen,
}

/// Fails once the member leads: a new leader does not wait for the rest of its check.
struct WhileFollowing<'a, H>(&'a mut Session<H>);

impl<H: Host> AsyncStore for WhileFollowing<'_, H> {
    async fn execute(&mut self, request: Request) -> StoreResult {
        let response = self.0.execute(request).await;
        if self.0.member.role == MemberRole::Leader {
            return Err(BackupError::Abandoned);
        }
        response
    }
}

impl TakeoverCheck {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Why this member could not continue the backup.
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref().or(self.key_file_error.as_deref())
    }

    pub(crate) fn is_due(&mut self, member: &MemberView) -> bool {
        if !member.has_leader {
            self.unseen_since = None;
        }
        // Without a leader, further checks would learn nothing new.
        self.due.is_none_or(|due| member.now >= due && member.has_leader)
    }

    pub(crate) async fn run(&mut self, session: &mut Session<impl Host>) {
        let began = session.member.now;
        if began >= self.next_scan {
            let outcome = self.check_location(&mut WhileFollowing(session)).await;
            if session.member.role == MemberRole::Leader {
                return;
            }
            let now = session.member.now;
            self.next_scan = now + self.note_outcome(outcome, now - began);
        }
        self.due = Some(self.next_scan.min(session.member.now + self.config.heartbeat_interval));
        let key_check = session.call(async |host| host.check_key().await).await;
        self.key_file_error = key_check.err().map(|error| error.to_string());
    }

    /// Takes the result of [`Self::check_location`], and returns the pause before the next one.
    fn note_outcome(
        &mut self,
        outcome: Result<ScanOutcome, BackupError>,
        took: Duration,
    ) -> Duration {
        match outcome {
            Ok(ScanOutcome::Passed) => {
                self.has_store_failed = false;
                self.error = None;
                let has_passed_before = std::mem::replace(&mut self.has_passed, true);
                if has_passed_before && self.config.quick_check_interval.is_some() {
                    return self.config.check_interval.1;
                }
                self.config.check_pause(took).max(self.config.heartbeat_interval)
            }
            Ok(ScanOutcome::LeaderNotSeen) => self.retry_pause(),
            Err(error) => {
                self.fail(&error);
                self.retry_pause()
            }
        }
    }

    async fn check_location(
        &mut self,
        store: &mut WhileFollowing<'_, impl Host>,
    ) -> Result<ScanOutcome, BackupError> {
        let timelines = Scan::of_follower(&store.0.member).run(store).await?;
        if planted!(FollowerIgnoresKey) {
            return Ok(ScanOutcome::Passed);
        }
        let now = store.0.member.now;
        let Some(id) = self.find_leader(&timelines, &store.0.member)? else {
            let since = *self.unseen_since.get_or_insert(now);
            if now - since > self.config.heartbeat_interval * MISSED_HEARTBEATS {
                return Err(BackupError::NotShared);
            }
            return Ok(ScanOutcome::LeaderNotSeen);
        };
        self.unseen_since = None;
        // A store that forbids overwrites would not delete a new object either.
        if now >= self.next_probe && self.record.as_ref().is_some_and(Record::is_overwrite) {
            self.probe(store, id).await?;
            self.next_probe = store.0.member.now + self.config.check_interval.1 * PROBE_FACTOR;
        }
        Ok(ScanOutcome::Passed)
    }

    /// Writes and deletes an object whose name only this process uses (RECORD-1).
    async fn probe(
        &mut self,
        store: &mut WhileFollowing<'_, impl Host>,
        id: TimelineId,
    ) -> Result<(), BackupError> {
        let name = format!("probe-{}", self.config.seed);
        if !self.must_delete_probe {
            execute_in(store, id, Request::put(&name, Vec::new())).await?;
        }
        if !self.config.is_directory {
            // The deletion counts as another write to that name.
            let pause = self.config.upload_interval;
            store.0.call(async |host| host.sleep(pause).await).await;
        }
        let deletion = execute_in(store, id, Request::Delete(vec![name])).await;
        // Without a retention period, a leader needs no permission to delete.
        self.must_delete_probe = deletion.is_err() && self.config.retention.is_some();
        if self.must_delete_probe { deletion.map(drop) } else { Ok(()) }
    }

    /// The cluster's timeline, if the scan shows that its leader writes to this location.
    fn find_leader(
        &mut self,
        timelines: &Timelines,
        member: &MemberView,
    ) -> Result<Option<TimelineId>, BackupError> {
        let timeline = member.ancestry.timeline.as_ref();
        let Some(folder) = timeline.and_then(|timeline| timelines.get(timeline.id)) else {
            // It has seen the folder before, so the leader is not just late (BACKUP-19).
            if let LocationUse::Used(Some(id)) = member.location_use
                && self.config.is_directory
                && timeline.is_some_and(|timeline| timeline.id == id)
            {
                return Err(BackupError::NoFolder(id));
            }
            return Ok(None);
        };
        if !folder.is_empty() {
            self.seen_timeline = Some(folder.id());
        }
        if let Some(reason) = folder.key_error {
            return Err(BackupError::Key(reason));
        }
        let previous = std::mem::replace(&mut self.record, folder.record.clone());
        let has_changed = previous.is_some() && self.record.is_some() && previous != self.record;
        // A directory may be a copy on a local disk. But an object store may refuse to replace the
        // record.
        Ok((has_changed || !self.config.is_directory).then_some(folder.id()))
    }

    /// A single failure of the store is not reported: the leader would simply retry, too.
    fn fail(&mut self, error: &BackupError) {
        let is_from_store = error.is_from_store();
        let has_failed_before = std::mem::replace(&mut self.has_store_failed, is_from_store);
        if is_from_store && !has_failed_before {
            return;
        }
        if self.error.replace(error.to_string()).is_none() {
            tracing::warn!(%error, "this member could not take over the backup");
        }
    }

    fn retry_pause(&self) -> Duration {
        match self.error {
            Some(_) => self.config.heartbeat_interval,
            None => self.config.upload_interval,
        }
    }
}
