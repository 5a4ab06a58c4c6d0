//! New addresses and `--leader-priority`, with the flags of real processes.

use quorate_testkit::{Member, Port, cluster, start_all, wait_until};
use serde_json::json;

use crate::rescue::persist_starts;

const FAST: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];

/// ADDRESS-1. As with kubeadm, each `--initial-cluster` lists only the earlier members.
#[test]
fn a_static_cluster_finds_and_records_its_new_addresses() {
    let mut members: [Member; 3] = cluster(&FAST);
    members[0].put("key", "value");
    persist_starts(&members);
    members.iter_mut().for_each(Member::kill);
    let (mut listed, mut old_ports) = (Vec::new(), Vec::new());
    for member in &mut members {
        old_ports.push(std::mem::replace(&mut member.peer, Port::reserve()));
        listed.push(format!("{}={}", member.name, member.peer.url()));
        member.initial_cluster = listed.join(",");
        member.restart();
    }
    members.iter_mut().for_each(Member::wait_ready);
    assert_eq!(members[2].get("key").as_deref(), Some("value"));
    wait_until("the new addresses", || {
        let list = members[0].call("cluster/member/list", json!({})).to_string();
        members.iter().all(|member| list.contains(&format!("[\"{}\"]", member.peer.url())))
    });
}

/// PRIORITY-3.
#[test]
fn the_member_with_the_highest_priority_leads() {
    let mut members: [Member; 3] =
        start_all(Member::group(), &[FAST[0], FAST[1], "--leader-priority=0"]);
    let preferred = members.iter_mut().find(|member| !member.is_leader()).unwrap();
    preferred.start(&FAST);
    preferred.wait_ready();
    wait_until("the transfer", || preferred.is_leader());
}
