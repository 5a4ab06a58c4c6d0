//! Writes the directory of a restored member, with the functions that `quorate restore` uses.

use quorate_log::{Config, Identity};
use quorate_member::{DiskValues, Opened, StateMachine};
use quorate_rescue::{ClusterId, NewMember, Past, Restoration, RestoreSettings};
use quorate_store::{MemberInfo, Operation};

use super::site::Site;
use crate::disk::{Crash, SimDisk};

impl Site {
    /// The state of the leader. Its values are so short that they are not in the log.
    pub(super) fn snapshot(&mut self, history: u64) -> StateMachine {
        // After this write, it differs from all earlier snapshots.
        self.settle(history);
        let leader = self.leader(history).expect("it has settled");
        self.read_state(&self.hosts[leader].node.disk.survivors(Crash::Clean))
    }

    /// The state after a new lease. Two of these have the same revision, and so their restores have
    /// the same timeline. Only their cluster ids differ.
    pub(super) fn snapshot_with_lease(&mut self, history: u64) -> StateMachine {
        let grant = Operation::LeaseGrant { id: self.next_number() as i64, ttl_s: 1 << 20 };
        self.execute(history, &grant);
        let leader = self.current_leader(&self.members(history));
        self.read_state(&self.hosts[leader].node.disk.survivors(Crash::Clean))
    }

    /// Replaces the directory of a host with a restore of `snapshot`.
    pub(super) fn restore(&mut self, index: usize, snapshot: &StateMachine, history: u64) {
        let ids = (self.initial_cluster_id(), index as u64 + 1);
        let disk = self.restore_directory(ids, self.initial_members(), snapshot);
        self.install(index, disk, history);
    }

    /// The directory of a member of a cluster that would have the id `empty_id` without data.
    pub(super) fn restore_directory(
        &mut self,
        (empty_id, member): (u64, u64),
        members: Vec<MemberInfo>,
        snapshot: &StateMachine,
    ) -> SimDisk {
        let disk = SimDisk::new();
        let new_member = NewMember {
            disk: disk.clone(),
            journal: self.log_config(),
            directory: u128::from(self.rng.next()).to_be_bytes(),
            cluster: ClusterId::OfState(empty_id),
            id: member,
        };
        let head = snapshot.state().head();
        // As in `etcdutl snapshot restore`, equal settings and data give an equal timeline.
        let restoration =
            Restoration::new(RestoreSettings::default(), empty_id, members, Past::Unknown);
        let first = restoration.first_state(head.revision.get(), &head.ancestry, Vec::new());
        let (first, _) = first.expect("it has no backup location");
        new_member
            .write(|journal| first.write_head(snapshot, head, journal))
            .expect("an intact disk");
        disk
    }

    pub(super) fn read_state(&self, disk: &SimDisk) -> StateMachine {
        let (directory, values) = (identity(disk).directory, DiskValues(disk.clone()));
        let opened =
            Opened::read(disk.clone(), directory, self.log_config(), 0, &values, &mut |_| {});
        opened.expect("an intact directory").state_machine
    }

    pub(super) fn log_config(&self) -> Config {
        let segment_bytes = self.plan.segment_bytes;
        Config::fixed(segment_bytes)
    }
}

fn identity(disk: &SimDisk) -> Identity {
    let identity = Identity::load(disk).expect("an intact disk");
    identity.expect("a directory")
}
