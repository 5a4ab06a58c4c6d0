//! Replays the responses recorded from etcd (`testdata/conformance`) against new members.
//!
//! A difference is a line such as `lock#3: json.key: missing`: the scenario, the number of the
//! step, the field and the problem. Intended differences are listed in a file of deviations, each
//! as the beginning of its line.
//!
//! Formats: docs/spec/v2-api.md §6, docs/spec/v3-api.md §5.

mod client;
mod json;
#[cfg(test)]
mod tests;
mod v2;
mod v3;

use std::time::Duration;

use serde_json::Value;

use crate::{Member, wait_until};
use client::Client;
use json::{items, string, strings};

/// A response that takes longer shows that the machine is too busy for the recorded timing.
const STALL: Duration = Duration::from_millis(200);

/// The API that a recording is of.
#[derive(Clone, Copy, PartialEq)]
pub enum Api {
    /// The v2 HTTP API.
    V2,
    /// The JSON gateway of the v3 API.
    V3,
}

/// The result of a replay.
#[derive(Default)]
pub struct Report {
    /// The names of the scenarios.
    pub scenarios: Vec<String>,
    /// The number of steps that were compared.
    pub steps: usize,
    /// All differences, including the intended ones.
    pub differences: Vec<String>,
}

impl Report {
    /// Returns the differences that `deviations` does not list, and the deviations that are gone.
    pub fn violations(&self, deviations: &str) -> Vec<String> {
        let mut listed: Vec<_> = deviations.lines().collect();
        listed.retain(|line| !line.is_empty() && !line.starts_with('#'));
        let mut violations = self.differences.clone();
        violations.retain(|line| !listed.iter().any(|prefix| line.starts_with(prefix)));
        listed.retain(|prefix| !self.differences.iter().any(|line| line.starts_with(prefix)));
        violations.extend(listed.iter().map(|line| format!("{line} (listed, but gone)")));
        violations
    }

    /// Whether a scenario of this report has a violation.
    fn has_violations(&self, deviations: &str) -> bool {
        let is_of = |line: &str, name: &str| line.split(['#', ':']).next() == Some(name);
        let is_of_scenario = |line: &String| self.scenarios.iter().any(|name| is_of(line, name));
        self.violations(deviations).iter().any(is_of_scenario)
    }
}

/// Replays `recordings`, which are JSON texts, on members that run in parallel.
///
/// Some scenarios race with the server: they need three requests within a TTL of a second, for
/// example. Only such a scenario is repeated, and only if it has violations after a measured stall.
pub fn replay(api: Api, recordings: &[&str], deviations: &str) -> Report {
    let mut groups = Vec::new();
    for recording in recordings {
        let recording: Value = serde_json::from_str(recording).expect("a recording");
        let scenarios = items(&recording["scenarios"]).iter().cloned();
        let (shared, fresh): (Vec<_>, _) = scenarios.partition(|each| each["fresh"] == false);
        groups.extend(fresh.into_iter().map(|scenario| vec![scenario]));
        groups.extend((!shared.is_empty()).then_some(shared));
    }
    std::thread::scope(|scope| {
        let spawn = |group: Vec<_>| scope.spawn(move || replay_group(api, &group, deviations));
        let mut total = Report::default();
        for thread in groups.into_iter().map(spawn).collect::<Vec<_>>() {
            let report = thread.join().expect("a complete replay");
            total.scenarios.extend(report.scenarios);
            total.steps += report.steps;
            total.differences.extend(report.differences);
        }
        total
    })
}

/// Replays scenarios in order on one new member.
fn replay_group(api: Api, scenarios: &[Value], deviations: &str) -> Report {
    let mut steps = scenarios.iter().flat_map(|each| items(&each["steps"]));
    let is_timed = steps.any(|step| {
        step["delay_ms"].is_number() || step["sleep"].is_number() || step["status"] == 0
    });
    let mut retries = if is_timed { 4 } else { 0 };
    loop {
        let member = start(api, &scenarios[0]);
        let mut client = Client::new(member.client.number);
        let mut report = Report::default();
        for scenario in scenarios {
            replay_scenario(api, scenario, &mut client, &mut report);
        }
        if retries == 0 || client.max_latency < STALL || !report.has_violations(deviations) {
            return report;
        }
        retries -= 1;
        let (latency, differences) = (client.max_latency, report.differences);
        eprintln!("repeating after a stall of {latency:?}: {differences:#?}");
    }
}

fn start(api: Api, scenario: &Value) -> Member {
    let (name, mut flags) = match api {
        Api::V2 => ("default", vec!["--enable-v2"]),
        Api::V3 => ("golden", strings(&scenario["server_args"]).collect()),
    };
    // Hashing passwords at the default cost takes seconds in a debug build.
    flags.push("--bcrypt-cost=4");
    let [mut member] = Member::group();
    member.name = name.into();
    member.initial_cluster = format!("{name}={}", member.peer.url());
    member.start(&flags);
    member.wait_ready();
    let version = || member.http("GET", "/version", &[], "").text();
    wait_until("a cluster version", || !version().contains("not_decided"));
    member
}

fn replay_scenario(api: Api, scenario: &Value, client: &mut Client, report: &mut Report) {
    let name = string(&scenario[if api == Api::V2 { "id" } else { "name" }]);
    let mut number = 0;
    let record = |differences: Vec<String>| {
        number += 1;
        let label = |line| format!("{name}#{number}: {line}");
        report.differences.extend(differences.iter().map(label));
    };
    let result = match api {
        Api::V2 => v2::replay(scenario, client, record),
        Api::V3 => v3::replay(scenario, client, record),
    };
    if let Err(error) = result {
        let line = format!("{name}: failed after {number} steps: {error}");
        report.differences.push(line);
    }
    report.scenarios.push(name.into());
    report.steps += number;
}
