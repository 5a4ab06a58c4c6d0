//! Protects the clients of the old cluster when an operator restores a backup or a snapshot.
//!
//! A client that has seen a revision misses changes silently if the new cluster uses that revision
//! again. So the new cluster starts far above the revisions that the source and the backup location
//! show, and its history is compacted: watches fail, and clients reload. The result depends on no
//! clock, because all machines of the new cluster must get the same state.
//!
//! A key with a lease comes back with its old owner, who may have given it up since. Such keys are
//! listed, and can be left out. The leases must then go, too: many holders of a lock only renew
//! their lease, and would not notice that the key is gone.

use std::collections::BTreeSet;

use quorate_backup::{Generation, REVISION_BUMP, Repository, Restored};
use quorate_etcd_files::{Import, Imported, Options};
use quorate_log::{Disk, Journal};
use quorate_member::handshake::cluster_id;
use quorate_store::{Key, MemberInfo};

use crate::directory::{FirstState, NewCluster, WriteError, renew_leases};
use crate::losses::expiring_keys;
use crate::revisions::{first_revision, overflow_warning};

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
}

/// The restore of one member.
pub struct Restoration {
    settings: RestoreSettings,
    /// The id that the cluster would have without data.
    empty_id: u64,
    members: Vec<MemberInfo>,
    /// The old cluster's backup location, or why it cannot be opened.
    location: Option<Result<Repository, String>>,
    /// The id of the restore and its first revision, once they are chosen.
    start: (u64, u64),
    notes: Vec<String>,
}

impl Restoration {
    /// Prepares the restore of a cluster with these members, and this id if it had no data.
    /// `location` is the old cluster's backup, if that is known.
    #[must_use]
    pub fn new(
        settings: RestoreSettings,
        empty_id: u64,
        members: Vec<MemberInfo>,
        location: Option<Result<Repository, String>>,
    ) -> Self {
        Self { settings, empty_id, members, location, start: (0, 0), notes: Vec::new() }
    }

    /// Writes the first state from a continuous backup. Returns notes for the operator.
    ///
    /// # Errors
    /// As [`FirstState::write`], and if the location cannot be read.
    pub fn write_backup<D: Disk>(
        &mut self,
        restored: Restored,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let options = self.options(restored.head.revision.get())?;
        let leased = expiring_keys(restored.state_machine.store(), restored.head.revision);
        self.list_leased(leased.iter());
        let mut omitted = BTreeSet::new();
        if self.settings.options.without_leases {
            omitted.extend(leased);
        }
        let first = FirstState { members: self.members.clone(), size: None, options, omitted };
        let mut notes = first.write(restored, journal)?;
        notes.append(&mut self.notes);
        Ok(notes)
    }

    /// Writes the first state from a snapshot, or from etcd's data directory.
    ///
    /// # Errors
    /// As [`Import::write`], and if the location cannot be read.
    pub fn write_import<D: Disk>(
        &mut self,
        mut import: Import<'_, D>,
    ) -> Result<Imported, WriteError> {
        let options = self.options(import.head.revision.get())?;
        let leased = import.leased_keys();
        self.list_leased(leased.iter());
        if self.settings.options.without_leases {
            leased.iter().for_each(|key| import.omit(key));
        }
        if self.settings.protects_clients {
            renew_leases(&mut import.head);
        }
        let mut imported = import.write(self.members.clone(), options)?;
        imported.notes.append(&mut self.notes);
        Ok(imported)
    }

    /// Gives the cluster that was written the next generation of the location. Later restores then
    /// start above it.
    ///
    /// # Errors
    /// Those of the location.
    pub fn register(&self, cluster: &NewCluster) -> Result<Generation, WriteError> {
        let location =
            self.location.clone().ok_or("--new-generation requires ETCD_BACKUP_TO")??;
        let (id, revision) = self.start;
        Ok(location.register_restored(cluster.id, id, revision)?)
    }

    /// Chooses the bump for a store that is at `revision`.
    fn options(&mut self, revision: u64) -> Result<Options, WriteError> {
        let id = cluster_id(&[self.empty_id, revision]);
        let mut options = self.settings.options;
        if self.settings.protects_clients {
            let bump = (options.bump_revision > 0).then_some(options.bump_revision);
            let first = first_revision(revision, self.highest_revision(id, revision)?, bump)?;
            options.bump_revision = bump.unwrap_or(first - revision);
            options.mark_compacted = true;
            self.notes.push(format!(
                "warning: if you have restored this cluster before, check that its clients have not \
                 seen revision {first} or higher. If they may have, restore again with \
                 `quorate restore` and a larger --bump-revision, such as {}",
                options.bump_revision.saturating_add(bump.unwrap_or(2 * REVISION_BUMP))
            ));
            self.notes
                .extend(overflow_warning(revision, first).map(|text| format!("warning: {text}")));
        }
        self.start = (id, revision.saturating_add(options.bump_revision));
        Ok(options)
    }

    /// The highest revision that the source or the backup location shows.
    fn highest_revision(&self, id: u64, revision: u64) -> Result<u64, WriteError> {
        let Some(location) = self.location.clone() else {
            return Ok(revision);
        };
        let highest = location.and_then(|location| {
            location.highest_revision(id, revision).map_err(|error| error.to_string())
        });
        match highest {
            Ok(highest) => Ok(highest),
            Err(_) if self.settings.options.bump_revision > 0 => Ok(revision),
            Err(error) => Err(format!(
                "cannot read from the backup location which revisions clients have seen: {error}. \
                 Fix that, or pass a --bump-revision that exceeds all of them"
            )
            .into()),
        }
    }

    /// Adds a note about keys with a lease.
    fn list_leased<'a>(&mut self, keys: impl ExactSizeIterator<Item = &'a Key>) {
        let count = keys.len();
        let mut note = if self.settings.options.without_leases {
            format!("left out all leases, and the keys with a lease or TTL ({count}):")
        } else if self.settings.is_current {
            return;
        } else {
            format!(
                "restored keys with a lease or TTL ({count}). Locks and leader keys name their old \
                 holders again; --without-leased-keys leaves them out:"
            )
        };
        for key in keys.take(LISTED_KEYS) {
            note += &format!("\n  {}", key.escape_ascii());
        }
        if count > LISTED_KEYS {
            note += &format!("\n  and {} more", count - LISTED_KEYS);
        }
        self.notes.extend((count > 0).then_some(note));
    }
}
