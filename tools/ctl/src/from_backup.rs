//! Reads a continuous backup instead of a cluster.
//!
//! The states are rebuilt in this process: their keys in memory, their values in `$TMPDIR`. Only
//! one store, and the period of one full copy, is there at a time.

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::rc::Rc;

use quorate_backup::{
    BackupError, Catalog, Generation, KeyFile, LastState, Point, RecoveryTarget, Repository,
    Restored, replay,
};
use quorate_backup_io::{Location, ScratchDisk};
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_member::DiskValues;
use quorate_net::tls::certificate_tenant;
use quorate_proto::inspect::Gap;
use quorate_proto::time::rfc3339;
use quorate_recorder::{Moment, Source};
use quorate_store::{ReplicatedState, Revision, Store, StoreId};

use crate::context::Context;
use crate::print::note;

/// The flags of the commands that can read a backup.
#[derive(clap::Args)]
pub(crate) struct FromBackup {
    /// Read from the continuous backup at this location.
    ///
    /// Takes the same value as --backup-to. The backup includes compacted history, and can be read
    /// while the cluster is down.
    #[arg(long, value_name = "URL")]
    from_backup: Option<String>,
    /// Key file for an encrypted backup.
    ///
    /// Defaults to ETCD_BACKUP_KEY_FILE.
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
    /// Backup generation to read [default: latest].
    ///
    /// Older generations hold the history from before a `quorate restore`.
    #[arg(long, value_name = "NUMBER", requires = "from_backup")]
    backup_generation: Option<u64>,
}

/// What the flags select.
#[derive(Clone)]
pub(crate) struct BackupLocation {
    location: Location,
    generation: Option<Generation>,
}

/// One store in one generation of a backup.
pub(crate) struct Backup {
    repository: Repository,
    progress: Rc<RefCell<Progress>>,
    catalog: Catalog,
    generation: Generation,
    /// The name of the tenant; `None` for the default store.
    tenant: Option<String>,
    /// Its id, once a replay has seen it.
    tenant_id: Cell<Option<u64>>,
    /// The id of its store, which a restore of the tenant changes.
    store_id: Cell<Option<StoreId>>,
    /// The first revision that a replay has skipped because of damage.
    first_damaged: Cell<Option<Revision>>,
}

/// Reads a state, and decides whether the replay continues.
type Visitor<'a> = dyn FnMut(Source<'_>) -> Result<ControlFlow<()>, Failure> + 'a;

/// How a replay has ended.
#[must_use]
pub(crate) struct ReplayEnd {
    /// The revisions that the backup lacks, if it is damaged after its last full copy. `None` if
    /// the visitor has stopped the replay, or has seen the last state.
    pub(crate) gap: Option<Gap>,
}

impl FromBackup {
    /// Returns `None` without `--from-backup`.
    pub(crate) fn location(&self) -> Option<BackupLocation> {
        // With clap's `env`, an empty variable would fail commands that read no backup.
        let variable = std::env::var_os("ETCD_BACKUP_KEY_FILE").filter(|file| !file.is_empty());
        let key_file = self.backup_key_file.clone().or(variable.map(PathBuf::from));
        Some(BackupLocation {
            location: Location {
                url: self.from_backup.clone()?,
                key_file: key_file.map(KeyFile::new),
            },
            generation: self.backup_generation.map(Generation),
        })
    }
}

impl BackupLocation {
    /// The flags that select it.
    pub(crate) fn flags(&self) -> Vec<String> {
        let Location { url, key_file } = &self.location;
        let mut flags = quorate_recorder::backup_flags(url, key_file.as_ref().map(KeyFile::path));
        if let Some(Generation(number)) = self.generation {
            flags.extend(["--backup-generation".to_owned(), number.to_string()]);
        }
        flags
    }

    /// The index of the last restorable log entry, or 0; `None` if the cluster with this id writes
    /// to another location or generation.
    pub(crate) async fn last_index(&self, cluster_id: u64) -> Result<Option<u64>, Failure> {
        let selected = self.clone();
        let read = tokio::task::spawn_blocking(move || {
            let all = selected.location.open()?;
            let newest = all.newest_generation()?;
            match all.of_cluster(cluster_id) {
                Err(BackupError::OtherCluster) => Ok(None),
                _ if selected.generation.is_some_and(|generation| generation != newest) => Ok(None),
                current => {
                    Ok(Some(current?.catalog()?.periods().pop().map_or(0, |(_, end)| end.index)))
                }
            }
        });
        let last: Result<_, BackupError> = read.await.map_err(failed)?;
        last.map_err(failed)
    }
}

/// Opens a backup, and runs `work` on the store that `--tenant` selects.
pub(crate) async fn read<T: Send + 'static>(
    context: &Context,
    location: BackupLocation,
    work: impl FnOnce(&Backup) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let settings = context.client.settings();
    // Otherwise `recover` would write the keys of the default store into that tenant.
    if settings.tenant.is_none()
        && let Some(id) = settings.cert.as_deref().and_then(certificate_tenant)
    {
        return Err(Failure::arguments(format!(
            "--cert belongs to tenant {id:x}, but a certificate cannot select a tenant in a \
             backup: use --tenant with the operator's certificate"
        )));
    }
    read_store(settings.tenant.clone(), location, work).await
}

/// The same for any tenant. Uses a thread, because the backup has a runtime of its own.
pub(crate) async fn read_store<T: Send + 'static>(
    tenant: Option<String>,
    location: BackupLocation,
    work: impl FnOnce(&Backup) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(move || {
        let backup = Backup::open(&location, tenant).map_err(failed)?;
        let result = work(&backup)?;
        // An empty result must not hide a wrong name.
        match backup.tenant.clone().filter(|_| backup.tenant_id.get().is_none()) {
            Some(name) => Err(backup.explain(BackupError::NoTenant(name))),
            None => Ok(result),
        }
    });
    done.await.map_err(|error| Failure::error(error.to_string()))?
}

impl Backup {
    fn open(selected: &BackupLocation, tenant: Option<String>) -> Result<Self, BackupError> {
        let all = selected.location.open()?;
        let (generation, repository, catalog) =
            all.select(selected.generation, RecoveryTarget::Latest)?;
        let progress = Rc::new(RefCell::new(Progress::new("")));
        let bar = progress.clone();
        Ok(Self {
            repository: repository.observed(move |download| {
                bar.borrow_mut().transfer(download.action(), download.bytes, download.total_bytes);
                Ok(())
            }),
            progress,
            catalog,
            generation,
            tenant,
            tenant_id: Cell::new(None),
            store_id: Cell::new(None),
            first_damaged: Cell::new(None),
        })
    }

    /// The last state.
    pub(crate) fn end(&self) -> Point {
        let last = self.catalog.periods().pop();
        last.map(|(_, end)| end).unwrap_or_default()
    }

    /// The last readable state of the selected tenant that has this id.
    pub(crate) fn last_state(&self, id: u64) -> Result<LastState, Failure> {
        let name = self.tenant.as_deref().expect("a tenant is selected");
        let backup = (&self.repository, &self.catalog);
        let last = quorate_backup::last_state(backup, (name, id), &ScratchDisk::journal);
        let last = last.and_then(|last| last.ok_or(BackupError::NoTenant(name.to_owned())));
        self.tenant_id.set(Some(id));
        last.map_err(|error| self.explain(error))
    }

    /// The first state.
    pub(crate) fn start(&self) -> Point {
        self.catalog.copies[0].point
    }

    /// Restores a moment, by default the last one, and passes its revision to `read`.
    pub(crate) fn at<T>(
        &self,
        moment: Option<Moment>,
        read: impl FnOnce(Source<'_>, Revision) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (restored, values) = self.restore(moment)?;
        let end = restored.end.map(|end| self.describe(end));
        let end =
            end.map(|end| format!("the backup ends with {end}: any later writes are missing"));
        end.iter().chain(&restored.notes).for_each(note);
        read(Source::of(restored.store(), &values), restored.head.revision)
    }

    /// Restores a moment, and returns it with its values. Prints no notes.
    pub(crate) fn restore(
        &self,
        moment: Option<Moment>,
    ) -> Result<(Restored, DiskValues<ScratchDisk>), Failure> {
        let (generation, start) = (self.generation, self.start().time);
        let target = match moment {
            None => RecoveryTarget::Latest,
            Some(Moment::Revision(revision)) => RecoveryTarget::Revision(revision.get()),
            // Its first state is the result of a restore, not the state at that time.
            Some(Moment::Time(time)) if time < start && generation != Generation::FIRST => {
                let error = format!("{generation} began later: use an earlier --backup-generation");
                return Err(failed(error));
            }
            Some(Moment::Time(time)) => RecoveryTarget::Time(time),
        };
        let (backup, tenant) = ((&self.repository, &self.catalog), self.tenant.as_deref());
        let restored = quorate_backup::restore_store(backup, tenant, target, &ScratchDisk::journal);
        let (restored, mut journal) = restored.map_err(|error| self.explain(error))?;
        journal.sync().map_err(failed)?;
        self.tenant_id.set(restored.store().tenant().map(|tenant| tenant.id));
        Ok((restored, DiskValues(journal.disk().clone())))
    }

    /// Erases the progress bar, so that other output can follow.
    pub(crate) fn clear_progress(&self) {
        self.progress.borrow_mut().clear();
    }

    /// The selected store, if it exists at that moment.
    fn select<'a>(&self, state: &'a ReplicatedState) -> Result<Option<&'a Store>, Failure> {
        let Some(name) = &self.tenant else {
            return Ok(Some(state.default_store()));
        };
        // A store that was just deleted has the last writes of its tenant.
        let is_named = |store: &&Store| {
            store.tenant().is_some_and(|tenant| tenant.is_listed() && tenant.name == *name)
        };
        let store_id = state.find_by_name(name);
        let store = store_id.and_then(|id| state.get(id));
        if let Some((new, store)) = store_id.zip(store)
            && self.store_id.replace(store_id).is_some_and(|old| old < new)
            && self.tenant_id.get() == store.tenant().map(|tenant| tenant.id)
        {
            note(format_args!(
                "tenant {name} was restored before revision {}. The restore replaced all keys and \
                 is not shown as a write",
                store.revision()
            ));
        }
        let store = store.or_else(|| state.walked_stores().map(|(_, store)| store).find(is_named));
        let Some(id) = store.and_then(|store| Some(store.tenant()?.id)) else {
            return Ok(None);
        };
        match self.tenant_id.replace(Some(id)) {
            Some(other) if other != id => Err(failed(format!(
                "two tenants were named {name} during this time range: narrow the range using \
                 timestamps"
            ))),
            _ => Ok(store),
        }
    }

    /// The revision of a point is one of the default store.
    fn describe(&self, point: Point) -> String {
        match self.tenant {
            None => point.to_string(),
            Some(_) => rfc3339(point.time.0),
        }
    }

    fn explain(&self, error: BackupError) -> Failure {
        let periods = self.catalog.periods().into_iter();
        let periods = periods.map(|(first, last)| {
            format!("\nrestorable: {} to {}", self.describe(first), self.describe(last))
        });
        match &error {
            BackupError::NotCovered(_) => failed(format!("{error}{}", periods.collect::<String>())),
            BackupError::Corrupt(name, _) => match self.catalog.before(name) {
                Some(end) => failed(format!(
                    "{error}\nto read up to {}, specify {}",
                    self.describe(end),
                    self.tenant.as_ref().map_or("a revision", |_| "that time")
                )),
                None => failed(error),
            },
            BackupError::NoTenant(_) if self.generation != Generation::FIRST => failed(format!(
                "{error}\nthis is generation {}: for an earlier one, use --backup-generation",
                self.generation.0
            )),
            _ => failed(error),
        }
    }

    /// Returns the position of the last full copy before a moment; 0 if there is none.
    fn copy_before(&self, moment: Moment) -> usize {
        let position = self.catalog.copies.iter().rposition(|copy| match moment {
            // The catalog has only the revisions of the default store.
            Moment::Revision(_) if self.tenant.is_some() => false,
            Moment::Revision(revision) => copy.point.revision < revision.get(),
            Moment::Time(time) => copy.point.time < time,
        });
        position.unwrap_or(0)
    }

    /// Returns the revision at which [`Self::replay`] begins for a moment; `None` if the backup has
    /// nothing older.
    pub(crate) fn replay_start(&self, since: Moment) -> Option<Revision> {
        let position = self.copy_before(since);
        (position > 0).then(|| Revision::new(self.catalog.copies[position].point.revision))
    }

    /// Shows `visit` the states from the last full copy before a moment to the end of the backup.
    ///
    /// After damage, it continues with the next copy. If that has compacted the missing history,
    /// the visitor finds a gap.
    pub(crate) fn replay(
        &self,
        since: Moment,
        visit: &mut Visitor<'_>,
    ) -> Result<ReplayEnd, Failure> {
        let (count, mut revision) = (self.catalog.copies.len(), Revision::ZERO);
        // Whether no state was visited since the last damage: the tenant may be gone by then.
        let mut ends_with_damage = false;
        for position in self.copy_before(since)..count {
            let mut journal = ScratchDisk::journal().map_err(failed)?;
            let (backup, tenant) = ((&self.repository, &self.catalog), self.tenant.as_deref());
            let flow = replay(backup, tenant, position, &mut journal, &mut |state, values| {
                let store = match self.select(state) {
                    Ok(Some(store)) => store,
                    Ok(None) => return ControlFlow::Continue(()),
                    Err(failure) => return ControlFlow::Break(Err(failure)),
                };
                (revision, ends_with_damage) = (revision.max(store.revision()), false);
                match visit(Source { store, values, oldest: store.oldest_unpurged() }) {
                    Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
                    result => ControlFlow::Break(result),
                }
            });
            self.clear_progress();
            match flow {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(result)) => return result.map(|_| ReplayEnd { gap: None }),
                Err(error @ (BackupError::Corrupt(..) | BackupError::NotCovered(_))) => {
                    if position + 1 == count {
                        note(format_args!("the latest writes are missing because {error}"));
                        return Ok(ReplayEnd { gap: Some(self.gap_after(revision)) });
                    }
                    ends_with_damage = true;
                    (self.first_damaged)
                        .update(|first| first.into_iter().chain([revision.next()]).min());
                    note(format_args!("continuing with the next full copy because {error}"));
                }
                Err(error) => return Err(self.explain(error)),
            }
        }
        note(format_args!("the backup ends with {}", self.describe(self.end())));
        Ok(ReplayEnd { gap: ends_with_damage.then(|| self.gap_after(revision)) })
    }

    /// The first revision that a replay has skipped because of damage.
    pub(crate) fn first_damaged(&self) -> Option<Revision> {
        self.first_damaged.get()
    }

    /// A gap without a first revision means that the backup is younger than the requested time.
    /// After damage, that is not certain, so this gives it one. After a restore, it notes where the
    /// earlier history is.
    pub(crate) fn blame_damage(&self, gaps: &mut [Gap]) {
        if self.generation != Generation::FIRST && gaps.iter().any(|gap| gap.first_revision == 0) {
            note("history from before the last restore is in an older --backup-generation");
        }
        if let Some(first) = self.first_damaged.get() {
            for gap in gaps.iter_mut().filter(|gap| gap.first_revision == 0) {
                gap.first_revision = first.to_wire().min(gap.last_revision);
            }
        }
    }

    /// The revisions after one, up to the last that the name of an object has. A name may have only
    /// a lower bound.
    fn gap_after(&self, revision: Revision) -> Gap {
        let first_revision = revision.next().to_wire();
        let logged = self.catalog.log.last().map_or(0, |chunk| chunk.end.revision);
        let last_revision = match self.tenant {
            None => logged.max(self.end().revision).cast_signed(),
            Some(_) => 0,
        };
        Gap { first_revision, last_revision: last_revision.max(first_revision) }
    }
}

/// A failure with the text of an error.
pub(crate) fn failed(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}
