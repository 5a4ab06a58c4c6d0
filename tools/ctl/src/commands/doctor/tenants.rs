//! Finds tenants that are stopped, nearly full, or left over.

use quorate_client::cli::failure::Failure;
use quorate_client::{Client, Reason};
use quorate_proto::inspect::job::{Kind, Outcome};
use quorate_proto::inspect::tenant::Status;
use quorate_proto::inspect::{Job, JobsRequest, Tenant, TenantsRequest};
use quorate_store::job::JobId;
use quorate_store::tenant::Limit;

use super::checks::{Finding, MIN_FREE_QUOTA, finding};

/// Finds nothing in an etcd, or if the client is not the operator.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let read = async {
        let tenants = client.read(TenantsRequest::default()).await?.tenants;
        let mut jobs = Vec::new();
        if tenants.iter().any(|tenant| tenant.is_suspended) {
            jobs = client.read(JobsRequest::default()).await?.jobs;
        }
        Ok::<_, quorate_client::Error>((tenants, jobs))
    };
    let (tenants, jobs) = match read.await {
        Ok(state) => state,
        Err(error) if error.is_temporary() || error.reason() == Some(Reason::InvalidToken) => {
            let problem = format!("cannot check tenants: {}", Failure::from(error).text);
            let action = "fix the other problems or raise --command-timeout, then try again";
            return vec![finding("tenants", problem, action)];
        }
        Err(_) => return Vec::new(),
    };
    tenants
        .iter()
        .filter_map(|tenant| {
            let (problem, action) = problem(tenant, &jobs)?;
            let problem = format!("{} {problem}", tenant.name);
            Some(finding("tenants", problem, action))
        })
        .collect()
}

/// The most urgent problem of a tenant, and what to do about it.
fn problem(tenant: &Tenant, jobs: &[Job]) -> Option<(String, String)> {
    let name = &tenant.name;
    let (problem, action) = match tenant.status() {
        Status::Moved => (
            "has moved to another cluster but is still using space here",
            format!(
                "once it is live there, run `quoratectl tenant delete {name}`. If that cluster is \
                 lost, the tenant is offline: rescue its data with `quoratectl tenant clone {name} \
                 NEW`"
            ),
        ),
        _ if tenant.is_mirror => (
            "is an unfinished migration target, or was migrated back to etcd",
            format!("finish `quorate migrate`, or run `quoratectl tenant delete {name}`"),
        ),
        _ if tenant.is_suspended => {
            ("is suspended, so its clients are rejected", resume(tenant, jobs))
        }
        _ if tenant.is_corrupt => (
            "has a CORRUPT alarm raised by one of its clients, so writes are rejected",
            format!(
                "unless `quorate migrate` has copied it elsewhere, run `quoratectl --tenant {name} \
                 alarm disarm`"
            ),
        ),
        _ if tenant.is_full => (
            "has a NOSPACE alarm, so writes that need space are rejected",
            raise(name, Limit::QuotaBytes),
        ),
        Status::Active | Status::Suspended | Status::Unchanged => return nearly_full(tenant),
    };
    Some((problem.to_owned(), action))
}

/// A restore or recovery suspends a held tenant, because it may have lost the commit of the move.
fn resume(tenant: &Tenant, jobs: &[Job]) -> String {
    let name = &tenant.name;
    let resume = format!("run `quoratectl tenant set {name} --suspended=false`");
    let is_move = |job: &&Job| job.kind() == Kind::MoveOut && job.tenant_id == tenant.id;
    let last_move = jobs.iter().rfind(is_move);
    match last_move.filter(|job| job.outcome() != Outcome::Done) {
        Some(job) => format!(
            "first check the other cluster in job {}: a restore or a rescue may have lost the \
             move's commit. If the tenant is there, never resume it here. If \
             not, {resume}",
            JobId(job.id)
        ),
        None => resume,
    }
}

fn nearly_full(tenant: &Tenant) -> Option<(String, String)> {
    let usage = [
        (Limit::QuotaBytes, tenant.bytes),
        (Limit::Keys, tenant.keys),
        (Limit::Leases, tenant.leases),
        (Limit::MemoryBytes, tenant.load.unwrap_or_default().state_memory_bytes),
    ];
    usage.into_iter().find_map(|(limit, used)| {
        let max = tenant.limits.iter().find(|setting| setting.name == limit.name())?;
        let part = used as f64 / max.value as f64;
        let problem = format!("is using {:.0}% of its --{}", 100.0 * part, limit.name());
        (max.value > 0 && part > 1.0 - MIN_FREE_QUOTA)
            .then(|| (problem, raise(&tenant.name, limit)))
    })
}

fn raise(name: &str, limit: Limit) -> String {
    format!(
        "delete keys and compact, or raise the limit with `quoratectl tenant set {name} --{}`",
        limit.name()
    )
}
