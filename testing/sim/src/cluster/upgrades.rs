//! Members that run two builds, while an operator upgrades, rolls back and gives consent.
//!
//! The old build is the production code with an older newest format. Clients and faults continue
//! in all three phases:
//!
//! 1. One member keeps the old build, so every consent must fail (FORMAT-2).
//! 2. All members change builds freely, and nobody consents (FORMAT-1).
//! 3. The operator consents, and still tries to roll members back (LOGWRITER-2).

use quorate_log::{Disk as _, Identity, UPGRADED_VERSION, scan, segment_name};
use quorate_store::Requester;
use quorate_store::command::{FIRST_FORMAT, FORMAT, Operation};

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::disk::SimDisk;
use crate::trace::Trace;

/// The operator's steps in each phase.
const STEPS: usize = 5;
const MAX_PAUSE_MS: u64 = 2_500;

/// Upgrades a cluster that the old build has formed.
///
/// # Panics
/// If the format changes too early or never, or the old build would open data that it cannot read.
pub(crate) fn rolling_upgrade(seed: u64, trace: Trace) -> (Trace, ClusterStats) {
    let mut plan = ClusterPlan::ailing(seed);
    plan.sizes.is_old_build = true;
    let mut cluster = Cluster::new(plan, trace);
    cluster.execute(&Operation::Tick);
    let members = cluster.ids();
    let (_, upgradable) = members.split_last().expect("a cluster has members");

    for _ in 0..STEPS {
        let id = *cluster.rng.pick(upgradable);
        cluster.switch_build(id);
        cluster.pause_operator();
        cluster.consent();
        assert_eq!(cluster.ledger.format(), FIRST_FORMAT, "FORMAT-2: a member is too old");
    }
    // A consent that is still in flight would rightly succeed once the last member is upgraded.
    for id in &members {
        cluster.crash_until(*id, cluster.now_ms);
    }
    for _ in 0..STEPS {
        cluster.upgrade_all();
        cluster.pause_operator();
        let id = *cluster.rng.pick(&members);
        cluster.switch_build(id);
        cluster.pause_operator();
        assert_eq!(cluster.ledger.format(), FIRST_FORMAT, "FORMAT-1: nobody has consented");
    }
    for _ in 0..STEPS {
        cluster.upgrade_all();
        cluster.pause_operator();
        cluster.consent();
        let until_ms = cluster.now_ms + cluster.rng.below(200);
        cluster.run_until(until_ms);
        let id = *cluster.rng.pick(&members);
        cluster.switch_build(id);
    }

    cluster.upgrade_all();
    cluster.end_faults();
    let deadline_ms = cluster.now_ms + 120_000;
    while cluster.ledger.format() < FORMAT {
        assert!(cluster.now_ms < deadline_ms, "P10: the consent is refused without a reason");
        cluster.consent();
        cluster.rest_for(500);
    }
    cluster.settle();
    for id in members {
        cluster.switch_build(id);
        assert!(!cluster.nodes[&id].plan.is_old_build, "LOGWRITER-2: {id} was rolled back");
    }
    cluster.end()
}

impl Cluster {
    fn pause_operator(&mut self) {
        let until_ms = self.now_ms + self.rng.below(MAX_PAUSE_MS);
        self.run_until(until_ms);
    }

    fn upgrade_all(&mut self) {
        for id in self.ids() {
            if self.nodes[&id].plan.is_old_build {
                self.switch_build(id);
            }
        }
    }

    /// Restarts a member with the other build, unless that one refuses its directory.
    fn switch_build(&mut self, id: u64) {
        self.crash_until(id, self.now_ms);
        let node = self.node(id);
        let identity = Identity::load(&node.disk).ok().flatten();
        let is_refused = identity.is_none_or(|identity| identity.version == UPGRADED_VERSION);
        node.plan.is_old_build = !node.plan.is_old_build && !is_refused;
        if node.plan.is_old_build {
            assert!(!has_new_format(&node.disk), "LOGWRITER-2: the old build opens member {id}");
        }
        let build = if node.plan.is_old_build { "old" } else { "new" };
        self.note(format_args!("{id} restarts with the {build} build"));
    }

    /// Sends the consent to a member that knows this command.
    fn consent(&mut self) {
        let mut members = self.awake();
        members.retain(|id| !self.nodes[id].plan.is_old_build);
        if !members.is_empty() {
            let id = *self.rng.pick(&members);
            self.propose_as(&Requester::Member, id, &Operation::UpgradeFormat);
        }
    }
}

/// Whether the log has a command that the old build cannot apply.
fn has_new_format(disk: &SimDisk) -> bool {
    let runs = scan(disk).ok().flatten().map_or(Vec::new(), |remains| remains.runs);
    let mut commands = runs.iter().flat_map(|run| &run.entries).filter(|entry| entry.len > 0);
    commands.any(|entry| {
        let mut format = [0];
        let name = segment_name(entry.at.segment);
        disk.read_at(&name, entry.at.offset.into(), &mut format).is_ok() && format[0] > FIRST_FORMAT
    })
}
