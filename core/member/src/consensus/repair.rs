//! A member whose state or log cannot be trusted: what it must not do, and how it gets a new state.
//!
//! REPAIR-1: Its state reaches no client or peer, and it leads only until another member has its
//!     log. The owner enforces the first part, with [`Consensus::quarantine`].
//! REPAIR-2: If its log can be applied, it still votes and acknowledges. If not, it does neither
//!     until it has installed a state at least as new as its last entry, by term and index: such a
//!     state has every entry that it may have helped to commit. If its last entry is unknown, that
//!     of the leader of its term takes its place, because a leader never shortens its log.
//! REPAIR-3: A leader sends its state to such a member only if a majority of voters had the same
//!     state at the last comparison in its term: a wrong state must not spread.
//! REPAIR-4: A leader does not send its state to members that are only behind while at least as
//!     many voters share another state as have its own. If more do, it transfers leadership to one
//!     of them. Before the first comparison of its term, it does send its state: otherwise, with
//!     one of three members wrong and one behind, there would never be a majority.
//! REPAIR-5: A log that cannot be applied is replaced only if a leader has shown that it has the
//!     last entry that can be read, or else after its files were kept. They may have the only copy
//!     of a write.

use std::collections::BTreeSet;

use quorate_planted::{planted, test_assert};

use super::{Consensus, Effect, Input};
use crate::Halt;
use crate::agreement::{Agreement, Comparison};
use crate::boot::Boot;
use crate::boot::Settings;
use crate::clocks::Now;
use crate::frame::Frame;
use crate::quarantine::{Quarantine, ReadableEntry, StateUse};
use crate::raw_raft::TransferReason;
use crate::state_machine::StateMachine;

/// A leader hands over for a member that is at most this many terms ahead. A term grows only after
/// a successful pre-vote, so a larger gap needs an operator.
const MAX_UNHEARD_TERMS: u64 = 3;

/// Whether this member's state can be trusted, and who gets it.
pub(super) struct RepairState {
    pub(super) quarantine: Option<Quarantine>,
    pub(super) agreement: Agreement,
    /// When the next comparison is due or, in a quarantine, the next request for a state.
    next_comparison: u64,
    /// Term in which a majority of voters had this leader's state at the last comparison, else 0.
    verified_term: u64,
    /// At the last comparison, at least as many voters shared another state as had this leader's
    /// (REPAIR-4).
    is_contested: bool,
    /// Members that were denied the state since the last comparison.
    pub(super) refused: BTreeSet<u64>,
    /// Members that asked for the state and are being sent it.
    pub(super) sending: BTreeSet<u64>,
    /// The corrupt log is not the only copy of its entries (REPAIR-5).
    has_copy: bool,
}

impl RepairState {
    pub(super) fn new(boot: &Boot) -> Self {
        let mut quarantine = boot.quarantine;
        if planted!(NeverQuarantined) {
            quarantine = None;
        }
        Self {
            quarantine,
            agreement: Agreement::starting_at(boot.applied, boot.digest),
            next_comparison: 0,
            verified_term: 0,
            is_contested: false,
            refused: BTreeSet::new(),
            sending: BTreeSet::new(),
            has_copy: false,
        }
    }

    /// Takes the digests up to a newly applied entry. Ends the quarantine once everything that was
    /// applied before is applied again.
    pub(super) fn applied(&mut self, index: u64, digests: &[u64]) {
        self.agreement.applied(index, digests);
        self.quarantine
            .take_if(|reason| matches!(reason, Quarantine::Rebuilt { until } if *until <= index));
    }

    /// Whether this leader must not send its state to members that are only behind (REPAIR-1,
    /// REPAIR-4).
    pub(super) fn withholds_state(&self) -> bool {
        if planted!(SendsDivergedState) {
            return false;
        }
        self.is_contested || self.quarantine.is_some()
    }

    pub(super) fn send_digest(&mut self, out: &mut Vec<Effect>) {
        // A member that knows that its state is wrong does not take part.
        if self.quarantine.is_none()
            && let Some((member, index, digest)) = self.agreement.take_response()
        {
            out.push(Frame::Digest(index, digest).send_to(member));
        }
    }

    fn enter_quarantine(&mut self, reason: Quarantine) {
        self.quarantine = Some(reason);
        // The timer of comparisons also paces the requests for a state. Send the first one now.
        self.next_comparison = 0;
    }

    /// The request for a new state, if this member needs one and the request is due.
    fn take_state_request(&mut self, now: Now, interval_ms: u64) -> Option<Frame> {
        let (term, index) = match self.quarantine? {
            // The log is intact, so any state is new enough.
            Quarantine::Differs { .. } => (0, 0),
            Quarantine::Lost { term, index, .. } => (term, index),
            Quarantine::Rebuilt { .. } => return None,
        };
        self.restart_timer_if_due(now, interval_ms).then_some(Frame::StateRequest(term, index))
    }

    /// Returns whether the timer was due.
    fn restart_timer_if_due(&mut self, now: Now, interval_ms: u64) -> bool {
        let is_due = now.monotonic.0 >= self.next_comparison;
        if is_due {
            self.next_comparison = now.monotonic.0 + interval_ms;
        }
        is_due
    }

    fn cancel_comparison(&mut self) {
        self.agreement.cancel();
        self.is_contested = false;
        self.refused.clear();
    }

    /// Takes the result of a comparison in `term`. `is_differing` refers to this member's state.
    fn note_comparison(&mut self, result: &Comparison, is_differing: bool, term: u64) {
        self.verified_term = match result.majority {
            Some(_) if !is_differing => term,
            _ => 0,
        };
        self.is_contested = !result.rival_group.is_empty();
        test_assert!(
            self.verified_term == 0 || !self.is_contested,
            "REPAIR-3, REPAIR-4: a state that a majority shares has no rival"
        );
        self.refused.clear();
    }
}

impl Consensus {
    /// Why this member's state must not be shown to clients, if so (REPAIR-1).
    pub fn quarantine(&self) -> Option<Quarantine> {
        self.repair.quarantine
    }

    /// Whether the files must be kept before a received state replaces them (REPAIR-5).
    pub fn must_keep_files(&self) -> bool {
        matches!(self.repair.quarantine, Some(Quarantine::Lost { .. })) && !self.repair.has_copy
    }

    /// Notes that they were kept.
    pub(crate) fn note_files_kept(&mut self) {
        self.repair.has_copy = true;
    }

    /// How a received state that ends with this entry can be used.
    pub fn use_of(&self, index: u64, term: u64) -> StateUse {
        match self.repair.quarantine {
            // An older state may lack entries that this member helped to commit (REPAIR-2).
            Some(Quarantine::Lost { term: last_term, index: last_index, .. })
                if (term, index) < (last_term, last_index) =>
            {
                StateUse::None
            }
            // In one timeline, a state that is as new as the last entry has all committed ones.
            Some(Quarantine::Lost { .. }) if index < self.raft.committed() => StateUse::Fork,
            Some(Quarantine::Lost { .. }) => StateUse::StateAndLog,
            // The state is ahead of this log, or the log has another entry at its index.
            _ if !self.raft.has_entry(index, term) => StateUse::StateAndLog,
            // The log is fine, and the entries after the state are still in memory to be applied
            // again.
            Some(Quarantine::Differs { .. }) if self.raft.keeps_entries_after(index) => {
                StateUse::StateOnly
            }
            Some(_) | None => StateUse::None,
        }
    }

    /// Restarts from a received state, within the same process. Waiting commands are dropped.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn install(
        &mut self,
        state_machine: &StateMachine,
        settings: Settings,
    ) -> Result<(), Halt> {
        let (index, term) = state_machine.applied();
        let mut boot = Boot::after(state_machine, self.raft.hard(), settings);
        if self.use_of(index, term) == StateUse::StateOnly {
            for (entry, at) in self.raft.entries_after(index) {
                boot.storage.recover(entry, at);
            }
            // Clients may have read up to here. An older state must stay hidden from them (promise
            // P2).
            let until = self.applied;
            boot.quarantine = (until > index).then_some(Quarantine::Rebuilt { until });
        }
        let mut restarted = Self::new(boot)?;
        // Late responses to earlier rounds must not match (CONSENSUS-3).
        restarted.reads.last = self.reads.last;
        // Waiting reads start again with a new round.
        restarted.reads.local = self.reads.last_local();
        // The owner reports only changes of connections, so the new instance must inherit them.
        restarted.last_contact = std::mem::take(&mut self.last_contact);
        restarted.down = std::mem::take(&mut self.down);
        restarted.formats.peers = std::mem::take(&mut self.formats.peers);
        restarted.memory = std::mem::take(&mut self.memory);
        restarted.checks = std::mem::take(&mut self.checks);
        restarted.stop = self.stop.take();
        if planted!(RetriesAfterInstall) {
            restarted.attempts = std::mem::take(&mut self.attempts);
        }
        restarted.raft.priorities = std::mem::take(&mut self.raft.priorities);
        restarted.raft.is_throttled = self.raft.is_throttled;
        // Messages that are older than the received state may still arrive.
        restarted.raft.history = self.raft.history;
        *self = restarted;
        Ok(())
    }

    /// Puts this member into quarantine (REPAIR-1).
    fn enter_quarantine(&mut self, reason: Quarantine, differing: &[u64]) {
        if planted!(NeverQuarantined) {
            return;
        }
        self.repair.enter_quarantine(reason);
        // RETRY-3: the owner tells the clients that the outcome is unknown.
        self.attempts.forget(u64::MAX);
        let voters = self.voters().filter(|id| !differing.contains(id));
        let transfer_candidates = voters.filter(|id| *id != self.member).collect();
        self.raft.make_non_electable(&transfer_candidates);
        assert!(!self.raft.is_leader(), "REPAIR-1: it leads again only if nobody else can");
    }

    /// Handles an entry that could not be applied. After this step, Raft messages are ignored
    /// (REPAIR-2).
    pub(super) fn apply_failed(&mut self) {
        self.raft.is_paused = false;
        let index = self.raft.last_index();
        let term = self.raft.term_of(index);
        let fingerprint = self.raft.fingerprint(index, term);
        let readable = ReadableEntry { term, index, fingerprint };
        self.enter_quarantine(Quarantine::Lost { term, index, readable }, &[]);
    }

    /// A step of a member whose log cannot be applied (REPAIR-2). It ignores Raft messages: the
    /// state is received separately.
    pub(super) fn step_lost(
        &mut self,
        now: Now,
        input: &Input,
        out: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        match input {
            Input::Tick => self.request_state(now, out),
            // The read round starts once another state is installed.
            Input::Read(id) => self.reads.local = Some(*id),
            Input::Peer { from, frame } => match Frame::from_bytes(frame.clone()) {
                // A peer sends this only once.
                Ok(Frame::Memory(bytes)) => _ = self.memory.state_bytes.insert(*from, bytes),
                Ok(Frame::Fingerprint(theirs)) => self.compare_last_entry(theirs)?,
                Ok(Frame::LastEntry(term, index)) => self.adopt_last_entry(term, index)?,
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }

    /// Takes the leader's fingerprint of this member's last readable entry (REPAIR-5).
    fn compare_last_entry(&mut self, theirs: u64) -> Result<(), Halt> {
        if let Some(Quarantine::Lost { readable, .. }) = self.repair.quarantine
            && readable.fingerprint.min(theirs) > 0
        {
            if readable.fingerprint != theirs {
                return Err(Halt::Contradiction { index: readable.index, term: readable.term });
            }
            self.repair.has_copy = true;
        }
        Ok(())
    }

    /// Takes the last entry of a leader, if this member does not know its own (REPAIR-2).
    fn adopt_last_entry(&mut self, term: u64, index: u64) -> Result<(), Halt> {
        if let Some(Quarantine::Lost { term: own_term, index: Quarantine::UNKNOWN_INDEX, readable }) =
            self.repair.quarantine
            && own_term == term
        {
            // A leader has all entries that were committed in its term or before (FORK-1).
            if index < self.raft.committed() {
                return Err(Halt::Contradiction { index, term });
            }
            self.repair.enter_quarantine(Quarantine::Lost { term, index, readable });
        }
        Ok(())
    }

    /// Asks all others for their state, about once per election timeout; only a leader answers.
    pub(super) fn request_state(&mut self, now: Now, out: &mut Vec<Effect>) {
        let Some(request) = self.repair.take_state_request(now, self.election_ms) else {
            return;
        };
        if let Some(Quarantine::Lost { readable, .. }) = self.repair.quarantine {
            self.send_to_others(&Frame::FingerprintRequest(readable.term, readable.index), out);
        }
        self.send_to_others(&request, out);
    }

    pub(super) fn send_fingerprint(&self, to: u64, term: u64, index: u64, out: &mut Vec<Effect>) {
        if self.leads() {
            out.push(Frame::Fingerprint(self.raft.fingerprint(index, term)).send_to(to));
        }
    }

    /// Helps a member that has lost the end of its log in `term` (REPAIR-2). The state of a leader
    /// of a later term is new enough as it is.
    fn help_with_lost_end(&mut self, now: Now, member: u64, term: u64, out: &mut Vec<Effect>) {
        if term == self.raft.term() {
            out.push(Frame::LastEntry(term, self.raft.last_index()).send_to(member));
            return;
        }
        // It was a candidate that nobody heard. Each election raises this term by one.
        let gap = term.saturating_sub(self.raft.term());
        if (1..=MAX_UNHEARD_TERMS).contains(&gap)
            && self.voters().any(|id| id == member)
            && let Some(successor) = self.successors(now).into_iter().find(|id| *id != member)
        {
            self.raft.transfer(successor, TransferReason::Departure);
        }
    }

    /// Handles a member's request for a state at least as new as this entry.
    pub(super) fn handle_state_request(
        &mut self,
        now: Now,
        from: u64,
        term: u64,
        index: u64,
        out: &mut Vec<Effect>,
    ) {
        if self.leads() && index == Quarantine::UNKNOWN_INDEX {
            self.help_with_lost_end(now, from, term, out);
        }
        // Only a state that a majority of voters has shared in this term may spread (REPAIR-3).
        let is_verified = self.leads() && self.repair.verified_term == self.raft.term();
        // REPAIR-2: tuples compare by term first, then by index.
        let is_new = (self.raft.term_of(self.applied), self.applied) >= (term, index);
        let progress = self.raft.progress();
        let mut others = progress.iter();
        // Raft may be sending it the state already, because it is behind.
        let waits = others.any(|peer| peer.member == from && !peer.gets_state);
        if is_verified && is_new && waits && self.repair.sending.insert(from) {
            out.push(Effect::SendState { member: from });
        }
    }

    /// Compares the members' states, about once per election timeout.
    pub(super) fn compare(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.leads() {
            self.repair.cancel_comparison();
            return;
        }
        if !self.repair.restart_timer_if_due(now, self.election_ms) {
            return;
        }
        let voters: Vec<u64> = self.voters().collect();
        // Each call ends the previous comparison and starts the next. A member that has not
        // responded within that time counts as silent.
        let progress = self.raft.progress().into_iter();
        let lagging =
            progress.filter(|peer| peer.gets_state || self.repair.refused.contains(&peer.member));
        let lagging: Vec<u64> = lagging.map(|peer| peer.member).collect();
        if let Some((index, result)) = self.repair.agreement.end(self.member, &voters, &lagging) {
            self.handle_comparison(index, result, out);
        }
        if self.repair.quarantine.is_none()
            && let Some(index) = self.repair.agreement.begin(self.member)
        {
            self.send_to_others(&Frame::DigestRequest(index), out);
        }
    }

    fn handle_comparison(&mut self, index: u64, result: Comparison, out: &mut Vec<Effect>) {
        let is_differing = result.differing.contains(&self.member);
        self.repair.note_comparison(&result, is_differing, self.raft.term());
        let differing = result.differing;
        // REPAIR-4: more voters share another state than this one, so one of them should lead.
        let must_yield = result.is_outnumbered && !is_differing;
        if must_yield && let Some(rival) = result.rival_group.first() {
            self.raft.transfer(*rival, TransferReason::Override);
        }
        for member in differing.iter().copied().filter(|id| *id != self.member) {
            out.push(Frame::Differs(index, result.majority.unwrap_or_default()).send_to(member));
        }
        if is_differing {
            self.enter_quarantine(Quarantine::Differs { index }, &differing);
        }
        if result.is_split || !differing.is_empty() {
            out.push(Effect::Diverged { members: differing, index });
        }
    }

    /// The leader reports that this member's state is wrong. It may have been replaced since the
    /// comparison.
    pub(super) fn accept_difference(&mut self, index: u64, majority: u64) {
        if self.repair.quarantine.is_none() && self.repair.agreement.differs(index, majority) {
            self.enter_quarantine(Quarantine::Differs { index }, &[]);
        }
    }

    pub(super) fn send_to_others(&self, frame: &Frame, out: &mut Vec<Effect>) {
        out.extend(self.others().map(|member| frame.send_to(member)));
    }
}
