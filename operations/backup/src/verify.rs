//! Checks all objects of a repository, and restores its last moment as a trial.

use quorate_log::{Disk, Journal};

use crate::copy::try_copy;
use crate::log::LogEntries;
use crate::{BackupError, Catalog, LogChunk, RecoveryTarget, Repository, restore};

/// The result of [`verify`].
#[derive(Debug)]
pub struct Verified {
    /// The checked objects.
    pub catalog: Catalog,
    /// The revision of the trial restore; 0 if it has failed.
    pub revision: u64,
    /// Empty if everything is intact.
    pub problems: Vec<String>,
    /// If objects are corrupt: those from the first full copy with at least this log index on are
    /// not.
    pub intact_from: Option<u64>,
}

/// Rebuilds the state of each full copy, checks each log chunk, and restores the last moment into
/// `journal`.
///
/// # Errors
/// [`BackupError::Store`], [`BackupError::Key`]. Corrupt objects are [`Verified::problems`].
pub fn verify<D: Disk>(
    repository: &Repository,
    journal: &mut Journal<D>,
) -> Result<Verified, BackupError> {
    let catalog = repository.catalog()?;
    let restored = restore(repository, &catalog, RecoveryTarget::Latest, journal);
    let revision = restored.map(|restored| restored.head.revision.get());
    let copies = catalog.copies.iter().map(|copy| {
        let digest = repository.digest_of(copy);
        let tried =
            digest.and_then(|digest| try_copy(copy, repository.parts_of(copy), digest, &|| {}));
        (copy.point, tried.err())
    });
    let chunks = repository.get_all(catalog.log.iter().map(LogChunk::name));
    let chunks = catalog.log.iter().zip(chunks);
    let chunks = chunks.map(|(chunk, content)| {
        let entries = content.and_then(|content| LogEntries::decode(chunk, content));
        (chunk.end, entries.err())
    });
    let mut errors = Vec::new();
    for (point, error) in copies.chain(chunks) {
        match error {
            Some(error @ BackupError::Corrupt(..)) => errors.push((point, error)),
            Some(error) => return Err(error),
            None => {}
        }
    }
    // Objects may have expired in the meantime.
    let oldest = repository.copies()?.first().map(|copy| copy.point);
    errors.retain(|(point, _)| oldest.is_none_or(|oldest| oldest.index <= point.index));
    // The operator has accepted the loss of the objects before this index (BACKUP-20).
    let accepted_index = repository.acknowledgements()?.iter().map(|gap| gap.first_index).max();
    errors.retain(|(point, _)| Some(point.index) >= accepted_index);
    let mut problems: Vec<_> = errors.iter().map(|(_, error)| error.to_string()).collect();
    let intact_from = errors.iter().map(|(point, _)| point.index + 1).max();
    let revision = revision.unwrap_or_else(|error| {
        problems.push(format!("the trial restore failed: {error}"));
        0
    });
    Ok(Verified { catalog, revision, problems, intact_from })
}
