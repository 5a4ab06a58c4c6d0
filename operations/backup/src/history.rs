//! A location has one folder for each *history*: each cluster that has used it.
//!
//! The name of the folder is the history's unique id. So two clusters never write the same object,
//! and no write needs a condition. Log indexes and revisions mean something only within a history,
//! so the other modules work on one folder, and name objects relative to it. This module translates
//! those names.

use std::fmt;
use std::rc::Rc;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use crate::error::BackupError;
use crate::object::{ObjectStore, Request, Response, StoreResult};
use crate::repository::Repository;

/// Every id has these bits. So it has 16 digits, and YAML does not take it for a number.
const UNIQUE_BITS: u64 = 0xc << 60;

/// The id of a history. It is printed in hexadecimal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct HistoryId(pub u64);

impl HistoryId {
    /// An id that is unique if these numbers are.
    pub fn derive(numbers: impl IntoIterator<Item = u64>) -> Self {
        let bytes: Vec<_> = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
        let hash = Sha256::digest(bytes);
        let head = hash[..].first_chunk().expect("a hash has 32 bytes");
        Self(u64::from_le_bytes(*head) | UNIQUE_BITS)
    }

    /// The text that precedes the names of its objects in the location.
    pub fn prefix(self) -> String {
        format!("{self}/")
    }

    /// The history in a folder of the location; `None` for any other folder.
    pub(crate) fn of_folder(folder: &str) -> Option<Self> {
        let id: Self = folder.parse().ok()?;
        (id.0 & UNIQUE_BITS == UNIQUE_BITS && id.to_string() == folder).then_some(id)
    }

    /// Converts a request to this history into one to the location.
    pub(crate) fn add_prefix(self, request: Request) -> Request {
        let add = |name: String| self.prefix() + &name;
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
    pub(crate) fn strip_prefix(self, response: StoreResult) -> StoreResult {
        let prefix = self.prefix();
        let strip = |name: String| name.strip_prefix(&prefix).unwrap_or(&name).to_owned();
        match response {
            Ok(Response::Names(names)) => {
                Ok(Response::Names(names.into_iter().map(strip).collect()))
            }
            Err(BackupError::Corrupt(name, reason)) => {
                Err(BackupError::Corrupt(strip(name), reason))
            }
            response => response,
        }
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:x}", self.0)
    }
}

impl FromStr for HistoryId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = "expected the ID of a history, as `quorate restore --list` prints it";
        u64::from_str_radix(text, 16).map(Self).map_err(|_| expected)
    }
}

impl Repository {
    /// The objects of one history of this location.
    #[must_use]
    pub fn history(&self, id: HistoryId) -> Self {
        Self(Rc::new(HistoryStore(self.0.clone(), id)))
    }
}

struct HistoryStore(Rc<dyn ObjectStore>, HistoryId);

impl ObjectStore for HistoryStore {
    fn execute(&self, request: Request) -> StoreResult {
        let Self(store, id) = self;
        id.strip_prefix(store.execute(id.add_prefix(request)))
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        let Self(store, id) = self;
        id.strip_prefix(store.execute_with_progress(id.add_prefix(request), on_progress))
    }

    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let Self(store, id) = self;
        let names = names.iter().map(|name| id.prefix() + name);
        let responses = store.get_all(names.collect());
        Box::new(responses.map(|response| id.strip_prefix(response)))
    }
}
