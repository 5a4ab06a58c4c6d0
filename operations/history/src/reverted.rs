//! Finds the writes of one undo or bulk write, so that they can be reverted.
//!
//! UNDO-11: a revert covers all steps of exactly one operation, or is refused.

use quorate_store::command::UndoTarget;
use quorate_store::{Change, Key, KeyKind, KeyRange, Revision, Store};

use crate::undo::WriteCollector;

/// The number of operations that an error names.
const MAX_OPERATIONS: usize = 16;

/// What selects an operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct OperationRef {
    /// The revision of its preview.
    pub shown: Revision,
    /// 0 for any operation with that preview.
    pub id: u32,
}

/// Collects the writes of an operation from the backup, and then from the store.
#[derive(Debug)]
pub struct OperationWrites<'a> {
    operation: OperationRef,
    range: Option<&'a KeyRange>,
    /// Later revisions are ignored.
    now: Revision,
    /// The backup was read up to this revision.
    end: Revision,
    /// The keys from the backup.
    keys: Vec<Key>,
    /// The revisions of the steps, in order.
    revisions: Vec<Revision>,
    matches: Vec<Origin>,
    /// Some revision may have had a mark without an ID, which a restart has lost.
    may_lack_marks: bool,
}

/// What the steps of one operation have in common.
#[derive(Debug, PartialEq)]
struct Origin {
    id: u32,
    target: UndoTarget,
    /// Only without an ID. A member forgets users sooner than IDs.
    user: Option<String>,
}

/// The writes of an operation.
#[derive(Debug, Default)]
pub struct RevertedWrites {
    /// The keys that were found in the backup.
    pub keys: Vec<Key>,
    /// The revisions of all steps, in order.
    pub revisions: Vec<Revision>,
}

/// Why an operation cannot be reverted.
#[derive(Debug)]
pub enum RevertError {
    /// Some of its steps may be unknown.
    UnknownSteps,
    /// No step has the ID that was asked for.
    NoSuchOperation(u32),
    /// Several operations match. Has the IDs of those that have one.
    Ambiguous(Vec<u32>),
}

impl<'a> OperationWrites<'a> {
    /// Begins a search for the writes in `range`, up to the revision `now`.
    pub fn new(operation: OperationRef, range: Option<&'a KeyRange>, now: Revision) -> Self {
        Self {
            operation,
            range,
            now,
            end: operation.shown,
            keys: Vec::new(),
            revisions: Vec::new(),
            matches: Vec::new(),
            may_lack_marks: false,
        }
    }

    /// Returns whether a revision that has changed the range is one of the steps, and then notes
    /// it. Revisions must be in order.
    pub fn admit(&mut self, store: &Store, revision: Revision) -> bool {
        if self.revisions.last() == Some(&revision) {
            return true;
        }
        let Some(mark) = store.undo_mark(revision) else {
            self.may_lack_marks |= !store.has_applied(revision);
            return false;
        };
        let OperationRef { shown, id } = self.operation;
        if mark.shown != shown || (id != 0 && mark.operation_id != id) {
            return false;
        }
        let user = if mark.operation_id == 0 { store.author(revision) } else { None };
        let origin =
            Origin { id: mark.operation_id, target: mark.target, user: user.map(str::to_owned) };
        if self.matches.len() < MAX_OPERATIONS && !self.matches.contains(&origin) {
            self.matches.push(origin);
        }
        self.revisions.push(revision);
        true
    }

    /// Ends the search.
    ///
    /// # Errors
    /// [`RevertError`] (UNDO-11).
    pub fn finish(self) -> Result<RevertedWrites, RevertError> {
        if self.matches.len() > 1 {
            let ids = self.matches.iter().map(|origin| origin.id).filter(|id| *id != 0);
            return Err(RevertError::Ambiguous(ids.collect()));
        }
        if self.operation.id != 0 && self.matches.is_empty() {
            return Err(RevertError::NoSuchOperation(self.operation.id));
        }
        // A store that has one mark with an ID has all others of that operation (UNDOMARK-1).
        let has_id = self.matches.first().is_some_and(|origin| origin.id != 0);
        if self.may_lack_marks && !has_id {
            return Err(RevertError::UnknownSteps);
        }
        Ok(RevertedWrites { keys: self.keys, revisions: self.revisions })
    }
}

impl WriteCollector for OperationWrites<'_> {
    fn end(&self) -> Revision {
        self.end
    }

    fn skip_to(&mut self, revision: Revision) {
        self.end = self.end.max(revision);
    }

    fn note(&mut self, store: &Store, change: Change<'_>) {
        if change.kind == KeyKind::Key
            && change.revision <= self.now
            && self.range.is_none_or(|range| range.contains(change.key))
            && self.admit(store, change.revision)
        {
            self.keys.push(change.key.clone());
        }
    }
}
