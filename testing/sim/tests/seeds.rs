//! The simulator finds each planted bug, and no fault without one.
//!
//! `cargo test --test seeds` runs these tests. Their seeds are fixed, so that a failure is due to a
//! change.

use std::ops::Range;
use std::panic::catch_unwind;
use std::process::Command;

use quorate_planted::{Bug, for_each_bug, plant};
use quorate_sim::explore::{self, Options, explore, needs_explorer, replay, scenario_for};
use quorate_sim::{Excuse, Scenario, Sweep, SweepOutcome, Trace, seeds_for};

/// The search for one planted bug fails after this number of seeds.
const MAX_ATTEMPTS: usize = 5_000;
/// The scenarios `members` and `limits` take three quarters of a seed's time, so they run only
/// this many seeds: each of their scripts at least once.
const SLOW_SEEDS: u64 = 400;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The bug is planted only in this thread.
fn breaks_a_promise(scenario: Scenario, seed: u64, bug: Option<Bug>) -> bool {
    plant(bug);
    catch_unwind(|| scenario.run(seed, &[], Trace::Silent)).is_err()
}

fn check(scenario: Scenario, seed: u64) {
    assert!(
        !breaks_a_promise(scenario, seed, None),
        "seed {seed} broke a promise. To repeat it:\n  \
         cargo xtask sim --scenario {scenario} --seed {seed}"
    );
}

fn check_all(seeds: Range<u64>) {
    for seed in seeds {
        for scenario in Scenario::all() {
            let is_slow = matches!(scenario, Scenario::Members | Scenario::Limits);
            if !is_slow || seed < SLOW_SEEDS {
                check(*scenario, seed);
            }
        }
    }
}

fn find(bug: Bug) {
    match scenario_for(bug) {
        Some(scenario) => find_schedule(bug, scenario),
        None => assert!(!needs_explorer(bug), "no scenario detects {bug:?}"),
    }
    if !needs_explorer(bug) {
        find_seed(bug);
    }
}

fn find_schedule(bug: Bug, scenario: &'static explore::Scenario) {
    plant(Some(bug));
    let options = Options { max_deviations: scenario.max_deviations, prunes: true };
    let Err(failure) = explore(scenario, options) else {
        panic!("no schedule of {} detects {bug:?}", scenario.name);
    };
    // The bug must be the cause. Without it, the same deviations may not even be possible.
    plant(None);
    assert_ne!(replay(scenario, &failure.schedule, &mut Trace::Silent), Err(failure.message));
}

fn find_seed(bug: Bug) {
    let (scenario, seeds) = seeds_for(bug);
    let mut seeds = seeds.take(MAX_ATTEMPTS);
    let seed = seeds.find(|seed| breaks_a_promise(scenario, *seed, Some(bug)));
    let seed = seed.unwrap_or_else(|| panic!("no seed detects {bug:?}"));
    // The bug must be the cause.
    check(scenario, seed);
}

#[allow(non_snake_case, reason = "the tests have the names of the bugs")]
mod planted_bug_is_found {
    macro_rules! bug_test {
        ($bug:ident) => {
            #[test]
            fn $bug() {
                super::find(super::Bug::$bug);
            }
        };
    }

    super::for_each_bug!(bug_test);
}

macro_rules! seed_tests {
    ($($name:ident: $seeds:expr,)*) => {$(
        #[test]
        fn $name() {
            check_all($seeds);
        }
    )*};
}

seed_tests! {
    seeds_from_0_break_no_promise: 0..250,
    seeds_from_250_break_no_promise: 250..500,
    seeds_from_500_break_no_promise: 500..750,
    seeds_from_750_break_no_promise: 750..1_000,
    seeds_from_1000_break_no_promise: 1_000..1_250,
    seeds_from_1250_break_no_promise: 1_250..1_500,
}

#[test]
fn all_cases_of_the_sweep_break_no_promise() {
    let sweep = Sweep::record();
    let stats = sweep.run(0..sweep.case_count());
    assert!(stats.failures.is_empty(), "{stats}");
    for excuse in [Excuse::BusyEnd, Excuse::EarlierState] {
        assert!(stats.count(SweepOutcome::Excused(excuse)) > 0, "{excuse:?} is unused:\n{stats}");
    }
}

// EXPLORE-2.
#[test]
fn pruning_changes_no_outcome_of_two_deviations() {
    let scenario = explore::Scenario::named("remove-leader").expect("the scenario exists");
    let pruned = explore(scenario, Options { max_deviations: 2, prunes: true }).unwrap();
    let unpruned = explore(scenario, Options { max_deviations: 2, prunes: false }).unwrap();
    assert!(pruned.final_states < unpruned.final_states, "nothing was pruned");
    assert_eq!(pruned.outcomes, unpruned.outcomes);
}

/// A run must depend only on its seed, not on addresses or the order of a hash map.
#[test]
fn one_seed_has_one_trace() {
    let trace = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
        let output = command.args(["--seed", "9", "--steps"]).output();
        let output = output.expect("the simulator starts");
        assert!(output.status.success());
        String::from_utf8(output.stdout).expect("text")
    };
    let (first, second) = (trace(), trace());
    let lines = first.lines().count();
    assert!(lines > 100, "the trace has {lines} lines");
    let mut pairs = first.lines().zip(second.lines());
    let line = pairs.position(|(one, other)| one != other);
    assert!(first == second, "two runs differ at line {line:?}");
}
