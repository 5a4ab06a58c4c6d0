//! Tests planning against other members that send prepared responses.

pub(super) mod server;

use quorate_member::startup::Conflict;
use quorate_net::tls::Tls;

use super::{BootError, Plan, plan, plan_offline};
use crate::config::{self, Config, ParsedFlags};
use server::{block_on, serve};

fn settings(line: &str) -> Config {
    let args = line.split_whitespace().map(str::to_owned).collect();
    match config::parse(args, [], |_| panic!("no file is named")) {
        Ok(ParsedFlags::Run((config, _))) => config,
        other => panic!("{line}: {other:?}"),
    }
}

fn planned(line: &str) -> Result<Plan, BootError> {
    block_on(plan(&settings(line), false, &Tls::anonymous()))
}

fn refusal(line: &str) -> String {
    planned(line).expect_err(line).to_string()
}

/// Settings of a member in a cluster of two. `other` is the peer URL of the other member.
fn with_other(other: &str) -> String {
    format!(
        "--initial-advertise-peer-urls http://127.0.0.1:1 \
         --initial-cluster default=http://127.0.0.1:1,other={other}"
    )
}

/// Starts another member, whose cluster has these members: id, peer URL (`SELF` for its own),
/// whether it has started.
async fn other(cluster_id: u64, members: &'static [(u64, &'static str, bool)]) -> String {
    serve(move |server_url, line| {
        if line == "GET /raft/probing HTTP/1.1" {
            return Some((501, "X-It: is".to_owned(), "no etcd\n".to_owned()));
        }
        assert_eq!(line, "GET /members HTTP/1.1");
        let list = members.iter().map(|(id, url, is_started)| {
            let url = url.replace("SELF", server_url);
            let rest = if *is_started { r#","name":"x","clientURLs":["http://c:1"]"# } else { "" };
            format!(r#"{{"id":{id},"peerURLs":["{url}"]{rest}}}"#)
        });
        let list = list.collect::<Vec<_>>().join(",");
        Some((200, headers(cluster_id), format!("[{list}]\n")))
    })
    .await
}

fn headers(cluster_id: u64) -> String {
    format!("X-Etcd-Cluster-Id: {cluster_id:x}\r\nX-Quorate-Protocol: quorate-2")
}

/// The plan of a member in a cluster of two, if the other member returns these members.
fn beside(
    cluster_id: u64,
    members: &'static [(u64, &'static str, bool)],
    flags: &str,
) -> Result<Plan, String> {
    block_on(async {
        let line = with_other(&other(cluster_id, members).await);
        let plan = plan(&settings(&format!("{line} {flags}")), false, &Tls::anonymous()).await;
        plan.map_err(|error| error.to_string())
    })
}

const EXISTING: &str = "--initial-cluster-state existing";
/// The id of the new member.
fn local_id() -> u64 {
    let urls = quorate_net::Url::parse_list("http://127.0.0.1:1").expect("a URL");
    quorate_node::member_id(&urls, "etcd-cluster")
}

#[test]
fn member_and_cluster_ids_match_etcd() {
    let plan = planned(
        "--name infra2 --initial-cluster-token etcd-cluster-1 \
         --initial-advertise-peer-urls http://127.0.0.1:22380 --initial-cluster \
         infra1=http://127.0.0.1:12380,infra2=http://127.0.0.1:22380,infra3=http://127.0.0.1:32380",
    )
    .expect("a plan");
    let members: Vec<_> = plan
        .members
        .iter()
        .map(|one| format!("{:x} {} {}", one.id, one.name, one.peer_urls.join(",")))
        .collect();
    assert_eq!(
        members,
        [
            "8211f1d0f64f3269 infra1 http://127.0.0.1:12380",
            "91bc3c398fb3c146 infra2 http://127.0.0.1:22380",
            "fd422379fda50e48 infra3 http://127.0.0.1:32380"
        ]
    );
    assert_eq!(plan.member_id, 0x91bc_3c39_8fb3_c146);
    assert_eq!(plan.cluster_id, 0xef37_ad9d_c622_a7c4);
    assert!(!plan.joining);
}

#[test]
fn contradicting_settings_are_refused_with_etcds_errors() {
    for (line, text) in [
        (
            "--name x --initial-cluster y=http://localhost:2380",
            "couldn't find local name \"x\" in the initial cluster configuration",
        ),
        (
            "--initial-cluster default=http://localhost:2380,b=http://localhost:2380",
            "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url",
        ),
        (
            "--initial-cluster default=http://127.0.0.1:2381",
            "--initial-cluster has default=http://127.0.0.1:2381 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380 (resolved urls: \
             [\"http://localhost:2380\"] != [\"http://127.0.0.1:2381\"])",
        ),
        (
            "--initial-cluster default=http://localhost:2380 \
             --initial-advertise-peer-urls http://localhost:2380,http://127.0.0.1:1",
            "--initial-advertise-peer-urls has http://127.0.0.1:1 but missing from \
             --initial-cluster=default=http://localhost:2380",
        ),
        (
            "--initial-cluster-state existing --discovery http://127.0.0.1:1/x",
            "discovery URL should not be set when joining existing initial cluster",
        ),
    ] {
        assert_eq!(refusal(line), text);
    }
}

#[test]
fn local_urls_are_compared_by_address() {
    // The system resolves 127.1 to 127.0.0.1.
    let line = "--initial-cluster default=http://127.1:2380 \
                --initial-advertise-peer-urls http://127.0.0.1:2380";
    let plan = planned(line).expect("one address");
    assert_eq!(plan.members[0].peer_urls, ["http://127.1:2380"]);
    let error = plan_offline(&settings(line)).expect_err("not looked up");
    assert!(error.to_string().contains("but missing from"), "{error}");
    assert!(plan_offline(&settings("")).is_ok());
}

#[test]
fn a_new_cluster_is_created_unless_its_members_are_running() {
    for members in [&[][..], leak([(local_id(), "http://127.0.0.1:1", false), (7, "SELF", true)])] {
        let plan = beside(5, members, "").expect("a plan");
        assert_eq!((plan.members.len(), plan.member_id), (2, local_id()));
    }
    beside(5, &[(7, "SELF", false)], "").expect("it is of another cluster, which never ran");
    planned(&with_other("http://127.0.0.1:9")).expect("nobody listens there");
    planned(&with_other("https://127.0.0.1:9")).expect("nor there");
}

#[test]
fn a_member_that_has_lost_its_data_does_not_start() {
    // BOOT-2.
    let known = leak([(local_id(), "http://127.0.0.1:1", true), (7, "SELF", true)]);
    for flags in ["", EXISTING] {
        let error = beside(5, known, flags).expect_err("the directory was wiped");
        let start = format!("member {:x} has already been bootstrapped: ", local_id());
        assert!(error.starts_with(&start), "{error}");
    }
}

#[test]
fn a_member_does_not_create_a_second_cluster() {
    let error = beside(5, &[(7, "SELF", true)], "").expect_err("another cluster runs there");
    assert!(error.contains("cluster 5 is already running"), "{error}");
    block_on(async {
        // The cluster id depends on the other member's URL, which is known only after that member
        // listens.
        let url = serve(|server_url, _| {
            let begun = plan_offline(&settings(&with_other(server_url))).expect("a plan");
            let body =
                format!(r#"[{{"id":7,"peerURLs":["{server_url}"],"clientURLs":["http://c:1"]}}]"#);
            Some((200, headers(begun.cluster_id), body))
        })
        .await;
        let error = plan(&settings(&with_other(&url)), false, &Tls::anonymous())
            .await
            .expect_err("it was removed");
        assert!(matches!(error, BootError::Conflict(Conflict::Removed { .. })), "{error}");
    });
}

#[test]
fn a_member_refuses_to_join_an_etcd_cluster() {
    block_on(async {
        let url = serve(|server_url, line| {
            let body = match line {
                "GET /raft/probing HTTP/1.1" => {
                    r#"{"OK":true,"Now":"2026-12-21T08:04:57Z"}"#.to_owned()
                }
                _ => format!(
                    r#"[{{"id":3,"peerURLs":["http://127.0.0.1:1"]}},
                        {{"id":7,"peerURLs":["{server_url}"],"clientURLs":["http://c:1"]}}]"#
                ),
            };
            Some((200, "X-Etcd-Cluster-Id: 5".to_owned(), body))
        })
        .await;
        for flags in ["", EXISTING] {
            let settings = settings(&format!("{} {flags}", with_other(&url)));
            let error = plan(&settings, false, &Tls::anonymous()).await.expect_err("it is an etcd");
            let command = format!(
                "`quorate util import ETCD-DATA-DIR --data-dir=NEW --name=default \
                 --initial-cluster=default=http://127.0.0.1:1,other={url} \
                 --initial-advertise-peer-urls=http://127.0.0.1:1`"
            );
            assert!(error.to_string().contains(&command), "{error}");
        }
    });
}

#[test]
fn a_member_joins_the_cluster_that_knows_its_urls() {
    let known = &[(3, "http://127.0.0.1:1", false), (7, "SELF", true)];
    let plan = beside(5, known, EXISTING).expect("a plan");
    assert_eq!((plan.cluster_id, plan.member_id, plan.joining), (5, 3, true));
    let named: Vec<_> = plan.members.iter().map(|one| (one.id, one.name.as_str())).collect();
    assert_eq!(named, [(3, "default"), (7, "other")]);
}

#[test]
fn ipv6_addresses_are_compared_as_addresses() {
    let line = "--initial-cluster default=http://[FD00::2]:2380 \
                --initial-advertise-peer-urls http://[fd00:0::2]:2380";
    plan_offline(&settings(line)).expect("one address");
    let known =
        &[(3, "http://127.0.0.1:1", false), (7, "SELF", true), (8, "http://[FD00::2]:1", true)];
    let plan = block_on(async {
        let line =
            format!("{},third=http://[fd00::2]:1 {EXISTING}", with_other(&other(5, known).await));
        plan(&settings(&line), false, &Tls::anonymous()).await
    });
    assert_eq!(plan.expect("a plan").member_id, 3);
}

#[test]
fn a_cluster_with_other_members_is_not_joined() {
    for (known, part) in [
        (
            leak([(7, "SELF", true)]),
            "member count is unequal: --initial-cluster has 2, the cluster at http://127.0.0.1:",
        ),
        (
            leak([(7, "SELF", true)]),
            "does not know this member's peer URLs http://127.0.0.1:1: add it first with \
             `quoratectl member add`",
        ),
        (
            leak([(7, "SELF", true), (8, "http://127.0.0.1:3", true)]),
            "PeerURLs: no match found for existing member (8, [\"http://127.0.0.1:3\"])",
        ),
        (
            leak([(3, "http://127.0.0.1:1", false), (8, "http://127.0.0.1:3", true)]),
            "PeerURLs: no match found for existing member (8, [\"http://127.0.0.1:3\"])",
        ),
    ] {
        let error = beside(5, known, EXISTING).expect_err("it does not fit");
        assert!(error.starts_with("error validating peerURLs: "), "{error}");
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn errors_include_the_reason_for_each_member() {
    let error = refusal(&format!("{} {EXISTING}", with_other("http://127.0.0.1:9")));
    let start = "cannot fetch cluster info from peer urls: could not retrieve cluster information \
                 from the given URLs (http://127.0.0.1:9: ";
    assert!(error.starts_with(start) && error.contains("refused"), "{error}");
    let error = beside(5, &[], EXISTING).expect_err("no members");
    assert!(error.contains(": member list is still empty)"), "{error}");
    let error = refusal(EXISTING);
    assert!(error.contains("--initial-cluster has no other member"), "{error}");
}

fn leak<const N: usize>(
    members: [(u64, &'static str, bool); N],
) -> &'static [(u64, &'static str, bool)] {
    Box::leak(Box::new(members))
}
