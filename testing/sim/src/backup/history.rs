//! The committed log of one cluster, and the model's state after it.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::{Committed, StateMachine};
use quorate_model::{Model, Times};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{
    Ancestry, BytesError, ClusterTime, Command, Requester, Timeline, UnixMs, ValueAt, Values,
};

use crate::ledger::Ledger;

/// Index of the first entry: a new cluster starts at index 1.
pub(super) const FIRST_INDEX: u64 = 2;
/// What a correct wall clock shows when a run begins.
pub(super) const EPOCH_MS: u64 = 1_800_000_000_000;

/// Cluster time equals the time of the simulator.
#[derive(Clone)]
pub(super) struct History {
    pub(super) cluster_id: u64,
    /// That of a restored cluster. Any other one gets its timeline from the log.
    pub(super) timeline: Option<Timeline>,
    pub(super) model: Model,
    pub(super) entries: Vec<HistoryEntry>,
    /// The position of the leader among the members of the run, and its term.
    pub(super) leader: usize,
    /// The last uploaded index, which a leader tells its followers.
    pub(super) backed_up: u64,
    term: u64,
}

#[derive(Clone)]
pub(super) struct HistoryEntry {
    /// Each entry is in a segment of its own, whose number is its index.
    pub(super) committed: Committed,
    /// When it was committed.
    pub(super) time_ms: u64,
    /// The revision after it.
    pub(super) revision: u64,
    pub(super) has_wrong_clock: bool,
}

/// A member's log, without the segments that it has reclaimed.
pub(super) struct MemberLog<'a> {
    pub(super) history: &'a History,
    pub(super) reclaimed_index: u64,
}

impl History {
    pub(super) fn new(cluster_id: u64, leader: usize) -> Self {
        let mut history = Self {
            cluster_id,
            timeline: None,
            model: Model::default(),
            entries: Vec::new(),
            leader,
            backed_up: 0,
            term: 1,
        };
        history.elect(leader, 0);
        history
    }

    /// The history as it was after the entry at `index`.
    pub(super) fn up_to(&self, index: u64) -> Self {
        let mut history = self.clone();
        history.entries.truncate((index + 1 - FIRST_INDEX) as usize);
        history.model = self.model_at(index);
        history.term = self.entry(index).committed.term;
        history
    }

    /// The ancestry of a state that has applied a part of it.
    pub(super) fn ancestry(&self, state_machine: &StateMachine) -> Ancestry {
        let mut ancestry = state_machine.ancestry().clone();
        ancestry.timeline = self.timeline.clone().or(ancestry.timeline);
        ancestry
    }

    fn model_at(&self, index: u64) -> Model {
        let mut model = Model::default();
        for index in FIRST_INDEX..=index {
            // An empty entry has no command.
            if let Ok(command) = Command::decode(&self.entry(index).committed.data) {
                model.apply(&command, Times::default());
            }
        }
        model
    }

    pub(super) fn last_index(&self) -> u64 {
        FIRST_INDEX - 1 + self.entries.len() as u64
    }

    pub(super) fn entry(&self, index: u64) -> &HistoryEntry {
        &self.entries[(index - FIRST_INDEX) as usize]
    }

    /// The index of the last entry at a time.
    pub(super) fn index_at(&self, time_ms: u64) -> u64 {
        let count = self.entries.partition_point(|entry| entry.time_ms <= time_ms);
        FIRST_INDEX - 1 + count as u64
    }

    /// Begins a term, with an empty entry.
    pub(super) fn elect(&mut self, leader: usize, now: u64) {
        (self.leader, self.term) = (leader, self.term + 1);
        self.push(Bytes::new(), now, false);
    }

    /// Commits a command that a member has received when its wall clock showed `wall`.
    pub(super) fn commit(&mut self, operation: &Operation, now: u64, wall: UnixMs) {
        self.commit_as(&Requester::Anonymous, operation, now, wall);
    }

    pub(super) fn commit_as(
        &mut self,
        requester: &Requester,
        operation: &Operation,
        now: u64,
        wall: UnixMs,
    ) {
        // With the counter 0, the model would take a revocation for an expiry.
        let id = RequestId { member: self.cluster_id, counter: 1, ..RequestId::default() };
        let proposal = Proposal::requested_by(requester, id, wall, operation);
        let data = proposal.stamp(ClusterTime(now));
        let command = Command::decode(&data).expect("the workload is valid");
        self.model.apply(&command, Times::default());
        self.push(data, now, wall.0 != EPOCH_MS + now);
    }

    /// Appends the entries that a real cluster has committed since the last call. Their times are
    /// lower bounds, and the model is not updated.
    pub(super) fn follow(&mut self, ledger: &Ledger) {
        while let Some((committed, revision, sent_ms)) = ledger.committed(self.last_index() + 1) {
            let previous_ms = self.entries.last().map_or(0, |entry| entry.time_ms);
            self.entries.push(HistoryEntry {
                committed,
                time_ms: sent_ms.max(previous_ms),
                revision,
                has_wrong_clock: false,
            });
        }
    }

    fn push(&mut self, data: Bytes, time_ms: u64, has_wrong_clock: bool) {
        let index = self.last_index() + 1;
        let committed = Committed {
            index,
            term: self.term,
            data,
            location: Some(EntryAt { segment: index as u32, offset: 0 }),
        };
        self.entries.push(HistoryEntry {
            committed,
            time_ms,
            revision: self.model.revision,
            has_wrong_clock,
        });
    }
}

impl Values for History {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let data = &self.entry(at.segment.into()).committed.data;
        Ok(data[at.offset as usize..][..at.len as usize].into())
    }
}

impl Values for MemberLog<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        if u64::from(at.segment) <= self.reclaimed_index {
            Err(BytesError::Missing)
        } else {
            self.history.read(at)
        }
    }
}
