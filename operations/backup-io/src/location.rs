//! The URL and key of a backup.

use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use quorate_backup::{BackupError, KeyFile, Repository};
use quorate_convert::backup::ConvertingStore;
use quorate_secret::Secret;
use tokio::runtime::Builder;

use crate::buffer::ReserveMemory;
use crate::client::{Connection, DOWNLOADS, StoreClient, create_private, require_directory};
use crate::envelope::{Envelope, Formats};
use crate::provider::{Provider, check_proxies};
use crate::secrets::{environment, store_error};
use crate::unread::Settings;

/// Where backups are, and how they are encrypted.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Location {
    /// A directory, or `s3://`, `gs://` or `az://` with a bucket and a path. Credentials are in
    /// the environment.
    pub url: String,
    /// `None`: no encryption.
    pub key_file: Option<KeyFile>,
}

impl Location {
    /// Checks the URL, the variables and the key, without sending a request.
    ///
    /// # Errors
    /// [`BackupError::Url`], [`BackupError::Variable`], [`BackupError::File`],
    /// [`BackupError::Key`].
    pub fn check(&self) -> Result<(), BackupError> {
        if let (Some(provider), bucket, _) = self.parse()?
            && let Err(error @ BackupError::Variable(..)) = provider.check_variables(bucket)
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
        let file = self.key_file.as_ref();
        file.map_or(Ok(()), |file| file.check_unchanged(&Secret::read))
    }

    /// Whether it is a directory, and not an object store.
    pub fn is_directory(&self) -> bool {
        matches!(self.directory(), Ok(Some(_)))
    }

    /// Prepares requests. A directory must exist. Backups of earlier builds appear as timelines.
    ///
    /// # Errors
    /// As [`Self::check`]; [`BackupError::Store`] if a variable is missing.
    pub fn open(&self) -> Result<Repository, BackupError> {
        let connection = self.connect(None, true)?;
        let current = client(connection.clone(), Formats::Current);
        let older = client(connection, Formats::Older);
        Ok(Repository(Rc::new(ConvertingStore::new(current, older))))
    }

    /// As [`Self::open`], for a running member. It converts nothing, and no request creates the
    /// directory of a timeline (BACKUP-19).
    ///
    /// # Errors
    /// [`BackupError::NoDirectory`], and as [`Self::open`].
    pub fn open_for_member(&self) -> Result<Repository, BackupError> {
        if let Some(directory) = self.directory()? {
            require_directory(directory, BackupError::NoDirectory(directory.to_owned()))?;
        }
        Ok(client(self.connect(None, false)?, Formats::Current))
    }

    /// Creates a folder in a directory, and that directory if it is missing.
    ///
    /// # Errors
    /// [`BackupError::File`], and as [`Self::check`].
    pub fn create_folder(&self, name: &str) -> Result<(), BackupError> {
        // Nothing is written without the key.
        self.envelope()?;
        let Some(directory) = self.directory()? else { return Ok(()) };
        create_private(&directory.join(name))
    }

    /// The same text for all usual spellings of this location, on one line.
    pub fn normalized_url(&self) -> String {
        let path = self.directory().ok().flatten().and_then(|path| std::path::absolute(path).ok());
        let url = path.map_or(self.url.clone(), |path| path.display().to_string());
        url.trim_end_matches('/').escape_debug().to_string()
    }

    /// As [`Self::open`], but converts nothing. Calls `reserve` before it allocates the stored
    /// bytes of an object, and again before it decompresses them. A read that it refuses fails with
    /// [`BackupError::NoMemory`].
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_reserving(&self, reserve: ReserveMemory) -> Result<Repository, BackupError> {
        Ok(client(self.connect(Some(reserve), true)?, Formats::Current))
    }

    fn connect(
        &self,
        reserve: Option<ReserveMemory>,
        creates_folders: bool,
    ) -> Result<Arc<Connection>, BackupError> {
        // Idle threads take turns, so with tokio's 10 s, the uploads would keep many alive.
        let runtime = Builder::new_current_thread()
            .enable_all()
            .thread_keep_alive(Duration::from_secs(2))
            .max_blocking_threads(2 * DOWNLOADS)
            .build();
        let store = self.store()?;
        let directory = self.directory()?.map(Path::to_owned);
        Ok(Arc::new(Connection {
            store,
            directory,
            creates_folders,
            reserve,
            envelope: self.envelope()?,
            runtime: runtime.map_err(|error| BackupError::File((&self.url).into(), error))?,
        }))
    }

    /// As [`Self::open`], but creates a missing directory.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn create(&self) -> Result<Repository, BackupError> {
        self.directory()?.map_or(Ok(()), create_private)?;
        self.open()
    }

    /// The path of a local backup.
    fn directory(&self) -> Result<Option<&Path>, BackupError> {
        let (provider, _, path) = self.parse()?;
        Ok(provider.is_none().then_some(Path::new(path)))
    }

    /// Returns the kind of object store, the bucket and the path.
    fn parse(&self) -> Result<(Option<Provider>, &str, &str), BackupError> {
        let Some((scheme, rest)) = self.url.split_once("://") else {
            let first = self.url.split('/').next().unwrap_or_default();
            return if first.contains(':') {
                Err(BackupError::Url)
            } else {
                Ok((None, "", &self.url))
            };
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
        let is_valid = !bucket.is_empty() && bucket.chars().all(is_name) && !path.contains('?');
        match scheme {
            "file" if rest.starts_with('/') => Ok((None, "", rest)),
            "s3" if is_valid => Ok((Some(Provider::S3), bucket, path)),
            "gs" if is_valid => Ok((Some(Provider::Google), bucket, path)),
            "az" if is_valid => Ok((Some(Provider::Azure), bucket, path)),
            _ => Err(BackupError::Url),
        }
    }

    fn envelope(&self) -> Result<Envelope, BackupError> {
        Ok(match &self.key_file {
            Some(file) => Envelope::with_secret(&file.secret(&Secret::read)?),
            None => Envelope::default(),
        })
    }

    fn store(&self) -> Result<Box<dyn ObjectStore>, BackupError> {
        let (provider, bucket, path) = self.parse()?;
        if let Some(provider) = provider {
            // Not in `check`: these fail the backup, but do not keep a member from starting.
            let variables = &environment();
            check_proxies(variables)?;
            let settings =
                Settings { provider, variables, read_file: &|path| fs::read_to_string(path).ok() };
            settings.check()?;
            return Ok(Box::new(PrefixStore::new(provider.client(bucket)?, path)));
        }
        fs::read_dir(path).map_err(|error| BackupError::File(path.into(), error))?;
        let directory = LocalFileSystem::new_with_prefix(path).map_err(store_error)?;
        Ok(Box::new(directory.with_fsync(true)))
    }
}

fn client(connection: Arc<Connection>, formats: Formats) -> Repository {
    Repository(Rc::new(StoreClient { connection, formats }))
}
