//! Reads from the history of a store what has changed, and what was deleted. No I/O.
//!
//! A member runs this on its own store. Both the member and `quoratectl --from-backup` also run it
//! on the stores that they rebuild from a backup, so all give the same answers.
//!
//! Work is done in steps of two halves. `read` copies a bounded [`Batch`] out of a [`Source`]; it
//! changes nothing, so a member can repeat it once a value is in memory. `add` decodes the batch,
//! which is the slow half, and needs no lock.
//!
//! Source: docs/decisions/019-flight-recorder.md.

mod archive;
mod cascade;
mod changes;
mod deletions;
mod filter;
mod query;
mod recovery;
mod revisions;
mod scan;
mod selection;
mod source;
mod undo;
mod versions;

pub use archive::{Archive, ArchivedState, Damage, Visitor};
pub use changes::{Changes, summarize};
pub use deletions::{Deletions, backup_flags};
pub use query::{ObjectPattern, Query};
pub use recovery::{MAX_VERSIONS, Recovery, TooLarge};
pub use revisions::{RevisionBatch, Revisions};
pub use scan::{Batch, Scan};
pub use selection::InvalidSelection;
pub use source::{Moment, Source, version};
pub use undo::{Difference, TargetKey, UndoRules, UndoneObjects};
pub use versions::Versions;
