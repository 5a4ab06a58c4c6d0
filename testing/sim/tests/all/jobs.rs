//! The production workers of restores, clones and moves, on clusters with Raft.

use std::collections::BTreeSet;

use quorate_sim::{JOB_CASES, JOB_STEPS, Trace, jobs};

/// Asserts that these seeds reach all of the `expected` events.
fn check(seeds: impl Iterator<Item = u64>, expected: &[&str]) {
    let runs = seeds.map(|seed| jobs(seed, Trace::Silent));
    let events: BTreeSet<String> = runs.flat_map(|run| run.events).collect();
    let missing = expected.iter().filter(|event| !events.contains(**event));
    assert_eq!(missing.count(), 0, "the seeds reach only {events:?}");
}

/// PHASE-1, PHASE-4, MOVE-1, MOVE-2. A run fails if its worker does not have the step.
#[test]
fn a_job_rolls_back_or_finishes_after_a_kill_at_each_step() {
    let expected = [
        "Restore has expired",
        "Clone has expired",
        "MoveOut has expired",
        "MoveIn was taken over by a later command",
        "dead follower",
    ];
    check(0..JOB_STEPS, &expected);
}

/// `cargo test --test seeds` runs all of these cases.
#[test]
fn jobs_survive_pauses_rivals_cancellations_and_crashes() {
    let expected =
        ["Restore was cancelled", "MoveIn was cancelled", "MoveOut was cancelled", "abort"];
    check((JOB_STEPS..2 * JOB_CASES).step_by(7), &expected);
}

#[test]
fn a_run_of_jobs_depends_only_on_its_seed() {
    let run = || {
        let stats = jobs(JOB_CASES + JOB_STEPS - 1, Trace::Silent);
        (stats.tally.ms, stats.tally.operations, stats.events)
    };
    assert_eq!(run(), run());
}
