//! What `quorate migrate` has left unfinished.

use quorate_proto::inspect::{Finding, Severity};
use quorate_store::Revision;
use quorate_store::mirror::Mirror;

use crate::cluster::{Cluster, PausedLeases};
use crate::finding::Check;

const PAUSED_ADVICE: &str = "their holders may still be renewing them in etcd: once all clients \
    have switched, run `quorate migrate --confirm-switch`";

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let Some(store) = cluster.store else {
        return Vec::new();
    };
    if let Some(mirror) = &store.mirror {
        return vec![rejects_writes(mirror, store.revision)];
    }
    let mut findings = Vec::new();
    if store.paused_leases.count > 0 {
        findings.push(paused_leases(&store.paused_leases));
    }
    if store.paused_ttls > 0 {
        let count = store.paused_ttls;
        let problem = format!("{count} v2 TTLs from etcd are paused and will not expire");
        findings.push(Check::Migration.warning(problem, PAUSED_ADVICE));
    }
    findings
}

fn rejects_writes(mirror: &Mirror, revision: Revision) -> Finding {
    if mirror.is_frozen {
        let problem = "this cluster is rejecting writes because it is being migrated back to etcd";
        let action = "to finish, run your migrate command with --back and --cut-over; after \
                      --abort, stop this cluster";
        return Check::Migration.finding(Severity::Outage, problem, action);
    }
    if revision < mirror.complete_at {
        let problem = format!(
            "this migration target is incomplete, and rejects requests: revision {} of {}",
            revision.get(),
            mirror.complete_at.get()
        );
        let action = "run your migrate command until it is complete; clients must keep using etcd until then";
        return Check::Migration.finding(Severity::Outage, problem, action);
    }
    let problem = "this cluster is rejecting writes because it is the target of a migration";
    let action = "clients must keep using etcd until you run your migrate command with --cut-over";
    Check::Migration.finding(Severity::Outage, problem, action)
}

fn paused_leases(leases: &PausedLeases) -> Finding {
    let count = leases.count;
    let mut ids: Vec<_> = leases.first_ids.iter().map(|id| format!("{id:016x}")).collect();
    if count > ids.len() {
        ids.push(format!("and {} more", count - ids.len()));
    }
    let ids = ids.join(", ");
    let problem = format!("{count} leases from etcd are paused and will not expire: {ids}");
    Check::Migration.warning(problem, PAUSED_ADVICE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_thousand_paused_leases_are_counted_but_not_all_listed() {
        let leases = PausedLeases::of(1..=2_000);
        let problem = paused_leases(&leases).problem;
        assert!(problem.starts_with("2000 leases "), "{problem}");
        assert!(problem.ends_with("0014, and 1980 more"), "{problem}");
    }
}
