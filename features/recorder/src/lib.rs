//! Reads from the history of a store what has changed, and what was deleted. No I/O.
//!
//! A member runs this on its own store, and `quoratectl --from-backup` on the stores that it
//! rebuilds from a backup. So both give the same answers. A member also adds the writes that it
//! streams out of its backup ([`Search`]).
//!
//! Work is done in steps of two halves. `read` copies a bounded [`Batch`] out of a [`Source`]; it
//! changes nothing, so a member can repeat it once a value is in memory. `add` decodes the batch,
//! which is the slow half, and needs no lock.
//!
//! Source: docs/decisions/019-flight-recorder.md.

mod cascade;
mod changes;
mod deletions;
mod filter;
mod query;
mod recovery;
mod scan;
mod selection;
mod source;

pub use changes::{Changes, summarize};
pub use deletions::{Deletions, TooManyDeletions, backup_flags};
pub use query::{ObjectPattern, Query};
pub use recovery::{MAX_VERSIONS, Recovery, TooLarge};
pub use scan::{Batch, Scan, Search, Write};
pub use selection::InvalidSelection;
pub use source::{Moment, Source, version, version_of};
