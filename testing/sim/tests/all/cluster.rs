//! Clusters: random seeds, and scenarios with one specific fault.
//!
//! The slow scenarios run all their seeds only in the test target `full`.

use std::ops::Range;

use quorate_sim::cluster::{
    ClusterPlan, ClusterStats, Script, broken_transfers, cluster, corrupt_disks, corrupt_leader,
    diverged_leader, flapping_links, forgotten_connections, harmless_probes, hung_checkpoint,
    hung_checkpoint_on_small_disk, hung_checkpoint_with_little_memory, hung_follower,
    hung_receiver, idle_probes, late_newcomer, lease_at_failover, lost_leader, lost_sender,
    missed_put, newcomer_with_small_disk, orphaned_alarm, quarantined_successor, read_in_minority,
    removal_at_hung_leader, returning_voter_with_full_disk, shared_lock, slow_disk, slow_disks,
    stopped_leader,
};
use quorate_sim::{Fault, KINDS, Scenario, Trace};

use crate::IS_FULL;

/// Returns the first `count` seeds, or a quarter of them in the short form.
fn seeds(count: u64) -> Range<u64> {
    0..if IS_FULL { count } else { count.div_ceil(4) }
}

/// Returns the number of events that all seeds must exceed. A quarter of them must exceed zero.
fn threshold(events: u64) -> u64 {
    if IS_FULL { events } else { 0 }
}

fn run(plan: ClusterPlan) -> ClusterStats {
    let seed = plan.seed;
    let (_, stats) = cluster(plan, Trace::Silent);
    assert!(stats.acknowledged > 0, "seed {seed} did nothing");
    stats
}

/// Runs a scenario with several seeds.
fn run_all(scenario: Script, seeds: Range<u64>) {
    for seed in seeds {
        scenario(ClusterPlan::draw(seed), Trace::Silent);
    }
}

/// Runs seeds of [`ClusterPlan::ailing`], and adds up a count. If the short form's seeds have no
/// such event, it continues with those of the full form until one has.
fn count(scenario: Script, count: fn(ClusterStats) -> u64) -> u64 {
    let run = |seed| count(scenario(ClusterPlan::ailing(seed), Trace::Silent).1);
    let sum = seeds(20).map(run).sum();
    (seeds(20).end..20).fold(sum, |sum, seed| if sum > 0 { sum } else { run(seed) })
}

#[test]
fn no_seed_breaks_a_promise() {
    let (mut installed, mut read_back, mut changes, mut not_done) = (0, 0, 0, 0);
    for seed in 0..40 {
        let stats = run(ClusterPlan::draw(seed));
        installed += stats.installed;
        read_back += stats.read_back;
        changes += stats.changes;
        not_done += stats.not_done;
    }
    let counts = [installed, read_back, changes, not_done];
    assert!(counts.iter().all(|count| *count > 15), "{counts:?}");
}

#[test]
fn extreme_integers_in_requests_break_no_promise() {
    for seed in 0..15 {
        let mut plan = ClusterPlan::draw(seed);
        plan.sizes.has_extremes = true;
        quorate_sim::swarm(plan.sizes.clone(), Trace::Silent);
        run(plan);
    }
}

#[test]
fn no_seed_of_a_lone_voter_with_a_learner_breaks_a_promise() {
    for seed in 0..20 {
        run(ClusterPlan::lone_voter(seed));
    }
}

#[test]
fn no_seed_of_paused_and_isolated_leaders_breaks_a_promise() {
    for seed in 0..12 {
        run(ClusterPlan::hunted(seed));
    }
}

#[test]
fn no_seed_of_frequent_membership_changes_breaks_a_promise() {
    let changes = (0..15).map(|seed| run(ClusterPlan::membership_churn(seed)).changes);
    let changes: u64 = changes.sum();
    assert!(changes > 75, "members change: {changes}");
}

/// CONTACT-1, LEASECLOCK-4
#[test]
fn a_leader_change_neither_ends_a_lease_nor_extends_it_by_more_than_half_its_ttl() {
    run_all(lease_at_failover, seeds(30));
}

// MAINTENANCE-2.
#[test]
fn alarm_of_a_stopped_or_removed_member_clears_when_the_quota_has_space() {
    run_all(orphaned_alarm, seeds(12));
}

#[test]
fn a_leader_with_a_stalled_disk_hands_over_but_its_successor_waits() {
    run_all(slow_disk, seeds(20));
}

#[test]
fn an_idle_cluster_probes_rarely_and_a_check_writes_nothing() {
    run_all(idle_probes, seeds(1));
}

#[test]
fn probes_on_a_path_that_loses_them_cost_no_leader() {
    run_all(harmless_probes, seeds(3));
}

#[test]
fn a_cluster_tolerates_as_many_failures_as_any_member_says() {
    for seed in 0..60 {
        quorate_sim::Scenario::Health.run(seed, &[], Trace::Silent);
    }
}

#[test]
fn a_stall_of_all_disks_changes_no_leader() {
    run_all(slow_disks, seeds(20));
}

#[test]
fn a_stopping_leader_hands_over_although_a_follower_does_not_respond() {
    run_all(stopped_leader, seeds(20));
}

#[test]
fn members_with_a_wrong_state_are_detected_and_repaired() {
    let diverged = count(missed_put, |stats| stats.diverged);
    assert!(diverged > threshold(40), "only {diverged} wrong states were detected");
}

// MEMBER-3.
#[test]
fn corrupt_values_and_log_records_are_replaced() {
    let quarantined = count(corrupt_disks, |stats| stats.quarantined);
    assert!(quarantined > threshold(3), "only {quarantined} members were quarantined");
}

// REPAIR-2.
#[test]
fn a_log_that_is_corrupt_before_uncommitted_entries_is_replaced_without_writes() {
    let run = |seed| corrupt_leader(ClusterPlan::draw(seed), Trace::Silent).1;
    let quarantined: u64 = seeds(8).map(|seed| run(seed).quarantined).sum();
    assert!(quarantined > threshold(2), "only {quarantined} members were quarantined");
}

// REPAIR-1.
#[test]
fn a_quarantined_member_hands_over_the_only_complete_log() {
    run_all(quarantined_successor, seeds(4));
}

#[test]
fn a_leader_with_a_disputed_state_does_not_send_it() {
    run_all(diverged_leader, seeds(4));
}

#[test]
fn a_lock_has_one_holder_and_fences_former_holders() {
    let (mut acquired, mut written, mut refused) = (0, 0, 0);
    let mut joined = 0;
    let mut found = 0;
    for seed in seeds(40) {
        let plan = match seed % 4 {
            3 => ClusterPlan::hunted(seed),
            _ => ClusterPlan::draw(seed),
        };
        let (_, stats) = shared_lock(plan, Trace::Silent);
        acquired += stats.locked;
        joined += stats.joined;
        found += stats.found_predecessors;
        written += stats.written_locked;
        refused += stats.refused_unlocked;
    }
    assert!(acquired > threshold(50), "the lock was acquired {acquired} times");
    assert!(joined > threshold(10), "{joined} workers joined without a search");
    assert!(found > threshold(10), "{found} predecessors were found in the history");
    assert!(written > threshold(50), "lock holders wrote {written} times");
    assert!(refused > threshold(10), "{refused} writes were too late");
}

#[test]
fn one_seed_gives_one_trace() {
    let trace = |seed| match cluster(ClusterPlan::draw(seed), Trace::Recorded(Vec::new())) {
        (Trace::Recorded(lines), _) => lines,
        _ => unreachable!("it was to be kept"),
    };
    let first = trace(11);
    assert!(first.len() > 100, "{} lines", first.len());
    assert_eq!(first, trace(11));
    assert_ne!(first, trace(12));
}

/// Counts the snapshots installed while members are killed repeatedly. `recent_bytes` limits the
/// applied entries that a member keeps in memory, and how far before its checkpoint a restarted
/// member reads its log.
fn states_sent(recent_bytes: usize) -> u64 {
    let run = |seed| {
        let mut plan = ClusterPlan::draw(seed);
        (plan.members, plan.newcomers, plan.calm) = (3, 0, 40);
        (plan.faults_ms, plan.clients) = (20_000, 1);
        plan.sizes.recent_bytes = recent_bytes;
        // These make members lag far, whatever is kept for them.
        plan.without = vec![Fault::Partition, Fault::Pause, Fault::Stall, Fault::Disconnect];
        run(plan).installed
    };
    (0..40).map(run).sum()
}

#[test]
fn restarted_members_can_send_entries_to_members_that_lag_a_little() {
    let (with, without) = (states_sent(64 << 10), states_sent(0));
    assert!(3 * with < 2 * without, "states sent: {with}, else {without}");
}

#[test]
fn failed_transfers_leave_nothing_behind() {
    run_all(broken_transfers, seeds(4));
    run_all(lost_sender, seeds(8));
}

#[test]
fn a_transfer_to_a_hung_receiver_is_given_up() {
    run_all(hung_receiver, seeds(4));
}

#[test]
fn a_join_without_progress_is_reported() {
    run_all(late_newcomer, seeds(4));
}

#[test]
fn silent_connections_are_replaced() {
    run_all(forgotten_connections, seeds(8));
}

/// MAINTENANCE-3, MAINTENANCE-8
#[test]
fn a_learner_or_a_hung_checkpoint_on_a_full_disk_stops_no_other_member() {
    run_all(newcomer_with_small_disk, seeds(8));
    run_all(hung_checkpoint_on_small_disk, seeds(8));
}

/// MAINTENANCE-2
#[test]
fn a_voter_without_room_for_the_state_stops_no_other_member() {
    run_all(returning_voter_with_full_disk, seeds(8));
}

/// DRIVER-5, and RECLAIM-2 with seed 2: the keys are much longer than their values.
#[test]
fn writes_do_not_fill_the_memory_behind_a_blocked_purge() {
    run_all(hung_checkpoint_with_little_memory, seeds(12));
}

/// DRIVER-4
#[test]
fn a_hung_checkpoint_does_not_block_the_purge() {
    run_all(hung_checkpoint, seeds(4));
}

/// SUCCESSION-2, RETRY-1, RETRY-2, RETRY-3
#[test]
fn no_write_fails_when_the_leader_dies_or_freezes() {
    run_all(lost_leader, seeds(16));
}

/// SUCCESSION-1, DRIVER-6
#[test]
fn flapping_links_cause_no_series_of_elections() {
    run_all(flapping_links, seeds(8));
}

/// JOIN-5, RAFT-5, LAG-1
#[test]
fn a_follower_with_a_hung_disk_serves_up_to_a_bound_and_counts_for_no_quorum() {
    run_all(hung_follower, seeds(8));
}

/// JOIN-4
#[test]
fn a_leader_with_a_hung_disk_counts_for_no_removal() {
    run_all(removal_at_hung_leader, seeds(8));
}

/// READS-1, READS-2
#[test]
fn a_minority_confirms_no_read() {
    run_all(read_in_minority, seeds(16));
}

/// ELECTION-1 to ELECTION-3, PRIORITY-1 to PRIORITY-3, ADDRESS-1.
#[test]
fn small_sites_elect_the_right_leader_and_keep_it() {
    // In seeds 23 and 264, several members campaigned during one sync. In 31, a new cluster dialled
    // one that had moved away. In 88, a member with a slow disk kept its priority. In 124, repeated
    // commands of a start blocked the log. In 22524, a member had missed its peers' moves. In
    // 44966, a transfer to the preferred member extends a lease during the final check.
    for seed in (0..KINDS).chain([23, 31, 88, 124, 264, 22524, 44966]) {
        Scenario::Sites.run(seed, &[], Trace::Silent);
    }
}
