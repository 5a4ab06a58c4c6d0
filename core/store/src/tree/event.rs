//! v2 events, derived only from versions and their marks.

use bytes::Bytes;
use core::ops::Bound;

use crate::path;
use crate::since::{FEW, Search};
use crate::{
    Action, Change, Deadline, Key, KeyKind, KeyVersion, Position, Revision, Store, UnixMs, V2Event,
    ValueError, Values,
};

use super::Path;
use super::view::{DirImage, FileOrDir, View, bounds_below};

/// An event of v2.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Event {
    /// The action.
    pub action: Action,
    /// Its index.
    pub revision: Revision,
    /// The proposing member's wall clock; see [`Self::left_ms`].
    pub wall: UnixMs,
    /// The node afterwards.
    pub node: EventNode,
    /// The node before.
    pub previous: Option<EventNode>,
}

/// A node in an event, without its children.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EventNode {
    /// Its path.
    pub path: Key,
    /// A file's value, unless it was deleted.
    pub value: Option<Bytes>,
    /// Whether it is a directory.
    pub dir: bool,
    /// Its deadline.
    pub deadline: Option<Deadline>,
    /// v2 `modifiedIndex`.
    pub modified: Revision,
    /// v2 `createdIndex`.
    pub created: Revision,
}

impl Event {
    /// Time from the event to the deadline, in milliseconds; negative if it had passed.
    pub fn left_ms(&self, deadline: &Deadline) -> i128 {
        let between = |end: u64, start: u64| i128::from(end) - i128::from(start);
        match &self.node.deadline {
            // Deadlines are compared by cluster time, because the wall clocks of members may
            // differ.
            Some(current) => {
                between(current.expiration.0, self.wall.0) + between(deadline.at.0, current.at.0)
            }
            None => between(deadline.expiration.0, self.wall.0),
        }
    }

    /// The event of a change, if it has one.
    ///
    /// The event of a refresh is only returned to its writer, not to watchers.
    ///
    /// # Errors
    /// As [`KeyVersion::read`].
    pub fn of(
        store: &Store,
        change: Change<'_>,
        values: &dyn Values,
    ) -> Result<Option<Self>, ValueError> {
        // A covered change is reported by the event of another change of its revision.
        let Some(v2_event) = v2_event(store, change).filter(|v2_event| !v2_event.covered) else {
            return Ok(None);
        };
        let key = change.key;
        let revision = change.revision;
        // The previous node is not stored with the event. It is read from the revision before.
        let before = View::new(store, revision.previous());
        let (node, previous) = match change.kind {
            KeyKind::Key => {
                let version = store.version_written_at(key, revision).expect("a change's version");
                let mut node = EventNode::of_file(key, version, values)?;
                if version.count() == 0 {
                    // A deletion has no value, which is not the same as an empty one.
                    node.value = None;
                }
                (node, before.file(key).map(FileOrDir::File))
            }
            KeyKind::Dir => {
                let version = store.dir_written_at(key, revision);
                let mut node =
                    EventNode::of_dir(key, DirImage::of(version.expect("a change's version")));
                // The event's `modifiedIndex` is its own index, although an update keeps the stored
                // one.
                node.modified = revision;
                // If the directory replaced a file, the previous node is the file.
                let replaced = store.version_written_at(key, revision).and(before.file(key));
                let found = replaced.map(FileOrDir::File);
                (node, found.or_else(|| before.dir(key).map(FileOrDir::Dir)))
            }
        };
        // A creation reports no previous node, even if keys below it implied a directory.
        let previous = match (v2_event.action, previous) {
            (Action::Create, _) | (_, None) => None,
            (_, Some(FileOrDir::File(version))) => Some(EventNode::of_file(key, version, values)?),
            (_, Some(FileOrDir::Dir(image))) => Some(EventNode::of_dir(key, image)),
        };
        Ok(Some(Self { action: v2_event.action, revision, wall: change.wall, node, previous }))
    }
}

impl EventNode {
    fn of_file(path: &Key, version: &KeyVersion, values: &dyn Values) -> Result<Self, ValueError> {
        Ok(Self {
            path: path.clone(),
            value: Some(Bytes::from(version.read(path, values)?.into_owned())),
            dir: false,
            deadline: version.expiry().deadline().copied(),
            modified: version.revision(),
            created: version.create(),
        })
    }

    fn of_dir(path: &Key, image: DirImage<'_>) -> Self {
        Self {
            path: path.clone(),
            value: None,
            dir: true,
            deadline: image.deadline.copied(),
            modified: image.modified,
            created: image.created,
        }
    }
}

/// How v2 reports a change; `None` if the key is not a valid path.
fn v2_event(store: &Store, change: Change<'_>) -> Option<V2Event> {
    let key = change.key;
    let revision = change.revision;
    match change.kind {
        KeyKind::Key if !path::is_path(key) => None,
        KeyKind::Key => Some(store.version_written_at(key, revision)?.v2_event()),
        KeyKind::Dir => Some(store.dir_written_at(key, revision)?.v2_event),
    }
}

/// A v2 watch.
///
/// Whether an event matches depends on its index, not on whether it is delivered live or later
/// (one-store.md M10).
#[derive(Clone, Debug)]
pub struct Watch {
    /// The watched path.
    pub path: Path,
    /// Also watch everything below it.
    pub recursive: bool,
    /// The latest index when the watch was accepted. The rules for past events apply up to this
    /// index.
    pub accepted: Revision,
}

/// Why a scan of history stopped.
#[derive(Debug)]
pub enum Scan<'a> {
    /// It found a matching change.
    Match(Change<'a>),
    /// It is not finished: scan again.
    Pause,
    /// It reached the end of history.
    End,
}

impl Watch {
    /// Finds the next matching change, and advances `position`.
    ///
    /// Each change read reduces `budget`; at 0 the scan pauses.
    pub fn scan<'a>(
        &self,
        store: &'a Store,
        position: &mut Position,
        budget: &mut usize,
    ) -> Scan<'a> {
        // The state before a change is read, too.
        let is_readable = position.revision > store.oldest();
        assert!(is_readable, "{} is compacted", position.revision);
        for (walked, change) in store.changes_from(*position).enumerate() {
            if *budget == 0 {
                return Scan::Pause;
            }
            // Many changes without a match: search by key for the next one that may match, and jump
            // there.
            if walked == FEW
                && let Some(next) = self.next(store, *position)
            {
                assert!(next >= *position, "a scan only advances");
                *position = next;
                return Scan::Pause;
            }
            // Advance before the match is returned, so that the next scan does not repeat it.
            *budget -= 1;
            *position = Position { revision: change.revision, sub: change.sub + 1 };
            if self.matches(store, change) {
                return Scan::Match(change);
            }
        }
        // Also skip revisions without changes, so that a compaction of them does not end the watch.
        *position = (*position).max(Position::start_of(store.revision().next()));
        Scan::End
    }

    /// The next change that may match, found by key; `None` if reading the history is as fast.
    fn next(&self, store: &Store, from: Position) -> Option<Position> {
        let mut search = Search::new(from, store.revision, 1);
        let path = self.path.as_bytes();
        // The deletion of an ancestor also concerns the watcher.
        for key in path::ancestors(path).chain([path]) {
            let key = (Bound::Included(key), Bound::Included(key));
            search.visit(&store.keys, key)?;
            search.visit(&store.dirs, key)?;
        }
        if self.recursive {
            let [start, end] = bounds_below(path);
            let below = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
            search.visit(&store.keys, below)?;
            search.visit(&store.dirs, below)?;
        }
        let end = Position::start_of(store.revision.next());
        Some(search.first().unwrap_or(end))
    }

    /// The matching changes at or after `position`, within its revision.
    pub fn siblings<'a>(
        &'a self,
        store: &'a Store,
        position: Position,
    ) -> impl Iterator<Item = Change<'a>> {
        let later = store.changes_from(position);
        later
            .take_while(move |change| change.revision == position.revision)
            .filter(|change| self.matches(store, *change))
    }

    /// Whether the watcher receives a change.
    pub fn matches(&self, store: &Store, change: Change<'_>) -> bool {
        let Some(v2_event) = v2_event(store, change) else {
            return false;
        };
        if v2_event.covered || v2_event.refresh {
            return false;
        }
        let watched = self.path.as_bytes();
        let key = &change.key[..];
        // A watch of the node itself gets all its events, even if it is hidden.
        if watched == key {
            return true;
        }
        // As in etcd, past events follow looser rules than live ones: they include hidden nodes,
        // and the deletion of an ancestor even if the watched node did not exist.
        let past = change.revision <= self.accepted;
        if let Some(relative) = path::below(key, watched) {
            return self.recursive && (past || !path::has_hidden(relative));
        }
        // What is left is a change above the watched path, or an unrelated one.
        path::below(watched, key).is_some()
            && removes_directory(store, change)
            && (past || View::new(store, change.revision.previous()).get(watched).is_some())
    }
}

/// Whether a change deleted a directory and everything below it.
///
/// It may be the directory's own change, or that of a file at the same path, deleted together with
/// the directory.
pub fn removes_directory(store: &Store, change: Change<'_>) -> bool {
    let written = store.dir_written_at(change.key, change.revision);
    written.is_some_and(|version| version.tombstone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterTime;

    #[test]
    fn remaining_ttl_does_not_depend_on_wall_clocks() {
        let node = |at, expiration| EventNode {
            path: Key::from(&b"/a"[..]),
            value: None,
            dir: false,
            deadline: Some(Deadline { at: ClusterTime(at), expiration: UnixMs(expiration) }),
            modified: Revision::ZERO,
            created: Revision::ZERO,
        };
        // Set for 100 s by a member whose clock is an hour ahead, and 40 s later by another one.
        let first = node(100_000, 3_700_000);
        let second = node(140_000, 140_000);
        let left_ms =
            |event: &Event, node: &EventNode| node.deadline.as_ref().map(|at| event.left_ms(at));
        let event = Event {
            action: Action::Set,
            revision: Revision::ZERO,
            wall: UnixMs(40_000),
            node: second.clone(),
            previous: Some(first.clone()),
        };
        assert_eq!(left_ms(&event, &second), Some(100_000));
        assert_eq!(left_ms(&event, &first), Some(60_000));
    }
}
