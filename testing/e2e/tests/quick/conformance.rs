//! Replays recorded responses of real etcd servers. docs/spec/differences.md explains deviations.

use quorate_testkit::recording::{Api, replay};

macro_rules! testdata {
    ($name:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/conformance/", $name))
    };
}

#[test]
fn v2_responses_match_etcd_3_4() {
    let recordings = [testdata!("v2.json"), testdata!("v2.extra.json")];
    check(Api::V2, &recordings, testdata!("v2.deviations.txt"), 495);
}

#[test]
fn v3_gateway_responses_match_etcd_3_7() {
    // The second recording is from etcd 3.4.23, with errors as in 3.7.
    let recordings = [testdata!("v3.json"), testdata!("v3.locks.json")];
    check(Api::V3, &recordings, testdata!("v3.deviations.txt"), 476);
}

fn check(api: Api, recordings: &[&str], deviations: &str, steps: usize) {
    let report = replay(api, recordings, deviations);
    let (scenarios, differences) = (report.scenarios.len(), report.differences.len());
    println!("{scenarios} scenarios, {} steps, {differences} differences", report.steps);
    let violations = report.violations(deviations);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert_eq!(report.steps, steps);
}
