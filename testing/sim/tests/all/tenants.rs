//! Clusters with tenants.

use quorate_sim::{ClusterStats, KINDS, Trace, backup_with_tenants, tenants};

/// TENANT-1, TENANT-2, TENANT-3, TENANT-4, PHASE-2, PHASE-3
#[test]
fn each_tenant_equals_a_model_that_sees_only_its_requests() {
    let runs: Vec<_> = (0..2 * KINDS).map(|seed| tenants(seed, &[], Trace::Silent)).collect();
    let check = |event: &str, count: fn(&ClusterStats) -> u64| {
        assert!(runs.iter().any(|run| count(run) > 0), "no run has {event}");
    };
    check("executed commands", |run| run.tenants.executed);
    check("commands for a closed store", |run| run.tenants.closed);
    check("exceeded limits", |run| run.tenants.exceeded);
    check("denied users", |run| run.tenants.denied);
    check("replaced stores", |run| run.tenants.replaced);
    check("expired jobs", |run| run.tenants.expired_jobs);
    check("a transfer of a copy", |run| run.tenants.loaded_filling);
    check("a transfer of a prepared copy", |run| run.tenants.loaded_prepared);
    check("a transfer of a held store", |run| run.tenants.loaded_held);
    check("moved tenants", |run| run.tenants.refused_after_move);
    check("a deletion in a transfer", |run| run.tenants.deleted_in_transfer);
    check("paused commands", |run| run.tenants.paused_reads);
    check("outdated snapshots", |run| run.tenants.outdated_snapshots);
    check("full histories", |run| run.tenants.automatic_compactions);
    check("full quotas", |run| run.tenants.over_quota);
    check("a full cluster", |run| run.tenants.stopped_by_cluster);
    check("installed states", |run| run.installed);
    // Only one kind of seeds plants a divergence, and later writes often hide it.
    let mut later = (2..20).map(|nth| tenants(nth * KINDS + 5, &[], Trace::Silent));
    let has_diverged = |run: &ClusterStats| run.diverged > 0;
    assert!(runs.iter().any(has_diverged) || later.any(|run| has_diverged(&run)));
}

/// TENANT-1, BACKUP-8
#[test]
fn restored_backups_have_each_tenant_as_it_was() {
    let runs: Vec<_> = (0..12).map(|seed| backup_with_tenants(seed, Trace::Silent)).collect();
    let restored: u64 = runs.iter().map(|run| run.restored_tenants).sum();
    assert!(restored > 100, "only {restored} tenants were restored");
    assert!(runs.iter().any(|run| run.restored_filling > 0));
    assert!(runs.iter().any(|run| run.restored_prepared > 0));
    assert!(runs.iter().any(|run| run.restored_held > 0));
    let skipped: u64 = runs.iter().map(|run| run.skipped_stores).sum();
    assert!(skipped > 0, "SELECTION-1: no store was left out");
}
