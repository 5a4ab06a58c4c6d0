//! A data directory that is only read, on this machine or on another one.

use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use crate::{Disk, DiskError};

/// The reading half of [`Disk`], as a trait object.
pub trait ReadFiles {
    /// As [`Disk::list`].
    fn list(&self) -> Result<Vec<String>, DiskError>;
    /// As [`Disk::len`].
    fn len(&self, name: &str) -> Result<u64, DiskError>;
    /// As [`Disk::read_at`].
    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError>;
}

/// A [`Disk`] that ignores all changes: a journal repairs its end when it is opened, but these
/// files must stay as they are.
#[derive(Clone)]
pub struct Files(pub Rc<dyn ReadFiles>);

struct Local<D>(D);

impl Files {
    /// The files of a directory on this machine.
    pub fn of(disk: impl Disk + 'static) -> Self {
        Self(Rc::new(Local(disk)))
    }
}

impl<D: Disk> ReadFiles for Local<D> {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.0.list()
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.0.len(name)
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.0.read_at(name, offset, into)
    }
}

impl Disk for Files {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.0.list()
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.0.len(name)
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.0.read_at(name, offset, into)
    }

    fn create(&self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn write_at(&self, _: &str, _: u64, _: &[u8]) -> Result<(), DiskError> {
        Ok(())
    }

    fn allocate(&self, _: &str, _: u64) -> Result<(), DiskError> {
        Ok(())
    }

    fn sync(&self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn rename(&self, _: &str, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn remove(&self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        Ok(())
    }
}
