//! The v2 tree on top of the key space: paths, directories and events.
//!
//! Contains v2's write requests ([`Request`]), paths ([`Path`]), and the data of all v2 responses
//! and events. Events are always derived from versions and their v2 events (one-store.md M4), so
//! that live watches, resumed watches and write responses agree. HTTP, error codes and JSON are
//! handled by `api::v2`.
//!
//! TREE-1: if a path has a directory entry, all its ancestors have one (one-store.md M1).
//! TREE-2: a write that is not refused has exactly one event.
//!
//! Source: docs/spec/v2-api.md §1, one-store.md.

mod apply;
mod event;
mod guest;
mod list;
mod renewal;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub use crate::command::tree::{Condition, Op, Request, Write};
pub use crate::path::{
    MAX_BYTES, MAX_ELEMENTS, Path, PathError, ancestors, below, has_hidden, is_path,
};
pub use crate::refusal::TreeRefusal as Refusal;
pub use apply::Reply;
pub(crate) use apply::{apply, end_deletion, expire, import, recursive_deletion, repeat};
pub use event::{Event, EventNode, Scan, Watch, removes_directory};
pub use guest::GuestScope;
pub use list::{Lister, Walk, WalkStep};
pub use view::{DirImage, FileOrDir, View};
