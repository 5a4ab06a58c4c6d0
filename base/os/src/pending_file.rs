//! A private file that gets its name only once it is complete.
//!
//! Each writer has its own temporary name, `NAME.RANDOM.part`, and locks that file. The next writer
//! removes the unlocked ones, so a job that is killed again and again does not fill the disk.
//!
//! PENDING-1: a writer publishes only the file that it has written, whichever others overlap it.
//! PENDING-2: a device, a pipe, a socket or a directory is never replaced.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::{random, sync_parents};

/// A file that is being written. Dropping it removes the file, unless it was published.
#[derive(Debug)]
pub struct PendingFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl PendingFile {
    /// Creates an empty file next to `target`, which only its owner can read.
    ///
    /// # Errors
    /// Those of the file system, or if `target` exists and is not a regular file (PENDING-2).
    pub fn create(target: &Path) -> io::Result<Self> {
        let target = std::path::absolute(target)?;
        check_replaceable(&target)?;
        // Leftovers only waste space, so a failure is no reason to give up.
        let _ = remove_leftovers(&target);
        let number = u64::from_le_bytes(random());
        let temporary = target.with_added_extension(format!("{number:016x}.part"));
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(&temporary)?;
        // Some network file systems have no locks. If another writer then removes this file, its
        // publication fails, so PENDING-1 does not depend on the lock.
        let _ = file.lock();
        Ok(Self { file, temporary, target })
    }

    /// The file to write to.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Publishes the file durably, in place of an existing one. A symbolic link is replaced, not
    /// followed: it may point to an older file that must be kept.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn replace(self) -> io::Result<()> {
        self.file.sync_all()?;
        check_replaceable(&self.target)?;
        fs::rename(&self.temporary, &self.target)?;
        sync_parents(&self.target)
    }

    /// Publishes the file durably, unless its name is taken.
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`], and those of the file system.
    pub fn publish_new(self) -> io::Result<()> {
        self.file.sync_all()?;
        // Unlike a rename, a link never replaces the file of a concurrent writer.
        if fs::hard_link(&self.temporary, &self.target).is_ok() {
            fs::remove_file(&self.temporary)?;
        } else if self.target.symlink_metadata().is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        } else {
            // FAT and some network file systems have no links.
            fs::rename(&self.temporary, &self.target)?;
        }
        sync_parents(&self.target)
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        // After a publication, the temporary name is gone already.
        let _ = fs::remove_file(&self.temporary);
    }
}

fn check_replaceable(target: &Path) -> io::Result<()> {
    let is_special = target.metadata().is_ok_and(|metadata| !metadata.is_file());
    // `/dev/stdout` is a link, which leads to a regular file if the output is redirected.
    let is_device_link = target.is_symlink() && target.parent() == Some(Path::new("/dev"));
    if is_special || is_device_link {
        return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file"));
    }
    Ok(())
}

/// Removes the temporary files of killed writers of `target`.
fn remove_leftovers(target: &Path) -> io::Result<()> {
    for entry in fs::read_dir(target.parent().unwrap_or(target))? {
        let entry = entry?;
        let path = entry.path();
        if !is_temporary_name(&path, target) || !entry.file_type()?.is_file() {
            continue;
        }
        if File::open(&path).is_ok_and(|file| file.try_lock_shared().is_ok()) {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn is_temporary_name(path: &Path, target: &Path) -> bool {
    let numbered = path.with_extension("");
    let number = numbered.extension().unwrap_or_default().as_encoded_bytes();
    path.extension().is_some_and(|extension| extension == "part")
        && number.len() == 16
        && number.iter().all(u8::is_ascii_hexdigit)
        && numbered.with_extension("") == target
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    fn begin(target: &Path, text: &str) -> PendingFile {
        let pending = PendingFile::create(target).unwrap();
        pending.file().write_all(text.as_bytes()).unwrap();
        pending
    }

    /// Each writer has its own temporary file (PENDING-1).
    #[test]
    fn overlapping_writers_publish_their_own_files() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("latest.db");
        let first = begin(&target, "first");
        let second = begin(&target, "second");
        let failing = begin(&target, "fragment");
        first.replace().unwrap();
        drop(failing);
        assert_eq!(fs::read_to_string(&target).unwrap(), "first");
        second.replace().unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "second");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn a_new_file_does_not_replace_that_of_a_faster_writer() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("secret");
        let slower = begin(&target, "slower");
        begin(&target, "faster").publish_new().unwrap();
        assert_eq!(slower.publish_new().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&target).unwrap(), "faster");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn only_the_leftovers_of_the_same_target_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let leftover = "a.db.0123456789abcdef.part";
        let names = [leftover, "b.db.0123456789abcdef.part", "a.db.1.part", "a.db.part"];
        for name in names {
            fs::write(dir.path().join(name), "").unwrap();
        }
        begin(&dir.path().join("a.db"), "");
        for name in names {
            assert_eq!(dir.path().join(name).exists(), name != leftover, "{name}");
        }
    }

    /// A rename must not destroy a target of another kind (PENDING-2).
    #[test]
    fn only_a_regular_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        symlink("/dev/null", &link).unwrap();
        for target in [dir.path(), &link, Path::new("/dev/null"), Path::new("/dev/stdout")] {
            assert_eq!(PendingFile::create(target).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        let socket = dir.path().join("socket");
        let pending = begin(&socket, "");
        let _listener = UnixListener::bind(&socket).unwrap();
        assert_eq!(pending.replace().unwrap_err().kind(), ErrorKind::InvalidInput);
    }

    #[test]
    fn a_link_is_replaced_and_its_file_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let older = dir.path().join("older.db");
        let link = dir.path().join("latest.db");
        fs::write(&older, "old").unwrap();
        symlink(&older, &link).unwrap();
        begin(&link, "new").replace().unwrap();
        assert_eq!(fs::read_to_string(&link).unwrap(), "new");
        assert_eq!(fs::read_to_string(&older).unwrap(), "old");
    }
}
