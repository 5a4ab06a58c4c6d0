//! Rebuilds the past states of one history of a continuous backup, for members and for
//! `quoratectl --from-backup`.
//!
//! A state has its keys in memory, and its values in a scratch journal. Only the period of one full
//! copy is there at a time.

use std::ops::{ControlFlow, Range};

use quorate_backup::{
    BackupError, Catalog, FullCopy, RecoveryTarget, Repository, Restored, restore_keys,
};
use quorate_log::{Disk, Journal, LogError};
use quorate_member::DiskValues;
use quorate_proto::inspect::Gap;
use quorate_store::{Revision, Store, Values};

use crate::source::{Moment, Source};

/// Reads a state, and decides whether the replay continues.
pub type Visitor<'a> = dyn FnMut(Source<'_>) -> Result<ControlFlow<()>, BackupError> + 'a;

/// One history of a backup. Its methods block.
pub struct Archive<D> {
    /// Its objects.
    pub repository: Repository,
    /// Their names. It has at least one full copy.
    pub catalog: Catalog,
    /// Whether the catalog omits older full copies.
    pub has_older_copies: bool,
    /// Creates an empty scratch journal.
    pub new_journal: Box<dyn Fn() -> Result<Journal<D>, LogError>>,
}

/// A restored state, with its values.
pub struct ArchivedState<D> {
    /// The state, and notes for the operator.
    pub restored: Restored,
    values: DiskValues<D>,
}

/// A part of a backup that a replay has skipped.
#[derive(Debug)]
pub struct Damage {
    /// The cause.
    pub error: BackupError,
    /// The first revision that was skipped.
    pub revision: Revision,
    /// The revisions up to the end of the backup, if no full copy follows.
    pub final_gap: Option<Gap>,
}

impl Moment {
    /// The position of the last full copy before this moment; 0 if there is none.
    pub fn copy_before(self, copies: &[FullCopy]) -> usize {
        let position = copies.iter().rposition(|copy| match self {
            Self::Revision(revision) => copy.point.revision < revision.get(),
            Self::Time(time) => copy.point.time < time,
        });
        position.unwrap_or(0)
    }
}

impl From<Moment> for RecoveryTarget {
    fn from(moment: Moment) -> Self {
        match moment {
            Moment::Revision(revision) => Self::Revision(revision.get()),
            Moment::Time(time) => Self::Time(time),
        }
    }
}

impl<D: Disk> Archive<D> {
    /// Rebuilds the keys of one state, with all checks of a restore.
    ///
    /// # Errors
    /// As [`restore_keys`].
    pub fn restore(&self, target: RecoveryTarget) -> Result<ArchivedState<D>, BackupError> {
        let mut journal = (self.new_journal)()?;
        let restored = restore_keys(&self.repository, &self.catalog, target, &mut journal)?;
        journal.sync()?;
        Ok(ArchivedState { restored, values: DiskValues(journal.disk().clone()) })
    }

    /// The positions of the full copies that have the writes from a moment on.
    pub fn copies_since(&self, since: Moment) -> Range<usize> {
        since.copy_before(&self.catalog.copies)..self.catalog.copies.len()
    }

    /// Shows `visit` the states in the periods of some full copies. Returns whether it has stopped
    /// the replay.
    ///
    /// After damage, it continues with the next copy. If that has compacted the missing history,
    /// the visitor finds a gap.
    ///
    /// # Errors
    /// Those of `visit`, and those that the next copy would have, too.
    pub fn replay(
        &self,
        copies: Range<usize>,
        damage: &mut Vec<Damage>,
        visit: &mut Visitor<'_>,
    ) -> Result<bool, BackupError> {
        let Self { repository, catalog, .. } = self;
        let mut revision = Revision::ZERO;
        for position in copies {
            let journal = &mut (self.new_journal)()?;
            let copy = Some(catalog.copies[position].point);
            let mut on_state = |store: &Store, values: &dyn Values| {
                revision = revision.max(store.revision());
                match visit(Source { store, values, oldest: store.oldest_unpurged(), copy }) {
                    Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
                    result => ControlFlow::Break(result),
                }
            };
            match quorate_backup::replay(repository, catalog, position, journal, &mut on_state) {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(result)) => return result.map(|_| true),
                Err(
                    error @ (BackupError::Corrupt(..)
                    | BackupError::NotCovered(_)
                    | BackupError::Member(_)),
                ) => {
                    let is_last = position + 1 == catalog.copies.len();
                    let final_gap = is_last.then(|| self.gap_after(revision));
                    damage.push(Damage { error, revision: revision.next(), final_gap });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// The revisions after one, up to the last that the name of an object has. A name may have only
    /// a lower bound.
    fn gap_after(&self, revision: Revision) -> Gap {
        let first_revision = revision.next().to_wire();
        let last_revision = self.catalog.end().revision.cast_signed();
        Gap { first_revision, last_revision: last_revision.max(first_revision) }
    }
}

impl<D: Disk> ArchivedState<D> {
    /// The store, which may also have later revisions.
    pub fn source(&self) -> Source<'_> {
        Source::of(self.restored.state_machine.store(), &self.values)
    }

    /// The restored revision.
    pub fn revision(&self) -> Revision {
        self.restored.head.revision
    }
}
