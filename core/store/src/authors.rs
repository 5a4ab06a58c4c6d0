//! Who requested the recent revisions. Not part of the replicated state.
//!
//! The log has the user of each command, so a store knows this for the commands that it has applied
//! itself, also in a replay. Only a change of the user takes memory, and only up to a limit.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::allocation::{queue_bytes, shared_bytes};
use crate::{Requester, Revision};

/// The number of changes of the user that are kept, at 24 bytes each.
const MAX_RUNS: usize = 1 << 16;
/// A name is shared with one of this many recent runs.
const SHARED_RUNS: usize = 16;
/// A longer name is not kept, in bytes.
const MAX_NAME_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Authors {
    /// The first revision of each run of revisions by one user, in order.
    runs: VecDeque<(Revision, Option<Arc<str>>)>,
    /// The memory of the names, which only the runs refer to, in bytes.
    name_bytes: u64,
}

impl Authors {
    /// Notes the requester of a command that may write `revision`.
    #[inline]
    pub(crate) fn note(&mut self, revision: Revision, requester: &Requester) {
        let name = match requester {
            Requester::User { name, .. } => Some(name).filter(|name| name.len() <= MAX_NAME_BYTES),
            Requester::Anonymous | Requester::Member | Requester::Guest => None,
        };
        // The previous command has written nothing.
        if let Some((_, name)) = self.runs.pop_back_if(|(first, _)| *first == revision) {
            self.forget(name);
        }
        if self.runs.back().and_then(|(_, last)| last.as_ref()) == name {
            return;
        }
        let name = name.map(|name| self.share(name));
        if self.runs.len() == MAX_RUNS
            && let Some((_, oldest)) = self.runs.pop_front()
        {
            self.forget(oldest);
        }
        self.runs.push_back((revision, name));
    }

    /// The name of a recent run, or else a new copy.
    fn share(&mut self, name: &str) -> Arc<str> {
        let mut recent = self.runs.iter().rev().take(SHARED_RUNS).flat_map(|(_, name)| name);
        if let Some(recent) = recent.find(|recent| ***recent == *name) {
            return recent.clone();
        }
        self.name_bytes += shared_bytes(name.len());
        name.into()
    }

    fn forget(&mut self, name: Option<Arc<str>>) {
        if let Some(name) = name.filter(|name| Arc::strong_count(name) == 1) {
            self.name_bytes -= shared_bytes(name.len());
        }
    }

    /// Approximate memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        queue_bytes(&self.runs) + self.name_bytes
    }

    pub(crate) fn get(&self, revision: Revision) -> Option<&str> {
        let position = self.runs.partition_point(|(first, _)| *first <= revision).checked_sub(1)?;
        self.runs[position].1.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use std::format;

    use super::*;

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
        let named_runs = authors.runs.iter().flat_map(|(_, name)| name);
        assert_eq!(authors.name_bytes, named_runs.map(|name| shared_bytes(name.len())).sum());
    }
}
