//! Applied entries that are in the log but no longer in memory, for members that are somewhat
//! behind.
//!
//! Knows the term and location of each. When the Raft library needs some of them, the owner reads
//! them from the log ([`crate::Effect::Fetch`]), and the library then asks again.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_store::{Value, ValueAt};
use raft::eraftpb::Entry;
use raft::{GetEntriesContext, StorageError};

/// Approximate size of the entries in a message, in bytes; a single one may be longer.
pub(crate) const MESSAGE_BYTES: u64 = 1 << 20;

/// Maximum size of the entries that are tracked here, in bytes. A member that is further behind is
/// sent the state.
const MAX_BYTES: usize = 256 << 20;
/// Bytes counted for each entry besides its data, which limits their number to a million.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// A shorter list takes less than 100 KiB, and is not trimmed when segments are freed.
const MIN_TRIMMED_ENTRIES: usize = 4_096;

/// The entry before the first available one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogStart {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// That of the last command up to this entry; 0 if it is not known (FORK-1).
    pub(crate) fingerprint: u64,
}

impl LogStart {
    /// The start after one more entry. An empty one has the fingerprint 0.
    pub(crate) fn next(self, term: u64, fingerprint: u64) -> Self {
        let fingerprint = if fingerprint == 0 { self.fingerprint } else { fingerprint };
        Self { index: self.index + 1, term, fingerprint }
    }
}

#[derive(Debug)]
pub(crate) struct LoggedEntries {
    pub(crate) start: LogStart,
    /// Term and location of each entry.
    entries: VecDeque<(u64, ValueAt)>,
    bytes: usize,
    /// Requests for entries, by the index of the first.
    requests: RefCell<BTreeMap<u64, FetchRequest>>,
    /// Entries for the request that is being answered.
    fetched: Vec<Entry>,
}

#[derive(Debug)]
struct FetchRequest {
    context: GetEntriesContext,
    /// Whether the owner is reading them.
    is_in_flight: bool,
}

impl LoggedEntries {
    /// Starts without entries.
    pub(crate) fn after(start: LogStart) -> Self {
        Self {
            start,
            entries: VecDeque::new(),
            bytes: 0,
            requests: RefCell::default(),
            fetched: Vec::new(),
        }
    }

    /// Index of the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.start.index + self.entries.len() as u64
    }

    /// Adds the next entry.
    pub(crate) fn push(&mut self, entry: &Entry, location: EntryAt) {
        assert_eq!(entry.index, self.end() + 1, "no gap in the log");
        // The entry is read back without its batch, so it needs a checksum of its own.
        let at = ValueAt::of(location.segment, location.offset, &entry.data);
        self.bytes += ENTRY_OVERHEAD_BYTES + entry.data.len();
        self.entries.push_back((entry.term, at));
        while self.bytes > MAX_BYTES {
            self.pop();
        }
    }

    /// Forgets the entries up to the end of a segment that was freed.
    pub(crate) fn forget_segment(&mut self, segment: u32) {
        if self.entries.len() >= MIN_TRIMMED_ENTRIES {
            while (self.entries.front()).is_some_and(|(_, at)| at.segment <= segment) {
                self.pop();
            }
        }
    }

    fn pop(&mut self) -> Option<ValueAt> {
        let (term, at) = self.entries.pop_front()?;
        self.start = self.start.next(term, fingerprint_at(at));
        self.bytes -= ENTRY_OVERHEAD_BYTES + at.len as usize;
        assert!(!self.entries.is_empty() || self.bytes == 0, "`bytes` is the size of the entries");
        Some(at)
    }

    pub(crate) fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start.index {
            return Ok(self.start.term);
        }
        let found = self.slot(index).and_then(|at| self.entries.get(at));
        Ok(found.ok_or(StorageError::Compacted)?.0)
    }

    /// The location, length and checksum of an entry's data, if it is tracked here.
    pub(crate) fn location(&self, index: u64) -> Option<ValueAt> {
        Some(self.entries.get(self.slot(index)?)?.1)
    }

    fn slot(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.start.index + 1)?).ok()
    }

    /// Returns the fetched entries. If they must still be read, returns an error: the library then
    /// waits or, if it cannot, sends the state.
    pub(crate) fn entries(
        &self,
        first: u64,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        // `Compacted` makes the library send the state instead.
        if first <= self.start.index || !context.can_async() {
            return Err(StorageError::Compacted.into());
        }
        // This is the library's second call, from within `on_entries_fetched`.
        if self.fetched.first().map(|entry| entry.index) == Some(first) {
            return Ok(self.fetched.clone());
        }
        // A request for entries that are already being read is repeated with the next heartbeat.
        let mut requests = self.requests.borrow_mut();
        requests.entry(first).or_insert(FetchRequest { context, is_in_flight: false });
        Err(StorageError::LogTemporarilyUnavailable.into())
    }

    /// Whether the owner is reading entries.
    pub(crate) fn is_fetching(&self) -> bool {
        (self.requests.borrow().values()).any(|request| request.is_in_flight)
    }

    /// The entries to read next: the index of the first, and the locations for one message.
    pub(crate) fn next_fetch(&mut self) -> Option<(u64, Vec<ValueAt>)> {
        let mut requests = self.requests.borrow_mut();
        let (first, request) = requests.iter_mut().find(|(_, request)| !request.is_in_flight)?;
        request.is_in_flight = true;
        let mut bytes = 0;
        // Some may have been dropped meanwhile: then none are read.
        let from = self.slot(*first).unwrap_or(self.entries.len());
        let locations = self.entries.range(from..).map(|(_, at)| *at);
        let locations = locations.take_while(|at| {
            // The first entry is always taken, however long it is.
            let is_first = bytes == 0;
            bytes += u64::from(at.len) + 16;
            is_first || bytes <= MESSAGE_BYTES
        });
        Some((*first, locations.collect()))
    }

    /// Takes entries that were read; the library then asks for them again. If the first is missing
    /// or corrupt, drops all entries up to it.
    pub(crate) fn fetched(
        &mut self,
        first: u64,
        data: Option<Vec<Bytes>>,
    ) -> Option<GetEntriesContext> {
        let request = self.requests.get_mut().remove(&first)?;
        let from = self.slot(first)?;
        let known = self.entries.range(from..).zip(data.unwrap_or_default());
        let entries = (first..).zip(known).map_while(|(index, ((term, at), data))| {
            let entry = Entry { index, term: *term, data, ..Entry::default() };
            // Send only the intact entries before the first corrupt one: corruption must not
            // spread.
            Value::verifies(at, &entry.data).then_some(entry)
        });
        self.fetched = entries.collect();
        if self.fetched.is_empty() {
            // The library then finds these entries compacted, and sends the state.
            while self.start.index < first && self.pop().is_some() {}
        }
        Some(request.context)
    }

    /// Drops the fetched entries, once the library has them.
    pub(crate) fn forget_fetched(&mut self) {
        self.fetched = Vec::new();
    }
}

/// The length and checksum of an entry's data as one number; 0 for an empty entry.
pub(crate) fn fingerprint_of(data: &[u8]) -> u64 {
    fingerprint_at(ValueAt::of(0, 0, data))
}

pub(crate) fn fingerprint_at(at: ValueAt) -> u64 {
    u64::from(at.len) << 32 | u64::from(at.crc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_forgotten_with_their_segment() {
        let mut logged = LoggedEntries::after(LogStart::default());
        for index in 1..=100_000 {
            let segment = 1 + (index as u32 - 1) / 1_000;
            let offset = 0;
            let entry = Entry { index, ..Entry::default() };
            logged.push(&entry, EntryAt { segment, offset });
        }
        logged.forget_segment(0);
        assert_eq!(logged.start.index, 0);
        logged.forget_segment(98);
        assert_eq!((logged.start.index, logged.end()), (98_000, 100_000));
    }

    #[test]
    fn oldest_entries_are_forgotten_beyond_the_limit() {
        let mut logged = LoggedEntries::after(LogStart::default());
        let last = 25_600;
        let mut entry = Entry {
            term: 1,
            data: vec![0; MAX_BYTES / 256 - ENTRY_OVERHEAD_BYTES].into(),
            ..Entry::default()
        };
        for index in 1..=last {
            entry.index = index;
            logged.push(&entry, EntryAt::default());
        }
        assert_eq!((logged.start.index, logged.end()), (last - 256, last));
        assert!(logged.term(last - 257).is_err());
    }
}
