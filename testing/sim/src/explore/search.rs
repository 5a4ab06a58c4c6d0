//! A breadth-first search over the number of deviations.

use std::collections::HashSet;
use std::fmt;

use super::cluster::{Cluster, Context};
use super::process::hash;
use super::scenario::Scenario;
use super::schedule::{Schedule, catch_failure};

/// Steps after which a schedule is taken to be endless.
const MAX_STEPS: usize = 10_000;

/// How to search.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The bound: the maximum number of deviations in a schedule.
    pub max_deviations: usize,
    /// Whether a schedule ends at a state that an earlier one has reached.
    pub prunes: bool,
}

/// The result of a search in which no check has failed.
#[derive(Debug, Default)]
pub struct Report {
    /// The schedules that were begun.
    pub schedules: u64,
    /// The states that were visited, without those of the runs that check progress. With pruning,
    /// all of them differ.
    pub states: u64,
    /// The states among them in which a schedule has ended, and from which progress was checked.
    pub final_states: u64,
    /// For each of these, a hash of the members' status and of what clients have seen, both before
    /// and after the check of progress.
    pub outcomes: HashSet<(u64, u64)>,
}

/// A schedule in which a check fails. No schedule with fewer deviations fails.
#[derive(Debug, Eq, PartialEq)]
pub struct Failure {
    /// Its text, for [`crate::explore::replay`].
    pub schedule: String,
    /// The message of the check.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the schedule \"{}\" fails: {}", self.schedule, self.message)
    }
}

/// Checks all schedules of a scenario within the bound.
///
/// # Errors
/// The first schedule that fails.
pub fn explore(scenario: &'static Scenario, options: Options) -> Result<Report, Failure> {
    let mut search = Search {
        options,
        fingerprints: HashSet::new(),
        schedule: Schedule::default(),
        report: Report::default(),
    };
    match catch_failure(|| search.run(scenario)) {
        Ok(()) => Ok(search.report),
        Err(message) => Err(Failure { schedule: search.schedule.to_string(), message }),
    }
}

struct Search {
    options: Options,
    /// The hashes of all states so far. No later schedule reaches one with fewer deviations.
    fingerprints: HashSet<u64>,
    /// The schedule that is running.
    schedule: Schedule,
    report: Report,
}

/// The new states that a schedule has reached after its last deviation. They are not stored: a
/// second run needs only lookups.
struct Branch {
    schedule: Schedule,
    state_count: usize,
}

impl Search {
    fn run(&mut self, scenario: &'static Scenario) {
        let context = &mut Context::new(scenario, self.options.prunes);
        let initial = Cluster::prepare(context);
        let mut branches: Vec<_> = self.follow(initial.clone(), context).into_iter().collect();
        for _ in 0..self.options.max_deviations {
            for branch in std::mem::take(&mut branches) {
                branches.extend(self.deviate(initial.clone(), &branch, context));
            }
        }
    }

    /// Tries each deviation in each state of a branch. Returns the branches that result.
    fn deviate(
        &mut self,
        mut cluster: Cluster,
        branch: &Branch,
        context: &mut Context,
    ) -> Vec<Branch> {
        let mut branches = Vec::new();
        let first_step = branch.schedule.end();
        for step in 0..first_step + branch.state_count {
            if step >= first_step {
                for action in cluster.deviations(context) {
                    self.schedule = branch.schedule.with(step, action);
                    let mut successor = cluster.clone();
                    successor.perform(action, context);
                    branches.extend(self.follow(successor, context));
                }
            }
            let action = branch.schedule.deviation_at(step);
            if let Some(action) = action.or_else(|| cluster.fair_action(context)) {
                cluster.perform(action, context);
            }
        }
        branches
    }

    /// Takes fair steps up to a known state or a final one. Returns the new states, if any.
    fn follow(&mut self, mut cluster: Cluster, context: &mut Context) -> Option<Branch> {
        self.report.schedules += 1;
        let mut state_count = 0;
        while !self.options.prunes || self.fingerprints.insert(hash(&cluster)) {
            state_count += 1;
            assert!(state_count < MAX_STEPS, "the members exchange frames without end");
            let Some(action) = cluster.fair_action(context) else {
                self.check_final_state(cluster, context);
                break;
            };
            cluster.perform(action, context);
        }
        self.report.states += state_count as u64;
        (state_count > 0).then(|| Branch { schedule: self.schedule.clone(), state_count })
    }

    fn check_final_state(&mut self, mut cluster: Cluster, context: &mut Context) {
        self.report.final_states += 1;
        let before = cluster.outcome(context);
        cluster.check_progress(context);
        self.report.outcomes.insert((before, cluster.outcome(context)));
    }
}
