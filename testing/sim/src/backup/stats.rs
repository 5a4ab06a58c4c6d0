//! Counts the rare events of a run, so that tests can show that they are reached.

use crate::tally::Tally;

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupStats {
    /// Time, operations and faults.
    pub tally: Tally,
    /// Restores of a revision.
    pub revision_restores: u64,
    /// Restores of a time that had to be exact.
    pub time_restores: u64,
    /// Restores of a time that warned of a wrong clock.
    pub clock_warnings: u64,
    /// Full copies of several parts.
    pub split_copies: u64,
    /// Full copies that have failed.
    pub failed_copies: u64,
    /// Hung copies that another one has replaced.
    pub replaced_copies: u64,
    /// Backups that continued after their store was full.
    pub full_stores: u64,
    /// Full copies that expiry has deleted.
    pub expired_copies: u64,
    /// Rounds that failed because entries were no longer in the member's log.
    pub lost_entries: u64,
    /// Chunks that a member uploaded while another one was the leader.
    pub stale_uploads: u64,
    /// Writes that took effect after their client had given up.
    pub late_writes: u64,
    /// Clusters that were restored as a new history.
    pub restored_clusters: u64,
    /// Restores that skipped the history of a cluster without a full copy.
    pub skipped_timelines: u64,
    /// Clusters that continued although another one had replaced them.
    pub superseded_clusters: u64,
    /// Rounds that were refused the location of another cluster.
    pub refused_strangers: u64,
    /// Rounds that reported a changed key file.
    pub key_reports: u64,
    /// Clusters that were refused because they had lost writes.
    pub branched_rollbacks: u64,
    /// Clusters whose backup was restored after a clone had written to it.
    pub survived_clones: u64,
    /// Revisions that a member has read from the backup after a fork.
    pub undo_reads: u64,
    /// Those that it has refused to read, because the folder may be a copy's.
    pub refused_undo_reads: u64,
    /// Gaps that the operator has acknowledged.
    pub acknowledged_gaps: u64,
    /// Backups that continued after their volume was not mounted.
    pub unmounts: u64,
    /// Leaders that have reported a record that the store refused.
    pub refused_records: u64,
    /// Listings that lacked the last uploads.
    pub short_listings: u64,
    /// Restores that refused to skip lost uploads, or a newer timeline.
    pub refused_restores: u64,
}
