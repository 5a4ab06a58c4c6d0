//! The replicated state machine: keys and their history, directories, transactions, leases, users.
//!
//! Deterministic: the state depends only on the applied commands, not on a clock, files, threads or randomness. Each
//! command comes with its time and its position in the log. Longer values are read from the log through
//! [`Values`].
//!
//! Applies commands ([`Store::apply`]), reads the state at a revision ([`Store::range`], [`tree`]), and keeps the
//! history that the watches of both APIs read. The caller decides when to expire keys, to compact and to write
//! checkpoints.
//!
//! STORE-1: two stores that applied the same commands with the same times return the same for every read (P3 in
//!     docs/promises.md).
//! STORE-2: a command gets a revision of its own only if it changes something, and revisions only increase.
//! STORE-3: a version is never changed once it is written; compaction only removes versions.
//! STORE-4: a key refers to at most one lease, and that lease refers to the key.
//! STORE-5: a refused command changes nothing.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod alarm;
mod answer;
mod apply;
pub mod auth;
mod chain;
pub mod codec;
pub mod command;
mod digest;
mod history;
mod key;
mod key_set;
mod lease;
mod load;
mod map;
mod member;
pub mod mirror;
mod path;
mod permit;
mod quota;
mod range;
mod read;
mod refusal;
mod revision;
mod since;
mod store;
mod value;
mod walk;
mod work;

pub mod tree;

pub use alarm::{Alarm, AlarmBy, AlarmKind};
pub use apply::{Outcome, RangeReply, Reply, TxnReply};
pub use auth::{Auth, Requester};
pub use chain::{Action, Deadline, DirVersion, ExpiresBy, Expiry, FileVersion, V2Event};
pub use command::{Body, Command};
pub use history::{Change, KeyKind, Position};
pub use key::Key;
pub use key_set::KeySet;
pub use lease::{Lease, LeaseTime};
pub use load::{Loader, file_versions};
pub use member::{Member, MemberChange, Role, StorageId};
pub use range::{KeyEnd, KeyRange};
pub use read::{RangeRows, ReadError, Row};
pub use refusal::Refusal;
pub use revision::{ClusterTime, Revision, UnixMs};
pub use store::{KeyValue, Store};
pub use value::{
    BytesError, CorruptValue, InlineValue, LogPosition, Value, ValueAt, ValueError, Values,
};
pub use walk::{Cursor, Head, dir_row, file_row};
