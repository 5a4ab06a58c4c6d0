//! Backups against a simulated object store.

use quorate_sim::{
    BackupStats, OutageEnd, Trace, backup, backup_on_raft, backup_outage, backup_with_new_leader,
};

/// BACKUP-4, BACKUP-5, BACKUP-6, BACKUP-7, BACKUP-8, BACKUP-9, BACKUP-10, BACKUP-11
#[test]
fn every_promised_moment_is_restored_despite_faults() {
    let mut runs: Vec<_> = (0..80).map(|seed| backup(seed, Trace::Silent)).collect();
    // Few runs have a restore that is refused.
    for seed in 80..400 {
        if runs.iter().any(|run| run.refused_restores > 0) {
            break;
        }
        runs.push(backup(seed, Trace::Silent));
    }
    let check = |event: &str, count: fn(&BackupStats) -> u64| {
        assert!(runs.iter().any(|run| count(run) > 0), "no run has {event}");
    };
    // FOLDER-1, FOLDER-2, FOLDER-3, FOLDER-4, FOLDER-5
    check("restored clusters", |run| run.restored_clusters);
    check("skipped timelines", |run| run.skipped_timelines);
    check("superseded clusters", |run| run.superseded_clusters);
    check("restores by revision", |run| run.revision_restores);
    check("restores by time", |run| run.time_restores);
    check("warnings of a clock", |run| run.clock_warnings);
    check("copies of several parts", |run| run.split_copies);
    check("failed copies", |run| run.failed_copies);
    check("expired copies", |run| run.expired_copies);
    // BACKUP-12, BACKUP-13
    check("a hung copy", |run| run.replaced_copies);
    check("a full store", |run| run.full_stores);
    // BACKUP-19, BACKUP-20
    check("an unmounted volume", |run| run.unmounts);
    check("an acknowledged gap", |run| run.acknowledged_gaps);
    check("lost entries", |run| run.lost_entries);
    check("uploads of a former leader", |run| run.stale_uploads);
    check("late writes", |run| run.late_writes);
    check("a refused cluster", |run| run.refused_strangers);
    check("a clone", |run| run.survived_clones);
    check("a replaced key", |run| run.key_reports);
    check("a cluster that has lost writes", |run| run.branched_rollbacks);
    // FOLDER-6
    check("an undo after a fork", |run| run.undo_reads);
    check("an undo that is refused", |run| run.refused_undo_reads);
    // RECORD-1, RECORD-2, RECORD-3
    check("a refused record", |run| run.refused_records);
    // BACKUP-3, BACKUP-18, TIMELINE-2
    check("a short listing", |run| run.short_listings);
    check("a restore that is refused", |run| run.refused_restores);
}

/// BACKUP-8, BACKUP-9, BACKUP-12
#[test]
fn the_backup_of_a_cluster_with_faults_is_restored() {
    let runs = (0..6).map(|nth| backup_on_raft(8 * nth + 2, Trace::Silent));
    let runs: Vec<_> = runs.collect();
    assert!(runs.iter().all(|run| run.revision_restores > 0));
    assert!(runs.iter().any(|run| run.replaced_copies > 0));
}

/// A follower uploads the entries that it lacks (BACKUP-22).
#[test]
fn a_leader_that_has_just_received_its_state_leaves_no_gap() {
    for seed in 0..8 {
        assert!(backup_with_new_leader(seed, Trace::Silent).revision_restores > 0);
    }
}

/// MEMBER-4, MEMBER-5
#[test]
fn the_log_is_kept_during_an_outage_and_released_before_the_disk_is_full() {
    for end in [OutageEnd::Recovery, OutageEnd::MoreWrites, OutageEnd::FillingDisks] {
        (0..2).for_each(|seed| backup_outage(seed, end));
    }
}
