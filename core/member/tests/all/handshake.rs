//! The decisions of the handshake for peers that the simulator lacks: etcd, or an unknown peer.

use quorate_log::{DirectoryId, Identity};
use quorate_member::handshake::{Handshake, Hello, MemberView, PeerRefusal, Reaction};
use quorate_member::{Now, StateMachine};
use quorate_store::MemberInfo;

use crate::common::consensus;

const MAX_UNKNOWN_PEERS: u64 = 8;

/// Runs `test` on member 1 of a new cluster of three.
fn with_new_member(test: impl FnOnce(&mut Handshake, MemberView<'_>)) {
    let member = |id| MemberInfo { id, ..MemberInfo::default() };
    let identity =
        Identity { directory: DirectoryId([7; 16]), cluster: 9, member: 1, incarnation: 1 };
    let view = MemberView {
        state_machine: &StateMachine::genesis([1, 2, 3].map(member)),
        consensus: &consensus(3),
        now: Now::default(),
    };
    test(&mut Handshake::new(&identity, 1, Vec::new(), MAX_UNKNOWN_PEERS as usize), view);
}

#[test]
fn newest_unknown_peers_replace_the_oldest() {
    with_new_member(|handshake, view| {
        let end = 100 * MAX_UNKNOWN_PEERS;
        for member in 4..end {
            let hello = Hello { member, ..handshake.dial(view, 1, "").hello };
            handshake.accept(view, &hello, Vec::new()).expect("there is no leader");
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
