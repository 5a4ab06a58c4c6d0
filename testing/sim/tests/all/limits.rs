//! Clusters with faults, whose clients fill the quota and the disks, and take snapshots.

use quorate_sim::{ClusterStats, KINDS, Trace, limits};

/// ADMISSION-1, ADMISSION-4, ADMISSION-5, SLICE-1
#[test]
fn reads_and_snapshots_equal_the_model_while_space_runs_out() {
    let runs: Vec<_> = (0..2 * KINDS).map(|seed| limits(seed, &[], Trace::Silent)).collect();
    let check = |event: &str, count: fn(&ClusterStats) -> u64| {
        assert!(runs.iter().any(|run| count(run) > 0), "no run has {event}");
    };
    check("paused commands", |run| run.paused_reads);
    check("outdated snapshots", |run| run.outdated_snapshots);
    check("full histories", |run| run.automatic_compactions);
    check("a full quota", |run| run.over_quota);
    check("a full disk", |run| run.refused_for_disk);
    check("installed states", |run| run.installed);
    // Only one kind of seeds plants a divergence, and later writes often hide it.
    let mut later = (2..20).map(|nth| limits(nth * KINDS + 5, &[], Trace::Silent));
    let has_diverged = |run: &ClusterStats| run.diverged > 0;
    assert!(runs.iter().any(has_diverged) || later.any(|run| has_diverged(&run)));
}
