//! A snapshot on disk: a bbolt file, followed by its SHA-256. etcd's own database has none.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

// Without SHA instructions, its assembly is twice as fast as the `sha2` crate.
use aws_lc_rs::digest::{Context, Digest, SHA256};

use super::bolt::{Database, ReadError};
use super::error::ImportError;

const HASH_BYTES: u64 = 32;
/// A file has a hash if its length is 32 more than a multiple of this, as in etcd.
const ALIGNMENT: u64 = 512;
/// The formats in which people store snapshots: name, offset and magic number.
const ARCHIVES: [(&str, u64, &[u8]); 7] = [
    ("gzip", 0, b"\x1f\x8b"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd"),
    ("xz", 0, b"\xfd7zXZ\0"),
    ("bzip2", 0, b"BZh"),
    ("lz4", 0, b"\x04\x22\x4d\x18"),
    ("zip", 0, b"PK\x03\x04"),
    ("tar", 257, b"ustar"),
];

/// How to treat the SHA-256 of a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HashCheck {
    /// It must exist and match.
    Required,
    /// It must match if it exists.
    IfPresent,
    /// It is ignored.
    Skipped,
}

/// Why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {defect}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong.
    pub defect: Defect,
}

/// What is wrong with a file that should be a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Defect {
    /// A system call failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// It is a directory, a pipe or a device.
    #[error("not a regular file: pass the path of a saved snapshot")]
    NotRegular,
    /// It has no bytes.
    #[error("the file is empty: save or copy the snapshot again")]
    Empty,
    /// It has the named format.
    #[error("the file is compressed or archived with {0}: extract the snapshot first")]
    Archive(&'static str),
    /// It has no meta page, and no other known format.
    #[error("not a snapshot, or its beginning is corrupt: it has no valid bbolt meta page")]
    Unknown,
    /// It ends before its last page.
    #[error("{0}. Save or copy the snapshot again")]
    Truncated(ReadError),
    /// Its pages or items are invalid.
    #[error("the file is corrupt, or has data that this version cannot restore: {0}")]
    Contents(#[from] ImportError),
    /// It has no SHA-256, but is valid otherwise.
    #[error(
        "the file has no SHA-256 checksum (normal for etcd's member/snap/db): use \
         --skip-hash-check, or `quorate util import`"
    )]
    NoHash,
    /// It ends with neither a page nor a SHA-256, but is valid otherwise.
    #[error(
        "the file is truncated after its last page, or bytes were appended, so its SHA-256 \
         checksum cannot be verified. Copy the snapshot again, or restore it with \
         --skip-hash-check"
    )]
    BrokenEnd,
    /// Its SHA-256 does not match.
    #[error("the file is corrupt: its SHA-256 is {found}, expected {expected}")]
    WrongHash {
        /// The hash of its contents.
        found: String,
        /// The hash at its end.
        expected: String,
    },
}

impl Defect {
    /// Names the file that has this defect.
    pub(crate) fn in_file(self, path: &Path) -> FileError {
        FileError { path: path.to_owned(), defect: self }
    }
}

/// Opens a bbolt file, or says what else it is. Ignores its hash.
pub(crate) fn open_database(path: &Path) -> Result<Database, Defect> {
    // First, because opening a pipe may block.
    let metadata = path.metadata()?;
    if !metadata.is_file() {
        return Err(Defect::NotRegular);
    }
    if metadata.len() == 0 {
        return Err(Defect::Empty);
    }
    let file = File::open(path)?;
    Database::open(file.try_clone()?).map_err(|error| match error {
        ReadError::Io(error) => Defect::Io(error),
        ReadError::NoMeta => archive_format(&file).map_or(Defect::Unknown, Defect::Archive),
        ReadError::Truncated { .. } => Defect::Truncated(error),
        ReadError::Page { .. } => Defect::Contents(error.into()),
    })
}

fn archive_format(file: &File) -> Option<&'static str> {
    for (name, offset, magic) in ARCHIVES {
        let mut bytes = vec![0; magic.len()];
        if file.read_exact_at(&mut bytes, offset).is_ok() && bytes == magic {
            return Some(name);
        }
    }
    None
}

/// Why the end of a database has no hash that `check` accepts, if that is so.
pub(crate) fn missing_hash(database: &Database, check: HashCheck) -> io::Result<Option<Defect>> {
    Ok(match (check, database.source().metadata()?.len() % ALIGNMENT) {
        (HashCheck::Skipped, _) | (_, HASH_BYTES) | (HashCheck::IfPresent, 0) => None,
        (HashCheck::Required, 0) => Some(Defect::NoHash),
        (HashCheck::Required | HashCheck::IfPresent, _) => Some(Defect::BrokenEnd),
    })
}

/// Checks the hash of the snapshot at `path`, if it has one. Another thread may read it meanwhile.
///
/// # Errors
/// [`FileError`].
pub fn verify(path: &Path, file: &File, check: HashCheck) -> Result<(), FileError> {
    let io = |error| Defect::Io(error).in_file(path);
    let bytes = file.metadata().map_err(io)?.len();
    if check == HashCheck::Skipped || !is_hashed(bytes) {
        return Ok(());
    }
    let (found, expected) = hashes(file, bytes - HASH_BYTES).map_err(io)?;
    if found.as_ref() == expected {
        return Ok(());
    }
    let found = hex(found.as_ref());
    let expected = hex(&expected);
    Err(Defect::WrongHash { found, expected }.in_file(path))
}

/// A snapshot that is being received. Its SHA-256 is computed meanwhile.
pub struct Download {
    file: File,
    hash: Context,
    /// The last bytes, which may be the hash.
    end: Vec<u8>,
}

impl Download {
    /// Receives into an empty file.
    pub fn new(file: File) -> Self {
        Self { file, hash: Context::new(&SHA256), end: Vec::new() }
    }

    /// Appends the next bytes.
    ///
    /// # Errors
    /// Those of the system.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.end.extend_from_slice(bytes);
        let content = self.end.len().saturating_sub(HASH_BYTES as usize);
        self.hash.update(&self.end[..content]);
        self.end.drain(..content);
        self.file.write_all(bytes)
    }

    /// Returns the file; `None` if it is incomplete or corrupt.
    pub fn finish(self) -> Option<File> {
        (self.hash.finish().as_ref() == self.end).then_some(self.file)
    }
}

/// Whether a file has a SHA-256: a snapshot has one, the database of a member has not.
pub fn has_hash(database: &Database) -> io::Result<bool> {
    Ok(is_hashed(database.source().metadata()?.len()))
}

fn is_hashed(bytes: u64) -> bool {
    bytes % ALIGNMENT == HASH_BYTES
}

/// The hash of the first `bytes` bytes, and the one after them.
fn hashes(mut file: &File, bytes: u64) -> io::Result<(Digest, Vec<u8>)> {
    file.rewind()?;
    let mut reader = BufReader::with_capacity(256 << 10, file);
    let mut hashed = Hashing::new(io::sink());
    io::copy(&mut reader.by_ref().take(bytes), &mut hashed)?;
    let mut expected = Vec::new();
    reader.take(HASH_BYTES).read_to_end(&mut expected)?;
    Ok((hashed.hash.finish(), expected))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A writer that computes the SHA-256 of what passes through it.
pub struct Hashing<W> {
    file: W,
    hash: Context,
}

impl<W> Hashing<W> {
    /// Begins a snapshot.
    pub fn new(file: W) -> Self {
        Self { file, hash: Context::new(&SHA256) }
    }

    /// Returns the writer, and the hash that completes the snapshot.
    pub fn finish(self) -> (W, Vec<u8>) {
        (self.file, self.hash.finish().as_ref().to_vec())
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_is_incomplete_without_its_full_hash() {
        let snapshot =
            [&[7; 100][..], aws_lc_rs::digest::digest(&SHA256, &[7; 100]).as_ref()].concat();
        for (piece, length) in [(1, 132), (50, 132), (132, 132), (50, 131), (50, 100), (1, 0)] {
            let mut download = Download::new(tempfile::tempfile().expect("a file"));
            for bytes in snapshot[..length].chunks(piece) {
                download.append(bytes).expect("free space");
            }
            assert_eq!(download.finish().is_some(), length == snapshot.len());
        }
    }
}
