//! Fixed seeds of the life cycle scenarios, and the decisions that they must reach.

use std::collections::BTreeSet;

use quorate_sim::{
    LifecycleStats, Trace, disaster, disaster_beside_other_cluster, join, loss_during_promotion,
    lost_end_of_log, peer_admission, return_after_rescue, return_to_earlier_state,
    shared_backup_location, state_of_rolled_back_majority, write_admission,
};

fn assert_reached(run: fn(u64, Trace) -> LifecycleStats, seeds: u64, decisions: &[&str]) {
    let runs = (0..seeds).map(|seed| run(seed, Trace::Silent));
    let reached: BTreeSet<_> = runs.flat_map(|stats| stats.decisions.into_keys()).collect();
    for decision in decisions {
        assert!(reached.contains(decision), "no member {decision}: {reached:?}");
    }
}

#[test]
fn peer_scenario_reaches_every_refusal_and_reaction() {
    let decisions = [
        "admits an unknown peer",
        "refuses another cluster",
        "refuses another lineage",
        "refuses a call for another member",
        "refuses a removed member",
        "refuses another directory",
        "refuses an old copy",
        "refuses a truncated log",
        "refuses a second process",
        "refuses a response",
        "probes for a leader",
        "stops",
        "forces",
        "refuses to force",
    ];
    assert_reached(peer_admission, 48, &decisions);
}

#[test]
fn join_scenario_reaches_every_step_of_a_server() {
    let decisions = [
        "agrees",
        "gives up a forming",
        "founds",
        "restores",
        "joins",
        "moves its data aside",
        "continues with its identity",
        "recovers",
        "reaches an applicant",
        "reaches an applicant's namesake",
        "does not reach an applicant",
    ];
    assert_reached(join, 96, &decisions);
}

/// P11, RESCUE-2
#[test]
fn the_operator_meets_every_obstacle_and_follows_every_advice() {
    let decisions = [
        "waits with damaged files",
        "waits with another timeline",
        "waits behind a fence",
        "rescues",
        "repeats a failed rescue",
        "chooses a timeline",
        "is asked to stop a working cluster",
        "renews a certificate",
        "stops a server that cannot be surveyed",
        "moves files aside",
        "exits",
        "waits for a peer with data",
        "waits for a backup with data",
        "waits instead of founding",
        "backs up the log",
        "strikes again",
    ];
    assert_reached(disaster, 200, &decisions);
}

/// The scenario checks the other cluster (RESCUE-6), which proves nothing unless a rescue runs.
#[test]
fn a_rescue_succeeds_beside_a_cluster_that_shares_its_backup_location() {
    let decisions = ["chooses a timeline", "rescues", "is kept from a cluster that is elsewhere"];
    assert_reached(disaster_beside_other_cluster, 32, &decisions);
}

/// HANDSHAKE-5, HANDSHAKE-6
#[test]
fn members_that_return_meet_their_successor_or_a_stranger() {
    let decisions = ["learns of a rescue", "waits with later entries", "meets a rescued stranger"];
    assert_reached(return_after_rescue, 32, &decisions);
}

/// BACKUP-11, FOLDER-2, FOLDER-6, RESCUE-9
#[test]
fn a_cluster_branches_after_a_rollback_and_goes_back_with_a_restore() {
    let decisions = [
        "branches",
        "refuses to read a forked folder",
        "reads an ancestor's past",
        "keeps one side of a branch",
        "is told of lost uploads",
        "boots replaced machines",
        "loses all disks",
        "goes back",
    ];
    assert_reached(return_to_earlier_state, 32, &decisions);
}

/// RESCUE-6, FOLDER-6, FOLDER-7
#[test]
fn a_cluster_shares_its_backup_location_with_a_clone_or_a_trial_restore() {
    let decisions = [
        "branches",
        "boots a clone without clients",
        "refuses to read a forked folder",
        "keeps one side of a branch",
        "goes back",
        "restores another cluster's backup",
    ];
    assert_reached(shared_backup_location, 40, &decisions);
}

/// After a compaction, only the epochs show the fork (FORK-1, FORK-3).
#[test]
fn the_compacted_state_of_a_rolled_back_majority_never_replaces_the_last_copy() {
    let decisions = ["stops for a state", "installs an unproven state"];
    assert_reached(state_of_rolled_back_majority, 4, &decisions);
}

/// FORK-1: in this run, a leader that was rolled back sends its state to a quarantined member.
#[test]
fn a_quarantined_member_refuses_an_earlier_state_of_a_later_term() {
    disaster(183, Trace::Silent);
}

/// FORK-1: in this run, a majority that was rolled back uses a term again, with a shorter log.
#[test]
fn a_member_with_a_lost_log_end_refuses_an_earlier_state_of_its_own_term() {
    disaster_beside_other_cluster(70_836_684_672_991_510, Trace::Silent);
}

/// P11: in this run, the only survivor led while it was cut off, and the backup has the next term.
#[test]
fn a_replaced_entry_is_no_copy_of_the_write_that_was_retried() {
    disaster(3882, Trace::Silent);
}

#[test]
fn a_voter_whose_promotion_is_not_committed_completes_no_quorum() {
    assert_eq!(loss_during_promotion(1, Trace::Silent).decisions.get("rescues"), Some(&1));
}

/// REPAIR-5: in some runs, the leader does not have the last entry of a corrupt log.
#[test]
fn a_member_keeps_its_files_unless_the_leader_has_its_last_entry() {
    // These seeds roll disks back, or damage them at random.
    let mut seeds = (0..20_000).filter(|seed| [4, 5, 7].contains(&(seed / 5 % 8)));
    let decision = "keeps its files before a repair";
    assert!(seeds.any(|seed| disaster(seed, Trace::Silent).decisions.contains_key(decision)));
}

#[test]
fn a_member_that_has_lost_the_end_of_its_log_heals_without_keeping_its_files() {
    for seed in 0..8 {
        lost_end_of_log(seed, Trace::Silent);
    }
}

#[test]
fn space_scenario_reaches_every_step_of_admission() {
    let decisions = [
        "admits after catching up",
        "admits after a purge",
        "admits from the line",
        "outlasts a flood",
        "refuses for space",
        "refuses for the disk",
        "refuses for a full queue",
        "recovers",
    ];
    assert_reached(write_admission, 24, &decisions);
}

/// ADMISSION-1: in these runs, one burst fills a segment before the next one is prepared.
#[test]
fn member_notices_that_the_journal_has_used_the_reserve() {
    for seed in [81, 197, 205] {
        write_admission(seed, Trace::Silent);
    }
}
