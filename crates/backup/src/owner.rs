//! Records which cluster writes to a repository (BACKUP-4).
//!
//! Clusters with the same settings have the same cluster id, so a cluster is recognized by the random ids of its data
//! directories instead. The cluster id must match, too: after `--force-new-cluster`, a member keeps
//! its directory, and the old cluster may still run.
//!
//! The first write of the owner is conditional. In a store without conditional writes, a cluster
//! first writes a claim and then lists all claims. Of two clusters that do so at the same time, at
//! least one sees the other's claim, and only one that sees none may write the owner.

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use object_store::Error;

use crate::provider::Provider;
use crate::repository::name;
use crate::{BackupError, Repository};

const NAME: &str = "owner";
const CONFLICT: &str = "conflict";
const PROBE: &str = "probe";
const CLAIMS: &str = "claims";
/// Precedes the cluster id, so that both have the length of a hash. Earlier builds wrote neither.
const CLUSTER_TAG: &[u8; 24] = b"cluster\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// What a store does with a write that must not replace an object.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ConditionalWrites {
    /// It keeps the object.
    Supported,
    /// It replaces the object.
    Ignored,
    /// The operator has turned such writes off.
    Disabled,
}

/// A cluster's id, and hashes of the directory ids of its members, which are secret.
#[derive(Debug, Eq, PartialEq)]
pub struct Owner(Vec<u8>);

impl Owner {
    /// Ignores the id 0, of members that have not started yet. Returns `None` if no other is left.
    pub fn new(cluster_id: u64, ids: impl Iterator<Item = u128>) -> Option<Self> {
        let hash = |id: u128| digest(&SHA256, &id.to_le_bytes()).as_ref().to_vec();
        let hashes = Vec::from_iter(ids.filter(|id| *id != 0).flat_map(hash));
        let content = [&CLUSTER_TAG[..], &cluster_id.to_le_bytes(), &hashes].concat();
        (!hashes.is_empty()).then_some(Self(content))
    }

    /// Whether an owner in the repository has this cluster id, and one of these members.
    fn matches(&self, stored: &[u8]) -> bool {
        let (cluster, members) = self.0.split_at(SHA256_OUTPUT_LEN);
        let is_own = |hash| members.chunks(SHA256_OUTPUT_LEN).any(|own| own == hash);
        (stored.starts_with(cluster) || !stored.starts_with(CLUSTER_TAG))
            && stored.chunks(SHA256_OUTPUT_LEN).any(is_own)
    }

    /// A number for the name of its claim.
    fn number(&self) -> u64 {
        let hash = digest(&SHA256, &self.0);
        let bytes = hash.as_ref().first_chunk().expect("a hash has 32 bytes");
        u64::from_le_bytes(*bytes) >> 1
    }
}

impl Repository {
    /// Finds out whether conditional writes work. Only stores that imitate S3 may lack them.
    ///
    /// # Errors
    /// [`BackupError::NoConditionalWrites`], [`BackupError::Store`].
    pub fn probe(&self) -> Result<ConditionalWrites, BackupError> {
        if self.provider != Some(Provider::S3) {
            return Ok(ConditionalWrites::Supported);
        }
        match self.put_if_absent(PROBE, Vec::new()) {
            Ok(false) => return Ok(ConditionalWrites::Supported),
            Ok(true) => {}
            Err(Error::NotImplemented { .. }) => return Ok(ConditionalWrites::Disabled),
            // If this fails too, the condition was not the cause.
            Err(_) => self.put(PROBE, Vec::new())?,
        }
        match self.put_if_absent(PROBE, Vec::new()) {
            Ok(false) => Ok(ConditionalWrites::Supported),
            Ok(true) => Ok(ConditionalWrites::Ignored),
            Err(error) => Err(BackupError::NoConditionalWrites(error)),
        }
    }

    /// Claims a repository without an owner, or updates the members of its owner. `writes` is the
    /// result of [`Self::probe`].
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`] if the owner has another id, or no member of `own`;
    /// [`BackupError::Contested`]; [`BackupError::Key`]; [`BackupError::Store`].
    pub fn claim(&self, own: &Owner, writes: ConditionalWrites) -> Result<(), BackupError> {
        let found = match self.find(NAME) {
            Ok(Some(found)) => found,
            Ok(None) if writes == ConditionalWrites::Supported => {
                self.put_if_absent(NAME, own.0.clone())?;
                self.get(NAME)?
            }
            Ok(None) => self.claim_by_listing(own).and_then(|()| self.get(NAME))?,
            Err(BackupError::Corrupt(..)) => {
                return Err(BackupError::corrupt(
                    NAME,
                    "delete it if this is the backup of this cluster",
                ));
            }
            Err(error) => return Err(error),
        };
        if !own.matches(&found) {
            return Err(BackupError::OtherCluster);
        }
        if found != own.0 {
            self.put(NAME, own.0.clone())?;
        }
        Ok(())
    }

    /// Writes the owner unless there is one, without a conditional write.
    fn claim_by_listing(&self, own: &Owner) -> Result<(), BackupError> {
        let claim = name(CLAIMS, &[own.number()]);
        self.put(&claim, own.0.clone())?;
        let withdraw = || self.delete(std::iter::once(claim.clone()));
        for [number] in self.list(CLAIMS, 0)? {
            let other = name(CLAIMS, &[number]);
            match self.find(&other) {
                Ok(None) => continue,
                Ok(Some(hashes)) if own.matches(&hashes) => continue,
                Ok(Some(_)) | Err(BackupError::Key(_) | BackupError::Corrupt(..)) => {}
                Err(error) => return Err(error),
            }
            // The cluster with the lowest number keeps its claim, so a later attempt of it wins.
            if number < own.number() {
                // If this fails, the next attempt repeats it.
                let _ = withdraw();
            }
            return Err(BackupError::Contested(other));
        }
        // Another cluster may have finished, and withdrawn its claim.
        if self.find(NAME)?.is_none() {
            self.put(NAME, own.0.clone())?;
        }
        // Claims no longer matter once there is an owner.
        let _ = withdraw();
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
