//! A log file that follows its name, so that logrotate needs to send no signal.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Appends to the file that has a name at the time of each write.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Compares inodes: after logrotate has run, the path exists but refers to another file.
    fn is_moved(&self) -> bool {
        match (self.path.metadata(), self.file.metadata()) {
            (Ok(named), Ok(open)) => named.dev() != open.dev() || named.ino() != open.ino(),
            _ => true,
        }
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // While the new file cannot be opened, the old one still gets the lines.
        if self.is_moved()
            && let Ok(reopened) = Self::open(&self.path)
        {
            *self = reopened;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn lines_go_to_the_file_that_has_the_name_or_else_to_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = LogFile::open(&path).unwrap();
        log.write_all(b"a").unwrap();

        fs::rename(&path, dir.path().join("1")).unwrap();
        log.write_all(b"b").unwrap();

        fs::rename(&path, dir.path().join("2")).unwrap();
        fs::write(&path, "").unwrap();
        log.write_all(b"c").unwrap();

        fs::rename(&path, dir.path().join("3")).unwrap();
        fs::create_dir(&path).unwrap();
        log.write_all(b"d").unwrap();

        for (name, text) in [("1", "a"), ("2", "b"), ("3", "cd")] {
            assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), text);
        }
    }
}
