//! Recognizes Quorate's data directories, creates new ones atomically, and moves old files aside.
//!
//! `lost+found` is ignored, because a data directory may be a mount point.
//!
//! DATADIR-1: a new directory counts as a data directory only once its identity file exists. That
//!     file is moved into place last.

pub mod aside;
mod names;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub use quorate_audit::MARKER_FILE as AUDIT_MARKER;
use quorate_log::DiskError;
use quorate_member::Advice;
use quorate_member::join::AGREEMENT_FILE;
use quorate_member::startup::MOVED_MARKER;
use quorate_proto::shell;

pub use self::names::{exists, file_kind, is_data_file, is_member_file};
use crate::disk::{DirLock, FsDisk, LOCK_FILE, LockError};

/// Where Quorate's files are in a `--data-dir` that was created under the name `etcd`.
pub const NESTED: &str = "member/quorate";
/// In a flat layout, a file of this name keeps etcd from starting.
const ETCD_MARKER: &str = "member";
/// The settings with which the server last started. It stays when a member's files are moved.
pub const SETTINGS_FILE: &str = "server-settings";
/// The backup locations that the server has used. It stays if the member's files are moved aside.
pub const BACKUP_LOCATIONS_FILE: &str = "backup-locations";
/// The socket through which commands reach the running server.
pub const SOCKET_FILE: &str = "command.socket";
/// The subdirectory in which the files are written, until all of them are complete.
const UNFINISHED: &str = "importing";
const IDENTITY: &str = "identity";
/// Begins the names of the subdirectories with the files of earlier members.
const MOVED: &str = "removed-";
/// The subdirectory in which the files of a conversion from an earlier format are written.
pub const CONVERTING: &str = "converting";
/// Begins the names of the subdirectories with files of an earlier format.
pub const OLD_FORMAT: &str = "old-format-";
/// Begins the names of the unfinished directories of a rescue.
const RESCUE: &str = "rescue";

/// Why a directory is not a data directory of Quorate.
#[derive(Debug, thiserror::Error)]
pub enum NotDataDir {
    /// An import or a restore was interrupted.
    #[error(
        "the import or restore into {} did not finish: run it again, or delete the directory",
        .0.display()
    )]
    Unfinished(PathBuf),
    /// It is an etcd data directory.
    #[error("{} is an etcd data directory, not a Quorate one", .0.display())]
    Etcd(PathBuf),
    /// It is neither Quorate's nor etcd's.
    #[error("{} is not a Quorate data directory", .0.display())]
    Other(PathBuf),
    /// The system does not tell what it contains.
    #[error("cannot inspect {}: {}", .0.display(), .1)]
    Unknown(PathBuf, io::Error),
}

/// Why a data directory was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// A file or directory cannot be created.
    #[error("{}: {error}", path.display())]
    Io {
        /// Its path.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The directory has a member. `mv` would fail for a mount point.
    #[error(
        "data-dir {:?} exists and is not empty: choose another directory, or stop its server and \
         run `quorate util move-aside --data-dir={}`, which keeps the old files",
        .0.display().to_string(),
        flag_value(.0)
    )]
    HasMember(PathBuf),
    /// The directory has other files, such as etcd's.
    #[error(
        "data-dir {:?} exists and is not empty: choose another directory, or move the files in it \
         elsewhere",
        .0.display().to_string()
    )]
    Exists(PathBuf),
    /// Another process has locked it.
    #[error(transparent)]
    Locked(#[from] LockError),
    /// It cannot be opened.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The value of `--data-dir` for the member whose files are in `path`, quoted for a shell.
pub fn flag_value(path: &Path) -> String {
    if path.ends_with(NESTED)
        && let Some(root) = path.ancestors().nth(2)
    {
        return shell_word(root);
    }
    shell_word(path)
}

/// The text of `advice` for the member whose files are in `path`.
pub fn advise(advice: Advice, path: &Path) -> String {
    advice.for_directory(&flag_value(path))
}

/// Returns the absolute path without a final slash, quoted if a shell would interpret it.
fn shell_word(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    shell::quote_path(path.components().as_path())
}

/// Refuses the directory of an interrupted import. A member that started in it would have no keys.
pub fn check_finished(path: &Path) -> Result<(), NotDataDir> {
    if has(path, UNFINISHED)? && !has(path, IDENTITY)? {
        return Err(NotDataDir::Unfinished(path.to_owned()));
    }
    Ok(())
}

/// Refuses a directory without a member.
pub fn check(path: &Path) -> Result<(), NotDataDir> {
    check_finished(path)?;
    if has(path, IDENTITY)? {
        return Ok(());
    }
    Err(if is_of_etcd(path) {
        NotDataDir::Etcd(path.to_owned())
    } else {
        NotDataDir::Other(path.to_owned())
    })
}

fn has(path: &Path, name: &str) -> Result<bool, NotDataDir> {
    exists(&path.join(name)).map_err(|error| NotDataDir::Unknown(path.to_owned(), error))
}

/// Whether only etcd has used the directory. One of the parts is enough: etcd's log may be
/// elsewhere (`--wal-dir`).
pub(crate) fn is_of_etcd(path: &Path) -> bool {
    let parts = ["member/wal", "member/snap"];
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    parts.iter().any(|part| path.join(part).exists())
        && !entries.any(|entry| is_data_file(&entry.path()))
}

/// Whether an entry of a data directory is not part of its member.
fn is_auxiliary(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    ["lost+found", LOCK_FILE, "fixtures", AGREEMENT_FILE, MOVED_MARKER].contains(&&name[..])
        || name.starts_with(SETTINGS_FILE)
        || name.starts_with(BACKUP_LOCATIONS_FILE)
        || name.starts_with(MOVED)
        || name.starts_with(OLD_FORMAT)
        || name.starts_with(RESCUE)
        || name == CONVERTING
        || name == SOCKET_FILE
        || name == AUDIT_MARKER
}

/// The names of the subdirectories with the files of earlier members, sorted.
fn list_moved(path: &Path) -> io::Result<Vec<String>> {
    list_folders(path, MOVED)
}

/// Whether a subdirectory has the files of an earlier member, in any format.
fn had_member(path: &Path) -> io::Result<bool> {
    Ok(!list_moved(path)?.is_empty() || !list_folders(path, OLD_FORMAT)?.is_empty())
}

fn list_folders(path: &Path, prefix: &str) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string()
            && name.starts_with(prefix)
            && entry.file_type()?.is_dir()
        {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Refuses a directory that contains anything other than the leftovers of a failed start or import.
/// After a member was moved aside, the files that the operator has kept beside it may stay.
pub fn check_unused(path: &Path) -> Result<(), CreateError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(failed(path))?,
    };
    let had_member = had_member(path).map_err(failed(path))?;
    let mut result = Ok(());
    for entry in entries {
        let name = entry.map_err(failed(path))?.file_name();
        if is_data_file(name.as_ref()) {
            return Err(CreateError::HasMember(path.to_owned()));
        }
        let is_in_the_way = !had_member || name == ETCD_MARKER || is_member_file(name.as_ref());
        if is_in_the_way && name != UNFINISHED && !is_auxiliary(&name) {
            result = Err(CreateError::Exists(path.to_owned()));
        }
    }
    result
}

/// Creates the data directory `path`, with its parents. `write` writes the files into the directory
/// that it is given.
///
/// # Errors
/// [`CreateError`] and those of `write`. Everything that was created is then removed.
pub fn create<T, E: From<CreateError>>(
    path: &Path,
    write: impl FnOnce(&Path) -> Result<T, E>,
) -> Result<T, E> {
    check_unused(path)?;
    let unfinished = path.join(UNFINISHED);
    let is_new = !exists(path).map_err(failed(path))?;
    let had_lock_file = exists(&path.join(LOCK_FILE)).map_err(failed(path))?;
    let _lock = begin(path, &unfinished)?;
    let written = write(&unfinished).and_then(|written| {
        put_in_place(&unfinished, path).map_err(failed(path))?;
        Ok(written)
    });
    if written.is_err() {
        // Ignore further errors: the caller reports the first one, and the operator can remove
        // leftovers.
        let _ = fs::remove_dir_all(&unfinished);
        // Keep a directory that existed before: it may be a mount point.
        if is_new {
            let _ = remove_new(path);
        } else if !had_lock_file {
            let _ = fs::remove_file(path.join(LOCK_FILE));
        }
    }
    written
}

/// Removes a directory that [`create`] has created, unless another program has put files into it.
fn remove_new(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        if is_member_file(&file) || file.ends_with(LOCK_FILE) {
            fs::remove_file(file)?;
        }
    }
    fs::remove_dir(path)
}

fn begin(path: &Path, unfinished: &Path) -> Result<DirLock, CreateError> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(path).map_err(failed(path))?;
    let lock = DirLock::take(&FsDisk::open(path)?)?;
    // An overlapping command may have finished since the first check.
    check_unused(path)?;
    // We hold the lock, so these are leftovers, not the files of a running import.
    if exists(unfinished).map_err(failed(unfinished))? {
        fs::remove_dir_all(unfinished).map_err(failed(unfinished))?;
    }
    builder.create(unfinished).map_err(failed(unfinished))?;
    Ok(lock)
}

/// Moves the files of `unfinished` into `path`, the identity file last (DATADIR-1).
fn put_in_place(unfinished: &Path, path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(unfinished)? {
        let name = entry?.file_name();
        if name != IDENTITY {
            fs::rename(unfinished.join(&name), path.join(&name))?;
        }
    }
    // Without this sync, a crash could persist the identity file but not the data.
    sync(path)?;
    // A rescue repeats these steps after a crash.
    if exists(&unfinished.join(IDENTITY))? {
        fs::rename(unfinished.join(IDENTITY), path.join(IDENTITY))?;
    }
    fs::remove_dir(unfinished)?;
    // The data directory and its parents may be new.
    quorate_os::sync_parents(&path.join(IDENTITY))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> CreateError {
    let path = path.to_owned();
    move |error| CreateError::Io { path, error }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_with(path: &Path, result: Result<(), CreateError>) -> Result<(), CreateError> {
        create(path, |files| {
            fs::write(files.join(IDENTITY), "").unwrap();
            result
        })
    }

    #[test]
    fn a_directory_with_files_is_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        fs::create_dir_all(path.join("lost+found")).unwrap();
        // A start that was refused leaves this file behind.
        fs::write(path.join("lock"), "").unwrap();
        create_with(&path, Ok(())).unwrap();
        check(&path).unwrap();
        let error = create_with(&path, Ok(())).unwrap_err();
        assert!(matches!(error, CreateError::HasMember(_)), "{error}");
    }

    #[test]
    fn paths_in_commands_are_absolute_and_quoted() {
        assert_eq!(shell_word(Path::new("/var/lib/q.etcd/")), "/var/lib/q.etcd");
        assert_eq!(shell_word(Path::new("/a b/it's*")), r"'/a b/it'\''s*'");
        assert!(shell_word(Path::new("data")).contains("/data"));
    }

    /// NAMES-1
    #[test]
    fn a_failure_keeps_a_file_that_another_program_has_added() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("new");
        let result: Result<(), _> = create(&path, |_| {
            fs::write(path.join("notes"), "").unwrap();
            Err(CreateError::Exists(PathBuf::new()))
        });
        result.unwrap_err();
        assert!(path.join("notes").exists());
    }

    /// DATADIR-1
    #[test]
    fn a_failure_leaves_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let failure = || Err(CreateError::Exists(PathBuf::new()));
        create_with(&parent.path().join("new"), failure()).unwrap_err();
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
        create_with(parent.path(), failure()).unwrap_err();
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
        create_with(parent.path(), Ok(())).unwrap();
    }
}
