//! Gives a cluster the next generation of a location.
//!
//! The program that creates the cluster's first state writes a *registration* with the cluster's
//! id. The cluster itself stores nothing about its generation: its leader looks it up (`lookup`).
//! A registration is never changed or deleted. If its cluster never takes a full copy, restores
//! skip the generation.
//!
//! A registration also records the revision at which the cluster starts. It is written before the
//! cluster serves anything, so the next restore can start above that revision even if the cluster
//! has uploaded nothing.
//!
//! GENERATION-1: only a registered cluster writes to a generation after the first.
//! GENERATION-2: the founders of a restored cluster agree on its generation and its first revision,
//!     which is above all revisions that earlier clusters of the location have served, unless one
//!     has made [`REVISION_BUMP`] writes that it did not upload.

use quorate_planted::planted;

use crate::error::BackupError;
use crate::generation::{Generation, REGISTRY};
use crate::object::{Request, Response, name};
use crate::owner;
use crate::repository::Repository;

/// The minimum distance between the first revision of a restored cluster and the highest one that
/// the location knows: more than a day of 100,000 writes per second.
pub const REVISION_BUMP: u64 = 10_000_000_000;

/// The first revision of a cluster whose predecessors are known to have reached `highest`.
#[must_use]
pub fn revision_above(highest: u64) -> u64 {
    // Rounded up, so that a late upload that only some founders see changes nothing.
    (highest / REVISION_BUMP + 2).saturating_mul(REVISION_BUMP)
}

/// Where a new cluster will start. The result of [`Repository::plan_founding`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Founding {
    /// The generation that it will write.
    pub generation: Generation,
    /// Its first revision.
    pub revision: u64,
    /// The id on which its founders have agreed.
    pub id: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Registration {
    pub(crate) cluster_id: u64,
    founding: Founding,
}

impl Registration {
    pub(crate) fn name(generation: Generation) -> String {
        name(REGISTRY, &[generation.0])
    }

    /// Decodes the response to a `Get`. Returns `None` if the object does not exist.
    pub(crate) fn decode(
        generation: Generation,
        response: Response,
    ) -> Result<Option<Self>, BackupError> {
        let Some(content) = response.object() else {
            return Ok(None);
        };
        let ([cluster_id, id, revision, ..], _) = content.as_chunks() else {
            let name = Self::name(generation);
            return Err(BackupError::corrupt(&name, "it is too short"));
        };
        Ok(Some(Self {
            cluster_id: u64::from_le_bytes(*cluster_id),
            founding: Founding {
                generation,
                revision: u64::from_le_bytes(*revision),
                id: u64::from_le_bytes(*id),
            },
        }))
    }

    fn encode(&self) -> Vec<u8> {
        let fields = [self.cluster_id, self.founding.id, self.founding.revision];
        fields.map(u64::to_le_bytes).concat()
    }
}

/// These methods are for the repository of a whole location.
impl Repository {
    /// Chooses the generation and the first revision of a cluster whose founders have each restored
    /// `revision` (GENERATION-2). Writes nothing.
    ///
    /// `id` must be the same for all of them, and differ from that of every earlier attempt whose
    /// cluster may have run.
    ///
    /// # Errors
    /// Those of the store.
    pub fn plan_founding(&self, id: u64, revision: u64) -> Result<Founding, BackupError> {
        let (registrations, generation) = self.registrations()?;
        if let Some(registration) = registrations.iter().find(|other| other.founding.id == id) {
            // Another founder was faster.
            return Ok(registration.founding);
        }
        let revision = revision_above(self.highest_of(&registrations, generation, revision)?);
        Ok(Founding { generation, revision, id })
    }

    /// The highest revision that the location shows, or `revision` if that is higher.
    ///
    /// `id` names the restore, and is the same on all its machines. They agree although some have
    /// registered already (GENERATION-2), until a cluster begins to use that generation.
    ///
    /// # Errors
    /// Those of the store.
    pub fn highest_revision(&self, id: u64, revision: u64) -> Result<u64, BackupError> {
        let (mut registrations, next) = self.registrations()?;
        if self.unused(&registrations)?.is_some_and(|last| last.founding.id == id) {
            registrations.pop();
        }
        self.highest_of(&registrations, next, revision)
    }

    /// Raises `highest` to the `registrations`, and to the generations before `generation`.
    fn highest_of(
        &self,
        registrations: &[Registration],
        generation: Generation,
        mut highest: u64,
    ) -> Result<u64, BackupError> {
        for Registration { founding, .. } in registrations {
            if planted!(ForgetsGenerationWithoutCopy) {
                continue;
            }
            highest = highest.max(founding.revision);
        }
        for earlier in self.generations()? {
            // A later one is that of a founder that has registered it in the meantime.
            if earlier < generation {
                let tail = self.generation(earlier).tail()?;
                let copied = tail.copies.iter().map(|copy| copy.point.revision);
                let logged = tail.log.iter().map(|chunk| chunk.end.revision);
                highest = copied.chain(logged).fold(highest, u64::max);
            }
        }
        Ok(highest)
    }

    /// The last registration, unless a cluster has begun to use its generation.
    fn unused(&self, registrations: &[Registration]) -> Result<Option<Registration>, BackupError> {
        let Some(last) = registrations.last() else { return Ok(None) };
        let get_owner = Request::Get(last.founding.generation.prefix() + owner::NAME);
        Ok(self.0.execute(get_owner)?.object().is_none().then_some(*last))
    }

    /// Registers a cluster as planned. Any number of its founders may do so at the same time.
    ///
    /// # Errors
    /// [`BackupError::GenerationTaken`]: plan again. Those of the store.
    pub fn register(&self, founding: Founding, cluster_id: u64) -> Result<(), BackupError> {
        let generation = founding.generation;
        let new_registration = Registration { cluster_id, founding };
        // A store may ignore the condition, so do not rely on it alone.
        if self.registration(generation)?.is_none() {
            let name = Registration::name(generation);
            let create = Request::PutIfAbsent(name.clone(), new_registration.encode());
            if self.0.execute(create)? == Response::ConditionsDisabled {
                self.put(&name, new_registration.encode())?;
            }
        }
        if self.registration(generation)? == Some(new_registration) {
            Ok(())
        } else {
            Err(BackupError::GenerationTaken(generation.0))
        }
    }

    /// Registers a cluster that an operator has restored, once for each member. `id` is that of
    /// [`Self::highest_revision`], and `revision` its first one.
    ///
    /// # Errors
    /// As [`Self::register`].
    pub fn register_restored(
        &self,
        cluster_id: u64,
        id: u64,
        revision: u64,
    ) -> Result<Generation, BackupError> {
        let (registrations, generation) = self.registrations()?;
        if let Some(last) = self.unused(&registrations)?
            && last.cluster_id == cluster_id
        {
            return Ok(last.founding.generation);
        }
        self.register(Founding { generation, revision, id }, cluster_id).map(|()| generation)
    }

    /// The generation that a cluster writes.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`] if it is not the last cluster of this location. Those of the
    /// store.
    pub fn of_cluster(&self, cluster_id: u64) -> Result<Self, BackupError> {
        let (registrations, next) = self.registrations()?;
        if !self.is_last_cluster(&registrations, cluster_id)? {
            return Err(BackupError::OtherCluster);
        }
        Ok(self.generation(Generation(next.0 - 1)))
    }

    /// The id of the cluster that writes a generation, if that is known.
    ///
    /// # Errors
    /// Those of the store.
    pub fn cluster_of(&self, generation: Generation) -> Result<Option<u64>, BackupError> {
        if generation > Generation::FIRST {
            return Ok(self.registration(generation)?.map(|registration| registration.cluster_id));
        }
        let stored = self.0.execute(Request::Get(owner::NAME.into()))?.object();
        Ok(stored.and_then(|stored| owner::cluster_id(&stored)))
    }

    /// True also for a location that no cluster has used.
    fn is_last_cluster(
        &self,
        registrations: &[Registration],
        cluster_id: u64,
    ) -> Result<bool, BackupError> {
        if let Some(last) = registrations.last() {
            return Ok(last.cluster_id == cluster_id);
        }
        Ok(self.cluster_of(Generation::FIRST)?.is_none_or(|id| id == cluster_id))
    }

    /// All registrations, oldest first, and the next free generation.
    fn registrations(&self) -> Result<(Vec<Registration>, Generation), BackupError> {
        let mut registrations = Vec::new();
        let mut last = Generation::FIRST;
        for generation in self.generations()?.into_iter().skip(1) {
            registrations.extend(self.registration(generation)?);
            last = generation;
        }
        Ok((registrations, Generation(last.0 + 1)))
    }

    fn registration(&self, generation: Generation) -> Result<Option<Registration>, BackupError> {
        let get = Request::Get(Registration::name(generation));
        Registration::decode(generation, self.0.execute(get)?)
    }
}
