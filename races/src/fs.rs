//! A data directory with real files, in which loom can switch threads between system calls.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_log::{DiskError, DiskErrorKind};
use rustix::fs::{OFlags, Stat};
use tempfile::TempDir;

use crate::model::SwitchPoint;

/// By default, it has no directory and no files.
#[derive(Clone, Debug, Default)]
pub(crate) struct FsDisk {
    directory: Option<Arc<TempDir>>,
    can_map: bool,
    switch: Arc<SwitchPoint>,
}

impl FsDisk {
    /// Without `can_map`, all values are read with system calls, like those that are not in memory.
    pub(crate) fn new(can_map: bool) -> Self {
        let directory = tempfile::tempdir().expect("there is a directory for temporary files");
        Self { directory: Some(Arc::new(directory)), can_map, switch: Arc::default() }
    }

    pub(crate) fn untimed(&self) -> Self {
        self.clone()
    }

    /// Always empty: a check maps each segment when it has written it.
    pub(crate) fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(Vec::new())
    }

    /// Opens a file in order to map it.
    pub(crate) fn len(&self, name: &str) -> io::Result<u64> {
        Ok(std::fs::metadata(self.path(name))?.len())
    }

    pub(crate) fn open_file(&self, name: &str, _: OFlags) -> io::Result<File> {
        if !self.can_map {
            return Err(io::ErrorKind::Unsupported.into());
        }
        File::open(self.path(name))
    }

    pub(crate) fn read_at(
        &self,
        name: &str,
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, DiskError> {
        self.switch.pass();
        let file = File::open(self.path(name)).map_err(|error| DiskError {
            kind: DiskErrorKind::NotFound,
            operation: "open",
            file: name.to_owned(),
            reason: error.to_string(),
        })?;
        self.switch.pass();
        Ok(file.read_at(into, offset).expect("an open file is readable"))
    }

    /// Overwrites the start of a file, or creates it.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) {
        self.switch.pass();
        let file = File::options().write(true).create(true).truncate(false).open(self.path(name));
        file.and_then(|file| file.write_all_at(bytes, 0)).expect("the directory is writable");
    }

    pub(crate) fn rename(&self, from: &str, to: &str) {
        self.switch.pass();
        std::fs::rename(self.path(from), self.path(to)).expect("the file exists");
    }

    /// Lets the other threads change files.
    pub(crate) fn pause(&self) {
        self.switch.pass();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.as_ref().expect("only a disk with a directory has files").path().join(name)
    }
}

pub(crate) fn stat(disk: &FsDisk, name: &str) -> io::Result<Stat> {
    Ok(rustix::fs::stat(disk.path(name))?)
}
