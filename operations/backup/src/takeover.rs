//! Lets a follower check that it could continue the backup if it became the leader.
//!
//! It scans the location as a new leader would, which tests the URL, the credentials and the key.
//! Once it has seen the leader's heartbeats, it also writes and deletes the empty object `probe` in
//! the cluster's folder, because its credentials or its mount may be read-only. Last, it checks
//! that its key file is unchanged, because its next start reads that again.
//!
//! BACKUP-14: a follower that could not continue the backup reports that while the leader still
//!     writes it. Its check changes no object of a backup.

use std::time::Duration;

use quorate_planted::planted;

use crate::config::{MISSED_HEARTBEATS, WriterConfig};
use crate::effect::{Effect, LocationUse, MemberView};
use crate::error::BackupError;
use crate::object::{Exchange, Request, Response, StoreResult};
use crate::prefix::add_prefix;
use crate::record::Record;
use crate::scan::Scan;
use crate::timelines::Timelines;
use quorate_store::TimelineId;

const PROBE: &str = "probe";
/// The probe is repeated after this multiple of the longest pause between two checks.
const PROBE_FACTOR: u32 = 6;

/// The checks of one process, for as long as it follows.
#[derive(Default)]
pub(crate) struct TakeoverCheck {
    config: WriterConfig,
    phase: Phase,
    began: Duration,
    /// `None` before the first check.
    due: Option<Duration>,
    next_probe: Duration,
    /// The record of the cluster's folder at the last scan.
    record: Option<Record>,
    /// The record has changed, so the store lets a writer replace an object.
    has_seen_heartbeat: bool,
    /// Since when the cluster has had a leader whose uploads the scans have not found.
    unseen_since: Option<Duration>,
    /// The store has failed the last check.
    has_store_failed: bool,
    error: Option<String>,
    key_file_error: Option<String>,
    /// The timeline whose objects a scan has last found.
    pub(crate) seen_timeline: Option<TimelineId>,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Scanning(Box<Scan>),
    PuttingProbe(TimelineId),
    DeletingProbe,
    CheckingKey,
}

/// The outcome of a step.
enum Step {
    Send(Request),
    Passed,
    /// The leader may just not have written yet.
    Undecided,
}

impl TakeoverCheck {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Why this member could not continue the backup.
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref().or(self.key_file_error.as_deref())
    }

    /// Begins a check if one is due, and returns its first effect.
    pub(crate) fn begin(&mut self, member: &MemberView<'_>) -> Option<Effect> {
        if !member.has_leader {
            self.unseen_since = None;
        }
        // Without a leader, further checks would learn nothing new.
        if self.due.is_some_and(|due| member.now < due || !member.has_leader) {
            return None;
        }
        self.began = member.now;
        self.phase = Phase::Scanning(Box::new(Scan::routine(member)));
        self.step(Ok(Response::Done), member)
    }

    /// Takes the outcome of an effect, and returns the next one; `None` at the end of the check.
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Option<Effect> {
        if matches!(self.phase, Phase::CheckingKey) {
            self.key_file_error = response.err().map(|error| error.to_string());
            self.phase = Phase::Idle;
            return None;
        }
        let pause = match self.advance(response, member) {
            Ok(Step::Send(request)) => return Some(Effect::Store(request)),
            Ok(Step::Passed) => {
                self.has_store_failed = false;
                self.error = None;
                self.config.check_pause(member.now - self.began).max(self.config.heartbeat_interval)
            }
            Ok(Step::Undecided) => self.retry_pause(),
            Err(error) => {
                self.fail(&error);
                self.retry_pause()
            }
        };
        self.phase = Phase::CheckingKey;
        self.due = Some(member.now + pause);
        Some(Effect::CheckKey)
    }

    fn advance(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<Step, BackupError> {
        match &mut self.phase {
            Phase::Idle | Phase::CheckingKey => unreachable!("no request is in flight"),
            Phase::Scanning(scan) => match scan.step(response)? {
                Exchange::Send(request) => Ok(Step::Send(request)),
                Exchange::Done(timelines) => self.end_scan(&timelines, member),
            },
            &mut Phase::PuttingProbe(timeline) => {
                response?;
                self.phase = Phase::DeletingProbe;
                Ok(Step::Send(add_prefix(timeline, Request::Delete(vec![PROBE.into()]))))
            }
            Phase::DeletingProbe => {
                // Otherwise a leader needs no permission to delete.
                if self.config.retention.is_some() {
                    response?;
                }
                self.next_probe = member.now + self.config.check_interval.1 * PROBE_FACTOR;
                Ok(Step::Passed)
            }
        }
    }

    fn end_scan(
        &mut self,
        timelines: &Timelines,
        member: &MemberView<'_>,
    ) -> Result<Step, BackupError> {
        if planted!(FollowerIgnoresKey) {
            return Ok(Step::Passed);
        }
        let timeline = member.ancestry.timeline.as_ref();
        let Some(folder) = timeline.and_then(|timeline| timelines.get(timeline.id)) else {
            // It has seen the folder before, so the leader is not just late (BACKUP-19).
            if let LocationUse::Used(Some(id)) = member.location_use
                && self.config.is_directory
                && timeline.is_some_and(|timeline| timeline.id == id)
            {
                return Err(BackupError::NoFolder(id));
            }
            return self.miss_leader(member);
        };
        if !folder.is_empty() {
            self.seen_timeline = Some(folder.id());
        }
        if let Some(reason) = folder.key_error {
            return Err(BackupError::Key(reason));
        }
        let previous = std::mem::replace(&mut self.record, folder.record.clone());
        let has_changed = previous.is_some() && self.record.is_some() && previous != self.record;
        self.has_seen_heartbeat |= has_changed;
        // A directory may be a copy on a local disk. But an object store may refuse to replace the
        // record.
        if self.config.is_directory && !has_changed {
            return self.miss_leader(member);
        }
        self.unseen_since = None;
        if !self.has_seen_heartbeat || member.now < self.next_probe {
            return Ok(Step::Passed);
        }
        self.phase = Phase::PuttingProbe(folder.id());
        Ok(Step::Send(add_prefix(folder.id(), Request::put(PROBE, Vec::new()))))
    }

    fn miss_leader(&mut self, member: &MemberView<'_>) -> Result<Step, BackupError> {
        let since = *self.unseen_since.get_or_insert(member.now);
        if member.now - since > self.config.heartbeat_interval * MISSED_HEARTBEATS {
            return Err(BackupError::NotShared);
        }
        Ok(Step::Undecided)
    }

    /// A single failure of the store is not reported: the leader would simply retry, too.
    fn fail(&mut self, error: &BackupError) {
        let is_from_store = matches!(error, BackupError::Store(_) | BackupError::File(..));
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
