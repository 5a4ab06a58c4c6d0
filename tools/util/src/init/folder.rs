//! Creates folders that only their owner can read, and that appear all at once.

use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use quorate_node::random;
use quorate_os::PendingFile;

use crate::output::{Result, named};

/// Also true for a broken link, which must not be replaced either.
pub(super) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Creates a directory and its parents, unless they exist.
pub(super) fn create_private(path: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    Ok(created.map_err(|error| named(path, &error))?)
}

/// Creates the folder `path` with the files that `fill` writes durably into its argument (INIT-2).
pub(super) fn create(path: &Path, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    // No host starts with a dot, and a shell's `*` skips what a killed run leaves here.
    let temporary = path.with_file_name(format!(".unfinished-{}", u64::from_le_bytes(random())));
    create_private(&temporary)?;
    let created = fill(&temporary).and_then(|()| {
        // This fails if a concurrent run was faster, because its folder is not empty.
        let renamed = fs::rename(&temporary, path).and_then(|()| quorate_os::sync_parents(path));
        Ok(renamed.map_err(|error| named(path, &error))?)
    });
    if created.is_err() {
        let _ = fs::remove_dir_all(&temporary);
    }
    created
}

/// The existing or possible subfolders of `path` that [`keep`] writes, oldest first.
pub(super) fn old_folders(path: &Path) -> impl Iterator<Item = PathBuf> {
    (1..u32::MAX).map(move |number| path.join(format!("old-{number}")))
}

/// Copies files of the folder `path` into a new subfolder, and returns that (INIT-1).
pub(super) fn keep(path: &Path, names: &[&str]) -> Result<PathBuf> {
    let old = old_folders(path).find(|old| !exists(old)).expect("a number is unused");
    create(&old, |temporary| {
        for name in names {
            let file = path.join(name);
            replace(&temporary.join(name), fs::read(&file).map_err(|error| named(&file, &error))?)?;
        }
        Ok(())
    })?;
    Ok(old)
}

/// Replaces a file atomically and durably.
pub(super) fn replace(file: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    let replaced = PendingFile::create(file).and_then(|pending| {
        pending.file().write_all(content.as_ref())?;
        pending.replace()
    });
    Ok(replaced.map_err(|error| named(file, &error))?)
}

pub(super) fn read(file: &Path) -> Result<String> {
    Ok(fs::read_to_string(file).map_err(|error| named(file, &error))?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    /// A failed run leaves nothing behind, so it can be repeated (INIT-2).
    #[test]
    fn a_folder_appears_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let failed = super::create(&path, |temporary| {
            fs::write(temporary.join("first"), "")?;
            assert!(!path.exists());
            Err("the disk is full".into())
        });
        assert!(failed.is_err());
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    /// The slower run fails instead of replacing the secrets (INIT-1).
    #[test]
    fn the_folder_of_a_concurrent_run_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let slower = super::create(&path, |temporary| {
            super::create(&path, |other| Ok(fs::write(other.join("key"), "faster")?))?;
            Ok(fs::write(temporary.join("key"), "slower")?)
        });
        assert!(slower.is_err());
        assert_eq!(fs::read_to_string(path.join("key")).unwrap(), "faster");
    }
}
