//! The backup location is down while clients overwrite and compact their keys.

use bytes::Bytes;
use quorate_log::{Disk as _, segment_name};
use quorate_store::command::{Blob, Operation};

use super::{Cluster, ClusterPlan};
use crate::trace::Trace;
use crate::workload;

/// The size of each disk, and the log that clients write during the outage, in segments.
const DISK_SEGMENTS: u64 = 200;
const OUTAGE_SEGMENTS: u64 = 30;
const SEGMENT_BYTES: u64 = 16 << 10;

/// What follows once the members keep a long log for the backup.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OutageEnd {
    /// The backup catches up.
    Recovery,
    /// Clients write more than the disks can hold.
    MoreWrites,
    /// The cluster is idle, and other programs slowly fill its disks.
    FillingDisks,
}

/// Runs an outage on one or three members.
///
/// # Panics
/// If a member drops the log early (MEMBER-4), or releases it too late (MEMBER-5).
pub fn backup_outage(seed: u64, end: OutageEnd) {
    let mut plan = ClusterPlan::draw(seed).quiet();
    plan.members = if seed.is_multiple_of(2) { 1 } else { 3 };
    plan.sizes.segment_bytes = SEGMENT_BYTES as u32;
    plan.sizes.min_segment_bytes = None;
    plan.sizes.checkpoint_growth = SEGMENT_BYTES;
    plan.sizes.recent_bytes = SEGMENT_BYTES as usize;
    plan.sizes.backlog_entries = Some(usize::MAX);
    let mut cluster = Cluster::new(plan, Trace::Silent);
    cluster.limit_disks(DISK_SEGMENTS);
    cluster.execute(&Operation::Tick);
    cluster.upload_log();
    cluster.overwrite(OUTAGE_SEGMENTS);
    assert_eq!(cluster.members_with_first_segment(), cluster.plan.members, "MEMBER-4");
    match end {
        OutageEnd::Recovery => cluster.upload_log(),
        OutageEnd::MoreWrites => cluster.overwrite(DISK_SEGMENTS),
        OutageEnd::FillingDisks => {
            for segments in (OUTAGE_SEGMENTS..DISK_SEGMENTS).rev().step_by(5) {
                cluster.limit_disks(segments);
                cluster.rest_for(2_500);
            }
        }
    }
    cluster.wait("freed segments", |cluster| cluster.members_with_first_segment() == 0);
    assert!(cluster.nodes.values().all(|node| !node.disk.was_full()), "MEMBER-5");
    assert!(cluster.ledger.state().store().alarms().is_empty(), "MEMBER-5");
}

impl Cluster {
    fn limit_disks(&self, segments: u64) {
        for node in self.nodes.values() {
            node.disk.set_capacity(segments * SEGMENT_BYTES);
        }
    }

    /// Only the leader uploads, and tells the others.
    fn upload_log(&mut self) {
        let leader = self.await_leader();
        let member = self.running(leader);
        member.uploaded.set(member.state_machine.applied().0);
        self.rest_for(3_000);
    }

    /// Writes this many segments, whose values are soon compacted.
    fn overwrite(&mut self, segments: u64) {
        let value = Bytes::from(vec![7; SEGMENT_BYTES as usize / 5]);
        let put = Operation::Put(workload::put("key".to_owned(), Blob::new(value)));
        for _ in 0..segments {
            for _ in 0..3 {
                self.execute(&put);
            }
            let revision = self.execute(&put).revision.to_wire();
            self.execute(&Operation::Compact { revision });
        }
        self.rest_for(3_000);
    }

    fn members_with_first_segment(&self) -> u64 {
        self.nodes.values().filter(|node| node.disk.len(&segment_name(1)).is_ok()).count() as u64
    }
}
