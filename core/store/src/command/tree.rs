//! Requests that write to the v2 tree, and their encoding in the log.

use alloc::vec::Vec;
use bytes::Bytes;

use crate::codec::{DecodeError, Read, Tagged as _, Wire, Write as _};
use crate::path::Path;
use crate::wire;

use super::Blob;

/// A write to the v2 tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// The node.
    pub path: Path,
    /// The operation.
    pub op: Op,
}

/// A write operation of v2.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// Creates or replaces a node.
    Set {
        /// Create a directory instead of a file.
        dir: bool,
        /// The new content.
        write: Write,
    },
    /// Creates a node that does not exist yet.
    Create {
        /// Create a directory instead of a file.
        dir: bool,
        /// Create a child named after the new revision (POST).
        in_order: bool,
        /// The new content; `refresh` is ignored.
        write: Write,
    },
    /// Changes an existing file, or a directory's ttl.
    Update {
        /// The new content.
        write: Write,
    },
    /// Changes a file if it meets a condition.
    CompareAndSwap {
        /// The condition.
        condition: Condition,
        /// The new content.
        write: Write,
    },
    /// Removes a file or directory.
    Delete {
        /// Allow deleting an empty directory.
        dir: bool,
        /// Allow deleting a directory with everything below it.
        recursive: bool,
    },
    /// Removes a file if it meets a condition.
    CompareAndDelete {
        /// The condition.
        condition: Condition,
    },
}

/// The new content of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    /// The value; ignored for directories.
    pub value: Blob,
    /// Time to live in seconds; `None` for no limit. As in etcd, an expiration after the year 2262
    /// also means no limit, because nanoseconds since 1970 overflow.
    pub ttl_s: Option<u64>,
    /// Keep the value and notify no v2 watcher.
    pub refresh: bool,
}

/// The condition of a compare-and-swap or -delete. At least one field is set.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Condition {
    /// The expected value. Not empty.
    pub value: Option<Bytes>,
    /// The expected `modifiedIndex`; 0 for any.
    pub index: u64,
}

impl Request {
    /// Whether it only renews a TTL.
    pub fn is_refresh(&self) -> bool {
        match &self.op {
            Op::Set { write, .. }
            | Op::Create { write, .. }
            | Op::Update { write }
            | Op::CompareAndSwap { write, .. } => write.refresh,
            Op::CompareAndDelete { .. } | Op::Delete { .. } => false,
        }
    }

    /// Size of the path and values, for the limit on requests.
    pub fn size_bytes(&self) -> usize {
        let expected = |condition: &Condition| condition.value.as_ref().map_or(0, Bytes::len);
        let written = |write: &Write| write.value.bytes.len();
        let values = match &self.op {
            Op::Set { write, .. } | Op::Create { write, .. } | Op::Update { write } => {
                written(write)
            }
            Op::CompareAndSwap { condition, write } => expected(condition) + written(write),
            Op::CompareAndDelete { condition } => expected(condition),
            Op::Delete { .. } => 0,
        };
        self.path.as_bytes().len() + values
    }
}

/// The path is between the tag and the fields of the operation.
impl Wire for Request {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(self.op.tag());
        self.path.encode(out);
        self.op.encode_fields(out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let tag = read.u8()?;
        Ok(Self { path: Path::decode(read)?, op: Op::decode_fields(tag, read)? })
    }
}

wire! {
    enum Op {
        1 => Set { dir, write },
        2 => Create { dir, in_order, write },
        3 => Update { write },
        4 => CompareAndSwap { condition, write },
        5 => Delete { dir, recursive },
        6 => CompareAndDelete { condition },
    } else "tree operation"
}

wire! { struct Write { value, ttl_s, refresh } }

impl Wire for Path {
    fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(self.as_bytes());
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Self::parse(read.bytes()?).map_err(|_| DecodeError::Bad("path"))
    }
}

impl Wire for Condition {
    fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(self.value.as_deref().unwrap_or_default());
        out.u64(self.index);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        // An empty value encodes `None`: v2 cannot compare with an empty value.
        let value = Some(read.bytes()?).filter(|value| !value.is_empty());
        Ok(Self { value, index: read.u64()? })
    }
}
