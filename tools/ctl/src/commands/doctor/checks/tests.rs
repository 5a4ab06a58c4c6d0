//! Tests of the checks.

use super::*;
use crate::metrics::Metrics;
use quorate_proto::etcdserverpb::{self, AlarmMember, StatusResponse};
use quorate_proto::inspect::{self, Alarm};

const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";

/// Three members without problems.
pub(super) fn healthy() -> Cluster {
    let member = |id: u64| Member {
        member: etcdserverpb::Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![format!("http://10.0.0.{id}:2380")],
            client_ur_ls: vec![format!("http://10.0.0.{id}:2379")],
            is_learner: false,
        },
        status: Ok(StatusResponse {
            leader: 1,
            version: "3.7.1".to_owned(),
            db_size: 79,
            ..StatusResponse::default()
        }),
        url_error: None,
        metrics: Metrics::parse(&format!(
            "etcd_server_quota_backend_bytes 100\n{SYNCS}{{le=\"0.016\"}} 9950\n\
             {SYNCS}{{le=\"+Inf\"}} 10000\n"
        )),
    };
    let inspected = |id| inspect::Member {
        id,
        is_reachable: true,
        clock_ahead_ms: 1_000,
        status: Some(MemberStatus {
            version: "0.1.0".to_owned(),
            disk_free: MIN_FREE_BYTES,
            election_timeout_ms: 1_000,
            certificates: vec![Certificate {
                flag: "cert-file".to_owned(),
                file: "server.crt".to_owned(),
                days_left: MIN_CERTIFICATE_DAYS,
                ..Certificate::default()
            }],
            ..MemberStatus::default()
        }),
        ..inspect::Member::default()
    };
    Cluster {
        endpoints: (1..=3).map(|id| (format!("10.0.0.{id}:2379"), 7)).collect(),
        split: None,
        members: (1..=3).map(member).collect(),
        inspected: MembersResponse {
            members: (1..=3).map(inspected).collect(),
            ..MembersResponse::default()
        },
        alarms: Ok(Vec::new()),
        has_users: Some(false),
        has_guests: false,
    }
}

/// The only problem after a change.
fn problem(change: impl FnOnce(&mut Cluster)) -> (&'static str, String) {
    let mut cluster = healthy();
    change(&mut cluster);
    let mut findings = cluster.check();
    assert_eq!(findings.len(), 1, "{findings:?}");
    let Finding { check, problem, action } = findings.remove(0);
    assert!(!action.is_empty());
    (check, problem)
}

fn status(cluster: &mut Cluster) -> &mut MemberStatus {
    cluster.inspected.members[1].status.as_mut().expect("a status")
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    assert_eq!(healthy().check(), []);
}

#[test]
fn each_problem_is_detected_independently() {
    type Change = fn(&mut Cluster);
    let cases: [(Change, &str, &str); 19] = [
        (
            |c| {
                let cause = "its certificate has expired".to_owned();
                c.inspected.members[1].failure =
                    Some(inspect::DialFailure { cause, is_alive: true });
            },
            "members",
            "cannot reach m2: its certificate has expired",
        ),
        (
            |c| {
                let text = "quorate_keys_memory_bytes 81\nquorate_keys_memory_bytes_bound 100\n\
                            quorate_memory_limit_bytes 300\n";
                c.members[1].metrics = Metrics::parse(text);
            },
            "memory",
            "m2 is using 81% of the memory available for keys (memory limit: 300 B)",
        ),
        (
            |c| c.endpoints[1].1 = 8,
            "members",
            "2 different clusters, with separate data (7: 10.0.0.1:2379, 10.0.0.3:2379; 8: \
             10.0.0.2:2379)",
        ),
        (
            |c| {
                c.members[1].status = Err("gone".into());
                c.inspected.members[1].is_reachable = false;
            },
            "members",
            "m2 is not responding: gone",
        ),
        (|c| c.members[1].member.is_learner = true, "members", "2 voters"),
        (
            |c| {
                c.members[1].member.name.clear();
                c.inspected.members[1].is_reachable = false;
            },
            "members",
            "the member at http://10.0.0.2:2380 was added but never started",
        ),
        (
            |c| c.members.iter_mut().for_each(|m| m.status.as_mut().expect("ok").leader = 0),
            "members",
            "there is no leader",
        ),
        (|c| c.has_users = Some(true), "configuration", "cleartext to http://10.0.0.1:2379"),
        (
            |c| c.members[1].member.client_ur_ls = vec!["http://localhost:2379".into()],
            "configuration",
            "m2 advertises http://localhost:2379",
        ),
        (
            |c| c.members[1].member.peer_ur_ls.push("http://0.0.0.0:2380".into()),
            "configuration",
            "m2 advertises http://0.0.0.0:2380",
        ),
        (
            |c| {
                let slow = format!("{SYNCS}{{le=\"0.016\"}} 970\n{SYNCS}{{le=\"0.032\"}} 1000\n");
                c.members[1].metrics = Metrics::parse(&slow);
            },
            "disk latency",
            "3% of disk writes on m2 took longer than 16 ms (p99: up to 32 ms)",
        ),
        (
            |c| c.members[1].status.as_mut().expect("ok").db_size = 81,
            "quota",
            "m2 is using 81% of its 100 B quota",
        ),
        (|c| c.inspected.members[1].clock_ahead_ms = -1_500, "clocks", "m2 is 1.5 s behind"),
        (|c| status(c).version = "0.2.0".into(), "versions", "m1: 0.1.0, m2: 0.2.0"),
        (|c| status(c).quarantine = "it differs".into(), "quarantine", "m2 is not serving clients"),
        (
            |c| (status(c).db_size, status(c).disk_free) = (2_000_000, 1_000_000),
            "free disk space",
            "m2 has only 1.0 MB left",
        ),
        (
            |c| (status(c).db_size, status(c).disk_free) = (2_000_000, 0),
            "free disk space",
            "m2 has only 0",
        ),
        (
            |c| status(c).certificates[0].days_left = 29,
            "certificates",
            "server.crt on m2 (--cert-file) expires in 29 days",
        ),
        (|c| status(c).election_timeout_ms = 2_000, "timeouts", "m2: 2000 ms"),
    ];
    for (change, check, text) in cases {
        let (found, problem) = problem(change);
        assert_eq!(found, check, "{problem}");
        assert!(problem.contains(text), "{problem}");
    }
}

#[test]
fn with_join_local_urls_are_fine_and_missing_voters_are_not() {
    let mut cluster = healthy();
    for member in &mut cluster.members {
        member.member.client_ur_ls = vec!["http://localhost:2379".to_owned()];
    }
    cluster.members[1].status = Err("a different server is listening at its URL".to_owned());
    assert_eq!(cluster.check().len(), 4);
    cluster.inspected.size = 3;
    assert_eq!(cluster.check().len(), 0);
    cluster.inspected.members[1].is_reachable = false;
    assert!(cluster.check()[0].problem.ends_with("to its peers"));
    cluster.inspected.members[1].is_reachable = true;
    cluster.inspected.size = 5;
    assert!(cluster.check()[0].problem.contains("its configured size is 5"));
}

#[test]
fn unreachable_urls_are_not_reported_as_a_missing_leader() {
    let mut cluster = healthy();
    for member in &mut cluster.members {
        member.status = Err("refused".to_owned());
    }
    cluster.inspected.members[0].is_leader = true;
    for expected in [" is running but unreachable ", " is not responding"] {
        let findings = cluster.check();
        assert_eq!(findings.len(), 3, "{findings:?}");
        assert!(findings.iter().all(|one| one.problem.contains(expected)));
        (cluster.inspected, cluster.has_users) = Default::default();
    }
}

/// Members without a leader have published neither names nor client URLs.
#[test]
fn removing_a_running_member_is_not_advised_before_the_first_election() {
    let mut cluster = healthy();
    for (member, inspected) in cluster.members.iter_mut().zip(&mut cluster.inspected.members) {
        member.member.name.clear();
        member.member.client_ur_ls.clear();
        member.status = Err("it has no client URL".to_owned());
        inspected.is_reachable = inspected.id == 1;
    }
    let findings = cluster.check();
    let problems: Vec<_> = findings.iter().map(|finding| &finding.problem[..]).collect();
    let expected = [
        "there is no leader",
        "the member at http://10.0.0.2:2380 has not started or is unreachable",
        "the member at http://10.0.0.3:2380 has not started or is unreachable",
    ];
    assert_eq!(problems, expected);
    assert!(findings.iter().all(|finding| !finding.action.contains("member remove")));
}

#[test]
fn alarms_include_the_cause_that_the_server_reports() {
    let raised = AlarmMember { member_id: 2, alarm: etcdserverpb::AlarmType::Nospace.into() };
    let (_, text) = problem(|cluster| {
        cluster.alarms = Ok(vec![raised]);
        cluster.inspected.alarms.push(Alarm {
            member_id: 2,
            name: "NOSPACE".to_owned(),
            cause: "the disk is full".to_owned(),
            action: "enlarge it".to_owned(),
        });
    });
    assert_eq!(text, "NOSPACE on m2: the disk is full");
    let (_, text) = problem(|cluster| {
        cluster.alarms = Ok(vec![raised]);
        cluster.has_users = None;
        cluster.inspected = MembersResponse::default();
    });
    assert_eq!(text, "NOSPACE on m2 is active");
}
