//! The decisions of the handshake for peers that the simulator lacks: etcd, an unknown peer, a copy
//! at another address, or a new cluster at the old addresses.

use quorate_log::{DirectoryId, Identity};
use quorate_member::handshake::{CallKind, Handshake, Hello, MemberView, PeerRefusal, Reaction};
use quorate_member::{Now, StateMachine};
use quorate_store::{MemberInfo, StorageId};

use crate::common::consensus;

const MAX_UNKNOWN_PEERS: u64 = 8;

/// Runs `test` on member 1 of a new cluster of three.
fn with_new_member(test: impl FnOnce(&mut Handshake, MemberView<'_>)) {
    let member = |id| MemberInfo { id, ..MemberInfo::default() };
    let identity = Identity {
        version: quorate_log::FORMAT_VERSION,
        directory: DirectoryId([7; 16]),
        cluster: 9,
        member: 1,
        incarnation: 1,
    };
    let view = MemberView {
        state_machine: &StateMachine::genesis([1, 2, 3].map(member)),
        consensus: &consensus(3),
        now: Now::default(),
    };
    test(&mut Handshake::new(&identity, 1, Vec::new(), MAX_UNKNOWN_PEERS as usize), view);
}

/// Runs `test` on member 1 of a cluster of three whose members have all started, at `old1` and so
/// on. The flags have the URLs `{prefix}1` to `{prefix}{listed}`. `test` also gets a call of
/// member 2.
fn with_started_member(
    prefix: &str,
    listed: u64,
    test: impl FnOnce(&mut Handshake, MemberView<'_>, Hello),
) {
    let member = |id: u64| MemberInfo {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("old{id}")],
        storage: StorageId { directory: u128::from_be_bytes([id as u8; 16]), incarnation: 1 },
        ..MemberInfo::default()
    };
    let view = MemberView {
        state_machine: &StateMachine::genesis([1, 2, 3].map(member)),
        consensus: &consensus(3),
        now: Now::default(),
    };
    let urls = |id| vec![format!("{prefix}{id}")];
    let start = |member: u64| {
        let directory = DirectoryId([member as u8; 16]);
        let identity = Identity {
            version: quorate_log::FORMAT_VERSION,
            directory,
            cluster: 9,
            member,
            incarnation: 2,
        };
        let flags = (1..=listed).map(|id| (format!("m{id}"), urls(id)));
        Handshake::new(&identity, member, Vec::new(), 1).with_flags(urls(member), flags.collect())
    };
    test(&mut start(1), view, start(2).dial(view, 1, &urls(1)[0]).hello);
}

/// ADDRESS-1
#[test]
fn member_does_not_dial_a_copy_of_a_peer_that_its_flags_list() {
    with_started_member("old", 3, |handshake, view, call| {
        handshake
            .accept(view, &call, vec!["elsewhere".to_owned()], CallKind::Link)
            .expect("the original is down");
        assert_eq!(handshake.peers(view)[0], (2, vec!["old2".to_owned()]));
    });
}

/// ADDRESS-1
#[test]
fn member_follows_only_the_first_call_of_a_peer_that_its_flags_lack() {
    with_started_member("old", 1, |handshake, view, call| {
        for url in ["first", "elsewhere"] {
            handshake
                .accept(view, &call, vec![url.to_owned()], CallKind::Link)
                .expect("no other one is connected");
        }
        assert_eq!(handshake.peers(view)[0].1, ["old2", "first"]);
    });
}

/// A failure at a URL that is marked as a hint is not reported, also not as a split brain.
#[test]
fn old_address_of_a_peer_is_only_a_hint_after_a_move() {
    with_started_member("new", 3, |handshake, view, call| {
        assert_eq!(handshake.dial(view, 3, "old3").hello.hint, None);
        assert_eq!(
            handshake.accept(view, &call, Vec::new(), CallKind::Link),
            Err(PeerRefusal::UnrecordedUrl)
        );
        handshake
            .accept(view, &call, Vec::new(), CallKind::Link)
            .expect("it has tried the old address again");
        assert_eq!(handshake.dial(view, 3, "old3").hello.hint.as_deref(), Some("old3"));
    });
}

/// HANDSHAKE-2
#[test]
fn new_cluster_with_the_same_ids_does_not_stop_a_recorded_member() {
    with_started_member("new", 3, |handshake, view, _| {
        let (dial, status) =
            (handshake.dial(view, 2, "old2"), PeerRefusal::OtherDirectory.status());
        assert_eq!(handshake.refused(view, &dial, status, None), Reaction::Retry);
    });
}

#[test]
fn newest_unknown_peers_replace_the_oldest() {
    with_new_member(|handshake, view| {
        let end = 100 * MAX_UNKNOWN_PEERS;
        for member in 4..end {
            let hello = Hello { member, ..handshake.dial(view, 1, "").hello };
            handshake.accept(view, &hello, Vec::new(), CallKind::Link).expect("there is no leader");
        }
        let peers = handshake.peers(view).into_iter().map(|(id, _)| id);
        assert!(peers.eq([2, 3].into_iter().chain(end - MAX_UNKNOWN_PEERS..end)));
    });
}

/// HANDSHAKE-2
#[test]
fn unknown_peer_neither_learns_the_directory_nor_stops_the_member() {
    with_new_member(|handshake, view| {
        let (member, unknown) = (handshake.dial(view, 2, ""), handshake.dial(view, 4, ""));
        assert_ne!(member.hello.storage.directory, 0);
        assert_eq!(unknown.hello.storage.directory, 0);
        let status = PeerRefusal::OtherDirectory.status();
        assert_eq!(handshake.refused(view, &member, status, None), Reaction::Stop);
        assert_eq!(handshake.refused(view, &unknown, status, None), Reaction::Retry);
    });
}

#[test]
fn new_member_stops_if_its_peer_runs_etcd() {
    with_new_member(|handshake, view| {
        let dial = handshake.dial(view, 2, "");
        let mut react = |probe| handshake.refused(view, &dial, PeerRefusal::UNKNOWN, probe);
        assert_eq!(react(None), Reaction::ProbeEtcd);
        assert_eq!(react(Some(false)), Reaction::Retry);
        assert_eq!(react(Some(true)), Reaction::Stop);
    });
}
