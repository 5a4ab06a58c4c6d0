//! Who requested the recent revisions, and which are undos. Not part of the replicated state.
//!
//! The log has the user of each command, so a store knows this for the commands that it has applied
//! itself, also in a replay. Only a change of the user takes memory, and only up to a limit.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::command::UndoMark;
use crate::{Requester, Revision};

/// The number of changes of the user that are kept, at 24 bytes each.
const MAX_RUNS: usize = 1 << 16;
/// A name is shared with one of this many recent runs.
const SHARED_RUNS: usize = 16;
/// A longer name is not kept, in bytes.
const MAX_NAME_BYTES: usize = 128;
/// The number of revisions of undos that are kept, at 40 bytes each.
const MAX_UNDO_REVISIONS: usize = 1 << 14;

/// Both lists are ordered by revision.
#[derive(Debug, Default)]
pub(crate) struct Authors {
    /// The first revision of each run of revisions by one user.
    runs: VecDeque<(Revision, Option<Arc<str>>)>,
    undos: VecDeque<(Revision, UndoMark)>,
    /// `undos` is complete from this revision on; `None` before the first command.
    first_complete: Option<Revision>,
}

impl Authors {
    /// Notes the requester of a command that may write `revision`.
    #[inline]
    pub(crate) fn note(&mut self, revision: Revision, requester: &Requester) {
        let name = match requester {
            Requester::User { name, .. } => Some(name).filter(|name| name.len() <= MAX_NAME_BYTES),
            Requester::Anonymous | Requester::Member | Requester::Guest => None,
        };
        self.first_complete.get_or_insert(revision);
        // The previous command has written nothing.
        self.runs.pop_back_if(|(first, _)| *first == revision);
        if self.runs.back().and_then(|(_, last)| last.as_ref()) == name {
            return;
        }
        let mut recent = self.runs.iter().rev().take(SHARED_RUNS).flat_map(|(_, name)| name);
        let name = recent.find(|recent| Some(*recent) == name).or(name).cloned();
        if self.runs.len() == MAX_RUNS {
            self.runs.pop_front();
        }
        self.runs.push_back((revision, name));
    }

    pub(crate) fn get(&self, revision: Revision) -> Option<&str> {
        let position = self.runs.partition_point(|(first, _)| *first <= revision).checked_sub(1)?;
        self.runs[position].1.as_deref()
    }

    /// Notes that an undo has written `revision`.
    pub(crate) fn note_undo(&mut self, revision: Revision, mark: UndoMark) {
        if self.undos.len() == MAX_UNDO_REVISIONS {
            self.first_complete = self.undos.pop_front().map(|(forgotten, _)| forgotten.next());
        }
        self.undos.push_back((revision, mark));
    }

    pub(crate) fn first_complete(&self) -> Option<Revision> {
        self.first_complete
    }

    pub(crate) fn undo_mark(&self, revision: Revision) -> Option<UndoMark> {
        let position = self.undos.binary_search_by_key(&revision, |(written, _)| *written).ok()?;
        Some(self.undos[position].1)
    }
}

#[cfg(test)]
mod tests {
    use std::format;

    use super::*;
    use crate::command::UndoTarget;

    #[test]
    fn undos_are_complete_only_after_the_first_command_and_the_last_forgotten_one() {
        let mark = UndoMark { target: UndoTarget::Bulk, shown: Revision::FIRST, is_for_v2: false };
        let mut authors = Authors::default();
        assert_eq!(authors.first_complete(), None);
        for revision in (7..).take(MAX_UNDO_REVISIONS).map(Revision::new) {
            authors.note(revision, &Requester::Anonymous);
            authors.note_undo(revision, mark);
        }
        assert_eq!(authors.first_complete(), Some(Revision::new(7)));
        authors.note_undo(Revision::MAX_LOADED, mark);
        assert_eq!(authors.first_complete(), Some(Revision::new(8)));
    }

    #[test]
    fn old_authors_are_forgotten_and_never_confused() {
        let user = |name: &str| Requester::User { name: name.into(), revision: 1 };
        let name = |revision: u64| format!("user{}", revision / 3 % 50);
        let mut authors = Authors::default();
        let end = 10 * MAX_RUNS as u64;
        for revision in 2..end {
            authors.note(Revision::new(revision), &user("refused"));
            authors.note(Revision::new(revision), &user(&name(revision)));
        }
        authors.note(Revision::new(end), &user(&"x".repeat(100 * MAX_NAME_BYTES)));
        let known = (0..=end).filter_map(|at| Some((at, authors.get(Revision::new(at))?)));
        let count = known.inspect(|(at, author)| assert_eq!(*author, name(*at))).count();
        assert!((3 * MAX_RUNS - 9..=3 * MAX_RUNS).contains(&count), "{count}");
    }
}
