//! Starts a new cluster from a backup, a snapshot or etcd's directory, and protects the clients of
//! the old one.
//!
//! The commands, `--restore-if-empty` and `--restore-from` all take this path. It reads no clock
//! itself, because all machines of the new cluster must get the same state.
//!
//! A key with a lease comes back with its old owner, who may have given it up since. The operator
//! then chooses whether to keep such keys (HOLDERS-1). If they are left out, the leases must go,
//! too: many holders of a lock only renew their lease, and would not notice that the key is gone.
//!
//! FOLDER-5: the founders of a restored cluster agree on its timeline and its first revision, which
//!     is above all revisions that earlier clusters of the location have served, unless one has
//!     made [`crate::REVISION_BUMP`] writes that it did not upload, or has outrun the clock.
//! FOLDER-7: a restore writes only to the new cluster's own backup location, and replaces data
//!     there only if the operator has confirmed that.

use quorate_backup::{Folder, Restored, Timelines};
use quorate_etcd_files::{Import, Imported, Options};
use quorate_log::{Disk, Journal};
use quorate_store::{Ancestry, Key, MemberInfo, Predecessors, Timeline, TimelineId, UnixMs};

use crate::directory::{FirstState, WriteError, renew_leases};
use crate::locks::{self, Locks};
use crate::revisions::{
    ClockIsBehind, allow_for_unread, first_revision, is_below_clock, overflow_warning,
};

/// What the operator has asked for.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreSettings {
    /// The changes to revisions, users and leases. With `protects_clients`, a bump of 0 is the
    /// default jump.
    pub options: Options,
    /// Whether to choose a revision that no client has seen. etcd's tools do not.
    pub protects_clients: bool,
    /// The source has the cluster's latest state, so its locks have their current holders.
    pub is_current: bool,
    /// Restore the keys with a lease or TTL, even if their holders may have changed.
    pub keeps_leased_keys: bool,
    /// The time that gives the first revision (FENCING-1). Founders with `--join` must all pass
    /// the same one, or 0 to start above their backup location.
    pub now: UnixMs,
    /// The new cluster may replace the timelines in its backup location.
    pub continues_backup: bool,
    /// The highest revision in the location from which it is restored; 0 for another source.
    pub source_revision: u64,
}

/// What is known about earlier clusters, besides the source.
pub enum Past {
    /// Nothing.
    Unknown,
    /// The timelines in the new cluster's backup location, or why that cannot be read.
    Location(Result<Timelines, String>),
    /// Founders with `--join` have agreed on this.
    Agreed(Predecessors),
}

/// The restore of one member.
pub struct Restoration {
    settings: RestoreSettings,
    /// The id that the cluster would have without data.
    empty_id: u64,
    members: Vec<MemberInfo>,
    past: Past,
    /// The locks in the old cluster's latest state, if that is known.
    latest_locks: Option<Locks>,
}

impl Restoration {
    /// Prepares the restore of a cluster with these members, and this id if it had no data.
    #[must_use]
    pub fn new(
        settings: RestoreSettings,
        empty_id: u64,
        members: Vec<MemberInfo>,
        past: Past,
    ) -> Self {
        Self { settings, empty_id, members, past, latest_locks: None }
    }

    /// Calls `read` for the old cluster's latest locks, if they could spare the operator the choice
    /// about those of `restored`. `read` returns `None` if they are unknown.
    pub fn compare_locks(&mut self, restored: &Restored, read: impl FnOnce() -> Option<Locks>) {
        let has_leases =
            !Locks::at(restored.state_machine.store(), restored.head.revision).is_empty();
        if self.needs_lock_check() && has_leases {
            self.latest_locks = read();
        }
    }

    fn needs_lock_check(&self) -> bool {
        let RestoreSettings { options, is_current, keeps_leased_keys, .. } = self.settings;
        !is_current && !keeps_leased_keys && !options.without_leases
    }

    /// Writes the first state from a continuous backup. Returns notes for the operator.
    ///
    /// # Errors
    /// As [`FirstState::write`] and [`Self::first_state`], and [`crate::StaleLocks`].
    pub fn write_backup<D: Disk>(
        &self,
        restored: Restored,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let revision = restored.head.revision;
        let locks = Locks::at(restored.state_machine.store(), revision);
        if self.needs_lock_check() {
            match &self.latest_locks {
                Some(latest) => locks.check_against(latest)?,
                None => locks::check_against_unknown(locks.keys())?,
            }
        }
        let (first, warnings) =
            self.first_state(revision.get(), &restored.head.ancestry, locks.keys())?;
        Ok([first.write(restored, journal)?, warnings].concat())
    }

    /// Writes the first state from a snapshot, or from etcd's data directory.
    ///
    /// # Errors
    /// As [`Import::write`] and [`Self::first_state`], and [`crate::StaleLocks`].
    pub fn write_import<D: Disk>(&self, mut import: Import<'_, D>) -> Result<Imported, WriteError> {
        let leased = import.leased_keys()?;
        if self.needs_lock_check() {
            locks::check_against_unknown(leased.clone())?;
        }
        let revision = import.head.revision.get();
        let (first, warnings) = self.first_state(revision, &Ancestry::default(), leased)?;
        first.omitted.iter().for_each(|key| import.omit(key));
        if self.settings.protects_clients {
            renew_leases(&mut import.head);
        }
        import.head.ancestry = first.ancestry();
        let mut imported = import.write(first.members, first.options)?;
        imported.notes.extend(warnings);
        Ok(imported)
    }

    /// Decides how the new cluster differs from data at `revision`, which has this ancestry, and
    /// these keys with a lease. Also returns notes for the operator.
    ///
    /// # Errors
    /// If the location cannot be read or has data that the operator has not given up, or if the
    /// operator must choose a bump, or another one.
    pub fn first_state(
        &self,
        revision: u64,
        ancestry: &Ancestry,
        leased: Vec<Key>,
    ) -> Result<(FirstState, Vec<String>), WriteError> {
        let RestoreSettings { mut options, protects_clients, source_revision, .. } = self.settings;
        let (id, Predecessors { highest_revision, replaced }) = self.predecessors(revision)?;
        let mut notes = Vec::new();
        if protects_clients {
            let highest = highest_revision.max(source_revision).max(revision);
            let first = self.first_revision(revision, highest, id)?;
            options.bump_revision = first - revision;
            options.mark_compacted = true;
            notes.extend(overflow_warning(revision, first).map(|text| format!("warning: {text}")));
        }
        notes.extend(self.describe_leased(&leased));
        let parent = ancestry.timeline.as_ref();
        let timeline = Timeline {
            first_revision: revision.saturating_add(options.bump_revision),
            inherited_writes: ancestry.client_writes.max(1),
            ancestors: parent.map_or(Vec::new(), |parent| parent.ancestors_up_to(revision)),
            replaced,
            ..Timeline::new(id)
        };
        let first = FirstState {
            members: self.members.clone(),
            size: None,
            timeline: Some(timeline),
            options,
            auth: None,
            omitted: if options.without_leases { leased } else { Vec::new() }.into_iter().collect(),
        };
        Ok((first, notes))
    }

    /// The first revision of the new timeline `id`, whose data is at `revision` (FENCING-1).
    /// `highest` is the highest revision that any source shows.
    fn first_revision(
        &self,
        revision: u64,
        highest: u64,
        id: TimelineId,
    ) -> Result<u64, WriteError> {
        let RestoreSettings { options, now, .. } = self.settings;
        let chosen_bump = (options.bump_revision > 0).then_some(options.bump_revision);
        let location = if let Past::Location(Ok(all)) = &self.past { Some(all) } else { None };
        let highest = allow_for_unread(highest, location, now);
        let first = first_revision(revision, highest, chosen_bump, now)
            .map_err(|error| format!("{error}{}", self.describe_unused(id)))?;
        let shows_earlier_restores = match &self.past {
            Past::Agreed(_) => return Ok(first),
            Past::Location(Ok(timelines)) => timelines.shows_all_revisions(),
            Past::Location(Err(_)) | Past::Unknown => false,
        };
        if chosen_bump.is_some() {
            return Ok(first);
        }
        let bump = first - revision;
        if !shows_earlier_restores && !is_below_clock(highest, now) {
            return Err(ClockIsBehind { highest, bump }.into());
        }
        if let count @ 2.. = self.members.len() {
            return Err(format!(
                "all {count} members must start at the same revision, which depends on the time of \
                 the restore. Repeat the command on each of them with --bump-revision={bump}"
            )
            .into());
        }
        Ok(first)
    }

    /// The id of the new timeline, and those before it (FOLDER-5).
    fn predecessors(&self, revision: u64) -> Result<(TimelineId, Predecessors), WriteError> {
        let seed = [self.empty_id, revision];
        let timelines = match &self.past {
            Past::Agreed(predecessors) => {
                return Ok((TimelineId::derive(seed), predecessors.clone()));
            }
            Past::Location(Ok(timelines)) => timelines,
            Past::Location(Err(error))
                if self.settings.continues_backup || self.settings.options.bump_revision == 0 =>
            {
                return Err(format!(
                    "cannot read the new cluster's backup location: {error}. It shows which \
                     revisions clients have seen, so mount it or fix the error if you can. If it \
                     is lost, create an empty one in its place, or change ETCD_BACKUP_TO"
                )
                .into());
            }
            Past::Unknown | Past::Location(Err(_)) => &Timelines::default(),
        };
        if let Some(error) = timelines.transient_failure()
            && self.members.len() > 1
        {
            return Err(format!(
                "cannot read all of the new cluster's backup location, on which its members must \
                 agree: {error}. Try again"
            )
            .into());
        }
        // Machines that restore separately get the same id, until a cluster begins to use it.
        let used = timelines.iter().filter(|folder| folder.is_used());
        let mut used: Vec<_> = used.map(|folder| folder.id().0).collect();
        used.sort_unstable();
        let id = TimelineId::derive(seed.into_iter().chain(used));
        let others = timelines.iter().filter(|folder| folder.id() != id && folder.has_data());
        if let Some(folder) = others.last()
            && !self.settings.continues_backup
        {
            return Err(format!(
                "the backup location in ETCD_BACKUP_TO has timeline {}. To replace that cluster \
                 with this one, add --continue-backup. For a trial, pass --backup-to='' here, and \
                 run the new server without a backup",
                folder.id()
            )
            .into());
        }
        let mut predecessors = timelines.predecessors(Some(id));
        // The old cluster may have uploaded more since the first machine has looked.
        if let Some(announced) = timelines.get(id).filter(|folder| folder.cluster_id().is_some()) {
            predecessors.replaced.clone_from(&announced.timeline.replaced);
        }
        Ok((id, predecessors))
    }

    /// Advice on an earlier restore whose cluster has not written to the location.
    fn describe_unused(&self, new: TimelineId) -> String {
        let Past::Location(Ok(timelines)) = &self.past else {
            return String::new();
        };
        let unused = timelines.iter().filter(|folder| folder.id() != new && !folder.is_used());
        let advise = |folder: &Folder| {
            format!(
                ". If the cluster of an earlier restore was never started, delete its folder {} \
                 from the backup location",
                folder.id()
            )
        };
        unused.map(advise).collect()
    }

    /// A note about the keys with a lease, if they need one.
    fn describe_leased(&self, keys: &[Key]) -> Option<String> {
        if keys.is_empty() {
            return None;
        }
        let keys = locks::list(keys);
        if self.settings.options.without_leases {
            return Some(format!("left out all leases, and the keys with a lease or TTL: {keys}"));
        }
        if self.settings.keeps_leased_keys && !self.settings.is_current {
            return Some(format!(
                "restored keys with a lease or TTL, for their former holders: {keys}"
            ));
        }
        None
    }
}
