//! Applies v2 writes to the key space.
//!
//! Each operation checks everything before it writes: a refused one changes nothing (STORE-5).
//!
//! Source: docs/spec/v2-api.md §8.1, one-store.md §2.

use alloc::vec::Vec;

use crate::command::DeleteRange;
use crate::command::mirror::{V2Node, V2Tree, V2Write};
use crate::path;
use crate::store::{DirIndexes, NewVersion, WriteBatch};
use crate::{
    Action, ClusterTime, Deadline, Expiry, Key, KeyVersion, Revision, Store, UnixMs, V2Event,
    Value, ValueError, Values,
};

use super::event::Event;
use super::view::{DirImage, FileOrDir, View, bounds_below};
use super::{Condition, Op, Path, Refusal, Request, Write};

/// Maximum changes of one [`expire`], unless a single directory has more.
const EXPIRE_MAX: usize = 1000;

/// A recursive deletion copies this many names at a time.
const DELETED_AT_ONCE: usize = 1_024;

/// The latest possible expiry, in the year 2262: etcd counts nanoseconds in 63 bits.
const LAST_MS: u64 = i64::MAX as u64 / 1_000_000;

/// The reply to a write: its event.
pub type Reply = Event;

/// Applies a write.
///
/// # Errors
/// As [`Store::apply`].
pub(crate) fn apply(
    store: &mut Store,
    request: Request,
    batch: &mut WriteBatch,
    values: &dyn Values,
) -> Result<Result<Reply, Refusal>, ValueError> {
    // This write's changes will start here in the history.
    let first = store.history.len();
    let mut tree = Tree { store, batch };
    let path = &request.path;
    let done = match &request.op {
        Op::Set { dir, write } => tree.set(path, *dir, write),
        Op::Create { dir, in_order, write } => tree.create(path, *dir, *in_order, write),
        Op::Update { write } => tree.update(path, write),
        Op::CompareAndSwap { condition, write } => {
            tree.compare_and_swap(path, condition, write, values)?
        }
        Op::Delete { dir, recursive } => tree.delete(path, *dir, *recursive),
        Op::CompareAndDelete { condition } => tree.compare_and_delete(path, condition, values)?,
    };
    if let Err(refusal) = done {
        return Ok(Err(refusal));
    }
    event_from(store, first, values).map(Ok)
}

/// The reply is derived from the history like a watcher's event, so the two always agree. The
/// write's other changes from the index `first` on are covered, and have no event.
fn event_from(store: &Store, first: usize, values: &dyn Values) -> Result<Event, ValueError> {
    for change in store.history.range(first) {
        if let Some(event) = Event::of(store, change, values)? {
            return Ok(event);
        }
    }
    unreachable!("TREE-2: a write has an event")
}

/// If a request deletes a directory recursively: its path, and the keys below it. The caller
/// deletes those, and then calls [`end_deletion`].
pub(crate) fn recursive_deletion(store: &Store, request: &Request) -> Option<(Key, DeleteRange)> {
    let path = &request.path;
    let view = View::new(store, store.revision());
    let is_recursive = matches!(request.op, Op::Delete { recursive, .. } if recursive);
    let is_dir = || !path.is_root() && matches!(view.find(path), Ok(FileOrDir::Dir(_)));
    (is_recursive && is_dir()).then(|| {
        let range = crate::auth::tree::below(path.as_bytes());
        (Key::from(path.as_bytes()), DeleteRange { range, prev_kv: false })
    })
}

/// Deletes a directory and those below it, after `batch` has deleted their keys.
pub(crate) fn end_deletion(
    store: &mut Store,
    path: &Key,
    batch: &mut WriteBatch,
    values: &dyn Values,
) -> Result<Reply, ValueError> {
    let mut tree = Tree { store, batch };
    let indexes = tree.view().dir(path).expect("it was found").indexes();
    tree.delete_dirs_below(path, Action::Delete);
    let first = store.history.len();
    store.delete_dir(batch, path, V2Event::visible(Action::Delete), indexes);
    event_from(store, first, values)
}

/// Expires the nodes that are due at the entry's cluster time, in the order of deadline and path,
/// each at its own revision.
pub(crate) fn expire(store: &mut Store, batch: &mut WriteBatch) {
    let time = batch.time;
    let wall = batch.wall;
    let position = batch.position;
    let first = store.history.len();
    // The limit keeps one command short. The leader proposes another if nodes are left.
    while store.history.len() - first < EXPIRE_MAX {
        // Deleting a node also removes its deadline, so the first one is always new.
        let due = store.deadlines.first().filter(|(at, ..)| *at <= time);
        let Some((_, key, kind)) = due.cloned() else {
            break;
        };
        let v2_event = V2Event::visible(Action::Expire);
        match kind {
            crate::KeyKind::Key => store.delete_key(batch, &key, v2_event),
            crate::KeyKind::Dir => {
                let mut tree = Tree { store, batch };
                let image = tree.view().dir(&key).expect("a deadline's directory");
                // The tombstone keeps the directory's indexes, which its event reports.
                let indexes = image.indexes();
                tree.delete_below(&key, Action::Expire);
                store.delete_dir(batch, &key, v2_event, indexes);
            }
        }
        // Each expiration is an event of its own, so it needs its own revision.
        store.finish(batch);
        *batch = store.begin(wall, time, position);
    }
}

/// Adds the nodes of another store, each at its own revision. `first` has the times and the
/// position of the command.
///
/// # Errors
/// The path of a node that would replace a key, or delete keys when it expires. Nothing is written
/// then.
pub(crate) fn import(store: &mut Store, v2: V2Tree, first: &WriteBatch) -> Result<(), Path> {
    let view = View::new(store, store.revision);
    // Check all nodes before the first write (STORE-5).
    let conflicts = |node: &&V2Node| match view.find(&node.path) {
        Err(Refusal::NotFound(_)) => false,
        // An existing directory can be shared, unless the node would replace it or make it expire.
        Ok(FileOrDir::Dir(_)) => !node.is_dir || node.ttl_s.is_some(),
        Ok(FileOrDir::File(_)) | Err(_) => true,
    };
    if let Some(node) = v2.nodes.iter().find(conflicts) {
        return Err(node.path.clone());
    }
    // In-order keys are named by their index, so new ones must sort after the imported ones.
    store.revision = store.revision.max(Revision::new(v2.index));
    for node in v2.nodes {
        let batch = &mut store.begin(first.wall, first.time, first.position);
        let write = Write { value: node.value, ttl_s: node.ttl_s, refresh: false };
        let v2_event = V2Event::visible(Action::Set);
        Tree { store, batch }.make(&node.path, node.is_dir, &write, v2_event, None);
        store.finish(batch);
    }
    Ok(())
}

/// Writes nodes of another store at their revisions. `first` has the times and the position of the
/// command.
pub(crate) fn repeat(store: &mut Store, writes: &[V2Write], first: &WriteBatch) {
    for writes in writes.chunk_by(|one, next| one.revision == next.revision) {
        // Skip to just before the source's index, so that the batch gets exactly that one.
        store.revision = writes[0].revision.previous();
        let batch = &mut store.begin(first.wall, first.time, first.position);
        for write in writes {
            Tree { store, batch }.repeat(write);
        }
        store.finish(batch);
    }
}

/// A store during one write.
struct Tree<'a> {
    store: &'a mut Store,
    batch: &'a mut WriteBatch,
}

impl Tree<'_> {
    /// The tree as it was before this write.
    fn view(&self) -> View<'_> {
        let before = self.store.revision();
        assert!(before < self.batch.revision, "the write is not finished");
        View::new(self.store, before)
    }

    fn set(&mut self, path: &Path, dir: bool, write: &Write) -> Result<(), Refusal> {
        let old = match self.view().find(path) {
            Ok(FileOrDir::File(version)) => Some(version.clone()),
            // A refresh needs an existing node.
            Err(Refusal::NotFound(_)) if !write.refresh => None,
            Err(refusal) => return Err(refusal),
            Ok(FileOrDir::Dir(_)) if path.is_root() => return Err(Refusal::RootReadOnly),
            Ok(FileOrDir::Dir(_)) => return Err(Refusal::NotFile(Key::from(path.as_bytes()))),
        };
        self.make(path, dir, write, event(write, Action::Set), old.as_ref());
        Ok(())
    }

    fn create(
        &mut self,
        path: &Path,
        dir: bool,
        in_order: bool,
        write: &Write,
    ) -> Result<(), Refusal> {
        let named;
        let path = if in_order {
            // The name is the revision, padded with zeros so that names sort in the order of
            // creation.
            let name = alloc::format!("{:020}", self.batch.revision.get());
            named = path.child(name.as_bytes()).map_err(|_| Refusal::TooLong)?;
            &named
        } else {
            path
        };
        if path.is_root() {
            return Err(Refusal::RootReadOnly);
        }
        match self.view().find(path) {
            Ok(_) => return Err(Refusal::Exists(Key::from(path.as_bytes()))),
            // Only this refusal is expected. The other one means that an ancestor is a file.
            Err(Refusal::NotFound(_)) => {}
            Err(refusal) => return Err(refusal),
        }
        let write = Write { refresh: false, ..write.clone() };
        self.make(path, dir, &write, V2Event::visible(Action::Create), None);
        Ok(())
    }

    fn update(&mut self, path: &Path, write: &Write) -> Result<(), Refusal> {
        if path.is_root() {
            return Err(Refusal::RootReadOnly);
        }
        let key = Key::from(path.as_bytes());
        match self.view().find(path)? {
            FileOrDir::File(version) => {
                // The version borrows from the store, which is about to change.
                let version = version.clone();
                self.rewrite(&key, &version, write, Action::Update);
            }
            // A directory has no value: an update can change only its TTL.
            FileOrDir::Dir(_) if !write.value.bytes.is_empty() => {
                return Err(Refusal::NotFile(key));
            }
            FileOrDir::Dir(image) => {
                let v2_event = event(write, Action::Update);
                let indexes = image.indexes();
                let deadline = self.deadline(write.ttl_s);
                self.store.put_dir(self.batch, &key, v2_event, indexes, deadline);
                // If only keys implied the directory, it has just got its first entry (TREE-1).
                self.make_ancestors(&key);
            }
        }
        Ok(())
    }

    fn compare_and_swap(
        &mut self,
        path: &Path,
        condition: &Condition,
        write: &Write,
        values: &dyn Values,
    ) -> Result<Result<(), Refusal>, ValueError> {
        if path.is_root() {
            return Ok(Err(Refusal::RootReadOnly));
        }
        Ok(self.expected(path, condition, values)?.map(|version| {
            let key = Key::from(path.as_bytes());
            self.rewrite(&key, &version, write, Action::CompareAndSwap);
        }))
    }

    fn compare_and_delete(
        &mut self,
        path: &Path,
        condition: &Condition,
        values: &dyn Values,
    ) -> Result<Result<(), Refusal>, ValueError> {
        Ok(self.expected(path, condition, values)?.map(|_| {
            let key = Key::from(path.as_bytes());
            self.store.delete_key(self.batch, &key, V2Event::visible(Action::CompareAndDelete));
        }))
    }

    fn delete(&mut self, path: &Path, dir: bool, recursive: bool) -> Result<(), Refusal> {
        if path.is_root() {
            return Err(Refusal::RootReadOnly);
        }
        let key = Key::from(path.as_bytes());
        let v2_event = V2Event::visible(Action::Delete);
        match self.view().find(path)? {
            FileOrDir::File(_) => {
                // v3 can write keys below a key, which the file hides (one-store.md M2). A
                // recursive delete removes them, too.
                let below = if recursive { self.view().dir(&key) } else { None };
                let below = below.map(DirImage::indexes);
                self.store.delete_key(self.batch, &key, v2_event);
                if let Some(indexes) = below {
                    self.delete_below(&key, Action::Delete);
                    let v2_event = V2Event::covered(Action::Delete);
                    self.store.delete_dir(self.batch, &key, v2_event, indexes);
                }
            }
            FileOrDir::Dir(_) if !dir && !recursive => return Err(Refusal::NotFile(key)),
            // Hidden nodes count as content, although a listing omits them.
            FileOrDir::Dir(_) if !recursive && self.view().has_content(&key) => {
                return Err(Refusal::NotEmpty(key));
            }
            FileOrDir::Dir(image) => {
                // Watchers get one event for the directory, and none for what was below it.
                let indexes = image.indexes();
                self.delete_below(&key, Action::Delete);
                self.store.delete_dir(self.batch, &key, v2_event, indexes);
            }
        }
        Ok(())
    }

    /// Replaces or deletes a node without conditions.
    fn repeat(&mut self, V2Write { create, node, .. }: &V2Write) {
        if *create == Revision::ZERO {
            // A missing node is not an error.
            let _ = self.delete(&node.path, true, true);
            return;
        }
        let key = Key::from(node.path.as_bytes());
        let deadline = self.deadline(node.ttl_s);
        let v2_event = V2Event::visible(Action::Set);
        if node.is_dir {
            if self.view().file(&key).is_some() {
                self.store.delete_key(self.batch, &key, V2Event::covered(Action::Set));
            }
            let indexes = DirIndexes::created_at(*create);
            self.store.put_dir(self.batch, &key, v2_event, indexes, deadline);
        } else {
            let version = crate::VersionFields {
                revision: self.batch.revision,
                create: *create,
                // v2 does not count the versions of a key.
                count: 1 + u64::from(*create < self.batch.revision),
                sub: self.store.record(self.batch, crate::KeyKind::Key, &key),
                v2_event,
                value: self.batch.value(&node.value),
                expiry: Expiry::from_deadline(deadline),
            };
            // The source's `createdIndex` is used as it is: nothing is inherited.
            self.store.write_key(&key, version, |_, _| {});
        }
        self.make_ancestors(&key);
    }

    /// Creates a node, or replaces an existing file.
    fn make(
        &mut self,
        path: &Path,
        dir: bool,
        write: &Write,
        v2_event: V2Event,
        old: Option<&KeyVersion>,
    ) {
        let key = Key::from(path.as_bytes());
        let deadline = self.deadline(write.ttl_s);
        if dir {
            if old.is_some() {
                // The directory replaces the file. Watchers get one event, that of the directory.
                self.store.delete_key(self.batch, &key, V2Event::covered(v2_event.action));
            }
            let indexes = DirIndexes::created_at(self.batch.revision);
            self.store.put_dir(self.batch, &key, v2_event, indexes, deadline);
        } else {
            let value = self.value(write, old);
            let expiry = Expiry::from_deadline(deadline);
            let new = NewVersion {
                value,
                expiry,
                v2_event,
                // v2's set gives the key a new `createdIndex`, even if it existed.
                resets_creation: true,
            };
            self.store.put_key(self.batch, &key, new);
        }
        // Last, so that the node's own change precedes those of its new ancestors.
        self.make_ancestors(&key);
    }

    /// Replaces the content of an existing file and keeps its `createdIndex`.
    fn rewrite(&mut self, key: &Key, old: &KeyVersion, write: &Write, action: Action) {
        let new = NewVersion {
            value: self.value(write, Some(old)),
            // The TTL is replaced, too: an update without one makes the file permanent.
            expiry: Expiry::from_deadline(self.deadline(write.ttl_s)),
            v2_event: event(write, action),
            resets_creation: false,
        };
        self.store.put_key(self.batch, key, new);
    }

    /// Adds the directory entries that TREE-1 requires.
    fn make_ancestors(&mut self, key: &Key) {
        let revision = self.batch.revision;
        // The view includes this write, which may have created some of the entries already.
        let view = View::new(self.store, self.batch.revision);
        let mut ancestors: Vec<&[u8]> = path::ancestors(key).collect();
        let has_entry = |ancestor: &&[u8]| view.entry(ancestor).is_some();
        // All ancestors of an entry have one.
        let known = ancestors.iter().rposition(has_entry).map_or(0, |at| at + 1);
        for ancestor in ancestors.drain(known..) {
            let v2_event = V2Event::covered(Action::Create);
            let path = Key::from(ancestor);
            self.store.put_dir(self.batch, &path, v2_event, DirIndexes::created_at(revision), None);
        }
    }

    /// Deletes everything below a path, first keys, then directory entries, without events.
    fn delete_below(&mut self, path: &[u8], action: Action) {
        let mut bounds = bounds_below(path);
        loop {
            // Collect first: the maps cannot change while they are scanned.
            let keys = self.view().keys_between(&bounds).take(DELETED_AT_ONCE);
            let keys: Vec<Key> = keys.map(|(key, _)| key.clone()).collect();
            let Some(last) = keys.last() else { break };
            bounds[0] = [&last[..], b"\0"].concat();
            for key in &keys {
                self.store.delete_key(self.batch, key, V2Event::covered(action));
            }
        }
        self.delete_dirs_below(path, action);
    }

    fn delete_dirs_below(&mut self, path: &[u8], action: Action) {
        let v2_event = V2Event::covered(action);
        let mut bounds = bounds_below(path);
        loop {
            let dirs = self.view().entries_between(&bounds).take(DELETED_AT_ONCE);
            let dirs: Vec<_> =
                dirs.map(|(key, dir)| (key.clone(), DirImage::of(dir).indexes())).collect();
            let Some((last, _)) = dirs.last() else { break };
            bounds[0] = [&last[..], b"\0"].concat();
            for (key, indexes) in &dirs {
                self.store.delete_dir(self.batch, key, v2_event, *indexes);
            }
        }
    }

    /// The file at a path, if it meets the condition.
    fn expected(
        &self,
        path: &Path,
        condition: &Condition,
        values: &dyn Values,
    ) -> Result<Result<KeyVersion, Refusal>, ValueError> {
        let version = match self.view().find(path) {
            Ok(FileOrDir::File(version)) => version,
            Ok(FileOrDir::Dir(_)) => {
                return Ok(Err(Refusal::NotFile(Key::from(path.as_bytes()))));
            }
            Err(refusal) => return Ok(Err(refusal)),
        };
        // Both conditions are evaluated, because the error names each one that fails.
        let mut value = None;
        if let Some(expected) = &condition.value {
            let actual = version.read(path.as_bytes(), values)?;
            if *actual != expected[..] {
                value = Some((expected.clone(), actual.into_owned()));
            }
        }
        let differs = condition.index != 0 && condition.index != version.revision().get();
        let index = differs.then_some((condition.index, version.revision()));
        Ok(if value.is_none() && index.is_none() {
            Ok(version.clone())
        } else {
            Err(Refusal::CompareFailed { value, index })
        })
    }

    /// The value to write; a refresh keeps the old one.
    fn value(&self, write: &Write, old: Option<&KeyVersion>) -> Value {
        assert!(old.is_some() || !write.refresh, "nothing to refresh");
        match old {
            Some(old) if write.refresh => old.value().into_owned(),
            Some(_) | None => self.batch.value(&write.value),
        }
    }

    fn deadline(&self, ttl_s: Option<u64>) -> Option<Deadline> {
        // A TTL that overflows means no limit.
        let ttl_ms = ttl_s?.checked_mul(1000)?;
        let expiration = self.batch.wall.0.checked_add(ttl_ms)?;
        (expiration <= LAST_MS).then(|| Deadline {
            // The cluster time decides when the node expires. The wall clock is only for responses.
            at: ClusterTime(self.batch.time.0.saturating_add(ttl_ms)),
            expiration: UnixMs(expiration),
        })
    }
}

fn event(write: &Write, action: Action) -> V2Event {
    V2Event { refresh: write.refresh, ..V2Event::visible(action) }
}
