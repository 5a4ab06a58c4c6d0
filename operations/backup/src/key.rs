//! Pins the encryption key of a process (BACKUP-7).
//!
//! If a process followed changes of the key file, no single key could restore its backup. So it
//! keeps the first secret that it reads, and reports a file that differs from it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use quorate_planted::planted;
use quorate_secret::{Flaw, Secret};

use crate::error::BackupError;

/// A secret is not stretched like a password, so it must be long.
const MIN_SECRET_BYTES: usize = 32;

/// Returns the content of a file.
type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Secret>;

/// A file with a secret of at least 32 bytes. Clones share the secret.
#[derive(Clone, Eq, PartialEq)]
pub struct KeyFile {
    path: PathBuf,
    secret: Arc<OnceLock<Secret>>,
}

impl KeyFile {
    /// Does not read the file yet.
    pub fn new(path: PathBuf) -> Self {
        Self { path, secret: Arc::default() }
    }

    /// Where the file is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The secret that the file had when it was first read.
    ///
    /// # Errors
    /// [`BackupError::File`], [`BackupError::Key`].
    pub fn secret(&self, read: ReadFile<'_>) -> Result<Secret, BackupError> {
        if planted!(UsesReplacedKey) {
            return self.current_secret(read);
        }
        if let Some(secret) = self.secret.get() {
            return Ok(secret.clone());
        }
        let secret = self.current_secret(read)?;
        Ok(self.secret.get_or_init(|| secret).clone())
    }

    /// The flaw of the secret that is in use. Does not read the file.
    pub fn flaw(&self) -> Option<Flaw> {
        self.secret.get()?.flaw()
    }

    /// Checks that the file still has the secret that is in use, which a restore will need.
    ///
    /// # Errors
    /// [`BackupError::KeyChanged`].
    pub fn check_unchanged(&self, read: ReadFile<'_>) -> Result<(), BackupError> {
        let secret = self.secret(read)?;
        let change = match self.current_secret(read) {
            Ok(current) if current.key() == secret.key() => return Ok(()),
            Err(BackupError::File(_, error)) => format!("cannot be read ({error})"),
            Ok(_) | Err(_) => "has changed".to_owned(),
        };
        Err(BackupError::KeyChanged(self.path.clone(), change))
    }

    fn current_secret(&self, read: ReadFile<'_>) -> Result<Secret, BackupError> {
        let secret = read(&self.path);
        let secret = secret.map_err(|error| BackupError::File(self.path.clone(), error))?;
        if secret.key().len() < MIN_SECRET_BYTES {
            return Err(BackupError::Key(
                "the key file is shorter than 32 bytes: create one with `quorate util secret FILE`",
            ));
        }
        Ok(secret)
    }
}

/// Omits the secret.
impl fmt::Debug for KeyFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(out)
    }
}
