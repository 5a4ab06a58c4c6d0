//! The decisions of servers with `--join` in orders that the simulator rarely draws.

use std::slice;

use quorate_log::MemoryDisk;
use quorate_member::Monotonic;
use quorate_member::join::{
    Agreement, BackupPolicy, Directory, JoinSettings, JoinStep, Joiner, Probe, Responder,
    ServerStatus, Standing, WaitReason,
};

const ROUND_MS: u64 = 1_000;

fn server(name: &str, seed: u64) -> Joiner {
    server_with(name, seed, 3, 0)
}

fn server_with(name: &str, seed: u64, size: u32, listen_ms: u64) -> Joiner {
    let settings = JoinSettings {
        is_replica: false,
        name: name.to_owned(),
        peer_urls: vec![format!("https://{seed}:2380")],
        addresses: vec!["all:2380".to_owned()],
        size,
        listen_ms,
        backup: BackupPolicy::Unused,
        round_ms: ROUND_MS,
        may_start_empty: false,
    };
    Joiner::new(settings, Directory::Empty, seed << 32)
}

/// Lets a server decide with these responses, which pass through their encoding, and records what
/// it agrees to.
fn round(server: &mut Joiner, now_ms: u64, statuses: &[&ServerStatus]) -> JoinStep {
    let probes = statuses.iter().map(|status| Probe {
        entry: Some(0),
        url: status.peer_urls[0].clone(),
        status: ServerStatus::decode(status.encode().into()).expect("a valid status"),
    });
    let step = server.decide(Monotonic(now_ms), &probes.collect::<Vec<_>>());
    if let JoinStep::Record(agreement) = &step {
        server.recorded(agreement.clone());
    }
    step
}

/// HANDSHAKE-7
#[test]
fn no_cluster_forms_until_a_server_with_another_protocol_is_replaced() {
    let mut founder = server_with("q-0", 1, 1, 0);
    let replacement = server_with("q-1", 2, 1, 0).status();
    let url = replacement.peer_urls[0].clone();
    founder.note_other_protocol(&url);
    for now_ms in [0, 3_600_000] {
        let step = round(&mut founder, now_ms, &[]);
        assert_eq!(step, JoinStep::Wait(WaitReason::OtherProtocol(url.clone())));
        assert!(founder.learned_urls().contains(&url));
    }
    let step = round(&mut founder, 3_600_001, &[&replacement]);
    assert!(matches!(step, JoinStep::Record(Some(_))), "{step:?}");
}

/// JOIN-1: with one phase, `a` with `b` and `twin` with `c` would each be a quorum.
#[test]
fn two_servers_of_one_name_cannot_complete_two_formings() {
    let [mut a, mut twin, mut b, mut c] =
        [("q-0", 1), ("q-0", 2), ("q-1", 3), ("q-2", 4)].map(|(name, seed)| server(name, seed));
    let first = [&a, &twin, &b, &c].map(Joiner::status);
    for (server, others) in
        [(&mut a, [2, 3]), (&mut b, [0, 3]), (&mut twin, [2, 3]), (&mut c, [1, 2])]
    {
        let step = round(server, 0, &others.map(|index| &first[index]));
        assert!(matches!(step, JoinStep::Record(Some(_))), "{step:?}");
    }
    let agreed = [&a, &twin, &b, &c].map(Joiner::status);
    for server in [&mut a, &mut b, &mut c] {
        let step = round(server, 1, &[&agreed[0], &agreed[2], &agreed[3]]);
        assert_eq!(step, JoinStep::Wait(WaitReason::Agreeing));
    }

    // Without the twin, all give up after two rounds, and agree again with new tokens.
    let mut servers = [a, b, c];
    let mut steps = Vec::new();
    for now_ms in 2 * ROUND_MS + 1..2 * ROUND_MS + 4 {
        let statuses = servers.each_ref().map(Joiner::status);
        steps = servers
            .iter_mut()
            .map(|server| round(server, now_ms, &statuses.each_ref()))
            .collect::<Vec<_>>();
    }
    let [JoinStep::Create(one, _), JoinStep::Create(other, _), JoinStep::Create(..)] = &steps[..]
    else {
        panic!("{steps:?}");
    };
    assert_eq!(one.cluster_id, other.cluster_id);
    assert_eq!(one.members, other.members);
}

#[test]
fn an_agreement_survives_a_restart() {
    let step = round(&mut server_with("q-0", 1, 1, 0), 0, &[]);
    let JoinStep::Record(Some(agreement)) = step else { panic!("{step:?}") };
    let disk = MemoryDisk::default();
    agreement.save(&disk).unwrap();
    assert_eq!(Agreement::load(&disk).unwrap(), Some(agreement));
}

#[test]
fn only_the_first_ordinals_form_a_cluster() {
    let founders =
        [("q-0", 1), ("q-1", 2), ("q-2", 3)].map(|(name, seed)| server(name, seed).status());
    for name in ["q-3", "q-10"] {
        let step = round(&mut server(name, 9), 0, &founders.each_ref());
        assert_eq!(step, JoinStep::Wait(WaitReason::NotFounder { size: 3 }));
    }
    let (size, missing) = (3, "q-1".to_owned());
    let step = round(&mut server("q-0", 9), 0, &[&founders[2], &server("q-3", 8).status()]);
    assert_eq!(step, JoinStep::Wait(WaitReason::SilentFounders { size, missing }));
}

#[test]
fn a_server_probes_a_bounded_number_of_learned_addresses_and_forgets_them() {
    let (mut local, mut other) = (server("q-0", 1), server("q-1", 2).status());
    for seed in 10..5_000 {
        local.note_caller(Monotonic(0), &server("q-7", seed).status());
        other.known_urls.push(format!("https://other-{seed}:2380"));
    }
    round(&mut local, 1, &[&other]);
    assert_eq!(local.learned_urls().len(), 128);
    round(&mut local, 60_000, &[]);
    assert_eq!(local.learned_urls(), [""; 0]);
}

#[test]
fn an_empty_server_prefers_the_cluster_in_its_settings_to_one_that_has_called() {
    let probe = |entry, cluster: u64, has_leader| Probe {
        entry,
        url: format!("https://{cluster}:2380"),
        status: ServerStatus {
            standing: Standing::Member {
                cluster,
                member: 1,
                members: vec![1],
                has_leader,
                has_removed_caller: false,
            },
            ..server("q-1", cluster).status()
        },
    };
    let unrelated = probe(None, 2, true);
    let decide = |probes: &[Probe]| server("q-0", 9).decide(Monotonic(0), probes);
    let unlisted = JoinStep::Wait(WaitReason::Unlisted(unrelated.url.clone()));
    assert_eq!(decide(std::slice::from_ref(&unrelated)), unlisted);
    let step = decide(&[unrelated.clone(), probe(Some(0), 1, false)]);
    assert_eq!(step, JoinStep::Wait(WaitReason::Electing));
    let step = decide(&[unrelated, probe(Some(0), 1, true)]);
    assert!(matches!(&step, JoinStep::Apply(_, to) if to.cluster == 1), "{step:?}");
}

/// JOIN-1.
#[test]
fn a_founder_listens_for_members_before_it_agrees() {
    let mut founder = server_with("q-0", 1, 1, 3_000);
    for now_ms in [500, 3_499] {
        assert_eq!(round(&mut founder, now_ms, &[]), JoinStep::Wait(WaitReason::Starting));
    }
    assert!(matches!(round(&mut founder, 3_500, &[]), JoinStep::Record(Some(_))));
}

/// JOIN-1: a rescue on the last replica stops its member, and restarts it as a new one.
#[test]
fn founders_wait_for_a_server_with_data_until_it_is_empty() {
    let empty = server("replica-0", 7).status();
    let member = Standing::Member {
        cluster: 1,
        member: 1,
        members: vec![1],
        has_leader: false,
        has_removed_caller: false,
    };
    let wait = JoinStep::Wait(WaitReason::ServerHasData(empty.name.clone()));
    for (standing, has_agreed) in
        [(member.clone(), false), (member, true), (Standing::Retired, false)]
    {
        let mut founder = server_with("q-0", 1, 1, 0);
        if has_agreed {
            assert!(matches!(round(&mut founder, 0, &[]), JoinStep::Record(Some(_))));
        }
        let survivor = ServerStatus { standing, ..empty.clone() };
        assert!(matches!(round(&mut founder, 0, &[&survivor, &empty]), JoinStep::Wait(_)));
        for now_ms in [1, 86_400_000] {
            assert_eq!(round(&mut founder, now_ms, &[]), wait);
        }
        let step = round(&mut founder, 86_400_001, &[&empty]);
        assert!(matches!(step, JoinStep::Record(Some(_)) | JoinStep::Create(..)), "{step:?}");
    }
}

/// JOIN-1.
#[test]
fn one_founder_that_has_met_a_server_with_data_holds_back_the_other() {
    let [mut a, mut b] = [("q-0", 1), ("q-1", 2)].map(|(name, seed)| server_with(name, seed, 2, 0));
    round(&mut a, 0, &[&b.status()]);
    round(&mut b, 0, &[&a.status()]);
    let empty = server("replica-0", 7).status();
    a.note_caller(Monotonic(1), &ServerStatus { standing: Standing::Retired, ..empty.clone() });
    assert_eq!(round(&mut b, 1, &[&a.status()]), JoinStep::Wait(WaitReason::Agreeing));

    round(&mut a, 2, &[&empty]);
    assert!(matches!(round(&mut b, 2, &[&a.status()]), JoinStep::Create(..)));
}

#[test]
fn a_founder_remembers_a_bounded_number_of_servers_with_data() {
    let empty: Vec<_> = (10..1_000).map(|id| server(&format!("r-{id}"), id).status()).collect();
    let mut founder = server_with("q-0", 1, 1, 0);
    for status in &empty {
        let retired = ServerStatus { standing: Standing::Retired, ..status.clone() };
        // A call is enough, even if no probe reaches the caller.
        founder.note_caller(Monotonic(0), &retired);
        assert!(matches!(round(&mut founder, 0, &[]), JoinStep::Wait(_)));
    }
    let first: Vec<_> = empty.iter().take(64).collect();
    assert!(matches!(round(&mut founder, 1, &first), JoinStep::Record(Some(_))));
}

#[test]
fn one_of_several_servers_without_ordinals_does_not_form_a_cluster_of_one() {
    let [mut alpha, beta] =
        [("alpha", 1), ("beta", 2)].map(|(name, seed)| server_with(name, seed, 1, 0));
    let alpha_status = alpha.status();
    assert!(matches!(round(&mut alpha, 0, &[&alpha_status, &beta.status()]), JoinStep::Wait(_)));
    assert!(matches!(round(&mut alpha, 1, &[&alpha_status]), JoinStep::Record(Some(_))));
}

#[test]
fn an_empty_server_waits_while_two_clusters_have_had_a_leader_recently() {
    let member = |name: &str, cluster, has_leader| ServerStatus {
        standing: Standing::Member {
            cluster,
            member: cluster,
            members: vec![cluster],
            has_leader,
            has_removed_caller: false,
        },
        ..server(name, cluster).status()
    };
    let (new, old, remnant) =
        (member("q-1", 1, true), member("q-2", 2, true), member("q-2", 2, false));
    let joins_new =
        |step| matches!(step, JoinStep::Apply(_, application) if application.cluster == 1);
    let mut empty = server("q-0", 9);
    assert!(joins_new(round(&mut empty, 0, &[&new])));

    let wait = JoinStep::Wait(WaitReason::TwoClusters("q-1".to_owned(), "q-2".to_owned()));
    assert_eq!(round(&mut empty, 1, &[&old, &new]), wait);
    // Neither a lost response nor an election chooses a side.
    assert_eq!(round(&mut empty, 2, &[&old]), wait);
    // The server may belong to the cluster that has lost its quorum.
    assert_eq!(round(&mut empty, 60_000, &[&remnant, &new]), wait);
    assert!(joins_new(round(&mut empty, 120_000, &[&new])));
}

/// JOIN-8: both servers have the same settings, token and memory.
#[test]
fn only_the_process_that_has_applied_counts_as_the_applicant() {
    let standing = Standing::Member {
        cluster: 1,
        member: 1,
        members: vec![1],
        has_leader: true,
        has_removed_caller: false,
    };
    let member = ServerStatus { standing, nonce: None, ..server("q-0", 1).status() };
    let mut original = server("q-1", 2);
    let mut copy = server("q-1", 2);
    round(&mut original, 1, &[&member]);
    let JoinStep::Apply(_, mut application) = round(&mut copy, 2, &[&member]) else {
        panic!("the copy does not apply");
    };
    assert_eq!(Responder::of(&application, &[original.status()]), Responder::Namesake);
    assert_eq!(Responder::of(&application, &[copy.status()]), Responder::Applicant);
    assert_eq!(Responder::of(&application, slice::from_ref(&member)), Responder::Nobody);

    // A build without nonces joins during an upgrade, but is not mistaken for the running member.
    application.nonce = None;
    let older = ServerStatus { nonce: None, ..copy.status() };
    let older = ServerStatus::decode(older.encode().into()).unwrap();
    let running = ServerStatus { name: older.name.clone(), ..member };
    assert_eq!(Responder::of(&application, &[older]), Responder::Applicant);
    assert_eq!(Responder::of(&application, &[running]), Responder::Namesake);
}
