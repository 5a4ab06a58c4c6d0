//! Starts a new cluster from a backup, a snapshot or etcd's directory, and protects the clients of
//! the old one.
//!
//! The commands, `--restore-if-empty` and `--restore-from` all take this path. The result depends
//! on no clock, because all machines of the new cluster must get the same state.
//!
//! A key with a lease comes back with its old owner, who may have given it up since. Such keys are
//! listed, and can be left out. The leases must then go, too: many holders of a lock only renew
//! their lease, and would not notice that the key is gone.
//!
//! FOLDER-5: the founders of a restored cluster agree on its timeline and its first revision, which
//!     is above all revisions that earlier clusters of the location have served, unless one has
//!     made [`REVISION_BUMP`] writes that it did not upload.
//! FOLDER-7: a restore writes only to the new cluster's own backup location, and replaces data
//!     there only if the operator has confirmed that.

use quorate_backup::{Folder, Restored, Timelines};
use quorate_etcd_files::{Import, Imported, Options};
use quorate_log::{Disk, Journal};
use quorate_store::{Ancestry, Key, MemberInfo, Predecessors, Timeline, TimelineId};

use crate::directory::{FirstState, WriteError, renew_leases};
use crate::losses::expiring_keys;
use crate::revisions::{REVISION_BUMP, first_revision, overflow_warning, unknown_revisions};

/// Number of leased keys that a note names.
const LISTED_KEYS: usize = 20;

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
        Self { settings, empty_id, members, past }
    }

    /// Writes the first state from a continuous backup. Returns notes for the operator.
    ///
    /// # Errors
    /// As [`FirstState::write`], and if the location cannot be read.
    pub fn write_backup<D: Disk>(
        &self,
        restored: Restored,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let revision = restored.head.revision;
        let leased = expiring_keys(restored.state_machine.store(), revision);
        let (first, warnings) =
            self.first_state(revision.get(), &restored.head.ancestry, leased)?;
        Ok([first.write(restored, journal)?, warnings].concat())
    }

    /// Writes the first state from a snapshot, or from etcd's data directory.
    ///
    /// # Errors
    /// As [`Import::write`], and if the location cannot be read.
    pub fn write_import<D: Disk>(&self, mut import: Import<'_, D>) -> Result<Imported, WriteError> {
        let (first, warnings) = self.first_state(
            import.head.revision.get(),
            &Ancestry::default(),
            import.leased_keys(),
        )?;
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
    /// If the location cannot be read or has data that the operator has not given up, or if a
    /// chosen bump would reuse revisions.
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
            let bump = (options.bump_revision > 0).then_some(options.bump_revision);
            let first =
                first_revision(revision, highest_revision.max(source_revision).max(revision), bump)
                    .map_err(|error| format!("{error}{}", self.describe_unused(id)))?;
            options.bump_revision = first - revision;
            options.mark_compacted = true;
            if matches!(self.past, Past::Unknown | Past::Location(Err(_))) {
                notes.push(repetition_warning(first, options.bump_revision, bump));
            }
            if let Past::Location(Ok(timelines)) = &self.past
                && let Some(folder) = timelines.with_unknown_revisions()
            {
                notes.push(format!("warning: {}", unknown_revisions(folder, first)));
            }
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
            omitted: if options.without_leases { leased } else { Vec::new() }.into_iter().collect(),
        };
        Ok((first, notes))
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
        let count = keys.len();
        let mut note = if self.settings.options.without_leases {
            format!("left out all leases, and the keys with a lease or TTL ({count}):")
        } else if self.settings.is_current {
            return None;
        } else {
            format!(
                "restored keys with a lease or TTL ({count}). Locks and leader keys name their old \
                 holders again; --without-leased-keys leaves them out:"
            )
        };
        for key in keys.iter().take(LISTED_KEYS) {
            note += &format!("\n  {}", key.escape_ascii());
        }
        if count > LISTED_KEYS {
            note += &format!("\n  and {} more", count - LISTED_KEYS);
        }
        (count > 0).then_some(note)
    }
}

/// `jump` leads to the revision `first`. `bump` is the operator's `--bump-revision`.
fn repetition_warning(first: u64, jump: u64, bump: Option<u64>) -> String {
    format!(
        "warning: if you have restored this cluster before, check that its clients have not seen \
         revision {first} or higher. If they may have, restore again with `quorate restore` and a \
         larger --bump-revision, such as {}",
        jump.saturating_add(bump.unwrap_or(2 * REVISION_BUMP))
    )
}
