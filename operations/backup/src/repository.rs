//! Blocking access to the objects at one location, for restores and full copies.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::FutureExt as _;

use crate::catalog::FullCopy;
use crate::error::BackupError;
use crate::object::{AsyncStore, FULL, ObjectStore, Request, StoreResult};

/// The objects of one backup. Its methods block, and must not be called from an async task.
#[derive(Clone)]
pub struct Repository(pub Rc<dyn ObjectStore>);

impl Repository {
    /// Lists the full copies, the oldest first.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn copies(&self) -> Result<Vec<FullCopy>, BackupError> {
        self.0.execute(Request::list(FULL, 0)).map(FullCopy::listed)
    }

    pub(crate) fn put(&self, name: &str, content: Vec<u8>) -> Result<(), BackupError> {
        self.0.execute(Request::put(name, content)).map(drop)
    }

    /// The content of an object that must exist.
    pub(crate) fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        self.0.execute(Request::Get(name.into()))?.content(name)
    }

    /// As [`Self::get`], if the content has at most `max_bytes`.
    pub(crate) fn get_at_most(&self, name: &str, max_bytes: u64) -> Result<Bytes, BackupError> {
        self.0.execute(Request::GetAtMost(name.into(), max_bytes))?.content(name)
    }

    /// As [`Self::get`] for each name, in order. Downloads ahead.
    pub(crate) fn get_all(
        &self,
        names: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = Result<Bytes, BackupError>> {
        let names: Vec<_> = names.into_iter().collect();
        let responses = self.0.get_all(names.clone()).zip(names);
        responses.map(|(response, name)| response?.content(&name))
    }

    pub(crate) fn delete(&self, names: impl Iterator<Item = String>) -> Result<(), BackupError> {
        self.0.execute(Request::Delete(names.collect())).map(drop)
    }
}

impl AsyncStore for Repository {
    async fn execute(&mut self, request: Request) -> StoreResult {
        self.0.execute(request)
    }
}

/// Runs async code whose store or host blocks, such as a [`Repository`].
///
/// # Panics
/// If the future suspends.
pub fn run_blocking<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("a call that blocks never suspends")
}
