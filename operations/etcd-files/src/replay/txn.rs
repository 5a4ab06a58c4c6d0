//! Evaluates a transaction that etcd accepts and the store refuses, because it writes a key twice.
//!
//! etcd stores both writes, and its reads see the last one. The result has only that one.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::command::{Blob, Op, Put, Txn};
use quorate_store::mirror::Write;
use quorate_store::{KeyRange, ReadError, Reply, Revision, Store, TxnReply, ValueError, Values};

/// Returns the writes of `txn` in their order; none if etcd has refused it.
pub(super) fn writes(
    store: &Store,
    values: &dyn Values,
    txn: &Txn,
) -> Result<Vec<Write>, ValueError> {
    let reply = match store.read_txn(&without_writes(txn), values) {
        Ok(reply) => reply,
        Err(ReadError::Refused(_)) => return Ok(Vec::new()),
        Err(ReadError::Value(error)) => return Err(error),
    };
    let mut ops = Vec::new();
    add_executed(txn, &reply, &mut ops);
    let mut pending = Pending {
        store,
        values,
        revision: store.revision().next(),
        writes: BTreeMap::new(),
        count: 0,
    };
    for op in ops {
        match op {
            Op::Put(put) if !pending.put(put)? => return Ok(Vec::new()),
            Op::DeleteRange(delete) => pending.delete(&delete.range),
            Op::Put(_) | Op::Range(_) | Op::Txn(_) => {}
        }
    }
    let mut writes: Vec<_> = pending.writes.into_values().collect();
    writes.sort_by_key(|write| write.sub);
    Ok(writes)
}

/// The same transaction, with an empty one in place of each write. It takes the same branches,
/// because all comparisons see the state before the first write.
fn without_writes(txn: &Txn) -> Txn {
    let read = |op: &Op| match op {
        Op::Range(_) => op.clone(),
        Op::Txn(inner) => Op::Txn(without_writes(inner).into()),
        Op::Put(_) | Op::DeleteRange(_) => Op::Txn(Box::default()),
    };
    Txn {
        compare: txn.compare.clone(),
        success: txn.success.iter().map(read).collect(),
        failure: txn.failure.iter().map(read).collect(),
        undo: None,
    }
}

/// Adds the operations of the branches that `reply` has taken.
fn add_executed<'a>(txn: &'a Txn, reply: &TxnReply, ops: &mut Vec<&'a Op>) {
    for (op, (_, reply)) in txn.branch(reply.succeeded).iter().zip(&reply.responses) {
        match (op, reply) {
            (Op::Txn(inner), Reply::Txn(reply)) => add_executed(inner, reply, ops),
            _ => ops.push(op),
        }
    }
}

/// The writes of a revision on top of the store.
struct Pending<'a> {
    store: &'a Store,
    values: &'a dyn Values,
    revision: Revision,
    /// The last write of each key.
    writes: BTreeMap<Bytes, Write>,
    /// All writes so far, including replaced ones.
    count: u32,
}

impl Pending<'_> {
    /// Returns false if the put is refused. etcd never lets a transaction put a key twice, so an
    /// earlier write of the key is a deletion.
    fn put(&mut self, put: &Put) -> Result<bool, ValueError> {
        if put.lease != 0 && !self.store.leases().contains_key(&put.lease) {
            return Ok(false);
        }
        let is_deleted = self.writes.contains_key(&put.key);
        let previous = if is_deleted { None } else { self.store.live_version(&put.key) };
        let mut value = put.value.clone();
        let mut lease = put.lease;
        match previous {
            None if put.ignore_value || put.ignore_lease => return Ok(false),
            None => {}
            Some(previous) => {
                if put.ignore_value {
                    value = Blob::new(previous.read(&put.key, self.values)?.into_owned().into());
                }
                if put.ignore_lease {
                    lease = previous.expiry().lease();
                }
            }
        }
        let (create, count) =
            previous.map_or((self.revision, 0), |old| (old.create(), old.count()));
        self.add(Write {
            create,
            version: count + 1,
            lease,
            value,
            ..self.deletion(put.key.clone())
        });
        Ok(true)
    }

    fn delete(&mut self, range: &KeyRange) {
        let stored = self.store.scan(range, self.store.revision());
        let stored = stored.map(|row| Bytes::copy_from_slice(row.key));
        let unchanged = stored.filter(|key| !self.writes.contains_key(key));
        let puts = self.writes.values().filter(|write| write.version > 0);
        let puts = puts.map(|write| write.key.clone()).filter(|key| range.contains(key));
        let mut keys: Vec<_> = unchanged.chain(puts).collect();
        keys.sort_unstable();
        for key in keys {
            self.add(self.deletion(key));
        }
    }

    fn deletion(&self, key: Bytes) -> Write {
        Write {
            revision: self.revision,
            sub: self.count,
            key,
            create: self.revision,
            version: 0,
            lease: 0,
            value: Blob::new(Bytes::new()),
        }
    }

    fn add(&mut self, write: Write) {
        self.count += 1;
        self.writes.insert(write.key.clone(), write);
    }
}
