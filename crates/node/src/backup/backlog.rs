//! Where the newest applied entries are in the log, so that they can be uploaded later.

use std::collections::VecDeque;

use quorate_member::Committed;
use quorate_store::ValueAt;

/// Number of entries, at 24 bytes each. If the backup is further behind, its log gets a gap.
const MAX_ENTRIES: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// Term and location of consecutive entries.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    first: u64,
    entries: VecDeque<(u64, ValueAt)>,
}

impl Backlog {
    pub(crate) fn add(&mut self, applied: &[Committed]) {
        for entry in applied {
            if entry.index != self.first + self.entries.len() as u64 {
                // The state was loaded from a checkpoint, or received from another member.
                self.entries.clear();
                self.first = entry.index;
            } else if self.entries.len() == MAX_ENTRIES {
                self.discard_through(self.first);
            }
            let at = ValueAt {
                segment: entry.place.segment,
                offset: entry.place.offset,
                len: u32::try_from(entry.data.len()).expect("it lies within its segment"),
                crc: crc_fast::crc32_iscsi(&entry.data),
            };
            self.entries.push_back((entry.term, at));
        }
    }

    /// The entries from `index` on; none if that one is unknown.
    pub(super) fn from(&self, index: u64) -> impl Iterator<Item = (u64, ValueAt)> {
        let skipped = index.checked_sub(self.first).unwrap_or(u64::MAX);
        let skipped = skipped.min(self.entries.len() as u64);
        self.entries.range(skipped as usize..).copied()
    }

    pub(super) fn discard_through(&mut self, index: u64) {
        while self.first <= index && self.entries.pop_front().is_some() {
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(backlog: &mut Backlog, indexes: impl Iterator<Item = u64>) {
        for index in indexes {
            backlog.add(&[Committed {
                index,
                term: index,
                data: bytes::Bytes::new(),
                place: quorate_log::EntryAt {
                    segment: 1,
                    offset: 0,
                },
            }]);
        }
    }

    #[test]
    fn it_has_the_newest_consecutive_entries() {
        let mut backlog = Backlog::default();
        let terms =
            |backlog: &Backlog, index| Vec::from_iter(backlog.from(index).map(|entry| entry.0));
        add(&mut backlog, (2..4).chain(7..10));
        assert_eq!(terms(&backlog, 8), [8, 9]);
        assert!(terms(&backlog, 3).is_empty() && terms(&backlog, 11).is_empty());
        add(&mut backlog, (10..).take(100 * MAX_ENTRIES));
        let first = 10 + 99 * MAX_ENTRIES as u64;
        assert!(terms(&backlog, first - 1).is_empty());
        assert_eq!(terms(&backlog, first).len(), MAX_ENTRIES);
    }
}
