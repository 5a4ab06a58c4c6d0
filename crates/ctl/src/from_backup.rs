//! Reads a continuous backup instead of a cluster.
//!
//! The states are rebuilt in this process: their keys in memory, their values in `$TMPDIR`. Only
//! the period of one full copy is there at a time.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::path::PathBuf;

use quorate_backup::{BackupError, Catalog, KeyFile, Point, RecoveryTarget, Repository};
use quorate_backup_io::{Location, ScratchDisk};
use quorate_client::failure::Failure;
use quorate_member::DiskValues;
use quorate_recorder::{Moment, Source};
use quorate_store::Revision;

use crate::print::note;

/// The flags of the commands that can read a backup.
#[derive(clap::Args)]
pub(crate) struct FromBackup {
    /// Read the continuous backup at this location, as given to --backup-to. It has history that
    /// the cluster has compacted, and needs no running member.
    #[arg(long, value_name = "URL")]
    from_backup: Option<String>,
    /// The file with the key of an encrypted backup.
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

/// The newest generation of a backup.
pub(crate) struct Backup {
    repository: Repository,
    catalog: Catalog,
    /// Whether a replay has stopped at damage after the last full copy.
    pub(crate) is_cut_short: Cell<bool>,
}

/// Whether a visitor wants further states.
pub(crate) type Wanted = Result<bool, Failure>;

impl FromBackup {
    /// Returns `None` without `--from-backup`.
    pub(crate) fn location(&self) -> Option<Location> {
        Some(Location {
            url: self.from_backup.clone()?,
            key_file: self.backup_key_file.clone().map(KeyFile::new),
        })
    }
}

/// Opens a backup, and runs `work` on a thread, because the backup has a runtime of its own.
pub(crate) async fn read<T: Send + 'static>(
    location: Location,
    work: impl FnOnce(&Backup) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(move || work(&Backup::open(&location).map_err(failed)?));
    done.await
        .map_err(|error| Failure::error(error.to_string()))?
}

impl Backup {
    fn open(location: &Location) -> Result<Self, BackupError> {
        let repository = location.open()?.newest()?;
        let catalog = repository.catalog()?;
        let is_empty = catalog.copies.is_empty();
        (!is_empty)
            .then_some(Self {
                repository,
                catalog,
                is_cut_short: Cell::new(false),
            })
            .ok_or(BackupError::NoCopy)
    }

    /// The last state.
    pub(crate) fn end(&self) -> Point {
        let last = self.catalog.periods().pop();
        last.map(|(_, end)| end).unwrap_or_default()
    }

    /// Restores a moment, by default the last one, and passes its revision to `read`.
    pub(crate) fn at<T>(
        &self,
        moment: Option<Moment>,
        read: impl FnOnce(Source<'_>, Revision) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let target = moment.map_or(RecoveryTarget::Latest, |moment| match moment {
            Moment::Revision(revision) => RecoveryTarget::Revision(revision.get()),
            Moment::Time(time) => RecoveryTarget::Time(time),
        });
        let mut journal = ScratchDisk::journal().map_err(failed)?;
        let restored =
            quorate_backup::restore(&self.repository, &self.catalog, target, &mut journal);
        let restored = restored.map_err(|error| self.explain(error))?;
        journal.sync().map_err(failed)?;
        restored.notes.iter().for_each(note);
        let values = DiskValues(journal.disk().clone());
        read(
            Source::of(restored.state_machine.store(), &values),
            restored.head.revision,
        )
    }

    fn explain(&self, error: BackupError) -> Failure {
        let periods = self.catalog.periods().into_iter();
        let periods = periods.map(|(first, last)| format!("\nit has {first} to {last}"));
        match error {
            BackupError::NotCovered(_) => failed(format!("{error}{}", String::from_iter(periods))),
            error => failed(error),
        }
    }

    /// Returns the position of the last full copy before a moment; 0 if there is none.
    pub(crate) fn copy_before(&self, moment: Moment) -> usize {
        let position = self.catalog.copies.iter().rposition(|copy| match moment {
            Moment::Revision(revision) => copy.point.revision < revision.get(),
            Moment::Time(time) => copy.point.time < time,
        });
        position.unwrap_or(0)
    }

    /// Shows `visit` the states from a moment to the end of the backup.
    pub(crate) fn replay_since(
        &self,
        since: Moment,
        visit: &mut dyn FnMut(Source<'_>) -> Wanted,
    ) -> Result<(), Failure> {
        for position in self.copy_before(since)..self.catalog.copies.len() {
            if !self.replay(position, visit)? {
                return Ok(());
            }
        }
        note(format_args!("the backup ends with {}", self.end()));
        Ok(())
    }

    /// Shows `visit` the states from one full copy to the next.
    pub(crate) fn replay(
        &self,
        position: usize,
        visit: &mut dyn FnMut(Source<'_>) -> Wanted,
    ) -> Wanted {
        let mut journal = ScratchDisk::journal().map_err(failed)?;
        let backup = (&self.repository, &self.catalog);
        let flow = quorate_backup::replay(backup, position, &mut journal, &mut |store, values| {
            let oldest = store.oldest_unpurged();
            match visit(Source {
                store,
                values,
                oldest,
            }) {
                Ok(true) => ControlFlow::Continue(()),
                result => ControlFlow::Break(result),
            }
        });
        match flow {
            Ok(flow) => flow.break_value().unwrap_or(Ok(true)),
            // Later copies may have this history. If not, the caller finds a gap.
            Err(error @ (BackupError::Corrupt(..) | BackupError::NotCovered(_)))
                if position + 1 < self.catalog.copies.len() =>
            {
                note(format_args!(
                    "continuing with the next full copy, because {error}"
                ));
                Ok(true)
            }
            Err(error @ (BackupError::Corrupt(..) | BackupError::NotCovered(_))) => {
                note(format_args!("the last writes are missing, because {error}"));
                self.is_cut_short.set(true);
                Ok(false)
            }
            Err(error) => Err(self.explain(error)),
        }
    }
}

/// A failure with the text of an error.
pub(crate) fn failed(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}
