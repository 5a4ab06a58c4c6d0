//! The worker of `quoratectl tenant restore` and `clone`.
//!
//! It starts a job, copies a snapshot into the job's store, compares both, and commits. If it dies,
//! the cluster rolls the job back at its deadline.
//!
//! RESTORE-1: the result is the job's outcome in the cluster, also after a lost response: the
//!     tenant has the complete snapshot, or is unchanged. Otherwise the error says it is unknown.
//!
//! Source: docs/decisions/023-jobs.md.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_proto::etcdserverpb::{HashKvRequest, RangeRequest};
use quorate_proto::inspect::change_job_request::Action;
use quorate_proto::inspect::job::{Kind, Outcome};
use quorate_proto::inspect::{ChangeJobRequest, Tenant};
use quorate_store::Revision;

use crate::env::{Env, race};
use crate::host::{Cluster, Host, Snapshot};
use crate::jobs::{Jobs, request};
use crate::limits::CopyLimits;
use crate::release::RELEASE_TIMEOUT;
use crate::stop::Stop;
use crate::target::Target;
use crate::{compare, copy, users};

/// Time without progress after which a restore fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The id of the source in the state of the mirror.
const SOURCE: u64 = u64::from_be_bytes(*b"snapshot");

/// The tenant that gets the data of a snapshot.
#[derive(Clone, Debug)]
pub struct Destination {
    /// [`Kind::Restore`] or [`Kind::Clone`].
    pub kind: Kind,
    /// Its id, name and instance. If the instance is 0, it is created with these settings.
    pub tenant: Tenant,
    /// If not 0, it skips this many revisions, and all earlier ones are compacted.
    pub bump_revision: u64,
    /// Whether a snapshot without keys is an error.
    pub requires_keys: bool,
    /// What `quoratectl job list` shows as the worker. It must not contain credentials.
    pub command: String,
}

/// Why a restore or clone has failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// See [`Destination::requires_keys`].
    #[error("the data to restore has no keys. Nothing was changed")]
    NoKeys,
    /// The job was not committed, and never will be.
    #[error("{0}. Nothing was changed")]
    RolledBack(String),
    /// The commit was sent, and its outcome could not be read.
    #[error("{reason}. It may still have succeeded: see `quoratectl job wait {job:016x}`")]
    Unknown {
        /// The id of the job.
        job: u64,
        /// The first error.
        reason: String,
    },
}

/// Fills a tenant of `cluster` from a snapshot, and returns the snapshot's revision. Dropping the
/// future is like killing the process.
///
/// # Errors
/// [`RestoreError`], also if `shutdown` resolves.
pub async fn restore(
    host: Rc<dyn Host>,
    limits: CopyLimits,
    cluster: &dyn Cluster,
    snapshot: &Snapshot,
    destination: &Destination,
    shutdown: impl Future<Output = ()>,
) -> Result<i64, RestoreError> {
    let env = &Env::new(host, limits.for_tenant());
    let jobs = Jobs::of(cluster, env).map_err(|stop| RestoreError::RolledBack(stop.into_text()))?;
    // The snapshot's revision, once the commit was sent.
    let (id, committed) = (env.new_job_id(), Cell::new(None));
    let work = async {
        let (tenant, command) = (&destination.tenant, &destination.command);
        let start = async || jobs.start(id, destination.kind, tenant, command).await;
        let job = env.retry_step(start).await?;
        let mut target = Target::new(jobs.store(id)?, env);
        target.waits_for_space = false;
        let revision = jobs.renew_during(&job, fill(&target, snapshot)).await?;
        let check = env.retry_step(async || has_keys(&target).await);
        if destination.requires_keys && !jobs.renew_during(&job, check).await? {
            return Ok(None);
        }
        let commit = ChangeJobRequest {
            revision: target.revision(),
            bump_revision: destination.bump_revision,
            ..request(Action::Commit, id)
        };
        committed.set(Some(revision));
        env.retry_step(async || jobs.change(commit.clone()).await).await?;
        Ok(Some(revision))
    };
    let interrupted = shutdown.map(|()| "the command was interrupted".to_owned());
    let stopped = race(interrupted, env.watchdog.stalled("the copy", STALL_TIMEOUT));
    let error = match race(work, stopped.map(|reason| Err(Stop::Fail(reason)))).await {
        Ok(Some(revision)) => return Ok(revision),
        Ok(None) => None,
        Err(stop) => Some(stop.into_text()),
    };
    // The current member may be the one that does not respond.
    jobs.disconnect();
    let cancel = env.retry_step(async || jobs.end(Action::Cancel, id).await);
    let job = env.timeout(RELEASE_TIMEOUT, cancel).await;
    let outcome = job.and_then(|job| Some(job.ok()??.outcome()));
    // RESTORE-1
    match (error, committed.get(), outcome) {
        (None, ..) => Err(RestoreError::NoKeys),
        (Some(_), Some(revision), Some(Outcome::Done)) => Ok(revision),
        (Some(reason), Some(_), None) => Err(RestoreError::Unknown { job: id, reason }),
        (Some(reason), ..) => Err(RestoreError::RolledBack(reason)),
    }
}

/// Copies the snapshot, and returns its revision.
async fn fill(target: &Target, snapshot: &Snapshot) -> Result<i64, Stop> {
    let copy = async || copy_and_compare(target, snapshot).await;
    let revision = target.retry_step(copy).await?;
    let copy = async || target.copy_v2_nodes(snapshot).await;
    target.retry_step(copy).await?;
    Ok(revision)
}

async fn copy_and_compare(target: &Target, snapshot: &Snapshot) -> Result<i64, Stop> {
    // The last revision is not known yet.
    target.begin(SOURCE, Revision::MAX_ASSIGNED.to_wire()).await?;
    users::copy(&snapshot.auth, target).await?;
    target.compacted.set(snapshot.compacted);
    copy::write(snapshot, target, snapshot, snapshot.revision, true).await?;
    target.set_leases(snapshot.leases.clone()).await?;
    let (env, revision) = (&target.env, target.revision());
    target.begin(SOURCE, revision).await?;
    env.set_progress("comparing", 0, 0);
    // A different checksum proves nothing: see `compare`.
    if let Some(checksum) = snapshot.checksum {
        let hash = target.client.request(HashKvRequest { revision: 0 }, true).await?;
        if (hash.hash_revision, hash.hash) == (revision, checksum) {
            return Ok(revision);
        }
    }
    let copy = target.client.snapshot(&|| env.watchdog.step()).await?;
    if !compare::are_equal(env, snapshot, &copy, revision).await? {
        return Err(Stop::fail("the copy differs from the snapshot"));
    }
    Ok(revision)
}

async fn has_keys(target: &Target) -> Result<bool, Stop> {
    let request =
        RangeRequest { range_end: "\0".into(), count_only: true, ..RangeRequest::of("\0") };
    Ok(target.client.request(request, true).await?.count > 0)
}
