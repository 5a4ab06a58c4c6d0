//! Executes the requests of a backup. No other module sends any.
//!
//! The thread that allocates the content of an object also frees it. The allocator lets up to a
//! hundred buffers pile up that another thread frees.

use std::cell::Cell;
use std::fs::DirBuilder;
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{
    Error, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt as _, PutPayload,
};
use quorate_backup::{BackupError, PAGE_NAMES, Request, Response, SizeLimit, StoreResult};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};

use crate::buffer::{Buffer, ReserveMemory};
use crate::envelope::{Envelope, Formats};
use crate::listing::{EntryKind, Listing};
use crate::secrets::store_error;

/// Number of objects whose contents are downloaded at the same time.
pub(crate) const DOWNLOADS: usize = 8;
/// Maximum stored bytes of those objects together. A larger object is downloaded alone.
const DOWNLOAD_BYTES: u64 = 32 << 20;
/// Maximum number of requests in flight. A day has up to 86,400 small objects, and a store responds
/// after about 30 ms.
pub(crate) const REQUESTS: usize = 100;
/// An object counts as one request for each of this many bytes, because a large one would keep its
/// connection waiting until that times out.
const REQUEST_BYTES: usize = 64 << 10;

/// A response whose content has not been read yet; `None` if the object does not exist.
type PendingObject = Result<Option<GetResult>, BackupError>;

/// A blocking client of one location.
pub(crate) struct StoreClient {
    pub(crate) connection: Arc<Connection>,
    pub(crate) formats: Formats,
}

/// The part of a client that the thread of a long download shares.
pub(crate) struct Connection {
    pub(crate) store: Box<dyn ObjectStore>,
    /// The store's directory, if it is local.
    pub(crate) directory: Option<PathBuf>,
    /// Whether a write may create the directory of a timeline. If not, requests fail without it.
    pub(crate) creates_folders: bool,
    pub(crate) reserve: Option<ReserveMemory>,
    pub(crate) envelope: Envelope,
    pub(crate) runtime: Runtime,
}

impl quorate_backup::ObjectStore for StoreClient {
    fn execute(&self, request: Request) -> StoreResult {
        self.execute_with_progress(request, &|| {})
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        let connection = &self.connection;
        let formats = self.formats;
        connection.runtime.block_on(async {
            match request {
                Request::Put(name, content) => self.put(name, content).await,
                Request::Get(name) => connection.get(&name, formats, formats.limit(&name)).await,
                Request::GetAtMost(name, max_bytes) => {
                    connection.get(&name, formats, formats.limit(&name).at_most(max_bytes)).await
                }
                Request::List(folder, after) => {
                    self.list(&folder, after, usize::MAX, on_progress).await
                }
                Request::ListPage(folder, after) => {
                    self.list(&folder, after, PAGE_NAMES, on_progress).await
                }
                Request::ListFolders(folder) => self.list_folders(&folder).await,
                Request::Delete(names) => self.delete(names, on_progress).await,
            }
        })
    }

    /// Downloads, checks and decompresses on another thread, while the caller works.
    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let connection = self.connection.clone();
        let (sender, mut receiver) = mpsc::channel(1);
        let count = names.len();
        let formats = self.formats;
        let download =
            move || connection.runtime.block_on(connection.download(names, formats, sender));
        let thread = std::thread::Builder::new().name("backup-download".into()).spawn(download);
        let reason = thread.map_or_else(|error| error.to_string(), |_| "it has panicked".into());
        let failed = move || Err(BackupError::Store(format!("the download failed: {reason}")));
        Box::new((0..count).map(move |_| receiver.blocking_recv().unwrap_or_else(&failed)))
    }
}

impl Connection {
    /// Sends the objects in order, until the receiver is gone.
    async fn download(
        &self,
        names: Vec<String>,
        formats: Formats,
        sender: mpsc::Sender<StoreResult>,
    ) {
        // The next objects are probably about as large as the last one.
        let requests = Semaphore::new(REQUESTS);
        let weight = Cell::new(REQUESTS / DOWNLOADS);
        let memory = Semaphore::new(DOWNLOAD_BYTES as usize);
        let admit = async |name| (name, requests.acquire_many(weight.get() as u32).await);
        let request = async |(name, permit): (String, _)| {
            (self.request(&name, formats.limit(&name)).await, name, permit)
        };
        let admit_content = async |(object, name, permit): (PendingObject, String, _)| {
            let bytes = object.iter().flatten().map(|object| object.meta.size).sum::<u64>();
            weight.set((bytes as usize / REQUEST_BYTES).clamp(1, REQUESTS / DOWNLOADS));
            (object, name, permit, memory.acquire_many(bytes.min(DOWNLOAD_BYTES) as u32).await)
        };
        let receive = async |(object, name, _request_permit, memory_permit): (
            PendingObject,
            String,
            _,
            _,
        )| { (self.read(&name, object).await, name, memory_permit) };
        let responses = stream::iter(names).then(admit).map(request).buffered(REQUESTS);
        let mut objects = pin!(responses.then(admit_content).map(receive).buffered(DOWNLOADS));
        // So that this thread frees them. But a reservation must end as soon as the caller is done.
        let mut in_use = Vec::<Bytes>::new();
        while let Some((stored, name, _memory_permit)) = objects.next().await {
            in_use.retain(|content| !content.is_unique());
            let response = self.open(&name, stored, formats, formats.limit(&name));
            if let Ok(Response::Object(Some(content))) = &response
                && content.len() >= REQUEST_BYTES
                && self.reserve.is_none()
            {
                in_use.push(content.clone());
            }
            if sender.send(response).await.is_err() {
                return;
            }
        }
    }

    /// Fails if the directory for an object is gone, and must not be created (BACKUP-19). An object
    /// that seems to be missing may be on a volume that is not mounted.
    fn check_folder(&self, name: &str) -> Result<(), BackupError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let (folder, _) = name.split_once('/').unwrap_or_default();
        match folder.parse() {
            Ok(id) if !self.creates_folders => {
                require_directory(&directory.join(folder), BackupError::NoFolder(id))
            }
            Ok(_) | Err(_) => {
                require_directory(directory, BackupError::NoDirectory(directory.clone()))
            }
        }
    }

    async fn get(&self, name: &str, formats: Formats, limit: SizeLimit) -> StoreResult {
        let object = self.request(name, limit).await;
        self.open(name, self.read(name, object).await, formats, limit)
    }

    /// Returns once the response has begun, and has announced a size within `limit`.
    async fn request(&self, name: &str, limit: SizeLimit) -> PendingObject {
        if let Some(directory) = &self.directory {
            let path = directory.join(name);
            let is_special = tokio::task::spawn_blocking(move || is_special_file(&path)).await;
            if is_special.map_err(BackupError::member)? {
                return Err(BackupError::corrupt(name, "it is not a regular file"));
            }
        }
        let object = match self.store.get(&name.into()).await {
            Err(Error::NotFound { .. }) => return self.check_folder(name).map(|()| None),
            object => object.map_err(store_error)?,
        };
        limit.check_stored(name, object.meta.size)?;
        Ok(Some(object))
    }

    /// Never reads more than the announced size: a file may grow, and a server may lie.
    async fn read(&self, name: &str, object: PendingObject) -> Result<Option<Buffer>, BackupError> {
        let Some(object) = object? else { return Ok(None) };
        let bytes = object.meta.size;
        let mut stored = Buffer::allocate(name, bytes, self.reserve.as_ref())?;
        match object.payload {
            GetResultPayload::File(file, path) => {
                let read = tokio::task::spawn_blocking(move || -> io::Result<Buffer> {
                    file.take(bytes).read_to_end(&mut stored.data)?;
                    Ok(stored)
                });
                read.await.map_err(io::Error::from).flatten().map(Some).map_err(|error| {
                    BackupError::Store(format!("cannot read {}: {error}", path.display()))
                })
            }
            GetResultPayload::Stream(mut pieces) => {
                while let Some(piece) = pieces.try_next().await.map_err(store_error)? {
                    if (stored.data.len() + piece.len()) as u64 > bytes {
                        return Err(BackupError::corrupt(name, "it exceeds its announced size"));
                    }
                    stored.data.extend_from_slice(&piece);
                }
                Ok(Some(stored))
            }
        }
    }

    fn open(
        &self,
        name: &str,
        stored: Result<Option<Buffer>, BackupError>,
        formats: Formats,
        limit: SizeLimit,
    ) -> StoreResult {
        let reserve = self.reserve.as_ref();
        let content =
            stored?.map(|stored| self.envelope.open(name, stored, formats, limit, reserve));
        content.transpose().map(Response::Object)
    }
}

impl StoreClient {
    async fn put(&self, name: String, content: Vec<u8>) -> StoreResult {
        let stored = self.connection.envelope.seal(&name, content);
        // The library would create all missing directories, and let everybody read them.
        self.connection.check_folder(&name)?;
        if let Some(directory) = &self.connection.directory
            && self.connection.creates_folders
        {
            let (folder, _) = name.split_once('/').unwrap_or_default();
            create_private(&directory.join(folder))?;
        }
        let put = self.connection.store.put(&name.into(), PutPayload::from_iter(stored)).await;
        put.map(|_| Response::Done).map_err(store_error)
    }

    async fn list_folders(&self, folder: &str) -> StoreResult {
        let mut listing = Listing::new(String::new(), PAGE_NAMES, &|| {});
        if let Some(directory) = &self.connection.directory {
            listing.add_local(directory, folder, EntryKind::Folder)?;
            return Ok(listing.finish());
        }
        let entries = self.connection.store.list_with_delimiter(Some(&folder.into())).await;
        for prefix in entries.map_err(store_error)?.common_prefixes {
            listing.add(prefix.into());
        }
        Ok(listing.finish())
    }

    async fn list(
        &self,
        folder: &str,
        after: String,
        max_names: usize,
        on_progress: &dyn Fn(),
    ) -> StoreResult {
        let offset = after.as_str().into();
        let mut listing = Listing::new(after, max_names, on_progress);
        if let Some(directory) = &self.connection.directory {
            listing.add_local(directory, folder, EntryKind::Object)?;
            self.connection.check_folder(folder)?;
            return Ok(listing.finish());
        }
        let mut objects = self.connection.store.list_with_offset(Some(&folder.into()), &offset);
        while let Some(object) = objects.try_next().await.map_err(store_error)? {
            listing.add(object.location.into());
        }
        Ok(listing.finish())
    }

    async fn delete(&self, names: Vec<String>, on_progress: &dyn Fn()) -> StoreResult {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name)));
        let mut results = self.connection.store.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            if !matches!(result, Err(Error::NotFound { .. })) {
                result.map_err(store_error)?;
            }
            on_progress();
        }
        Ok(Response::Done)
    }
}

/// Whether a path is a FIFO, whose opening would block, a device, or a link that leads nowhere.
fn is_special_file(path: &std::path::Path) -> bool {
    match path.metadata() {
        Ok(metadata) => !metadata.is_file() && !metadata.is_dir(),
        Err(_) => path.is_symlink(),
    }
}

/// Fails with `missing` if nothing is at this path.
pub(crate) fn require_directory(
    path: &std::path::Path,
    missing: BackupError,
) -> Result<(), BackupError> {
    match path.try_exists() {
        Ok(true) => Ok(()),
        Ok(false) => Err(missing),
        Err(error) => Err(BackupError::File(path.to_owned(), error)),
    }
}

/// Creates a directory of a local backup, if it is missing. Only its owner can read it.
pub(crate) fn create_private(directory: &std::path::Path) -> Result<(), BackupError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.map_err(|error| BackupError::File(directory.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use object_store::memory::InMemory;
    use object_store::throttle::{ThrottleConfig, ThrottledStore};
    use tokio::time::Instant;

    use super::*;

    /// A connection to a store in memory, in which each request takes 30 ms of simulated time.
    fn connection() -> Connection {
        let wait_get_per_call = Duration::from_millis(30);
        let config = ThrottleConfig { wait_get_per_call, ..ThrottleConfig::default() };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        Connection {
            store: Box::new(ThrottledStore::new(InMemory::new(), config)),
            directory: None,
            creates_folders: true,
            reserve: None,
            envelope: Envelope::default(),
            runtime: runtime.enable_time().start_paused(true).build().unwrap(),
        }
    }

    /// The simulated time to download an object this often.
    fn download_time(bytes: usize, count: usize) -> Duration {
        let connection = connection();
        connection.runtime.block_on(async {
            // Random, so that compression leaves its size.
            let mut content = vec![0; bytes];
            aws_lc_rs::rand::fill(&mut content).unwrap();
            let stored = connection.envelope.seal("log/1", content);
            connection.store.put(&"log/1".into(), PutPayload::from_iter(stored)).await.unwrap();
            let began = Instant::now();
            let (sender, receiver) = mpsc::channel(count);
            connection.download(vec!["log/1".to_owned(); count], Formats::Current, sender).await;
            assert_eq!(receiver.len(), count);
            began.elapsed()
        })
    }

    #[test]
    fn a_response_is_refused_beyond_its_limit_or_its_announced_size() {
        let connection = connection();
        connection.runtime.block_on(async {
            connection.store.put(&"probe".into(), vec![0; 100].into()).await.unwrap();
            let error = connection
                .get("probe", Formats::Current, SizeLimit::of("probe"))
                .await
                .unwrap_err();
            assert!(error.to_string().contains("its size of 100 bytes exceeds"), "{error}");

            let mut object = connection.store.get(&"probe".into()).await.unwrap();
            object.meta.size = 10;
            let error = connection.read("probe", Ok(Some(object))).await.err().unwrap();
            assert!(error.to_string().contains("exceeds its announced size"), "{error}");
        });
    }

    #[test]
    fn many_small_objects_are_requested_at_once_but_few_large_ones() {
        // An hour of log, so a day takes less than a minute.
        assert!(download_time(100, 3_600) < Duration::from_secs(60) / 24);
        assert!(download_time(1 << 20, 10 * DOWNLOADS) >= 10 * Duration::from_millis(30));
    }
}
