//! Executes the requests of a backup. No other module sends any.
//!
//! The calling thread both allocates and frees the content of an object, although other threads
//! access the files. The allocator lets up to a hundred buffers pile up that another thread frees.

use std::fs::DirBuilder;
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{
    Error, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload,
};
use quorate_backup::{BackupError, FOLDERS, GENERATION_FOLDERS, Request, Response, StoreResult};
use tokio::runtime::Runtime;

use crate::envelope::Envelope;
use crate::secrets::store_error;

/// Number of objects that are downloaded at the same time.
pub(crate) const DOWNLOADS: usize = 8;

/// A blocking client of one location.
pub(crate) struct StoreClient {
    pub(crate) store: Box<dyn ObjectStore>,
    /// The store's directory, if it is local.
    pub(crate) directory: Option<PathBuf>,
    pub(crate) envelope: Envelope,
    /// Asked for each object that is written.
    pub(crate) may_compress: Box<dyn Fn() -> bool>,
    pub(crate) runtime: Runtime,
}

impl quorate_backup::ObjectStore for StoreClient {
    fn execute(&self, request: Request) -> StoreResult {
        self.execute_with_progress(request, &|| {})
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        self.runtime.block_on(async {
            match request {
                Request::Put(name, content) => self.put(name, content, PutMode::Overwrite).await,
                Request::PutIfAbsent(name, content) => {
                    self.put(name, content, PutMode::Create).await
                }
                Request::Get(name) => self.get(name).await,
                Request::List(folder, after) => self.list(&folder, after, on_progress).await,
                Request::Delete(names) => self.delete(names, on_progress).await,
            }
        })
    }

    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let downloads = stream::iter(names).map(|name| self.get(name));
        let mut downloads = downloads.buffered(DOWNLOADS);
        let next = move || self.runtime.block_on(downloads.next());
        Box::new(std::iter::from_fn(next))
    }
}

impl StoreClient {
    async fn put(&self, name: String, content: Vec<u8>, mode: PutMode) -> StoreResult {
        // Otherwise the write would create a deleted directory, which everybody could read.
        self.directory.as_deref().map_or(Ok(()), create_folders)?;
        let payload =
            PutPayload::from_iter(self.envelope.seal(&name, content, (self.may_compress)()));
        let (path, is_conditional) = (Path::from(name), mode == PutMode::Create);
        match self.store.put_opts(&path, payload.clone(), mode.into()).await {
            Ok(_) => Ok(Response::Done),
            Err(Error::AlreadyExists { .. }) if is_conditional => Ok(Response::AlreadyExists),
            Err(Error::NotImplemented { .. }) if is_conditional => Ok(Response::ConditionsDisabled),
            Err(error) => Err(store_error(error)),
        }
    }

    async fn get(&self, name: String) -> StoreResult {
        let object = match self.store.get(&name.as_str().into()).await {
            Err(Error::NotFound { .. }) => return Ok(Response::Object(None)),
            object => object.map_err(store_error)?,
        };
        let stored = read(object).await?;
        Ok(Response::Object(Some(self.envelope.open(&name, &stored)?)))
    }

    async fn list(&self, folder: &str, after: String, on_progress: &dyn Fn()) -> StoreResult {
        let (prefix, offset) = (folder.into(), after.into());
        let objects = self.store.list_with_offset(Some(&prefix), &offset);
        let objects = objects.inspect_ok(|_| on_progress());
        let names = objects.map_ok(|object| String::from(object.location));
        Ok(Response::Names(names.try_collect().await.map_err(store_error)?))
    }

    async fn delete(&self, names: Vec<String>, on_progress: &dyn Fn()) -> StoreResult {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name)));
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            on_progress();
            if !matches!(result, Err(Error::NotFound { .. })) {
                result.map_err(store_error)?;
            }
        }
        Ok(Response::Done)
    }
}

async fn read(object: GetResult) -> Result<Bytes, BackupError> {
    let GetResultPayload::File(mut file, path) = object.payload else {
        return object.bytes().await.map_err(store_error);
    };
    let mut stored = Vec::new();
    let reserved = stored.try_reserve_exact(object.meta.size as usize);
    let read = tokio::task::spawn_blocking(move || -> io::Result<Bytes> {
        reserved?;
        file.read_to_end(&mut stored)?;
        Ok(stored.into())
    });
    let stored = read.await.map_err(io::Error::from).flatten();
    stored.map_err(|error| BackupError::Store(format!("cannot read {}: {error}", path.display())))
}

/// Creates the missing directories of a local backup, which only their owner can read.
pub(crate) fn create_folders(directory: &std::path::Path) -> Result<(), BackupError> {
    for name in FOLDERS.iter().chain(&GENERATION_FOLDERS) {
        let path = directory.join(name);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.map_err(|error| BackupError::File(path, error))?;
    }
    Ok(())
}
