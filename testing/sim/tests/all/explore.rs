//! The explorer with small bounds. `cargo xtask explore` runs the full ones.

use quorate_planted::{Bug, plant};
use quorate_sim::Trace;
use quorate_sim::explore::{Options, Report, SCENARIOS, Scenario, explore, replay};

fn scenario(name: &str) -> &'static Scenario {
    Scenario::named(name).expect("the scenario exists")
}

fn check(scenario: &'static Scenario, options: Options) -> Report {
    explore(scenario, options).unwrap_or_else(|failure| panic!("{}: {failure}", scenario.name))
}

#[test]
fn no_schedule_with_one_deviation_fails_a_check() {
    for scenario in &SCENARIOS {
        check(scenario, Options { max_deviations: 1, prunes: true });
    }
}

/// A script whose requests are refused would still pass all checks.
#[test]
fn each_fair_schedule_reaches_the_subject_of_its_scenario() {
    for scenario in &SCENARIOS {
        let expected_line = match scenario.name {
            "election" => "m3 applies entry 3: request 1 of m1",
            "rivals" => "m3 leads term 2",
            "follower-read" => "m1 reads at entry 5",
            "learner-read" => "m4 reads at entry 4",
            "five-voters" => "m5 reads at entry 4",
            "early-apply" => "m3 applies entry 3 before its sync: request 1 of m1",
            "retry" => "m1 leads term 4",
            "priorities" => "m3 leads term 3",
            "replace-leader" => "m4 has the voters m2 m3 m4",
            "replace-follower" => "m4 has the voters m1 m3 m4",
            "join" => "m4 installs the state at entry 4",
            "grow" => "m2 has the voters m1 m2",
            "remove-follower" => "m1 has the voters m1",
            "remove-leader" => "m2 leads term 3",
            "lone-voter" => "m2 follows m1 in term 3",
            "repair" => "m2 installs the state at entry 3",
            name => panic!("{name} needs a line here"),
        };
        let mut trace = Trace::Recorded(Vec::new());
        replay(scenario, "", &mut trace).unwrap();
        let Trace::Recorded(lines) = trace else { unreachable!() };
        let mut script = lines.iter().take_while(|line| !line.starts_with("final state"));
        assert!(script.any(|line| line.trim() == expected_line), "{}: {lines:#?}", scenario.name);
    }
}

/// A known limit, which docs/internals/exploration.md describes. Once this fails, no scenario needs
/// to restart a removed member.
#[test]
fn a_lone_survivor_that_misses_the_removal_of_its_peer_has_no_quorum() {
    let options = Options { max_deviations: 2, prunes: true };
    let failure = explore(scenario("unfinished-shrink"), options).unwrap_err();
    assert!(failure.message.starts_with("the cluster does not recover"), "{failure}");
}

/// Until its new term is stored, a restart would make it wait for the removed member's vote.
#[test]
fn the_last_voter_campaigns_without_waiting_for_a_tick() {
    let mut trace = Trace::Recorded(Vec::new());
    replay(scenario("unfinished-shrink"), "", &mut trace).unwrap();
    let Trace::Recorded(lines) = trace else { unreachable!() };
    let mut script = lines.iter().take_while(|line| !line.starts_with("final state"));
    assert!(script.any(|line| line.trim() == "m2 leads term 3"), "{lines:#?}");
    let mut before = lines.iter().take_while(|line| line.trim() != "m2 leads term 3");
    assert!(!before.any(|line| line.contains("tick")), "{lines:#?}");
}

// EXPLORE-2. `tests/seeds.rs` compares larger searches.
#[test]
fn pruning_changes_no_outcome() {
    let pruned = check(scenario("election"), Options { max_deviations: 1, prunes: true });
    let unpruned = check(scenario("election"), Options { max_deviations: 1, prunes: false });
    assert!(pruned.final_states < unpruned.final_states, "nothing was pruned");
    assert_eq!(pruned.outcomes, unpruned.outcomes);
}

#[test]
fn a_failure_has_the_fewest_deviations_and_its_replay_fails_alike() {
    plant(Some(Bug::LeadsBeforeSync));
    let scenario = scenario("lone-voter");
    check(scenario, Options { max_deviations: 1, prunes: false });
    let failure = explore(scenario, Options { max_deviations: 3, prunes: true }).unwrap_err();
    assert_eq!(failure.schedule.split(',').count(), 2, "{failure}");
    assert_eq!(replay(scenario, &failure.schedule, &mut Trace::Silent), Err(failure.message));
}

/// Otherwise, a recorded schedule would pass unnoticed once its steps have other numbers.
#[test]
fn replay_refuses_an_impossible_deviation() {
    for schedule in ["0: lose m1->m2", "999: crash m1"] {
        assert!(replay(scenario("election"), schedule, &mut Trace::Silent).is_err(), "{schedule}");
    }
}
