//! The seeds of `seeds.txt`, and new ones in each run of the tests.

use std::hash::{BuildHasher, RandomState};
use std::panic::catch_unwind;

use quorate_sim::{KINDS, Scenario, Trace, regression_seeds};

fn check(seed: u64) {
    for scenario in Scenario::all() {
        assert!(
            catch_unwind(|| scenario.run(seed, &[], Trace::Silent)).is_ok(),
            "seed {seed} broke a promise. To repeat it:\n  \
             cargo xtask sim --scenario {scenario} --seed {seed}"
        );
    }
}

#[test]
fn regression_seeds_break_no_promise() {
    let seeds = regression_seeds();
    assert!(!seeds.is_empty());
    seeds.into_iter().for_each(check);
}

#[test]
fn a_random_seed_of_each_kind_breaks_no_promise() {
    let first = RandomState::new().hash_one(()) >> 24;
    (first..first + KINDS).for_each(check);
}
