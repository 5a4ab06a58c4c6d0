//! What an import may lose. The commands refuse each risk until the operator has accepted it.

/// The revisions that a server never compacts by default.
pub(super) const ALWAYS_RETAINED_REVISIONS: u64 = 1_000;

/// A loss that only the operator can rule out or accept.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ImportRisk {
    /// The server would compact the imported history later.
    #[error(
        "etcd was never compacted, so its clients may rely on old revisions, but Quorate compacts \
         history by default. To keep it, start the server with --auto-compaction-retention=0"
    )]
    NeverCompacted,
    /// The v2 store has no history, and both APIs share one sequence of revisions.
    #[error("importing etcd's v2 keys compacts the v3 history up to revision {0}")]
    V2Keys(u64),
    /// The history before this revision was left out.
    #[error("the history before revision {0} does not fit into the memory limit")]
    Memory(i64),
    /// Another member may have acknowledged later writes.
    #[error(
        "this etcd was one of {members} members, and its log ends at term {term}, index {index}. \
         Another member may have later writes"
    )]
    OtherMembers {
        /// The size of the cluster.
        members: usize,
        /// The term of the last entry.
        term: u64,
        /// The index of the last entry.
        index: u64,
    },
}
