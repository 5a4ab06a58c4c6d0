//! Replays the log of a timeline on one of its checkpoints, without writing anything.
//!
//! The values stay where they are. A state refers to them by segment and offset, so the segments of
//! other sources than the checkpoint's get numbers that no log uses.

use std::borrow::Cow;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_backup::Restored;
use quorate_log::{
    CheckpointReader, Corrupt, Disk, DiskError, DiskErrorKind, EntryAt, Files, FoundEntry, Journal,
    LogError, segment_name,
};
use quorate_member::{Committed, LiveValue, Purged, Recipients, StateMachine, load_checkpoint};
use quorate_store::{
    BytesError, Command, Key, MemberChange, MemberInfo, Operation, Role, Value, ValueAt, Values,
};

use crate::chain::Chain;
use crate::source::{Mark, Source};
use crate::{FirstState, WriteError};

/// The first number for a segment of another source.
const FOREIGN: u32 = 1 << 31;
/// How much of a segment is read at once, in bytes.
const WINDOW_BYTES: usize = 1 << 20;
/// How many entries are applied between two purges.
const PURGE_INTERVAL: u64 = 1_024;

/// The newest state that some sources lead to.
pub struct Rebuilt {
    /// The state.
    pub state_machine: StateMachine,
    /// Reads its values.
    pub values: Segments,
    /// Keys whose current value is corrupt in all sources.
    pub lost_values: BTreeSet<Key>,
}

/// The segments of all sources.
pub struct Segments {
    files: Vec<Files>,
    /// The source of the checkpoint.
    pub(crate) base: usize,
    /// The source and the own number of each segment from [`FOREIGN`] on.
    foreign: Vec<(usize, u32)>,
    /// The segment, offset and bytes of the last read.
    window: RefCell<(u32, u32, Bytes)>,
    /// The first error that says nothing about the data, such as a lost connection.
    failure: RefCell<Option<DiskError>>,
}

/// The replays that the sources at the positions in `group` allow.
pub(crate) struct Replay<'a> {
    sources: &'a [Source],
    group: &'a [usize],
    pub(crate) chain: Chain<'a>,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(sources: &'a [Source], group: &'a [usize]) -> Self {
        Self { sources, group, chain: Chain::of(sources, group) }
    }

    /// The checkpoints, by how far they lead. Local ones are faster to read, and newer ones leave
    /// less to replay.
    fn bases(&self) -> Vec<(usize, Mark)> {
        let bases = self.group.iter().flat_map(|source| {
            self.sources[*source].bases().into_iter().map(|base| (*source, base))
        });
        let mut bases: Vec<_> = bases.collect();
        bases.sort_by_cached_key(|(source, base)| {
            Reverse((self.chain.reach(*base), *source == 0, *base))
        });
        bases
    }

    /// The newest state up to the entry `last`, without looking at its values.
    pub(crate) fn up_to(&self, last: u64) -> Result<Option<Rebuilt>, WriteError> {
        self.bases().first().map(|base| self.replay(*base, last, false)).transpose()
    }

    /// The newest state with the fewest lost values; `None` if there is no checkpoint.
    pub(crate) fn best(&self) -> Result<Option<Rebuilt>, WriteError> {
        let rank = |rebuilt: &Rebuilt| (rebuilt.mark(), Reverse(rebuilt.lost_values.len()));
        let mut best: Option<Rebuilt> = None;
        for base in self.bases() {
            let at_best = (self.chain.reach(base.1), Reverse(0));
            if best.as_ref().is_none_or(|best| rank(best) < at_best) {
                let next = self.replay(base, u64::MAX, true)?;
                best = best.filter(|best| rank(best) >= rank(&next)).or(Some(next));
            }
        }
        Ok(best)
    }

    fn replay(
        &self,
        base: (usize, Mark),
        last: u64,
        checks_values: bool,
    ) -> Result<Rebuilt, WriteError> {
        let mut values = Segments::new(self.sources, base.0);
        let mut state_machine = self.load(base.0, base.1, &mut values)?;
        let mut lost = Vec::new();
        if checks_values {
            lost = self.repair(base, &mut state_machine, &mut values)?;
        }
        for (source, entry) in self.chain.after(base.1).take_while(|(_, one)| one.index <= last) {
            let Some(entry) = values.entry(source, entry)? else {
                break;
            };
            let index = entry.index;
            let nobody = Recipients::Nobody;
            if state_machine.apply_slice(vec![entry], &values, usize::MAX, nobody).is_err() {
                // It needs a lost value, and may have changed the state in part.
                values.check()?;
                drop(state_machine);
                return self.replay(base, index - 1, checks_values);
            }
            while index % PURGE_INTERVAL == 0 && state_machine.purge(100_000) == Purged::Part {}
        }
        lost.retain(|value| is_current(&state_machine, value));
        let lost_values = lost.into_iter().map(|value| value.key).collect();
        Ok(Rebuilt { state_machine, values, lost_values })
    }

    fn load(
        &self,
        source: usize,
        base: Mark,
        values: &mut Segments,
    ) -> Result<StateMachine, WriteError> {
        let Source { files, directory, checkpoints, .. } = &self.sources[source];
        if checkpoints.contains(&base) {
            let reader = CheckpointReader::open(files.clone(), *directory, base.1)?;
            return Ok(load_checkpoint(reader)?);
        }
        // The first state has only the founders: the members that start without having been added.
        let mut seen = BTreeSet::new();
        let mut founders = Vec::new();
        for (source, entry) in self.chain.after(base) {
            let command = values.entry(source, entry)?.map(|entry| Command::decode(&entry.data));
            if let Some(Ok(Command { operation: Operation::Member { id, change }, .. })) = command
                && seen.insert(id)
                && matches!(change, MemberChange::Publish { .. })
            {
                founders.push(MemberInfo { id, ..MemberInfo::default() });
            }
        }
        Ok(StateMachine::genesis(founders))
    }

    /// Makes the corrupt values of a checkpoint refer to intact copies. Returns those without one.
    fn repair(
        &self,
        base: (usize, Mark),
        state_machine: &mut StateMachine,
        values: &mut Segments,
    ) -> Result<Vec<LiveValue>, WriteError> {
        let mut corrupt = needed_values(state_machine);
        corrupt.retain(|value| values.get(&value.at).is_none());
        let mut entries = Segments::new(self.sources, base.0);
        let mut relocate = |value: &LiveValue, (source, segment), offset| {
            let at = ValueAt { segment: values.number(source, segment), offset, ..value.at };
            let is_intact = values.get(&at).is_some();
            let to = EntryAt { segment: at.segment, offset };
            state_machine.moved(is_intact.then(|| (value.clone(), to)));
            is_intact
        };
        for source in self.group {
            corrupt.retain(|value| {
                let mut copies = self.sources[*source].copies.iter().filter(|copy| {
                    (copy.revision, &copy.key[..]) == (value.revision.get(), &value.key[..])
                });
                !copies.any(|copy| relocate(value, (*source, copy.at.segment), copy.at.offset))
            });
        }
        for other in self.bases().into_iter().filter(|other| *other != base) {
            if corrupt.is_empty() {
                break;
            }
            let donor = self.replay(other, base.1.1, false)?;
            corrupt.retain(|value| {
                let version = donor.state_machine.store().version_at(&value.key, value.revision);
                let Some(at) = version.and_then(|version| version.location()) else {
                    return true;
                };
                !relocate(value, donor.values.origin(at.segment), at.offset)
            });
        }
        // The entry that has written a value may be intact, although no replay reaches it.
        for source in self.group.iter().filter(|at| self.sources[**at].backup.is_none()) {
            for found in self.sources[*source].runs.iter().flat_map(|run| &run.entries) {
                if corrupt.is_empty() {
                    break;
                }
                let entry = entries.entry(*source, found)?;
                let Some(Ok(command)) = entry.map(|entry| Command::decode(&entry.data)) else {
                    continue;
                };
                for put in command.operation.puts() {
                    let origin = (*source, found.at.segment);
                    let offset = found.at.offset + put.value.at;
                    corrupt.retain(|value| {
                        value.key[..] != put.key[..] || !relocate(value, origin, offset)
                    });
                }
            }
        }
        values.check()?;
        Ok(corrupt)
    }
}

/// Whether a value is the current one of its key.
fn is_current(state_machine: &StateMachine, value: &LiveValue) -> bool {
    let version = state_machine.store().live_version(&value.key);
    version.is_some_and(|version| version.revision() == value.revision)
}

/// The values that remain if the history is compacted, in the order of the log. A store that is
/// being copied keeps its history.
fn needed_values(state_machine: &StateMachine) -> Vec<LiveValue> {
    let mut values = Vec::new();
    let store = state_machine.store();
    let is_copy = store.mirror().is_some();
    store.logged_versions(&mut None, usize::MAX, &mut |key, revision, at| {
        let value = LiveValue { key: key.clone(), revision, at };
        if is_copy || is_current(state_machine, &value) {
            values.push(value);
        }
        true
    });
    values.sort_by_key(|value| value.at);
    values
}

impl Rebuilt {
    /// Reads one data directory as far as it has no hole, for an export. Also returns the damage at
    /// which later writes may be lost. `None` if the directory has no state.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn of_directory(files: Files) -> Result<Option<(Self, Option<Corrupt>)>, WriteError> {
        let sources: Vec<_> = Source::of_directory("it".into(), files)?.into_iter().collect();
        let Some(source) = sources.first() else {
            return Ok(None);
        };
        let Some(rebuilt) = Replay::new(&sources, &[0]).best()? else {
            return source.damage.first().map_or(Ok(None), |damage| Err(damage.clone().into()));
        };
        // A segment that is missing or cut off may have had the newest entries.
        let is_short = rebuilt.mark() < source.tip();
        let mut of_log = source.damage.iter().filter(|damage| damage.file.ends_with(".segment"));
        let mut damage = of_log.find(|damage| is_short || source.may_hide_entries(damage));
        if damage.is_none() && is_short {
            damage = source.damage.last();
        }
        Ok(Some((rebuilt, damage.cloned())))
    }

    /// The term and index of its last entry.
    pub(crate) fn mark(&self) -> Mark {
        let (index, term) = self.state_machine.applied();
        (term, index)
    }

    /// The voters after its last entry.
    pub(crate) fn voters(&self) -> Vec<MemberInfo> {
        let members = self.state_machine.members().into_iter();
        members.filter(|member| member.role == Role::Voter).collect()
    }

    /// The disk space that its values need, in bytes.
    pub(crate) fn value_bytes(&self) -> u64 {
        let values = needed_values(&self.state_machine).into_iter();
        values.map(|value| value.at.copy_bytes(&value.key)).sum()
    }

    /// Copies the current values to a new journal, and writes the checkpoint without the keys whose
    /// values are lost. `first` must compact the history. Returns warnings for the operator.
    ///
    /// # Errors
    /// Those of the sources and of the disk.
    pub fn write<D: Disk>(
        mut self,
        mut first: FirstState,
        journal: &mut Journal<D>,
    ) -> Result<Vec<String>, WriteError> {
        assert!(first.options.mark_compacted, "older values are not copied");
        first.omitted.append(&mut self.lost_values);
        let limit = journal.config().longest_entry() as u64;
        let mut locations = Vec::new();
        for value in needed_values(&self.state_machine) {
            let bytes = value.at.copy_bytes(&value.key);
            if bytes > limit {
                return Err(LogError::TooLarge { bytes, limit }.into());
            }
            if let Some(data) = self.values.get(&value.at) {
                journal.append_copies(&[value.with(data)], &mut locations)?;
                self.state_machine.moved(locations.pop().map(|at| (value, at)));
            } else if is_current(&self.state_machine, &value) && !first.omitted.contains(&value.key)
            {
                self.values.check()?;
                return Err(format!("the value of {:?} has become unreadable", value.key).into());
            }
        }
        first.write(Restored::latest(self.state_machine), journal)
    }
}

impl Segments {
    pub(crate) fn new(sources: &[Source], base: usize) -> Self {
        let files = sources.iter().map(|source| source.files.clone()).collect();
        let (window, failure) = Default::default();
        Self { files, base, foreign: Vec::new(), window, failure }
    }

    /// The number by which the state refers to a segment of a source.
    fn number(&mut self, source: usize, segment: u32) -> u32 {
        if source == self.base {
            return segment;
        }
        let position = self.foreign.iter().rposition(|known| *known == (source, segment));
        let position = position.unwrap_or_else(|| {
            self.foreign.push((source, segment));
            self.foreign.len() - 1
        });
        FOREIGN + position as u32
    }

    /// The inverse of [`Self::number`].
    fn origin(&self, number: u32) -> (usize, u32) {
        let foreign = number.checked_sub(FOREIGN).and_then(|at| self.foreign.get(at as usize));
        foreign.copied().unwrap_or((self.base, number))
    }

    /// Reads an entry; `None` if it has become corrupt since the scan.
    pub(crate) fn entry(
        &mut self,
        source: usize,
        &FoundEntry { index, term, at, len, crc }: &FoundEntry,
    ) -> Result<Option<Committed>, WriteError> {
        let segment = self.number(source, at.segment);
        let offset = at.offset;
        let data = self.get(&ValueAt { segment, offset, len, crc });
        self.check()?;
        let location = Some(EntryAt { segment, offset });
        Ok(data.map(|data| Committed { index, term, data, location }))
    }

    /// Reads a value; `None` if it is corrupt, or after a failure that [`Self::check`] reports.
    fn get(&self, at: &ValueAt) -> Option<Bytes> {
        let mut window = self.window.borrow_mut();
        let len = at.len as usize;
        let within = |(segment, offset, bytes): &(u32, u32, Bytes)| {
            let start = at.offset.checked_sub(*offset)? as usize;
            (*segment == at.segment && start + len <= bytes.len()).then_some(start)
        };
        if within(&window).is_none() {
            // A bad block further on must not hide this value.
            let bytes = self.fetch(at, len.max(WINDOW_BYTES)).or_else(|| self.fetch(at, len))?;
            *window = (at.segment, at.offset, bytes);
        }
        // A slice would keep the whole window in memory for as long as the state has its key.
        let bytes = Bytes::copy_from_slice(&window.2[within(&window)?..][..len]);
        Value::verifies(at, &bytes).then_some(bytes)
    }

    fn fetch(&self, at: &ValueAt, len: usize) -> Option<Bytes> {
        self.check().ok()?;
        let (source, segment) = self.origin(at.segment);
        let files = &self.files[source];
        let name = segment_name(segment);
        let read = files.len(&name).and_then(|file_len| {
            let mut bytes = vec![0; len.min(file_len.saturating_sub(at.offset.into()) as usize)];
            let count = files.read_at(&name, at.offset.into(), &mut bytes)?;
            Ok(Bytes::from(bytes).split_to(count))
        });
        if let Err(error) = &read {
            // A running member has freed it since the survey, so it is not damaged.
            let is_freed = error.kind == DiskErrorKind::NotFound && files.len(&name).is_ok();
            if is_freed || error.kind == DiskErrorKind::Other {
                self.failure.replace(Some(error.clone()));
            }
        }
        read.ok()
    }

    fn check(&self) -> Result<(), DiskError> {
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }
}

impl Values for Segments {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.get(at).map(|bytes| Cow::Owned(bytes.into())).ok_or(BytesError::Missing)
    }
}
