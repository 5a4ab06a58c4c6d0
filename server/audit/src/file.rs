//! The files of the audit log: `PATH` is written, and `PATH.1` to `PATH.9` are older.
//!
//! Only a regular file is rotated, never a link, a pipe or a device such as `/dev/stdout`. If
//! another program moves or deletes the file, a new one is created. Only a stop syncs the file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::queue::WriteError;

/// Number of rotated files that are kept.
const OLD_FILES: u32 = 9;
/// Size of the reads that search for the end of the last complete line.
const SEARCH_BYTES: u64 = 64 << 10;

pub(super) struct RotatedFile {
    path: PathBuf,
    /// `None`: the file is never rotated.
    max_bytes: Option<u64>,
    file: File,
}

impl RotatedFile {
    /// Opens a file to append to it, or creates one that only its owner may read.
    pub(super) fn open(path: PathBuf, max_bytes: Option<u64>) -> io::Result<Self> {
        let file = open(&path)?;
        // Do not follow links: `/dev/stdout` may point to a regular file, and must not be renamed.
        let is_regular = path.symlink_metadata()?.is_file();
        let max_bytes = if is_regular { max_bytes } else { None };
        Ok(Self { path, max_bytes, file })
    }

    /// Removes the part of a line that a crash has left at the end of the file (AUDITLOG-4).
    pub(super) fn remove_torn_line(&self) -> io::Result<()> {
        if !self.path.symlink_metadata()?.is_file() {
            return Ok(());
        }
        let reader = File::open(&self.path)?;
        let size = reader.metadata()?.len();
        let mut end = size;
        while end > 0 {
            let start = end.saturating_sub(SEARCH_BYTES);
            let mut bytes = vec![0; (end - start) as usize];
            reader.read_exact_at(&mut bytes, start)?;
            end = start + complete_bytes(&bytes) as u64;
            if end > start {
                break;
            }
        }
        if end < size { self.file.set_len(end) } else { Ok(()) }
    }

    /// Makes the lines durable, unless the file is a pipe or a device.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.file.metadata()?.is_file() { self.file.sync_data() } else { Ok(()) }
    }

    /// Appends complete lines, and rotates the file between two of them if it is full.
    pub(super) fn append(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        let mut rest = lines;
        while !rest.is_empty() {
            self.step(&mut rest)
                .map_err(|source| WriteError { written_bytes: lines.len() - rest.len(), source })?;
        }
        Ok(())
    }

    /// Writes the lines that fit into the file, and removes them from `rest`. If none fits, rotates
    /// the file instead.
    fn step(&mut self, rest: &mut &[u8]) -> io::Result<()> {
        let size = self.reopen_if_moved()?;
        let max_bytes = self.max_bytes.unwrap_or(u64::MAX);
        let room = usize::try_from(max_bytes.saturating_sub(size)).unwrap_or(usize::MAX);
        let fitting = match complete_bytes(&rest[..room.min(rest.len())]) {
            0 if size > 0 => return self.rotate(),
            // The line is longer than a whole file.
            0 => first_line_bytes(rest),
            bytes => bytes,
        };
        assert!(fitting <= room || size == 0, "AUDITLOG-4: only a first line exceeds the limit");
        let (written, result) = write_lines(&mut self.file, &rest[..fitting]);
        *rest = &rest[written..];
        if result.is_err() {
            // AUDITLOG-4: remove the part of a line. This fails for a pipe or a device.
            let _ = self.file.set_len(size + written as u64);
        }
        result
    }

    /// Returns the size of the file.
    fn reopen_if_moved(&mut self) -> io::Result<u64> {
        // Compare inodes: after logrotate has run, the path exists but refers to another file.
        let opened = self.file.metadata()?;
        let is_same_file =
            |named: fs::Metadata| (named.dev(), named.ino()) == (opened.dev(), opened.ino());
        if self.path.metadata().is_ok_and(is_same_file) {
            return Ok(opened.len());
        }
        self.file = open(&self.path)?;
        Ok(self.file.metadata()?.len())
    }

    /// Renames the files. The next step creates a new one.
    fn rotate(&self) -> io::Result<()> {
        // Files after a missing number stay, so that a rotation that fails at its last rename does
        // not delete one more file at each retry.
        let is_missing = |number: &u32| !self.numbered(*number).exists();
        let last = (1..OLD_FILES).find(is_missing).unwrap_or(OLD_FILES);
        // Oldest first, so that each rename frees the name for the next one.
        for number in (1..last).rev() {
            fs::rename(self.numbered(number), self.numbered(number + 1))?;
        }
        fs::rename(&self.path, self.numbered(1))
    }

    fn numbered(&self, number: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{number}"));
        name.into()
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

/// Length of the first line, including its newline.
fn first_line_bytes(lines: &[u8]) -> usize {
    lines.split_inclusive(|byte| *byte == b'\n').next().map_or(0, <[u8]>::len)
}

/// Length of the complete lines at the start of `bytes`.
fn complete_bytes(bytes: &[u8]) -> usize {
    let last = bytes.iter().rposition(|byte| *byte == b'\n');
    last.map_or(0, |position| position + 1)
}

/// Like `write_all`, but also returns the length of the complete lines that were written.
fn write_lines(output: &mut impl Write, lines: &[u8]) -> (usize, io::Result<()>) {
    let mut written = 0;
    while written < lines.len() {
        let error = match output.write(&lines[written..]) {
            Ok(0) => ErrorKind::WriteZero.into(),
            Ok(bytes) => {
                written += bytes;
                continue;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => error,
        };
        return (complete_bytes(&lines[..written]), Err(error));
    }
    (written, Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines of 10 bytes.
    fn lines(numbers: std::ops::Range<u32>) -> String {
        numbers.map(|number| format!("{number:09}\n")).collect()
    }

    fn read(path: impl AsRef<Path>) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn auditlog_4_files_are_rotated_between_lines_and_the_oldest_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let open = || RotatedFile::open(path.clone(), Some(105)).unwrap();
        open().append(lines(0..995).as_bytes()).unwrap();
        // After a restart, the size of the existing file counts.
        let mut file = open();
        file.append(lines(995..1_003).as_bytes()).unwrap();
        assert_eq!(read(&path), lines(1_000..1_003));
        for number in 1..=OLD_FILES {
            let first = 1_000 - 10 * number;
            assert_eq!(read(file.numbered(number)), lines(first..first + 10));
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 10);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);

        let long = "x".repeat(10_000) + "\n";
        file.append((long.clone() + "y\n").as_bytes()).unwrap();
        assert_eq!((read(file.numbered(1)), read(&path)), (long, "y\n".into()));
    }

    #[test]
    fn a_file_that_was_moved_is_replaced_once_that_is_possible() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path().join("logs");
        let moved = dir.path().join("moved");
        fs::create_dir(&logs).unwrap();
        let mut file = RotatedFile::open(logs.join("audit"), None).unwrap();
        file.append(b"a\n").unwrap();
        fs::rename(&logs, &moved).unwrap();
        assert_eq!(file.append(b"b\n").unwrap_err().written_bytes, 0);
        fs::create_dir(&logs).unwrap();
        file.append(b"c\n").unwrap();
        assert_eq!(read(moved.join("audit")), "a\n");
        assert_eq!(read(logs.join("audit")), "c\n");
    }

    #[test]
    fn auditlog_4_only_a_torn_last_line_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let long = "\0".repeat(3 * SEARCH_BYTES as usize);
        for (complete, torn) in [("a\nb\n", ""), ("a\n", "b"), ("", "b"), ("a\n", &long)] {
            fs::write(&path, [complete, torn].concat()).unwrap();
            RotatedFile::open(path.clone(), None).unwrap().remove_torn_line().unwrap();
            assert_eq!(read(&path), complete);
        }
    }

    #[test]
    fn a_link_is_not_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("stdout");
        let target = dir.path().join("target");
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let mut file = RotatedFile::open(link, Some(20)).unwrap();
        file.append(lines(0..100).as_bytes()).unwrap();
        assert_eq!(read(target), lines(0..100));
    }

    #[test]
    fn a_line_that_was_written_in_part_does_not_count() {
        let mut full_disk = &mut [0; 25][..];
        let (written, result) = write_lines(&mut full_disk, lines(0..5).as_bytes());
        assert_eq!((written, result.is_err()), (20, true));
    }
}
