//! Replays the log on the reference store and compares it with the calls (HISTORY-2, HISTORY-3,
//! HISTORY-6).
//!
//! Checks for each revision which call created it, whether the changes are those that the call
//! requested, and whether reads at this revision return the state. Writes without a response are
//! identified by their values, which are unique, or else by their key: then the earliest match is
//! used, because it restricts the others least.

use std::collections::{HashMap, HashSet};

use quorate_store::Reply;
use quorate_store::command::{Op, Operation, Range};

use super::index::{Index, puts, ranges};
use super::observed::{changes, list, nodes_match, observed, perform};
use super::violation::{Kind, Violations};
use super::watches::Log;
use crate::history::{
    Call, Change, Event, History, Nanos, Nodes, Observation, ObservedNode, Outcome, Request,
};
use crate::model::{Dir, Lease, Model, Name, is_below};

/// The calls that created revisions.
#[derive(Default)]
pub(super) struct Replayed {
    /// By position in the history.
    pub(super) writers: HashSet<usize>,
    /// Calls without a response that were executed, with their revisions.
    pub(super) unknown_done: HashMap<usize, u64>,
}

/// Replays the log and compares every response with it.
pub(super) fn replay(history: &History, log: &Log<'_>, violations: &mut Violations) -> Replayed {
    let index = Index::new(history, log);
    let mut model = history.base.clone();
    model.forget_past();
    let mut replay =
        Replay { history, index: &index, model, done: Replayed::default(), violations };
    let last = index.acknowledged.keys().next_back().copied().unwrap_or(0);
    replay.check_reads(history.base.revision);
    for revision in history.base.revision + 1..=last.max(history.end_revision) {
        replay.write_at(revision, log.at(revision));
        replay.check_reads(revision);
    }
    replay.done
}

/// Whether a call's response reports a change.
fn reports_a_write(call: &Call) -> bool {
    let (Request::Command(operation), Some(response)) = (&call.request, call.response()) else {
        return false;
    };
    let deleted = |at: usize| response.results.get(at).is_some_and(|before| !before.is_empty());
    match operation {
        Operation::Put(_) => true,
        Operation::DeleteRange(_) => deleted(0),
        Operation::Tree(_) => response.succeeded,
        Operation::Txn(txn) => {
            txn.branch(response.succeeded).iter().enumerate().any(|(at, op)| match op {
                Op::Put(_) => true,
                Op::DeleteRange(_) => deleted(at),
                Op::Range(_) | Op::Txn(_) => false,
            })
        }
        _ => false,
    }
}

/// The events of one revision, in v3 and in v2.
type Events<'e, 'a> = (&'e [&'a Event], Option<&'e [&'a Event]>);

struct Replay<'a, 'f> {
    history: &'a History,
    index: &'a Index<'a>,
    /// The state at the last replayed revision.
    model: Model,
    done: Replayed,
    violations: &'f mut Violations,
}

impl<'a> Replay<'a, '_> {
    /// Finds the write that created a revision, and applies it.
    fn write_at(&mut self, revision: u64, events: Events<'_, '_>) {
        let wrote = |at: &usize| reports_a_write(&self.history.calls[*at]);
        let writers: Vec<usize> = self.acknowledged_at(revision).filter(wrote).collect();
        self.done.writers.extend(&writers);
        if events.0.is_empty() && events.1.is_none_or(<[_]>::is_empty) {
            for at in writers {
                let text = format!("not in the log: {}", self.history.calls[at]);
                self.violations.push(Kind::LostWrite, text);
            }
            return;
        }
        if let [first, second, ..] = writers[..] {
            let (first, second) = (&self.history.calls[first], &self.history.calls[second]);
            let text = format!("revision {revision}:\n    {first}\n    {second}");
            self.violations.push(Kind::DuplicateRevision, text);
        }
        let next = match writers.first() {
            Some(at) => self.acknowledged_write(*at, revision, events),
            None => self.unacknowledged_write(revision, events),
        };
        self.model = next.unwrap_or_else(|| self.model_from_events(revision, events));
        self.model.forget_past();
    }

    fn acknowledged_at(&self, revision: u64) -> impl Iterator<Item = usize> + use<'a> {
        self.index.acknowledged.get(&revision).into_iter().flatten().copied()
    }

    /// Applies a command as if it created `revision`. Returns the new state, with its changes, and
    /// the response.
    fn apply(&self, operation: &Operation, revision: u64) -> (Model, Observation) {
        let mut next = self.model.clone();
        next.revision = revision - 1;
        // The checker does not know when leases are granted, so it creates every lease that is
        // used.
        for lease in leases(operation) {
            next.leases.entry(lease).or_insert(Lease::new(1));
        }
        let response = perform(&mut next, operation);
        (next, response)
    }

    fn acknowledged_write(
        &mut self,
        at: usize,
        revision: u64,
        events: Events<'_, '_>,
    ) -> Option<Model> {
        let call = &self.history.calls[at];
        let Request::Command(operation) = &call.request else {
            unreachable!("only commands write");
        };
        let (next, response) = self.apply(operation, revision);
        self.compare_response(call, &response);
        if are(events, &next) {
            return Some(next);
        }
        let text = format!("revision {revision} is {events:?}\n    asked for by {call}");
        self.violations.push(Kind::WrongWrite, text);
        None
    }

    /// Finds the cause of a revision that no response names: an expired lease, or a call with an
    /// unknown outcome.
    fn unacknowledged_write(&mut self, revision: u64, events: Events<'_, '_>) -> Option<Model> {
        let fits = |operation: &Operation| {
            Some(self.apply(operation, revision).0).filter(|next| are(events, next))
        };
        // The response to a revocation does not show whether the lease had keys.
        let revoked =
            self.acknowledged_at(revision).find_map(|at| match &self.history.calls[at].request {
                Request::Command(operation @ Operation::LeaseRevoke { .. }) => {
                    Some((at, fits(operation)?))
                }
                _ => None,
            });
        if let Some((at, next)) = revoked {
            self.done.writers.insert(at);
            return Some(next);
        }
        let first = events.0.first().and_then(|event| self.model.files.get(&event.key));
        let lease = first.map_or(0, |file| file.lease);
        let ended =
            Some(lease).filter(|id| *id != 0).and_then(|id| fits(&Operation::LeaseRevoke { id }));
        if ended.is_some() && self.may_have_ended(lease, revision) {
            return ended;
        }
        let unknown =
            self.unanswered_calls(events).filter_map(|at| match &self.history.calls[at].request {
                Request::Command(operation) => Some((at, fits(operation)?)),
                _ => None,
            });
        if let Some((at, next)) = unknown.min_by_key(|(at, _)| self.history.calls[*at].invoked) {
            self.done.writers.insert(at);
            self.done.unknown_done.insert(at, revision);
            return Some(next);
        }
        let (kind, text) = match ended {
            Some(_) => (Kind::EarlyExpiry, format!("lease {lease} ended early")),
            None => self.explain(events),
        };
        self.violations.push(kind, format!("revision {revision}: {events:?}\n    {text}"));
        None
    }

    /// Whether a lease may have expired when a revision was first seen.
    fn may_have_ended(&self, lease: i64, revision: u64) -> bool {
        let seen = self.index.seen.get(&revision).copied();
        let granted = self.index.leases.get(&lease).copied().unwrap_or(0);
        self.index.revoked.contains(&lease) || seen.unwrap_or(Nanos::MAX) >= granted
    }

    /// Calls without a response that may have caused exactly these events.
    fn unanswered_calls(&self, events: Events<'_, '_>) -> impl Iterator<Item = usize> {
        let is_unused = |at: &usize| {
            let outcome = &self.history.calls[*at].outcome;
            matches!(outcome, Outcome::Unknown(_)) && !self.done.unknown_done.contains_key(at)
        };
        // Only v2 has an event for a deleted directory.
        let first = events.1.into_iter().flatten().chain(events.0).next();
        let by_key = first.and_then(|event| self.index.keys.get(&event.key[..]));
        let calls = self.writers_of_values(events).or(by_key);
        calls.into_iter().flatten().copied().filter(is_unused)
    }

    /// The calls that contain a value of these events.
    fn writers_of_values(&self, events: Events<'_, '_>) -> Option<&'a Vec<usize>> {
        events.0.iter().find_map(|event| match &event.change {
            Change::Put(ObservedNode { value: Some(value), .. }) => {
                self.index.values.get(&value[..])
            }
            _ => None,
        })
    }

    /// Describes events that no call can have caused.
    fn explain(&self, events: Events<'_, '_>) -> (Kind, String) {
        let owner = self.writers_of_values(events).and_then(|calls| calls.first());
        match owner.map(|at| &self.history.calls[*at]) {
            Some(call) if matches!(call.outcome, Outcome::NotDone(_)) => {
                (Kind::RefusedWriteDone, call.to_string())
            }
            Some(call) => (Kind::UnexplainedChange, format!("a value of {call}")),
            None => (Kind::UnexplainedChange, "no call contains its values".to_owned()),
        }
    }

    /// Returns the state according to events without a known cause, so that the checks can
    /// continue.
    fn model_from_events(&self, revision: u64, (v3, v2): Events<'_, '_>) -> Model {
        let mut next = self.model.clone();
        next.revision = revision;
        for event in v2.into_iter().flatten().chain(v3) {
            let (key, name) = (&event.key, event.key.clone());
            match &event.change {
                Change::Put(observed) => match observed.file() {
                    Some(file) => drop(next.files.insert(name, file)),
                    None => {
                        let dir = Dir {
                            created: observed.created,
                            modified: observed.modified,
                            due: None,
                        };
                        next.dirs.insert(name, dir);
                    }
                },
                Change::Delete => {
                    next.files.remove(key);
                    next.dirs.retain(|dir, _| dir != key && !is_below(dir, key));
                }
            }
        }
        next
    }

    /// Compares the responses at a revision with the state, for calls that changed nothing.
    fn check_reads(&mut self, revision: u64) {
        for at in self.acknowledged_at(revision) {
            let call = &self.history.calls[at];
            if self.done.writers.contains(&at) {
                continue;
            }
            match &call.request {
                // The checker does not know which leases exist.
                Request::Command(Operation::LeaseGrant { .. }) => {}
                Request::Command(operation) => {
                    let (next, response) = self.apply(operation, revision + 1);
                    self.compare_response(call, &response);
                    if let Some((_, key, _)) = next.file_log.first() {
                        let text = format!("it should have changed {}: {call}", key.escape_ascii());
                        self.violations.push(Kind::WrongResponse, text);
                    }
                }
                Request::List { path, .. } => {
                    let nodes = list(&self.model, path);
                    self.compare_results(call, revision, 0, &nodes);
                }
                Request::Range { range, .. } if range.revision <= 0 => {
                    self.compare_range(call, revision, 0, range)
                }
                Request::Range { .. } | Request::KeepAlive { .. } => {}
            }
        }
        let index = self.index;
        for (at, range, op_at) in index.past.get(&revision).into_iter().flatten() {
            self.compare_range(&self.history.calls[*at], revision, *op_at, range);
        }
    }

    fn compare_range(&mut self, call: &Call, revision: u64, op_at: usize, range: &Range) {
        let now = Range { revision: 0, ..range.clone() };
        let reply = self.model.range(&now).expect("the latest revision is never refused");
        self.compare_results(call, revision, op_at, &observed(&Reply::Range(reply)));
    }

    fn compare_results(&mut self, call: &Call, revision: u64, at: usize, expected: &Nodes) {
        let Some(found) = call.response().and_then(|response| response.results.get(at)) else {
            return;
        };
        if !nodes_match(found, expected) {
            let text = format!("at revision {revision} there is {expected:?}\n    but {call}");
            self.violations.push(Kind::WrongResponse, text);
        }
    }

    /// Compares the response to a command with that of the reference store.
    fn compare_response(&mut self, call: &Call, expected: &Observation) {
        let Some(response) = call.response() else {
            return;
        };
        let past: Vec<usize> = ranges(&call.request, response.succeeded)
            .into_iter()
            .filter_map(|(at, range)| (range.revision > 0).then_some(at))
            .collect();
        let mut results = response.results.iter().zip(&expected.results).enumerate();
        let differs = results
            .any(|(at, (found, expected))| !past.contains(&at) && !nodes_match(found, expected));
        if response.succeeded != expected.succeeded || differs {
            let text = format!("expected {expected:?}\n    but {call}");
            self.violations.push(Kind::WrongResponse, text);
        }
    }
}

fn leases(operation: &Operation) -> Vec<i64> {
    if let Operation::LeaseRevoke { id } = operation {
        return vec![*id];
    }
    let leases = puts(operation).into_iter().map(|put| put.lease);
    leases.filter(|lease| *lease != 0).collect()
}

/// Whether the events are exactly the changes that led to a state, in this order.
fn are((v3, v2): Events<'_, '_>, next: &Model) -> bool {
    let [keys, nodes] = changes(next);
    same(v3, &keys) && v2.is_none_or(|v2| same(v2, &nodes))
}

fn same(found: &[&Event], expected: &[(Name, Change)]) -> bool {
    let same = |(event, (key, change)): (&&Event, &(Name, Change))| {
        event.key == *key && event.change.matches(change)
    };
    found.len() == expected.len() && found.iter().zip(expected).all(same)
}
