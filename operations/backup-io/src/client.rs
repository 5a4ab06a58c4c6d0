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
use quorate_backup::{BackupError, Request, Response, StoreResult};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};

use crate::envelope::Envelope;
use crate::secrets::store_error;

/// Number of objects whose contents are downloaded at the same time.
pub(crate) const DOWNLOADS: usize = 8;
/// Maximum number of requests in flight. A day has up to 86,400 small objects, and a store responds
/// after about 30 ms.
pub(crate) const REQUESTS: usize = 100;
/// An object counts as one request for each of this many bytes, because a large one would keep its
/// connection waiting until that times out.
const REQUEST_BYTES: usize = 64 << 10;

/// A blocking client of one location.
pub(crate) struct StoreClient {
    pub(crate) connection: Arc<Connection>,
    /// The store's directory, if it is local.
    pub(crate) directory: Option<PathBuf>,
}

/// The part of a client that the thread of a long download shares.
pub(crate) struct Connection {
    pub(crate) store: Box<dyn ObjectStore>,
    pub(crate) envelope: Envelope,
    pub(crate) runtime: Runtime,
}

impl quorate_backup::ObjectStore for StoreClient {
    fn execute(&self, request: Request) -> StoreResult {
        self.execute_with_progress(request, &|| {})
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        let connection = &self.connection;
        connection.runtime.block_on(async {
            match request {
                Request::Put(name, content) => self.put(name, content).await,
                Request::Get(name) => {
                    connection.open(&name, read(connection.request(&name).await).await)
                }
                Request::List(folder, after) => self.list(&folder, after, on_progress).await,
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
        let download = move || connection.runtime.block_on(connection.download(names, sender));
        let thread = std::thread::Builder::new().name("backup-download".into()).spawn(download);
        let reason = thread.map_or_else(|error| error.to_string(), |_| "it has panicked".into());
        let failed = move || Err(BackupError::Store(format!("the download failed: {reason}")));
        Box::new((0..count).map(move |_| receiver.blocking_recv().unwrap_or_else(&failed)))
    }
}

impl Connection {
    /// Sends the objects in order, until the receiver is gone.
    async fn download(&self, names: Vec<String>, sender: mpsc::Sender<StoreResult>) {
        // The next objects are probably about as large as the last one.
        let requests = Semaphore::new(REQUESTS);
        let weight = Cell::new(REQUESTS / DOWNLOADS);
        let admit = async |name| (name, requests.acquire_many(weight.get() as u32).await);
        let request = async |(name, permit): (String, _)| (self.request(&name).await, name, permit);
        let receive = async |(object, name, _permit): (Result<Option<GetResult>, _>, String, _)| {
            let bytes = object.iter().flatten().map(|object| object.meta.size).sum::<u64>();
            weight.set((bytes as usize / REQUEST_BYTES).clamp(1, REQUESTS / DOWNLOADS));
            (read(object).await, name)
        };
        let responses = stream::iter(names).then(admit).map(request).buffered(REQUESTS);
        let mut objects = pin!(responses.map(receive).buffered(DOWNLOADS));
        // So that this thread frees them.
        let mut in_use = Vec::<Bytes>::new();
        while let Some((stored, name)) = objects.next().await {
            in_use.retain(|content| !content.is_unique());
            let response = self.open(&name, stored);
            if let Ok(Response::Object(Some(content))) = &response
                && content.len() >= REQUEST_BYTES
            {
                in_use.push(content.clone());
            }
            if sender.send(response).await.is_err() {
                return;
            }
        }
    }

    /// Returns once the response has begun; `None` if the object does not exist.
    async fn request(&self, name: &str) -> Result<Option<GetResult>, BackupError> {
        match self.store.get(&name.into()).await {
            Err(Error::NotFound { .. }) => Ok(None),
            object => object.map(Some).map_err(store_error),
        }
    }

    fn open(&self, name: &str, stored: Result<Option<Bytes>, BackupError>) -> StoreResult {
        let content = stored?.map(|stored| self.envelope.open(name, &stored));
        content.transpose().map(Response::Object)
    }
}

impl StoreClient {
    async fn put(&self, name: String, content: Vec<u8>) -> StoreResult {
        // Otherwise the write would create directories that everybody could read.
        if let Some(directory) = &self.directory {
            let (folder, _) = name.split_once('/').unwrap_or_default();
            create_private(&directory.join(folder))?;
        }
        let stored = self.connection.envelope.seal(&name, content);
        let put = self.connection.store.put(&name.into(), PutPayload::from_iter(stored)).await;
        put.map(|_| Response::Done).map_err(store_error)
    }

    async fn list_folders(&self, folder: &str) -> StoreResult {
        let listing = self.connection.store.list_with_delimiter(Some(&folder.into())).await;
        let folders = listing.map_err(store_error)?.common_prefixes;
        Ok(Response::Names(folders.into_iter().map(String::from).collect()))
    }

    async fn list(&self, folder: &str, after: String, on_progress: &dyn Fn()) -> StoreResult {
        let prefix = folder.into();
        let offset = after.into();
        let objects = self.connection.store.list_with_offset(Some(&prefix), &offset);
        let objects = objects.inspect_ok(|_| on_progress());
        let names = objects.map_ok(|object| String::from(object.location));
        Ok(Response::Names(names.try_collect().await.map_err(store_error)?))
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

async fn read(
    object: Result<Option<GetResult>, BackupError>,
) -> Result<Option<Bytes>, BackupError> {
    let Some(object) = object? else { return Ok(None) };
    let GetResultPayload::File(mut file, path) = object.payload else {
        return object.bytes().await.map(Some).map_err(store_error);
    };
    let mut stored = Vec::new();
    let reserved = stored.try_reserve_exact(object.meta.size as usize);
    let read = tokio::task::spawn_blocking(move || -> io::Result<Bytes> {
        reserved?;
        file.read_to_end(&mut stored)?;
        Ok(stored.into())
    });
    let stored = read.await.map_err(io::Error::from).flatten().map(Some);
    stored.map_err(|error| BackupError::Store(format!("cannot read {}: {error}", path.display())))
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

    /// The simulated time to download an object this often, if each request takes 30 ms.
    fn download_time(bytes: usize, count: usize) -> Duration {
        let wait_get_per_call = Duration::from_millis(30);
        let config = ThrottleConfig { wait_get_per_call, ..ThrottleConfig::default() };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let connection = Connection {
            store: Box::new(ThrottledStore::new(InMemory::new(), config)),
            envelope: Envelope::default(),
            runtime: runtime.enable_time().start_paused(true).build().unwrap(),
        };
        connection.runtime.block_on(async {
            // Random, so that compression leaves its size.
            let mut content = vec![0; bytes];
            aws_lc_rs::rand::fill(&mut content).unwrap();
            let stored = connection.envelope.seal("a", content);
            connection.store.put(&"a".into(), PutPayload::from_iter(stored)).await.unwrap();
            let began = Instant::now();
            let (sender, receiver) = mpsc::channel(count);
            connection.download(vec!["a".to_owned(); count], sender).await;
            assert_eq!(receiver.len(), count);
            began.elapsed()
        })
    }

    #[test]
    fn many_small_objects_are_requested_at_once_but_few_large_ones() {
        // An hour of log, so a day takes less than a minute.
        assert!(download_time(100, 3_600) < Duration::from_secs(60) / 24);
        assert!(download_time(1 << 20, 10 * DOWNLOADS) >= 10 * Duration::from_millis(30));
    }
}
