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
mod deletions;
mod filter;
mod fold;
mod join;
mod query;
mod range;
mod recovery;
mod reverted;
mod revisions;
mod scan;
mod selection;
mod source;
mod summary;
mod undo;

pub use archive::{Archive, ArchivedState, Damage, Visitor};
pub use deletions::{Deletions, backup_flags};
pub use fold::Rows;
pub use join::{InvalidFoldState, PageJoiner};
pub use query::{ObjectPattern, Query};
pub use quorate_backup::UnknownTime;
pub use range::{RangeError, read_range};
pub use recovery::{Recovery, TooLarge};
pub use reverted::{OperationRef, OperationWrites, RevertError, RevertedWrites};
pub use revisions::{RevisionBatch, Revisions, add_hidden};
pub use scan::{Batch, Scan};
pub use selection::InvalidSelection;
pub use source::{Moment, Source, time_of};
pub use summary::is_printable;
pub use undo::{CompactedWrites, Difference, TargetKey, UndoRules, UndoneObjects, WriteCollector};
