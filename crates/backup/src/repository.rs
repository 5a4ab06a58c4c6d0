//! Reads, writes, lists and deletes the objects at one location.
//! No other module sends requests.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};
use tokio::runtime::{Builder, Runtime};

use crate::BackupError;
use crate::envelope::{Envelope, KeyFile};
use crate::provider::Provider;

/// The folders.
pub(crate) const FULL: &str = "full";
pub(crate) const LOG: &str = "log";
pub(crate) const PARTS: &str = "parts";

/// Number of objects that are downloaded at the same time.
pub(crate) const DOWNLOADS: usize = 8;

/// Where backups are, and how they are encrypted.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Location {
    /// A directory, or `s3://`, `gs://` or `az://` with a bucket and a path. Credentials are in the environment.
    pub url: String,
    /// `None`: no encryption.
    pub key_file: Option<KeyFile>,
}

/// The objects at a [`Location`].
pub struct Repository {
    store: Box<dyn ObjectStore>,
    envelope: Envelope,
    runtime: Runtime,
    /// `None` for a directory.
    pub(crate) provider: Option<Provider>,
}

impl Location {
    /// Checks the URL, the variables and the key, without sending a request.
    ///
    /// # Errors
    /// [`BackupError::Url`], [`BackupError::Variable`], [`BackupError::File`], [`BackupError::Key`].
    pub fn check(&self) -> Result<(), BackupError> {
        if let (Some(provider), bucket, _) = self.parse()?
            && let Err(error @ BackupError::Variable(..)) = provider.client(bucket)
        {
            return Err(error);
        }
        self.envelope().map(drop)
    }

    /// As [`KeyFile::check_unchanged`], if there is a key.
    ///
    /// # Errors
    /// [`BackupError::KeyChanged`].
    pub fn check_key(&self) -> Result<(), BackupError> {
        self.key_file
            .as_ref()
            .map_or(Ok(()), KeyFile::check_unchanged)
    }

    /// Prepares requests. A directory must exist.
    ///
    /// # Errors
    /// As [`Self::check`]; [`BackupError::Store`] if a variable is missing.
    pub fn open(&self) -> Result<Repository, BackupError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        Ok(Repository {
            store: self.store()?,
            provider: self.parse()?.0,
            envelope: self.envelope()?,
            runtime: runtime.map_err(|error| BackupError::File((&self.url).into(), error))?,
        })
    }

    /// As [`Self::open`], but first creates missing directories, which only their owner can read.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn create(&self) -> Result<Repository, BackupError> {
        if let (None, _, directory) = self.parse()? {
            for name in [FULL, LOG, PARTS] {
                let path = PathBuf::from(directory).join(name);
                let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
                created.map_err(|error| BackupError::File(path, error))?;
            }
        }
        self.open()
    }

    /// Returns the kind of object store, the bucket and the path.
    fn parse(&self) -> Result<(Option<Provider>, &str, &str), BackupError> {
        let Some((scheme, rest)) = self.url.split_once("://") else {
            let is_mistyped = self
                .url
                .split('/')
                .next()
                .is_some_and(|first| first.contains(':'));
            return (!is_mistyped)
                .then_some((None, "", &self.url[..]))
                .ok_or(BackupError::Url);
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
        let is_plain = !bucket.is_empty() && bucket.chars().all(is_name) && !path.contains('?');
        match scheme {
            "file" if rest.starts_with('/') => Ok((None, "", rest)),
            "s3" if is_plain => Ok((Some(Provider::S3), bucket, path)),
            "gs" if is_plain => Ok((Some(Provider::Google), bucket, path)),
            "az" if is_plain => Ok((Some(Provider::Azure), bucket, path)),
            _ => Err(BackupError::Url),
        }
    }

    fn envelope(&self) -> Result<Envelope, BackupError> {
        let file = self.key_file.as_ref();
        file.map_or(Ok(Envelope::default()), Envelope::with_key_file)
    }

    fn store(&self) -> Result<Box<dyn ObjectStore>, BackupError> {
        let (provider, bucket, path) = self.parse()?;
        if let Some(provider) = provider {
            return Ok(Box::new(PrefixStore::new(provider.client(bucket)?, path)));
        }
        std::fs::read_dir(path).map_err(|error| BackupError::File(path.into(), error))?;
        let directory = LocalFileSystem::new_with_prefix(path)?;
        Ok(Box::new(directory.with_fsync(true)))
    }
}

impl Repository {
    /// Writes an object atomically and durably.
    pub(crate) fn put(&self, name: &str, content: Vec<u8>) -> Result<(), BackupError> {
        Ok(self.put_with(name, content, PutMode::Overwrite)?)
    }

    /// As [`Self::put`], but does nothing if the object exists. Returns whether it was written.
    pub(crate) fn put_if_absent(&self, name: &str, content: Vec<u8>) -> Result<bool, Error> {
        match self.put_with(name, content, PutMode::Create) {
            Err(Error::AlreadyExists { .. }) => Ok(false),
            put => put.map(|()| true),
        }
    }

    fn put_with(&self, name: &str, content: Vec<u8>, mode: PutMode) -> Result<(), Error> {
        let payload = PutPayload::from_iter(self.envelope.seal(name, content));
        let path = Path::from(name);
        let put = self.store.put_opts(&path, payload, mode.into());
        self.runtime.block_on(put).map(drop)
    }

    /// The content of an object; `None` if it does not exist.
    pub(crate) fn find(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.runtime.block_on(self.download(name))
    }

    /// The content of an object that must exist.
    pub(crate) fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        self.runtime.block_on(self.require(name.to_owned()))
    }

    /// As [`Self::get`] for each name, in order. Downloads ahead.
    pub(crate) fn get_all(
        &self,
        names: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = Result<Bytes, BackupError>> {
        let downloads = stream::iter(names).map(|name| self.require(name));
        let mut downloads = downloads.buffered(DOWNLOADS);
        std::iter::from_fn(move || self.runtime.block_on(downloads.next()))
    }

    async fn require(&self, name: String) -> Result<Bytes, BackupError> {
        let content = self.download(&name).await?;
        content.ok_or_else(|| BackupError::corrupt(&name, "it is missing"))
    }

    async fn download(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        match self.store.get(&name.into()).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => self.envelope.open(name, &found?.bytes().await?).map(Some),
        }
    }

    /// The numbers in the names of a folder's objects, sorted, from those whose first number is `from`. Ignores objects
    /// with other names.
    pub(crate) fn list<const N: usize>(
        &self,
        folder: &str,
        from: u64,
    ) -> Result<Vec<[u64; N]>, BackupError> {
        let (prefix, offset) = (folder.into(), name(folder, &[from]).into());
        let listed = self.store.list_with_offset(Some(&prefix), &offset);
        let listed = listed.map_ok(|object| parse_name(folder, object.location.as_ref()));
        let listed: Vec<_> = self.runtime.block_on(listed.try_collect())?;
        let mut listed = Vec::from_iter(listed.into_iter().flatten());
        listed.sort_unstable();
        Ok(listed)
    }

    /// Deletes objects, if they exist.
    pub(crate) fn delete(&self, names: impl Iterator<Item = String>) -> Result<(), BackupError> {
        let paths = Vec::from_iter(names.map(|name| Ok(Path::from(name))));
        let mut results = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = self.runtime.block_on(results.next()) {
            if !matches!(result, Err(Error::NotFound { .. })) {
                result?;
            }
        }
        Ok(())
    }
}

/// The name of an object. Names sort by their first number.
pub(crate) fn name(folder: &str, numbers: &[u64]) -> String {
    let rest = String::from_iter(numbers[1..].iter().map(|number| format!("-{number}")));
    format!("{folder}/{:020}{rest}", numbers[0])
}

fn parse_name<const N: usize>(folder: &str, text: &str) -> Option<[u64; N]> {
    let numbers = text.rsplit_once('/')?.1.split('-');
    let numbers = numbers.map(|text| u64::try_from(text.parse::<i64>().ok()?).ok());
    let numbers: [u64; N] = numbers.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    (name(folder, &numbers) == text).then_some(numbers)
}
