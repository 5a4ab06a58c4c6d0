//! The state that a writer shares with one of its background jobs, such as a full copy.
//!
//! A job blocks on the store, and a call that hangs cannot be interrupted. So the job only counts
//! its steps here. The writer watches that count, and abandons a job that has stalled (`schedule`).

use std::mem;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_member::Revoker;

use crate::error::BackupError;
use crate::object::{FULL, ObjectStore, Request, StoreResult};
use crate::repository::Repository;

/// A handle to one attempt at a full copy, an expiry or a search. Its clones are equal.
#[derive(Clone, Debug, Default)]
pub struct BackupJob(Arc<Mutex<JobState>>);

#[derive(Debug, Default)]
struct JobState {
    timeout: Duration,
    steps: u64,
    is_abandoned: bool,
    /// The store has failed a request. What follows only cleans up.
    has_failed: bool,
    leftovers: Leftovers,
    revoker: Option<Revoker>,
}

/// What a failed copy has left in the store. Names have the prefix of their timeline.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leftovers {
    /// Parts that no copy will ever refer to.
    pub(crate) parts: Vec<String>,
    /// The write that lists a verified copy. It may still take effect, so the parts must stay.
    pub(crate) listing: Option<Request>,
}

impl BackupJob {
    pub(crate) fn new(timeout: Duration) -> Self {
        let job = Self::default();
        job.lock().timeout = timeout;
        job
    }

    /// The job is abandoned after this time without progress.
    pub fn timeout(&self) -> Duration {
        self.lock().timeout
    }

    /// Reports progress. The pause before a retry grows with the time up to the last progress.
    pub fn advance(&self) {
        let mut state = self.lock();
        if !state.has_failed {
            state.steps += 1;
        }
    }

    /// Ends this hold on the state when the job is abandoned, so that a job that hangs does not
    /// block the purge.
    pub fn revoke_if_abandoned(&self, revoker: Revoker) {
        let mut state = self.lock();
        if state.is_abandoned {
            revoker.revoke();
        }
        state.revoker = Some(revoker);
    }

    /// The repository that the job must use, given that of the whole location. It reports progress,
    /// and refuses writes once the job is abandoned.
    pub fn attach(&self, repository: Repository) -> Repository {
        Repository(Rc::new(JobStore(repository, self.clone())))
    }

    pub(crate) fn steps(&self) -> u64 {
        self.lock().steps
    }

    /// Keeps the job from any further write, and ends its hold.
    pub(crate) fn abandon(&self) -> Leftovers {
        let mut state = self.lock();
        state.is_abandoned = true;
        state.revoker.iter().for_each(Revoker::revoke);
        mem::take(&mut state.leftovers)
    }

    fn begin_put(&self, name: &str, request: &Request) -> Result<(), BackupError> {
        let mut state = self.lock();
        if state.is_abandoned {
            return Err(BackupError::Abandoned);
        }
        if name.split('/').any(|folder| folder == FULL) {
            state.leftovers = Leftovers { parts: Vec::new(), listing: Some(request.clone()) };
        } else {
            state.leftovers.parts.push(name.to_owned());
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, JobState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialEq for BackupJob {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Downloads one object at a time, so that a copy needs little memory.
struct JobStore(Repository, BackupJob);

impl ObjectStore for JobStore {
    fn execute(&self, request: Request) -> StoreResult {
        let Self(Repository(store), job) = self;
        if let Request::Put(name, _) = &request {
            job.begin_put(name, &request)?;
        }
        let response = store.execute_with_progress(request, &|| job.advance());
        if let Err(error) = &response {
            job.lock().has_failed |=
                error.is_from_store() || matches!(error, BackupError::NoFolder(_));
        }
        job.advance();
        response
    }
}
