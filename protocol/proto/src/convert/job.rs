//! Conversions for the calls about jobs, which the server and the simulator share.

use quorate_store::job::{Action, Job, JobId, JobStep, Kind, Outcome, Plan, Progress, Refusal};
use quorate_store::tenant::Change;
use quorate_store::{ReplicatedState, Revision};

use super::tenant::settings;
use crate::inspect::change_job_request::Action as WireAction;
use crate::inspect::{self, ChangeJobRequest, JobProgress, JobsRequest, job};

/// The jobs that a request asks for, the oldest first.
pub fn list(state: &ReplicatedState, request: &JobsRequest) -> Vec<inspect::Job> {
    let is_requested = |job: &&Job| {
        [0, job.id.0].contains(&request.id)
            && ["", &job.plan.tenant.name].contains(&request.tenant.as_str())
    };
    let mut jobs: Vec<_> = state.jobs().filter(is_requested).map(describe).collect();
    jobs.sort_by_key(|job| job.started_at);
    jobs
}

/// A job as a message.
pub fn describe(job: &Job) -> inspect::Job {
    let kind = match job.plan.kind {
        Kind::Restore => job::Kind::Restore,
        Kind::Clone => job::Kind::Clone,
        Kind::MoveIn => job::Kind::MoveIn,
        Kind::MoveOut => job::Kind::MoveOut,
    };
    let step = match job.step {
        JobStep::Copying => job::Step::Copying,
        JobStep::Prepared => job::Step::Prepared,
        JobStep::Aborted => job::Step::Aborted,
        JobStep::Holding => job::Step::Holding,
        JobStep::Delivering(_) => job::Step::Delivering,
        JobStep::Finished(_) => job::Step::Finished,
    };
    let outcome = match job.step.outcome() {
        None => job::Outcome::Running,
        Some(Outcome::Done) => job::Outcome::Done,
        Some(Outcome::Cancelled) => job::Outcome::Cancelled,
        Some(Outcome::Expired) => job::Outcome::Expired,
        Some(Outcome::Superseded) => job::Outcome::Superseded,
    };
    inspect::Job {
        id: job.id.0,
        kind: kind.into(),
        tenant: job.plan.tenant.name.clone(),
        tenant_id: job.plan.tenant.id,
        instance: job.plan.tenant.instance,
        step: step.into(),
        outcome: outcome.into(),
        progress: Some(JobProgress {
            activity: job.progress.activity.clone(),
            done: job.progress.done,
            total: job.progress.total,
        }),
        command: job.plan.command.clone(),
        started_at: job.started_at.0,
        updated_at: job.updated_at.0,
    }
}

/// The change that a request asks for.
///
/// # Errors
/// [`quorate_store::Refusal`] if the request is invalid.
pub fn change(request: ChangeJobRequest) -> Result<Change, quorate_store::Refusal> {
    let revision = Revision::from_wire(request.revision).ok_or(Refusal::Invalid("revision"));
    let tenant = request.tenant.ok_or(Refusal::Invalid("tenant"));
    let action = WireAction::try_from(request.action).or(Err(Refusal::Invalid("action")))?;
    let action = match action {
        WireAction::Start => Action::Start(Box::new(Plan {
            kind: kind(request.kind)?,
            tenant: settings(tenant?)?,
            command: request.command,
        })),
        WireAction::Renew => {
            let progress = request.progress.unwrap_or_default();
            Action::Renew(Progress {
                activity: progress.activity,
                done: progress.done,
                total: progress.total,
            })
        }
        WireAction::Prepare => {
            Action::Prepare { revision: revision?, tenant: Box::new(settings(tenant?)?) }
        }
        WireAction::Commit => {
            Action::Commit { revision: revision?, bump_revision: request.bump_revision }
        }
        WireAction::Cancel => Action::Cancel,
        WireAction::Serve => Action::Serve,
        WireAction::Abort => Action::Abort,
        WireAction::Acknowledge => Action::Acknowledge,
    };
    let id = JobId(request.id);
    Ok(Change::Job { id, action })
}

fn kind(wire: i32) -> Result<Kind, Refusal> {
    Ok(match job::Kind::try_from(wire).or(Err(Refusal::Invalid("kind")))? {
        job::Kind::Restore => Kind::Restore,
        job::Kind::Clone => Kind::Clone,
        job::Kind::MoveIn => Kind::MoveIn,
        job::Kind::MoveOut => Kind::MoveOut,
    })
}
