//! A snapshot on disk: a bbolt file, followed by its SHA-256. etcd's own database has none.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::bolt::{Database, ReadError};

const HASH_BYTES: u64 = 32;
/// A file has a hash if its length is 32 more than a multiple of this, as in etcd.
const ALIGNMENT: u64 = 512;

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

/// Why a snapshot cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A system call failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// It is not a valid bbolt file.
    #[error("{}: {error}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        error: ReadError,
    },
    /// It has no SHA-256.
    #[error(
        "{}: the file has no SHA-256 checksum (normal for etcd's member/snap/db): use \
         --skip-hash-check, or `quorate util import`", .0.display()
    )]
    NoHash(PathBuf),
    /// Its SHA-256 does not match.
    #[error("{}: the file is corrupt: its SHA-256 is {found}, expected {expected}", path.display())]
    WrongHash {
        /// The file.
        path: PathBuf,
        /// The hash of its contents.
        found: String,
        /// The hash at its end.
        expected: String,
    },
}

/// Opens a snapshot.
///
/// # Errors
/// [`FileError`].
pub fn open(path: &Path, check: HashCheck) -> Result<Database<File>, FileError> {
    let io = |error| FileError::Io { path: path.to_owned(), error };
    let mut file = File::open(path).map_err(io)?;
    let bytes = file.metadata().map_err(io)?.len();
    match (check, is_hashed(bytes)) {
        (HashCheck::Required, false) => return Err(FileError::NoHash(path.to_owned())),
        (HashCheck::Required | HashCheck::IfPresent, true) => {
            let (found, expected) = hashes(&mut file, bytes - HASH_BYTES).map_err(io)?;
            if found != expected {
                return Err(FileError::WrongHash {
                    path: path.to_owned(),
                    found: hex(&found),
                    expected: hex(&expected),
                });
            }
        }
        (HashCheck::IfPresent, false) | (HashCheck::Skipped, _) => {}
    }
    Database::open(file).map_err(|error| FileError::Read { path: path.to_owned(), error })
}

/// A snapshot that is being received. Its SHA-256 is computed meanwhile.
pub struct Download {
    file: File,
    hash: Sha256,
    /// The last bytes, which may be the hash.
    end: Vec<u8>,
}

impl Download {
    /// Receives into an empty file.
    pub fn new(file: File) -> Self {
        let (hash, end) = Default::default();
        Self { file, hash, end }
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
        (self.hash.finalize()[..] == self.end).then_some(self.file)
    }
}

/// Whether a file has a SHA-256: a snapshot has one, the database of a member has not.
pub fn has_hash(database: &Database<File>) -> io::Result<bool> {
    Ok(is_hashed(database.source().metadata()?.len()))
}

fn is_hashed(bytes: u64) -> bool {
    bytes % ALIGNMENT == HASH_BYTES
}

/// The hash of the first `bytes` bytes, and the one after them.
fn hashes(file: &mut File, bytes: u64) -> io::Result<(Vec<u8>, Vec<u8>)> {
    file.rewind()?;
    let mut reader = BufReader::with_capacity(1 << 20, file);
    let mut hashed = Hashing::new(io::sink());
    io::copy(&mut reader.by_ref().take(bytes), &mut hashed)?;
    let mut expected = Vec::new();
    reader.take(HASH_BYTES).read_to_end(&mut expected)?;
    Ok((hashed.hash.finalize().to_vec(), expected))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A writer that computes the SHA-256 of what passes through it.
pub(crate) struct Hashing<W> {
    file: W,
    hash: Sha256,
}

impl<W> Hashing<W> {
    pub(crate) fn new(file: W) -> Self {
        let hash = Sha256::new();
        Self { file, hash }
    }
}

impl Hashing<BufWriter<File>> {
    /// Writes the hash and syncs the file.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&self.hash.finalize())?;
        self.file.into_inner()?.sync_all()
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
        let snapshot = [&[7; 100][..], &Sha256::digest([7; 100])].concat();
        for (piece, length) in [(1, 132), (50, 132), (132, 132), (50, 131), (50, 100), (1, 0)] {
            let mut download = Download::new(tempfile::tempfile().expect("a file"));
            for bytes in snapshot[..length].chunks(piece) {
                download.append(bytes).expect("free space");
            }
            assert_eq!(download.finish().is_some(), length == snapshot.len());
        }
    }
}
