//! The requests that recipes send, and the responses: a small part of v3's Txn.

use bytes::Bytes;

/// A transaction: executes `then` if all conditions in `when` hold, else `otherwise`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Txn {
    /// The conditions. If there are none, `then` is executed.
    pub when: Vec<Compare>,
    /// Executed if all conditions hold.
    pub then: Vec<Op>,
    /// Executed if a condition does not hold.
    pub otherwise: Vec<Op>,
}

impl Txn {
    /// Executes one operation unconditionally.
    pub fn always(op: Op) -> Self {
        Self { then: vec![op], ..Self::default() }
    }

    /// A transaction that executes `op` if `condition` holds, and nothing otherwise.
    pub fn only_if(condition: Compare, op: Op) -> Self {
        Self { when: vec![condition], ..Self::always(op) }
    }
}

/// A revision that a key must have; 0 if the key must not exist.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Compare {
    /// v3's `create_revision`.
    Created(Bytes, i64),
    /// v3's `mod_revision`.
    Modified(Bytes, i64),
}

/// One operation of a [`Txn`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Op {
    /// Writes a key.
    Put {
        /// Its name.
        key: Bytes,
        /// Its value.
        value: Bytes,
        /// The lease that it is attached to; 0 for none.
        lease: i64,
    },
    /// Deletes a key, if it exists.
    Delete(Bytes),
    /// Deletes a key if one with this prefix has a create revision below `before`.
    DeleteBehind {
        /// The key to delete.
        key: Bytes,
        /// The prefix of the others' names.
        prefix: Bytes,
        /// A create revision, itself excluded.
        before: i64,
    },
    /// Reads a key.
    Get(Bytes),
    /// Reads the key with the lowest create revision of those with this prefix.
    Oldest(Bytes),
    /// Reads the key with the highest create revision below `before`, of those with this prefix.
    Newest {
        /// The prefix of their names.
        prefix: Bytes,
        /// A create revision, itself excluded.
        before: i64,
    },
}

impl Op {
    /// A put of `value` at `key`, which is attached to `lease` unless that is 0.
    pub fn put(key: &Bytes, value: Bytes, lease: i64) -> Self {
        Self::Put { key: key.clone(), value, lease }
    }
}

/// The response to a [`Txn`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TxnResponse {
    /// The store's revision after the transaction.
    pub revision: i64,
    /// Whether `then` was executed.
    pub succeeded: bool,
    /// For each executed operation, the key that it read, or `None`.
    pub rows: Vec<Option<Row>>,
}

/// A key as it was read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Row {
    /// Its name.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// v3's `create_revision`.
    pub created: i64,
    /// v3's `mod_revision`.
    pub modified: i64,
    /// How often it was written since it was created.
    pub version: i64,
    /// The lease that it is attached to; 0 for none.
    pub lease: i64,
}
