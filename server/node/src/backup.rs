//! Continuous backups. [`quorate_backup::write_backup`] makes all decisions; `thread` is its
//! host, and `copy` takes the full copies that it asks for.
//!
//! The Raft thread only records where the applied entries are in the log ([`Backlog`]), so a slow
//! or unreachable repository never delays a write.
//!
//! Source: docs/decisions/014-backups.md.

mod copy;
mod locations;
pub(crate) mod thread;

use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use quorate_backup::{
    Backlog, BackupError, Download, Event, GapId, MemberRole, Progress, Verified, WriterStatus,
};
use quorate_backup_io::{Location, ReserveMemory, ScratchDisk};
use quorate_member::BackupNotice;
use quorate_proto::inspect::{BackupGap, BackupStatus};
use quorate_store::Ancestry;

pub use self::locations::load_location_use;
use crate::base::Base;
use crate::mutex::Mutex;
use crate::process::wall_clock;
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::unlocked::Unlocked;

/// The backup state of a member.
pub struct Backups {
    base: Arc<Base>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
    pub(crate) backlog: Arc<Backlog>,
    /// What the writer has last published.
    progress: Mutex<Progress>,
    /// Reaches the writer, once its thread has started.
    events: OnceLock<Sender<Event>>,
    /// The origin of the writer's monotonic clock.
    started: Instant,
}

impl Backups {
    /// `backlog` has the applied entries that a backup may still need.
    pub(crate) fn new(proposer: &Arc<Proposer>, backlog: Backlog) -> Arc<Self> {
        Arc::new(Self {
            base: proposer.base.clone(),
            reader: proposer.reader.clone(),
            proposer: proposer.clone(),
            backlog: Arc::new(backlog),
            progress: Mutex::default(),
            events: OnceLock::new(),
            started: Instant::now(),
        })
    }

    /// The state of the backup when this member last wrote it; `None` if backups are disabled.
    pub fn backup_status(&self) -> Option<BackupStatus> {
        let location = &self.base.process.config().backup.as_ref()?.location;
        let now = self.started.elapsed();
        let wall = wall_clock();
        let WriterStatus {
            copy,
            end,
            error,
            gap,
            unconfirmed_for,
            other_timeline,
            invalid_object,
            restore,
        } = self.progress.lock().status(now, wall);
        let (restore_bytes, restore_time) = restore;
        Some(BackupStatus {
            url: location.url.clone(),
            is_encrypted: location.key_file.is_some(),
            revision: end.revision,
            complete_at: end.time.0,
            copied_at: copy.time.0,
            restore_bytes,
            restore_ms: restore_time.as_millis() as u64,
            error,
            other_timeline: other_timeline.unwrap_or_default(),
            invalid_object: invalid_object.unwrap_or_default(),
            gap: gap.as_ref().map(|gap| BackupGap {
                first_index: gap.id.first_index,
                noticed_at: gap.id.noticed_ms,
            }),
            lost_points: gap.map(|gap| gap.description).unwrap_or_default(),
            is_confirmed: unconfirmed_for.is_none(),
            unconfirmed_ms: unconfirmed_for.map_or(0, |time| time.as_millis().max(1) as u64),
        })
    }

    /// The last index that this member has uploaded, or 0; `None` if backups are disabled.
    pub(crate) fn uploaded(&self) -> Option<u64> {
        self.base.process.config().backup.as_ref()?;
        Some(self.progress.lock().uploaded())
    }

    pub(crate) fn notice(&self) -> BackupNotice {
        self.progress.lock().notice
    }

    /// What the cluster recognizes its own backup by.
    pub async fn ancestry(&self) -> Ancestry {
        self.base.state.view(|state_machine| state_machine.ancestry().clone()).await
    }

    /// Verifies the backup of the cluster with this ancestry, with a trial restore into temporary
    /// files. After a problem, a leader takes a full copy. Blocks.
    ///
    /// # Errors
    /// As [`quorate_backup::verify`], and those of the files.
    pub fn verify_backup(
        &self,
        location: &Location,
        ancestry: &Ancestry,
        reserve: ReserveMemory,
        observe: impl Fn(Download) -> Result<(), BackupError> + 'static,
    ) -> Result<Verified, BackupError> {
        location.check_key()?;
        let mut journal = ScratchDisk::journal()?;
        // Read this before listing the backup, or a concurrent upload would look like missing data.
        let uploaded = self.progress.lock().uploaded();
        let repository = location.open_reserving(reserve)?.of_cluster(ancestry)?.observed(observe);
        let mut verified = quorate_backup::verify(&repository, &mut journal)?;
        if !verified.problems.is_empty() {
            self.notify(Event::Damaged(verified.intact_from));
        }
        // By index, because not every write has a revision.
        let last = verified.catalog.last_index();
        if verified.problems.is_empty() && last < uploaded {
            verified.problems.push(format!(
                "the backup ends with log entry {last}, but this member uploaded entries up to \
                 {uploaded}"
            ));
        }
        let config = self.base.process.config().backup.as_ref();
        let retention = config.and_then(|config| config.retention);
        if let Some(gap) = repository.gap_in(&verified.catalog, wall_clock(), retention)? {
            self.notify(Event::GapsChanged);
            verified.problems.push(format!(
                "the backup has lost restore points: {}. To accept that, run `quoratectl backup \
                 acknowledge`",
                gap.description
            ));
        }
        Ok(verified)
    }

    /// Records in the backup of the cluster with this ancestry that the operator accepts a gap.
    /// Blocks.
    ///
    /// # Errors
    /// Those of the location.
    pub fn acknowledge_gap(
        &self,
        location: &Location,
        ancestry: &Ancestry,
        gap: BackupGap,
    ) -> Result<(), BackupError> {
        let id = GapId { first_index: gap.first_index, noticed_ms: gap.noticed_at };
        location.open_for_member()?.of_cluster(ancestry)?.acknowledge(id)?;
        tracing::info!(first_index = id.first_index, "a client acknowledged a gap in the backup");
        self.notify(Event::GapsChanged);
        Ok(())
    }

    fn notify(&self, event: Event) {
        // The writer may have stopped.
        let _ = self.events.get().map(|events| events.send(event));
    }

    fn role(&self, unlocked: &mut Unlocked) -> MemberRole {
        let id = self.base.process.member_id();
        let state_machine = self.base.state.read(unlocked);
        let local_member = state_machine.membership().members().get(&id);
        let storage = local_member.map(|member| member.storage);
        drop(state_machine);
        // Once the state records this start, everything committed before the restart has been
        // applied.
        let is_published = storage == Some(self.base.process.storage_id());
        if self.base.state.admit().is_err() {
            return MemberRole::Quarantined;
        }
        if is_published && self.base.cluster.status().leader == Some(id) {
            return MemberRole::Leader;
        }
        MemberRole::Follower
    }
}
