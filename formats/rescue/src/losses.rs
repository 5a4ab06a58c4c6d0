//! Lists the writes that a rescue loses, and those that it brings back.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_store::command::{Op, Txn};
use quorate_store::{
    Command, Key, KeyEnd, KeyRange, KeyVersion, Operation, ReplicatedState, Revision, Store,
    StoreId, Value, ValueAt,
};

/// The most items that are printed of a list of losses, and of any other list.
const MAX_PRINTED_LOSSES: usize = 10_000;
const MAX_PRINTED: usize = 50;

/// Keys, users, leases and tenants, each as a line for the operator.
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

    pub(crate) fn add_key(&mut self, state: &ReplicatedState, store: StoreId, key: &[u8]) {
        self.add(state, store, format!("key \"{}\"", key.escape_ascii()));
    }

    fn add(&mut self, state: &ReplicatedState, store: StoreId, item: String) {
        self.lines.insert(match (store, state.get(store).and_then(Store::tenant)) {
            (StoreId::DEFAULT, _) => item,
            (_, Some(tenant)) => format!("{item} of tenant {}", tenant.name),
            (_, None) => format!("{item} of a newer tenant"),
        });
    }

    /// Adds what a command may have changed.
    pub(crate) fn add_command(&mut self, state: &ReplicatedState, command: &Command) {
        let store = command.store;
        let item = match &command.operation {
            Operation::Put(put) => return self.add_key(state, store, &put.key),
            Operation::DeleteRange(delete) => deletion(&delete.range),
            Operation::Txn(txn) => return self.add_txn(state, store, txn),
            Operation::Tree(request) => return self.add_key(state, store, request.path.as_bytes()),
            Operation::LeaseGrant { id, .. } => format!("lease {id:x}"),
            Operation::LeaseRevoke { id } => format!("the end of lease {id:x}"),
            Operation::Auth(_) => "a change of users or roles".to_owned(),
            Operation::Tenant(_) => "a change of tenants".to_owned(),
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
        self.add(state, store, item);
    }

    fn add_txn(&mut self, state: &ReplicatedState, store: StoreId, txn: &Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.add_key(state, store, &put.key),
                Op::DeleteRange(delete) => self.add(state, store, deletion(&delete.range)),
                Op::Txn(txn) => self.add_txn(state, store, txn),
                Op::Range(_) => {}
            }
        }
    }

    /// Adds what `one` has and `other` lacks. With `has_changes`, also what they have in different
    /// versions.
    pub(crate) fn add_surplus(
        &mut self,
        (one, other): (&ReplicatedState, &ReplicatedState),
        has_changes: bool,
    ) {
        let others: BTreeMap<_, _> = served(other).map(|(name, _, store)| (name, store)).collect();
        for (name, id, store) in served(one) {
            let Some(other) = others.get(&name) else {
                self.lines.insert(format!("tenant {}", name.unwrap_or_default()));
                continue;
            };
            let all = KeyRange { start: Default::default(), end: KeyEnd::Open };
            for row in store.scan(&all, store.revision()) {
                let theirs = other.live_version(row.key).map(content);
                if theirs.is_none_or(|theirs| has_changes && theirs != content(row.version)) {
                    self.add_key(one, id, row.key);
                }
            }
            for (name, user) in store.auth().users() {
                let differs = |theirs: &quorate_store::auth::User| {
                    has_changes
                        && (&theirs.password, &theirs.roles) != (&user.password, &user.roles)
                };
                if other.auth().users().get(name).is_none_or(differs) {
                    self.add(one, id, format!("user {name:?}"));
                }
            }
            for lease in store.leases().keys().filter(|id| !other.leases().contains_key(id)) {
                self.add(one, id, format!("lease {lease:x}"));
            }
        }
    }
}

/// The stores that clients can use, with the names of their tenants.
pub(crate) fn served(
    state: &ReplicatedState,
) -> impl Iterator<Item = (Option<&str>, StoreId, &Store)> {
    let stores = state.stores(StoreId::DEFAULT);
    let stores = stores.filter(|(_, store)| store.tenant().is_none_or(|tenant| tenant.is_listed()));
    stores.map(|(id, store)| (store.tenant().map(|tenant| &*tenant.name), id, store))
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
