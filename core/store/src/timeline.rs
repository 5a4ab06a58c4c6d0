//! Where a cluster's data comes from.
//!
//! A *timeline* is one sequence of writes. The first command of a new cluster names one. A restore
//! and a rescue begin another one, and so does a leader that finds a copy's writes in its backup.
//! Cluster ids cannot name timelines, because equal settings give equal ids.
//!
//! A copied or rolled-back machine has the same timeline as its original. Only their [`Epochs`]
//! differ, once either has started again. [`Ancestry::compare`] compares both.
//!
//! TIMELINE-1: a state has a timeline before its first client's write takes effect.
//! TIMELINE-2: only clients' writes raise [`Ancestry::client_writes`].
//!
//! Source: docs/decisions/031-timelines.md.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use sha2::{Digest as _, Sha256};

use crate::codec::{DecodeError, Read, Wire, Write};
use crate::wire;

/// Every id has these bits. So it has 16 digits, and YAML does not take it for a number.
const ID_BITS: u64 = 0xc << 60;
/// The number of ancestors that a timeline remembers.
const MAX_ANCESTORS: usize = 64;
/// The number of epochs that a state remembers.
pub(crate) const MAX_EPOCHS: usize = 128;

/// The part of the replicated state that tells its past from that of other clusters.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Ancestry {
    /// `None` until a new or imported cluster applies its first command.
    pub timeline: Option<Timeline>,
    /// The number of clients' commands that have changed keys, users or roles, including those of
    /// its ancestors. Data that was imported or restored counts as at least one.
    pub client_writes: u64,
    /// The last terms of its log.
    pub epochs: Epochs,
}

/// The id of a timeline, and the name of its folder in a backup. It is printed in hexadecimal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct TimelineId(pub u64);

/// How a timeline has begun.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Timeline {
    /// Its id.
    pub id: TimelineId,
    /// The timeline with which its cluster has begun. It differs from `id` only in a branch.
    pub root: TimelineId,
    /// The revision with which it begins; 0 if it is the first one of a new cluster.
    pub first_revision: u64,
    /// The [`Ancestry::client_writes`] at that revision.
    pub inherited_writes: u64,
    /// Its parent, that one's parent, and so on.
    pub ancestors: Vec<Ancestor>,
    /// The timelines that the operator has given up for it, in the order of their ids.
    pub replaced: Vec<Replaced>,
}

/// A timeline that has a part of a cluster's past.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ancestor {
    /// Its id.
    pub id: TimelineId,
    /// See [`Timeline::first_revision`].
    pub first_revision: u64,
    /// The last revision in its backup that is known to belong to that past.
    pub last_revision: u64,
}

/// A timeline that another one replaces.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Replaced {
    /// Its id.
    pub id: TimelineId,
    /// Its [`Ancestry::client_writes`] at that time. A higher count means that it is still in use.
    pub client_writes: u64,
}

/// What a new timeline must know about those in its backup location.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Predecessors {
    /// The highest revision that any of them is known to have reached.
    pub highest_revision: u64,
    /// See [`Timeline::replaced`].
    pub replaced: Vec<Replaced>,
}

/// How one timeline is related to another one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Relation {
    /// They are the same. One side may still be a copy of the other.
    Same,
    /// They began as one cluster, and at least one is a branch. Neither replaces the other.
    Branch,
    /// It replaces the other one, which had this number of clients' writes then.
    Replaces(u64),
    /// The other one replaces it.
    ReplacedBy,
    /// Both replace the same cluster, or one replaces a branch of the other.
    Sibling,
    /// They belong to different clusters. A trial restore is unrelated to its source.
    Unrelated,
}

/// The commands of one Raft term. Copies of a cluster use the same terms for different commands.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Epoch {
    /// Its Raft term.
    pub term: u64,
    /// A hash of its first command, which has a request id and a time.
    pub(crate) fingerprint: u64,
    /// The log index of its last command so far; 0 if the log has had none.
    pub last_index: u64,
}

/// The last 128 epochs of a log, oldest first. A term without commands has none.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Epochs(pub(crate) Vec<Epoch>);

impl Ancestry {
    /// Approximate memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let mut bytes = self.epochs.0.capacity() * size_of::<Epoch>();
        if let Some(Timeline { ancestors, replaced, .. }) = &self.timeline {
            bytes += ancestors.capacity() * size_of::<Ancestor>();
            bytes += replaced.capacity() * size_of::<Replaced>();
        }
        bytes as u64
    }

    /// Notes that a command is about to be applied. The first one names the timeline (TIMELINE-1).
    /// That is usually a member's `Publish`, which has the random id of its directory.
    #[inline]
    pub(crate) fn begin_command(&mut self, index: u64, term: u64, command: &[u8]) {
        self.epochs.append(index, term, command);
        let id = TimelineId(self.epochs.last().fingerprint | ID_BITS);
        self.timeline.get_or_insert_with(|| Timeline::new(id));
    }

    /// Begins the timeline `id`, unless an earlier command has already branched from `parent`.
    pub(crate) fn branch(
        &mut self,
        parent: TimelineId,
        id: TimelineId,
        revision: u64,
        client_writes: u64,
    ) {
        let Some(timeline) = self.timeline.as_mut().filter(|timeline| timeline.id == parent) else {
            return;
        };
        // Both sides have the state with which the parent began.
        let revision = revision.max(timeline.first_revision);
        timeline.ancestors = timeline.ancestors_up_to(revision);
        timeline.first_revision = revision;
        timeline.inherited_writes = client_writes.max(timeline.inherited_writes);
        timeline.id = id;
    }
}

impl TimelineId {
    /// An id that is unique if these numbers are.
    pub fn derive(numbers: impl IntoIterator<Item = u64>) -> Self {
        let bytes: Vec<_> = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
        Self(hash(&bytes) | ID_BITS)
    }

    /// Whether a cluster can have this id.
    pub fn is_valid(self) -> bool {
        self.0 & ID_BITS == ID_BITS
    }
}

impl Timeline {
    /// The first timeline of a cluster. It also stands for a timeline of which only the id is
    /// known.
    pub fn new(id: TimelineId) -> Self {
        Self { id, root: id, ..Self::default() }
    }

    /// Which of the two replaces the other. To compare their writes, use [`Ancestry::compare`].
    pub fn relation(&self, other: &Self) -> Relation {
        if self.id == other.id {
            return Relation::Same;
        }
        if let Some(replaced) = self.replaced.iter().find(|replaced| replaced.id == other.id) {
            return Relation::Replaces(replaced.client_writes);
        }
        if other.replaced.iter().any(|replaced| replaced.id == self.id) {
            return Relation::ReplacedBy;
        }
        if self.root == other.root {
            return Relation::Branch;
        }
        let ours: BTreeSet<_> = self.family().collect();
        if other.family().any(|id| ours.contains(&id)) {
            return Relation::Sibling;
        }
        Relation::Unrelated
    }

    /// The ancestors of a timeline that continues this one after `revision`.
    pub fn ancestors_up_to(&self, revision: u64) -> Vec<Ancestor> {
        let parent =
            Ancestor { id: self.id, first_revision: self.first_revision, last_revision: revision };
        let mut ancestors = Vec::from([parent]);
        for ancestor in self.ancestors.iter().take(MAX_ANCESTORS - 1) {
            let last_revision = ancestor.last_revision.min(revision);
            ancestors.push(Ancestor { last_revision, ..*ancestor });
        }
        ancestors
    }

    fn family(&self) -> impl Iterator<Item = TimelineId> {
        self.replaced.iter().map(|replaced| replaced.id).chain([self.id, self.root])
    }
}

impl Epochs {
    /// The position of the last command.
    pub fn last(&self) -> Epoch {
        self.0.last().copied().unwrap_or_default()
    }

    /// Adds a command. The caller must not skip the first or the last command of a term.
    #[inline]
    pub fn append(&mut self, index: u64, term: u64, command: &[u8]) {
        match self.0.last_mut() {
            Some(epoch) if epoch.term == term => epoch.last_index = index,
            Some(_) | None => self.begin(index, term, command),
        }
    }

    #[cold]
    fn begin(&mut self, index: u64, term: u64, command: &[u8]) {
        if self.0.len() == MAX_EPOCHS {
            self.0.remove(0);
        }
        self.0.push(Epoch { term, fingerprint: hash(command), last_index: index });
    }
}

impl From<Epoch> for Ancestry {
    /// The past of a log of which only [`Epochs::last`] is known.
    fn from(last: Epoch) -> Self {
        let epochs = (last.last_index > 0).then_some(last).into_iter().collect();
        Self { epochs: Epochs(epochs), ..Self::default() }
    }
}

fn hash(bytes: &[u8]) -> u64 {
    let digest = Sha256::digest(bytes);
    u64::from_le_bytes(*digest[..].first_chunk().expect("a hash has 32 bytes"))
}

impl fmt::Display for TimelineId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:x}", self.0)
    }
}

impl FromStr for TimelineId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = "expected the ID of a timeline, as `quorate restore --list` prints it";
        u64::from_str_radix(text, 16).map(Self).map_err(|_| expected)
    }
}

impl Wire for TimelineId {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.0);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        read.u64().map(Self)
    }
}

impl Wire for Epochs {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let epochs = Vec::decode(read)?;
        if epochs.len() > MAX_EPOCHS {
            return Err(DecodeError::Bad("number of epochs"));
        }
        Ok(Self(epochs))
    }
}

wire! { struct Ancestry { timeline, client_writes, epochs } }
wire! { struct Timeline { id, root, first_revision, inherited_writes, ancestors, replaced } }
wire! { struct Ancestor { id, first_revision, last_revision } }
wire! { struct Replaced { id, client_writes } }
wire! { struct Predecessors { highest_revision, replaced } }
wire! { struct Epoch { term, fingerprint, last_index } }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_branch_takes_effect_once() {
        let mut ancestry = Ancestry::default();
        ancestry.begin_command(3, 2, b"first");
        let parent = ancestry.timeline.clone().unwrap();
        ancestry.branch(parent.id, TimelineId(1), 7, 3);
        ancestry.branch(parent.id, TimelineId(2), 9, 4);
        let branch = ancestry.timeline.unwrap();
        assert_eq!(branch.id, TimelineId(1));
        let expected = Ancestor { id: parent.id, first_revision: 0, last_revision: 7 };
        assert_eq!(branch.ancestors, [expected]);
        assert_eq!(branch.relation(&parent), Relation::Branch);
    }

    #[test]
    fn only_replacements_and_branches_relate_timelines() {
        let first = Timeline::new(TimelineId(1));
        let replaced = Vec::from([Replaced { id: first.id, client_writes: 5 }]);
        let second = Timeline { replaced: replaced.clone(), ..Timeline::new(TimelineId(2)) };
        let third = Timeline { replaced, ..Timeline::new(TimelineId(3)) };
        let branch = Timeline { id: TimelineId(4), ..first.clone() };
        let ancestors = first.ancestors_up_to(9);
        let trial = Timeline { ancestors, ..Timeline::new(TimelineId(5)) };
        for (one, other, expected) in [
            (&first, &first, Relation::Same),
            (&second, &first, Relation::Replaces(5)),
            (&first, &second, Relation::ReplacedBy),
            (&second, &third, Relation::Sibling),
            (&branch, &second, Relation::Sibling),
            (&first, &branch, Relation::Branch),
            (&trial, &first, Relation::Unrelated),
        ] {
            assert_eq!(one.relation(other), expected, "{} and {}", one.id, other.id);
        }
    }
}
