//! Finds what `quorate migrate` has left unfinished.

use quorate_client::Client;
use quorate_proto::mirrorpb::{StatusRequest, StatusResponse};
use tokio::time::timeout;

use super::checks::{Finding, finding};

/// Number of lease ids in a finding.
const MAX_IDS: usize = 20;

/// Returns no findings if the status is unavailable: other checks report the causes of that.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let request = client.read(StatusRequest { with_leases: true });
    match timeout(client.settings().dial_timeout, request).await {
        Ok(Ok(status)) => findings(&status),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn findings(status: &StatusResponse) -> Vec<Finding> {
    let finding = |problem: String, action: &str| finding("migration", problem, action);
    if status.is_frozen {
        let problem = "this cluster is rejecting writes because it is being migrated back to etcd";
        let action = "finish the migration with `quorate migrate --back --cut-over`; after \
                      --abort, stop this cluster";
        return vec![finding(problem.to_owned(), action)];
    }
    if status.is_mirror {
        let copied = status.header.unwrap_or_default().revision;
        let needed = status.complete_at;
        let problem = format!("this migration target is incomplete: revision {copied} of {needed}");
        let action =
            "run `quorate migrate` until it is complete; clients must keep using etcd until then";
        return (copied < needed).then(|| finding(problem, action)).into_iter().collect::<Vec<_>>();
    }
    let action = "their holders may still be renewing them in etcd: once all clients have \
                  switched, run `quorate migrate --to URLS --confirm-switch`";
    let leases = status.paused_leases.len();
    let ttls = status.paused_ttls;
    let ids = status.paused_leases.iter().take(MAX_IDS).map(|id| format!("{id:016x}"));
    let more = (leases > MAX_IDS).then(|| format!("and {} more", leases - MAX_IDS));
    let ids = ids.chain(more).collect::<Vec<_>>().join(", ");
    let problems = [
        (leases > 0)
            .then(|| format!("{leases} leases from etcd are paused and will not expire: {ids}")),
        (ttls > 0).then(|| format!("{ttls} v2 TTLs from etcd are paused and will not expire")),
    ];
    problems.into_iter().flatten().map(|problem| finding(problem, action)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_thousand_paused_leases_are_counted_but_not_all_listed() {
        let status =
            StatusResponse { paused_leases: (1..=2_000).collect(), ..StatusResponse::default() };
        let problem = &findings(&status)[0].problem;
        assert!(problem.starts_with("2000 leases "), "{problem}");
        assert!(problem.ends_with("0014, and 1980 more"), "{problem}");
    }
}
