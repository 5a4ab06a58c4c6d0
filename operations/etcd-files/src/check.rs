//! Decides whether a file is a usable snapshot, for a restore and for `snapshot status` alike.

use std::path::Path;

use super::bolt::Database;
use super::file::{Defect, FileError, HashCheck, missing_hash, open_database, verify};
use super::import::check_items;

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
    open_with_hash(path, check).map_err(|defect| defect.in_file(path))
}

/// Opens a snapshot, or a database without a hash, and reads all items as a restore does.
///
/// # Errors
/// [`FileError`].
pub fn open_restorable(path: &Path) -> Result<Database, FileError> {
    let database = open(path, HashCheck::IfPresent)?;
    check_items(&database).map_err(|error| Defect::Contents(error).in_file(path))?;
    Ok(database)
}

fn open_with_hash(path: &Path, check: HashCheck) -> Result<Database, Defect> {
    let database = open_database(path)?;
    if let Some(defect) = missing_hash(&database, check)? {
        // That error advises to skip the check, which helps only if the items are valid.
        check_items(&database)?;
        return Err(defect);
    }
    Ok(database)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SNAPSHOT: &[u8] = include_bytes!("../testdata/etcd-3.4.23.snapshot");
    const PAGES: &[u8] = SNAPSHOT.split_at(SNAPSHOT.len() - 32).0;

    /// The errors of a status and of a restore.
    fn errors(bytes: &[u8]) -> [String; 2] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, bytes).expect("free space");
        let results = [open_restorable(file.path()), open(file.path(), HashCheck::Required)];
        results.map(|result| result.err().map(|error| error.defect.to_string()).unwrap_or_default())
    }

    #[test]
    fn status_and_restore_name_the_same_cause() {
        let mut changed = SNAPSHOT.to_vec();
        changed[9_000] ^= 1;
        let mut invalid_pages = PAGES.to_vec();
        invalid_pages[8_192..].fill(0xff);
        for (bytes, cause, may_skip) in [
            (changed, "the file is corrupt: its SHA-256", false),
            (invalid_pages.clone(), "the file is corrupt, or", false),
            ([&invalid_pages[..], b"\n"].concat(), "the file is corrupt, or", false),
            (Vec::new(), "the file is empty", false),
            (SNAPSHOT[..8_199].to_vec(), "the file is truncated: found 8199 of", false),
            // These lengths are those of a database and of a snapshot.
            (SNAPSHOT[..8_192].to_vec(), "the file is truncated: found", false),
            (SNAPSHOT[..8_224].to_vec(), "the file is truncated: found", false),
            ([&b"\x1f\x8b"[..], &[7; 542]].concat(), "compressed or archived with gzip", false),
            ([&[0; 257][..], b"ustar", &[0; 250], SNAPSHOT].concat(), "with tar", false),
            (b"<html>403 Forbidden</html>".to_vec(), "not a snapshot", false),
            (SNAPSHOT[..SNAPSHOT.len() - 1].to_vec(), "truncated after its last page", true),
            ([SNAPSHOT, b"\r\n"].concat(), "bytes were appended", true),
        ] {
            let [status, restore] = errors(&bytes);
            assert!(status.contains(cause), "{status} instead of {cause}");
            assert_eq!(status, restore);
            assert_eq!(restore.contains("--skip-hash-check"), may_skip, "{restore}");
        }
    }

    #[test]
    fn a_database_without_a_hash_has_a_status() {
        assert_eq!(errors(SNAPSHOT), ["", ""]);
        let [status, restore] = errors(PAGES);
        assert_eq!(status, "");
        assert!(restore.contains("use --skip-hash-check"), "{restore}");
    }
}
