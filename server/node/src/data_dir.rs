//! Recognizes Quorate's data directories, and creates new ones atomically.
//!
//! `lost+found` is ignored, because a data directory may be a mount point.
//!
//! DATADIR-1: a new directory counts as a data directory only once its identity file exists. That
//!     file is moved into place last.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_log::DiskError;
use quorate_member::join::AGREEMENT_FILE;
use quorate_proto::shell;

use crate::disk::{DirLock, FsDisk, LockError};

/// Where Quorate's files are in a `--data-dir` that was created under the name `etcd`.
pub const NESTED: &str = "member/quorate";
/// The subdirectory in which the files are written, until all of them are complete.
const UNFINISHED: &str = "importing";
const IDENTITY: &str = "identity";
/// Begins the names of the subdirectories with the files of earlier members.
const MOVED: &str = "removed-";
/// Ends such a name until all files are moved.
const MOVING: &str = ".moving";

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
    /// The directory already contains files.
    #[error(
        "data-dir {:?} exists and is not empty: choose another directory, or move this one aside \
         with `mv {path} {path}.old`",
        .0.display().to_string(),
        path = shell_word(.0)
    )]
    Exists(PathBuf),
    /// Another process has locked it.
    #[error(transparent)]
    Locked(#[from] LockError),
    /// It cannot be opened.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The sentence that tells how to empty a data directory. Runbooks for etcd delete only its
/// subdirectory `member`, which only has an effect on files in [`NESTED`].
#[derive(Debug)]
pub struct WipeAdvice(PathBuf);

impl WipeAdvice {
    pub(crate) fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }
}

impl fmt::Display for WipeAdvice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(member) = self.0.parent().filter(|_| self.0.ends_with(NESTED)) {
            let member = shell_word(member);
            return write!(out, "To empty the data directory, run `rm -r {member}`");
        }
        write!(
            out,
            "To empty the data directory, run `rm -r {}`; unlike etcd, Quorate does not keep its \
             files in the `member` subdirectory",
            shell_word(&self.0)
        )
    }
}

/// Returns the absolute path without a final slash, quoted if a shell would interpret it.
fn shell_word(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    shell::quote(&path.components().as_path().display().to_string())
}

/// Refuses the directory of an interrupted import. A member that started in it would have no keys.
pub fn check_finished(path: &Path) -> Result<(), NotDataDir> {
    if path.join(UNFINISHED).exists() && !path.join(IDENTITY).exists() {
        return Err(NotDataDir::Unfinished(path.to_owned()));
    }
    Ok(())
}

/// Refuses a directory without a member.
pub fn check(path: &Path) -> Result<(), NotDataDir> {
    check_finished(path)?;
    if path.join(IDENTITY).exists() {
        return Ok(());
    }
    Err(if is_of_etcd(path) {
        NotDataDir::Etcd(path.to_owned())
    } else {
        NotDataDir::Other(path.to_owned())
    })
}

/// Whether a file is the identity, a segment or a checkpoint of a member.
pub fn is_data_file(path: &Path) -> bool {
    let extension = path.extension().and_then(OsStr::to_str);
    path.ends_with(IDENTITY) || matches!(extension, Some("segment" | "checkpoint"))
}

/// Whether a restore or the forming of a cluster has begun in the directory.
pub fn is_begun(path: &Path) -> bool {
    path.join(UNFINISHED).exists() || path.join(AGREEMENT_FILE).exists()
}

/// Whether only etcd has used the directory. One of the parts is enough: etcd's log may be
/// elsewhere (`--wal-dir`).
pub(crate) fn is_of_etcd(path: &Path) -> bool {
    let parts = ["member/wal", "member/snap"];
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    parts.iter().any(|part| path.join(part).exists())
        && !entries.any(|entry| is_data_file(&entry.path()))
}

/// The subdirectories with the files of earlier members, and their sizes in bytes.
pub(crate) fn moved_directories(path: &Path) -> impl Iterator<Item = (PathBuf, u64)> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let is_moved = |entry: &fs::DirEntry| {
        entry.file_name().to_string_lossy().starts_with(MOVED)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
    };
    entries(path).filter(is_moved).map(move |entry| {
        let files = entries(&entry.path()).filter_map(|file| file.metadata().ok());
        (entry.path(), files.map(|file| file.len()).sum())
    })
}

/// Whether an entry of a data directory is not part of its member.
fn is_auxiliary(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    ["lost+found", "lock", "fixtures", AGREEMENT_FILE].contains(&&name[..])
        || name.starts_with(MOVED)
}

/// Moves the files of a member into a subdirectory, and returns that. The data directory itself
/// cannot be renamed, because it may be a mount point.
pub(crate) fn move_aside(path: &Path, member: u64) -> io::Result<PathBuf> {
    // An outdated copy of one member may be moved aside more than once.
    let mut names = (1..u32::MAX).map(|number| format!("{MOVED}{member:x}-{number}"));
    let name = names.find(|name| !path.join(name).exists()).unwrap_or_default();
    // This directory records the intent: after a crash, the next start completes the move.
    fs::create_dir(path.join(format!("{name}{MOVING}")))?;
    sync(path)?;
    finish_interrupted(path)?;
    Ok(path.join(name))
}

/// Finishes [`move_aside`], and discards the files of a founder's incomplete restore.
pub(crate) fn finish_interrupted(path: &Path) -> io::Result<()> {
    let entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    // Other directories and links are not the member's, and may be mounts.
    let is_file = |entry: &&fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_file());
    let files = entries.iter().filter(is_file).map(fs::DirEntry::file_name);
    let files = files.filter(|name| !is_auxiliary(name));
    let moving = entries.iter().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let moved = name.strip_suffix(MOVING).filter(|name| name.starts_with(MOVED))?;
        Some((entry.path(), path.join(moved)))
    });
    let has = |name| path.join(name).exists();
    if let Some((moving, moved)) = moving {
        for name in files {
            fs::rename(path.join(&name), moving.join(&name))?;
        }
        // The moves must be durable before the rename removes the in-progress suffix.
        sync(&moving)?;
        sync(path)?;
        fs::rename(moving, moved)?;
        sync(path)?;
    } else if has(AGREEMENT_FILE) && has(UNFINISHED) && !has(IDENTITY) {
        for name in files {
            fs::remove_file(path.join(name))?;
        }
        // Remove the marker last, so that the cleanup is repeated after another crash.
        sync(path)?;
        fs::remove_dir_all(path.join(UNFINISHED))?;
    }
    Ok(())
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Refuses a directory that contains anything other than the leftovers of a failed start or import.
pub fn check_unused(path: &Path) -> Result<(), CreateError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(failed(path))?,
    };
    for entry in entries {
        let name = entry.map_err(failed(path))?.file_name();
        if name != UNFINISHED && !is_auxiliary(&name) {
            return Err(CreateError::Exists(path.to_owned()));
        }
    }
    Ok(())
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
    let (unfinished, is_new) = (path.join(UNFINISHED), !path.exists());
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
            let _ = fs::remove_dir_all(path);
        }
    }
    written
}

fn begin(path: &Path, unfinished: &Path) -> Result<DirLock, CreateError> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(path).map_err(failed(path))?;
    let lock = DirLock::take(&FsDisk::open(path)?)?;
    // We hold the lock, so these are leftovers, not the files of a running import.
    if unfinished.exists() {
        fs::remove_dir_all(unfinished).map_err(failed(unfinished))?;
    }
    builder.create(unfinished).map_err(failed(unfinished))?;
    Ok(lock)
}

/// DATADIR-1.
fn put_in_place(unfinished: &Path, path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(unfinished)? {
        let name = entry?.file_name();
        if name != IDENTITY {
            fs::rename(unfinished.join(&name), path.join(&name))?;
        }
    }
    // Without this sync, a crash could persist the identity file but not the data.
    sync(path)?;
    fs::rename(unfinished.join(IDENTITY), path.join(IDENTITY))?;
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
        assert!(matches!(error, CreateError::Exists(_)), "{error}");
    }

    #[test]
    fn paths_in_commands_are_absolute_and_quoted() {
        assert_eq!(shell_word(Path::new("/var/lib/q.etcd/")), "/var/lib/q.etcd");
        assert_eq!(shell_word(Path::new("/a b/it's*")), r"'/a b/it'\''s*'");
        assert!(shell_word(Path::new("data")).contains("/data"));
    }

    #[test]
    fn moving_aside_keeps_all_files_and_continues_after_a_crash() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path();
        let read = |name: &str| fs::read_to_string(path.join(name)).unwrap();
        fs::write(path.join(IDENTITY), "first").unwrap();
        assert_eq!(move_aside(path, 0xab).unwrap(), path.join("removed-ab-1"));
        // The second time, the process is killed after one of two files.
        fs::create_dir(path.join("removed-ab-2.moving")).unwrap();
        fs::write(path.join("removed-ab-2.moving/1.log"), "log").unwrap();
        fs::write(path.join(IDENTITY), "second").unwrap();
        finish_interrupted(path).unwrap();
        assert_eq!(read("removed-ab-1/identity"), "first");
        assert_eq!(read("removed-ab-2/identity") + &read("removed-ab-2/1.log"), "secondlog");
        check_unused(path).unwrap();
    }

    /// DATADIR-1
    #[test]
    fn a_failure_leaves_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let failure = || Err(CreateError::Exists(PathBuf::new()));
        create_with(&parent.path().join("new"), failure()).unwrap_err();
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
        create_with(parent.path(), failure()).unwrap_err();
        create_with(parent.path(), Ok(())).unwrap();
    }
}
