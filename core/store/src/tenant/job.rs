//! Jobs: restores, clones and moves of tenants.
//!
//! A *worker*, which is a command-line program, starts a job, fills its store with the commands of
//! a [`mirror`](crate::mirror), and commits it. The store decides whether it may, and rolls the job
//! back if the worker stops renewing it. Each [`Action`] can be repeated after a lost response.
//!
//! A move has a job with the same id in each of its two clusters:
//!
//! ```text
//!   target   Copying ──────────── Prepared ─────────────── Finished
//!   source             Holding ──────────── Delivering ─────────────  Finished
//!            Start     Start      Prepare   Commit         Serve      Acknowledge
//! ```
//!
//! PHASE-1: clients see either the previous store of a tenant, or the complete one of its job.
//! PHASE-2: only the job that is filling a store changes it. A prepared or held one never changes.
//! PHASE-3: a tenant has at most one running job, which reserves its name and id.
//! PHASE-4: a prepared copy ends only on a verdict. The source records one verdict for each job,
//!     and keeps it until its delivery is acknowledged.
//!
//! Source: docs/decisions/023-jobs.md.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

pub use super::identity::JobId;
use super::identity::{StoreId, Tenant};
use super::limits::Limit;
use crate::codec::{DecodeError, Encoding, Read, Wire, Write as _};
use crate::{ClusterTime, Revision, UnixMs, wire};

/// Time from the start or renewal of a job to its deadline, in milliseconds.
pub const TTL_MS: u64 = 15_000;
/// Maximum number of jobs that are not finished.
pub const MAX_JOBS: usize = 1_000;
/// Number of finished jobs that keep their outcome.
pub const MAX_FINISHED_JOBS: usize = 1_000;
/// Maximum length of [`Plan::command`] and of [`Progress::activity`], in bytes.
pub const MAX_TEXT_BYTES: usize = 1_024;
/// The copy for a new tenant has twice its quota, but at least this one. It decides commands, so it
/// must not follow a change of the default quota.
pub const MIN_COPY_QUOTA_BYTES: u64 = 4 << 30;

/// A restore, a clone, or one side of a move.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Job {
    /// Its id.
    pub id: JobId,
    /// What it does.
    pub plan: Plan,
    /// The store that it fills or holds, or did.
    pub store: StoreId,
    /// How far it is.
    pub step: JobStep,
    /// When it may expire; `None` for a move in, and once it has an outcome.
    pub deadline: Option<ClusterTime>,
    /// What its worker has last reported.
    pub progress: Progress,
    /// When it was started.
    pub started_at: UnixMs,
    /// When it was last changed or renewed.
    pub updated_at: UnixMs,
}

/// What a job does.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// Its kind.
    pub kind: Kind,
    /// The id and name of its tenant, and the settings if it creates the tenant. The instance is
    /// the one that it replaces or moves; 0 for a clone, and for a restore of a deleted tenant.
    pub tenant: Tenant,
    /// The worker's command line, without credentials, for the operator.
    pub command: String,
}

/// The kind of a job.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    /// Replaces the store of a tenant, or creates a deleted tenant again.
    Restore = 0,
    /// Creates a new tenant with data.
    Clone = 1,
    /// The target's side of a move.
    MoveIn = 2,
    /// The source's side of a move.
    MoveOut = 3,
}

/// How far a job is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum JobStep {
    /// Its store is being filled.
    Copying,
    /// A move in whose copy is complete, and waits for the verdict.
    Prepared,
    /// A move in whose cut-over has failed. Its copy waits for a new job to take it over.
    Aborted,
    /// A move out that holds its tenant.
    Holding,
    /// A move out with its verdict, which the target may not have yet.
    Delivering(Outcome),
    /// Nothing is left to do.
    Finished(Outcome),
}

/// How a job has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Outcome {
    /// It was committed.
    Done,
    /// It was rolled back on request.
    Cancelled,
    /// It was rolled back at its deadline.
    Expired,
    /// A later move in has taken over its copy.
    Superseded,
}

/// What a worker reports. Only the operator reads it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Progress {
    /// Such as "copying keys".
    pub activity: String,
    /// Units of the activity that are done.
    pub done: u64,
    /// All its units; 0 if unknown.
    pub total: u64,
}

/// A change of a job.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Action {
    /// Creates the job, and its store or hold. Does nothing if the job exists.
    Start(Box<Plan>),
    /// Extends the deadline.
    Renew(Progress),
    /// Freezes the complete copy of a move in.
    Prepare {
        /// The revision of the copy.
        revision: Revision,
        /// The held tenant, whose settings the copy gets.
        tenant: Box<Tenant>,
    },
    /// Completes a restore, a clone or a move out.
    Commit {
        /// The revision of the job's store.
        revision: Revision,
        /// Revisions that a restored store skips. If not 0, all earlier ones are compacted.
        bump_revision: u64,
    },
    /// Rolls the job back.
    Cancel,
    /// The same, if its deadline has passed. The leader proposes it.
    Expire,
    /// Tells a move in that the source has committed.
    Serve,
    /// Tells a move in that the source has rolled back.
    Abort,
    /// Tells a move out that the target has its verdict.
    Acknowledge,
}

impl Plan {
    /// Whether the job makes a tenant of its store, instead of changing an existing one.
    pub fn creates_tenant(&self) -> bool {
        match self.kind {
            Kind::Restore => self.tenant.instance == 0,
            Kind::Clone | Kind::MoveIn => true,
            Kind::MoveOut => false,
        }
    }
}

impl JobStep {
    /// All steps, in the order of their codes.
    const ALL: [Self; 11] = [
        Self::Copying,
        Self::Prepared,
        Self::Aborted,
        Self::Holding,
        Self::Delivering(Outcome::Done),
        Self::Delivering(Outcome::Cancelled),
        Self::Delivering(Outcome::Expired),
        Self::Finished(Outcome::Done),
        Self::Finished(Outcome::Cancelled),
        Self::Finished(Outcome::Expired),
        Self::Finished(Outcome::Superseded),
    ];

    /// `None` while the job is running.
    pub fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Copying | Self::Prepared | Self::Aborted | Self::Holding => None,
            Self::Delivering(outcome) | Self::Finished(outcome) => Some(outcome),
        }
    }
}

impl Job {
    /// Whether it still fills or holds its store.
    pub fn is_running(&self) -> bool {
        self.step.outcome().is_none()
    }
}

wire! {
    struct Job { id, plan, store, step, deadline as ZeroIfNone, progress, started_at, updated_at }
}
wire! { struct Plan { kind, tenant, command } }
wire! { enum Kind as u8 { Restore, Clone, MoveIn, MoveOut } else "kind of a job" }
wire! { struct Progress { activity, done, total } }

wire! {
    enum Action {
        1 => Start(plan),
        2 => Renew(progress),
        3 => Prepare { revision, tenant },
        4 => Commit { revision, bump_revision },
        5 => Cancel,
        6 => Expire,
        7 => Serve,
        8 => Abort,
        9 => Acknowledge,
    } else "action of a job"
}

impl Wire for JobStep {
    fn encode(&self, out: &mut Vec<u8>) {
        let code = Self::ALL.iter().position(|step| step == self);
        out.u8(code.expect("no move out is superseded") as u8);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Self::ALL.get(usize::from(read.u8()?)).copied().ok_or(DecodeError::Bad("step"))
    }
}

/// Encodes the lack of a deadline as time 0.
struct ZeroIfNone;

impl Encoding<Option<ClusterTime>> for ZeroIfNone {
    fn encode(deadline: &Option<ClusterTime>, out: &mut Vec<u8>) {
        out.u64(deadline.map_or(0, |deadline| deadline.0));
    }

    fn decode(read: &mut Read) -> Result<Option<ClusterTime>, DecodeError> {
        Ok(Some(ClusterTime(read.u64()?)).filter(|deadline| deadline.0 > 0))
    }
}

impl fmt::Display for JobStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copying => f.write_str("is copying"),
            Self::Prepared => f.write_str("is prepared and waiting for the source's decision"),
            Self::Aborted => f.write_str("was aborted"),
            Self::Holding => f.write_str("has paused its tenant"),
            Self::Delivering(outcome) | Self::Finished(outcome) => outcome.fmt(f),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "is done",
            Self::Cancelled => "was cancelled",
            Self::Expired => "has expired",
            Self::Superseded => "was taken over by a later command",
        })
    }
}

/// Why an action, or another command that concerns a job, is refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// No job has this id.
    #[error("job {0} not found: list the jobs with `quoratectl job list`")]
    NotFound(JobId),
    /// The job has an outcome that contradicts the action.
    #[error("job {0} {1}")]
    Ended(JobId, Outcome),
    /// The job is running, but its kind or step does not allow the action.
    #[error("job {0} {1}, so this request is not allowed: see `quoratectl job list`")]
    WrongStep(JobId, JobStep),
    /// The job of the command does not fill its store (PHASE-2).
    #[error("job {0} is not currently allowed to change this store: see `quoratectl job list`")]
    Fenced(JobId),
    /// The tenant with this name has another job (PHASE-3).
    #[error(
        "tenant {0} is busy with job {1}: wait for it with `quoratectl job wait {1}`, or cancel it \
         with `quoratectl job cancel {1}`"
    )]
    Busy(String, JobId),
    /// The tenant with this name does not have the instance of the plan.
    #[error(
        "tenant {0} was restored, or deleted and recreated, since this command started: check it \
         with `quoratectl tenant show {0}`"
    )]
    OtherInstance(String),
    /// The tenant is the target of a migration from etcd, or has returned there.
    #[error(
        "the tenant is being copied from etcd, or its clients have moved back to etcd: finish that \
         migration first, or delete the tenant"
    )]
    IsMirror,
    /// The store lacks keys, or does not have the revision of the action.
    #[error("the copy for job {0} is incomplete or has changed since it was compared")]
    Unverified(JobId),
    /// The copy has no keys, and would replace this many.
    #[error(
        "the restored state has no keys, but the tenant has {0}. Was the snapshot saved without \
         --tenant? To restore it anyway, delete those keys first"
    )]
    Empty(u64),
    /// The copy needs this value of a limit.
    #[error("the data exceeds a tenant limit: raise --{} to {} or more", .0.name(), .1)]
    Exceeds(Limit, u64),
    /// The cluster has [`MAX_JOBS`].
    #[error(
        "the cluster has {MAX_JOBS} unfinished jobs: finish some first (see `quoratectl job list`)"
    )]
    TooMany,
    /// This field is out of range.
    #[error("the job's {0} is invalid")]
    Invalid(&'static str),
}
