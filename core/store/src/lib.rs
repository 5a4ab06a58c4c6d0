//! The replicated state machine: keys and their history, directories, transactions, leases, users.
//!
//! Raft gives every member the same commands in the same order. This crate turns them into the same
//! state. It is deterministic: it has no clock, files, threads or randomness, and each command
//! brings its own time. It never acts by itself. Its caller, the `member` crate, decides when to
//! expire a lease, compact the history or write a checkpoint.
//!
//! # Commands
//!
//! A write begins as an [`Operation`], such as a put or a transaction. The member that received the
//! request checks it ([`Operation::check`]) and encodes it as a [`Proposal`](command::Proposal).
//! The leader stamps that with the cluster time, which makes it an entry of the log. Once the entry
//! is committed, every member decodes it into a [`Command`] for [`ReplicatedState::apply`].
//! That changes the members, or passes the command to the [`Store`]: the key space.
//!
//! Applying can fail in two ways. A [`Refusal`], such as an unknown lease, follows from the state.
//! It is the same on every member, and is the client's response. A [`ValueError`] means that this
//! member's disk has failed it. The other members have applied the command, so this one must not
//! continue with its state. There is no rollback: a command checks everything before it writes.
//!
//! # Revisions and versions
//!
//! Nothing is overwritten. The store has one counter, the [`Revision`], which each command that
//! writes keys increases. A put adds a [`KeyVersion`] with that revision to the key's *chain* of
//! versions, and a delete adds a *tombstone*. After `put a`, `put b`, `put a` and `delete b`:
//!
//! ```text
//!   revision     2        3        4        5
//!   chain of a   "one"             "two"
//!   chain of b            "x"               tombstone
//!   history      a        b        a        b
//! ```
//!
//! A read at revision 3 takes from each chain the last version at or before 3: `a` is "one" and `b`
//! is "x". Later writes cannot change that result. So a long read needs no copy of the state and
//! no lock from start to end: it remembers a revision and its last key, and continues later.
//!
//! The chains are in a map that is ordered by key, for ranges. The *history* lists the same
//! versions by revision, for watches ([`Store::changes`]). A watcher is only a [`Position`] in it.
//! It reads past and new events in the same way, and a slow one falls behind without using memory.
//!
//! The same holds for a write in progress. A command that deletes very many keys is applied in
//! slices ([`ReplicatedState::apply_slice`]), and the revision advances only after the last one.
//!
//! # Compaction and purge
//!
//! Old versions would fill the memory, and are removed in two steps. *Compaction* is a command. It
//! only moves the oldest revision that may be read, so all members refuse the same reads.
//! [`Store::purge`] then frees the versions that no read can see. Each member purges by itself, in
//! small steps between commands, and clients cannot observe how far it is.
//!
//! # Values
//!
//! Keys and versions are in memory, but most values are not. A value is already on disk in the log
//! entry that wrote it, so its version stores only the location and a checksum ([`ValueAt`]). Only
//! values of up to 22 bytes are stored inline. Reads get the bytes through the trait [`Values`].
//! Locations differ between members, and are not part of the replicated state.
//!
//! # The rest of the state
//!
//! - [`tree`] shows the same keys as v2's files and directories. A write through one API is
//!   visible through the other, and v2's index is the revision.
//! - A [`Lease`] is a set of keys that are deleted together. The leader counts its time down, and
//!   proposes its revocation. The deadlines of v2 nodes are in the store, but they, too, expire
//!   only by a command.
//! - Users and roles ([`auth`]), members and alarms are replicated like keys, but have no history.
//! - A [`mirror`] repeats the writes of another cluster during a migration.
//!
//! [`ReplicatedState::walk`] encodes the state as rows, for a checkpoint or another member, while
//! commands are still applied. A [`Loader`] builds a state from such rows. Members compare
//! [`ReplicatedState::digest`] to detect that their states have diverged.
//!
//! # Example
//!
//! ```
//! use std::borrow::Cow;
//!
//! use bytes::Bytes;
//! use quorate_store::command::{Blob, Operation, Proposal, Put, Range, RequestId};
//! use quorate_store::{
//!     BytesError, ClusterTime, Command, KeyRange, LogPosition, ReadError, Refusal, Revision,
//!     Store, UnixMs, ValueAt, Values,
//! };
//!
//! // A log with one segment, in memory.
//! struct Log(Vec<u8>);
//!
//! impl Values for Log {
//!     fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
//!         Ok(Cow::Borrowed(&self.0[at.offset as usize..][..at.len as usize]))
//!     }
//! }
//!
//! // What a member does with a write, without Raft: encode it, log it, and apply it.
//! fn commit(store: &mut Store, log: &mut Log, operation: Operation) -> Revision {
//!     let entry = Proposal::new(RequestId::default(), UnixMs(0), &operation).stamp(ClusterTime(0));
//!     let position = LogPosition { segment: 1, offset: log.0.len() as u32 };
//!     log.0.extend_from_slice(&entry);
//!     let command = Command::decode(&entry).expect("a valid command");
//!     store.apply(command, position, log).expect("readable values").revision
//! }
//!
//! let put = |value: &'static str| {
//!     let key = Bytes::from("a");
//!     let value = Blob::new(Bytes::from(value));
//!     let prev_kv = false;
//!     let ignore_value = false;
//!     let ignore_lease = false;
//!     Operation::Put(Put { key, value, lease: 0, prev_kv, ignore_value, ignore_lease })
//! };
//! let get = |store: &Store, log: &Log, revision| {
//!     let range = Range { revision, ..Range::all(KeyRange::point(Bytes::from("a"))) };
//!     store.range_reply(&range, log).map(|reply| reply.kvs[0].value.clone())
//! };
//!
//! let mut store = Store::default();
//! let mut log = Log(Vec::new());
//! assert_eq!(commit(&mut store, &mut log, put("one")).get(), 2);
//! assert_eq!(commit(&mut store, &mut log, put("two, which stays in the log")).get(), 3);
//!
//! // Revision 0 means the latest. The older version can still be read, and watched.
//! assert_eq!(get(&store, &log, 0)?, "two, which stays in the log");
//! assert_eq!(get(&store, &log, 2)?, "one");
//! assert_eq!(store.changes(Revision::new(2)).count(), 2);
//!
//! // A compaction uses no revision. It takes effect at once, and the purge frees memory later.
//! assert_eq!(commit(&mut store, &mut log, Operation::Compact { revision: 3 }).get(), 3);
//! assert!(matches!(get(&store, &log, 2), Err(ReadError::Refused(Refusal::Compacted { .. }))));
//! let bytes_before = store.live_bytes();
//! while store.purge(100) {}
//! assert!(store.live_bytes() < bytes_before);
//! # Ok::<(), ReadError>(())
//! ```
//!
//! # Invariants
//!
//! STORE-1: two stores that applied the same commands with the same times return the same for every
//!     read (P3 in docs/promises.md).
//! STORE-2: a command gets a revision of its own only if it changes something, and revisions only
//!     increase.
//! STORE-3: a version is never changed once it is written; compaction only removes versions.
//! STORE-4: a key refers to at most one lease, and that lease refers to the key.
//! STORE-5: a refused command changes nothing.
//!
//! Formats: docs/formats/command.md, docs/formats/state.md.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod alarm;
mod allocation;
mod apply;
pub mod auth;
mod authors;
mod chain;
pub mod codec;
pub mod command;
mod cost;
mod difference;
mod digest;
mod forecast;
mod format;
mod history;
mod key;
mod key_set;
mod lease;
mod lease_times;
mod load;
mod map;
mod member;
mod membership;
mod memory;
pub mod mirror;
mod obsolete;
mod past;
mod path;
mod permit;
mod quota;
mod range;
mod read;
mod refusal;
mod request_id;
mod revision;
mod since;
mod state;
mod store;
mod timeline;
mod undo_marks;
mod value;
mod version;
mod walk;

pub mod tree;

pub use alarm::{Alarm, AlarmBy, AlarmKind};
pub use apply::{Outcome, Paused, RangeReply, Reply, Sliced, TxnReply};
pub use auth::{Auth, Requester};
pub use chain::{Action, Deadline, DirVersion, ExpiresBy, Expiry, V2Event};
pub use command::{Command, Operation};
pub use cost::{Cost, CostLimits};
pub use difference::{Difference, StatePart};
pub use forecast::{MemoryForecast, MemoryGrowth};
pub use history::{Change, KeyKind, Position};
pub use key::Key;
pub use key_set::KeySet;
pub use lease::{Lease, LeaseTime};
pub use lease_times::LeaseTimes;
pub use load::{Loader, key_versions};
pub use member::{ClusterSize, MemberChange, MemberInfo, Role, StorageId};
pub use membership::Membership;
pub use memory::{
    CHANGE_MEMORY_BYTES, LEASE_COPY_MEMORY_BYTES, LEASE_TIMER_MEMORY_BYTES, key_memory_bytes,
};
pub use past::{Comparison, WriteId};
pub use quorate_memory::Refusal as MemoryRefusal;
pub use range::{Bounds, KeyEnd, KeyRange};
pub use read::{RangeRows, ReadError, Row};
pub use refusal::Refusal;
pub use revision::{ClusterTime, Revision, UnixMs};
pub use state::ReplicatedState;
pub use store::{KeyValue, Store};
pub use timeline::{
    Ancestor, Ancestry, Epoch, Epochs, Predecessors, Relation, Replaced, Timeline, TimelineId,
};
pub use value::{
    BytesError, CorruptValue, InlineValue, LogPosition, UnsyncedValue, Value, ValueAt, ValueError,
    Values,
};
pub use version::{KeyVersion, VersionFields, prefetch};
pub use walk::{Cursor, Head, dir_row, is_dir_or_clock_row, key_row};
