//! Linearizable reads: all that wait share a round, which confirms the leader's commit index.
//!
//! READS-1: a follower asks only the leader of its current term. So its request shows that it had
//!     not voted in a later term when its reads began.
//! READS-2: if that follower and the leader are a majority of the voters, the request needs no
//!     round of heartbeats. It confirms nothing but the follower's own round.
//!
//! Source: docs/decisions/022-failover.md.

use std::collections::{BTreeMap, VecDeque};

use quorate_planted::{planted, test_assert};

use super::Consensus;
use crate::clocks::{Monotonic, Now};
use crate::effect::Effect;
use crate::effect::ReadId;
use crate::frame::Frame;
use crate::progress::quorum;

/// If rounds take less than this, in milliseconds, only one is in flight: more would cost CPU time.
const SLOW_ROUND_MS: u64 = 10;
/// Slow rounds that start without a pause. Further ones are this fraction of a round apart.
const BURST_ROUNDS: usize = 8;
/// Rounds in flight, at most.
const MAX_ROUNDS: usize = 32;

/// Linearizable reads in flight.
#[derive(Default)]
pub(super) struct Reads {
    /// The last waiting read of this member's clients; it covers all earlier ones.
    pub(super) local: Option<ReadId>,
    /// Members that ask for a read index, and their newest round numbers.
    foreign: BTreeMap<u64, u64>,
    /// The rounds in flight, oldest first: through Raft if `leader` is this member.
    rounds: VecDeque<Round>,
    leader: u64,
    /// How long a round takes, in milliseconds. It falls at once, but rises slowly.
    round_ms: Option<u64>,
    pub(super) last: u64,
    /// Confirmed reads whose index is not applied yet.
    confirmed: VecDeque<(u64, ReadId)>,
    /// A replica wants a round even if no read waits (REPLICA-1).
    pub(super) is_probe_due: bool,
    /// The index of the leader's last response, until a replica has compared it with its own.
    pub(super) newest_index: Option<u64>,
}

struct Round {
    number: u64,
    began: Monotonic,
    local: Option<ReadId>,
    foreign: BTreeMap<u64, u64>,
}

impl Reads {
    /// Without any reads. The first round gets the number after `last`.
    pub(super) fn after(last: u64) -> Self {
        Self { last, ..Self::default() }
    }

    /// The last read of this member's clients that is not answered yet.
    pub(super) fn last_local(&self) -> Option<ReadId> {
        let confirmed = self.confirmed.back().map(|(_, last)| *last);
        self.local.or(self.last_in_flight()).or(confirmed)
    }

    fn last_in_flight(&self) -> Option<ReadId> {
        self.rounds.iter().rev().find_map(|round| round.local)
    }

    /// The index that the newest confirmed read waits for.
    pub(super) fn awaited_index(&self) -> Option<u64> {
        self.confirmed.back().map(|(index, _)| *index)
    }

    /// Abandons the rounds if the leader has changed (READS-1); 0 for none.
    pub(super) fn note_leader(&mut self, leader: u64) {
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.local = self.local.or(self.last_in_flight());
            self.rounds.clear();
            // The followers repeat their requests to the next leader.
            self.foreign.clear();
        }
    }

    /// `member` is this member's id, and `leader` that of its current leader.
    pub(super) fn check_invariants(&self, member: u64, leader: Option<u64>) {
        test_assert!(self.leader == leader.unwrap_or(0), "READS-1: each change of leader is noted");
        test_assert!(self.rounds.is_empty() || leader.is_some(), "READS-1: a round has a leader");
        test_assert!(
            self.foreign.is_empty() || leader == Some(member),
            "CONSENSUS-3: only the leader keeps the requests of other members"
        );
        test_assert!(
            self.rounds.back().is_none_or(|round| round.number == self.last),
            "CONSENSUS-3: a new round gets a number that no earlier one had"
        );
    }

    fn has_room(&self, now: Monotonic) -> bool {
        let Some(newest) = self.rounds.back() else {
            return true;
        };
        let round_ms = self.round_ms.unwrap_or(0);
        if round_ms < SLOW_ROUND_MS {
            return false;
        }
        let is_apart = now.0 >= newest.began.0 + round_ms / BURST_ROUNDS as u64;
        let count = self.rounds.len();
        count < BURST_ROUNDS || count < MAX_ROUNDS && is_apart
    }

    /// Moves all waiting reads into a new round, and returns its number.
    fn begin_round(&mut self, now: Monotonic) -> u64 {
        test_assert!(self.rounds.len() < MAX_ROUNDS, "the rounds in flight are bounded");
        self.is_probe_due = false;
        self.last += 1;
        self.rounds.push_back(Round {
            number: self.last,
            began: now,
            local: self.local.take(),
            foreign: std::mem::take(&mut self.foreign),
        });
        self.last
    }

    /// Ends the rounds up to `number`: an index that is confirmed for one holds for earlier ones.
    fn confirm(&mut self, now: Monotonic, number: u64, index: u64, out: &mut Vec<Effect>) {
        while let Some(round) = self.rounds.pop_front_if(|round| round.number <= number) {
            let took_ms = now.0.saturating_sub(round.began.0);
            let max_ms = self.round_ms.map_or(took_ms, |before| before + before / 4 + 1);
            self.round_ms = Some(took_ms.min(max_ms));
            let before = self.confirmed.back().map(|(_, last)| *last);
            assert!(
                round.local.is_none() || round.local > before,
                "the response to a read covers all earlier ones"
            );
            self.confirmed.extend(round.local.map(|last| (index, last)));
            for (member, number) in round.foreign {
                out.push(Frame::ReadIndexResponse(number, index).send_to(member));
            }
        }
    }

    /// Takes a leader's response. One to an abandoned round, or from another member, is ignored.
    pub(super) fn receive_response(&mut self, now: Now, from: u64, number: u64, index: u64) {
        if from == self.leader && self.rounds.iter().any(|round| round.number == number) {
            self.confirm(now.monotonic, number, index, &mut Vec::new());
            self.newest_index = Some(index);
        }
    }
}

impl Consensus {
    /// Repeats a follower's newest request to the leader: it may have been lost.
    pub(super) fn repeat_read_request(&mut self, out: &mut Vec<Effect>) {
        let leader = self.reads.leader;
        // A follower asks only the leader of its current term (READS-1).
        if let Some(round) = self.reads.rounds.back()
            && leader != self.member
            && self.raft.leader() == Some(leader)
        {
            out.push(Frame::ReadIndexRequest(round.number).send_to(leader));
        }
    }

    /// Handles another member's request for a read index. Valid only on the leader.
    pub(super) fn receive_read_request(
        &mut self,
        now: Now,
        from: u64,
        number: u64,
        out: &mut Vec<Effect>,
    ) {
        test_assert!(self.raft.is_leader(), "CONSENSUS-3: only the leader confirms a read index");
        let mut is_voter = self.voters().any(|id| id == from);
        if planted!(LearnerConfirmsRead) {
            is_voter = true;
        }
        let mut two_are_majority = quorum(self.voters().count()) <= 2;
        if planted!(TwoOfFiveConfirmRead) {
            two_are_majority = true;
        }
        // If the follower and the leader are a majority, no heartbeats are needed (READS-2).
        let mut is_confirmed = is_voter && two_are_majority && self.raft.knows_commit();
        if planted!(ReadsBeforeCommit) {
            is_confirmed = is_voter && two_are_majority;
        }
        if is_confirmed {
            out.push(Frame::ReadIndexResponse(number, self.raft.committed()).send_to(from));
            if planted!(RequestConfirmsLeadersReads) {
                self.confirmed(now, self.reads.last, self.raft.committed(), out);
            }
        } else {
            // The index must be confirmed after this request arrived, so it joins the next round.
            self.reads.foreign.insert(from, number);
        }
    }

    /// Starts a read round if reads wait and there is room for one.
    pub(super) fn start_round(&mut self, now: Now, out: &mut Vec<Effect>) {
        let reads = &self.reads;
        // A read that arrives during a round waits for the next one: the index of the running round
        // may be older than a write that the client has seen (CONSENSUS-3).
        let is_idle = reads.rounds.is_empty();
        let has_reads =
            reads.local.is_some() || !reads.foreign.is_empty() || reads.is_probe_due && is_idle;
        let must_confirm = self.leadership.unconfirmed.is_some() && is_idle;
        if !has_reads && !must_confirm {
            return;
        }
        if !reads.has_room(now.monotonic) {
            return;
        }
        let Some(leader) = self.raft.leader() else {
            return;
        };
        assert_eq!(leader, reads.leader, "READS-1: a round goes to the current leader");
        let leads = leader == self.member;
        if planted!(ReadsUnconfirmed) && leads && self.raft.knows_commit() {
            let number = self.reads.begin_round(now.monotonic);
            return self.confirmed(now, number, self.raft.committed(), out);
        }
        if planted!(ReadsBeforeCommit) && leads && !self.raft.knows_commit() {
            let number = self.reads.begin_round(now.monotonic);
            return self.confirmed(now, number, self.raft.committed(), out);
        }
        // A new leader knows the commit index only after it has committed an entry of its own term.
        if leads && !self.raft.knows_commit() {
            return;
        }
        let number = self.reads.begin_round(now.monotonic);
        if leads {
            // The library confirms the leadership with a round of heartbeats.
            self.raft.read_index(number);
        } else {
            out.push(Frame::ReadIndexRequest(number).send_to(leader));
        }
    }

    /// Takes a round that the library has confirmed, and its index.
    pub(super) fn confirmed(&mut self, now: Now, number: u64, index: u64, out: &mut Vec<Effect>) {
        assert!(index <= self.raft.committed(), "CONSENSUS-3: the index of a read is committed");
        self.leadership.note_confirmed(number);
        // An abandoned round may still be confirmed. All rounds in flight are newer then.
        self.reads.confirm(now.monotonic, number, index, out);
    }

    /// Answers the reads whose index is applied, unless the state may be wrong.
    pub(super) fn release_reads(&mut self, out: &mut Vec<Effect>) {
        if self.repair.quarantine.is_some() {
            return;
        }
        let mut applied = self.applied;
        if planted!(ReadsBeforeApply) {
            applied = u64::MAX;
        }
        while let Some((index, last)) = self.reads.confirmed.front().copied()
            && index <= applied
        {
            self.reads.confirmed.pop_front();
            out.push(Effect::ReadReady { last });
        }
    }
}
