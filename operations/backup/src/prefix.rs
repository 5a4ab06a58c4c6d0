//! A location has one folder for each timeline.
//!
//! The name of the folder is the timeline's id. So two clusters never write the same object, and no
//! write needs a condition. Log indexes and revisions mean something only within a timeline, so the
//! other modules work on one folder, and name objects relative to it. This module translates those
//! names.

use std::rc::Rc;

use quorate_store::TimelineId;

use crate::error::BackupError;
use crate::object::{AsyncStore, ObjectStore, Request, Response, StoreResult};
use crate::repository::Repository;

/// The text that precedes the names of a timeline's objects in the location.
pub fn prefix_of(id: TimelineId) -> String {
    format!("{id}/")
}

/// The timeline in a folder of the location; `None` for any other folder.
pub fn timeline_of(folder: &str) -> Option<TimelineId> {
    let id: TimelineId = folder.parse().ok()?;
    (id.is_valid() && id.to_string() == folder).then_some(id)
}

/// Converts a request to the folder of a timeline into one to the location.
pub(crate) fn add_prefix(id: TimelineId, request: Request) -> Request {
    let add = |name: String| prefix_of(id) + &name;
    match request {
        Request::Put(name, content) => Request::Put(add(name), content),
        Request::Get(name) => Request::Get(add(name)),
        Request::GetAtMost(name, max_bytes) => Request::GetAtMost(add(name), max_bytes),
        Request::ListPage(folder, after) => Request::ListPage(add(folder), add(after)),
        Request::List(folder, after) => Request::List(add(folder), add(after)),
        Request::ListFolders(folder) => Request::ListFolders(add(folder)),
        Request::Delete(names) => Request::Delete(names.into_iter().map(add).collect()),
    }
}

/// Converts the outcome of such a request back.
pub(crate) fn strip_prefix(id: TimelineId, response: StoreResult) -> StoreResult {
    let prefix = prefix_of(id);
    let strip = |name: String| name.trim_prefix(&prefix).to_owned();
    match response {
        Ok(Response::Names(names)) => Ok(Response::Names(names.into_iter().map(strip).collect())),
        Err(BackupError::Corrupt(name, reason)) => Err(BackupError::Corrupt(strip(name), reason)),
        response => response,
    }
}

/// Executes a request to the folder of a timeline on the store of a whole location.
pub(crate) async fn execute_in(
    store: &mut impl AsyncStore,
    id: TimelineId,
    request: Request,
) -> StoreResult {
    strip_prefix(id, store.execute(add_prefix(id, request)).await)
}

/// The folder of a timeline in the store of a whole location.
pub(crate) struct InFolder<'a, S>(pub(crate) &'a mut S, pub(crate) TimelineId);

impl<S: AsyncStore> AsyncStore for InFolder<'_, S> {
    async fn execute(&mut self, request: Request) -> StoreResult {
        execute_in(self.0, self.1, request).await
    }
}

impl Repository {
    /// The objects of one timeline of this location.
    #[must_use]
    pub fn timeline(&self, id: TimelineId) -> Self {
        Self(Rc::new(FolderStore(self.0.clone(), id)))
    }
}

struct FolderStore(Rc<dyn ObjectStore>, TimelineId);

impl ObjectStore for FolderStore {
    fn execute(&self, request: Request) -> StoreResult {
        let Self(store, id) = self;
        strip_prefix(*id, store.execute(add_prefix(*id, request)))
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        let Self(store, id) = self;
        strip_prefix(*id, store.execute_with_progress(add_prefix(*id, request), on_progress))
    }

    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let Self(store, id) = self;
        let names = names.iter().map(|name| prefix_of(*id) + name);
        let responses = store.get_all(names.collect());
        Box::new(responses.map(|response| strip_prefix(*id, response)))
    }
}
