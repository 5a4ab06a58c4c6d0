//! Recognizes the v2 writes that renew a TTL.
//!
//! A lease is renewed without a write, so a full quota ends no lock of v3. In v2, the holder of a
//! lock writes its key again, with a refresh or with the same value.

use super::{FileOrDir, Op, Request, View};
use crate::{Operation, Store};

/// The longest value of a key whose writes count as renewals, in bytes. Each write adds that much
/// history.
const MAX_VALUE_BYTES: usize = 4 << 10;

impl Store {
    /// Whether a command gives a new TTL to a v2 node that has one, and adds nothing to the live
    /// keys.
    pub fn is_ttl_renewal(&self, operation: &Operation) -> bool {
        let Operation::Tree(Request { path, op }) = operation else {
            return false;
        };
        let write = match op {
            Op::Set { dir: false, write }
            | Op::Update { write }
            | Op::CompareAndSwap { write, .. } => write,
            Op::Set { dir: true, .. }
            | Op::Create { .. }
            | Op::Delete { .. }
            | Op::CompareAndDelete { .. } => return false,
        };
        if write.ttl_s.is_none() {
            return false;
        }
        match View::new(self, self.revision).get(path.as_bytes()) {
            Some(FileOrDir::File(version)) => {
                version.expiry().deadline().is_some()
                    && version.value_len() <= MAX_VALUE_BYTES
                    && write.value.bytes.len() <= version.value_len()
            }
            Some(FileOrDir::Dir(image)) => image.deadline.is_some(),
            None => false,
        }
    }
}
