//! v2's writes with their responses, and the expiration of TTLs.

use quorate_store::tree::{Condition, Event, EventNode, Op, Refusal, Request, Write};
use quorate_store::{Action, ClusterTime, Deadline, Revision, UnixMs};

use super::apply::Apply;
use super::{Dir, Due, File, Model, Name, is_below};

enum FileOrDir {
    File(File),
    Dir(Dir),
}

impl Model {
    /// Returns the node at a path. The error names the first part of the path that is missing or a
    /// file.
    fn find(&self, path: &[u8]) -> Result<FileOrDir, Refusal> {
        let found = |path: &[u8]| {
            let file = self.files.get(path).cloned().map(FileOrDir::File);
            file.or_else(|| self.dir(path).map(FileOrDir::Dir))
        };
        if let Some(found) = found(path) {
            return Ok(found);
        }
        for ancestor in ancestors(path) {
            match found(ancestor) {
                Some(FileOrDir::Dir(_)) => {}
                Some(FileOrDir::File(_)) => return Err(Refusal::NotDirectory(ancestor.into())),
                None => return Err(Refusal::NotFound(ancestor.into())),
            }
        }
        Err(Refusal::NotFound(path.into()))
    }

    fn has_content(&self, path: &[u8]) -> bool {
        self.files.keys().chain(self.dirs.keys()).any(|name| is_below(name, path))
    }
}

impl Apply<'_> {
    /// Performs a write, and returns its event.
    pub(super) fn tree(&mut self, request: &Request) -> Result<Event, Refusal> {
        let path = request.path.as_bytes();
        let found = self.model.find(path);
        match (&request.op, found) {
            (Op::Set { write, .. }, Err(refusal @ Refusal::NotFound(_))) if write.refresh => {
                Err(refusal)
            }
            (Op::Set { dir, write }, Ok(FileOrDir::File(_)) | Err(Refusal::NotFound(_))) => {
                Ok(self.make(path, *dir, write, Action::Set))
            }
            (Op::Create { in_order: true, write, .. }, _) => {
                let path = [path, format!("/{:020}", self.revision).as_bytes()].concat();
                match self.model.find(&path) {
                    Err(Refusal::NotFound(_)) => Ok(self.make(&path, false, write, Action::Create)),
                    Err(refusal) => Err(refusal),
                    Ok(_) => unreachable!("no generator uses such names"),
                }
            }
            (Op::Create { .. }, Ok(_)) => Err(Refusal::Exists(path.into())),
            (Op::Create { dir, write, .. }, Err(Refusal::NotFound(_))) => {
                Ok(self.make(path, *dir, write, Action::Create))
            }
            (Op::Update { write }, Ok(FileOrDir::File(old))) => {
                Ok(self.rewrite(path, &old, write, Action::Update))
            }
            (Op::Update { write }, Ok(FileOrDir::Dir(old))) if write.value.bytes.is_empty() => {
                let dir = Dir { due: self.due(write), ..old };
                Ok(self.put_dir(path, dir, Action::Update))
            }
            (Op::CompareAndSwap { condition, write }, Ok(FileOrDir::File(old))) => {
                compare(condition, &old)?;
                Ok(self.rewrite(path, &old, write, Action::CompareAndSwap))
            }
            (Op::CompareAndDelete { condition }, Ok(FileOrDir::File(old))) => {
                compare(condition, &old)?;
                Ok(self.delete_file(path, Action::CompareAndDelete))
            }
            (Op::Delete { .. }, Ok(FileOrDir::File(_))) => {
                Ok(self.delete_file(path, Action::Delete))
            }
            (Op::Delete { recursive: false, dir: true }, Ok(FileOrDir::Dir(_)))
                if self.model.has_content(path) =>
            {
                Err(Refusal::NotEmpty(path.into()))
            }
            (Op::Delete { recursive, dir }, Ok(FileOrDir::Dir(_))) if *recursive || *dir => {
                Ok(self.delete_dir(path, Action::Delete))
            }
            (_, Ok(FileOrDir::Dir(_))) => Err(Refusal::NotFile(path.into())),
            (_, Err(refusal)) => Err(refusal),
        }
    }

    /// Deletes all expired nodes, each at its own revision.
    pub(super) fn expire(&mut self) {
        loop {
            let dues = self.model.dues();
            let Some((&(at, path, is_file), due)) = dues.first_key_value() else {
                return;
            };
            if at > self.command.time.0 {
                return;
            }
            let (path, due) = (path.to_vec(), *due);
            let early_ms = due.not_before.saturating_sub(self.times.now);
            let name = String::from_utf8_lossy(&path);
            assert!(early_ms == 0, "P5: {name} ended {early_ms} ms early");
            if is_file {
                self.delete(&path, Action::Expire);
            } else {
                self.delete_dir(&path, Action::Expire);
            }
            self.revision += 1;
        }
    }

    /// Creates a node or replaces a file.
    fn make(&mut self, path: &[u8], dir: bool, write: &Write, action: Action) -> Event {
        let due = self.due(write);
        if dir {
            let (created, modified) = (self.revision, self.revision);
            return self.put_dir(path, Dir { created, modified, due }, action);
        }
        let mut file = self.file(write.value.bytes.clone(), due);
        if let Some(old) = self.model.files.get(path).filter(|_| write.refresh) {
            (file.value, file.value_from) = (old.value.clone(), old.value_from);
        }
        let event = self.put_file(path, file, write, action);
        self.make_ancestors(path);
        event
    }

    /// Changes an existing file.
    fn rewrite(&mut self, path: &[u8], old: &File, write: &Write, action: Action) -> Event {
        let mut file = self.file(write.value.bytes.clone(), self.due(write));
        (file.create, file.version) = (old.create, old.version + 1);
        if write.refresh {
            (file.value, file.value_from) = (old.value.clone(), old.value_from);
        }
        self.put_file(path, file, write, action)
    }

    /// Writes a file. Watchers do not see a refresh.
    fn put_file(&mut self, path: &[u8], file: File, write: &Write, action: Action) -> Event {
        let event = self.file_event(action, path, Some(&file)).expect("it is a path");
        self.write_silently(path, file);
        self.model.tree_log.extend((!write.refresh).then(|| event.clone()));
        event
    }

    fn delete_file(&mut self, path: &[u8], action: Action) -> Event {
        let event = self.file_event(action, path, None).expect("it is a path");
        self.delete(path, action);
        event
    }

    fn put_dir(&mut self, path: &[u8], dir: Dir, action: Action) -> Event {
        let event = self.dir_event(action, path, &dir);
        self.model.tree_log.push(event.clone());
        self.write_dir(path, Some(dir));
        self.make_ancestors(path);
        event
    }

    /// Deletes a directory with its content, as one event.
    fn delete_dir(&mut self, path: &[u8], action: Action) -> Event {
        let old = self.model.dir(path).expect("it was found");
        let event = self.dir_event(action, path, &Dir { due: None, ..old });
        self.model.tree_log.push(event.clone());
        let below = |name: &&Name| is_below(name, path);
        let files: Vec<Name> = self.model.files.keys().filter(below).cloned().collect();
        let dirs: Vec<Name> = self.model.dirs.keys().filter(below).cloned().collect();
        files.iter().for_each(|key| self.delete_silently(key));
        dirs.iter().for_each(|dir| self.write_dir(dir, None));
        self.write_dir(path, None);
        event
    }

    pub(super) fn write_dir(&mut self, path: &[u8], dir: Option<Dir>) {
        self.model.dir_log.push(self.revision, path, dir.clone());
        match dir {
            Some(dir) => self.model.dirs.insert(path.to_vec(), dir),
            None => self.model.dirs.remove(path),
        };
    }

    pub(super) fn make_ancestors(&mut self, path: &[u8]) {
        let (created, modified) = (self.revision, self.revision);
        for ancestor in ancestors(path) {
            if !self.model.dirs.contains_key(ancestor) {
                self.write_dir(ancestor, Some(Dir { created, modified, due: None }));
            }
        }
    }

    pub(super) fn due(&self, write: &Write) -> Option<Due> {
        let ttl_ms = write.ttl_s?.checked_mul(1000)?;
        // As in etcd, a node never expires if the time does not fit 63 bits of nanoseconds.
        let expiration_ms = self.command.wall.0.checked_add(ttl_ms)?;
        i64::try_from(expiration_ms.checked_mul(1_000_000)?).ok()?;
        Some(Due {
            at: self.command.time.0 + ttl_ms,
            expiration_ms,
            not_before: self.times.sent + ttl_ms,
        })
    }

    /// Returns the event for writing a file, or for deleting it if `new` is `None`; no event if the
    /// key is not a path.
    pub(super) fn file_event(
        &self,
        action: Action,
        path: &[u8],
        new: Option<&File>,
    ) -> Option<Event> {
        if path.first() != Some(&b'/') {
            return None;
        }
        let old = self.model.files.get(path);
        let mut node = file_node(path, new.or(old)?);
        node.modified = Revision::new(self.revision);
        if new.is_none() {
            (node.value, node.deadline) = (None, None);
        }
        Some(self.event(action, node, old.map(|old| file_node(path, old))))
    }

    fn dir_event(&self, action: Action, path: &[u8], new: &Dir) -> Event {
        let mut node = dir_node(path, new);
        node.modified = Revision::new(self.revision);
        let replaced = self.model.files.get(path).map(|old| file_node(path, old));
        let previous = replaced.or_else(|| self.model.dir(path).map(|old| dir_node(path, &old)));
        self.event(action, node, previous)
    }

    fn event(&self, action: Action, node: EventNode, previous: Option<EventNode>) -> Event {
        let previous = previous.filter(|_| action != Action::Create);
        let (revision, wall) = (Revision::new(self.revision), self.command.wall);
        Event { action, revision, wall, node, previous }
    }
}

fn compare(condition: &Condition, file: &File) -> Result<(), Refusal> {
    let value = condition.value.as_ref().filter(|expected| **expected != file.value);
    let value = value.map(|expected| (expected.clone(), file.value.to_vec()));
    let differs = condition.index != 0 && condition.index != file.modified;
    let index = differs.then(|| (condition.index, Revision::new(file.modified)));
    if value.is_none() && index.is_none() {
        return Ok(());
    }
    Err(Refusal::CompareFailed { value, index })
}

fn file_node(path: &[u8], file: &File) -> EventNode {
    EventNode {
        path: path.into(),
        value: Some(file.value.clone()),
        dir: false,
        deadline: file.due.map(deadline),
        modified: Revision::new(file.modified),
        created: Revision::new(file.create),
    }
}

fn dir_node(path: &[u8], dir: &Dir) -> EventNode {
    EventNode {
        path: path.into(),
        value: None,
        dir: true,
        deadline: dir.due.map(deadline),
        modified: Revision::new(dir.modified),
        created: Revision::new(dir.created),
    }
}

fn deadline(due: Due) -> Deadline {
    Deadline { at: ClusterTime(due.at), expiration: UnixMs(due.expiration_ms) }
}

/// The parent directories of a path, topmost first.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..path.len()).filter(|at| path[*at] == b'/').map(|at| &path[..at])
}
