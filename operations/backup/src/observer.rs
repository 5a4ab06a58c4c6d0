//! Reports the progress of a read, and lets the caller abort it.

use std::rc::Rc;

use crate::object::{ObjectStore, PARTS, Request, Response, StoreResult};
use crate::{BackupError, Repository};

/// How far a sequence of objects has been read. Sizes are those before compression.
#[derive(Clone, Copy, Debug, Default)]
pub struct Download {
    /// Whether the objects belong to a full copy. Otherwise they belong to the log.
    is_copy: bool,
    /// The size of the objects so far, in bytes.
    pub bytes: u64,
    /// An estimate of the size of all objects, in bytes.
    pub total_bytes: u64,
}

impl Download {
    /// What is being done, for a progress bar.
    pub fn action(&self) -> &'static str {
        if self.is_copy { "reading the full copy" } else { "replaying the log" }
    }
}

impl Repository {
    /// Calls `observe` after each object of a sequence, and with zeros during a listing. An error
    /// that it returns replaces that object.
    #[must_use]
    pub fn observed(self, observe: impl Fn(Download) -> Result<(), BackupError> + 'static) -> Self {
        Self(Rc::new(ObservedStore(self, observe)))
    }
}

struct ObservedStore<F>(Repository, F);

impl<F: Fn(Download) -> Result<(), BackupError>> ObjectStore for ObservedStore<F> {
    fn execute(&self, request: Request) -> StoreResult {
        let Self(Repository(store), observe) = self;
        store.execute_with_progress(request, &|| drop(observe(Download::default())))
    }

    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let Self(Repository(store), observe) = self;
        let is_copy = names.iter().take(1).any(|name| name.split('/').any(|part| part == PARTS));
        let count = names.len() as u64;
        let mut bytes = 0;
        Box::new(store.get_all(names).zip(1..).map(move |(response, done)| {
            if let Ok(Response::Object(Some(content))) = &response {
                bytes += content.len() as u64;
            }
            let total_bytes = bytes + bytes / done * (count - done);
            observe(Download { is_copy, bytes, total_bytes }).and(response)
        }))
    }
}
