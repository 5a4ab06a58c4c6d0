//! The loop that writes a backup. The server and the simulator both run it.
//!
//! Every member runs [`write_backup`]. A follower's writer only checks that it could take over
//! (`takeover`), unless the leader asks it to upload (`delegation`). The leader's runs one *round*
//! per second:
//!
//! 1. If it has just become the leader, after a failure, and from time to time, it checks the
//!    repository: whether it may write there (`timelines`), where the log in its folder ends, and
//!    whether that log is its own (`resume`), and how far back it reaches (`window`). In an object
//!    store, a `quick_check` usually shows that this is not necessary.
//! 2. It uploads the entries that the member has applied since then (`upload`), and tells readers
//!    where they end (`heartbeat`).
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

use crate::config::WriterConfig;
use crate::delegation::Delegation;
use crate::error::BackupError;
use crate::gaps::GapTracker;
use crate::host::{Event, Host, LocationUse, MemberRole, Work};
use crate::job::BackupJob;
use crate::prefix::execute_in;
use crate::schedule::JobKind;
use crate::session::Session;
use crate::status::Confirmation;
use crate::takeover::TakeoverCheck;
use crate::upload::{CheckOutcome, Uploader};

/// A lasting failure is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Writes the backup of a member whenever that leads. Returns after [`Event::Stop`].
pub async fn write_backup(config: WriterConfig, host: impl Host) {
    BackupWriter::new(config, host).await.run().await;
}

/// Decides what a member writes to its backup, and when.
pub(crate) struct BackupWriter<H> {
    config: WriterConfig,
    pub(crate) session: Session<H>,
    uploader: Uploader,
    takeover: TakeoverCheck,
    gaps: GapTracker,
    location_use_failure: Option<SaveFailure>,
    next_round: Duration,
    /// When the current failure was last logged.
    logged_at: Option<Duration>,
    is_stopping: bool,
}

/// Why the use of the location is not durable.
struct SaveFailure {
    error: String,
    retry_at: Duration,
}

impl<H: Host> BackupWriter<H> {
    pub(crate) async fn new(config: WriterConfig, host: H) -> Self {
        Self {
            config,
            session: Session::new(config, host).await,
            uploader: Uploader::new(config),
            takeover: TakeoverCheck::new(config),
            gaps: GapTracker::default(),
            location_use_failure: None,
            next_round: Duration::ZERO,
            logged_at: None,
            is_stopping: false,
        }
    }

    pub(crate) async fn run(&mut self) {
        loop {
            self.save_location_use().await;
            let member = &self.session.member;
            if member.now < self.next_round && !self.is_stopping {
                self.wait(self.next_round - member.now).await;
            } else if member.role == MemberRole::Leader && !self.is_stopping {
                self.lead().await;
            } else if self.uploader.has_position() {
                // The next leader may stop before its first upload, so upload the rest.
                self.uploader.skip_check();
                if let Err(error) = self.upload().await {
                    tracing::warn!(%error, "could not back up the last writes");
                }
                // Other leaders write to the repository from now on.
                self.uploader.forget_position();
            } else if self.is_stopping {
                return self.session.host.publish(&self.session.progress).await;
            } else if self.uploader.can_help_leader(member) {
                self.help_leader().await;
            } else {
                self.follow().await;
            }
        }
    }

    async fn wait(&mut self, timeout: Duration) {
        let event = self.session.call(async |host| host.wait(timeout).await).await;
        let Session { member, schedule, .. } = &mut self.session;
        match event {
            None => {}
            Some(Event::Stop) => self.is_stopping = true,
            Some(Event::Damaged(intact_from)) => {
                self.uploader.distrust_copies(member.applied.index);
                schedule.suspend_expiry();
                if let Some(index) = intact_from {
                    self.uploader.note_damage(index, member.applied.time);
                }
                self.withdraw_confirmation();
            }
            Some(Event::GapsChanged) => {
                self.gaps.distrust();
                self.uploader.check_soon();
                self.withdraw_confirmation();
            }
            Some(Event::SearchEnded(job, result)) => {
                self.gaps.end_search(schedule.search_ended(&job, result, member.now));
            }
            Some(Event::CopyEnded(job, result)) => {
                // Even a failed copy may be listed now. It counts once a check has seen it.
                self.uploader.check_soon();
                schedule.copy_ended(&job, result, member.now);
            }
            Some(Event::ExpiryEnded(job, result)) => {
                if let Err(error) = &result {
                    tracing::warn!(%error, "could not delete expired backups");
                }
                // A store may list less once objects are deleted.
                self.uploader.check_soon();
                schedule.expiry_ended(&job, result, member.now);
            }
        }
    }

    async fn save_location_use(&mut self) {
        let member = &self.session.member;
        let seen = self.takeover.seen_timeline.or(self.uploader.seen_timeline);
        let location_use = LocationUse::of(member, self.config.location_hash, seen);
        let is_used = matches!(location_use, LocationUse::Used(_));
        self.session.progress.notice.location = if is_used { self.config.location_hash } else { 0 };
        let failure = self.location_use_failure.as_ref();
        let is_retry = failure.is_some_and(|failure| member.now >= failure.retry_at);
        if location_use != member.location_use || is_retry {
            let result = self.session.call(async |host| host.record_use(location_use).await).await;
            let retry_at = self.session.member.now + self.config.retry_pause.0;
            self.location_use_failure =
                result.err().map(|error| SaveFailure { error: error.to_string(), retry_at });
        }
    }

    fn location_use_error(&self) -> Option<String> {
        self.location_use_failure.as_ref().map(|failure| failure.error.clone())
    }

    fn withdraw_confirmation(&mut self) {
        let Session { member, progress, .. } = &mut self.session;
        if matches!(progress.confirmation, Confirmation::Confirmed) {
            progress.confirmation = Confirmation::Pending(member.now);
        }
    }

    /// A follower reports only whether it could continue the leader's backup.
    async fn follow(&mut self) {
        self.report_takeover();
        let Session { member, progress, .. } = &mut self.session;
        // Other leaders may cause gaps.
        self.gaps = GapTracker::default();
        self.uploader.delegation = Delegation::default();
        progress.notice.upload_request = None;
        progress.gap = None;
        progress.confirmation = Confirmation::Follower;
        progress.other_timeline = None;
        progress.invalid_object = None;
        progress.busy_since = None;
        if !self.takeover.is_due(member) {
            return self.wait(self.config.follower_interval).await;
        }
        progress.busy_since = Some(member.now);
        self.takeover.run(&mut self.session).await;
        self.session.progress.busy_since = None;
        self.report_takeover();
    }

    fn report_takeover(&mut self) {
        let error = self.takeover.error().map(str::to_owned).or(self.location_use_error());
        self.session.progress.error = error.unwrap_or_default();
    }

    /// Uploads the entries that the leader lacks (BACKUP-22).
    async fn help_leader(&mut self) {
        match self.upload().await {
            Ok(()) => tracing::info!("backed up entries that the leader lacks"),
            Err(error) => tracing::warn!(%error, "could not back up entries that the leader lacks"),
        }
        self.uploader.forget_position();
        self.next_round = self.session.member.now + self.config.upload_interval;
    }

    /// Runs one round.
    async fn lead(&mut self) {
        let Session { member, progress, .. } = &mut self.session;
        progress.busy_since = Some(member.now);
        if matches!(progress.confirmation, Confirmation::Follower) {
            progress.confirmation = Confirmation::Pending(member.now);
        }
        self.takeover = TakeoverCheck::new(self.config);
        let mut result = self.upload_as_leader().await;
        // A changed key file stops nothing, so that putting the old key back is enough.
        let key_check = self.session.call(async |host| host.check_key().await).await;
        self.next_round = self.session.member.now + self.config.upload_interval;
        let job = self.choose_job(result.is_err());
        if result.is_ok() {
            self.report_gaps();
        }
        // The wait is short, and part of a change of the leader. But it ends no earlier failure.
        if matches!(result, Err(BackupError::AwaitsUpload))
            && self.session.progress.error.is_empty()
        {
            result = Ok(());
        }
        self.report(self.first_error(result.and(key_check).err()));
        if let Some((job, work)) = job {
            let timeline = self.uploader.timeline();
            self.session.call(async |host| host.start_job(job, timeline, work).await).await;
        }
    }

    /// The part of a round that sends requests to the store.
    async fn upload_as_leader(&mut self) -> Result<(), BackupError> {
        self.uploader.check_quickly(&mut self.session).await;
        let result = self.upload().await;
        self.session.progress.notice.upload_request = self.uploader.delegation.request;
        if matches!(result, Err(BackupError::AwaitsUpload)) {
            self.uploader.write_heartbeat(&mut self.session).await;
        }
        result?;
        self.update_gaps().await
    }

    /// The error of this round, or else one that lasts from an earlier round or a job.
    fn first_error(&self, round_error: Option<BackupError>) -> Option<String> {
        if let Some(error) = round_error.or(self.uploader.unlisted.map(BackupError::Unlisted)) {
            return Some(error.to_string());
        }
        let job_error = self.session.schedule.error(self.session.member.now);
        self.uploader.heartbeat.error().or(self.location_use_error()).or(job_error)
    }

    /// Steps 1 and 2 of a round.
    async fn upload(&mut self) -> Result<(), BackupError> {
        if self.uploader.is_check_due(&self.session.member) {
            self.check().await.inspect_err(|_| self.uploader.forget_position())?;
        }
        if !self.is_stopping {
            self.uploader.commit_if_idle(&mut self.session).await;
        }
        let upload = self.uploader.upload(&mut self.session).await?;
        // BACKUP-8: a log is worth nothing without a full copy that it continues.
        self.session.progress.restorable = self.uploader.base_copy().map(|copy| (copy, upload));
        self.session.progress.sizes = self.uploader.sizes;
        Ok(())
    }

    /// Checks the repository, and again after each change of the timeline.
    async fn check(&mut self) -> Result<(), BackupError> {
        let began = self.session.member.now;
        loop {
            if self.uploader.follow_timeline(&self.session.member)? {
                self.leave_folder();
            }
            match self.uploader.check(&mut self.session, began).await? {
                CheckOutcome::Passed => return Ok(()),
                CheckOutcome::LeftTimeline => {}
                CheckOutcome::Fork(index) => {
                    self.leave_folder();
                    self.uploader.branch(&mut self.session, index).await?;
                }
            }
        }
    }

    fn leave_folder(&mut self) {
        self.session.schedule.leave_folder();
        self.session.progress.restorable = None;
        self.gaps = GapTracker::default();
    }

    /// Follows a successful upload. Only a backup with a gap lists the acknowledgements.
    async fn update_gaps(&mut self) -> Result<(), BackupError> {
        self.gaps.update(&self.uploader.coverage, self.uploader.base_copy());
        let member = &self.session.member;
        let pause = self.config.quick_check_interval.unwrap_or(self.config.check_interval.0);
        if self.gaps.gap(member.applied.time, self.config.retention).is_some()
            && let Some(request) = self.gaps.list_acknowledgements(member.now, pause)
        {
            let listing = execute_in(&mut self.session, self.uploader.timeline(), request).await?;
            self.gaps.take_acknowledgements(listing);
        }
        Ok(())
    }

    fn choose_job(&mut self, has_failed: bool) -> Option<(BackupJob, Work)> {
        let cluster_time = self.session.cluster_time();
        let Session { member, schedule, .. } = &mut self.session;
        let now = member.now;
        let base_copy = self.uploader.base_copy();
        let mut due = Vec::new();
        if !has_failed && schedule.is_copy_due(base_copy, now, member.applied.time) {
            due.push(JobKind::Copy);
        }
        if !has_failed && self.gaps.is_search_due() {
            due.push(JobKind::Search);
        }
        // Only the owner deletes objects (BACKUP-4). A write may have failed after the check,
        // because the store is full.
        let may_expire = self.uploader.has_passed_check() && member.role == MemberRole::Leader;
        if may_expire && schedule.is_expiry_due(has_failed, now) {
            due.push(JobKind::Expiry);
        }
        let (kind, job) = schedule.maybe_start(&due, now)?;
        let work = match kind {
            JobKind::Copy => Work::FullCopy,
            JobKind::Search => {
                self.gaps.begin_search();
                Work::SearchLog
            }
            JobKind::Expiry => Work::Expire(schedule.expiry(cluster_time)),
        };
        Some((job, work))
    }

    fn report_gaps(&mut self) {
        let Session { member, progress, .. } = &mut self.session;
        let gap = self.gaps.gap(member.applied.time, self.config.retention);
        if progress.gap.is_none()
            && let Some(gap) = &gap
        {
            tracing::warn!(gap = gap.description, "the backup has lost restore points");
        }
        progress.gap = gap;
        if progress.restorable.is_some() && self.gaps.has_searched() {
            progress.confirmation = Confirmation::Confirmed;
        } else {
            self.withdraw_confirmation();
        }
    }

    fn report(&mut self, error: Option<String>) {
        let now = self.session.member.now;
        let progress = &mut self.session.progress;
        match &error {
            Some(error) if self.logged_at.is_none_or(|at| now - at > LOG_INTERVAL) => {
                tracing::error!(%error, "cannot write backup");
                self.logged_at = Some(now);
            }
            None if self.logged_at.take().is_some() => tracing::info!("backups resumed"),
            Some(_) | None => {}
        }
        progress.error = error.unwrap_or_default();
        if progress.other_timeline.is_none()
            && let Some(other) = &self.uploader.other_timeline
        {
            tracing::warn!("{other}");
        }
        progress.other_timeline.clone_from(&self.uploader.other_timeline);
        if progress.invalid_object.is_none()
            && let Some(error) = &self.uploader.invalid_object
        {
            tracing::warn!(%error, "skipping invalid object in backup location");
        }
        progress.invalid_object.clone_from(&self.uploader.invalid_object);
        progress.busy_since = None;
    }
}
