//! The restores, clones and moves of tenants. Source: docs/decisions/023-jobs.md.

use std::num::ParseIntError;
use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_proto::inspect::change_job_request::Action;
use quorate_proto::inspect::job::{Kind, Outcome, Step};
use quorate_proto::inspect::{self, ChangeJobRequest, JobsRequest};
use quorate_proto::time::rfc3339;
use quorate_store::job::{JobId, Refusal};

use crate::context::Context;
use crate::print::Row;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Manage tenant restore, clone and move jobs (preview).
#[derive(clap::Subcommand)]
pub(crate) enum JobCommand {
    /// List jobs with their progress and remaining steps, oldest first.
    List,
    /// Wait for a job, showing its progress. Exits non-zero if the job does not succeed.
    Wait {
        #[arg(value_parser = parse_id)]
        id: u64,
    },
    /// Roll back a job: delete its copy, or resume the tenant it paused.
    Cancel {
        #[arg(value_parser = parse_id)]
        id: u64,
        /// When canceling a move, delete the copy even if it is already prepared.
        ///
        /// If the old cluster has committed the move, neither cluster will serve the tenant.
        #[arg(long)]
        force: bool,
    },
    /// Finish a move after the other cluster has been permanently lost.
    ///
    /// On the new cluster, this starts serving the prepared copy. On the old cluster, it gives up
    /// on reporting the move's outcome to the new cluster.
    Finish {
        #[arg(value_parser = parse_id)]
        id: u64,
        /// Confirm the other cluster will never run again (risk of split brain).
        #[arg(long, required = true)]
        force: bool,
    },
}

fn parse_id(text: &str) -> Result<u64, ParseIntError> {
    u64::from_str_radix(text, 16)
}

impl JobCommand {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::List => list(context).await,
            Self::Wait { id } => wait(context, find(context, id).await?).await,
            Self::Cancel { id, force } => {
                let job = find(context, id).await?;
                if job.step() == Step::Prepared && !force {
                    return Err(Failure::error(describe(&job)));
                } else if job.step() == Step::Prepared {
                    context.client.read(request(Action::Abort, id)).await?;
                }
                change(context, request(Action::Cancel, id)).await
            }
            Self::Finish { id, force: _ } => {
                let action = match find(context, id).await?.kind() {
                    Kind::MoveIn => Action::Serve,
                    Kind::MoveOut => Action::Acknowledge,
                    Kind::Restore | Kind::Clone => {
                        return Err(Failure::error(format!(
                            "job {} is not a move: wait for it, or cancel it",
                            JobId(id)
                        )));
                    }
                };
                change(context, request(action, id)).await
            }
        }
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    let tenant = context.client.settings().tenant.clone().unwrap_or_default();
    let response = context.inspect(JobsRequest { id: 0, tenant }).await?;
    context.print.columns(&response, &response.jobs, row)?;
    for job in response.jobs.iter().filter(|job| next_step(job).is_some()) {
        note!("{}", describe(job));
    }
    Ok(())
}

async fn wait(context: &Context, mut job: inspect::Job) -> Result<(), Failure> {
    let mut last_line = String::new();
    while is_pending(&job) {
        let line = describe(&job);
        if line != last_line {
            note!("{line}");
            last_line = line;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match context.client.read(by_id(job.id)).await {
            Ok(mut response) => job = response.jobs.pop().ok_or_else(|| not_found(job.id))?,
            // The job outlives an election.
            Err(error) if error.is_temporary() => note!("{}", Failure::from(error).text),
            Err(error) => return Err(error.into()),
        }
    }
    if job.outcome() != Outcome::Done {
        return Err(Failure::error(describe(&job)));
    }
    context.print.response(&job, |out| out.line(describe(&job)))
}

/// A committed move has succeeded only once the new cluster serves the tenant.
fn is_pending(job: &inspect::Job) -> bool {
    match job.step() {
        Step::Copying | Step::Prepared | Step::Holding => true,
        Step::Delivering => job.outcome() == Outcome::Done,
        Step::Aborted | Step::Finished => false,
    }
}

/// Each action is safe to repeat.
async fn change(context: &Context, request: ChangeJobRequest) -> Result<(), Failure> {
    let response = context.inspect(request).await?;
    let text = describe(&response.job.clone().unwrap_or_default());
    context.print.response(&response, |out| out.line(text))
}

fn request(action: Action, id: u64) -> ChangeJobRequest {
    ChangeJobRequest { action: action.into(), id, ..ChangeJobRequest::default() }
}

fn by_id(id: u64) -> JobsRequest {
    JobsRequest { id, tenant: String::new() }
}

async fn find(context: &Context, id: u64) -> Result<inspect::Job, Failure> {
    let jobs = context.inspect(by_id(id)).await?.jobs;
    // The id 0 lists all jobs.
    let job = jobs.into_iter().find(|job| job.id == id);
    job.ok_or_else(|| not_found(id))
}

fn not_found(id: u64) -> Failure {
    Failure::error(Refusal::NotFound(JobId(id)).to_string())
}

fn kind(job: &inspect::Job) -> &'static str {
    match job.kind() {
        Kind::Restore => "restore",
        Kind::Clone => "clone",
        Kind::MoveIn => "move-in",
        Kind::MoveOut => "move-out",
    }
}

fn status(job: &inspect::Job) -> String {
    let outcome = job.outcome().as_str_name().to_lowercase();
    match job.step() {
        Step::Finished => outcome,
        Step::Delivering => format!("{outcome}, undelivered"),
        Step::Copying | Step::Prepared | Step::Aborted | Step::Holding => {
            job.step().as_str_name().to_lowercase()
        }
    }
}

/// Empty unless a worker reports it.
fn progress(job: &inspect::Job) -> String {
    let is_working = matches!(job.step(), Step::Copying | Step::Holding);
    let Some(progress) = job.progress.as_ref().filter(|_| is_working) else {
        return String::new();
    };
    match (&progress.activity, progress.done, progress.total) {
        (activity, 0, 0) => activity.clone(),
        (activity, done, 0) => format!("{activity} {done}"),
        (activity, done, total) => format!("{activity} {done} of {total}"),
    }
}

fn row(job: &inspect::Job) -> Row {
    vec![
        ("ID", JobId(job.id).to_string()),
        ("KIND", kind(job).to_owned()),
        ("TENANT", job.tenant.clone()),
        ("STATUS", status(job)),
        ("UPDATED", rfc3339(job.updated_at)),
        ("PROGRESS", progress(job)),
    ]
}

/// Names a job and its status.
pub(super) fn summary(job: &inspect::Job) -> String {
    let (id, kind, status) = (JobId(job.id), kind(job), status(job));
    format!("job {id} ({kind} of tenant {}): {status}", job.tenant)
}

fn describe(job: &inspect::Job) -> String {
    let (mut text, progress) = (summary(job), progress(job));
    if !progress.is_empty() {
        text += &format!(" ({progress})");
    }
    if let Some(step) = next_step(job) {
        text += &format!(". If its command is no longer running, {step}");
    }
    text
}

/// What the operator has to do if the job has no worker; `None` if it ends by itself.
pub(super) fn next_step(job: &inspect::Job) -> Option<String> {
    let (id, command) = (JobId(job.id), &job.command);
    match job.step() {
        Step::Copying | Step::Aborted if job.kind() == Kind::MoveIn => Some(format!(
            "continue with `{command}`. If the old cluster still has the tenant, you can delete \
             the copy with `quoratectl job cancel {id}`"
        )),
        Step::Prepared => Some(format!(
            "fetch the outcome from the old cluster with `{command}`. If that cluster is \
             permanently lost, this may be the tenant's only copy: serve it with `quoratectl job \
             finish {id} --force`"
        )),
        Step::Delivering if job.outcome() == Outcome::Done => Some(format!(
            "deliver the outcome with `{command}`: until then, the tenant may be unavailable. If \
             the new cluster is permanently lost, the tenant is offline: rescue its data with \
             `quoratectl tenant clone {} NEW`, and then run `quoratectl job finish {id} --force`",
            job.tenant
        )),
        Step::Delivering => Some(format!(
            "deliver the outcome with `{command}`, which also retries the move, or with --abort \
             instead of --cut-over. If the new cluster is permanently lost, run `quoratectl job \
             finish {id} --force`"
        )),
        Step::Copying | Step::Aborted | Step::Holding | Step::Finished => None,
    }
}
