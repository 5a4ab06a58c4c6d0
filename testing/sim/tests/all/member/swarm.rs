//! Random seeds for a single member, and seeds that found a bug in the past.

use std::process::Command;

use quorate_sim::{Plan, Trace, swarm};

#[test]
fn no_seed_breaks_a_promise() {
    let mut reclaims = 0;
    for seed in 0..60 {
        let (_, stats) = swarm(Plan::draw(seed), Trace::Silent);
        reclaims += stats.reclaims;
        assert!(stats.applied > 0 && stats.watched > 0, "seed {seed} did nothing");
    }
    assert!(reclaims > 5, "segments are emptied: {reclaims}");
}

#[test]
fn no_seed_of_large_values_breaks_a_promise() {
    for seed in 0..2 {
        let (_, stats) = swarm(Plan::large(seed), Trace::Silent);
        assert!(stats.checkpoints > 0, "seed {seed}: {stats:?}");
    }
}

/// The bugs: a walk in steps of one version never ended, and two checkpoints of the same index
/// counted as the two that are kept.
#[test]
fn single_member_regression_seeds_break_no_promise() {
    for seed in [35, 6] {
        let _ = swarm(Plan::draw(seed), Trace::Silent);
    }
}

#[test]
fn one_seed_gives_one_trace() {
    let trace = |seed| match swarm(Plan::draw(seed), Trace::Recorded(Vec::new())) {
        (Trace::Recorded(lines), _) => lines,
        _ => unreachable!("it was to be kept"),
    };
    let first = trace(11);
    assert!(first.len() > 100, "a run has much to tell");
    assert_eq!(first, trace(11));
    assert_ne!(first, trace(12), "the trace tells seeds apart");
}

#[test]
fn one_seed_gives_one_trace_in_two_processes() {
    let run = || {
        let sim = env!("CARGO_BIN_EXE_sim");
        let run = Command::new(sim).args(["--seed", "11", "--steps"]).output();
        let output = run.expect("the simulator starts");
        assert!(output.status.success());
        output.stdout
    };
    let first = run();
    assert!(first.len() > 10_000, "a run has much to tell");
    assert!(first == run(), "two processes tell different stories");
}
