//! How a command gets from a client into the leader's log, and how its failure is reported.

use bytes::Bytes;
use quorate_planted::{planted, test_assert};
use quorate_store::command::Operation::Tick;
use quorate_store::command::{Proposal, RequestId};
use quorate_store::{ClusterTime, Command};

use super::leadership::{Decision, internal_proposal};
use super::{Consensus, Effect, NotDone};
use crate::Halt;
use crate::clocks::Now;
use crate::frame::Frame;
use crate::raw_raft::Dropped;

/// Maximum bytes proposed at once; less than half of what may be uncommitted.
const BATCH_BYTES: usize = 16 << 20;
/// Maximum bytes of commands in one frame to the leader, unless a single one is longer.
const FORWARD_BYTES: usize = 1 << 20;
/// Maximum bytes of commands from other members that wait here; more are refused.
const FOREIGN_BYTES: usize = 64 << 20;

impl Consensus {
    /// Called when this member no longer leads. Drops the commands that it created itself
    /// (FORWARD-2), and refuses those that other members forwarded (FORWARD-1).
    pub(super) fn drop_on_step_down(&mut self, out: &mut Vec<Effect>) {
        let member = self.member;
        let newer = std::mem::take(&mut self.attempts.unsent);
        for proposal in self.leadership.take_pending() {
            let id = proposal.id();
            if id.member != member {
                self.refuse(id, NotDone::LeaderChanged, out);
            } else if id.counter > 0 {
                // A client's command that was never sent can go to the next leader.
                self.attempts.unsent.push_back(proposal);
            }
        }
        self.attempts.unsent.extend(newer);
    }

    /// Queues commands of this member's clients. Refuses those that not every member understands.
    pub(super) fn enqueue(&mut self, proposals: Vec<Proposal>, out: &mut Vec<Effect>) {
        for proposal in proposals {
            if self.formats.may_propose(&proposal, self.others()) {
                self.attempts.unsent.push_back(proposal);
            } else {
                self.refuse(proposal.id(), NotDone::NotUnderstood, out);
            }
        }
    }

    /// Reports that a command is not in the log to the member that sent it.
    fn refuse(&self, id: RequestId, reason: NotDone, out: &mut Vec<Effect>) {
        out.push(if id.member == self.member {
            reason.of(id.counter)
        } else {
            Frame::NotDone(id.incarnation, id.counter, reason).send_to(id.member)
        });
    }

    /// Handles a leader's refusal of a command of this member's clients.
    pub(super) fn receive_refusal(&mut self, counter: u64, reason: NotDone, out: &mut Vec<Effect>) {
        // RETRY-1: if the leader has changed, a later term follows, and then the retry.
        let mut is_final = reason != NotDone::LeaderChanged && self.attempts.refuse(counter);
        if planted!(TrustsLateRefusal) {
            is_final = true;
        }
        if is_final {
            out.push(reason.of(counter));
        }
    }

    pub(super) fn propose_pending(&mut self, now: Now, out: &mut Vec<Effect>) -> Result<(), Halt> {
        let may_send = self.attempts.may_send(self.raft.term());
        if !self.raft.is_leader() {
            if may_send {
                self.forward_unsent(out);
            }
            return Ok(());
        }
        if may_send {
            self.leadership.pending.append(&mut self.attempts.unsent);
        }
        // During a leader transfer, commands wait, so that the successor can catch up.
        while !self.leadership.pending.is_empty()
            && !self.raft.is_transferring()
            && !self.raft.is_throttled
            && !self.raft.is_backlogged()
        {
            // CONSENSUS-2: stamps never fall, even if the clock was set back to a leader's time.
            let time = self.clock.at(now.monotonic).max(self.leadership.last_stamp);
            let previous_conf_index = self.leadership.conf_index;
            let batch = self.take_batch(now, out);
            if batch.is_empty() {
                break;
            }
            if !self.append(time, batch)? {
                // The change was not logged, so it must not block itself.
                self.leadership.conf_index = previous_conf_index;
                break;
            }
        }
        Ok(())
    }

    /// Takes the next commands from the leader's queue, up to a membership change that must wait.
    /// Refuses the commands that fail their check.
    fn take_batch(&mut self, now: Now, out: &mut Vec<Effect>) -> Vec<Proposal> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(proposal) = self.leadership.pending.front() {
            bytes += proposal.len();
            if !batch.is_empty() && bytes > BATCH_BYTES {
                break;
            }
            if !self.formats.may_append(proposal, self.others()) {
                let id = self.leadership.drop_first();
                self.refuse(id, NotDone::NotUnderstood, out);
                continue;
            }
            if let Some((member, change)) = proposal.member_change() {
                // One change of the configuration at a time (RAFT-4).
                let mut must_wait =
                    !change.is_self_report() && self.leadership.is_change_in_flight(self.applied);
                if planted!(ConcurrentChanges) {
                    must_wait = false;
                }
                if must_wait {
                    break;
                }
                let is_internal = proposal.id().counter == 0;
                // The index that this command will have.
                let index = self.raft.last_index() + batch.len() as u64 + 1;
                match self.decide_change(now, member, &change, index, is_internal) {
                    Decision::Wait => break,
                    Decision::Probe => {
                        // The probe joins the batch in place of the change, which stays queued.
                        let probe = internal_proposal(self.member, now, &Tick);
                        self.leadership.pending.push_front(probe);
                    }
                    Decision::Refuse(reason) => {
                        let id = self.leadership.drop_first();
                        self.refuse(id, reason, out);
                        continue;
                    }
                    Decision::Append => self.leadership.conf_index = index,
                }
            }
            batch.extend(self.leadership.pending.pop_front());
        }
        batch
    }

    /// Returns whether the batch is in the log. If not, it waits at the front of the queue again.
    fn append(&mut self, time: ClusterTime, batch: Vec<Proposal>) -> Result<bool, Halt> {
        test_assert!(!self.raft.is_backlogged(), "RAFT-5: a backlogged log takes no entries");
        test_assert!(!self.raft.is_throttled, "DRIVER-5: a throttled leader appends nothing");

        // Stamping consumes the commands, so first collect what is needed once they are in the log.
        let mut foreign = 0;
        let mut leases = Vec::new();
        for (index, proposal) in (self.raft.last_index() + 1..).zip(&batch) {
            leases.extend(proposal.leases().iter().map(|id| (*id, index)));
            if !self.leadership.is_local(proposal) {
                foreign += proposal.len();
            }
        }
        let last_index = self.raft.last_index() + batch.len() as u64;
        let format = self.formats.for_batch(&batch);
        let proposals = batch.into_iter().map(|proposal| proposal.in_format(format));
        let entries: Vec<_> = proposals.map(|proposal| proposal.stamp(time)).collect();
        if let Err(Dropped) = self.raft.propose(entries.clone())? {
            // Too much is uncommitted. Put the commands back in their order; they are stamped
            // again.
            for entry in entries.iter().rev() {
                let proposal = Proposal::received(entry).expect("it was a proposal");
                self.leadership.pending.push_front(proposal);
            }
            return Ok(false);
        }
        assert!(
            self.raft.last_index() == last_index,
            "LEASECLOCK-2: the indexes of these entries were computed above"
        );
        if planted!(ExpiresDuringRenewal) {
            leases.clear();
        }
        for (id, index) in leases {
            // The lease must not expire while this entry is in flight: its revocation would also
            // end a lease that this entry renews, or a new one with the same id (promise P5).
            self.leases.note_in_flight(id, index);
        }
        assert!(time >= self.leadership.last_stamp, "CONSENSUS-2: stamps never decrease");
        self.leadership.last_stamp = time;
        self.leadership.foreign_bytes = self.leadership.foreign_bytes.saturating_sub(foreign);
        for entry in entries {
            let id = Command::id_of(&entry).expect("it was a proposal");
            // The leader's own commands have no client (FORWARD-2).
            if id.member == self.member && id.counter > 0 {
                (self.attempts).add(self.raft.term(), id.counter, entry);
            }
        }
        Ok(true)
    }

    /// Forwards the commands of a follower's clients to the leader, in order.
    fn forward_unsent(&mut self, out: &mut Vec<Effect>) {
        let term = self.raft.term();
        let leader = self.raft.leader();
        // Without a reachable leader, the commands wait here. A frame would be lost, and nobody
        // would know that before the next term.
        let Some(leader) = leader.filter(|id| self.is_reachable_peer(*id)) else {
            return;
        };
        while !self.attempts.unsent.is_empty() {
            let mut commands = Vec::new();
            let mut bytes = 0;
            while let Some(proposal) = self.attempts.unsent.front() {
                bytes += proposal.len();
                if !commands.is_empty() && bytes > FORWARD_BYTES {
                    break;
                }
                let proposal = self.attempts.unsent.pop_front().expect("just seen");
                let counter = proposal.id().counter;
                assert!(
                    counter > 0 && self.leadership.is_local(&proposal),
                    "FORWARD-2: only commands of this member's clients are forwarded"
                );
                let command = proposal.into_bytes();
                self.attempts.add(term, counter, command.clone());
                commands.push(command);
            }
            out.push(Frame::Forward(term, commands).send_to(leader));
        }
    }

    pub(super) fn receive_forwarded(
        &mut self,
        from: u64,
        term: u64,
        commands: &[Bytes],
        out: &mut Vec<Effect>,
    ) {
        for command in commands {
            let Ok(proposal) = Proposal::received(command) else {
                continue;
            };
            let id = proposal.id();
            // A member forwards only its own clients' commands (FORWARD-2).
            if id.member != from || id.counter == 0 {
                continue;
            }
            // FORWARD-1: the sender may already have sent the command again,
            // so it must not enter the log in a later term.
            let mut is_old = term != self.raft.term();
            if planted!(AcceptsOldForwards) {
                is_old = false;
            }
            if !self.raft.is_leader() || is_old {
                self.refuse(id, NotDone::LeaderChanged, out);
            } else if self.leadership.foreign_bytes + proposal.len() > FOREIGN_BYTES {
                self.refuse(id, NotDone::TooMany, out);
            } else {
                self.leadership.foreign_bytes += proposal.len();
                self.leadership.pending.push_back(proposal);
            }
        }
    }
}
