//! Reads past revisions from the backup, as `undo` and `changes` do (FOLDER-6).
//!
//! No key is ever deleted, and a rescue or a restore keeps the revision that has created each one.
//! So the present state of a cluster shows which keys it had at any revision of its own past.

use std::collections::BTreeSet;

use quorate_backup::{
    BackupError, Catalog, RecoveryTarget, Repository, position_of_revision, restore,
};
use quorate_store::Ancestry;

use super::promise::{Keys, keys_at};
use super::site::Site;

/// The number of random revisions that one check reads.
const READS: usize = 6;

impl Site {
    /// Checks that the member on this host reads only its own past, or refuses.
    pub(super) fn check_undo(&mut self, index: usize) {
        let Some(location) = self.promise().backup.clone() else { return };
        let candidates = self.revisions_to_read(index, &location);
        for _ in 0..READS.min(candidates.len()) {
            let revision = *self.rng.pick(&candidates);
            self.check_undo_at(index, revision);
        }
    }

    /// Returns whether the member on this host could read `revision`.
    pub(super) fn check_undo_at(&mut self, index: usize, revision: u64) -> bool {
        let location = self.location();
        let state_machine = &self.hosts[index].member().state_machine;
        let expected = keys_at(state_machine, revision);
        let ancestry = state_machine.ancestry().clone();
        let timeline = ancestry.timeline.as_ref();
        let is_inherited = timeline.is_some_and(|timeline| revision < timeline.first_revision);
        let keys = match self.read_past(&location, ancestry, revision) {
            Ok(keys) => &keys - &(&self.promise().lost_values - &expected),
            Err(error) => {
                self.note(format_args!("host {index} cannot read revision {revision}: {error}"));
                if matches!(error, BackupError::Unproven(_)) {
                    self.count("refuses to read a forked folder");
                }
                return false;
            }
        };
        assert!(
            keys == expected,
            "FOLDER-6: at revision {revision}, host {index} reads {:?} instead of {:?}",
            &keys - &expected,
            &expected - &keys
        );
        self.count(if is_inherited { "reads an ancestor's past" } else { "reads its own past" });
        true
    }

    /// The revisions that any folder can restore, and that the member has passed.
    fn revisions_to_read(&self, index: usize, location: &Repository) -> Vec<u64> {
        let mut revisions = BTreeSet::new();
        for folder in location.timelines().expect("a store in memory").iter() {
            let catalog = location.timeline(folder.id()).catalog().expect("a store in memory");
            for (start, end) in catalog.periods() {
                revisions.extend(start.revision..=end.revision);
            }
        }
        let current = self.hosts[index].state().store().revision().get();
        revisions.range(..=current).copied().collect()
    }

    fn read_past(
        &self,
        location: &Repository,
        ancestry: Ancestry,
        revision: u64,
    ) -> Result<Keys, BackupError> {
        let ancestors = location.ancestors(&ancestry)?;
        let timeline = ancestors[position_of_revision(&ancestors, revision)].id;
        let repository = location.timeline(timeline);
        let catalog = Catalog { reader: Some(ancestry), ..repository.catalog()? };
        let target = RecoveryTarget::Revision(revision);
        let restored = restore(&repository, &catalog, target, &mut self.scratch_journal()?)?;
        Ok(keys_at(&restored.state_machine, revision))
    }
}
