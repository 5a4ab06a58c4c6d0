//! Creates correct histories, to which the tests then add violations.

use std::collections::BTreeMap;

use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, Txn,
};
use quorate_store::{KeyRange, Reply, tree};

use crate::check::observed::{changes, observed, perform};
use crate::check::{Kind, check};
use crate::history::{Api, Call, Event, History, Observation, Outcome, Request, Watch};
use crate::model::{Lease, Model};

pub(super) const BASE: u64 = 10;

/// Applies calls one after the other to the reference store. Each takes 10 ns.
pub(super) struct HistoryBuilder {
    pub(super) history: History,
    pub(super) model: Model,
    pub(super) now: u64,
}

impl HistoryBuilder {
    pub(super) fn new() -> Self {
        let model = Model::with_files(BASE, BTreeMap::new());
        let watch =
            |name: &str, api| Watch { name: name.into(), api, from: BASE + 1, events: Vec::new() };
        let history = History {
            base: model.clone(),
            end_revision: BASE,
            logs: vec![
                watch("log of 0", Api::V3),
                watch("log of 1", Api::V3),
                watch("v2 log", Api::V2),
            ],
            watches: vec![watch("watch", Api::V3), watch("v2 watch", Api::V2)],
            ..History::default()
        };
        Self { history, model, now: 0 }
    }

    /// Applies a command and records the call. Returns its position.
    pub(super) fn call(&mut self, operation: Operation) -> usize {
        let response = self.apply(&operation);
        self.note(Request::Command(operation), Outcome::Ok(response))
    }

    /// Applies a command without recording a call.
    pub(super) fn apply(&mut self, operation: &Operation) -> Observation {
        self.model.forget_past();
        let response = perform(&mut self.model, operation);
        let (at, revision) = (self.now + 9, self.model.revision);
        let history = &mut self.history;
        for (api, changes) in [Api::V3, Api::V2].into_iter().zip(changes(&self.model)) {
            for (key, change) in changes {
                let event = Event { at, message: revision, revision, key, change };
                let watches = history.logs.iter_mut().chain(&mut history.watches);
                watches
                    .filter(|watch| watch.api == api)
                    .for_each(|watch| watch.events.push(event.clone()));
            }
        }
        history.end_revision = revision;
        response
    }

    pub(super) fn note(&mut self, request: Request, outcome: Outcome) -> usize {
        self.now += 10;
        self.history.calls.push(Call {
            client: "c".into(),
            member: 0,
            run: Some(0),
            invoked: self.now - 10,
            returned: self.now - 1,
            request,
            outcome,
        });
        self.history.calls.len() - 1
    }

    pub(super) fn put(&mut self, key: &str, value: &str) -> usize {
        self.call(put(key, value, 0))
    }

    pub(super) fn read(&mut self, is_local: bool) -> usize {
        self.read_at(0, is_local)
    }

    /// Reads all keys at a revision; 0 for the latest one.
    pub(super) fn read_at(&mut self, revision: u64, is_local: bool) -> usize {
        let range = all(revision);
        let state = match revision {
            0 => self.model.clone(),
            // The tests read only what the first command has written.
            _ => first_state(),
        };
        let reply = state.range(&Range { revision: 0, ..range.clone() }).expect("the latest");
        let results = vec![observed(&Reply::Range(reply))];
        let response = Observation { revision: self.model.revision, succeeded: true, results };
        self.note(Request::Range { range, is_local }, Outcome::Ok(response))
    }

    pub(super) fn grant(&mut self, id: i64, ttl_s: i64) {
        self.model.leases.insert(id, Lease { ttl_s, ends: 0, logged: None });
        let response =
            Observation { revision: self.model.revision, succeeded: true, results: Vec::new() };
        self.note(Request::Command(Operation::LeaseGrant { id, ttl_s }), Outcome::Ok(response));
    }

    pub(super) fn response(&mut self, at: usize) -> &mut Observation {
        match &mut self.history.calls[at].outcome {
            Outcome::Ok(response) => response,
            other => panic!("{other:?}"),
        }
    }

    fn all_watches(&mut self) -> impl Iterator<Item = &mut Watch> {
        self.history.logs.iter_mut().chain(&mut self.history.watches)
    }

    pub(super) fn events_at(&mut self, revision: u64) -> Vec<&mut Event> {
        let events = self.all_watches().flat_map(|log| &mut log.events);
        events.filter(|event| event.revision == revision).collect()
    }

    /// Removes events from all watchers and logs.
    pub(super) fn forget(&mut self, is_gone: impl Fn(&Event) -> bool) {
        self.all_watches().for_each(|log| log.events.retain(|event| !is_gone(event)));
    }

    #[track_caller]
    pub(super) fn finds(&self, kind: Kind) {
        let (found, _) = check(&self.history);
        let kinds: Vec<Kind> = found.iter().map(|violation| violation.kind).collect();
        assert!(kinds.contains(&kind), "{kind:?} is not in {found:#?}");
    }

    #[track_caller]
    pub(super) fn is_good(&self) {
        let (found, _) = check(&self.history);
        assert!(found.is_empty(), "{found:#?}");
    }
}

/// The state after the first revision, which sets `/k` to `k1`.
fn first_state() -> Model {
    let mut builder = HistoryBuilder::new();
    builder.put("/k", "k1");
    builder.model
}

fn put_op(key: &str, value: &str, lease: i64) -> Put {
    Put {
        key: key.to_owned().into(),
        value: Blob::new(value.to_owned().into()),
        lease,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    }
}

pub(super) fn put(key: &str, value: &str, lease: i64) -> Operation {
    Operation::Put(put_op(key, value, lease))
}

pub(super) fn delete(key: &str) -> Operation {
    Operation::DeleteRange(delete_op(key))
}

fn delete_op(key: &str) -> DeleteRange {
    DeleteRange { range: KeyRange::point(key.to_owned().into()), prev_kv: true }
}

fn all(revision: u64) -> Range {
    let range = KeyRange::from_parts("/a".into(), "/z".into());
    Range { revision: revision as i64, ..Range::all(range) }
}

/// Writes two keys if the value of `/k` is `before`; otherwise deletes `/m`.
pub(super) fn pair(before: &str) -> Operation {
    let compare = Compare {
        range: KeyRange::point("/k".into()),
        relation: Relation::Equal,
        operand: Operand::Value(before.to_owned().into()),
    };
    Operation::Txn(Box::new(Txn {
        compare: vec![compare],
        success: vec![Op::Put(put_op("/k", "k2", 0)), Op::Put(put_op("/l", "l2", 0))],
        failure: vec![Op::DeleteRange(delete_op("/m"))],
        undo: None,
    }))
}

/// Creates a v2 directory, or deletes it with its content.
pub(super) fn directory(path: &str, is_made: bool) -> Operation {
    let path = tree::Path::parse(path.to_owned().into()).expect("a clean path");
    let write = tree::Write { value: Blob::new("".into()), ttl_s: None, refresh: false };
    let op = if is_made {
        tree::Op::Create { dir: true, in_order: false, write }
    } else {
        tree::Op::Delete { dir: true, recursive: true }
    };
    Operation::Tree(tree::Request { path, op })
}
