//! The requests that an object store understands, and the names of objects.

use bytes::Bytes;

use crate::error::BackupError;

pub(crate) const RECORD: &str = "record";
pub(crate) const ENDS: &str = "ends";
pub(crate) const FULL: &str = "full";
pub(crate) const LOG: &str = "log";
pub(crate) const PARTS: &str = "parts";
/// The folders that hold the data of a backup.
pub const FOLDERS: [&str; 3] = [FULL, LOG, PARTS];

/// A request to an object store. A write that fails may still take effect, also much later.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Request {
    /// Writes the named object atomically and durably.
    Put(String, Vec<u8>),
    /// Reads an object. One that exceeds its [`crate::SizeLimit`] is corrupt.
    Get(String),
    /// As `Get`, but the object is also corrupt if its content has more bytes than this.
    GetAtMost(String, u64),
    /// Lists the objects of a folder whose names sort after the given one.
    List(String, String),
    /// As `List`, but only the first [`crate::PAGE_NAMES`] names.
    ListPage(String, String),
    /// Lists the first [`crate::PAGE_NAMES`] folders directly in a folder, or at the root for an
    /// empty name.
    ListFolders(String),
    /// Deletes objects, if they exist. Not atomic.
    Delete(Vec<String>),
}

/// The response to a [`Request`].
#[derive(Debug, Eq, PartialEq)]
pub enum Response {
    /// The request has succeeded, and has no result.
    Done,
    /// The result of `Get`; `None` if the object does not exist.
    Object(Option<Bytes>),
    /// The result of a listing, in any order.
    Names(Vec<String>),
}

/// The outcome of a [`Request`].
pub type StoreResult = Result<Response, BackupError>;

/// Executes requests, and blocks meanwhile. Adds and checks checksums and encryption (BACKUP-1).
pub trait ObjectStore {
    /// Executes one request.
    ///
    /// # Errors
    /// [`BackupError::Store`]. For `Get` also [`BackupError::Corrupt`], [`BackupError::Key`],
    /// [`BackupError::Older`], [`BackupError::Newer`] and [`BackupError::NoMemory`].
    fn execute(&self, request: Request) -> StoreResult;

    /// As [`Self::execute`]. May call `on_progress` during a long `List` or `Delete`.
    ///
    /// # Errors
    /// As [`Self::execute`].
    fn execute_with_progress(&self, request: Request, _on_progress: &dyn Fn()) -> StoreResult {
        self.execute(request)
    }

    /// Executes a `Get` for each name, and returns the results in order. May download ahead.
    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let requests = names.into_iter().map(Request::Get);
        Box::new(requests.map(|request| self.execute(request)))
    }
}

/// As [`ObjectStore`], for code that the simulator suspends at each request.
#[expect(async_fn_in_trait, reason = "a reader or writer stays on one thread")]
pub trait AsyncStore {
    /// As [`ObjectStore::execute`].
    async fn execute(&mut self, request: Request) -> StoreResult;
}

impl Request {
    /// The first page of [`Self::list`].
    pub(crate) fn list_page(folder: &str, from: u64) -> Self {
        Self::ListPage(folder.into(), name(folder, &[from]))
    }

    /// Lists the objects whose first number is at least `from`.
    pub(crate) fn list(folder: &str, from: u64) -> Self {
        Self::List(folder.into(), name(folder, &[from]))
    }
}

impl Response {
    /// The result of a `Get`.
    pub(crate) fn object(self) -> Option<Bytes> {
        match self {
            Self::Object(content) => content,
            other => unreachable!("{other:?} is not the response to a get"),
        }
    }

    /// The result of a `Get` of an object that must exist.
    pub(crate) fn content(self, name: &str) -> Result<Bytes, BackupError> {
        let content = self.object();
        content.ok_or_else(|| BackupError::corrupt(name, "it is missing"))
    }

    /// The result of a `List` or a `ListFolders`.
    pub(crate) fn names(self) -> Vec<String> {
        match self {
            Self::Names(names) => names,
            other => unreachable!("{other:?} is not the response to a list"),
        }
    }

    /// The numbers in the names of a `List`, sorted. Ignores objects with other names.
    pub(crate) fn numbers<const N: usize>(self, folder: &str) -> Vec<[u64; N]> {
        let mut numbers: Vec<_> =
            self.names().iter().filter_map(|text| parse_name(folder, text)).collect();
        numbers.sort_unstable();
        numbers
    }
}

/// The name of an object. Names sort by their first number.
pub(crate) fn name(folder: &str, numbers: &[u64]) -> String {
    let rest: String = numbers[1..].iter().map(|number| format!("-{number}")).collect();
    format!("{folder}/{:020}{rest}", numbers[0])
}

fn parse_name<const N: usize>(folder: &str, text: &str) -> Option<[u64; N]> {
    let numbers = text.rsplit_once('/')?.1.split('-');
    let numbers = numbers.map(|text| u64::try_from(text.parse::<i64>().ok()?).ok());
    let numbers: [u64; N] = numbers.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    (name(folder, &numbers) == text).then_some(numbers)
}

/// `None` if the object is corrupt or has another key.
pub(crate) fn if_readable<T>(result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match result {
        Err(BackupError::Corrupt(..) | BackupError::Key(_)) => Ok(None),
        result => result.map(Some),
    }
}
