//! Linearizable reads: one round at a time, shared by all reads that wait.

use std::collections::VecDeque;

use quorate_planted::planted;

use super::Consensus;
use crate::effect::Effect;
use crate::effect::ReadId;
use crate::frame::Frame;

/// Linearizable reads in flight.
#[derive(Default)]
pub(super) struct Reads {
    /// The last waiting read of this member's clients; it covers all earlier ones.
    pub(super) own: Option<ReadId>,
    /// Members that ask for a read index, and their round numbers.
    pub(super) foreign: Vec<(u64, u64)>,
    /// The round in flight: through Raft if this member leads, else through the leader.
    pub(super) out: Option<Round>,
    pub(super) last: u64,
    /// Confirmed reads whose index is not applied yet.
    pub(super) confirmed: VecDeque<(u64, ReadId)>,
    /// A replica wants a round even if no read waits (REPLICA-1).
    pub(super) is_probe_due: bool,
    /// The index of the leader's last response, until a replica has compared it with its own.
    pub(super) newest_index: Option<u64>,
}

impl Reads {
    pub(super) fn confirm(&mut self, own: Option<ReadId>, index: u64) {
        let before = self.confirmed.back().map(|(_, last)| *last);
        assert!(
            own.is_none() || own > before,
            "the answer to a read covers all earlier ones"
        );
        self.confirmed.extend(own.map(|last| (index, last)));
    }

    /// The last read of this member's clients that is not answered yet.
    pub(super) fn last_own(&self) -> Option<ReadId> {
        let out = self.out.as_ref().and_then(|round| round.own);
        let confirmed = self.confirmed.back().map(|(_, last)| *last);
        self.own.or(out).or(confirmed)
    }
}

pub(super) struct Round {
    pub(super) number: u64,
    pub(super) leader: u64,
    pub(super) own: Option<ReadId>,
    pub(super) foreign: Vec<(u64, u64)>,
}

impl Consensus {
    /// Repeats a follower's request to the leader: it may have been lost.
    pub(super) fn repeat_read_request(&mut self, out: &mut Vec<Effect>) {
        if let Some(round) = &self.reads.out
            && round.leader != self.member
        {
            out.push(Frame::ReadIndexRequest(round.number).send_to(round.leader));
        }
    }

    /// Starts a read round if reads wait and none is in flight.
    pub(super) fn start_round(&mut self, out: &mut Vec<Effect>) {
        let reads = &mut self.reads;
        // A read that arrives during a round waits for the next one: the index of the running round
        // may be older than a write that the client has seen (CONSENSUS-3).
        let has_reads = reads.own.is_some() || !reads.foreign.is_empty() || reads.is_probe_due;
        if reads.out.is_some() || !has_reads && self.unconfirmed.is_none() {
            return;
        }
        let Some(leader) = self.raft.leader() else {
            return;
        };
        let leads = leader == self.member;
        // Always false without a planted bug.
        let skips_confirmation = leads
            && match self.raft.knows_commit() {
                true => planted!(ReadsUnconfirmed),
                false => planted!(ReadsBeforeCommit),
            };
        // A new leader knows the commit index only after it has committed an entry of its own term.
        if leads && !self.raft.knows_commit() && !skips_confirmation || !leads && !has_reads {
            return;
        }
        reads.is_probe_due = false;
        reads.last += 1;
        let number = reads.last;
        reads.out = Some(Round {
            number,
            leader,
            own: reads.own.take(),
            foreign: std::mem::take(&mut reads.foreign),
        });
        if skips_confirmation {
            self.confirmed(number, self.raft.committed(), out);
        } else if leads {
            // The library confirms the leadership with a round of heartbeats.
            self.raft.read_index(number);
        } else {
            out.push(Frame::ReadIndexRequest(number).send_to(leader));
        }
    }

    pub(super) fn confirmed(&mut self, number: u64, index: u64, out: &mut Vec<Effect>) {
        assert!(
            index <= self.raft.committed(),
            "CONSENSUS-3: the index of a read is committed"
        );
        // Only a round that began after the suspension proves that this member still leads.
        if self.unconfirmed.is_some_and(|from| number >= from) {
            self.unconfirmed = None;
        }
        // An abandoned round may still be confirmed.
        let Some(round) = self.reads.out.take_if(|round| round.number == number) else {
            return;
        };
        self.reads.confirm(round.own, index);
        for (member, number) in round.foreign {
            out.push(Frame::ReadIndexResponse(number, index).send_to(member));
        }
    }

    /// Applies the entries that reads wait for, although this member is still writing them
    /// (CONSENSUS-4).
    pub(super) fn apply_for_reads(&mut self, out: &mut Vec<Effect>) {
        let index = self.reads.confirmed.back().map(|(index, _)| *index);
        let may = !self.awaits_sync && self.quarantine.is_none();
        if let Some(index) = index.filter(|index| may && *index > self.applied) {
            let entries = self.raft.unsynced_up_to(index);
            self.apply(entries, out);
        }
    }

    /// Answers the reads whose index is applied, unless the state may be wrong.
    pub(super) fn release_reads(&mut self, out: &mut Vec<Effect>) {
        while self.quarantine.is_none()
            && let Some((index, last)) = self.reads.confirmed.front().copied()
            && (index <= self.applied || planted!(ReadsBeforeApply))
        {
            self.reads.confirmed.pop_front();
            out.push(Effect::ReadReady { last });
        }
    }
}
