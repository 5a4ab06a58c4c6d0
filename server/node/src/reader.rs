//! The only way to read the state from outside this crate.
//!
//! A caller passes a closure or a request to the [`Reader`], and gets a result. It never holds a
//! lock. Commands cannot be applied while a closure runs, so a closure does bounded work.
//!
//! There are four ways to run a closure. A view sees no values, and never waits. A read can load
//! values, and waits during a quarantine.
//!
//! | to read | in an `async fn` | in a `poll` function |
//! |---|---|---|
//! | users, leases, alarms | [`Reader::view`] | [`Reader::view_in_poll`] |
//! | a few keys with their values | [`Reader::read`] | [`Reader::poll_read`] |
//!
//! For other needs:
//!
//! | to read | call |
//! |---|---|
//! | the latest revision | [`Reader::revision`] |
//! | users, leases or alarms after a read index | [`Linearized::view`] |
//! | members | [`crate::Node::view_cluster`] |
//! | one step of a long read | [`Reader::read_in_turn`] |
//! | a range or a transaction of any size | [`Reader::range`], [`Reader::txn`] |
//! | one revision in several steps | [`Reader::pin`] |
//! | all versions of all keys | [`Reader::scan_history`], [`Reader::hold`] |
//!
//! A request that waits for anything else, such as a change, ends when [`crate::Node::closed`]
//! resolves.
//!
//! None of these waits for other members. A linearizable read calls [`Reader::read_index`] first.
//!
//! The reader repeats a closure after it has loaded or repaired a value (`values`), or has waited
//! for memory. It lets the long reads of a thread take turns, so that a small request waits behind
//! at most one step of them. It delays the purge of a pinned revision (`long_reads`), and retries a
//! range whose revision was purged nevertheless (`range`).
//!
//! # A read within a read does not compile
//!
//! It could deadlock. One read after the other is fine:
//!
//! ```
//! # use std::task::Context;
//! # use quorate_node::Reader;
//! async fn in_a_task(reader: &Reader) -> bool {
//!     let oldest = reader.view(|store| store.oldest()).await;
//!     reader.view(|store| store.revision() == oldest).await
//! }
//!
//! fn in_poll(reader: &Reader, context: &mut Context<'_>) -> bool {
//!     let oldest = reader.view_in_poll(context, |store| store.oldest());
//!     reader.view_in_poll(context, |store| store.revision() == oldest)
//! }
//! ```
//!
//! But a closure cannot await (LOCKS-1):
//!
//! ```compile_fail,E0728
//! # use quorate_node::Reader;
//! async fn in_a_task(reader: &Reader) -> bool {
//!     reader.view(|store| {
//!         store.revision() == reader.view(|store| store.oldest()).await
//!     }).await
//! }
//! ```
//!
//! Nor can it use the context of a `poll` function, because the outer read has borrowed it. The
//! same holds for the `Unlocked` of this crate's threads.
//!
//! ```compile_fail,E0500
//! # use std::task::Context;
//! # use quorate_node::Reader;
//! fn in_poll(reader: &Reader, context: &mut Context<'_>) -> bool {
//!     reader.view_in_poll(context, |store| {
//!         store.revision() == reader.view_in_poll(context, |store| store.oldest())
//!     })
//! }
//! ```

mod access;
mod encoder;
mod hold;
mod linearized;
mod pace;
mod pages;
mod pinned;
mod range;
mod scan;
mod sorted;
mod values;

pub use access::Reader;
pub use encoder::RangeEncoder;
pub use hold::SnapshotSource;
pub use linearized::Linearized;
pub use pace::Pace;
pub use pages::{PAGE_BYTES, Pages, RangeSummary};
pub use pinned::Pinned;
pub use range::{RangeLimits, RangeOutput};
pub use scan::Scan;
pub use values::Waits;
