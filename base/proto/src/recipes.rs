//! Coordination recipes on top of keys: a lock, an election, a semaphore.
//!
//! A recipe takes a [`TxnResponse`] and returns the next request. The caller sends this request
//! over gRPC, directly to the store, or over a simulated network. So the server's Lock and Election
//! services, `quoratectl`, the scheduler and `sim` share the same code.
//!
//! Locks and elections have etcd's key format, so etcd's clients and ours can contend for the same
//! lock. Recipes do not connect, wait, read a clock, or keep a lease alive. The holder of a lock
//! must keep its lease alive, and stop its work before the lease expires.
//!
//! RECIPE-1: Of all contenders for a name, the one whose key was created first is the holder.
//! RECIPE-2: A holder's create revision is its fencing token: greater than that of every earlier
//! holder.
//! RECIPE-3: A write with [`LockGrant::guard`] takes effect only while the lock is held, even if
//! the client was paused before.
//!
//! Source: etcd's `client/v3/concurrency`; docs/spec/v3-api.md §2.9, docs/spec/v2-api.md §5.1.

mod contender;
mod election;
mod semaphore;
#[cfg(feature = "store")]
mod store;
mod txn;
mod wire;

use bytes::Bytes;

pub use contender::{Contender, LockGrant, Next, key_suffix};
pub use election::{LeaderStatus, leader};
pub use semaphore::{InvalidSemaphore, Semaphore, SemaphoreError};
#[cfg(feature = "store")]
pub use store::below;
pub use txn::{Compare, Op, Row, Txn, TxnResponse};

/// The `range_end` of a range that contains all keys with this prefix.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}
