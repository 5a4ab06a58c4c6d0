//! Replaces the old files of a data directory by converted ones, and keeps them in a folder.
//!
//! The directory may be a mount point, so its files are moved one by one. Meanwhile its identity
//! has a version that no build accepts. The rename that installs this *lockout* is the atomic step:
//! before it, the old build can still run, and each start converts anew. After it, a start only
//! moves the remaining files.
//!
//! CONVERT-6: after a failure at any step, the directory has all old files, all new files, or the
//!     lockout. Only spares are deleted.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quorate_convert::directory::{IDENTITY_FILE, OBSOLETE_FILES, lockout_identity};
use quorate_log::FileKind;
use quorate_member::join::AGREEMENT_FILE;
use quorate_node::data_dir::{CONVERTING, OLD_FORMAT, exists, file_kind, is_member_file};

/// One change of the file system.
#[derive(Debug)]
enum Step {
    CreateFolder(PathBuf),
    /// Also syncs the file.
    Write(PathBuf, Vec<u8>),
    Rename(PathBuf, PathBuf),
    RemoveFile(PathBuf),
    RemoveFolder(PathBuf),
    Sync(PathBuf),
}

impl Step {
    fn perform(&self) -> io::Result<()> {
        let (path, result) = match self {
            Self::CreateFolder(path) => {
                (path, fs::DirBuilder::new().recursive(true).mode(0o700).create(path))
            }
            Self::Write(path, content) => (path, write(path, content)),
            Self::Rename(from, to) => (from, fs::rename(from, to)),
            Self::RemoveFile(path) => (path, fs::remove_file(path)),
            Self::RemoveFolder(path) => (path, fs::remove_dir(path)),
            Self::Sync(path) => (path, File::open(path).and_then(|folder| folder.sync_all())),
        };
        result.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Whether the directory has the lockout, so that only [`finish`] is left.
pub(crate) fn is_begun(path: &Path) -> io::Result<bool> {
    match fs::read(path.join(IDENTITY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        content => Ok(content? == lockout_identity()),
    }
}

/// Returns an empty folder for the new files.
pub(super) fn prepare(path: &Path) -> io::Result<PathBuf> {
    cancel(path)?;
    let folder = path.join(CONVERTING);
    Step::CreateFolder(folder.clone()).perform()?;
    Ok(folder)
}

/// Removes what [`prepare`] and [`begin`] have added, unless the lockout is in place.
pub(super) fn cancel(path: &Path) -> io::Result<()> {
    if is_begun(path)? {
        return Ok(());
    }
    if exists(&path.join(CONVERTING))? {
        fs::remove_dir_all(path.join(CONVERTING))?;
    }
    let moving = moving_folder(path);
    if exists(&moving.join(IDENTITY_FILE))? {
        fs::remove_file(moving.join(IDENTITY_FILE))?;
    }
    if exists(&moving)? {
        Step::RemoveFolder(moving).perform()?;
    }
    Ok(())
}

/// Decides that the durable files in [`prepare`]'s folder replace the old ones.
pub(super) fn begin(path: &Path) -> io::Result<()> {
    first_steps(path)?.iter().try_for_each(Step::perform)
}

/// Moves the files that are left. Returns the folder of the old ones.
pub(super) fn finish(path: &Path) -> io::Result<PathBuf> {
    let (steps, old_folder) = remaining_steps(path)?;
    steps.iter().try_for_each(Step::perform)?;
    Ok(old_folder)
}

fn first_steps(path: &Path) -> io::Result<Vec<Step>> {
    let identity = path.join(IDENTITY_FILE);
    let moving = moving_folder(path);
    let lockout = path.join(CONVERTING).join("lockout");
    Ok(vec![
        Step::CreateFolder(moving.clone()),
        // A copy, because an old build would take a directory without an identity for a new one.
        Step::Write(moving.join(IDENTITY_FILE), fs::read(&identity)?),
        Step::Write(lockout.clone(), lockout_identity()),
        Step::Sync(moving),
        Step::Sync(path.join(CONVERTING)),
        Step::Sync(path.to_owned()),
        Step::Rename(lockout, identity),
    ])
}

fn remaining_steps(path: &Path) -> io::Result<(Vec<Step>, PathBuf)> {
    // An earlier run may have stopped before its last step was durable.
    let sync = || Step::Sync(path.to_owned());
    let mut steps = vec![sync()];
    let moving = moving_folder(path);
    // After that folder's rename, all member files in the directory are new ones.
    let old_folder = if exists(&moving)? {
        let old_folder = unused_folder(path)?;
        for name in file_names(path)? {
            let file = path.join(&name);
            // An old spare must never become a segment: its batches have the same key (LOG-7).
            if file_kind(&file) == Some(FileKind::Spare) {
                steps.push(Step::RemoveFile(file));
            } else if is_member_file(&file)
                || name == AGREEMENT_FILE
                || OBSOLETE_FILES.contains(&&*name)
            {
                steps.push(Step::Rename(file, moving.join(name)));
            }
        }
        steps.extend([Step::Sync(moving.clone()), sync()]);
        steps.extend([Step::Rename(moving, old_folder.clone()), sync()]);
        old_folder
    } else {
        numbered_folder(path, folder_count(path)?)
    };
    let new_files = path.join(CONVERTING);
    for name in file_names(&new_files)? {
        steps.push(Step::Rename(new_files.join(&name), path.join(name)));
    }
    // The identity comes last, because it ends the lockout.
    steps.push(sync());
    steps.push(Step::Rename(new_files.join(IDENTITY_FILE), path.join(IDENTITY_FILE)));
    steps.extend([sync(), Step::RemoveFolder(new_files)]);
    Ok((steps, old_folder))
}

/// The sorted names of the files in a folder, without the identity.
fn file_names(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string()
            && name != IDENTITY_FILE
            && !entry.file_type()?.is_dir()
        {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

fn moving_folder(path: &Path) -> PathBuf {
    path.join(format!("{OLD_FORMAT}moving"))
}

/// The next folder for old files.
pub(super) fn unused_folder(path: &Path) -> io::Result<PathBuf> {
    Ok(numbered_folder(path, folder_count(path)? + 1))
}

fn numbered_folder(path: &Path, number: u32) -> PathBuf {
    path.join(format!("{OLD_FORMAT}{number}"))
}

fn folder_count(path: &Path) -> io::Result<u32> {
    let mut count = 0;
    while exists(&numbered_folder(path, count + 1))? {
        count += 1;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Files = BTreeMap<String, String>;

    const OLD: [&str; 6] = [
        IDENTITY_FILE,
        "0000000001.segment",
        "0000000002.segment",
        "00000000000000000001.checkpoint",
        "fenced",
        "forming",
    ];
    const NEW: [&str; 5] = [
        IDENTITY_FILE,
        "0000000001.segment",
        "00000000000000000009.checkpoint",
        "fenced",
        "log-end",
    ];
    /// These belong to the server or to the operator.
    const OTHERS: [&str; 4] = ["lock", "member", "server-settings", "notes.spare"];

    fn files(names: &[&str], content: &str) -> Files {
        names.iter().map(|name| (name.to_string(), content.to_owned())).collect()
    }

    fn put(folder: &Path, files: Files) {
        for (name, content) in files {
            fs::write(folder.join(name), content).unwrap();
        }
    }

    fn read(folder: &Path) -> Files {
        let mut names = file_names(folder).unwrap();
        names.push(IDENTITY_FILE.to_owned());
        let read = |name: String| (name.clone(), fs::read_to_string(folder.join(name)).unwrap());
        names.into_iter().map(read).collect()
    }

    /// Does what a start does, but at most `budget` steps. Returns whether that was enough.
    fn start(path: &Path, mut budget: usize) -> bool {
        let mut perform = |steps: Vec<Step>| {
            let count = steps.len().min(budget);
            steps[..count].iter().for_each(|step| step.perform().unwrap());
            budget -= count;
            count == steps.len()
        };
        if !is_begun(path).unwrap() {
            if read(path)[IDENTITY_FILE] == "new" {
                return true;
            }
            put(&prepare(path).unwrap(), files(&NEW, "new"));
            if !perform(first_steps(path).unwrap()) {
                return false;
            }
        }
        let (steps, old_folder) = remaining_steps(path).unwrap();
        assert_eq!(old_folder, path.join("old-format-1"));
        perform(steps)
    }

    /// Neither an old file nor an operator's file is lost (CONVERT-6, NAMES-1).
    #[test]
    fn a_switch_is_finished_after_a_kill_or_an_error_at_any_step() {
        let mut before = files(&OTHERS, "other");
        let mut after = before.clone();
        before.extend(files(&OLD, "old"));
        before.extend(files(&["1.spare"], "spare"));
        after.extend(files(&NEW, "new"));
        for is_killed in [true, false] {
            for budget in 0.. {
                let directory = tempfile::tempdir().unwrap();
                let path = directory.path();
                put(path, before.clone());
                let is_finished = start(path, budget);
                if !is_killed {
                    cancel(path).unwrap();
                }
                if !is_begun(path).unwrap() {
                    assert!([&before, &after].contains(&&read(path)), "step {budget}");
                }
                assert!(start(path, usize::MAX));
                assert_eq!(read(path), after, "step {budget}");
                assert_eq!(read(&path.join("old-format-1")), files(&OLD, "old"), "step {budget}");
                if is_finished {
                    assert!(budget > OLD.len() + NEW.len());
                    assert_eq!(fs::read_dir(path).unwrap().count(), after.len() + 1);
                    break;
                }
            }
        }
    }
}
