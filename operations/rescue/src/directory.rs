//! Writes the data directory of a member whose cluster starts from existing data.
//!
//! A rescue, a restore and an import all end here, in the server and in the simulator.

use std::collections::BTreeSet;
use std::error::Error;

use bytes::Bytes;
use quorate_backup::{BackupError, Repository, Restored};
use quorate_etcd_files::Options;
use quorate_log::{Config, Disk, Identity, Journal};
use quorate_member::handshake::restored_cluster_id;
use quorate_member::{DiskValues, Opened, StateMachine, begin_restored};
use quorate_store::{
    Ancestry, Auth, ClusterSize, Cursor, Head, Key, Loader, MemberInfo, Store, Timeline,
    key_versions,
};
use serde_json::{Value, json};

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
    /// Its first revision.
    pub revision: u64,
    /// See [`FirstState::timeline`].
    pub timeline: Option<Timeline>,
    /// What its state counts against the quota, in bytes.
    pub quota_bytes: u64,
    /// The memory of its live keys, in bytes.
    pub keys_memory_bytes: u64,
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
    /// The new timeline. Without one, the first command names it.
    pub timeline: Option<Timeline>,
    /// The changes to revisions and users.
    pub options: Options,
    /// Users and roles that take the place of those in the data.
    pub auth: Option<Auth>,
    /// Keys that are left out, with all their versions.
    pub omitted: BTreeSet<Key>,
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
        let store = state_machine.store();
        Ok(NewCluster {
            id,
            revision: store.revision().get(),
            timeline: state_machine.ancestry().timeline.clone(),
            quota_bytes: store.live_bytes(),
            keys_memory_bytes: store.live_memory_bytes(),
            notes,
        })
    }
}

impl NewCluster {
    /// Records its timeline in its backup location. This must precede its first start,
    /// so that the next restore starts above its revisions (FOLDER-5).
    ///
    /// # Errors
    /// Those of the location. The caller must discard the directory.
    pub fn announce(&mut self, location: &Repository) -> Result<(), BackupError> {
        if let Some(timeline) = &self.timeline {
            location.announce(self.id, timeline.clone())?;
            self.notes.push(format!("the backup continues as timeline {}", timeline.id));
        }
        Ok(())
    }

    /// The field `cluster` in the JSON output (docs/rescue.md).
    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "id": format!("{:x}", self.id),
            "revision": self.revision,
            "timeline": self.timeline.as_ref().map(|timeline| timeline.id.to_string()),
        })
    }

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
        restored: Restored,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let end = restored.describe_end();
        let warnings = self.write_head(&restored.state_machine, restored.head, journal)?;
        Ok(end.into_iter().chain(restored.notes).chain(warnings).collect())
    }

    /// The ancestry of the first state. Its log begins anew, so it has no epochs.
    pub(crate) fn ancestry(&self) -> Ancestry {
        let client_writes = self.timeline.as_ref().map_or(0, |timeline| timeline.inherited_writes);
        Ancestry { timeline: self.timeline.clone(), client_writes, ..Ancestry::default() }
    }

    /// As [`Self::write`], for a state that the caller keeps. `head` selects its revision.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_head<D: Disk>(
        self,
        state_machine: &StateMachine,
        head: Head,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        let mut writer = begin_restored(journal, state_machine.format(), state_machine.time())?;
        let notes = self.emit_rows(state_machine, head, &mut |row| Ok(writer.row(&row)?))?;
        writer.finish()?;
        Ok(notes)
    }

    /// Loads the store that [`Self::write`] would write for the latest revision (RESCUE-12). Its
    /// long values cannot be read.
    pub(crate) fn preview(&self, state_machine: &StateMachine) -> Result<Store, WriteError> {
        let mut loader = Loader::default();
        let head = state_machine.state().head();
        self.emit_rows(state_machine, head, &mut |row| Ok(loader.row(row)?))?;
        Ok(loader.finish()?.into_store())
    }

    /// Passes the rows of the first state to `out`. Returns warnings for the operator.
    fn emit_rows(
        &self,
        state_machine: &StateMachine,
        head: Head,
        out: &mut dyn FnMut(Bytes) -> Result<(), WriteError>,
    ) -> Result<Vec<String>, WriteError> {
        if head.is_incomplete() {
            let error = "`quorate migrate` had not copied all keys at that point: choose a later \
                one with --at";
            return Err(error.into());
        }
        let ancestry = self.ancestry();
        let Self { members, size, timeline: _, options, auth, omitted } = self;
        // A loader would drop the compacted versions, so they are not written.
        let compacted =
            if options.mark_compacted { head.revision.to_wire() } else { head.compacted };
        let mut versions = Cursor::of_versions(&Head { compacted, ..head.clone() });
        let mut head = Head {
            // Membership and alarms describe the old cluster's machines, so they start afresh.
            members: members.clone(),
            removed: Default::default(),
            size: size.clone(),
            auth: auth.clone().unwrap_or(head.auth),
            ancestry,
            alarms: Vec::new(),
            mirror: None,
            ..head
        };
        let mut notes = Vec::new();
        renew_leases(&mut head);
        options.apply(&mut head, &mut notes)?;
        let mut rows = Vec::new();
        let mut has_more = true;
        head.rows(&mut |row| rows.push(row.to_vec()));
        while has_more {
            has_more = state_machine
                .state()
                .walk(&mut versions, 1_024, &mut |row| rows.push(row.to_vec()));
            for row in rows.drain(..).map(Into::into) {
                let key = if omitted.is_empty() { None } else { key_versions(&row)? };
                if !key.is_some_and(|(key, _)| omitted.contains(&key)) {
                    out(row)?;
                }
            }
        }
        Ok(notes)
    }
}

/// Gives each lease its full TTL: its holder could not renew it while the cluster was down.
pub(crate) fn renew_leases(head: &mut Head) {
    head.leases.set_ends(|lease| if lease.is_paused() { lease.ends } else { None });
}
