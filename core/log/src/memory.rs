//! A directory in memory, for tests and fuzzing.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;

use crate::{Disk, DiskError, DiskErrorKind};

/// Files in memory; clones share them. Every write is durable at once.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Rc<RefCell<BTreeMap<String, Vec<u8>>>>);

impl MemoryDisk {
    /// Creates or replaces a file.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        self.0.borrow_mut().insert(name.to_owned(), bytes.to_vec());
    }

    fn with<T>(&self, name: &str, work: impl FnOnce(&mut Vec<u8>) -> T) -> Result<T, DiskError> {
        let mut files = self.0.borrow_mut();
        let missing = || DiskError {
            kind: DiskErrorKind::NotFound,
            operation: "open",
            file: name.to_owned(),
            reason: "no such file".to_owned(),
        };
        files.get_mut(name).map(work).ok_or_else(missing)
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.0.borrow().keys().cloned().collect())
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.with(name, |file| file.len() as u64)
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.with(name, |file| {
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(file.len());
            let len = into.len().min(file.len() - from);
            into[..len].copy_from_slice(&file[from..from + len]);
            len
        })
    }

    fn create(&self, name: &str) -> Result<(), DiskError> {
        self.put(name, b"");
        Ok(())
    }

    fn allocate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.with(name, |file| {
            let len = usize::try_from(bytes).expect("a small file");
            file.resize(len.max(file.len()), 0);
        })
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.with(name, |file| {
            let from = usize::try_from(offset).expect("a small file");
            let len = file.len().max(from + bytes.len());
            file.resize(len, 0);
            file[from..from + bytes.len()].copy_from_slice(bytes);
        })
    }

    fn sync(&self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let bytes = self.with(from, core::mem::take)?;
        self.put(to, &bytes);
        self.remove(from)
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.with(name, |_| ())?;
        self.0.borrow_mut().remove(name);
        Ok(())
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        Ok(())
    }
}
