//! Finds the jobs that wait for the operator.

use std::time::SystemTime;

use quorate_client::Client;
use quorate_proto::inspect::job::Step;
use quorate_proto::inspect::{Job, JobsRequest};
use quorate_proto::time::unix_ms;
use quorate_store::job::TTL_MS;

use super::checks::{Finding, finding};
use crate::commands::job::{next_step, summary};

/// Returns no findings if the jobs are unavailable: the check of the tenants reports that.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let response = client.read(JobsRequest::default()).await;
    let (jobs, now_ms) = (response.unwrap_or_default().jobs, unix_ms(SystemTime::now()));
    jobs.iter().filter_map(|job| problem(job, now_ms)).collect()
}

fn problem(job: &Job, now_ms: u64) -> Option<Finding> {
    // A worker leaves the other steps within moments.
    if job.step() == Step::Copying && now_ms.saturating_sub(job.updated_at) < TTL_MS {
        return None;
    }
    Some(finding("jobs", summary(job), next_step(job)?))
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::job::Kind;

    use super::*;

    #[test]
    fn a_copy_is_reported_only_if_it_has_neither_a_worker_nor_a_deadline() {
        let mut job = Job::default();
        assert!(problem(&job, TTL_MS).is_none(), "a restore expires");
        job.set_kind(Kind::MoveIn);
        assert!(problem(&job, TTL_MS - 1).is_none());
        assert!(problem(&job, TTL_MS).is_some());
    }
}
