//! One place that has data of a cluster: a data directory, or one timeline of a backup.

use std::collections::BTreeSet;

use quorate_backup::{
    BackupError, Catalog, Folder, RecoveryTarget, Repository, Restored, restore, restore_index,
};
use quorate_log::{
    CheckpointWriter, CopyLocation, Corrupt, DirectoryId, Disk, EntryAt, Files, FoundEntry,
    HardState, Journal, MemoryDisk, Position, Run, scan, segment_number,
};
use quorate_member::{StateMachine, write_rows};
use quorate_planted::planted;
use quorate_store::{Ancestry, Cursor, Epoch, MemberInfo, Timeline, UnixMs, WriteId};

use crate::WriteError;

/// The term and index of an entry. Their order is that of Raft's elections.
pub(crate) type Mark = (u64, u64);

/// The state of a new cluster, which is known even if its checkpoint is damaged.
pub(crate) const GENESIS: Mark = (1, 1);

pub(crate) struct Source {
    /// What the operator calls it.
    pub(crate) name: String,
    pub(crate) files: Files,
    pub(crate) directory: DirectoryId,
    pub(crate) cluster: Option<u64>,
    pub(crate) member: Option<u64>,
    /// The last entries of its valid checkpoints, newest first.
    pub(crate) checkpoints: Vec<Mark>,
    /// Those of a backup have no data, and serve only for comparisons.
    pub(crate) runs: Vec<Run>,
    pub(crate) copies: Vec<CopyLocation>,
    pub(crate) damage: Vec<Corrupt>,
    pub(crate) backup: Option<(Repository, Catalog)>,
    /// The operator has given it up before, or nobody has written to it.
    pub(crate) is_optional: bool,
    /// If a rescue has fenced it, and another source has that rescue's cluster: the last entry that
    /// the rescue has read.
    pub(crate) rescued_up_to: Option<Mark>,
    pub(crate) summary: Summary,
    /// The past of its last committed entry. After a hole in the log, it may lack earlier epochs.
    pub(crate) past: Ancestry,
}

/// The committed state that a source has by itself.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) applied: u64,
    pub(crate) members: Vec<MemberInfo>,
    /// The number of voters that its cluster keeps by itself, if any.
    pub(crate) size: Option<u32>,
    pub(crate) ancestry: Ancestry,
    /// 0 if it has no state.
    pub(crate) revision: u64,
    pub(crate) last_write: Option<UnixMs>,
    pub(crate) newest_write: Option<WriteId>,
    /// Its last command, without data. A checkpoint has it even if the log was freed.
    pub(crate) last_command: Option<Run>,
    /// It has never had a key or a user.
    pub(crate) is_unused: bool,
}

impl Summary {
    pub(crate) fn of(state_machine: &StateMachine) -> Self {
        let store = state_machine.store();
        let last_command = state_machine.last_command();
        Self {
            applied: state_machine.applied().0,
            members: state_machine.members(),
            size: state_machine.membership().cluster_size().map(|size| size.voters),
            ancestry: state_machine.ancestry().clone(),
            revision: store.revision().get(),
            last_write: store.newest_wall().filter(|wall| wall.0 > 0),
            newest_write: store.newest_write(),
            last_command: last_command
                .map(|entry| Run { entries: vec![entry], commit: entry.index }),
            is_unused: store.is_unused(),
        }
    }
}

impl Source {
    /// Reads a data directory. Returns `None` if it has neither a state nor entries.
    pub(crate) fn of_directory(name: String, files: Files) -> Result<Option<Self>, WriteError> {
        let scanned = scan(&files).map_err(|error| format!("cannot read {name}: {error}"))?;
        let Some(remains) = scanned else {
            return Ok(None);
        };
        let source = Self {
            cluster: remains.identity.as_ref().map(|identity| identity.cluster),
            member: remains.identity.map(|identity| identity.member),
            checkpoints: remains.checkpoints.iter().map(|head| (head.term, head.index)).collect(),
            runs: remains.runs,
            copies: remains.copies,
            damage: remains.damage,
            ..Self::new(name, files, remains.directory)
        };
        if planted!(SkipsDamagedSource) && !source.damage.is_empty() {
            return Ok(None);
        }
        Ok((source.tip() > (0, 0)).then_some(source))
    }

    /// Reads the end of a backup's log, and the chunks with these indexes, so that other sources
    /// can be compared with it. Returns `None` if the backup is empty.
    pub(crate) fn of_backup(
        name: String,
        location: &Repository,
        folder: &Folder,
        indexes: &[u64],
    ) -> Result<Option<Self>, BackupError> {
        let repository = location.timeline(folder.id());
        // The plan compares the record with all sources, and not only with this one.
        let catalog = Catalog { recorded_end: None, record_damage: None, ..repository.catalog()? };
        let mut source = Self::new(name, Files::of(MemoryDisk::default()), DirectoryId([0; 16]));
        let last = catalog.log.last().map_or(0, |chunk| chunk.end.index);
        for chunk in &catalog.log {
            let has = |index: &u64| (chunk.first..=chunk.end.index).contains(index);
            if !has(&last) && !indexes.iter().any(has) {
                continue;
            }
            let entries = match repository.entries_of(chunk) {
                // The restore reports it.
                Err(BackupError::Corrupt(..)) => continue,
                entries => (chunk.first..).zip(entries?),
            };
            let found = |(index, (term, data)): (u64, (u64, bytes::Bytes))| {
                FoundEntry::new(index, term, EntryAt::default(), &data)
            };
            source.runs.push(Run { entries: entries.map(found).collect(), commit: u64::MAX });
        }
        let Some((_, end)) = catalog.periods().pop() else {
            return Ok(None);
        };
        source.summary.revision = end.revision;
        source.summary.last_write = Some(end.time);
        source.cluster = folder.cluster_id();
        source.summary.ancestry.timeline = Some(folder.timeline.clone());
        source.summary.ancestry.client_writes = folder.client_writes();
        source.backup = Some((repository, catalog));
        Ok(Some(source))
    }

    pub(crate) fn new(name: String, files: Files, directory: DirectoryId) -> Self {
        Self {
            name,
            files,
            directory,
            cluster: None,
            member: None,
            checkpoints: Vec::new(),
            runs: Vec::new(),
            copies: Vec::new(),
            damage: Vec::new(),
            backup: None,
            is_optional: false,
            rescued_up_to: None,
            summary: Summary::default(),
            past: Ancestry::default(),
        }
    }

    /// The timeline of its committed state, if it has one.
    pub(crate) fn timeline(&self) -> Option<&Timeline> {
        self.summary.ancestry.timeline.as_ref()
    }

    /// Whether it is a backup whose state was not downloaded yet.
    pub(crate) fn needs_download(&self) -> bool {
        self.backup.is_some() && self.checkpoints.is_empty()
    }

    /// Restores the newest state of a backup to `scratch`, as its only checkpoint.
    pub(crate) fn download(
        &mut self,
        mut scratch: Journal<impl Disk + 'static>,
    ) -> Result<(), WriteError> {
        let (repository, catalog) = self.backup.as_ref().expect("only a backup is downloaded");
        let restored = match restore(repository, catalog, RecoveryTarget::Latest, &mut scratch) {
            Err(BackupError::Corrupt(file, what)) => {
                let error = BackupError::corrupt(&file, &what);
                let end = catalog.before(&file).ok_or(error)?;
                self.damage.push(Corrupt::new(file, 0, what));
                restore_index(repository, end.index, &mut scratch)?
            }
            // The log has a gap that no full copy follows.
            Err(BackupError::NotCovered(_)) => {
                let (_, end) = catalog.periods().pop().ok_or(BackupError::NoCopy)?;
                restore_index(repository, end.index, &mut scratch)?
            }
            restored => restored?,
        };
        write_checkpoint(&restored, &mut scratch)?;
        let (index, term) = restored.state_machine.applied();
        self.directory = scratch.directory();
        self.files = Files::of(scratch.disk().clone());
        self.checkpoints = vec![(term, index)];
        self.summary = Summary::of(&restored.state_machine);
        self.past = self.summary.ancestry.clone();
        Ok(())
    }

    /// The states from which its log can be replayed, newest first.
    pub(crate) fn bases(&self) -> Vec<Mark> {
        let has_whole_log = self.runs.first().is_some_and(|run| run.get(GENESIS.1 + 1).is_some());
        if self.checkpoints.is_empty() && has_whole_log && self.backup.is_none() {
            vec![GENESIS]
        } else {
            self.checkpoints.clone()
        }
    }

    /// Its newest entry, whether or not the entries before it can be read.
    pub(crate) fn tip(&self) -> Mark {
        self.last_mark(|run| run.entries.last())
    }

    /// Its newest entry that is known to be committed.
    pub(crate) fn committed(&self) -> Mark {
        self.last_mark(|run| run.get(run.commit.min(run.entries.last()?.index)))
    }

    /// Its last command that is known to be committed; `None` if it has none.
    pub(crate) fn last_committed_command(&self) -> Option<Mark> {
        let commands = self.runs.iter().flat_map(committed_entries).filter(|entry| entry.len > 0);
        let Epoch { term, last_index, .. } = self.summary.ancestry.epochs.last();
        let mut of_state = (last_index > 0).then_some((term, last_index));
        // Commands from before timelines have no epochs, so a checkpoint may end with one.
        if self.timeline().is_none() && self.has_started_member() {
            of_state = self.checkpoints.first().copied();
        }
        commands.map(|entry| (entry.term, entry.index)).chain(of_state).max()
    }

    /// The entries after its last committed one. Those of earlier runs may have been replaced.
    pub(crate) fn tail(&self) -> &[FoundEntry] {
        let Some(run) = self.runs.last() else { return &[] };
        let committed = self.committed();
        &run.entries[run.entries.partition_point(|entry| (entry.term, entry.index) <= committed)..]
    }

    /// The past of its state, and that of its last committed entry.
    pub(crate) fn pasts(&self) -> [&Ancestry; 2] {
        [&self.summary.ancestry, &self.past]
    }

    /// Its runs, and the last command of its state.
    pub(crate) fn comparable_runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter().chain(&self.summary.last_command)
    }

    fn last_mark(&self, of_run: impl Fn(&Run) -> Option<&FoundEntry>) -> Mark {
        let entries = self.runs.iter().filter_map(of_run).map(|entry| (entry.term, entry.index));
        entries.chain(self.checkpoints.iter().copied()).max().unwrap_or_default()
    }

    /// Whether entries after its newest one may have been in this damaged part.
    pub(crate) fn may_hide_entries(&self, damage: &Corrupt) -> bool {
        let Some(segment) = segment_number(&damage.file) else {
            return self.backup.is_some();
        };
        let last = self.runs.last().and_then(|run| run.entries.last()).map(|entry| entry.at);
        last < Some(EntryAt { segment, offset: damage.offset as u32 })
    }

    /// Whether it has only the first state of a new or restored cluster, in which no member has
    /// started yet. Nothing in it tells that cluster from another one with the same id.
    pub(crate) fn is_blank(&self) -> bool {
        self.backup.is_none() && !self.has_started_member() && self.commands().next().is_none()
    }

    fn has_started_member(&self) -> bool {
        self.summary.members.iter().any(|member| member.storage.directory != 0)
    }

    /// Whether it has entries that [`Self::summary`] lacks.
    pub(crate) fn may_have_later_writes(&self) -> bool {
        !self.damage.is_empty() || self.tip().1 > self.summary.applied
    }

    /// The index of the last entry of a backup.
    pub(crate) fn last_backed_up(&self) -> Option<u64> {
        self.backup.as_ref().map(|(_, catalog)| catalog.last_index())
    }

    /// Whether it has this very entry.
    pub(crate) fn has(&self, entry: &FoundEntry) -> bool {
        self.runs.iter().any(|run| is_among(entry, &run.entries))
    }

    /// Whether both certainly belong to one cluster: they know the same directory, whose id is
    /// random, or have the same command at one index.
    pub(crate) fn is_related(&self, other: &Self) -> bool {
        let directories = |source: &Self| {
            let recorded = source.summary.members.iter().map(|member| member.storage.directory);
            let local = source.backup.is_none().then(|| source.storage());
            recorded.chain(local).filter(|id| *id != 0).collect::<BTreeSet<_>>()
        };
        !directories(self).is_disjoint(&directories(other))
            || self.commands().any(|entry| other.has(entry))
    }

    /// The part of a directory that ends with its last shared command. Commands have a request id
    /// and a time, so none arises twice.
    pub(crate) fn common_past(&self, is_shared: impl Fn(&FoundEntry) -> bool) -> Option<Self> {
        let index = self.commands().filter(|entry| is_shared(entry)).last()?.index;
        let runs = self.runs.iter().map(|run| {
            let count = run.entries.partition_point(|entry| entry.index <= index);
            Run { entries: run.entries[..count].to_vec(), commit: run.commit.min(index) }
        });
        let name = format!("{} before the timelines diverged", self.name);
        Some(Self {
            cluster: self.cluster,
            checkpoints: self.checkpoints.iter().copied().filter(|base| base.1 <= index).collect(),
            runs: runs.filter(|run| !run.entries.is_empty()).collect(),
            copies: self.copies.clone(),
            is_optional: true,
            ..Self::new(name, self.files.clone(), self.directory)
        })
    }

    /// Its entries, oldest first, without the empty ones with which terms begin.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &FoundEntry> {
        self.runs.iter().flat_map(|run| &run.entries).filter(|entry| entry.len > 0)
    }

    /// The id of its directory, as a cluster records it.
    pub(crate) fn storage(&self) -> u128 {
        u128::from_be_bytes(self.directory.0)
    }
}

/// The entries of a run that it knows to be committed.
pub(crate) fn committed_entries(run: &Run) -> &[FoundEntry] {
    &run.entries[..run.entries.partition_point(|entry| entry.index <= run.commit)]
}

/// Whether consecutive entries include this very entry.
pub(crate) fn is_among(entry: &FoundEntry, entries: &[FoundEntry]) -> bool {
    let position = entries.binary_search_by_key(&entry.index, |other| other.index);
    position.is_ok_and(|at| (entries[at].term, entries[at].crc) == (entry.term, entry.crc))
}

/// Makes a directory of `scratch`, which has the values of a restored state.
pub(crate) fn write_checkpoint<D: Disk>(
    restored: &Restored,
    scratch: &mut Journal<D>,
) -> Result<(), WriteError> {
    scratch.sync()?;
    let Restored { state_machine, head, .. } = restored;
    let (index, term) = state_machine.applied();
    let disk = scratch.disk().clone();
    let position = Position::after(index, HardState::default());
    let meta = StateMachine::meta(state_machine.format(), state_machine.time());
    let writer = CheckpointWriter::begin(disk, scratch.directory(), index, term, &position, &meta)?;
    write_rows(writer, head, state_machine.state(), Cursor::of_versions(head))?;
    Ok(())
}
