//! A store with a log beside it, as a member has them, and all that it can be asked, as text.

pub(crate) mod generate;
pub(crate) mod print;

use std::borrow::Cow;
use std::fmt::Write as _;

use bytes::Bytes;
use quorate_store::command::{Operation, Proposal, Range, RequestId};
use quorate_store::{
    BytesError, ClusterTime, Command, KeyRange, Loader, LogPosition, Outcome, ReplicatedState,
    Requester, Store, UnixMs, ValueAt, Values,
};

/// Segments of the fake log are small, so that a test has many.
const SEGMENT_BYTES: usize = 1024;

/// A log that holds entries and nothing else. Segments are numbered from 1.
#[derive(Default)]
pub(crate) struct FakeLog {
    /// `None` is one that was freed.
    segments: Vec<Option<Vec<u8>>>,
}

impl FakeLog {
    pub(crate) fn append(&mut self, entry: &[u8]) -> LogPosition {
        let is_full = |segment: &Option<Vec<u8>>| {
            segment.as_ref().is_none_or(|bytes| bytes.len() >= SEGMENT_BYTES)
        };
        if self.segments.last().is_none_or(is_full) {
            self.segments.push(Some(b"head of a segment".to_vec()));
        }
        let number = self.segments.len() as u32;
        let segment = self.segments.last_mut().and_then(Option::as_mut);
        let segment = segment.expect("one was pushed if there was none");
        let position = LogPosition { segment: number, offset: segment.len() as u32 };
        segment.extend_from_slice(entry);
        position
    }

    /// The numbers of all segments, freed ones too.
    pub(crate) fn numbers(&self) -> std::ops::RangeInclusive<u32> {
        1..=self.segments.len() as u32
    }

    /// Frees what `state` does not need; the last one still takes entries.
    pub(crate) fn free(&mut self, state: &ReplicatedState) {
        let full_segments = self.segments.len().saturating_sub(1);
        for (segment, number) in self.segments[..full_segments].iter_mut().zip(1..) {
            if !state.bytes_by_segment().contains_key(&number) {
                *segment = None;
            }
        }
    }
}

impl Values for FakeLog {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let segment = (at.segment as usize).checked_sub(1);
        let segment = segment.and_then(|index| self.segments.get(index)?.as_deref());
        let start = at.offset as usize;
        segment
            .and_then(|bytes| bytes.get(start..start.checked_add(at.len as usize)?))
            .map(Cow::Borrowed)
            .ok_or(BytesError::Missing)
    }
}

/// A member without its machinery: commands go through their bytes into log and store.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) state: ReplicatedState,
    pub(crate) log: FakeLog,
    /// In milliseconds.
    pub(crate) time: ClusterTime,
    /// Who asks for what comes next.
    pub(crate) requester: Requester,
    /// The cluster's data format; 0 for the first one.
    pub(crate) format: u8,
    count: u64,
}

/// A command's bytes and their place, to be applied once more.
pub(crate) type Entry = (LogPosition, Bytes);

impl World {
    pub(crate) fn store(&self) -> &Store {
        self.state.store()
    }

    /// Encodes, stamps, logs, decodes and applies.
    pub(crate) fn apply(&mut self, operation: &Operation) -> Outcome {
        let entry = self.append(operation);
        apply(&mut self.state, &entry, &self.log)
    }

    pub(crate) fn append(&mut self, operation: &Operation) -> Entry {
        self.count += 1;
        let id = RequestId { member: 1, incarnation: 2, counter: self.count };
        let wall = UnixMs(self.time.0.saturating_add(1_800_000_000_000));
        let proposal = Proposal::requested_by(&self.requester, id, wall, operation);
        let entry = proposal.in_format(self.format).stamp(self.time);
        assert_eq!(Command::stamp_of(&entry), Some(self.time));
        let command = Command::decode(&entry).expect("what was encoded is decoded");
        assert_eq!((command.id, command.wall), (id, wall));
        let again = Proposal::requested_by(&command.requester, id, wall, &command.operation);
        let again = again.in_format(command.format).stamp(command.time);
        assert_eq!(entry, again, "decoding loses nothing of {operation:?}");
        (self.log.append(&entry), entry)
    }

    /// The store as it is after a restart.
    pub(crate) fn reloaded(&self, chunk: usize) -> ReplicatedState {
        load(&rows(&self.state, chunk)).expect("a walk's rows")
    }
}

pub(crate) fn apply(
    state: &mut ReplicatedState,
    (position, bytes): &Entry,
    values: &FakeLog,
) -> Outcome {
    let command = Command::decode(bytes).expect("it was decoded before");
    let before = state.store().revision();
    let outcome = state.apply(command, *position, values).expect("values of the log");
    assert_eq!(outcome.revision, state.store().revision());
    assert!(outcome.result.is_ok() || before == state.store().revision(), "STORE-5");
    outcome
}

/// All rows of a walk.
pub(crate) fn rows(state: &ReplicatedState, chunk: usize) -> Vec<Bytes> {
    let mut cursor = state.begin_walk();
    let mut rows = Vec::new();
    let mut take = |row: &[u8]| rows.push(Bytes::copy_from_slice(row));
    while state.walk(&mut cursor, chunk, &mut take) {}
    rows
}

pub(crate) fn load(rows: &[Bytes]) -> Result<ReplicatedState, quorate_store::command::DecodeError> {
    let [loaded, checked] = [Loader::default(), Loader::digest_only()].map(|mut loader| {
        rows.iter().try_for_each(|row| loader.row(row.clone()))?;
        loader.finish()
    });
    // The trial restore of a backup accepts the same states, without keeping their keys.
    assert_eq!(
        checked.as_ref().map(ReplicatedState::digest),
        loaded.as_ref().map(ReplicatedState::digest)
    );
    if let Ok(checked) = &checked {
        assert_eq!(checked.store().key_count() + checked.store().history_len(), 0);
    }
    loaded
}

/// All that reads can see, as text: two states with the same text answer all reads alike.
pub(crate) fn everything(state: &ReplicatedState, log: &FakeLog) -> String {
    let store = state.store();
    let membership = state.membership();
    let mut out = String::new();
    let (oldest, latest) = (store.oldest(), store.revision());
    let _ = writeln!(out, "revision {latest}, compacted {}", store.compacted());
    for revision in oldest.get().max(1)..=latest.get() {
        let request = Range {
            revision: revision as i64,
            ..Range::all(KeyRange::from_parts(Bytes::new(), Bytes::from_static(b"\0")))
        };
        let found = store.range_reply(&request, log).expect("a kept revision");
        let _ = writeln!(out, "at {revision}: {}", found.count);
        for kv in &found.kvs {
            let _ = writeln!(out, "  {}", print::key_value(kv));
        }
    }
    for change in store.changes(oldest) {
        let _ = writeln!(out, "{}", print::change(store, change, log));
        let _ = writeln!(out, "  {change:?}");
    }
    let _ = writeln!(out, "leases {:?}", store.leases());
    let _ = writeln!(out, "deadline {:?}", store.next_deadline());
    let _ = writeln!(out, "members {:?}", membership.members());
    let _ = writeln!(out, "removed {:?}", membership.removed());
    if let Some(size) = membership.cluster_size() {
        let _ = writeln!(out, "{size:?}");
    }
    let _ = writeln!(out, "alarms {:?}", store.alarms());
    let _ = writeln!(out, "{:?}", store.auth());
    out
}

/// Generates the same pseudorandom numbers for the same seed.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Less than `end`, which is not 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }
}
