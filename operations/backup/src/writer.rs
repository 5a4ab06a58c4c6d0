//! The state machine that writes a backup. The server and the simulator both run it.
//!
//! Every member has a [`BackupWriter`]. Its driver calls [`BackupWriter::step`] with an [`Input`],
//! performs the [`Effect`] that it returns, and calls it again. A follower's writer only checks
//! that it could take over (`takeover`). The leader's runs one *round* per second:
//!
//! 1. If it has just become the leader, after a failure, and from time to time, it checks the
//!    repository: whether it may write there (`timelines`), where the log in its folder ends, and
//!    whether that log is its own (`resume`), and how far back it reaches (`window`).
//! 2. It uploads the entries that the member has applied since then (`upload`), and from time to
//!    time the timeline's `record`.
//! 3. It looks whether the operator has acknowledged a gap (`gaps`), checks that the key file is
//!    unchanged (`key`), and updates its status (`status`).
//! 4. It starts a full copy, the deletion of expired objects (`expiry`), or a search for gaps, if
//!    one is due (`schedule`). Such a `job` runs beside the next rounds.
//!
//! Between rounds, every member records that its cluster uses the location (`location_use`).
//!
//! A retry is simply the next round. The repository is the only record of progress: after a
//! failure, the writer forgets its position and looks it up again, exactly as a new leader does. So
//! it never matters whether a failed write took effect. Nor does the writer need a lock against a
//! former leader that still uploads: committed entries are the same on all members, so their
//! chunks may overlap.
//!
//! BACKUP-8: every revision from the full copy that the status names up to the status's revision
//!     can be restored, until it leaves the retention period.
//! BACKUP-9: once faults have ended, the backup catches up without an operator.
//! BACKUP-10: unless entries or objects are lost, the log has no gap, and full copies start only at
//!     their interval.

use std::time::Duration;

use quorate_store::ClusterTime;

use crate::config::WriterConfig;
use crate::effect::{Effect, Input, LocationUse, MemberRole, MemberView};
use crate::error::BackupError;
use crate::gaps::GapTracker;
use crate::object::{Exchange, Response, StoreResult};
use crate::prefix::{add_prefix, strip_prefix};
use crate::schedule::{JobKind, Schedule};
use crate::status::{Confirmation, Progress};
use crate::takeover::TakeoverCheck;
use crate::upload::Uploader;

/// A lasting failure is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Decides what a member writes to its backup, and when.
pub struct BackupWriter {
    config: WriterConfig,
    state: WriterState,
    uploader: Uploader,
    schedule: Schedule,
    takeover: TakeoverCheck,
    gaps: GapTracker,
    /// Why the use of the location is not durable, and when to retry.
    record_failure: Option<(String, Duration)>,
    /// The member's cluster time, and when the writer first saw it.
    cluster_time: (ClusterTime, Duration),
    progress: Progress,
    next_round: Duration,
    /// When the current failure was last logged.
    logged_at: Option<Duration>,
    is_stopping: bool,
}

enum WriterState {
    Idle,
    /// Steps 1 and 2 of a round.
    Uploading,
    RecordingUse,
    /// The first part of step 3.
    ListingAcknowledgements,
    /// The rest of it, with the error of the steps before.
    CheckingKey(Option<BackupError>),
    /// The last upload of a member that has stopped, or no longer leads.
    Leaving,
    /// A follower checks that it could take over.
    CheckingTakeover,
}

impl BackupWriter {
    /// Creates the writer of a process that has just started.
    pub fn new(config: WriterConfig) -> Self {
        Self {
            config,
            state: WriterState::Idle,
            uploader: Uploader::new(config),
            schedule: Schedule::new(config),
            takeover: TakeoverCheck::new(config),
            gaps: GapTracker::default(),
            record_failure: None,
            cluster_time: Default::default(),
            progress: Progress::default(),
            next_round: Duration::ZERO,
            logged_at: None,
            is_stopping: false,
        }
    }

    /// The source of the member's status. Each step may change it.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Processes an input.
    ///
    /// # Panics
    /// If the input does not match the previous [`Effect`].
    pub fn step(&mut self, input: Input, member: &MemberView<'_>) -> Effect {
        if self.cluster_time.0 != member.cluster_time {
            self.cluster_time = (member.cluster_time, member.now);
        }
        self.schedule.watch(member.now);
        member.backlog.forget_uploaded(member.backed_up);
        match input {
            Input::Response(response) => return self.continue_round(response, member),
            Input::Tick => {}
            Input::Stop => self.is_stopping = true,
            Input::Damaged(intact_from) => {
                self.uploader.distrust_copies(member.applied.index);
                self.schedule.suspend_expiry();
                if let Some(index) = intact_from {
                    self.uploader.note_damage(index, member.applied.time);
                }
                self.withdraw_confirmation(member.now);
            }
            Input::GapsChanged => {
                self.gaps.distrust();
                self.uploader.check_soon();
                self.withdraw_confirmation(member.now);
            }
            Input::SearchEnded(job, result) => {
                self.gaps.end_search(self.schedule.search_ended(&job, result, member.now));
            }
            Input::CopyEnded(job, result) => {
                // Even a failed copy may be listed now. It counts once a check has seen it.
                self.uploader.check_soon();
                self.schedule.copy_ended(&job, result, member.now);
            }
            Input::ExpiryEnded(job, result) => {
                if let Err(error) = &result {
                    tracing::warn!(%error, "could not delete expired backups");
                }
                // A store may list less once objects are deleted.
                self.uploader.check_soon();
                self.schedule.expiry_ended(&job, result, member.now);
            }
        }
        self.maybe_start_round(member)
    }

    fn maybe_start_round(&mut self, member: &MemberView<'_>) -> Effect {
        assert!(matches!(self.state, WriterState::Idle), "a response is due");
        if let Some(effect) = self.maybe_record_use(member) {
            return effect;
        }
        if member.now < self.next_round && !self.is_stopping {
            return Effect::Wait(self.next_round - member.now);
        }
        if member.role == MemberRole::Leader && !self.is_stopping {
            self.state = WriterState::Uploading;
            self.progress.busy_since = Some(member.now);
            self.takeover = TakeoverCheck::new(self.config);
            if matches!(self.progress.confirmation, Confirmation::Follower) {
                self.progress.confirmation = Confirmation::Pending(member.now);
            }
        } else if self.uploader.skip_check() {
            // The next leader may stop before its first upload, so upload the rest.
            self.state = WriterState::Leaving;
        } else if self.is_stopping {
            return Effect::Exit;
        } else {
            return self.follow(member);
        }
        self.continue_round(Ok(Response::Done), member)
    }

    fn maybe_record_use(&mut self, member: &MemberView<'_>) -> Option<Effect> {
        let seen = self.takeover.seen_timeline.or(self.uploader.seen_timeline);
        let location_use = LocationUse::of(member, seen);
        let is_retry = self.record_failure.as_ref().is_some_and(|(_, at)| member.now >= *at);
        if location_use == member.location_use && !is_retry {
            return None;
        }
        self.state = WriterState::RecordingUse;
        Some(Effect::RecordUse(location_use))
    }

    fn record_error(&self) -> Option<String> {
        self.record_failure.as_ref().map(|(error, _)| error.clone())
    }

    fn withdraw_confirmation(&mut self, now: Duration) {
        if matches!(self.progress.confirmation, Confirmation::Confirmed) {
            self.progress.confirmation = Confirmation::Pending(now);
        }
    }

    /// A follower reports only whether it could continue the leader's backup.
    fn follow(&mut self, member: &MemberView<'_>) -> Effect {
        let error = self.takeover.error().map(str::to_owned);
        self.progress.error = error.or(self.record_error()).unwrap_or_default();
        // Other leaders may cause gaps.
        self.gaps = GapTracker::default();
        self.progress.gap = None;
        self.progress.confirmation = Confirmation::Follower;
        self.progress.other_timeline = None;
        self.progress.invalid_object = None;
        self.progress.busy_since = None;
        let Some(effect) = self.takeover.begin(member) else {
            return Effect::Wait(self.config.follower_interval);
        };
        self.state = WriterState::CheckingTakeover;
        self.progress.busy_since = Some(member.now);
        effect
    }

    fn continue_round(&mut self, response: StoreResult, member: &MemberView<'_>) -> Effect {
        if matches!(self.state, WriterState::CheckingTakeover) {
            // A new leader does not wait for the rest of its check.
            if member.role != MemberRole::Leader
                && let Some(effect) = self.takeover.step(response, member)
            {
                return effect;
            }
            self.state = WriterState::Idle;
            self.progress.busy_since = None;
            return self.maybe_start_round(member);
        }
        if matches!(self.state, WriterState::RecordingUse) {
            let retry = member.now + self.config.retry_pause.0;
            self.record_failure = response.err().map(|error| (error.to_string(), retry));
            self.state = WriterState::Idle;
            return self.maybe_start_round(member);
        }
        if matches!(self.state, WriterState::ListingAcknowledgements) {
            let listing = strip_prefix(self.uploader.timeline(), response);
            let error = listing.map(|listing| self.gaps.take_acknowledgements(listing)).err();
            self.state = WriterState::CheckingKey(error);
            return Effect::CheckKey;
        }
        if let WriterState::CheckingKey(upload_error) = &mut self.state {
            let upload_error = upload_error.take();
            return self.end_round(upload_error, response.err(), member);
        }
        let step = self.uploader.step(response, member);
        if self.uploader.take_fork() {
            self.schedule.leave_folder();
            self.progress.restorable = None;
            self.gaps = GapTracker::default();
        }
        let error = match step {
            Ok(Exchange::Send(effect)) => return effect,
            Ok(Exchange::Done(upload)) => {
                // BACKUP-8: a log is worth nothing without a full copy that it continues.
                self.progress.restorable = self.uploader.base_copy().map(|copy| (copy, upload));
                self.progress.sizes = self.uploader.sizes;
                None
            }
            Err(error) => {
                self.uploader.forget_position();
                Some(error)
            }
        };
        if matches!(self.state, WriterState::Uploading) {
            if error.is_none()
                && let Some(effect) = self.maybe_list_acknowledgements(member)
            {
                return effect;
            }
            self.state = WriterState::CheckingKey(error);
            return Effect::CheckKey;
        }
        if let Some(error) = error {
            tracing::warn!(%error, "could not back up the last writes");
        }
        // Other leaders write to the repository from now on.
        self.uploader.forget_position();
        self.state = WriterState::Idle;
        self.maybe_start_round(member)
    }

    /// Follows a successful upload. Only a backup with a gap costs these requests.
    fn maybe_list_acknowledgements(&mut self, member: &MemberView<'_>) -> Option<Effect> {
        self.gaps.update(&self.uploader.coverage, self.uploader.base_copy());
        self.gaps.gap(member.applied.time, self.config.retention)?;
        let request = self.gaps.list_acknowledgements(member.now, self.config.check_interval.0)?;
        self.state = WriterState::ListingAcknowledgements;
        Some(Effect::Store(add_prefix(self.uploader.timeline(), request)))
    }

    fn end_round(
        &mut self,
        upload_error: Option<BackupError>,
        key_error: Option<BackupError>,
        member: &MemberView<'_>,
    ) -> Effect {
        self.state = WriterState::Idle;
        self.next_round = member.now + self.config.upload_interval;
        // A changed key file stops nothing, so that putting the old key back is enough.
        let job = self.maybe_start_job(upload_error.is_some(), member);
        if upload_error.is_none() {
            self.report_gaps(member);
        }
        let unlisted = self.uploader.unlisted.map(BackupError::Unlisted);
        let error = upload_error.or(key_error).or(unlisted).as_ref().map(BackupError::to_string);
        let error = error.or(self.uploader.heartbeat.error(&self.config)).or(self.record_error());
        self.report(error.or(self.schedule.error(member.now)), member.now);
        job.unwrap_or(Effect::Wait(self.config.upload_interval))
    }

    fn maybe_start_job(&mut self, has_failed: bool, member: &MemberView<'_>) -> Option<Effect> {
        let now = member.now;
        let base_copy = self.uploader.base_copy();
        let wall = member.applied.time;
        let mut due = Vec::new();
        if !has_failed && self.schedule.is_copy_due(base_copy, now, wall) {
            due.push(JobKind::Copy);
        }
        if !has_failed && self.gaps.is_search_due() {
            due.push(JobKind::Search);
        }
        // Only the owner deletes objects (BACKUP-4). A write may have failed after the check,
        // because the store is full.
        let may_expire = self.uploader.has_passed_check() && member.role == MemberRole::Leader;
        if may_expire && self.schedule.is_expiry_due(has_failed, now) {
            due.push(JobKind::Expiry);
        }
        let (kind, job) = self.schedule.maybe_start(&due, now)?;
        let timeline = self.uploader.timeline();
        Some(match kind {
            JobKind::Copy => Effect::TakeFullCopy(job, timeline),
            JobKind::Search => {
                self.gaps.begin_search();
                Effect::SearchLog(job, timeline)
            }
            JobKind::Expiry => {
                // BACKUP-6: cluster time never runs faster than real time. An idle cluster does not
                // log it, so the monotonic clock continues it.
                let (time, since) = self.cluster_time;
                let time = ClusterTime(time.0 + (now - since).as_millis() as u64);
                Effect::Expire(job, self.schedule.expiry(time).in_timeline(timeline))
            }
        })
    }

    fn report_gaps(&mut self, member: &MemberView<'_>) {
        let gap = self.gaps.gap(member.applied.time, self.config.retention);
        if self.progress.gap.is_none()
            && let Some(gap) = &gap
        {
            tracing::warn!(gap = gap.description, "the backup has lost restore points");
        }
        self.progress.gap = gap;
        if self.progress.restorable.is_some() && self.gaps.has_searched() {
            self.progress.confirmation = Confirmation::Confirmed;
        } else {
            self.withdraw_confirmation(member.now);
        }
    }

    fn report(&mut self, error: Option<String>, now: Duration) {
        match &error {
            Some(error) if self.logged_at.is_none_or(|at| now - at > LOG_INTERVAL) => {
                tracing::error!(%error, "cannot write backup");
                self.logged_at = Some(now);
            }
            None if self.logged_at.take().is_some() => tracing::info!("backups resumed"),
            Some(_) | None => {}
        }
        self.progress.error = error.unwrap_or_default();
        if self.progress.other_timeline.is_none()
            && let Some(other) = &self.uploader.other_timeline
        {
            tracing::warn!("{other}");
        }
        self.progress.other_timeline.clone_from(&self.uploader.other_timeline);
        if self.progress.invalid_object.is_none()
            && let Some(error) = &self.uploader.invalid_object
        {
            tracing::warn!(%error, "skipping invalid object in backup location");
        }
        self.progress.invalid_object.clone_from(&self.uploader.invalid_object);
        self.progress.busy_since = None;
    }
}
