//! The public messages between members keep their bytes.

use std::time::Duration;

use quorate_encodings::check;
use quorate_member::handshake::{Lineage, PROTOCOL};
use quorate_member::join::{Application, ServerStatus, Standing, Verdict};
use quorate_member::{LeaseCall, LeaseQuery, LeaseStep, NotDone, VoterFault};
use quorate_store::{MemberInfo, Role, StorageId};

fn urls(host: &str) -> Vec<String> {
    vec![format!("http://{host}")]
}

fn member() -> MemberInfo {
    MemberInfo {
        id: 1,
        name: "m2".to_owned(),
        peer_urls: urls("peer"),
        client_urls: urls("client"),
        role: Role::Joining,
        storage: StorageId { directory: 3, incarnation: 4 },
    }
}

#[test]
fn join_messages_keep_their_bytes() {
    let status = ServerStatus {
        name: "m1".to_owned(),
        peer_urls: urls("peer"),
        known_urls: urls("known"),
        standing: Standing::Retired,
        nonce: None,
    };
    let application = Application {
        cluster: 1,
        token: 2,
        name: "m3".to_owned(),
        peer_urls: urls("peer"),
        is_replica: true,
        former_directory: Some(4),
        nonce: None,
    };
    let standings = [
        Standing::Empty { token: 1, size: 2, forming: Some(3) },
        Standing::Retired,
        Standing::Member {
            cluster: 1,
            member: 2,
            members: vec![3],
            has_leader: true,
            has_removed_caller: false,
        },
    ];
    let verdicts = [
        Verdict::Admitted { member: 5, members: vec![member()] },
        Verdict::UsedToken,
        Verdict::Refused("refused".to_owned()),
        Verdict::Removed("removed".to_owned()),
    ];
    check(PROTOCOL, "join", |section| {
        section.bytes("status", &status.encode());
        section.bytes("application", &application.encode());
        section.variants("standing", &standings);
        section.variants("verdict", &verdicts);
        section.text("lineage", Lineage::of([member()].iter()).encode());
    });
    let status = ServerStatus { nonce: Some(6), ..status };
    let application = Application { nonce: Some(6), ..application };
    check(PROTOCOL, "join with nonces", |section| {
        section.bytes("status", &status.encode());
        section.bytes("application", &application.encode());
    });
}

#[test]
fn parts_of_frames_keep_their_bytes() {
    let reasons = [
        NotDone::LeaderChanged,
        NotDone::TooMany,
        NotDone::Unhealthy,
        NotDone::NotEnoughStarted,
        NotDone::LearnerNotReady,
        NotDone::NotUnderstood,
        NotDone::NameInUse,
        NotDone::AnotherIsJoining,
    ];
    let faults = [
        VoterFault::Silent(1),
        VoterFault::Behind(2),
        VoterFault::NotServing(3),
        VoterFault::Disconnected(4, 5),
    ];
    check(PROTOCOL, "parts of frames", |section| {
        section.variants("reason", &reasons);
        section.variants("fault", &faults);
        section.variants("role", &[Role::Voter, Role::Learner, Role::Joining, Role::Replica]);
    });
}

/// Only a leader writes these responses, so the ledger has how they are read.
#[test]
fn responses_about_leases_keep_their_meaning() {
    let read = |query, parts: &[&[u8]]| {
        let mut call = LeaseCall::new(query, &[7], Duration::from_secs(1));
        match call.receive(parts.concat().into()) {
            LeaseStep::Respond(leases) => {
                let lease = leases[0].unwrap();
                format!("{} ms left of {} s", lease.left_ms, lease.ttl_s)
            }
            LeaseStep::LookUp => "look it up".to_owned(),
            LeaseStep::AwaitReadIndex => "catch up".to_owned(),
            other => panic!("{other:?}"),
        }
    };
    let left_ms = &1500_u64.to_le_bytes();
    let ttl_s = &60_i64.to_le_bytes();
    check(PROTOCOL, "leases", |section| {
        section.text("renewal 0", read(LeaseQuery::Renew, &[&[0]]));
        section.text("renewal 1", read(LeaseQuery::Renew, &[&[1], ttl_s]));
        section.text("renewal 2", read(LeaseQuery::Renew, &[&[2]]));
        section.text("time left 0", read(LeaseQuery::TimeLeft, &[&[0]]));
        section.text("time left 1", read(LeaseQuery::TimeLeft, &[&[1], left_ms, ttl_s]));
    });
}
