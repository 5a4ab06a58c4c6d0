//! The one test for forks: whether two logs have the same past.
//!
//! Raft identifies an entry by its term and index. That fails once disks are rolled back or copied,
//! because each side then uses the same terms for other commands. An [`Epoch`] adds a hash of the
//! term's first command, which no other leader writes. So two logs that share an epoch share all
//! commands before it, and within it the shorter log is a prefix of the longer one. A state keeps
//! its epochs when its history is compacted and its log is freed.
//!
//! ```text
//! ours    [2 a: ..10] [3 b: ..14]
//! theirs  [2 a: ..10] [3 b: ..20] [4 c: ..25]    ours is a prefix
//! copy    [2 a: ..10] [3 x: ..14]                diverges from both at 11
//! ```
//!
//! A copy of a leader's memory continues its epoch, so epochs cannot tell it from the original.
//! Only the commands themselves can: those in two logs, or those in a store's history
//! ([`Store::lacks_write`]).
//!
//! PAST-1: unless a leader's memory was copied, [`Ancestry::compare`] gives no wrong answer.
//! PAST-2: it answers for any two states with timelines, unless one has forgotten the term in which
//!     the other ends.
//!
//! Source: docs/decisions/031-timelines.md.

use crate::history::Change;
use crate::timeline::MAX_EPOCHS;
use crate::{Ancestry, Epoch, Relation, Revision, Store, UnixMs};

/// How one past relates to another.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Comparison {
    /// They have the same commands.
    Equal,
    /// The other one has all commands of this one.
    Prefix,
    /// This one has all commands of the other one.
    Extends,
    /// Each has a command that the other lacks. The index follows the last command that both are
    /// known to have.
    DivergesAt(u64),
    /// Their logs began apart: they are from different clusters, or a restore lies between them.
    Separate,
    /// The epochs prove none of the above. The caller must not merge the two, or discard either.
    Unknown,
}

/// Identifies a write among those that copies of a cluster have made at one revision.
#[derive(Clone, Copy, Debug)]
pub struct WriteId {
    revision: Revision,
    wall: UnixMs,
}

impl Ancestry {
    /// How the past of this state relates to that of `other`. Without a timeline, an ancestry may
    /// lack any of its earlier epochs, so it can also describe only the end of a log.
    pub fn compare(&self, other: &Self) -> Comparison {
        if let (Some(ours), Some(theirs)) = (&self.timeline, &other.timeline)
            // A branch begins with a command in the same log, so the epochs decide.
            && !matches!(ours.relation(theirs), Relation::Same | Relation::Branch)
        {
            return Comparison::Separate;
        }
        match (self.is_prefix_of(other), other.is_prefix_of(self)) {
            (Some(true), Some(true)) => Comparison::Equal,
            (Some(true), _) => Comparison::Prefix,
            (_, Some(true)) => Comparison::Extends,
            (Some(false), Some(false)) => Comparison::DivergesAt(self.last_common_index(other) + 1),
            (None, _) | (_, None) => Comparison::Unknown,
        }
    }

    /// Whether `other` has all commands of this past; `None` if the epochs do not show it.
    fn is_prefix_of(&self, other: &Self) -> Option<bool> {
        let Some(last) = self.epochs.0.last() else {
            // Commands that were converted from an old format have neither epochs nor a timeline.
            return (self.timeline.is_some() && other.timeline.is_some()).then_some(true);
        };
        if let Some(same) = other.find(last) {
            return Some(last.last_index <= same.last_index);
        }
        let has_all_epochs = other.timeline.is_some() && other.epochs.0.len() < MAX_EPOCHS;
        let oldest = other.epochs.0.first();
        let is_older =
            oldest.is_none_or(|first| last.term < first.term && last.last_index < first.last_index);
        (has_all_epochs || !is_older).then_some(false)
    }

    /// The index of the last command that both are known to have; 0 if there is none.
    fn last_common_index(&self, other: &Self) -> u64 {
        let common = self.epochs.0.iter().rev().find_map(|ours| Some((ours, other.find(ours)?)));
        common.map_or(0, |(ours, theirs)| ours.last_index.min(theirs.last_index))
    }

    fn find(&self, epoch: &Epoch) -> Option<&Epoch> {
        let mut epochs = self.epochs.0.iter();
        epochs.find(|ours| ours.term == epoch.term && ours.fingerprint == epoch.fingerprint)
    }
}

impl Comparison {
    /// Whether both pasts are known to be parts of one log.
    pub fn is_same_log(self) -> bool {
        matches!(self, Self::Equal | Self::Prefix | Self::Extends)
    }

    /// Whether the pasts are known to be of different logs.
    pub fn is_conflict(self) -> bool {
        matches!(self, Self::DivergesAt(_) | Self::Separate)
    }
}

impl Store {
    /// Its newest write, if the history has it. A mirror has none: its revisions are those of its
    /// source, and may repeat.
    pub fn newest_write(&self) -> Option<WriteId> {
        let Change { revision, wall, .. } = self.changes(self.revision()).next()?;
        let is_known = revision == self.revision() && wall.0 > 0 && self.mirror().is_none();
        is_known.then_some(WriteId { revision, wall })
    }

    /// Whether the history proves that this store lacks the [`Self::newest_write`] of an older one.
    pub fn lacks_write(&self, write: WriteId) -> bool {
        let change = self.changes(write.revision).next();
        let has_write = change.is_some_and(|change| change.wall == write.wall);
        write.revision > self.oldest() && self.mirror().is_none() && !has_write
    }
}

#[cfg(test)]
mod tests;
