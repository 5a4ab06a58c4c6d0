//! The safety checks. They see only what the members have done, never how they decide.

use std::collections::{BTreeMap, BTreeSet};

use quorate_store::command::RequestId;

use super::action::Id;
use super::process::{AppliedEntry, Event, Output, View};

/// The index of the first entry after the initial state.
const FIRST_INDEX: u64 = 2;

/// What the checks remember. It is part of the state, so pruning cannot hide a violation.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Checker {
    /// The leader of each term.
    leaders: BTreeMap<u64, Id>,
    /// Each entry as its first member has applied it.
    ledger: Vec<Record>,
    /// The highest index that a client has seen, in the response to a write or a read.
    visible_index: u64,
    /// The requests without a response, and the `visible_index` when they began.
    open_requests: BTreeMap<RequestId, u64>,
    /// The commands whose clients were told that they were not executed.
    failed_requests: BTreeSet<RequestId>,
}

#[derive(Clone, Debug, Hash)]
struct Record {
    content: u64,
    request: Option<RequestId>,
    /// The digest of the state after it, if any member has stopped there.
    digest: Option<u64>,
}

impl Checker {
    /// Checks one step of a member.
    pub(super) fn check_step(&mut self, id: Id, output: &Output) {
        let view = &output.view;
        if view.leader == Some(id) {
            let leader = *self.leaders.entry(view.term).or_insert(id);
            assert!(leader == id, "{leader} and {id} have both led term {}", view.term);
        }
        for event in &output.events {
            self.check_event(id, view, *event);
        }
        if let Some(record) = self.record(view.applied) {
            let digest = *record.digest.get_or_insert(view.digest);
            assert!(digest == view.digest, "{id} has another state at entry {}", view.applied);
        }
    }

    /// The last index that any member has applied.
    pub(super) fn last_index(&self) -> u64 {
        FIRST_INDEX + self.ledger.len() as u64 - 1
    }

    pub(super) fn has_succeeded(&self, request: RequestId) -> bool {
        !self.open_requests.contains_key(&request) && !self.failed_requests.contains(&request)
    }

    fn check_event(&mut self, id: Id, view: &View, event: Event) {
        match event {
            Event::Proposed(request) | Event::ReadBegan(request) => {
                self.open_requests.insert(request, self.visible_index);
            }
            Event::NotDone(request) => {
                assert!(!self.is_executed(request), "FORWARD-1: {id} fails an executed command");
                self.open_requests.remove(&request);
                self.failed_requests.insert(request);
            }
            Event::ReadEnded(request, index) => {
                let min_index = self.open_requests.remove(&request).expect("a read ends once");
                assert!(
                    index >= min_index,
                    "P2: {id} reads at entry {index}, but a client had seen entry {min_index}"
                );
                self.visible_index = self.visible_index.max(index);
            }
            Event::Applied(entry) => {
                self.check_entry(id, entry);
                // Only the process that has received a request responds to it.
                if let Some(request) = entry.request
                    && request.member == id.get()
                    && request.incarnation == view.incarnation
                {
                    self.open_requests.remove(&request);
                    self.visible_index = self.visible_index.max(entry.index);
                }
            }
            Event::Installed(index) => {
                assert!(index <= self.last_index(), "{id} installs a state that nobody had");
            }
        }
    }

    fn check_entry(&mut self, id: Id, entry: AppliedEntry) {
        let AppliedEntry { index, content, request, is_durable, changes_members } = entry;
        assert!(
            is_durable || !changes_members,
            "CONSENSUS-4: {id} applies the membership change of entry {index} before its sync"
        );
        if let Some(record) = self.record(index) {
            assert!(record.content == content, "P1: {id} applies another entry at index {index}");
            return;
        }
        assert!(index == self.last_index() + 1, "{id} skips the entry before {index}");
        if let Some(request) = request {
            assert!(!self.is_executed(request), "RETRY-1: entry {index} repeats a command");
            assert!(
                !self.failed_requests.contains(&request),
                "FORWARD-1: entry {index} executes a command that has failed"
            );
        }
        self.ledger.push(Record { content, request, digest: None });
    }

    fn record(&mut self, index: u64) -> Option<&mut Record> {
        self.ledger.get_mut(index.checked_sub(FIRST_INDEX)? as usize)
    }

    fn is_executed(&self, request: RequestId) -> bool {
        self.ledger.iter().any(|record| record.request == Some(request))
    }
}

/// Checks that no two members could be elected by disjoint quorums, even if no schedule within the
/// bounds holds both elections. `views` has all members, in the order of their ids.
///
/// A member that is far behind may have an old configuration, but its log gets it no quorum.
pub(super) fn check_quorums(views: &[(Id, &View)]) {
    for (position, (first_id, first)) in views.iter().enumerate() {
        for (second_id, second) in &views[position + 1..] {
            if first.voters == second.voters {
                continue;
            }
            let Some(first_votes) = possible_votes(*first_id, views) else {
                continue;
            };
            let Some(second_votes) = possible_votes(*second_id, views) else {
                continue;
            };
            assert!(
                first_votes.union(&second_votes).count() < quorum(first) + quorum(second),
                "RAFT-4: {first_id} and {second_id} could be elected by disjoint quorums"
            );
        }
    }
}

/// The voters whose logs allow them to vote for `id`; `None` if it cannot win an election now.
fn possible_votes(id: Id, views: &[(Id, &View)]) -> Option<BTreeSet<Id>> {
    let (_, candidate) = views[id.position()];
    // A member wins only after a sync (ELECTION-2), which may change its configuration.
    if candidate.awaits_disk || candidate.has_lost_log || !candidate.voters.contains(&id) {
        return None;
    }
    let mut votes = BTreeSet::new();
    for voter_id in &candidate.voters {
        let (_, voter) = views[voter_id.position()];
        let can_vote = !voter.has_lost_log && !voter.is_stopped;
        if can_vote && voter.last_entry <= candidate.last_entry {
            votes.insert(*voter_id);
        }
    }
    (votes.len() >= quorum(candidate)).then_some(votes)
}

fn quorum(view: &View) -> usize {
    view.voters.len() / 2 + 1
}
