//! Temporary files for the values of a state that is restored only to be read.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use quorate_log::{Config, Disk, DiskError, DiskErrorKind, Identity, Journal, LogError};

/// Files in `$TMPDIR` that have no names there. So nothing is left if the process is killed, and
/// nothing needs to be synced.
#[derive(Clone, Debug, Default)]
pub struct ScratchDisk(Rc<RefCell<BTreeMap<String, File>>>);

impl ScratchDisk {
    /// Returns an empty journal on a new disk.
    ///
    /// # Errors
    /// If `$TMPDIR` cannot be written.
    pub fn journal() -> Result<Journal<Self>, LogError> {
        let (disk, config) = (Self::default(), Config::default());
        let identity = Identity::create(&disk, config, [1; 16], 0, 0)?;
        Ok(Journal::open(disk, identity.directory, config, None)?.0)
    }

    fn with<T>(
        &self,
        operation: &'static str,
        name: &str,
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        let result = self.0.borrow().get(name).ok_or_else(missing).and_then(work);
        result.map_err(|error| failed(operation, &error))
    }
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

fn failed(operation: &'static str, error: &io::Error) -> DiskError {
    DiskError {
        kind: match error.kind() {
            io::ErrorKind::NotFound => DiskErrorKind::NotFound,
            io::ErrorKind::StorageFull => DiskErrorKind::Full,
            _ => DiskErrorKind::Other,
        },
        operation,
        file: format!("a file in {} ($TMPDIR)", std::env::temp_dir().display()),
        reason: error.to_string(),
    }
}

impl Disk for ScratchDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.0.borrow().keys().cloned().collect())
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
        let file = tempfile::tempfile().map_err(|error| failed("create", &error))?;
        self.0.borrow_mut().insert(name.to_owned(), file);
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
        let mut files = self.0.borrow_mut();
        let file = files.remove(from).ok_or_else(|| failed("rename", &missing()))?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        let removed = self.0.borrow_mut().remove(name);
        removed.map(drop).ok_or_else(|| failed("remove", &missing()))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        Ok(())
    }
}
