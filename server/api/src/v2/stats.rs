//! `/v2/stats`: this member, its leader, and the number of v2 operations here.
//!
//! Append requests include all frames between members, so a member without peers reports zero.
//!
//! Source: docs/spec/v2-api.md §3.3.

use std::time::Duration;

use axum_core::body::Body;
use http::{Method, Response, StatusCode};
use quorate_store::UnixMs;

use crate::web::response::{json_message, json_only, raft_state};
use crate::web::{json, method_not_allowed, not_found};
use quorate_node::Node;

/// Answers requests below `/v2/stats`.
pub(super) fn stats(node: &Node, method: &Method, path: &[u8]) -> Response<Body> {
    let body: fn(&Node) -> String = match path {
        b"/v2/stats/self" => this_member,
        b"/v2/stats/leader" => leader,
        b"/v2/stats/store" => store,
        _ => return not_found(),
    };
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let is_leader = node.cluster().status().leader == Some(node.member_id());
    if path == b"/v2/stats/leader" && !is_leader {
        return json_message(StatusCode::FORBIDDEN, "not current leader");
    }
    json_only(StatusCode::OK, body(node))
}

fn this_member(node: &Node) -> String {
    let status = node.cluster().status();
    let state = raft_state(node, status.leader);
    let (started, uptime) = node.process().started();
    let known_for = node.cluster().leader_known_for().min(uptime);
    let found_ms = u64::try_from((uptime - known_for).as_millis()).unwrap_or(0);
    let found = json::rfc3339(UnixMs(started.0 + found_ms));
    let started = json::rfc3339(started);
    let (sent, received) = node.metrics().peers.frames();
    format!(
        "{{\"name\":{},\"id\":\"{:x}\",\"state\":\"{state}\",\"startTime\":\"{started}\",\"leaderInfo\":\
         {{\"leader\":\"{:x}\",\"uptime\":\"{}\",\"startTime\":\"{found}\"}},\
         \"recvAppendRequestCnt\":{received},\"sendAppendRequestCnt\":{sent}}}",
        json::encode(&node.config().name),
        node.member_id(),
        status.leader.unwrap_or(0),
        go_duration(known_for),
    )
}

fn leader(node: &Node) -> String {
    let peers = node.metrics().peers.all();
    let links = node.peers().links().states().into_iter();
    let mut followers: Vec<_> = links
        .map(|link| {
            let peer = peers.get(&link.member).cloned().unwrap_or_default();
            let times = peer.round_trips;
            let latency = [
                ("current", times.last_s),
                ("average", times.average_s()),
                ("standardDeviation", times.deviation_s()),
                ("minimum", times.shortest_s),
                ("maximum", times.longest_s),
            ];
            // etcd reports these latencies in milliseconds.
            let latency = latency.map(|(name, s)| format!("\"{name}\":{}", s * 1_000.0));
            format!(
                "\"{:x}\":{{\"latency\":{{{}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
                link.member,
                latency.join(","),
                link.lost,
                times.count
            )
        })
        .collect();
    // Go sorts map keys as strings.
    followers.sort();
    format!("{{\"leader\":\"{:x}\",\"followers\":{{{}}}}}", node.member_id(), followers.join(","))
}

fn store(node: &Node) -> String {
    node.metrics().tree.stats(node.watches().tree.watchers())
}

/// Formats a duration like Go: `2.87s`, `1h0m3.5s`.
fn go_duration(duration: Duration) -> String {
    let minutes = duration.as_secs() / 60;
    let seconds = format!("{}.{:09}", duration.as_secs() % 60, duration.subsec_nanos());
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    let hours = minutes / 60;
    match (hours, minutes % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_printed_as_go_does() {
        assert_eq!(go_duration(Duration::from_millis(2870)), "2.87s");
        assert_eq!(go_duration(Duration::from_millis(62_500)), "1m2.5s");
        assert_eq!(go_duration(Duration::from_nanos(65_025_581_197)), "1m5.025581197s");
        assert_eq!(go_duration(Duration::from_secs(3603)), "1h0m3s");
    }
}
