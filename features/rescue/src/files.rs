//! A data directory that is only read, on this machine or on another one.

use std::rc::Rc;

use quorate_log::{Disk, DiskError, DiskErrorKind};

/// The reading half of [`Disk`], as a trait object.
pub(crate) trait ReadFiles {
    fn list(&self) -> Result<Vec<String>, DiskError>;
    fn len(&self, name: &str) -> Result<u64, DiskError>;
    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError>;
}

/// A [`Disk`] that refuses all changes.
#[derive(Clone)]
pub struct Files(pub(crate) Rc<dyn ReadFiles>);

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

    fn create(&self, name: &str) -> Result<(), DiskError> {
        refuse(name)
    }

    fn write_at(&self, name: &str, _: u64, _: &[u8]) -> Result<(), DiskError> {
        refuse(name)
    }

    fn allocate(&self, name: &str, _: u64) -> Result<(), DiskError> {
        refuse(name)
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        refuse(name)
    }

    fn rename(&self, from: &str, _: &str) -> Result<(), DiskError> {
        refuse(from)
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        refuse(name)
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        refuse(".")
    }
}

fn refuse(name: &str) -> Result<(), DiskError> {
    let (file, reason) = (name.to_owned(), "a survey only reads".to_owned());
    Err(DiskError { kind: DiskErrorKind::Other, operation: "change", file, reason })
}
