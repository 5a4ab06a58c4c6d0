//! Lists the writes that a rescue loses, and those that it brings back.

use std::collections::BTreeSet;
use std::fmt;

use quorate_store::command::{Op, Txn};
use quorate_store::{
    Command, Key, KeyEnd, KeyRange, KeyVersion, Operation, Revision, Store, Value, ValueAt,
};

/// The most items that are printed of a list of losses, and of any other list.
const MAX_PRINTED_LOSSES: usize = 10_000;
const MAX_PRINTED: usize = 50;

/// Keys, users and leases, each as a line for the operator.
#[derive(Clone, Debug, Default)]
pub struct Items {
    /// What they have in common.
    pub heading: String,
    /// The new cluster lacks them.
    pub are_lost: bool,
    /// The lines, such as `key "/config"`.
    pub lines: BTreeSet<String>,
}

impl Items {
    pub(crate) fn new(heading: impl Into<String>) -> Self {
        Self { heading: heading.into(), ..Self::default() }
    }

    pub(crate) fn lost(reason: impl fmt::Display) -> Self {
        Self { are_lost: true, ..Self::new(format!("LOST, because {reason}")) }
    }

    pub(crate) fn add_key(&mut self, key: &[u8]) {
        self.add(format!("key \"{}\"", key.escape_ascii()));
    }

    fn add(&mut self, line: String) {
        self.lines.insert(line);
    }

    /// Adds what a command may have changed.
    pub(crate) fn add_command(&mut self, command: &Command) {
        let item = match &command.operation {
            Operation::Put(put) => return self.add_key(&put.key),
            Operation::DeleteRange(delete) => deletion(&delete.range),
            Operation::Txn(txn) => return self.add_txn(txn),
            Operation::Tree(request) => return self.add_key(request.path.as_bytes()),
            Operation::LeaseGrant { id, .. } => format!("lease {id:x}"),
            Operation::LeaseRevoke { id } => format!("the end of lease {id:x}"),
            Operation::Auth(_) => "a change of users or roles".to_owned(),
            Operation::Mirror(_) => "writes of `quorate migrate`".to_owned(),
            // The new cluster repeats these by itself, or does not need them.
            Operation::Compact { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::Member { .. } => return,
        };
        self.add(item);
    }

    fn add_txn(&mut self, txn: &Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.add_key(&put.key),
                Op::DeleteRange(delete) => self.add(deletion(&delete.range)),
                Op::Txn(txn) => self.add_txn(txn),
                Op::Range(_) => {}
            }
        }
    }

    /// Adds what `one` has and `other` lacks. With `has_changes`, also what they have in different
    /// versions.
    pub(crate) fn add_surplus(&mut self, one: &Store, other: &Store, has_changes: bool) {
        let all = KeyRange { start: Default::default(), end: KeyEnd::Open };
        for row in one.scan(&all, one.revision()) {
            let theirs = other.live_version(row.key).map(content);
            if theirs.is_none_or(|theirs| has_changes && theirs != content(row.version)) {
                self.add_key(row.key);
            }
        }
        for (name, user) in one.auth().users() {
            let differs = |theirs: &quorate_store::auth::User| {
                has_changes && (&theirs.password, &theirs.roles) != (&user.password, &user.roles)
            };
            if other.auth().users().get(name).is_none_or(differs) {
                self.add(format!("user {name:?}"));
            }
        }
        for lease in one.leases().keys().filter(|id| !other.leases().contains_key(id)) {
            self.add(format!("lease {lease:x}"));
        }
    }
}

/// The keys that have a lease or a TTL at a revision.
pub(crate) fn expiring_keys(store: &Store, revision: Revision) -> Vec<Key> {
    let all = KeyRange { start: vec![0].into(), end: KeyEnd::Open };
    let rows = store.scan(&all, revision).filter(|row| row.version.expiry.ends().is_some());
    rows.map(|row| row.key.clone()).collect()
}

/// The length and checksum of a version's value.
fn content(version: &KeyVersion) -> (u32, u32) {
    let at = match &version.value {
        Value::Inline(bytes) => ValueAt::of(0, 0, bytes),
        Value::Logged(at) => *at,
        Value::Unsynced(_) => unreachable!("a replayed entry has a location"),
    };
    (at.len, at.crc)
}

fn deletion(range: &KeyRange) -> String {
    let start = range.start.escape_ascii();
    match &range.end {
        KeyEnd::Point => format!("the deletion of key \"{start}\""),
        KeyEnd::Before(end) => format!("the deletion of \"{start}\" to \"{}\"", end.escape_ascii()),
        KeyEnd::Open => format!("the deletion of all keys from \"{start}\" on"),
    }
}

impl fmt::Display for Items {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lines.is_empty() {
            return Ok(());
        }
        writeln!(out, "{}:", self.heading)?;
        let max = if self.are_lost { MAX_PRINTED_LOSSES } else { MAX_PRINTED };
        self.lines.iter().take(max).try_for_each(|line| writeln!(out, "  {line}"))?;
        match self.lines.len().saturating_sub(max) {
            0 => Ok(()),
            more => writeln!(out, "  and {more} more"),
        }
    }
}
