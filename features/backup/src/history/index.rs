//! Decides what the commands of the default store have written, from the revisions of its live
//! keys.
//!
//! This repeats the rules of `store::apply` for puts, deletions and txns, and a test compares both
//! on random commands. Users, alarms and leases are left to a real state that has no keys.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use quorate_store::command::{Compare, Op, Operand, Put, Relation, Txn, mirror};
use quorate_store::{
    AlarmKind, BytesError, Command, Expiry, Key, KeyRange, KeyVersion, LogPosition, Operation,
    Position, ReplicatedState, Revision, UnixMs, V2Event, Value, ValueAt, Values,
};

use super::error::HistoryError;
use super::objects::{NumberedObject, Objects};
use crate::BackupError;

/// The memory of a key or a write, without the key's bytes.
const ENTRY_BYTES: usize = 256;

/// A write whose values are not loaded.
pub(super) struct IndexedWrite {
    pub(super) key: Key,
    pub(super) time: UnixMs,
    pub(super) before: Option<KeyVersion>,
    /// A tombstone for a deletion.
    pub(super) after: KeyVersion,
}

impl IndexedWrite {
    pub(super) fn position(&self) -> Position {
        let (revision, sub) = (self.after.revision, self.after.sub);
        Position { revision, sub }
    }
}

/// The newest version of each live key.
#[derive(Default)]
pub(super) struct KeyIndex {
    pub(super) keys: BTreeMap<Key, KeyVersion>,
    leased: BTreeSet<(i64, Key)>,
    /// Has no keys, so its revision falls behind.
    keyless: ReplicatedState,
    pub(super) revision: Revision,
    compacted: i64,
    /// The writes that were not taken yet.
    writes: Vec<IndexedWrite>,
    key_bytes: usize,
    write_bytes: usize,
}

struct NoValues;

impl Values for NoValues {
    fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        unreachable!("a state without keys has no values")
    }
}

impl KeyIndex {
    /// Sets all but the keys.
    pub(super) fn set_head(&mut self, keyless: ReplicatedState) {
        let store = keyless.default_store();
        (self.revision, self.compacted) = (store.revision(), store.compacted());
        self.keyless = keyless;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let leases = self.keyless.default_store().leases().len();
        self.key_bytes + self.write_bytes + leases * ENTRY_BYTES
    }

    pub(super) fn take_writes(&mut self) -> Vec<IndexedWrite> {
        self.write_bytes = 0;
        std::mem::take(&mut self.writes)
    }

    /// Replaces the version of a key, and returns the previous one. A tombstone removes the key.
    pub(super) fn set(&mut self, key: &Key, version: KeyVersion) -> Option<KeyVersion> {
        let previous = self.keys.remove(key);
        if let Some(previous) = &previous {
            self.leased.remove(&(previous.expiry.lease(), key.clone()));
            self.key_bytes -= ENTRY_BYTES + key.len();
        }
        if version.count > 0 {
            if version.expiry.lease() != 0 {
                self.leased.insert((version.expiry.lease(), key.clone()));
            }
            self.keys.insert(key.clone(), version);
            self.key_bytes += ENTRY_BYTES + key.len();
        }
        previous
    }

    /// Follows a command that was decoded from `chunk`.
    pub(super) fn apply(
        &mut self,
        command: Command,
        chunk: &NumberedObject,
        objects: &mut Objects<'_>,
    ) -> Result<(), HistoryError> {
        let (time, is_admitted) = (command.wall, self.admits(&command));
        let mut ops = Vec::new();
        match command.operation {
            Operation::Put(put) => ops.push(Op::Put(put)),
            Operation::DeleteRange(delete) => ops.push(Op::DeleteRange(delete)),
            Operation::Txn(txn) => self.choose(*txn, objects, &mut ops)?,
            Operation::Compact { revision } => {
                if is_admitted && revision <= self.revision.to_wire() {
                    self.compacted = self.compacted.max(revision);
                }
            }
            Operation::LeaseRevoke { id } => {
                if self.delegate(command) {
                    let leased = self.leased.range((id, Key::from(&[][..]))..);
                    let leased = leased.take_while(|(lease, _)| *lease == id);
                    self.delete(leased.map(|(_, key)| key.clone()).collect(), time);
                }
            }
            Operation::LeaseGrant { .. }
            | Operation::Alarm { .. }
            | Operation::Auth(_)
            | Operation::Member { .. } => _ = self.delegate(command),
            Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Tick
            | Operation::Tenant(_)
            | Operation::Mirror(mirror::Change::ResumeExpiry) => {}
            Operation::Tree(_) | Operation::Expire | Operation::Mirror(_) => {
                return Err(HistoryError::Unsupported);
            }
        }
        // TXN-2: one invalid operation refuses all.
        if is_admitted && ops.iter().all(|op| self.is_valid(op)) {
            ops.iter().for_each(|op| self.perform(op, chunk, time));
        }
        if let Some(last) = self.writes.last() {
            self.revision = self.revision.max(last.after.revision);
        }
        Ok(())
    }

    /// Applies a command to the state without keys. Returns whether it has succeeded.
    fn delegate(&mut self, command: Command) -> bool {
        let before = self.keyless.default_store().revision().get();
        let outcome = (self.keyless).apply(command, LogPosition::unsynced(0), &NoValues);
        let outcome = outcome.expect("no value is read");
        // A change of v2's users takes revisions.
        self.revision = Revision::new(self.revision.get() + outcome.revision.get() - before);
        outcome.result.is_ok()
    }

    /// Whether permissions, alarms and a migration allow a write.
    fn admits(&self, command: &Command) -> bool {
        let (store, operation) = (self.keyless.default_store(), &command.operation);
        store.permit(&command.requester, operation).is_ok()
            && store.mirror().is_none()
            && !store.is_raised(AlarmKind::Corrupt)
            && (operation.growth_bytes().is_none() || !store.is_raised(AlarmKind::NoSpace))
    }

    /// Collects the operations of the branches that a txn takes, before any is performed (TXN-1).
    fn choose(
        &self,
        txn: Txn,
        objects: &mut Objects<'_>,
        ops: &mut Vec<Op>,
    ) -> Result<(), BackupError> {
        let mut holds = true;
        for compare in &txn.compare {
            let mut versions = self.range(&compare.range).peekable();
            if versions.peek().is_none() {
                holds = holds && holds_for(compare, None, objects)?;
            }
            for (_, version) in versions {
                holds = holds && holds_for(compare, Some(version), objects)?;
            }
        }
        for op in if holds { txn.success } else { txn.failure } {
            match op {
                Op::Txn(inner) => self.choose(*inner, objects, ops)?,
                Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => ops.push(op),
            }
        }
        Ok(())
    }

    fn is_valid(&self, op: &Op) -> bool {
        match op {
            Op::Range(range) => {
                let readable = self.compacted..=self.revision.to_wire();
                range.revision == 0 || readable.contains(&range.revision)
            }
            Op::Put(put) => {
                let leases = self.keyless.default_store().leases();
                let needs_key = put.ignore_value || put.ignore_lease;
                (put.lease == 0 || leases.contains_key(&put.lease))
                    && (!needs_key || self.keys.contains_key(&put.key[..]))
            }
            Op::DeleteRange(_) | Op::Txn(_) => true,
        }
    }

    fn perform(&mut self, op: &Op, chunk: &NumberedObject, time: UnixMs) {
        match op {
            Op::Put(put) => self.put(put, chunk, time),
            Op::DeleteRange(delete) => {
                let keys = self.range(&delete.range).map(|(key, _)| key.clone());
                self.delete(keys.collect(), time);
            }
            Op::Range(_) | Op::Txn(_) => {}
        }
    }

    fn put(&mut self, put: &Put, chunk: &NumberedObject, time: UnixMs) {
        let previous = self.keys.get(&put.key[..]);
        let version = KeyVersion {
            create: previous.map_or(self.revision.next(), |previous| previous.create),
            value: match previous {
                Some(previous) if put.ignore_value => previous.value.clone(),
                _ => chunk.locate(&put.value.bytes),
            },
            expiry: match previous {
                Some(previous) if put.ignore_lease => previous.expiry.clone(),
                _ => Expiry::from_lease(put.lease),
            },
            ..self.next_version(previous.map_or(1, |previous| previous.count + 1))
        };
        self.write(Key::from(&put.key[..]), version, time);
    }

    fn delete(&mut self, keys: Vec<Key>, time: UnixMs) {
        for key in keys {
            self.write(key, self.next_version(0), time);
        }
    }

    /// An empty version at the position of the next write.
    fn next_version(&self, count: u64) -> KeyVersion {
        let revision = self.revision.next();
        let last = self.writes.last().map(IndexedWrite::position);
        let last = last.filter(|last| last.revision == revision);
        KeyVersion {
            revision,
            create: Revision::ZERO,
            count,
            sub: last.map_or(0, |last| last.sub + 1),
            v2_event: V2Event::of_count(count),
            value: Value::empty(),
            expiry: Expiry::from_lease(0),
        }
    }

    fn write(&mut self, key: Key, after: KeyVersion, time: UnixMs) {
        let before = self.set(&key, after.clone());
        self.write_bytes += ENTRY_BYTES + key.len();
        self.writes.push(IndexedWrite { key, time, before, after });
    }

    fn range(&self, range: &KeyRange) -> impl Iterator<Item = (&Key, &KeyVersion)> {
        let keys = (range.bounds()).map(|bounds| self.keys.range::<[u8], _>(bounds));
        keys.into_iter().flatten()
    }
}

/// For a missing key, numbers compare as 0 and value comparisons fail.
fn holds_for(
    compare: &Compare,
    version: Option<&KeyVersion>,
    objects: &mut Objects<'_>,
) -> Result<bool, BackupError> {
    let number = |of: fn(&KeyVersion) -> i64| version.map_or(0, of);
    let ordering = match (&compare.operand, version) {
        (Operand::Version(operand), _) => number(|version| version.count as i64).cmp(operand),
        (Operand::Create(operand), _) => number(|version| version.create.to_wire()).cmp(operand),
        (Operand::Mod(operand), _) => number(|version| version.revision.to_wire()).cmp(operand),
        (Operand::Lease(operand), _) => number(|version| version.expiry.lease()).cmp(operand),
        (Operand::Value(operand), Some(version)) => objects.read(&version.value)?.cmp(operand),
        (Operand::Value(_), None) => return Ok(false),
    };
    Ok(match compare.relation {
        Relation::Equal => ordering.is_eq(),
        Relation::Greater => ordering.is_gt(),
        Relation::Less => ordering.is_lt(),
        Relation::NotEqual => ordering.is_ne(),
    })
}
