//! Temporary files for the values of a state that is restored only to be read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_log::{Config, Disk, DiskError, DiskErrorKind, Identity, Journal, LogError};

/// The error of a bad block.
const EIO: i32 = 5;

/// Files that have no names in their directory. So nothing is left if the process is killed, and
/// nothing needs to be synced.
#[derive(Clone, Debug)]
pub struct ScratchDisk(Arc<(PathBuf, Mutex<BTreeMap<String, File>>)>);

impl ScratchDisk {
    /// Returns an empty journal on a new disk in `$TMPDIR`.
    ///
    /// # Errors
    /// If `$TMPDIR` cannot be written.
    pub fn journal() -> Result<Journal<Self>, LogError> {
        Self::journal_in(&std::env::temp_dir())
    }

    /// The same in any directory.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn journal_in(directory: &Path) -> Result<Journal<Self>, LogError> {
        let disk = Self(Arc::new((directory.to_owned(), Mutex::default())));
        // A rescue takes two sources with the same directory id for relatives.
        let mut id = [0; 16];
        aws_lc_rs::rand::fill(&mut id).expect("the system has random numbers");
        // The first segment is short, because it is filled with zeros and then read.
        let identity = Identity::create(&disk, Config::fixed(4096), id, 0, 0)?;
        // Growing would reserve spare files.
        let config = Config::fixed(Config::default().segment_bytes);
        let (mut journal, _) = Journal::open(disk, identity.directory, config, None)?;
        journal.defer_syncs();
        Ok(journal)
    }

    /// Opens the files of an existing directory, to read them. They stay readable if the process
    /// gives up its rights.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn of_directory(directory: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let listed = entry.metadata()?;
            if !listed.is_file() {
                continue;
            }
            let file = File::open(entry.path())?;
            // The directory's owner could have put a link there since.
            let opened = file.metadata()?;
            if (opened.dev(), opened.ino()) == (listed.dev(), listed.ino()) {
                files.insert(entry.file_name().to_string_lossy().into_owned(), file);
            }
        }
        Ok(Self(Arc::new((directory.to_owned(), Mutex::new(files)))))
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, File>> {
        self.0.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(
        &self,
        operation: &'static str,
        name: &str,
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        let result = self.files().get(name).ok_or_else(missing).and_then(work);
        result.map_err(|error| self.failed(operation, &error))
    }

    fn failed(&self, operation: &'static str, error: &io::Error) -> DiskError {
        let origin = if self.0.0 == std::env::temp_dir() { " ($TMPDIR)" } else { "" };
        DiskError {
            kind: match error.kind() {
                io::ErrorKind::NotFound => DiskErrorKind::NotFound,
                io::ErrorKind::StorageFull => DiskErrorKind::Full,
                _ if error.raw_os_error() == Some(EIO) => DiskErrorKind::Unreadable,
                _ => DiskErrorKind::Other,
            },
            operation,
            file: format!("a file in {}{origin}", self.0.0.display()),
            reason: error.to_string(),
        }
    }
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Disk for ScratchDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.files().keys().cloned().collect())
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.with("examine", name, |file| Ok(file.metadata()?.len()))
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.with("read", name, |file| {
            let mut count = 0;
            while count < into.len() {
                match file.read_at(&mut into[count..], offset + count as u64)? {
                    0 => break,
                    more => count += more,
                }
            }
            Ok(count)
        })
    }

    fn create(&self, name: &str) -> Result<(), DiskError> {
        let file =
            tempfile::tempfile_in(&self.0.0).map_err(|error| self.failed("create", &error))?;
        self.files().insert(name.to_owned(), file);
        Ok(())
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.with("write", name, |file| file.write_all_at(bytes, offset))
    }

    /// Reserves no blocks: a full disk only fails the restore.
    fn allocate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.with("extend", name, |file| file.set_len(bytes.max(file.metadata()?.len())))
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        self.with("sync", name, |_| Ok(()))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut files = self.files();
        let file = files.remove(from).ok_or_else(|| self.failed("rename", &missing()))?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        let removed = self.files().remove(name);
        removed.map(drop).ok_or_else(|| self.failed("remove", &missing()))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        Ok(())
    }
}
