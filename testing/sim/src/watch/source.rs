//! The entries that the member applies: commands of clients, or the writes of a mirror's source.

use bytes::Bytes;
use quorate_member::Committed;
use quorate_model::{Model, Times};
use quorate_store::auth::{Access, Change};
use quorate_store::command::{Blob, Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, Command, KeyRange, Requester, Revision, Store, UnixMs, mirror};

use super::state::{State, USER};
use crate::plan::Plan;
use crate::workload;

/// Cluster time between two commands, in milliseconds.
const COMMAND_MS: u64 = 100;
const ROLE: &str = "reader";
/// The ranges that the role may get. Together they cover all keys.
const GRANTS: [(&str, &str); 4] = [("\0", "/t/d"), ("/t/d", "k"), ("k", "k2"), ("k2", "\0")];

/// Makes the member a mirror, or creates users. Authentication is enabled later.
pub(super) fn first_batch(state: &mut State) -> Vec<Committed> {
    if state.plan.is_mirror {
        return vec![begin_copy(state, Revision::FIRST)];
    }
    let mut changes = vec![Change::AddRole { name: ROLE.into() }];
    for (user, role) in [("root", "root"), (USER, ROLE)] {
        let (user, role) = (String::from(user), String::from(role));
        let (name, password) = (user.clone(), None);
        changes.push(Change::AddUser { name, password });
        changes.push(Change::GrantRole { user, role });
    }
    changes.extend(GRANTS.map(grant));
    let operations = changes.into_iter().map(Operation::Auth);
    operations.map(|operation| commit(state, &operation)).collect()
}

pub(super) fn next_batch(state: &mut State) -> Vec<Committed> {
    let count = if state.plan.has_bursts && state.rng.one_in(50) {
        600 + state.rng.below(2_400)
    } else {
        1 + state.rng.below(3)
    };
    let mut batch = Vec::new();
    for _ in 0..count {
        let operation = draw_command(state);
        if state.plan.is_mirror {
            drop(execute(state, &operation))
        } else {
            batch.push(commit(state, &operation))
        }
    }
    if state.plan.is_mirror {
        batch = follow_source(state);
    }
    batch
}

fn draw_command(state: &mut State) -> Operation {
    let (plan, rng) = (state.plan, &mut state.rng);
    if plan.has_users && rng.one_in(16) {
        let bounds = *rng.pick(&GRANTS);
        let (role, range) = (ROLE.into(), range(bounds));
        return Operation::Auth(match rng.below(8) {
            0 => Change::Enable,
            1 => Change::RevokePermission { role, range },
            _ => grant(bounds),
        });
    }
    if !plan.is_mirror && rng.one_in(30) {
        return Operation::Expire;
    }
    let sizes = Plan { longest_value: 300, ..Plan::default() };
    loop {
        match workload::request(rng, &state.model, &sizes) {
            // An alarm would refuse most writes.
            Operation::Alarm { .. } => {}
            Operation::Tree(_) if plan.is_mirror => {}
            Operation::Compact { .. } if !rng.one_in(plan.compacts_every) => {}
            operation => return operation,
        }
    }
}

fn range((start, end): (&'static str, &'static str)) -> KeyRange {
    KeyRange::from_parts(start.into(), end.into())
}

fn grant(bounds: (&'static str, &'static str)) -> Change {
    let (read, write) = (true, false);
    Change::GrantPermission {
        role: ROLE.into(),
        range: range(bounds),
        access: Access { read, write },
    }
}

/// Applies a command to the model, and appends it to the member's log.
fn commit(state: &mut State, operation: &Operation) -> Committed {
    let entry = execute(state, operation);
    state.append(entry)
}

/// Applies a command to the model, and returns its entry.
fn execute(state: &mut State, operation: &Operation) -> Bytes {
    state.commands += 1;
    let entry = encode(state, operation);
    let command = Command::decode(&entry).expect("a valid command");
    let now = command.time.0;
    state.model.apply(&command, Times { sent: now, now });
    entry
}

fn encode(state: &mut State, operation: &Operation) -> Bytes {
    state.note(format_args!("commits {operation:?}"));
    let id = RequestId { member: 1, incarnation: 1, counter: 1 + state.commands };
    let now_ms = state.commands * COMMAND_MS;
    Proposal::requested_by(&Requester::Member, id, UnixMs(now_ms), operation)
        .stamp(ClusterTime(now_ms))
}

fn append_mirror(state: &mut State, change: mirror::Change) -> Committed {
    let entry = encode(state, &Operation::Mirror(change));
    state.append(entry)
}

fn begin_copy(state: &mut State, complete_at: Revision) -> Committed {
    let begin = mirror::Change::Begin { source: 1, complete_at, attempt: 1 };
    append_mirror(state, begin)
}

/// Copies some revisions of the source, as `quorate migrate` does.
fn follow_source(state: &mut State) -> Vec<Committed> {
    let (after, oldest) = (state.revision(), state.model.oldest());
    let mut batch = Vec::new();
    let complete_at = Revision::new(oldest);
    if oldest > after + 1 && state.store().incomplete_until() != Some(complete_at) {
        state.stats.second_copies += 1;
        batch.push(begin_copy(state, complete_at));
    }
    // The mirror lags, so that the source's compactions overtake it.
    let lag = state.model.revision - after;
    let last = after + state.rng.below(lag + 1).min(lag / *state.rng.pick(&[1, 3]));
    let writes = mirror::Batch {
        after: Revision::new(after),
        revision: Revision::new(last),
        compacted: state.model.compacted,
        leases: Vec::new(),
        writes: retained_writes(&state.model, state.store(), last),
    };
    batch.push(append_mirror(state, mirror::Change::Write(writes)));
    batch
}

/// The changes after the mirror's revision and up to `last` that the source can still report.
fn retained_writes(source: &Model, mirror: &Store, last: u64) -> Vec<mirror::Write> {
    let (log, after) = (&source.file_log, mirror.revision());
    let end = |revision| log.partition_point(|(at, ..)| *at <= revision);
    let (compacted, mut writes) = (end(source.oldest()), Vec::new());
    for index in end(after.get())..end(last) {
        let (revision, key, file) = &log[index];
        // Of the compacted changes, only the last of each key is left. A key that was created and
        // deleted in between leaves no trace.
        let is_overwritten = || log[index + 1..compacted].iter().any(|change| change.1 == *key);
        let is_untraceable = file.is_none() && mirror.version_at(key, after).is_none();
        if *revision < source.oldest() && (is_overwritten() || is_untraceable) {
            continue;
        }
        let file = file.as_ref();
        writes.push(mirror::Write {
            revision: Revision::new(*revision),
            sub: (index - end(revision - 1)) as u32,
            key: key.clone().into(),
            create: Revision::new(file.map_or(0, |file| file.create)),
            version: file.map_or(0, |file| file.version),
            lease: 0,
            value: Blob::new(file.map(|file| file.value.clone()).unwrap_or_default()),
        });
    }
    writes
}
