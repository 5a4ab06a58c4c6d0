//! A snapshot on disk: a bbolt file, followed by its SHA-256. etcd's own database has none.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, Write};
use std::path::{Path, PathBuf};

// Without SHA instructions, its assembly is twice as fast as the `sha2` crate.
use aws_lc_rs::digest::{Context, Digest, SHA256};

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
    /// A system call failed, or it is not a valid bbolt file.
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

/// Opens a snapshot, and checks its hash.
///
/// # Errors
/// [`FileError`].
pub fn open(path: &Path, check: HashCheck) -> Result<Database, FileError> {
    let database = open_unverified(path, check)?;
    verify(path, database.source(), check).map(|()| database)
}

/// As [`open`], but the caller must call [`verify`] before it relies on what it has read.
///
/// # Errors
/// [`FileError`].
pub fn open_unverified(path: &Path, check: HashCheck) -> Result<Database, FileError> {
    let io = |error| FileError::Read { path: path.to_owned(), error: ReadError::Io(error) };
    let file = File::open(path).map_err(io)?;
    if check == HashCheck::Required && !is_hashed(file.metadata().map_err(io)?.len()) {
        return Err(FileError::NoHash(path.to_owned()));
    }
    Database::open(file.try_clone().map_err(io)?).or_else(|error| {
        // A wrong hash is the better explanation.
        verify(path, &file, check).and(Err(FileError::Read { path: path.to_owned(), error }))
    })
}

/// Checks the hash of the snapshot at `path`, if it has one. Another thread may read it meanwhile.
///
/// # Errors
/// [`FileError`].
pub fn verify(path: &Path, file: &File, check: HashCheck) -> Result<(), FileError> {
    let io = |error| FileError::Read { path: path.to_owned(), error: ReadError::Io(error) };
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
    Err(FileError::WrongHash { path: path.to_owned(), found, expected })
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
