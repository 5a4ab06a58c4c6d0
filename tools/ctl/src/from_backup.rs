//! Reads a continuous backup instead of a cluster.
//!
//! The states are rebuilt in this process: their keys in memory, their values in `$TMPDIR`. Only
//! the period of one full copy is there at a time.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::OnceLock;

use quorate_backup::{
    BackupError, KeyFile, Point, RecoveryTarget, ReplayEnd as LogEnd, UnknownTime,
};
use quorate_backup_io::{Location, ScratchDisk, await_target};
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_client::{Client, Reason};
use quorate_history::{Archive, ArchivedState, Damage, Moment, Revisions, Source, Visitor};
use quorate_proto::inspect::{self, BackupSearch, Gap, RevisionsRequest, RevisionsResponse};
use quorate_proto::shell::quote;
use quorate_store::{Revision, TimelineId};

use crate::print::note;

/// The flags of the commands that can read a backup.
#[derive(clap::Args)]
pub(crate) struct FromBackup {
    /// Read from the continuous backup at this location.
    ///
    /// Takes the same value as --backup-to. Use it while the cluster is down: a running member
    /// reads its own backup for root.
    #[arg(long, value_name = "URL")]
    from_backup: Option<String>,
    /// Key file for an encrypted backup.
    ///
    /// Defaults to ETCD_BACKUP_KEY_FILE.
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
    /// Timeline to read [default: the latest].
    ///
    /// Each restore or rescue begins a new timeline in the backup. `quorate restore --list` names
    /// them.
    #[arg(long, value_name = "ID", requires = "from_backup")]
    backup_timeline: Option<TimelineId>,
    /// Shared by all locations of a command, so that it reads the file once.
    #[arg(skip)]
    key_file: Box<OnceLock<Option<KeyFile>>>,
}

/// What the flags select.
pub(crate) struct BackupLocation {
    location: Location,
    timeline: Option<TimelineId>,
}

/// One timeline of a backup.
pub(crate) struct Backup {
    archive: Archive<ScratchDisk>,
    progress: Rc<RefCell<Progress>>,
    /// A restore or a rescue has begun it.
    has_predecessors: bool,
    /// The first revision that a replay has skipped because of damage.
    first_damaged: Cell<Option<Revision>>,
}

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
        let path = self.backup_key_file.clone().or(variable.map(PathBuf::from));
        let key_file = self.key_file.get_or_init(|| path.map(KeyFile::new)).clone();
        Some(BackupLocation {
            location: Location { url: self.from_backup.clone()?, key_file },
            timeline: self.backup_timeline,
        })
    }
}

impl BackupLocation {
    /// The flags that select it.
    pub(crate) fn flags(&self) -> Vec<String> {
        let Location { url, key_file } = &self.location;
        let mut flags = quorate_history::backup_flags(url, key_file.as_ref().map(KeyFile::path));
        if let Some(timeline) = self.timeline {
            flags.extend(["--backup-timeline".to_owned(), timeline.to_string()]);
        }
        flags
    }
}

/// Opens a backup, and runs `work` on it. Uses a thread, because the backup has its own runtime.
/// The backup must reach both ends of `period`. A single moment is its second one.
pub(crate) async fn read<T: Send + 'static>(
    location: BackupLocation,
    period: [Option<inspect::Moment>; 2],
    work: impl FnOnce(&Backup) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(move || {
        let mut backup = Backup::open(&location).map_err(|error| match error {
            BackupError::Key(_) => not_in_backup(error),
            error => failed(error),
        })?;
        let [since, until] = period.map(Moment::from_wire);
        if let Some(until) = until {
            backup.reach(until).map_err(|error| backup.explain(error))?;
        }
        if let Some(Err(error)) = since.map(|since| backup.reach(since)) {
            let advice = "That is the start of the search: pass an earlier --since, such as 7d";
            return Err(backup.explain(error).with_details([advice]));
        }
        work(&backup)
    });
    done.await.map_err(failed)?
}

impl Backup {
    fn open(selected: &BackupLocation) -> Result<Self, BackupError> {
        let all = selected.location.open()?;
        let timelines = all.timelines_for(selected.timeline)?;
        let (id, catalog) = all.select(&timelines, selected.timeline, RecoveryTarget::Latest)?;
        let timeline = &timelines.get(id).expect("it was selected").timeline;
        let progress = Rc::new(RefCell::new(Progress::new("")));
        let bar = progress.clone();
        let repository = all.timeline(id).observed(move |download| {
            bar.borrow_mut().transfer(download.action(), download.bytes, download.total_bytes);
            Ok(())
        });
        let new_journal = Box::new(ScratchDisk::journal);
        Ok(Self {
            archive: Archive { repository, catalog, has_older_copies: false, new_journal },
            progress,
            has_predecessors: !timeline.ancestors.is_empty() || !timeline.replaced.is_empty(),
            first_damaged: Cell::new(None),
        })
    }

    /// Fails if a moment is after the end. Waits for a running cluster to upload a recent time.
    fn reach(&mut self, moment: Moment) -> Result<(), BackupError> {
        let Archive { repository, catalog, .. } = &mut self.archive;
        await_target(repository, catalog, moment.into())?;
        let end = catalog.proven_end();
        match moment {
            Moment::Time(time) => Ok(LogEnd::EndOfBackup(end).check(time)?),
            Moment::Revision(revision) if revision.get() <= end.revision => Ok(()),
            Moment::Revision(_) => Err(BackupError::NotCovered(moment.into())),
        }
    }

    /// The last state.
    pub(crate) fn end(&self) -> Point {
        let last = self.archive.catalog.periods().pop();
        last.map(|(_, end)| end).unwrap_or_default()
    }

    /// The first state.
    pub(crate) fn start(&self) -> Point {
        self.archive.catalog.copies[0].point
    }

    /// Restores a moment, by default the last one, and passes its revision to `read`.
    pub(crate) fn at<T>(
        &self,
        moment: Option<Moment>,
        read: impl FnOnce(Source<'_>, Revision) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let state = self.restore(moment)?;
        let restored = &state.restored;
        restored.describe_end().iter().chain(&restored.notes).for_each(note);
        read(state.source(), state.revision())
    }

    /// Restores a moment, and returns it with its values. Prints no notes.
    fn restore(&self, moment: Option<Moment>) -> Result<ArchivedState<ScratchDisk>, Failure> {
        let start = self.start().time;
        let target = match moment {
            None => RecoveryTarget::Latest,
            // Its first state is the result of a restore, not the state at that time.
            Some(Moment::Time(time)) if time < start && self.has_predecessors => {
                let error =
                    "this timeline began later: choose an earlier one with --backup-timeline";
                return Err(not_in_backup(error));
            }
            Some(moment) => moment.into(),
        };
        self.archive.restore(target).map_err(|error| self.explain(error))
    }

    /// Reads one page of revisions.
    pub(crate) fn revisions(
        &self,
        request: &RevisionsRequest,
    ) -> Result<RevisionsResponse, Failure> {
        let mut revisions = Revisions::new(request);
        let mut damage = Vec::new();
        let result = revisions.read_archive(&self.archive, &mut damage);
        self.note_damage(&damage);
        result.map_err(|error| self.explain(error))?;
        let mut page = revisions.finish();
        self.blame_damage(&mut page.gaps);
        Ok(RevisionsResponse { backup: Some(BackupSearch::default()), ..page })
    }

    fn explain(&self, error: BackupError) -> Failure {
        match &error {
            BackupError::NotCovered(_) | BackupError::UnknownTime(UnknownTime::BeforeHistory) => {
                let Archive { repository, catalog, .. } = &self.archive;
                not_in_backup(error).with_details(repository.describe_periods(catalog))
            }
            BackupError::Corrupt(name, _) => match self.archive.catalog.before(name) {
                Some(end) => {
                    failed(error).with_details([format!("to read up to {end}, specify a revision")])
                }
                None => failed(error),
            },
            BackupError::Key(_) => not_in_backup(error),
            _ => failed(error),
        }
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
        let mut damage = Vec::new();
        let result = self.archive.replay(self.archive.copies_since(since), &mut damage, visit);
        self.note_damage(&damage);
        let is_stopped = result.map_err(|error| self.explain(error))?;
        let gap = damage.last().and_then(|damage| damage.final_gap);
        if !is_stopped && gap.is_none() {
            note(format_args!("the backup ends with {}", self.end()));
        }
        Ok(ReplayEnd { gap })
    }

    /// Erases the progress bar, and says what a replay has skipped.
    fn note_damage(&self, damage: &[Damage]) {
        self.progress.borrow_mut().clear();
        for Damage { error, revision, final_gap } in damage {
            if final_gap.is_some() {
                note(format_args!("the latest writes are missing because {error}"));
                continue;
            }
            let first = self.first_damaged.get().unwrap_or(*revision);
            self.first_damaged.set(Some(first.min(*revision)));
            note(format_args!("continuing with the next full copy because {error}"));
        }
    }

    /// A gap without a first revision means that the backup is younger than the requested time.
    /// After damage, that is not certain, so this gives it one. After a restore, it notes where the
    /// earlier history is.
    pub(crate) fn blame_damage(&self, gaps: &mut [Gap]) {
        self.note_predecessors(gaps);
        if let Some(first) = self.first_damaged.get() {
            for gap in gaps.iter_mut().filter(|gap| gap.first_revision == 0) {
                gap.first_revision = first.to_wire().min(gap.last_revision);
            }
        }
    }

    fn note_predecessors(&self, gaps: &[Gap]) {
        if self.has_predecessors && gaps.iter().any(|gap| gap.first_revision == 0) {
            note("for changes from before the last restore, choose an earlier --backup-timeline");
        }
    }
}

/// A failure with the text of an error.
pub(crate) fn failed(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}

/// A failure that an earlier backup location, or its key, may resolve.
fn not_in_backup(error: impl ToString) -> Failure {
    Failure { reason: Some(Reason::NotInBackup), ..failed(error) }
}

/// Adds to a failure with [`Reason::NotInBackup`] how to read the backups with earlier keys.
pub(crate) fn advise_earlier_locations(client: &Client, failure: Failure) -> Failure {
    if failure.reason != Some(Reason::NotInBackup) {
        return failure;
    }
    let authority = client.certificates().into_iter().find(|file| file.flag == "cacert");
    let earlier = authority.map_or_default(|file| Location::earlier(&file.path));
    if earlier.is_empty() {
        return failure.with_details([
            "If the backup key or location has changed since, pass the earlier ones to get, \
             history or changes, with --from-backup and --backup-key-file",
        ]);
    }
    let mut lines = vec![
        "To read the backup with an earlier key, run get, history or changes with:".to_owned(),
    ];
    for location in earlier {
        let flags = BackupLocation { location, timeline: None }.flags();
        let words: Vec<_> = flags.iter().map(|flag| quote(flag)).collect();
        lines.push(format!("  {}", words.join(" ")));
    }
    failure.with_details(lines)
}
