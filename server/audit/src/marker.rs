//! An empty file that exists from the opening of the log until all its lines are on the disk
//! (AUDITLOG-8).
//!
//! It is in the data directory, because the log may be a pipe, or be moved by another program.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The name of the file in the data directory that shows an audit log that was not closed.
pub const MARKER_FILE: &str = "audit-open";

pub(super) struct Marker {
    path: PathBuf,
    /// The previous run may have lost lines.
    pub(super) is_unclean: bool,
}

impl Marker {
    /// A failure is only logged: a full disk must not prevent the start.
    pub(super) fn create(data_dir: &Path) -> Self {
        let path = data_dir.join(MARKER_FILE);
        let is_unclean = path.try_exists().unwrap_or(true);
        if let Err(error) = create_durably(&path, data_dir) {
            let path = path.display();
            tracing::error!(%error, %path, "cannot create file; audit log will not show a crash");
        }
        Self { path, is_unclean }
    }

    pub(super) fn remove(&self) {
        // After a failure, the next start reports a gap that does not exist, which is harmless.
        let _ = fs::remove_file(&self.path);
    }
}

fn create_durably(path: &Path, directory: &Path) -> io::Result<()> {
    File::options().create(true).append(true).open(path)?;
    File::open(directory)?.sync_all()
}
