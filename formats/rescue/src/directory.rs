//! Writes the data directory of a member whose cluster starts from existing data.
//!
//! A rescue, a restore and an import all end here, in the server and in the simulator.

use std::collections::BTreeSet;
use std::error::Error;

use quorate_backup::Restored;
use quorate_etcd_files::Options;
use quorate_log::{Config, Disk, Identity, Journal};
use quorate_member::handshake::restored_cluster_id;
use quorate_member::{DiskValues, Opened, StateMachine, begin_restored};
use quorate_store::tenant::Phase;
use quorate_store::{
    ClusterSize, Cursor, Head, Key, MemberInfo, ReplicatedState, Revision, StoreId, TenantHeads,
    key_versions,
};

/// A text for the operator.
pub type WriteError = Box<dyn Error + Send + Sync>;

/// The id of a new cluster.
#[derive(Clone, Copy, Debug)]
pub enum ClusterId {
    /// This one.
    Given(u64),
    /// A hash of the state, and of the id that the cluster would have without data. Members with
    /// different states then refuse each other instead of diverging silently.
    OfState(u64),
}

/// A member that has no files yet.
pub struct NewMember<D> {
    /// Its empty data directory.
    pub disk: D,
    /// The layout of its log.
    pub journal: Config,
    /// The id of the directory. It must be random.
    pub directory: [u8; 16],
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// Its id.
    pub id: u64,
}

/// The cluster of a data directory that was just written.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Its id.
    pub id: u64,
    /// The revision of the default store.
    pub revision: u64,
    /// Warnings for the operator.
    pub notes: Vec<String>,
}

/// How the first state of a new cluster differs from the data that it starts from.
#[derive(Clone, Debug, Default)]
pub struct FirstState {
    /// The members, sorted by id.
    pub members: Vec<MemberInfo>,
    /// The size that the cluster keeps by itself, if any.
    pub size: Option<ClusterSize>,
    /// The changes to revisions and users.
    pub options: Options,
    /// Keys that are left out, with all their versions.
    pub omitted: BTreeSet<(StoreId, Key)>,
}

impl<D: Disk> NewMember<D> {
    /// Creates the identity and the log, lets `fill` write the values and the checkpoint, and opens
    /// the files as the member will. `fill` returns warnings for the operator.
    ///
    /// # Errors
    /// Those of `fill` and of the disk. The caller must discard the directory.
    pub fn write(
        self,
        fill: impl FnOnce(&mut Journal<D>) -> Result<Vec<String>, WriteError>,
    ) -> Result<NewCluster, WriteError> {
        let Self { disk, journal: config, .. } = self;
        let (ClusterId::Given(mut id) | ClusterId::OfState(mut id)) = self.cluster;
        let mut identity = Identity::create(&disk, config, self.directory, id, self.id)?;
        let (mut journal, _) = Journal::open(disk.clone(), identity.directory, config, None)?;
        // The checkpoint begins with a sync of all values.
        journal.defer_syncs();
        let notes = fill(&mut journal)?;
        let values = DiskValues(disk.clone());
        let opened =
            Opened::read(disk.clone(), identity.directory, config, 0, &values, &mut |_| {});
        let Opened { state_machine, .. } =
            opened.map_err(|error| format!("cannot open the new data directory: {error}"))?;
        if let ClusterId::OfState(empty_id) = self.cluster {
            let digest = state_machine.state().digest_with_history();
            id = restored_cluster_id(empty_id, digest, state_machine.time());
            identity.set_cluster(&disk, id)?;
        }
        let revision = state_machine.default_store().revision().get();
        Ok(NewCluster { id, revision, notes })
    }
}

impl NewCluster {
    /// The revision and the ID, for a message.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { id, revision, .. } = self;
        format!("revision {revision} (cluster ID {id:x})")
    }
}

impl FirstState {
    /// Writes the checkpoint of a state whose values are in `journal`. Returns warnings for the
    /// operator.
    ///
    /// # Errors
    /// Those of the disk, and if the state cannot be served.
    pub fn write<D: Disk>(
        self,
        Restored { state_machine, head, tenants, notes, end, .. }: Restored,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let end =
            end.map(|end| format!("the backup ends with {end}: any later writes are missing"));
        let warnings = self.write_heads(&state_machine, (head, tenants), journal)?;
        Ok(end.into_iter().chain(notes).chain(warnings).collect())
    }

    /// As [`Self::write`], for a state that the caller keeps. The heads select its revisions.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_heads<D: Disk>(
        self,
        state_machine: &StateMachine,
        (head, mut tenants): (Head, TenantHeads),
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let mut notes = Vec::new();
        let Self { members, size, mut options, omitted } = self;
        let (state, is_incomplete) = (state_machine.state(), head.is_incomplete());
        let reason = "`quorate migrate` had not copied all keys";
        if is_incomplete && tenants.heads.is_empty() {
            return Err(format!("{reason} at that point: choose a later one with --at").into());
        }
        restore_tenants(options, state, &mut tenants, &mut notes)?;
        // A loader would drop the compacted versions, so they are not written.
        let drops_history = options.mark_compacted && !is_incomplete;
        let compacted = if drops_history { head.revision.to_wire() } else { head.compacted };
        let mut versions =
            Cursor::of_versions(&Head { compacted, ..head.clone() }).with_tenants(tenants);
        let mut head = Head {
            // Membership and alarms describe the old cluster's machines, so they start afresh.
            members,
            removed: Vec::new(),
            size,
            alarms: Vec::new(),
            mirror: head.mirror.filter(|_| is_incomplete),
            ..head
        };
        // The tenants need their restore. A mirror must keep the revision of its source.
        if is_incomplete {
            notes.push(format!("{reason} into the default store: finish the migration"));
            (options.bump_revision, options.mark_compacted) = (0, false);
        }
        renew_leases(&mut head);
        options.apply(&mut head, &mut notes)?;
        let mut writer = begin_restored(journal, state_machine.time())?;
        let (mut rows, mut has_more) = (Vec::new(), true);
        head.rows(&mut |row| rows.push(row.to_vec()));
        while has_more {
            let store = versions.store();
            has_more = state.walk(&mut versions, 1_024, &mut |row| rows.push(row.to_vec()));
            for row in rows.drain(..).map(Into::into) {
                let key = if omitted.is_empty() { None } else { key_versions(&row)? };
                if !key.is_some_and(|(key, _)| omitted.contains(&(store, key))) {
                    writer.row(&row)?;
                }
            }
        }
        writer.finish()?;
        Ok(notes)
    }
}

/// Gives each lease its full TTL: its holder could not renew it while the cluster was down.
pub(crate) fn renew_leases(head: &mut Head) {
    let running = head.leases.iter_mut().filter(|lease| !lease.is_paused());
    running.for_each(|lease| lease.ends = None);
}

/// Bumps and compacts the revisions of all tenants as those of the default store.
fn restore_tenants(
    options: Options,
    state: &ReplicatedState,
    tenants: &mut TenantHeads,
    notes: &mut Vec<String>,
) -> Result<(), WriteError> {
    // The flag is for an operator who has lost the password.
    let options = Options { without_auth: false, ..options };
    for (id, tenant, head) in &mut tenants.heads {
        // The lost cluster may have committed the move, so the expiry must not let it serve.
        tenant.is_suspended |= matches!(tenant.phase, Phase::Held(_));
        let mut head = Head { alarms: Vec::new(), ..head.clone() };
        renew_leases(&mut head);
        let is_mirror = state.get(*id).is_some_and(|store| store.mirror().is_some());
        let warning = match tenant.phase {
            Phase::Filling(job) => {
                Some(format!("had an unfinished job ({job}): see `quoratectl job list`"))
            }
            Phase::Prepared(job) => Some(format!(
                "was being moved to this cluster (job {job}). Any writes it accepted after the \
                 restore point are lost. See `quoratectl job list`"
            )),
            Phase::Held(job) => Some(format!(
                "was being moved to another cluster (job {job}) and is now suspended. If the move \
                 succeeded, delete the tenant here; otherwise, resume it"
            )),
            Phase::Serving if is_mirror => Some(
                "was being migrated from etcd: finish the migration or delete the tenant"
                    .to_owned(),
            ),
            Phase::Serving | Phase::Moved(_) => None,
        };
        notes.extend(warning.map(|warning| format!("tenant {} {warning}", tenant.name)));
        // A copy must keep the revision of its source, and still refuses clients.
        if tenant.is_listed() && !is_mirror {
            // The revision of one tenant must not fail the restore of all others.
            let room = (Revision::MAX_ASSIGNED.get()).saturating_sub(head.revision.get());
            if options.bump_revision > room {
                notes.push(format!(
                    "tenant {}'s revision can only be bumped by {room}: restart its clients",
                    tenant.name
                ));
            }
            let options = Options { bump_revision: options.bump_revision.min(room), ..options };
            options.apply(&mut head, notes)?;
        } else if !tenant.is_listed() && (options.bump_revision > 0 || options.mark_compacted) {
            // A later attempt of the move may take the copy over, and continue at its revision.
            notes.push(format!(
                "--bump-revision and --mark-compacted do not apply to the inactive copy of tenant \
                 {}. If a move activates it, its revision will go backward: restart all clients \
                 that used it on this cluster",
                tenant.name
            ));
        }
        tenants.replaced.insert(*id, head);
    }
    let count = tenants.heads.iter().filter(|(_, tenant, _)| tenant.is_listed()).count();
    if count > 0 {
        notes.push(format!(
            "restored {count} tenant{}. Delete any that have moved to another cluster since the \
             restore point",
            if count == 1 { "" } else { "s" }
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_backup::REVISION_BUMP;
    use quorate_store::tenant::Tenant;

    use super::*;

    #[test]
    fn a_tenant_without_room_for_the_bump_does_not_fail_the_restore() {
        let max = Revision::MAX_ASSIGNED.get();
        let (mut tenants, mut notes) = (TenantHeads::default(), Vec::new());
        for (id, revision) in (1..).zip([5, max - 1, max + 1]) {
            let head = Head { revision: Revision::new(revision), ..Head::default() };
            let tenant = Tenant::new(id, format!("t{id}"));
            tenants.heads.push((StoreId(id), tenant, head));
        }
        let options =
            Options { bump_revision: REVISION_BUMP, mark_compacted: true, without_auth: false };
        restore_tenants(options, &ReplicatedState::default(), &mut tenants, &mut notes).unwrap();
        let revisions = tenants.replaced.values().map(|head| head.revision.get());
        assert!(revisions.eq([5 + REVISION_BUMP, max, max + 1]));
        assert!(notes[0].contains("t2") && notes[1].contains("t3"), "{notes:?}");
    }
}
