//! Complete simulation runs: randomized ones, and short scripts with a crash at every disk
//! operation.

use crate::cluster::SITE_SCRIPTS;
use crate::cluster::{
    ClusterPlan, ClusterStats, Script, broken_transfers, cluster, concurrent_changes,
    corrupt_disks, corrupt_leader, diverged_leader, few_at_once, flapping_links,
    forgotten_connections, full_disks, full_quota, hung_checkpoint, hung_follower, hung_receiver,
    last_of_two, late_forward, late_newcomer, lease_at_failover, lost_leader, lost_sender,
    missed_put, quarantined_successor, read_in_minority, removal_at_hung_leader, rolled_back,
    shared_lock, slow_disk, slow_disks, state_during_checkpoint, stopped_leader, third_of_three,
    unsynced_term,
};
use crate::disk::Crash;
use crate::lifecycle::{moved_hosts, reused_addresses};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use crate::world::{MemberStats, World};

/// Number of kinds of runs. A seed's kind is `seed % KINDS`.
pub const KINDS: u64 = 16;
/// A quota, and memory for history, that the random requests of clients fill.
const LIMITS_QUOTA_BYTES: u64 = 12 << 10;
const LIMITS_HISTORY_BYTES: u64 = 2 << 10;

/// Runs a single member or a cluster, as `seed` selects.
pub(crate) fn run(seed: u64, without: &[Fault], trace: Trace) -> Tally {
    let nth = seed / KINDS;
    let (draw, run): (fn(u64) -> ClusterPlan, Script) = match seed % KINDS {
        0 | 1 => return alone(seed, trace),
        2 => (ClusterPlan::lone_voter, cluster),
        3 => (ClusterPlan::membership_churn, cluster),
        4 => (ClusterPlan::hunted, cluster),
        5 => (ClusterPlan::ailing, missed_put),
        6 => (ClusterPlan::ailing, corrupt_disks),
        7 if nth % 4 == 2 => (ClusterPlan::draw, few_at_once),
        7 if nth.is_multiple_of(4) => (ClusterPlan::hunted, shared_lock),
        7 => (ClusterPlan::draw, shared_lock),
        8 => (ClusterPlan::draw, SPECIAL[nth as usize % SPECIAL.len()]),
        _ => (ClusterPlan::draw, cluster),
    };
    let mut plan = draw(seed);
    plan.without = without.to_vec();
    run(plan, trace).1.tally
}

/// Runs a cluster whose writes pass admission, with the faults and limits that `seed` selects.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn limits(seed: u64, without: &[Fault], trace: Trace) -> ClusterStats {
    let (draw, run): (fn(u64) -> ClusterPlan, Script) = match seed % KINDS {
        0 => (ClusterPlan::draw, full_quota),
        1 => (ClusterPlan::ailing, full_disks),
        2 => (ClusterPlan::lone_voter, cluster),
        3 => (ClusterPlan::membership_churn, cluster),
        4 => (ClusterPlan::hunted, cluster),
        5 => (ClusterPlan::ailing, missed_put),
        6 => (ClusterPlan::ailing, corrupt_disks),
        _ => (ClusterPlan::draw, cluster),
    };
    let mut plan = draw(seed);
    plan.has_limits = true;
    plan.without = without.to_vec();
    let nth = seed / KINDS;
    if nth.is_multiple_of(2) {
        plan.sizes.quota_bytes = Some(LIMITS_QUOTA_BYTES);
    }
    if !nth.is_multiple_of(3) {
        plan.sizes.history_bytes = LIMITS_HISTORY_BYTES;
    }
    run(plan, trace).1
}

/// Runs what small sites meet: slow disks, priorities, new addresses, and other file systems.
pub(crate) fn small_site(seed: u64, trace: Trace) -> Tally {
    let mut plan = Plan::draw(seed);
    match (seed % KINDS) as usize {
        kind @ 0..8 => SITE_SCRIPTS[kind](ClusterPlan::draw(seed), trace).1.tally,
        8 => SITE_SCRIPTS[0](ClusterPlan::draw(seed), trace).1.tally,
        9 => sudden_full_disk(plan, VOLUMES[(seed / KINDS) as usize % VOLUMES.len()]).tally,
        10 | 11 => {
            // Some values do not fit into the first segments.
            plan.min_segment_bytes = Some(1 << 10);
            swarm(plan, trace).1.tally
        }
        15 if seed / KINDS % 2 == 1 => reused_addresses(seed, trace).tally,
        _ => moved_hosts(seed, trace).tally,
    }
}

/// Scripts with one specific fault and its expected outcome.
const SPECIAL: [Script; 25] = [
    lease_at_failover,
    last_of_two,
    third_of_three,
    quarantined_successor,
    diverged_leader,
    rolled_back,
    corrupt_leader,
    slow_disk,
    slow_disks,
    stopped_leader,
    broken_transfers,
    hung_checkpoint,
    lost_sender,
    forgotten_connections,
    hung_receiver,
    state_during_checkpoint,
    unsynced_term,
    late_forward,
    late_newcomer,
    lost_leader,
    flapping_links,
    hung_follower,
    read_in_minority,
    removal_at_hung_leader,
    concurrent_changes,
];

/// Runs a single member; some seeds use large values, a full disk, or a crash at each disk
/// operation.
fn alone(seed: u64, trace: Trace) -> Tally {
    match seed / KINDS % 10 {
        0 => swarm(Plan::large(seed), trace).1.tally,
        1 => {
            let budget = Budget { every: 3, every_of_recovery: 10 };
            crash_points(&Plan::short(seed, 60), budget).stats.tally
        }
        2 => full_disk(Plan::draw(seed)).tally,
        3 => reserve_used_up(Plan::draw(seed)).tally,
        _ => swarm(Plan::draw(seed), trace).1.tally,
    }
}

/// Runs a member through several starts; the seed decides how each one ends.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn swarm(plan: Plan, trace: Trace) -> (Trace, MemberStats) {
    let (steps, starts) = (plan.steps, plan.starts);
    let mut world = World::new(plan, trace);
    for start in 0..starts {
        if start > 0 {
            world.draw_fault();
        }
        let mut up = world.start() && world.run(steps);
        if up && start % 3 < 2 {
            up = world.settle();
        }
        if up && start % 2 == 0 {
            world.stop();
        }
        let crash = world.draw_crash();
        world.kill(crash);
    }
    assert!(world.start() && world.settle() && world.put_something());
    world.end()
}

/// Fills a member's disk, kills and restarts the member while the disk is full, then enlarges the
/// disk. The member must start until its reserve is used up, lose nothing, and resume by itself.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn full_disk(plan: Plan) -> MemberStats {
    let mut rng = Rng::new(!plan.seed);
    let mut world = World::new(plan, Trace::Silent);
    fill(&mut world, &mut rng);
    for _ in 0..3 {
        let mut up = true;
        while up && !world.is_low_on_space() && rng.below(30) > 0 {
            up = world.run(20);
        }
        if up && world.run(rng.below(25)) && rng.one_in(2) {
            world.settle();
        }
        let was_low_on_space = world.is_low_on_space();
        let crash = world.draw_crash();
        world.kill(crash);
        let has_reserve = world.has_reserve();
        let started = world.start();
        assert!(started || !has_reserve, "a full disk keeps it from starting");
        if !started {
            break;
        }
        world.stats.full_disk_starts += u64::from(was_low_on_space);
    }
    go_on_with_room(&mut world);
    world.stats
}

/// Repeatedly shrinks a running member's disk to the bytes in use. The member must stop only when
/// its reserve is used up, report that, report it again when it is restarted, and lose nothing.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn reserve_used_up(plan: Plan) -> MemberStats {
    let mut rng = Rng::new(!plan.seed);
    let mut world = World::new(plan, Trace::Silent);
    fill(&mut world, &mut rng);
    // A start may use what is left of the space for a checkpoint.
    let stays_down = (0..1_000).any(|_| {
        let lasts = (0..100_000).all(|_| {
            world.node.disk.set_capacity(world.node.disk.used_bytes());
            world.run(1)
        });
        assert!(!lasts, "what is logged takes no room");
        world.kill(Crash::Clean);
        !world.start()
    });
    assert!(stays_down, "it starts without a byte of room");
    go_on_with_room(&mut world);
    world.stats
}

/// Why the length of a file does not guarantee that it can be overwritten.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Volume {
    CopyOnWrite,
    /// The member continues with a copy of its directory, which has holes (RESERVE-3).
    SparseCopy,
    /// Copy-on-write, and the space of the released reserve is not free at once (RESERVE-4).
    FreesLate,
}

const VOLUMES: [Volume; 3] = [Volume::CopyOnWrite, Volume::SparseCopy, Volume::FreesLate];

/// Another program takes all free space at once.
///
/// # Panics
/// If the member stops instead of raising the alarm.
fn sudden_full_disk(plan: Plan, volume: Volume) -> MemberStats {
    let sizes = Plan { segment_bytes: 64 << 10, checkpoint_growth: 32 << 10, ..plan.clone() };
    let mut world = World::new(sizes, Trace::Silent);
    if volume != Volume::SparseCopy {
        world.node.disk.copy_on_write();
    }
    assert!(world.start() && world.run(plan.steps) && world.settle());
    if volume == Volume::SparseCopy {
        world.kill(Crash::Clean);
        world.node.disk.punch_holes();
        assert!(world.start() && world.settle());
        // A server does this in the background, as soon as it has started.
        world.node.running_mut().work_on_files();
    }
    if volume == Volume::FreesLate {
        world.node.disk.free_space_late();
    }
    world.node.disk.set_capacity(world.node.disk.used_bytes());
    let is_low = (0..10_000).any(|_| {
        assert!(world.run(1), "ADMISSION-1: it stops before it is low on space");
        world.is_low_on_space()
    });
    assert!(is_low && world.settle(), "ADMISSION-1");
    go_on_with_room(&mut world);
    world.stats
}

/// Runs for a while, then leaves little free space on the disk.
fn fill(world: &mut World, rng: &mut Rng) {
    let (steps, segment_bytes) = (world.node.plan.steps, u64::from(world.node.plan.segment_bytes));
    assert!(world.start() && world.run(steps / 4) && world.settle());
    let left = rng.below(4 * segment_bytes);
    world.node.disk.need_space_to_create();
    world.node.disk.set_capacity(world.node.disk.used_bytes() + left);
}

fn go_on_with_room(world: &mut World) {
    world.node.disk.set_capacity(u64::MAX);
    world.kill(Crash::Clean);
    assert!(world.start() && world.settle() && world.put_something());
    assert!(!world.is_low_on_space(), "there is room again, but the alarm is still active");
}

/// Share of the crash points of a short script that is tried.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// One in `every` disk operations of the script is a crash point.
    pub every: u64,
    /// One in `every_of_recovery` disk operations of each recovery is a crash point as well; 0 for
    /// none.
    pub every_of_recovery: u64,
}

/// Statistics of [`crash_points`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CrashPointStats {
    /// Disk operations of the script.
    pub effects: u64,
    /// Recoveries that were checked.
    pub recoveries: u64,
    /// Recoveries that were interrupted by another crash.
    pub interrupted: u64,
    /// Events during the script.
    pub stats: MemberStats,
}

/// Cuts the power at every disk operation of a script (as far as the budget allows) and keeps,
/// loses or tears the unsynced writes. Then restarts the member, cuts the power during that start
/// too, and checks everything after each recovery.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn crash_points(plan: &Plan, budget: Budget) -> CrashPointStats {
    let mut rng = Rng::new(!plan.seed);
    let mut tried = CrashPointStats::default();
    let mut uninterrupted = World::new(plan.clone(), Trace::Silent);
    assert!(
        uninterrupted.start()
            && uninterrupted.run(plan.steps)
            && uninterrupted.settle()
            && uninterrupted.stop()
    );
    tried.effects = uninterrupted.node.disk.effects();
    tried.stats = uninterrupted.end().1;
    for effect in 0..tried.effects {
        if !rng.one_in(budget.every) {
            continue;
        }
        let mut world = World::new(plan.clone(), Trace::Silent);
        world.node.disk.crash_at(effect);
        let up = world.start() && world.run(plan.steps) && world.settle() && world.stop();
        assert!(!up && world.node.disk.is_without_power(), "effect {effect} did not come");
        for crash in crashes(plan, &mut rng) {
            tried.add(&world, crash, budget, &mut rng);
        }
    }
    tried.stats.tally.add(Fault::Crash, tried.recoveries);
    tried
}

impl CrashPointStats {
    fn add(&mut self, world: &World, crash: Crash, budget: Budget, rng: &mut Rng) {
        let mut again = world.after_crash(world.survivors(crash));
        assert!(again.start() && again.settle(), "the power did not fail");
        let effects = again.node.disk.effects();
        assert!(again.put_something(), "the power did not fail");
        self.recoveries += 1;
        if budget.every_of_recovery == 0 {
            return;
        }
        for effect in 0..effects {
            if !rng.one_in(budget.every_of_recovery) {
                continue;
            }
            let disk = world.survivors(crash);
            disk.crash_at(effect);
            let mut crashed = world.after_crash(disk);
            let up = crashed.start() && crashed.settle();
            assert!(!up, "effect {effect} did not come");
            self.interrupted += 1;
            for crash in crashes(&world.node.plan, rng) {
                let mut again = crashed.after_crash(crashed.survivors(crash));
                assert!(again.start() && again.settle(), "the power did not fail");
                self.recoveries += 1;
            }
        }
    }
}

fn crashes(plan: &Plan, rng: &mut Rng) -> [Crash; 3] {
    let torn = Crash::Torn { seed: rng.next(), sector_bytes: plan.sector_bytes };
    [Crash::Clean, Crash::Lost, torn]
}
