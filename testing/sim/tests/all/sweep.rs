//! A sample of the sweep. `tests/seeds.rs` runs all of it.

use quorate_sim::{Excuse, Sweep, SweepOutcome};

/// The cases of each kind of damage in each state.
const CASES_PER_GROUP: usize = 3;

#[test]
fn a_sample_of_the_sweep_loses_no_write_without_an_error() {
    let sweep = Sweep::record();
    let stats = sweep.run(0..CASES_PER_GROUP * sweep.group_count());
    assert!(stats.failures.is_empty(), "{stats}");
    for outcome in [
        SweepOutcome::Intact,
        SweepOutcome::Refused,
        SweepOutcome::Quarantined,
        SweepOutcome::FailedRead,
        SweepOutcome::Excused(Excuse::BusyEnd),
        SweepOutcome::Excused(Excuse::EarlierState),
    ] {
        assert!(stats.count(outcome) > 0, "no case ends with {outcome:?}:\n{stats}");
    }
}
