//! Which history a cluster has, and which earlier ones it replaces.
//!
//! A *history* begins when a cluster is created, restored or rescued. Cluster ids cannot name
//! histories, because equal settings give equal ids. The origin is part of the replicated state, so
//! a cluster knows it whatever is deleted from its backup location.
//!
//! Source: docs/decisions/014-backups.md.

use alloc::vec::Vec;

use crate::wire;

/// How a history has begun. It never changes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Origin {
    /// The unique id of the history.
    pub history: u64,
    /// Its first revision; 0 unless it was restored or rescued into a backup location.
    pub first_revision: u64,
    /// The histories that it replaces, in the order of their ids.
    pub replaced: Vec<Replaced>,
}

/// A history that another one replaces.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Replaced {
    /// Its id.
    pub history: u64,
    /// The log index of its last upload at that time. A later one means that it still runs.
    pub last_index: u64,
}

/// What a new history must know about the earlier ones.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Predecessors {
    /// The highest revision that any of them is known to have reached.
    pub highest_revision: u64,
    /// See [`Origin::replaced`].
    pub replaced: Vec<Replaced>,
}

impl Origin {
    /// The [`Replaced::last_index`] of a history, if this one replaces it.
    pub fn replaces(&self, history: u64) -> Option<u64> {
        let replaced = self.replaced.iter().find(|replaced| replaced.history == history);
        replaced.map(|replaced| replaced.last_index)
    }

    /// The ids of this history and of those that it replaces.
    pub fn histories(&self) -> impl Iterator<Item = u64> + '_ {
        self.replaced.iter().map(|replaced| replaced.history).chain([self.history])
    }
}

wire! { struct Origin { history, first_revision, replaced } }
wire! { struct Replaced { history, last_index } }
wire! { struct Predecessors { highest_revision, replaced } }
