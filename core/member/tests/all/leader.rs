//! When a member may lead, to which members it may transfer leadership when it stops, and what it
//! sends to its peers.

use std::time::Duration;

use bytes::Bytes;
use quorate_log::{DirectoryId, EntryAt, HardState, Identity};
use quorate_member::handshake::{CallKind, Handshake, Hello, MemberView, PeerRefusal};
use quorate_member::join::{Standing, member_status};
use quorate_member::{
    Boot, Consensus, Effect, Input, LeaseCall, LeaseQuery, LeaseStep, Monotonic, NotDone, Notice,
    Now, Persisted, StateMachine,
};
use quorate_store::auth::{self, HashedLogin};
use quorate_store::codec::{Read, Write as _};
use quorate_store::command::{Blob, FIRST_FORMAT, FORMAT, Operation, Proposal, Put, RequestId};
use quorate_store::{Command, MemberChange, Requester, Role, UnixMs};

const FORWARD_FRAME: u8 = 2;
const NOT_DONE_FRAME: u8 = 3;
const READ_INDEX_RESPONSE_FRAME: u8 = 5;
const DIGEST_REQUEST_FRAME: u8 = 10;
const DIGEST_FRAME: u8 = 11;

const APPEND: u8 = 1;
const APPEND_RESPONSE: u8 = 2;
const HEARTBEAT: u8 = 3;
const HEARTBEAT_RESPONSE: u8 = 4;
const VOTE_RESPONSE: u8 = 6;
const PRE_VOTE_RESPONSE: u8 = 8;
const TIMEOUT_NOW: u8 = 9;

/// Performs an input, and the writes to disk that it causes. Returns the frames that are sent.
fn frames(consensus: &mut Consensus, now: Now, input: Input) -> Vec<(u64, Bytes)> {
    let (mut inputs, mut frames) = (vec![input], Vec::new());
    while let Some(input) = inputs.pop() {
        let mut effects = Vec::new();
        consensus.step(now, input, &mut effects).expect("no halt");
        for effect in effects {
            if let Effect::Send { member, frame } = effect {
                frames.push((member, frame));
            } else if let Effect::Persist(persist) = effect {
                let at = persist.entries.iter().map(|entry| (entry.index, EntryAt::default()));
                let persisted = Persisted { ready: persist.ready, at: at.collect() };
                inputs.insert(0, Input::Persisted(persisted));
            }
        }
    }
    frames
}

/// The same, but returns only the appends.
fn step(consensus: &mut Consensus, now: Now, input: Input) -> Vec<String> {
    let frames = frames(consensus, now, input).into_iter();
    frames.filter_map(|(to, frame)| describe_append(to, frame)).collect()
}

fn describe_append(to: u64, frame: Bytes) -> Option<String> {
    if frame[0] != 1 || frame[9] != APPEND {
        return None;
    }
    let mut read = Read::new(frame.slice(10..));
    let [_, _, index, commit, _] = [(); 5].map(|()| read.varint().expect("an append"));
    let _rejection_and_context = (read.bool(), read.varint(), read.bytes());
    let count = read.varint().expect("an append");
    let entries: Vec<_> = (index + 1..=index + count).collect();
    Some(format!("to {to}: {entries:?}, commit {commit}"))
}

/// An answer of a member in term 2: a vote, or that its log reaches `index`.
fn response(from: u64, kind: u8, index: u64) -> Input {
    response_in_term(2, from, kind, index)
}

fn response_in_term(term: u64, from: u64, kind: u8, index: u64) -> Input {
    let mut frame = Vec::new();
    frame.u8(1);
    frame.u64(0);
    frame.u8(kind);
    // A heartbeat names the leader's last entry (FORK-1), which is the first one of all members.
    let numbers = if kind == HEARTBEAT { [term, 1, 1, 0, 1] } else { [term, 0, index, 0, 0] };
    for number in numbers {
        frame.varint(number);
    }
    frame.bool(false);
    frame.varint(0);
    frame.bytes(b"");
    frame.varint(0);
    let frame = frame.into();
    Input::Peer { from, frame }
}

/// Member 1 after its election timeout, and the time.
fn campaigning(voters: u64) -> (Consensus, Now) {
    after_timeout(crate::common::consensus(voters))
}

fn after_timeout(mut consensus: Consensus) -> (Consensus, Now) {
    let mut now = Now::default();
    for _ in 0..30 {
        now.monotonic = Monotonic(now.monotonic.0 + 100);
        step(&mut consensus, now, Input::Tick);
    }
    (consensus, now)
}

/// On a busy cluster, the hello of a probe is overtaken by acknowledgements on the link.
#[test]
fn a_short_log_of_a_known_process_is_refused_only_on_a_link() {
    let (consensus, now) = leading(3);
    let view = MemberView { state_machine: &crate::common::genesis(3), consensus: &consensus, now };
    let start = |member: u64| {
        let directory = DirectoryId([member as u8; 16]);
        let identity = Identity {
            version: quorate_log::FORMAT_VERSION,
            directory,
            cluster: 9,
            member,
            incarnation: 1,
        };
        Handshake::new(&identity, member, Vec::new(), 0)
    };
    let mut leader = start(1);
    let link = start(2).dial(view, 1, "m1").hello;
    let late = Hello { last_index: 1, ..link.clone() };
    let mut refusal_of = |hello, kind| leader.accept(view, hello, Vec::new(), kind).err();
    let refusal = PeerRefusal::LogTruncated { acknowledged: 2, last: 1 };
    assert_eq!(refusal_of(&link, CallKind::Link), None);
    assert_eq!(refusal_of(&late, CallKind::BesideLink), None);
    assert_eq!(refusal_of(&late, CallKind::Link), Some(refusal));
}

/// A pre-vote that waited for a slow disk must not end an open election (ELECTION-4).
#[test]
fn a_pre_vote_for_the_current_term_starts_no_further_election() {
    let (mut consensus, mut now) = campaigning(3);
    step(&mut consensus, now, response_in_term(2, 2, PRE_VOTE_RESPONSE, 0));
    assert_eq!(consensus.status().term, 2);
    // No vote arrives in time, so it asks for pre-votes again.
    for _ in 0..30 {
        now = after(now, 100);
        step(&mut consensus, now, Input::Tick);
    }
    step(&mut consensus, now, response_in_term(2, 3, PRE_VOTE_RESPONSE, 0));
    assert_eq!(consensus.status().term, 2);
    step(&mut consensus, now, response_in_term(3, 3, PRE_VOTE_RESPONSE, 0));
    assert_eq!(consensus.status().term, 3);
}

// MEMBER-1.
#[test]
fn a_candidate_that_installs_a_state_does_not_lead() {
    let (mut consensus, now) = campaigning(4);
    for from in [2, 3] {
        step(&mut consensus, now, response(from, PRE_VOTE_RESPONSE, 0));
    }
    step(&mut consensus, now, Input::Installing(true));
    for from in [2, 3] {
        step(&mut consensus, now, response(from, VOTE_RESPONSE, 0));
    }
    let last = consensus.last_index();
    assert_eq!((consensus.status().leader, last), (None, 1));
}

/// The Raft library would panic.
#[test]
fn a_candidate_that_has_applied_its_own_removal_does_not_lead() {
    for is_removed in [false, true] {
        // It has committed entry 2, and then loses its quorum before it applies that entry.
        let (mut consensus, mut now) = leading(3);
        for _ in 0..60 {
            now = after(now, 100);
            step(&mut consensus, now, Input::Tick);
        }
        assert_eq!(consensus.status().leader, None);
        step(&mut consensus, now, response_in_term(3, 2, PRE_VOTE_RESPONSE, 0));
        assert_eq!(consensus.status().term, 3);
        let mut members = crate::common::genesis(3).members();
        members.retain(|member| member.id != 1 || !is_removed);
        let members = Some(members);
        let notice = Notice { index: 2, term: 2, digests: vec![0], members, ..Notice::default() };
        step(&mut consensus, now, Input::Applied(notice));
        for from in [2, 3] {
            step(&mut consensus, now, response_in_term(3, from, VOTE_RESPONSE, 0));
        }
        assert_eq!(consensus.status().leader == Some(1), !is_removed);
    }
}

#[test]
fn a_member_whose_connection_is_closed_does_not_take_over() {
    let (mut consensus, now) = campaigning(4);
    for kind in [PRE_VOTE_RESPONSE, VOTE_RESPONSE] {
        for from in [2, 3] {
            step(&mut consensus, now, response(from, kind, 0));
        }
    }
    assert_eq!(consensus.status().leader, Some(1));
    step(&mut consensus, now, response(2, APPEND_RESPONSE, 1));
    step(&mut consensus, now, response(3, APPEND_RESPONSE, 2));
    // Member 4 has not been heard from.
    assert_eq!(consensus.successors(now), [3, 2]);
    step(&mut consensus, now, Input::Unreachable { member: 3 });
    assert_eq!(consensus.successors(now), [2]);
}

/// A leader that has committed its first entry, 2, and told all followers.
fn leading(voters: u64) -> (Consensus, Now) {
    elected(campaigning(voters), voters)
}

fn elected((mut consensus, now): (Consensus, Now), voters: u64) -> (Consensus, Now) {
    for (kind, index) in [(PRE_VOTE_RESPONSE, 0), (VOTE_RESPONSE, 0), (APPEND_RESPONSE, 2)] {
        for from in 2..=voters {
            step(&mut consensus, now, response(from, kind, index));
        }
    }
    (consensus, now)
}

fn after(now: Now, ms: u64) -> Now {
    let monotonic = Monotonic(now.monotonic.0 + ms);
    Now { monotonic, ..now }
}

/// A write of a client of `member`.
fn write(member: u64) -> Input {
    let id = RequestId { member, incarnation: 1, counter: 1 };
    let proposal =
        Proposal::requested_by(&Requester::Member, id, Now::default().wall, &Operation::Tick);
    if member == 1 {
        return Input::Propose(vec![proposal]);
    }
    let (from, mut frame) = (member, vec![2]);
    frame.u64(2);
    frame.u32(1);
    frame.bytes(&proposal.into_bytes());
    let frame = frame.into();
    Input::Peer { from, frame }
}

/// A put of about 1 MiB by a client of `member`.
fn large_put(member: u64, counter: u64) -> Proposal {
    let put = Put {
        key: "key".into(),
        value: Blob::new(vec![0; 1 << 20].into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let id = RequestId { member, incarnation: 1, counter };
    Proposal::requested_by(&Requester::Member, id, Now::default().wall, &Operation::Put(put))
}

#[test]
fn leader_without_a_quorum_refuses_forwarded_commands_beyond_its_limits() {
    const NOT_DONE: u8 = 3;
    let (mut consensus, now) = leading(3);
    let mut refused = 0;
    for counter in 1..=1_000 {
        let mut frame = vec![2];
        frame.u64(2);
        frame.u32(1);
        frame.bytes(&large_put(2, counter).into_bytes());
        let (from, frame, mut effects) = (2, frame.into(), Vec::new());
        let stepped = consensus.step(now, Input::Peer { from, frame }, &mut effects);
        stepped.expect("no halt");
        refused +=
            u64::from(effects.iter().any(
                |effect| matches!(effect, Effect::Send { frame, .. } if frame[0] == NOT_DONE),
            ));
    }
    // 64 MiB are in the log, and as many wait.
    assert_eq!((consensus.last_index(), refused), (2 + 63, 1_000 - 2 * 63));
}

#[test]
fn commands_beyond_one_batch_are_appended_as_the_log_commits() {
    let (mut consensus, now) = leading(3);
    let proposals = (1..=160).map(|counter| large_put(1, counter)).collect();
    step(&mut consensus, now, Input::Propose(proposals));
    assert!(consensus.last_index() <= 2 + 64);
    for index in 3..=162 {
        step(&mut consensus, now, response(3, APPEND_RESPONSE, index));
    }
    assert_eq!(consensus.status().committed, 162);
}

#[test]
fn a_repaired_member_forwards_to_a_leader_that_reconnected_during_the_repair() {
    let (mut consensus, now) = (crate::common::consensus(3), Now::default());
    step(&mut consensus, now, Input::Unreachable { member: 2 });
    step(&mut consensus, now, Input::Stuck);
    let format = FORMAT;
    step(&mut consensus, now, Input::Reachable { member: 2, format });
    let (state, settings) = (crate::common::genesis(3), crate::common::settings());
    consensus.install(&state, settings).expect("no halt");
    step(&mut consensus, now, response(2, HEARTBEAT, 0));
    let mut effects = Vec::new();
    consensus.step(now, write(1), &mut effects).expect("no halt");
    assert!(effects.iter().any(
        |effect| matches!(effect, Effect::Send { member: 2, frame } if frame[0] == FORWARD_FRAME)
    ));
}

/// The leader of three members whose state has the first format.
fn leader_with_first_format(is_new: bool) -> (Consensus, Now) {
    let hard = HardState { term: 1, vote: 0, commit: 1 };
    let mut boot = Boot::after(&crate::common::genesis(3), hard, crate::common::settings());
    boot.is_new = is_new;
    let (mut consensus, now) = after_timeout(Consensus::new(boot).expect("it starts"));
    for kind in [PRE_VOTE_RESPONSE, VOTE_RESPONSE] {
        step(&mut consensus, now, response(2, kind, 0));
    }
    step(&mut consensus, now, Input::Reachable { member: 2, format: FORMAT });
    (consensus, now)
}

/// The format with which a leader logs a command; `None` if it refuses it.
fn logged_format(consensus: &mut Consensus, now: Now, operation: &Operation) -> Option<u8> {
    let id = RequestId { member: 1, incarnation: 1, counter: consensus.last_index() };
    let proposal = Proposal::requested_by(&Requester::Member, id, UnixMs(0), operation);
    let mut effects = Vec::new();
    consensus.step(now, Input::Propose(vec![proposal]), &mut effects).expect("no halt");
    effects.iter().find_map(|effect| match effect {
        Effect::Persist(persist) => persist.entries.last()?.data.first().copied(),
        _ => None,
    })
}

#[test]
fn format_1_and_format_2_only_a_consent_that_all_members_read_changes_the_format() {
    let (mut consensus, now) = leader_with_first_format(false);
    let login = HashedLogin { user: "al".into(), token_hash: 1, revision: 1 };
    let login = Operation::Auth(auth::Change::HashedLogin(login));
    // Member 3 is not connected.
    assert_eq!(logged_format(&mut consensus, now, &Operation::UpgradeFormat), None);
    for (peer_format, operation, expected) in [
        (FIRST_FORMAT, &Operation::UpgradeFormat, None),
        (FORMAT, &Operation::Tick, Some(1)),
        (FORMAT, &login, None),
        (FORMAT, &Operation::UpgradeFormat, Some(FORMAT)),
        (FORMAT, &Operation::Tick, Some(FORMAT)),
    ] {
        step(&mut consensus, now, Input::Reachable { member: 3, format: peer_format });
        assert_eq!(logged_format(&mut consensus, now, operation), expected, "{operation:?}");
    }
}

#[test]
fn a_new_cluster_uses_the_newest_format_that_its_founders_read() {
    for (peer_format, expected) in [(FORMAT, FORMAT), (FIRST_FORMAT, 1)] {
        let (mut consensus, now) = leader_with_first_format(true);
        step(&mut consensus, now, Input::Reachable { member: 3, format: peer_format });
        assert_eq!(logged_format(&mut consensus, now, &Operation::Tick), Some(expected));
        step(&mut consensus, now, Input::Reachable { member: 3, format: FORMAT });
        assert_eq!(logged_format(&mut consensus, now, &Operation::Tick), Some(expected));
    }
}

#[test]
fn refused_membership_changes_do_not_fill_the_queue_of_forwarded_commands() {
    let (mut consensus, now) = leading(3);
    // A new leader changes no members before it has applied its first entry.
    let notice =
        Notice { index: 2, term: 2, format: FORMAT, digests: vec![0], ..Notice::default() };
    step(&mut consensus, now, Input::Applied(notice));
    for member in [2, 3] {
        step(&mut consensus, now, Input::Unreachable { member });
    }
    let change = MemberChange::Add {
        peer_urls: vec!["x".repeat(1 << 20)],
        role: Role::Learner,
        max_learners: 1,
    };
    let operation = Operation::Member { id: 4, change };
    // The queue has room for 63 of them.
    for counter in 1..200 {
        let id = RequestId { member: 2, incarnation: 1, counter };
        let mut frame = vec![FORWARD_FRAME];
        frame.u64(2);
        frame.u32(1);
        frame.bytes(&Proposal::new(id, now.wall, &operation).into_bytes());
        let (frame, mut effects) = (frame.into(), Vec::new());
        let input = Input::Peer { from: 2, frame };
        consensus.step(now, input, &mut effects).expect("no halt");
        let reason = effects.iter().find_map(|effect| match effect {
            Effect::Send { frame, .. } if frame[0] == NOT_DONE_FRAME => frame.last().copied(),
            _ => None,
        });
        assert_eq!(reason, Some(NotDone::Unhealthy as u8), "request {counter}");
    }
}

#[test]
fn a_follower_that_acknowledges_nothing_gets_many_small_appends_but_few_large_ones() {
    let appends_to_slow_follower = |count, write: &dyn Fn(u64) -> Input| {
        let (mut consensus, now) = leading(3);
        let mut appends = 0;
        for counter in 1..=count {
            let sent = step(&mut consensus, now, write(counter));
            appends += sent.iter().filter(|append| append.starts_with("to 2")).count();
            step(&mut consensus, now, response(3, APPEND_RESPONSE, 2 + counter));
        }
        appends
    };
    assert_eq!(appends_to_slow_follower(20_000, &|_| write(1)), 4_096);
    let large = |counter| Input::Propose(vec![large_put(1, counter)]);
    assert_eq!(appends_to_slow_follower(100, &large), 32);
}

#[test]
fn rounds_of_reads_overlap_only_on_a_slow_network_and_up_to_a_limit() {
    let requests_after = |round_ms| {
        let (mut consensus, now) = (crate::common::consensus(3), Now::default());
        step(&mut consensus, now, response(2, HEARTBEAT, 0));
        step(&mut consensus, now, Input::Read(1));
        let mut frame = vec![READ_INDEX_RESPONSE_FRAME];
        frame.u64((1 << 40) + 1);
        frame.u64(1);
        let (now, frame) = (after(now, round_ms), frame.into());
        step(&mut consensus, now, Input::Peer { from: 2, frame });
        let mut effects = Vec::new();
        for id in 2..1_000 {
            let stepped = consensus.step(after(now, id), Input::Read(id), &mut effects);
            stepped.expect("no halt");
        }
        effects.len()
    };
    assert_eq!([1, 100].map(requests_after), [1, 32]);
}

/// LAG-2, RAFT-5
#[test]
fn a_leader_whose_command_waits_for_a_value_bounds_its_log_and_hands_over() {
    let (mut consensus, mut now) = leading(3);
    let notice = Notice {
        index: 2,
        term: 2,
        is_paused: true,
        digests: vec![0],
        format: FORMAT,
        ..Notice::default()
    };
    step(&mut consensus, now, Input::Applied(notice.clone()));
    for counter in 1..=300 {
        step(&mut consensus, now, Input::Propose(vec![large_put(1, counter)]));
        let last = consensus.last_index();
        step(&mut consensus, now, response(3, APPEND_RESPONSE, last));
    }
    assert_eq!(consensus.last_index(), 2 + 64);
    // A slow load is not a stall.
    for _ in 0..50 {
        now = after(now, 100);
        let notice = Notice { has_loaded_values: true, ..notice.clone() };
        step(&mut consensus, now, Input::Applied(notice));
        step(&mut consensus, now, response(3, HEARTBEAT_RESPONSE, 0));
        step(&mut consensus, now, Input::Tick);
        assert!(!consensus.status().is_stalled);
    }
    let mut effects = Vec::new();
    for _ in 0..110 {
        now = after(now, 100);
        step(&mut consensus, now, response(3, HEARTBEAT_RESPONSE, 0));
        consensus.step(now, Input::Tick, &mut effects).expect("no halt");
    }
    assert!(consensus.status().is_stalled);
    assert!(effects.iter().any(|effect| matches!(effect,
        Effect::Send { member: 3, frame } if frame[0] == 1 && frame[9] == TIMEOUT_NOW)));
}

/// LAG-3
#[test]
fn a_leader_that_cannot_read_its_log_for_a_follower_hands_over() {
    let (mut consensus, mut now) = leading(3);
    step(&mut consensus, now, Input::Propose(vec![large_put(1, 1), large_put(1, 2)]));
    step(&mut consensus, now, response(3, APPEND_RESPONSE, 4));
    let notice = Notice { index: 4, term: 2, digests: vec![0; 3], ..Notice::default() };
    step(&mut consensus, now, Input::Applied(notice));
    step(&mut consensus, now, Input::Unreachable { member: 2 });
    let mut successors = Vec::new();
    for _ in 0..110 {
        now = after(now, 100);
        for from in [2, 3] {
            step(&mut consensus, now, response(from, HEARTBEAT_RESPONSE, 0));
        }
        let sent = frames(&mut consensus, now, Input::Tick).into_iter();
        let transfers = sent.filter(|(_, frame)| frame[0] == 1 && frame[9] == TIMEOUT_NOW);
        successors.extend(transfers.map(|(to, _)| to));
    }
    assert_eq!((successors, consensus.fetch_wait_ms()), (vec![3], 11_000));
    assert!(!consensus.status().is_stalled, "it still serves its clients");
    let (first, entries) = (3, None);
    step(&mut consensus, now, Input::Fetched { first, entries });
    assert_eq!(consensus.fetch_wait_ms(), 0);
}

#[test]
fn a_member_whose_term_is_not_synced_keeps_a_bounded_number_of_responses() {
    let (mut consensus, now) = (crate::common::consensus(3), Now::default());
    let mut effects = Vec::new();
    for _ in 0..100_000 {
        let stepped = consensus.step(now, response(2, HEARTBEAT, 0), &mut effects);
        stepped.expect("no halt");
    }
    let [Effect::Persist(persist)] = &effects[..] else {
        panic!("only the term is written: {} effects", effects.len());
    };
    let (ready, at) = (persist.ready, Vec::new());
    let stepped = consensus.step(now, Input::Persisted(Persisted { ready, at }), &mut effects);
    stepped.expect("no halt");
    assert_eq!(effects.len(), 1 + 4_096);
}

/// LAG-1
#[test]
fn a_follower_that_cannot_sync_a_new_term_is_stalled_after_an_election_timeout() {
    let (mut consensus, start) = (crate::common::consensus(3), Now::default());
    for tick in 1..=10 {
        assert!(!consensus.status().is_stalled, "before tick {tick}");
        for input in [response(2, HEARTBEAT, 0), Input::Tick] {
            let stepped = consensus.step(after(start, 100 * tick), input, &mut Vec::new());
            stepped.expect("no halt");
        }
    }
    assert!(consensus.status().is_stalled);
}

/// JOIN-4
#[test]
fn a_shrink_passes_over_a_successor_that_syncs_nothing() {
    let (mut consensus, mut now) = leading(3);
    let mut members = crate::common::genesis(3).members();
    for (member, name) in members.iter_mut().zip(["q-2", "q-0", "q-1"]) {
        member.name = name.into();
    }
    let notice = Notice {
        index: 2,
        term: 2,
        digests: vec![0],
        members: Some(members),
        size: Some(2),
        ..Notice::default()
    };
    step(&mut consensus, now, Input::Applied(notice));
    let mut successors = Vec::new();
    for _ in 0..50 {
        now = after(now, 100);
        let last = consensus.last_index();
        step(&mut consensus, now, response(2, HEARTBEAT_RESPONSE, 0));
        step(&mut consensus, now, response(3, APPEND_RESPONSE, last));
        let sent = frames(&mut consensus, now, Input::Tick).into_iter();
        let transfers = sent.filter(|(_, frame)| frame[0] == 1 && frame[9] == TIMEOUT_NOW);
        successors.extend(transfers.map(|(to, _)| to));
    }
    assert_eq!(successors[..2], [2, 3]);
}

/// JOIN-4
#[test]
fn a_shrink_waits_for_a_fresh_entry_also_without_the_strict_check() {
    let mut settings = crate::common::settings();
    settings.strict_reconfig = false;
    let consensus = crate::common::consensus_with(3, settings);
    let (mut consensus, now) = elected(after_timeout(consensus), 3);
    let notice = Notice { index: 2, term: 2, digests: vec![0], size: Some(1), ..Notice::default() };
    step(&mut consensus, now, Input::Applied(notice));
    let mut effects = Vec::new();
    let stepped = consensus.step(after(now, 100), Input::Tick, &mut effects);
    stepped.expect("no halt");
    let mut changes_members = Vec::new();
    for effect in effects {
        if let Effect::Persist(persist) = effect {
            let entries = persist.entries.iter();
            changes_members.extend(entries.map(|entry| Command::changes_members(&entry.data)));
        }
    }
    assert_eq!(changes_members, [false]);
}

#[test]
fn an_election_may_take_two_timeouts_after_the_loss_of_a_leader() {
    let (mut consensus, start) = (crate::common::consensus(3), Now::default());
    assert!(!consensus.status().is_electing, "it never had a leader");
    step(&mut consensus, start, response(2, HEARTBEAT, 0));
    step(&mut consensus, start, Input::Gone { member: 2 });
    for tick in 1..=20 {
        assert!(consensus.status().is_electing, "before tick {tick}");
        assert!(!consensus.status().has_lost_leader, "before tick {tick}");
        step(&mut consensus, after(start, 100 * tick), Input::Tick);
    }
    assert!(!consensus.status().is_electing);
    assert!(consensus.status().has_lost_leader);
}

/// Clients try another endpoint only after a prompt error (LEADERLESS-1).
#[test]
fn a_member_refuses_requests_after_a_request_timeout_without_a_leader() {
    let mut consensus = crate::common::consensus(3);
    // The time before the loss does not count, even without any ticks in it.
    let start = after(Now::default(), 60_000);
    step(&mut consensus, Now::default(), response(2, HEARTBEAT, 0));
    step(&mut consensus, start, Input::Gone { member: 2 });
    for tick in 1..=70 {
        assert!(!consensus.status().is_leaderless, "before tick {tick}");
        step(&mut consensus, after(start, 100 * tick), Input::Tick);
    }
    assert!(consensus.status().is_leaderless);

    let now = after(start, 7_000);
    let mut renewal = LeaseCall::new(LeaseQuery::Renew, &[7], Duration::from_secs(7));
    assert!(matches!(renewal.ask(&mut consensus, now), LeaseStep::NoLeader));

    step(&mut consensus, now, response(2, HEARTBEAT, 0));
    assert!(!consensus.status().is_leaderless);
}

#[test]
fn a_silent_leader_is_given_up_after_eleven_ticks_although_they_jitter() {
    let (mut consensus, start) = (crate::common::consensus(3), Now::default());
    step(&mut consensus, start, response(2, HEARTBEAT, 0));
    for tick in 1..=11 {
        assert_eq!(consensus.status().leader, Some(2), "before tick {tick}");
        step(&mut consensus, after(start, 100 * tick + tick % 2), Input::Tick);
    }
    assert_eq!(consensus.status().leader, None);
}

/// The entry carries the commit index to the other disks. Without it, a member might restart with
/// the old configuration, and need the vote of the removed member.
#[test]
fn a_leader_appends_an_entry_after_it_has_applied_a_removal() {
    let (mut consensus, now) = leading(2);
    let members = Some(crate::common::genesis(1).members());
    let notice = Notice { index: 2, term: 2, digests: vec![0], members, ..Notice::default() };
    step(&mut consensus, now, Input::Applied(notice));
    assert_eq!(consensus.last_index(), 3);
}

/// Otherwise a wrong state would not be detected in an idle cluster.
#[test]
fn a_member_reports_the_digest_of_a_loaded_state_before_it_applies_an_entry() {
    let mut consensus = crate::common::consensus(3);
    let now = Now::default();
    step(&mut consensus, now, response(2, HEARTBEAT, 0));
    let mut frame = vec![DIGEST_REQUEST_FRAME];
    frame.u64(1);
    let sent = frames(&mut consensus, now, Input::Peer { from: 2, frame: frame.into() });
    let mut expected = vec![DIGEST_FRAME];
    expected.u64(1);
    expected.u64(crate::common::genesis(3).state().digest());
    assert_eq!(sent, [(2, expected.into())]);
}

/// A peer that has just restarted is ready once it reaches the leader, and may connect later.
#[test]
fn a_stopping_member_waits_three_election_timeouts_for_silent_peers() {
    let mut consensus = crate::common::consensus(3);
    let mut now = Now::default();
    step(&mut consensus, now, Input::Stopping);
    for _ in 0..30 {
        assert!(!consensus.may_stop(), "it stops after {} ms", now.monotonic.0);
        now = after(now, 100);
        step(&mut consensus, now, Input::Tick);
    }
    assert!(consensus.may_stop());
}

/// A learner never campaigns, so it remembers a lost leader. The survivors would refuse a rescue.
#[test]
fn only_a_voter_reports_a_leader_to_other_servers() {
    for role in [Role::Voter, Role::Learner] {
        let mut members = crate::common::genesis(3).members();
        members[0].role = role;
        let state_machine = &StateMachine::genesis(members);
        let hard = HardState { term: 1, vote: 0, commit: 1 };
        let boot = Boot::after(state_machine, hard, crate::common::settings());
        let mut consensus = Consensus::new(boot).expect("it starts");
        let now = Now::default();
        step(&mut consensus, now, response(2, HEARTBEAT, 0));
        assert_eq!(consensus.status().leader, Some(2));

        let identity = Identity {
            version: quorate_log::FORMAT_VERSION,
            directory: DirectoryId([7; 16]),
            cluster: 9,
            member: 1,
            incarnation: 1,
        };
        let handshake = Handshake::new(&identity, 1, Vec::new(), 0);
        let view = MemberView { state_machine, consensus: &consensus, now };
        let status = member_status(&handshake, view, "m1".to_owned(), Vec::new(), None);
        let has_leader = matches!(status.standing, Standing::Member { has_leader: true, .. });
        assert_eq!(has_leader, role == Role::Voter);
    }
}
