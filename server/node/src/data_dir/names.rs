//! Which entries of a data directory are a member's. All others belong to the operator (NAMES-1).

use std::io;
use std::path::Path;

use quorate_log::FileKind;
use quorate_member::FENCE_FILE;
use quorate_member::handshake::OUTDATED_MARKER;
use quorate_member::startup::FORCE_MARKER;

use crate::disk::UNSYNCED_MARKER;

const MARKERS: [&str; 3] = [FORCE_MARKER, OUTDATED_MARKER, UNSYNCED_MARKER];
/// These are replaced atomically, so a crash may leave `NAME.tmp`.
const RECORDS: [&str; 2] = [FENCE_FILE, quorate_member::RescuedDirectory::FILE];

/// The kind of a file of the log; `None` for any other path.
pub fn file_kind(path: &Path) -> Option<FileKind> {
    FileKind::of(path.file_name()?.to_str()?)
}

/// Whether a file is the identity, a segment or a checkpoint of a member.
pub fn is_data_file(path: &Path) -> bool {
    matches!(file_kind(path), Some(FileKind::Identity | FileKind::Segment | FileKind::Checkpoint))
}

/// Whether a member has written this file. The files of the server, such as the lock, outlast its
/// members and do not count.
pub fn is_member_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    file_kind(path).is_some()
        || MARKERS.contains(&&name[..])
        || RECORDS.contains(&name.strip_suffix(".tmp").unwrap_or(&name))
}

/// Whether a path exists. Unlike [`Path::exists`], it does not answer no if the system fails.
///
/// # Errors
/// Those of the file system.
pub fn exists(path: &Path) -> io::Result<bool> {
    match path.try_exists() {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        other => other,
    }
}
