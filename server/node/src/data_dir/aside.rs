//! Keeps the files of earlier members in subdirectories, and replaces a member by a rescued one.
//!
//! The data directory itself cannot be renamed, because it may be a mount point. So each operation
//! first records its intent in the name of a subdirectory, which may happen while the member runs.
//! [`finish_interrupted`] then moves the files: before the next member starts, also after a crash.
//!
//! ASIDE-1: after a crash at any step, the directory has all files of the old member, or all files
//!     of the new one with the old ones beside them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use quorate_log::{END_RECORD_FILE, FileKind, Identity};
use quorate_member::join::AGREEMENT_FILE;
use rustix::io::Errno;

use super::{
    CONVERTING, ETCD_MARKER, IDENTITY, MOVED, UNFINISHED, exists, file_kind, had_member,
    is_data_file, is_member_file, list_moved, put_in_place, sync,
};
use crate::disk::FsDisk;

/// Ends the name of a subdirectory until all files are moved into it.
const MOVING: &str = ".moving";
/// The files of a rescued member while they are written.
const NEW: &str = "rescue.new";
/// The same once they are complete. From then on, they will replace the old ones.
const READY: &str = "rescue.ready";
/// The same once the old ones are moved aside.
const PLACING: &str = "rescue.placing";
/// The result of [`keep_copy`] until it is complete.
const COPY: &str = "rescue.copy";

/// The names of the subdirectories with the files of earlier members, sorted. A failure is logged.
pub fn moved(path: &Path) -> Vec<String> {
    list_moved(path).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list the directories of earlier members");
        Vec::new()
    })
}

/// The absolute paths of these subdirectories, and the disk space of their files, in bytes.
pub fn moved_sizes(path: &Path) -> impl Iterator<Item = (PathBuf, u64)> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    moved(&path).into_iter().map(move |name| {
        let files = fs::read_dir(path.join(&name)).into_iter().flatten().flatten();
        let sizes = files.filter_map(|file| Some(file.metadata().ok()?.blocks() * 512));
        (path.join(name), sizes.sum())
    })
}

/// Whether a restore, a rescue or the forming of a cluster has begun in the directory, or it
/// has had a member.
///
/// # Errors
/// Those of the file system.
pub fn is_begun(path: &Path) -> io::Result<bool> {
    for name in [UNFINISHED, AGREEMENT_FILE, READY, PLACING] {
        if exists(&path.join(name))? {
            return Ok(true);
        }
    }
    had_member(path)
}

/// Whether a move has begun, and is not finished.
pub fn is_moving(path: &Path) -> bool {
    moved(path).iter().any(|name| finished_name(name).is_some())
}

/// Decides to move the member's files aside, and returns their future directory. `None` if there
/// are none.
///
/// # Errors
/// Those of the file system.
pub fn begin_move(path: &Path) -> io::Result<Option<PathBuf>> {
    if let Some((_, moved)) = unfinished_move(path)? {
        return Ok(Some(moved));
    }
    if !has_member_files(path)? {
        return Ok(None);
    }
    let moved = unused_name(path)?;
    fs::create_dir(moved.with_added_extension(&MOVING[1..]))?;
    sync(path).map(|()| Some(moved))
}

/// Returns an empty directory for the files of a rescued member.
///
/// # Errors
/// Those of the file system.
pub fn begin_replacement(path: &Path) -> io::Result<PathBuf> {
    create_empty(path.join(NEW))
}

/// Decides that the durable files in [`begin_replacement`]'s directory replace the member's.
///
/// # Errors
/// Those of the file system.
pub fn commit_replacement(path: &Path) -> io::Result<()> {
    fs::rename(path.join(NEW), path.join(READY))?;
    sync(path)
}

/// Whether the directory has an identity, a segment or a checkpoint.
///
/// # Errors
/// Those of the file system.
pub fn has_member_files(path: &Path) -> io::Result<bool> {
    Ok(files(path)?.iter().any(|file| is_data_file(file)))
}

/// Finishes a move and a replacement, and discards the files of a founder's incomplete restore. The
/// caller must have the directory's lock.
///
/// # Errors
/// Those of the file system.
pub fn finish_interrupted(path: &Path) -> io::Result<()> {
    let has = |name| exists(&path.join(name));
    if has(READY)? {
        begin_move(path)?;
    }
    if let Some((moving, moved)) = unfinished_move(path)? {
        move_files(path, &moving)?;
        fs::rename(moving, &moved)?;
        sync(path)?;
        tracing::warn!(directory = %moved.display(), "moved the previous member's data aside");
    } else if has(AGREEMENT_FILE)? && has(UNFINISHED)? && !has(IDENTITY)? {
        files(path)?.into_iter().try_for_each(fs::remove_file)?;
        // Remove the marker last, so that the cleanup is repeated after another crash.
        sync(path)?;
        fs::remove_dir_all(path.join(UNFINISHED))?;
    }
    if has(READY)? {
        fs::rename(path.join(READY), path.join(PLACING))?;
        sync(path)?;
    }
    if has(PLACING)? {
        put_in_place(&path.join(PLACING), path)?;
    }
    Ok(())
}

/// Removes the partial files of a rescue, a copy or a conversion. None may be in progress.
pub fn discard_leftovers(path: &Path) {
    for leftover in [NEW, COPY, CONVERTING] {
        let _ = fs::remove_dir_all(path.join(leftover));
    }
}

/// Moves the member's files durably, without the space that they only reserve.
fn move_files(path: &Path, moving: &Path) -> io::Result<()> {
    let files = files(path)?;
    for segment in open_segments(&files) {
        release_zeros(segment)?;
    }
    for file in &files {
        match file.file_name() {
            Some(name) if file_kind(file) != Some(FileKind::Spare) => {
                fs::rename(file, moving.join(name))?
            }
            _ => fs::remove_file(file)?,
        }
    }
    discard_leftovers(path);
    sync(moving)?;
    sync(path)
}

/// Keeps the files of a running member as they are now. Those that never change are only linked.
pub(crate) fn keep_copy(path: &Path) -> io::Result<PathBuf> {
    let copy = create_empty(path.join(COPY))?;
    let files = files(path)?;
    let record = path.join(END_RECORD_FILE);
    let mut needed = files.iter().filter(|file| is_data_file(file) || **file == record);
    let copied = needed.try_for_each(|file| {
        let target = copy.join(file.file_name().unwrap_or_default());
        let may_change = *file == record || open_segments(&files).any(|segment| segment == file);
        // Not every file system has links.
        let is_linked = !may_change && fs::hard_link(file, &target).is_ok();
        if is_linked { Ok(()) } else { copy_readable(file, &target) }
    });
    // The disk may be full, and the member needs that space.
    copied.and_then(|()| sync(&copy)).inspect_err(|_| drop(fs::remove_dir_all(&copy)))?;
    let directory = unused_name(path)?;
    fs::rename(copy, &directory)?;
    sync(path).map(|()| directory)
}

/// The segments that may be unfinished: the one that is written, and the one prepared after it.
fn open_segments(files: &[PathBuf]) -> impl Iterator<Item = &PathBuf> {
    files.iter().rev().filter(|file| file_kind(file) == Some(FileKind::Segment)).take(2)
}

/// Leaves holes in place of zeros and bad blocks.
fn copy_readable(from: &Path, to: &Path) -> io::Result<()> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let source = File::open(from)?;
    let target = File::create_new(to)?;
    let metadata = source.metadata()?;
    target.set_permissions(metadata.permissions())?;
    for offset in (0..metadata.len()).step_by(ZEROS.len()) {
        let mut block = ZEROS;
        let len = (metadata.len() - offset).min(ZEROS.len() as u64) as usize;
        match source.read_exact_at(&mut block[..len], offset) {
            Ok(()) if block == ZEROS => {}
            Ok(()) => target.write_all_at(&block[..len], offset)?,
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {}
            Err(error) => return Err(error),
        }
    }
    target.set_len(metadata.len())?;
    target.sync_all()
}

/// Turns the zeros at the end of a file into a hole.
fn release_zeros(path: &Path) -> io::Result<()> {
    let shorten = || -> io::Result<(File, u64)> {
        let file = File::options().read(true).write(true).open(path)?;
        let len = file.metadata()?.len();
        file.set_len(used_bytes(&file)?)?;
        Ok((file, len))
    };
    // A bad block must not keep the files in place. But a segment of another length is corrupt.
    let Ok((file, len)) = shorten() else {
        return Ok(());
    };
    file.set_len(len)?;
    file.sync_all()
}

/// The length of a file without the blocks of zeros at its end, in bytes.
fn used_bytes(file: &File) -> io::Result<u64> {
    const ZEROS: &[u8] = &[0; 1 << 16];
    let mut end = file.metadata()?.len();
    let mut block = ZEROS.to_vec();
    while end > 0 {
        let len = end.min(ZEROS.len() as u64) as usize;
        file.read_exact_at(&mut block[..len], end - len as u64)?;
        if block[..len] != ZEROS[..len] {
            break;
        }
        end -= len as u64;
    }
    Ok(end)
}

/// The member's files, sorted. Directories and links are not the member's, and may be mounts.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let is_ours = is_member_file(&entry.path()) || entry.file_name() == ETCD_MARKER;
        if is_ours && entry.file_type()?.is_file() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

/// Whether a directory has nothing but a member's files.
pub(crate) fn has_only_member_files(path: &Path) -> io::Result<bool> {
    Ok(files(path)?.len() == fs::read_dir(path)?.count())
}

/// The present and the future directory of a move.
fn unfinished_move(path: &Path) -> io::Result<Option<(PathBuf, PathBuf)>> {
    let names = list_moved(path)?;
    Ok(names.iter().find_map(|name| Some((path.join(name), path.join(finished_name(name)?)))))
}

/// The future name of a directory that [`begin_move`] has created; `None` for any other name.
fn finished_name(name: &str) -> Option<&str> {
    let finished = name.strip_suffix(MOVING)?;
    let (member, number) = finished.strip_prefix(MOVED)?.split_once('-')?;
    let is_ours = u64::from_str_radix(member, 16).is_ok() && number.parse::<u32>().is_ok();
    is_ours.then_some(finished)
}

/// A name with the member's id, or 0. An outdated copy of one member may be moved more than once.
fn unused_name(path: &Path) -> io::Result<PathBuf> {
    let identity = FsDisk::open(path).ok().and_then(|disk| Identity::load(&disk).ok()?);
    let member = identity.map_or(0, |identity| identity.member);
    let mut number = 1;
    loop {
        let name = path.join(format!("{MOVED}{member:x}-{number}"));
        if !exists(&name)? && !exists(&name.with_added_extension(&MOVING[1..]))? {
            return Ok(name);
        }
        number += 1;
    }
}

/// Also removes what an interrupted attempt has left there.
fn create_empty(path: PathBuf) -> io::Result<PathBuf> {
    if exists(&path)? {
        fs::remove_dir_all(&path)?;
    }
    fs::DirBuilder::new().mode(0o700).create(&path).map(|()| path)
}

#[cfg(test)]
mod tests {
    use quorate_log::{DirectoryId, Disk as _, Reserve, segment_name};

    use super::*;

    const SEGMENT: &str = "0000000001.segment";

    fn write(path: &Path, files: &[(&str, &str)]) {
        for (name, content) in files {
            let file = path.join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
    }

    /// ASIDE-1
    #[test]
    fn a_replacement_is_finished_after_a_crash_at_any_step() {
        let steps = [
            ["", "", "rescue.ready/", "rescue.ready/"],
            ["removed-0-1.moving/", "", "rescue.ready/", "rescue.ready/"],
            ["removed-0-1.moving/", "removed-0-1.moving/", "rescue.ready/", "rescue.ready/"],
            ["removed-0-1/", "removed-0-1/", "rescue.ready/", "rescue.ready/"],
            ["removed-0-1/", "removed-0-1/", "rescue.placing/", "rescue.placing/"],
            ["removed-0-1/", "removed-0-1/", "", "rescue.placing/"],
            ["removed-0-1/", "removed-0-1/", "", ""],
        ];
        let files = [(SEGMENT, "a"), (IDENTITY, "b"), (SEGMENT, "c"), (IDENTITY, "d")];
        for (step, directories) in steps.iter().enumerate() {
            let parent = tempfile::tempdir().unwrap();
            let path = parent.path();
            for (directory, (name, content)) in directories.iter().zip(files) {
                write(path, &[(&format!("{directory}{name}"), content)]);
            }
            if step == steps.len() - 1 {
                fs::create_dir(path.join(PLACING)).unwrap();
            }
            finish_interrupted(path).unwrap();
            for (directory, (name, content)) in steps[steps.len() - 1].iter().zip(files) {
                let found = fs::read_to_string(path.join(directory).join(name)).unwrap();
                assert_eq!(found, content, "step {step}");
            }
            assert_eq!(fs::read_dir(path).unwrap().count(), 3, "step {step}");
        }
    }

    #[test]
    fn moved_files_keep_their_contents_but_not_their_spare_space() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path();
        let segment = format!("data{}", "\0".repeat(4 << 20));
        write(path, &[(SEGMENT, &segment), ("1.spare", "x"), ("rescue.new/identity", "x")]);
        let moved = begin_move(path).unwrap().unwrap();
        finish_interrupted(path).unwrap();
        assert_eq!(fs::read_to_string(moved.join(SEGMENT)).unwrap(), segment);
        assert!(moved.join(SEGMENT).metadata().unwrap().blocks() * 512 < 1 << 20);
        assert_eq!([path, &moved].map(|path| fs::read_dir(path).unwrap().count()), [1, 1]);
        assert_eq!(begin_move(path).unwrap(), None);
    }

    /// NAMES-1
    #[test]
    fn files_of_an_operator_are_neither_moved_nor_discarded() {
        let operators = ["nightly.db", "disk.spare", "a.segment", "removed-keys.moving/list"];
        let members = [SEGMENT, "log-end", "fenced.tmp", "forced", "member"];
        for is_restoring in [false, true] {
            let parent = tempfile::tempdir().unwrap();
            let path = parent.path();
            write(path, &operators.map(|name| (name, "x")));
            write(path, &members.map(|name| (name, "x")));
            if is_restoring {
                write(path, &[(AGREEMENT_FILE, ""), ("importing/identity", "")]);
            } else {
                begin_move(path).unwrap();
            }
            finish_interrupted(path).unwrap();
            assert!(operators.iter().all(|name| path.join(name).exists()));
            assert!(members.iter().all(|name| !path.join(name).exists()));
            // A restore after `move-aside` needs no further step.
            crate::data_dir::check_unused(path).unwrap();
        }
    }

    #[test]
    fn a_kept_copy_does_not_change_with_the_log() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path();
        let names = [1, 2, 3].map(segment_name);
        write(path, &names.each_ref().map(|name| (&name[..], "old")));
        let copy = keep_copy(path).unwrap();
        let disk = FsDisk::open(path).unwrap();
        Reserve::new(disk.clone(), DirectoryId([0; 16]), quorate_log::Config::fixed(3), 0, false)
            .recycle(&[1])
            .unwrap();
        disk.list().unwrap().iter().for_each(|name| drop(disk.write_at(name, 0, b"new")));
        assert_eq!(names.map(|name| fs::read_to_string(copy.join(name)).unwrap()), ["old"; 3]);
    }

    #[test]
    fn a_copy_has_the_same_bytes_but_no_blocks_of_zeros() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path();
        let segment = format!("a{}b", "\0".repeat(4 << 20));
        write(path, &[(SEGMENT, &segment)]);
        let copy = keep_copy(path).unwrap().join(SEGMENT);
        assert!(fs::read_to_string(&copy).unwrap() == segment);
        assert!(copy.metadata().unwrap().blocks() * 512 < 1 << 20);
    }
}
