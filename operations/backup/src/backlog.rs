//! Where the newest applied entries are in the member's log, so that they can be uploaded later.
//!
//! Followers keep a backlog, too, so that a new leader can continue the backup.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_member::Committed;
use quorate_store::{Value, ValueAt, Values};

/// The most entries that stay although the backup has them. A leader compares them with its folder.
const MAX_UPLOADED_ENTRIES: u64 = 1 << 20;

/// Term and location of consecutive entries, at 24 bytes each.
///
/// The thread that applies entries shares it with the writer. Its lock is never held during a read
/// of the log, so a backup does not delay a write.
#[derive(Debug)]
pub struct Backlog {
    max_entries: usize,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    first: u64,
    locations: VecDeque<(u64, ValueAt)>,
    /// The commands that the member has applied, but is still writing to its log.
    unsynced: BTreeMap<u64, Bytes>,
}

impl Backlog {
    /// If the backup is more than `max_entries` behind, its log gets a gap.
    pub fn new(max_entries: usize) -> Self {
        Self { max_entries, entries: Mutex::default() }
    }

    /// Records entries that the member has applied. One without a location must come again with it.
    pub fn add(&self, applied: &[Committed]) {
        let Entries { first, locations, unsynced } = &mut *self.lock();
        for entry in applied {
            let location = entry.location.unwrap_or_default();
            if unsynced.remove(&entry.index).is_some() {
                let position = entry.index.checked_sub(*first);
                let known = position.and_then(|position| locations.get_mut(position as usize));
                if let Some((_, at)) = known {
                    at.segment = location.segment;
                    at.offset = location.offset;
                }
                continue;
            }
            if entry.index != *first + locations.len() as u64 {
                // The state was loaded from a checkpoint, or received from another member.
                locations.clear();
                unsynced.clear();
                *first = entry.index;
            } else if locations.len() == self.max_entries {
                locations.pop_front();
                *first += 1;
            }
            if entry.location.is_none() {
                unsynced.insert(entry.index, entry.data.clone());
            }
            let at = ValueAt::of(location.segment, location.offset, &entry.data);
            locations.push_back((entry.term, at));
        }
    }

    /// Forgets the entries up to the end of a segment that was freed. The last one stays, because
    /// the backup may end with it, and then needs its term.
    pub fn forget_segment(&self, segment: u32) {
        let mut entries = self.lock();
        // An entry that is not in the log yet has the segment 0.
        let is_freed = |(_, at): &(u64, ValueAt)| (1..=segment).contains(&at.segment);
        while entries.locations.get(1).is_some_and(is_freed) {
            entries.locations.pop_front();
            entries.first += 1;
        }
    }

    /// The index of the oldest entry; 0 before the first one.
    pub fn first_index(&self) -> u64 {
        self.lock().first
    }

    /// Forgets entries long before `index`, up to which the backup has the log. So a backlog needs
    /// all its memory only during an outage.
    pub(crate) fn forget_uploaded(&self, index: u64) {
        let mut entries = self.lock();
        let count = index.saturating_sub(entries.first + MAX_UPLOADED_ENTRIES);
        let count = entries.locations.len().min(count as usize);
        entries.locations.drain(..count);
        entries.first += count as u64;
    }

    /// The term and location of an entry.
    pub(crate) fn get(&self, index: u64) -> Option<(u64, ValueAt)> {
        let entries = self.lock();
        let position = usize::try_from(index.checked_sub(entries.first)?).ok()?;
        entries.locations.get(position).copied()
    }

    /// The term and command of an entry; `None` if it is no longer in the log.
    pub fn read(&self, index: u64, log: &dyn Values) -> Option<(u64, Vec<u8>)> {
        // In this order, because the entry may get its location in between.
        let unsynced = self.lock().unsynced.get(&index).cloned();
        let (term, at) = self.get(index)?;
        if let Some(command) = unsynced {
            return Some((term, command.to_vec()));
        }
        let command = log.read(&at).ok();
        let command = command.filter(|command| Value::verifies(&at, command));
        if command.is_none() {
            // Its segment was freed, or is corrupt. No earlier entry can be continued now.
            let mut entries = self.lock();
            while entries.first <= index && entries.locations.pop_front().is_some() {
                entries.first += 1;
            }
        }
        Some((term, command?.into_owned()))
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;

    fn add(backlog: &Backlog, indexes: impl Iterator<Item = u64>) {
        for index in indexes {
            backlog.add(&[Committed {
                index,
                term: index,
                data: Bytes::new(),
                location: Some(quorate_log::EntryAt::default()),
            }]);
        }
    }

    #[test]
    fn an_entry_is_read_from_memory_until_it_is_in_the_log() {
        struct Log;
        impl Values for Log {
            fn read(&self, at: &ValueAt) -> Result<Cow<'_, [u8]>, quorate_store::BytesError> {
                assert_eq!((at.segment, at.offset), (3, 4));
                Ok(Cow::Borrowed(b"command"))
            }
        }
        let backlog = Backlog::new(5);
        let data = Bytes::from_static(b"command");
        let segment = 3;
        let offset = 4;
        for location in [None, Some(quorate_log::EntryAt { segment, offset })] {
            for index in [7, 8] {
                let term = 1;
                let data = data.clone();
                backlog.add(&[Committed { index, term, data, location }]);
            }
            assert_eq!(backlog.read(7, &Log), Some((1, data[..].into())));
            assert_eq!(backlog.lock().unsynced.is_empty(), location.is_some());
        }
    }

    #[test]
    fn entries_are_forgotten_with_their_segment_except_the_last_one() {
        let backlog = Backlog::new(100);
        for (index, segment) in (1..).zip([Some(1), Some(2), Some(2), Some(3), None]) {
            backlog.add(&[Committed {
                index,
                term: 1,
                data: Bytes::new(),
                location: segment.map(|segment| quorate_log::EntryAt { segment, offset: 0 }),
            }]);
        }
        for (segment, first) in [(0, 1), (2, 3), (9, 4)] {
            backlog.forget_segment(segment);
            assert_eq!((1..=5).find(|index| backlog.get(*index).is_some()), Some(first));
        }
    }

    #[test]
    fn only_uploaded_entries_are_forgotten_before_the_limit() {
        let backlog = Backlog::new(100);
        add(&backlog, 2..50);
        for (uploaded, first) in [(0, 2), (49, 2), (MAX_UPLOADED_ENTRIES + 7, 7)] {
            backlog.forget_uploaded(uploaded);
            assert_eq!((backlog.first_index(), backlog.get(first).unwrap().0), (first, first));
        }
    }

    #[test]
    fn backlog_keeps_the_newest_consecutive_entries() {
        let backlog = Backlog::new(5);
        let terms =
            || (0..1_000).filter_map(|index| Some(backlog.get(index)?.0)).collect::<Vec<_>>();
        add(&backlog, (2..4).chain(7..10));
        assert_eq!(terms(), [7, 8, 9]);
        add(&backlog, 10..510);
        assert_eq!(terms(), [505, 506, 507, 508, 509]);
    }
}
