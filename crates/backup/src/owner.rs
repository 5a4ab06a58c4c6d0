//! Records which cluster writes to a repository (BACKUP-4).
//!
//! Clusters with the same settings have the same cluster id, so a cluster is recognized by the random ids of its data
//! directories instead.

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::{BackupError, Repository};

const NAME: &str = "owner";
const CONFLICT: &str = "conflict";

/// Hashes of the directory ids of a cluster's members. The ids themselves are secret.
#[derive(Debug, Eq, PartialEq)]
pub struct Owner(Vec<u8>);

impl Owner {
    /// Ignores the id 0, of members that have not started yet. Returns `None` if no other is left.
    pub fn new(ids: impl Iterator<Item = u128>) -> Option<Self> {
        let hash = |id: u128| digest(&SHA256, &id.to_le_bytes()).as_ref().to_vec();
        let hashes = Vec::from_iter(ids.filter(|id| *id != 0).flat_map(hash));
        (!hashes.is_empty()).then_some(Self(hashes))
    }
}

impl Repository {
    /// Claims a repository without an owner, or updates the members of its owner.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`] if the owner has no member in common with `own`; [`BackupError::Key`];
    /// [`BackupError::Store`].
    pub fn claim(&self, Owner(own): &Owner) -> Result<(), BackupError> {
        let found = match self.find(NAME) {
            Ok(Some(found)) => found,
            Ok(None) => self
                .put_if_absent(NAME, own.clone())
                .and_then(|()| self.get(NAME))?,
            Err(BackupError::Corrupt(..)) => {
                return Err(BackupError::corrupt(
                    NAME,
                    "delete it if this is the backup of this cluster",
                ));
            }
            Err(error) => return Err(error),
        };
        let is_own = |hash| own.chunks(SHA256_OUTPUT_LEN).any(|own| own == hash);
        if !found.chunks(SHA256_OUTPUT_LEN).any(is_own) {
            return Err(BackupError::OtherCluster);
        }
        if found != own {
            self.put(NAME, own.clone())?;
        }
        Ok(())
    }

    /// Records that the history of the owner differs from the log, which ends at `index`. Later, it may no longer have the
    /// entries to detect that.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn note_conflict(&self, index: u64) -> Result<(), BackupError> {
        self.check_conflict(index)?;
        self.put(CONFLICT, index.to_le_bytes().to_vec())
    }

    /// Checks that no conflict was noted for a log that ends at `index`.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`], [`BackupError::Store`].
    pub fn check_conflict(&self, index: u64) -> Result<(), BackupError> {
        match self.find(CONFLICT)? {
            Some(noted) if noted[..] == index.to_le_bytes() => Err(BackupError::OtherCluster),
            Some(_) | None => Ok(()),
        }
    }
}
