//! The end of the log in memory, which the Raft library reads without I/O.
//!
//! Holds all unapplied entries, and the newest few megabytes of applied ones. Of older entries it
//! knows only the locations ([`LoggedEntries`]).

use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_log::EntryAt;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::logged::{LogStart, LoggedEntries, fingerprint_at, fingerprint_of};

/// Entries to keep in memory until another state is received, in bytes. If more entries follow that
/// state, it cannot be used.
const QUARANTINE_BYTES: usize = 256 << 20;

#[derive(Debug)]
struct Slot {
    entry: Entry,
    /// Known once the entry is durable.
    location: Option<EntryAt>,
    /// Computed when it is first needed: heartbeats ask for the same one again and again.
    fingerprint: OnceCell<u64>,
}

/// The log, as far back as it can be sent to members that are behind.
#[derive(Debug)]
pub(crate) struct RaftStorage {
    hard: HardState,
    conf: ConfState,
    pub(crate) logged: LoggedEntries,
    slots: VecDeque<Slot>,
    bytes: usize,
    /// Applied entries are kept in memory up to this many bytes.
    recent_bytes: usize,
    applied: u64,
    /// Members that are being sent the state, and the index up to which they have the log.
    pins: BTreeMap<u64, u64>,
}

impl RaftStorage {
    /// An empty log.
    pub(crate) fn after(start: LogStart, recent_bytes: usize) -> Self {
        Self {
            hard: HardState::default(),
            conf: ConfState::default(),
            logged: LoggedEntries::after(start),
            slots: VecDeque::new(),
            bytes: 0,
            recent_bytes,
            applied: start.index,
            pins: BTreeMap::new(),
        }
    }

    /// Sets the initial state for the Raft library.
    pub(crate) fn begin(&mut self, hard: HardState, conf: ConfState, applied: u64) {
        assert!(self.start() <= applied, "entries after the state are missing");
        assert!(applied <= hard.commit, "only committed entries are applied");
        assert!(hard.commit <= self.last(), "a committed entry is in the log");
        self.hard = hard;
        self.conf = conf;
        self.applied = applied;
    }

    /// Adds an entry that was recovered at the start. It may precede the state.
    pub(crate) fn recover(&mut self, entry: quorate_log::Entry, location: EntryAt) {
        // Replay began before the checkpoint. Move the start back, so that this entry's successors
        // can be sent to members that are behind.
        if entry.index <= self.start() {
            assert!(self.slots.is_empty(), "entries are recovered in order");
            // An empty entry would lose the fingerprint of the state.
            if !entry.data.is_empty() {
                let fingerprint = fingerprint_of(&entry.data);
                let start = LogStart { index: entry.index, term: entry.term, fingerprint };
                self.logged = LoggedEntries::after(start);
            }
            return;
        }
        let entry =
            Entry { index: entry.index, term: entry.term, data: entry.data, ..Entry::default() };
        self.append(entry, Some(location));
    }

    /// Keeps the log after `index` for a member that will need it.
    pub(crate) fn pin(&mut self, member: u64, index: u64) {
        self.pins.insert(member, index);
    }

    pub(crate) fn unpin(&mut self, member: u64) {
        self.pins.remove(&member);
    }

    pub(crate) fn pinned(&self) -> Vec<u64> {
        self.pins.keys().copied().collect()
    }

    /// Whether the log that is kept for a member is still available.
    pub(crate) fn is_pinned(&self) -> bool {
        // A pin does not stop old entries from being dropped. It only keeps segments on disk.
        self.pins.values().any(|index| *index >= self.start())
    }

    /// Index of the entry before the first available one.
    pub(crate) fn start(&self) -> u64 {
        self.logged.start.index
    }

    /// Appends an entry, and removes those at its index and after it.
    pub(crate) fn append(&mut self, entry: Entry, location: Option<EntryAt>) {
        let at = self.slot(entry.index).expect("only entries in memory are replaced");
        assert!(at <= self.slots.len(), "no gap in the log");
        // A new leader's entry replaces the conflicting ones.
        for replaced in self.slots.drain(at..) {
            self.bytes -= replaced.entry.data.len();
        }
        self.bytes += entry.data.len();
        self.slots.push_back(Slot { entry, location, fingerprint: OnceCell::new() });
    }

    /// Notes the location of an entry.
    pub(crate) fn set_location(&mut self, index: u64, location: EntryAt) {
        // The entry may have been replaced while it was written. The write of its replacement then
        // follows, and sets the location again.
        let slot = self.slot(index).and_then(|at| self.slots.get_mut(at));
        if let Some(slot) = slot {
            slot.location = Some(location);
        }
    }

    /// The data of the entries in memory, newest first.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &Bytes> {
        self.slots.iter().rev().map(|slot| &slot.entry.data)
    }

    /// The length of the entries in memory beyond those that are kept for other members, in bytes.
    pub(crate) fn excess_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.recent_bytes)
    }

    /// Keeps more applied entries in memory, to apply them to a received state.
    pub(crate) fn keep_more_entries(&mut self) {
        self.recent_bytes = QUARANTINE_BYTES;
    }

    /// The entries after `index` that are in memory.
    pub(crate) fn entries_after(
        &self,
        index: u64,
    ) -> impl Iterator<Item = (&Entry, Option<EntryAt>)> {
        let first = self.slot(index + 1).unwrap_or(0).min(self.slots.len());
        let slots = self.slots.range(first..);
        slots.map(|slot| (&slot.entry, slot.location))
    }

    /// The location of a durable entry.
    pub(crate) fn location(&self, index: u64) -> Option<EntryAt> {
        self.slots.get(self.slot(index)?)?.location
    }

    /// Notes the applied index, and drops applied entries that exceed the memory limit. If there is
    /// no other member that could be behind, all are dropped.
    pub(crate) fn trim(&mut self, applied: u64, is_alone: bool) {
        assert!(self.applied <= applied, "entry {} is applied already", self.applied);
        self.applied = applied;
        let max_bytes = if is_alone { 0 } else { self.recent_bytes };
        while let Some(slot) = self.slots.front() {
            // Unapplied entries always stay, whatever their size.
            if self.bytes <= max_bytes || slot.entry.index > applied {
                break;
            }
            let Slot { entry, location, .. } = self.slots.pop_front().expect("just seen");
            self.bytes -= entry.data.len();
            assert!(
                location.is_some(),
                "CONSENSUS-4: Raft knows only of durable entries as applied"
            );
            if !is_alone && let Some(location) = location {
                // From now on, the entry is read back from the disk if a member needs it.
                self.logged.push(&entry, location);
            } else {
                // Nobody compares the log of a single member, so its fingerprint is not computed.
                let start = LogStart { index: entry.index, term: entry.term, fingerprint: 0 };
                self.logged = LoggedEntries::after(start);
            }
        }
        assert!(
            !self.slots.is_empty() || self.bytes == 0,
            "`bytes` is the size of the entries in memory"
        );
    }

    /// Identifies the log up to `index` by its last command: commands have unique ids and times,
    /// while the empty entry that begins a term has neither. 0 if that command is not available.
    pub(crate) fn fingerprint(&self, index: u64) -> u64 {
        let start = self.logged.start;
        if !(start.index..=self.last()).contains(&index) {
            return 0;
        }
        let newest_first = (start.index + 1..=index).rev();
        let mut fingerprints = newest_first.filter_map(|index| self.data_fingerprint(index));
        fingerprints.find(|fingerprint| *fingerprint != 0).unwrap_or(start.fingerprint)
    }

    /// Whether the log has an entry of the same index and term, but with other data.
    pub(crate) fn has_other_data(&self, entry: &Entry) -> bool {
        let differs = |local| local != fingerprint_of(&entry.data);
        self.term(entry.index) == Ok(entry.term)
            && self.data_fingerprint(entry.index).is_some_and(differs)
    }

    /// The fingerprint of one entry's data, if that is available.
    fn data_fingerprint(&self, index: u64) -> Option<u64> {
        let Some(at) = self.slot(index) else {
            return self.logged.location(index).map(fingerprint_at);
        };
        let slot = self.slots.get(at)?;
        Some(*slot.fingerprint.get_or_init(|| fingerprint_of(&slot.entry.data)))
    }

    /// The slot of an entry.
    fn slot(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.logged.end() + 1)?).ok()
    }

    pub(crate) fn last(&self) -> u64 {
        self.logged.end() + self.slots.len() as u64
    }
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard.clone(), conf_state: self.conf.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        // The range starts before the entries in memory.
        if low <= self.logged.end() {
            return self.logged.entries(low, context);
        }
        if high > self.last() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let slot_of = |index| self.slot(index).expect("it is behind the older ones");
        let from = slot_of(low);
        let to = slot_of(high);
        let max = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let fitting = self.slots.range(from..to).take_while(|slot| {
            // The library requires at least one entry, however long it is.
            let first = size == 0;
            size += slot.entry.data.len() as u64 + 16;
            first || size <= max
        });
        Ok(fitting.map(|slot| slot.entry.clone()).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let Some(at) = self.slot(index) else {
            return self.logged.term(index);
        };
        let slot = self.slots.get(at).ok_or(StorageError::Unavailable)?;
        Ok(slot.entry.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns only the index and term that a member must have before it can use entries. The state
    /// itself is sent separately.
    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied;
        metadata.term = self.term(self.applied)?;
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarantined_member_keeps_a_bounded_number_of_applied_entries() {
        let mut storage = RaftStorage::after(LogStart { term: 1, ..LogStart::default() }, 0);
        let data = Bytes::from(vec![0; 1 << 20]);
        let limit = QUARANTINE_BYTES / data.len();
        storage.keep_more_entries();
        for index in 1..=10 * limit as u64 {
            let entry = Entry { index, term: 1, data: data.clone(), ..Entry::default() };
            storage.append(entry, Some(EntryAt::default()));
            storage.trim(index, false);
        }
        assert_eq!(storage.entries_after(0).count(), limit);
    }
}
