//! Forged messages: anyone who reaches an open peer port can send them, and the Raft library trusts
//! every number.

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::transfer::Receiving;
use quorate_member::{Consensus, Effect, Input, Monotonic, Now, Persist, Persisted};
use quorate_store::codec::Write as _;
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, UnixMs};

/// An id that no member has.
pub(crate) const UNKNOWN: u64 = 99;

const HEARTBEAT: u8 = 3;
const APPEND: u8 = 1;
const PRE_VOTE: u8 = 7;

/// A message as `frame` and `raw_raft::codec` write it: `entry` follows the entry `after`.
struct Message<'a> {
    kind: u8,
    time: u64,
    term: u64,
    /// Index and term.
    after: (u64, u64),
    commit: u64,
    entry: Option<&'a [u8]>,
}

impl Message<'_> {
    fn encode(&self) -> Bytes {
        let mut frame = Vec::new();
        frame.u8(1);
        frame.u64(self.time);
        frame.u8(self.kind);
        let (index, index_term) = self.after;
        let last_index = index.saturating_add(self.entry.iter().len() as u64).max(1);
        for number in [self.term, index_term, index, self.commit, last_index] {
            frame.varint(number);
        }
        frame.bool(false);
        frame.varint(0);
        frame.bytes(b"");
        frame.varint(self.entry.iter().len() as u64);
        if let Some(data) = self.entry {
            frame.varint(self.term);
            frame.bytes(data);
        }
        frame.into()
    }
}

fn heartbeat(time: u64, term: u64, commit: u64) -> Bytes {
    let message = Message { kind: HEARTBEAT, time, term, after: (0, 0), commit, entry: None };
    message.encode()
}

/// An entry of this term, after an entry of that index and term.
pub(crate) fn append(term: u64, after: (u64, u64), entry: &[u8]) -> Bytes {
    let message = Message { kind: APPEND, time: 0, term, after, commit: 1, entry: Some(entry) };
    message.encode()
}

fn command(time: u64) -> Bytes {
    let id = RequestId { member: UNKNOWN, incarnation: 1, counter: 1 };
    Proposal::new(id, UnixMs(0), &Operation::Tick).stamp(ClusterTime(time))
}

#[test]
fn forged_numbers_reach_neither_raft_nor_the_disk() {
    let now = Now { monotonic: Monotonic(1), ..Now::default() };
    let mut consensus = crate::common::consensus(3);
    let mut receive = |frame| {
        let mut effects = Vec::new();
        let from = UNKNOWN;
        let stepped = consensus.step(now, Input::Peer { from, frame }, &mut effects);
        stepped.expect("nobody stops a member by a message");
        let persists = |effect: &Effect| matches!(effect, Effect::Persist { .. });
        (consensus.status().term, effects.iter().any(persists))
    };
    for (time, term, commit) in [
        (0, u64::MAX - 1, 0),
        (0, (1 << 62) - 1, 0),
        (0, 2, u64::MAX),
        (0, 2, 1_000),
        (u64::MAX, 2, 0),
    ] {
        let result = receive(heartbeat(time, term, commit));
        assert_eq!(result, (1, false), "time {time}, term {term}, commit {commit}");
    }
    // After many elections, a member may lead that was offline while this one was added.
    assert_eq!(receive(heartbeat(0, 1_000_000, 1)), (1_000_000, true));
}

#[test]
fn message_with_an_implausibly_high_term_is_ignored() {
    let mut consensus = crate::common::consensus(3);
    for (term, expected) in [((1 << 62) - 1, 1), (1_000_000, 1_000_000)] {
        let (from, frame) = (2, heartbeat(0, term, 1));
        let stepped = consensus.step(Now::default(), Input::Peer { from, frame }, &mut Vec::new());
        stepped.expect("nobody stops a member by a message");
        assert_eq!(consensus.status().term, expected, "term {term}");
    }
}

#[test]
fn entries_that_no_member_could_apply_do_not_reach_the_log() {
    let mut newer = command(5).to_vec();
    newer[0] = u8::MAX;
    let receive = |consensus: &mut Consensus, frame| {
        let mut effects = Vec::new();
        let from = UNKNOWN;
        let stepped = consensus.step(Now::default(), Input::Peer { from, frame }, &mut effects);
        stepped.expect("nobody stops a member by a message");
        (consensus.last_index(), consensus.status().term)
    };
    for (what, after, entry) in [
        ("no command", (1, 1), &b"garbage"[..]),
        ("a later format", (1, 1), &newer),
        ("a time in a thousand years", (1, 1), &command(1 << 45)),
        ("behind a gap", (100, 0), &command(5)),
    ] {
        let result = receive(&mut crate::common::consensus(3), append(2, after, entry));
        assert_eq!(result, (1, 1), "{what}");
    }
    let mut consensus = crate::common::consensus(3);
    assert_eq!(receive(&mut consensus, append(2, (1, 1), &command(5))), (2, 2));
    let stepped_back = append(3, (2, 2), &command(4));
    assert_eq!(receive(&mut consensus, stepped_back), (2, 2));
    // A leader with a different log gets an answer, whatever it stamped.
    let elsewhere = append(3, (2, 1), &command(4));
    assert_eq!(receive(&mut consensus, elsewhere), (2, 3));
}

#[test]
fn unknown_leader_does_not_advance_the_cluster_time() {
    let mut consensus = crate::common::consensus(3);
    let (from, frame) = (UNKNOWN, heartbeat(1 << 35, 2, 1));
    let stepped = consensus.step(Now::default(), Input::Peer { from, frame }, &mut Vec::new());
    stepped.expect("nobody stops a member by a message");
    assert_eq!(consensus.status().leader, Some(UNKNOWN));
    assert_eq!(consensus.time(Now::default()), ClusterTime::default());
}

/// A clock that is ahead of the leader's would end leases early (P5).
#[test]
fn delayed_message_of_an_earlier_term_does_not_set_the_clock() {
    let mut consensus = crate::common::consensus(3);
    let now = Now { monotonic: Monotonic(5_000), ..Now::default() };
    // A request for a pre-vote carries the next term.
    for (kind, time, term) in
        [(HEARTBEAT, 3_000, 3), (HEARTBEAT, 1_000, 2), (HEARTBEAT, 9_000, 2), (PRE_VOTE, 9_000, 3)]
    {
        let message = Message { kind, time, term, after: (0, 0), commit: 1, entry: None };
        let input = Input::Peer { from: 2, frame: message.encode() };
        consensus.step(now, input, &mut Vec::new()).expect("valid input");
        assert_eq!(consensus.time(now), ClusterTime(3_000), "time {time}, term {term}");
    }
}

#[test]
fn an_append_that_only_commits_is_answered_only_if_it_is_repeated() {
    let mut consensus = crate::common::consensus(3);
    let mut step = |input| {
        let mut effects = Vec::new();
        consensus.step(Now::default(), input, &mut effects).expect("valid input");
        effects
    };
    let (from, frame) = (2, append(2, (1, 1), &command(5)));
    for effect in step(Input::Peer { from, frame }) {
        if let Effect::Persist(Persist { ready, .. }) = effect {
            let at = vec![(2, EntryAt::default())];
            step(Input::Persisted(Persisted { ready, at }));
        }
    }
    let commit = Message { kind: APPEND, time: 0, term: 2, after: (2, 2), commit: 2, entry: None };
    let responses = [(); 2].map(|()| {
        let effects = step(Input::Peer { from, frame: commit.encode() });
        effects.iter().filter(|effect| matches!(effect, Effect::Send { .. })).count()
    });
    assert_eq!(responses, [0, 1]);
}

// TRANSFER-1.
#[test]
fn received_state_with_too_high_an_index_or_term_is_refused() {
    for (index, term, is_good) in [(5, 2, true), (u64::MAX, 2, false), (5, 1 << 62, false)] {
        let mut head = vec![1];
        head.u64(index);
        head.u64(term);
        head.bytes(b"");
        let begun = Receiving::begin(head.into());
        assert_eq!(begun.is_ok(), is_good, "index {index}, term {term}");
    }
}

#[test]
fn extreme_numbers_in_any_frame_cause_no_panic() {
    const EXTREMES: [u64; 6] = [0, 1, (1 << 62) - 1, (1 << 63) - 1, 1 << 63, u64::MAX];
    let pairs = EXTREMES.map(|one| EXTREMES.map(|other| (one, other)));
    for &(one, other) in pairs.as_flattened() {
        let mut frames = vec![
            heartbeat(one, 2, other),
            heartbeat(0, one, other),
            append(2, (one, other), &command(0)),
            append(2, (1, 1), &command(one)),
        ];
        for kind in 2..=12 {
            let frame =
                Bytes::from([&[kind][..], &one.to_le_bytes(), &other.to_le_bytes()].concat());
            frames.extend([frame.slice(..9), frame]);
        }
        for frame in frames {
            let (mut consensus, mut now) = (crate::common::consensus(3), Now::default());
            for frame in [heartbeat(0, 2, 1), frame, heartbeat(0, 2, 1)] {
                now.monotonic.0 += 100;
                let inputs = [Input::Peer { from: 2, frame }, Input::Tick];
                // A member may stop with an error if its leader contradicts its log.
                let step = |input| consensus.step(now, input, &mut Vec::new());
                if inputs.into_iter().try_for_each(step).is_err() {
                    break;
                }
            }
        }
    }
}
