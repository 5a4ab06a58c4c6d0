//! Why a member's state cannot be trusted, and how a received state can be used.

/// Why a member's state must not be used.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Quarantine {
    /// It differed from the majority's at this entry.
    Differs {
        /// Index of the entry.
        index: u64,
    },
    /// The log cannot be applied, because of corruption.
    Lost {
        /// Term of the last entry that the member may have acknowledged.
        term: u64,
        /// Index of that entry, or [`Self::UNKNOWN_INDEX`].
        index: u64,
        /// The newest entry that can be read.
        readable: ReadableEntry,
    },
    /// Another member's state has replaced it, and some entries that were already applied must
    /// still be applied again.
    Rebuilt {
        /// Index of the last entry that was applied before.
        until: u64,
    },
}

impl Quarantine {
    /// The index of a last entry that is unknown. It is higher than any other, so the member has to
    /// assume that it has acknowledged every entry of the term.
    pub const UNKNOWN_INDEX: u64 = u64::MAX;
}

/// An entry of a corrupt log. If a leader has it, too, the log is not the only copy of any write
/// that can be read from it (REPAIR-5).
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ReadableEntry {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// Identifies it beyond its index and term; 0 if that is unknown.
    pub fingerprint: u64,
}

/// How a state received from another member can be used.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StateUse {
    /// Not at all: this member already has everything in it.
    None,
    /// It replaces this member's state, and the log continues after it.
    StateAndLog,
    /// It replaces only the state: the log is intact, and its later entries are applied again.
    StateOnly,
    /// The state lacks entries that this member has committed, so it belongs to another timeline.
    /// This member must stop (FORK-1).
    Fork,
}
