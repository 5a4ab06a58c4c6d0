//! Power failures at every disk operation of short scripts, and at every disk operation of the
//! following starts.

use quorate_sim::{Budget, Plan, crash_points};

#[test]
fn a_member_survives_every_crash_point_of_a_script_and_of_its_recovery() {
    let budget = Budget { every: 1, every_of_recovery: 1 };
    let tried = crash_points(&Plan::short(1, 14), budget);
    assert!(tried.effects > 20, "{tried:?}");
    assert!(tried.recoveries > 10 * tried.effects, "{tried:?}");
}

#[test]
fn a_member_survives_every_crash_point_with_checkpoints_and_freed_segments() {
    let budget = Budget { every: 1, every_of_recovery: 0 };
    for seed in 0..3 {
        let tried = crash_points(&Plan::short(seed, 120), budget);
        assert_eq!(tried.recoveries, 3 * tried.effects);
        assert!(tried.stats.checkpoints > 2, "{tried:?}");
    }
}

#[test]
fn a_member_survives_crashes_during_recovery_from_a_checkpoint() {
    let budget = Budget { every: 6, every_of_recovery: 4 };
    for seed in 3..5 {
        let tried = crash_points(&Plan::short(seed, 120), budget);
        assert!(tried.interrupted > 20, "{tried:?}");
    }
}
