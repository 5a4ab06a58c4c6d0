//! A location has one backup, a *generation*, for each cluster that has used it.
//!
//! The first generation is at the root of the location. A cluster that was restored from the
//! location, or recovered from its owner, gets the next one (`registry`), in a folder of its own.
//! Log indexes and revisions mean something only within a generation, so the other modules work on
//! one generation, and name objects relative to it. This module translates those names.

use std::fmt;
use std::rc::Rc;

use crate::catalog::Catalog;
use crate::error::BackupError;
use crate::object::{ObjectStore, Request, Response, StoreResult};
use crate::repository::Repository;
use crate::target::RecoveryTarget;

/// The folder with one registration for each generation after the first.
pub(crate) const REGISTRY: &str = "generations";
/// The folder with the objects of those generations.
const RESTORED: &str = "restored";
/// The folders that a location has besides those of its first generation.
pub const GENERATION_FOLDERS: [&str; 2] = [REGISTRY, RESTORED];

/// The number of a generation, from 1.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Generation(pub u64);

impl Generation {
    /// The generation of the cluster that has found the location empty.
    pub const FIRST: Self = Self(1);

    /// The text that precedes the names of its objects in the location.
    pub fn prefix(self) -> String {
        match self {
            Self::FIRST => String::new(),
            Self(number) => format!("{RESTORED}/{number}/"),
        }
    }

    /// Converts a request to this generation into one to the location.
    pub(crate) fn add_prefix(self, request: Request) -> Request {
        let add = |name: String| self.prefix() + &name;
        match request {
            Request::Put(name, content) => Request::Put(add(name), content),
            Request::PutIfAbsent(name, content) => Request::PutIfAbsent(add(name), content),
            Request::Get(name) => Request::Get(add(name)),
            Request::List(folder, after) => Request::List(add(folder), add(after)),
            Request::Delete(names) => Request::Delete(names.into_iter().map(add).collect()),
        }
    }

    /// Converts the outcome of such a request back.
    pub(crate) fn strip_prefix(self, response: StoreResult) -> StoreResult {
        let prefix = self.prefix();
        let strip = |name: String| name.strip_prefix(&prefix).unwrap_or(&name).to_owned();
        match response {
            Ok(Response::Names(names)) => {
                Ok(Response::Names(names.into_iter().map(strip).collect()))
            }
            Err(BackupError::Corrupt(name, reason)) => {
                Err(BackupError::Corrupt(strip(name), reason))
            }
            response => response,
        }
    }

    /// All generations, oldest first, by a listing of the registry.
    pub(crate) fn listed(response: Response) -> Vec<Self> {
        let numbers = response.numbers(REGISTRY).into_iter();
        let later = numbers.map(|[number]| Self(number));
        let later = later.filter(|generation| *generation > Self::FIRST);
        [Self::FIRST].into_iter().chain(later).collect()
    }
}

impl Default for Generation {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "generation {}", self.0)
    }
}

/// These methods are for the repository of a whole location.
impl Repository {
    /// The objects of one generation.
    #[must_use]
    pub fn generation(&self, generation: Generation) -> Self {
        Self(Rc::new(GenerationStore(self.0.clone(), generation)))
    }

    /// All generations, oldest first, also those without data.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn generations(&self) -> Result<Vec<Generation>, BackupError> {
        let response = self.0.execute(Request::list(REGISTRY, 0));
        response.map(Generation::listed)
    }

    /// The generation that a restore takes: the newest with a full copy, or else the first.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn newest_generation(&self) -> Result<Generation, BackupError> {
        for generation in self.generations()?.into_iter().skip(1).rev() {
            if !self.generation(generation).copies()?.is_empty() {
                return Ok(generation);
            }
        }
        Ok(Generation::FIRST)
    }

    /// Opens a generation that has a full copy, to restore `at`. The default is the newest one,
    /// except for a time before it began: its first state is that of an earlier restore.
    ///
    /// # Errors
    /// [`BackupError::NoCopy`], [`BackupError::NoGeneration`], [`BackupError::NoGenerationAt`], and
    /// those of the store.
    pub fn select(
        &self,
        generation: Option<Generation>,
        at: RecoveryTarget,
    ) -> Result<(Generation, Self, Catalog), BackupError> {
        let open = |generation| {
            let repository = self.generation(generation);
            repository.catalog().map(|catalog| (repository, catalog))
        };
        let generations = self.generations()?;
        let chosen = generation.map_or_else(|| self.newest_generation(), Ok)?;
        if !generations.contains(&chosen) {
            return Err(BackupError::NoGeneration(chosen.0));
        }
        let (repository, catalog) = open(chosen)?;
        let start = catalog.copies.first().ok_or(BackupError::NoCopy)?.point.time;
        let time = match at {
            RecoveryTarget::Time(time) if generation.is_none() && time < start => time,
            _ => return Ok((chosen, repository, catalog)),
        };
        for earlier in generations.into_iter().rev().filter(|earlier| *earlier < chosen) {
            let (repository, catalog) = open(earlier)?;
            let periods = catalog.periods();
            if periods.iter().any(|(first, last)| (first.time..=last.time).contains(&time)) {
                return Ok((earlier, repository, catalog));
            }
        }
        if chosen != Generation::FIRST {
            return Err(BackupError::NoGenerationAt(at));
        }
        // The history in the first copy of the first generation may reach further back.
        Ok((chosen, repository, catalog))
    }

    /// The objects of [`Self::newest_generation`].
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn newest(&self) -> Result<Self, BackupError> {
        Ok(self.generation(self.newest_generation()?))
    }
}

struct GenerationStore(Rc<dyn ObjectStore>, Generation);

impl ObjectStore for GenerationStore {
    fn execute(&self, request: Request) -> StoreResult {
        let Self(store, generation) = self;
        generation.strip_prefix(store.execute(generation.add_prefix(request)))
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        let Self(store, generation) = self;
        let request = generation.add_prefix(request);
        generation.strip_prefix(store.execute_with_progress(request, on_progress))
    }

    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let Self(store, generation) = self;
        let names = names.iter().map(|name| generation.prefix() + name);
        let responses = store.get_all(names.collect());
        Box::new(responses.map(|response| generation.strip_prefix(response)))
    }
}
