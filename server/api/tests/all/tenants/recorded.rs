//! Replays the responses recorded from etcd inside tenants.
//!
//! Each scenario runs twice at once on one member. So it has a neighbour that writes and deletes
//! the same keys, leases and users, and compacts the same revisions.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::future::join_all;
use quorate_embedded::block_on;
use quorate_testkit::recording::{Api, replay_in_tenants};
use tokio::runtime::Handle;

use super::client::{create, start_with};

macro_rules! testdata {
    ($name:literal) => {
        include_str!(concat!("../../../../../testdata/conformance/", $name))
    };
}

#[test]
fn v2_responses_match_etcd_inside_a_tenant() {
    let recordings = [testdata!("v2.json"), testdata!("v2.extra.json")];
    let deviations = deviations("v2");
    check(Api::V2, "default", recordings, &deviations, 495);
}

#[test]
fn v3_responses_match_etcd_inside_a_tenant() {
    let recordings = [testdata!("v3.json"), testdata!("v3.locks.json")];
    let deviations = deviations("v3");
    check(Api::V3, "golden", recordings, &deviations, 476);
}

/// The intended differences of every store, and those of a tenant.
fn deviations(api: &str) -> String {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/conformance");
    let read = |kind| std::fs::read_to_string(format!("{folder}/{api}.{kind}.txt"));
    read("deviations").expect("a file") + &read("tenant").expect("a file")
}

fn check(api: Api, name: &str, recordings: [&'static str; 2], deviations: &str, steps: usize) {
    static LAST_ID: AtomicU64 = AtomicU64::new(0);
    block_on(async {
        let member = start_with(|config| config.member.name = name.to_owned()).await;
        let replays = [(); 2].map(|()| {
            let (node, runtime) = (member.node.clone(), Handle::current());
            let create_tenant = move || {
                let id = LAST_ID.fetch_add(1, Relaxed) + 1;
                runtime.block_on(create(&node, id, &format!("t{id}"), true));
                format!("t{id}.etcd.test")
            };
            let (port, deviations) = (member.client.address.port(), deviations.to_owned());
            tokio::task::spawn_blocking(move || {
                replay_in_tenants(api, &recordings, &deviations, port, create_tenant)
            })
        });
        for report in join_all(replays).await {
            let report = report.expect("a complete replay");
            let violations = report.violations(deviations);
            assert!(violations.is_empty(), "{}", violations.join("\n"));
            assert_eq!(report.steps, steps);
        }
        member.stop().await;
    });
}
