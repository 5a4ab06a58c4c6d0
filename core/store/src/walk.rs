//! The state as rows, for checkpoints and snapshots.
//!
//! A walk emits the state at one revision, in steps. Commands may be applied between two steps,
//! because versions never change. [`Store::purge`] must not be called before the walk has ended.
//!
//! Format: docs/formats/state.md.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::auth::{Auth, RowCursor};
use crate::chain::{Chain, Versioned};
use crate::codec::row::{
    ALARM, ANCESTRY, CLOCK_TIMES, DIR, HEAD, KEY, LEASE, MEMBER, MIRROR, REMOVED, SIZE,
};
use crate::codec::{Wire as _, Write};
use crate::map::{KeyMap, touch_key};
use crate::mirror::Mirror;
use crate::{
    Alarm, AlarmBy, Ancestry, ClusterSize, Deadline, DirVersion, ExpiresBy, Key, KeyVersion,
    LeaseTime, LeaseTimes, MemberInfo, ReplicatedState, Revision, Store, UnixMs, V2Event, Value,
    ValueAt,
};

/// The position of a walk.
#[derive(Clone, Debug)]
pub struct Cursor {
    head: Arc<Head>,
    stage: Stage,
    /// End after the first stage.
    one_stage: bool,
}

/// Everything but keys and directories, as it was when a walk began, because it has no versions.
///
/// The parts that can be large share their memory with the state.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Head {
    /// The latest revision.
    pub revision: Revision,
    /// The revision of the last compaction; -1 if there was none.
    pub compacted: i64,
    /// Digest of all past writes, a part of [`Store::digest`].
    pub written: u64,
    /// The leases.
    pub leases: LeaseTimes,
    /// The members.
    pub members: Vec<MemberInfo>,
    /// Ids of removed members.
    pub removed: Arc<BTreeSet<u64>>,
    /// The size that the cluster keeps by itself, if any.
    pub size: Option<ClusterSize>,
    /// The timeline, and what tells this state from a copy.
    pub ancestry: Ancestry,
    /// The raised alarms.
    pub alarms: Vec<(Alarm, AlarmBy)>,
    /// Users and roles.
    pub auth: Auth,
    /// The state as a mirror, if the store is one.
    pub mirror: Option<Mirror>,
}

impl Head {
    /// As [`Store::is_incomplete`].
    pub fn is_incomplete(&self) -> bool {
        self.mirror.is_some_and(|mirror| self.revision < mirror.complete_at)
    }
}

#[derive(Clone, Debug)]
enum Stage {
    Head,
    /// The leases from this id on, and then the members and alarms.
    Leases(i64),
    /// Users and roles, and then the rest of the head.
    Auth(RowCursor),
    /// Undo marks of the revisions after this one.
    UndoMarks(Revision),
    /// Wall-clock times of the revisions after this one.
    ClockTimes(Revision),
    /// The versions after this one of this key.
    Keys(Option<(Key, Revision)>),
    Dirs(Option<(Key, Revision)>),
    Done,
}

impl ReplicatedState {
    /// Begins a walk of the current state.
    pub fn begin_walk(&self) -> Cursor {
        Cursor::new(self.head(), Stage::Head)
    }

    /// Copies what has no versions.
    pub fn head(&self) -> Head {
        Head {
            members: self.membership.members.values().cloned().collect(),
            removed: self.membership.removed.clone(),
            size: self.membership.size.clone(),
            ancestry: self.ancestry.clone(),
            ..self.store.head()
        }
    }

    /// See [`Store::walk`].
    pub fn walk(&self, cursor: &mut Cursor, max: usize, out: &mut dyn FnMut(&[u8])) -> bool {
        self.store.walk(cursor, max, out)
    }
}

impl Store {
    /// Copies what has no versions. [`ReplicatedState::head`] adds the members.
    pub fn head(&self) -> Head {
        let is_valid = self.compacted <= self.revision.to_wire();
        assert!(is_valid, "the loader refuses a later compaction");
        Head {
            revision: self.revision,
            compacted: self.compacted,
            written: self.written,
            leases: self.lease_times.clone(),
            alarms: self.alarms.clone().into_iter().collect(),
            auth: self.auth.clone(),
            mirror: self.mirror,
            ..Head::default()
        }
    }

    /// Emits the next rows: at most `max` versions (not 0), and as many keys, leases, users or
    /// roles. Returns whether more are left.
    pub fn walk(&self, cursor: &mut Cursor, max: usize, out: &mut dyn FnMut(&[u8])) -> bool {
        assert!(max > 0, "a step leads on");
        let stage = core::mem::replace(&mut cursor.stage, Stage::Done);
        cursor.stage = match self.walk_stage(&cursor.head, stage, max, out) {
            Stage::Keys(None) if cursor.one_stage => Stage::Done,
            stage => stage,
        };
        !matches!(cursor.stage, Stage::Done)
    }

    /// Emits the next rows, and returns the stage that follows them.
    fn walk_stage(
        &self,
        head: &Head,
        stage: Stage,
        max: usize,
        out: &mut dyn FnMut(&[u8]),
    ) -> Stage {
        match stage {
            Stage::Head => {
                // Leases, members and users have no versions, so they come from the copy in the
                // cursor.
                head.first_row(out);
                self.walk_stage(head, Stage::Leases(i64::MIN), max, out)
            }
            Stage::Leases(first) => {
                let mut leases = head.leases.starting_at(first);
                leases.by_ref().take(max).for_each(|lease| lease_row(lease, out));
                if let Some(next) = leases.next() {
                    return Stage::Leases(next.id);
                }
                head.rows_after_leases(out);
                self.walk_stage(head, Stage::Auth(RowCursor::Head), max, out)
            }
            Stage::Auth(next) => {
                if let Some(next) = head.auth.rows(next, max, out) {
                    return Stage::Auth(next);
                }
                head.rows_after_auth(out);
                Stage::UndoMarks(Revision::ZERO)
            }
            Stage::UndoMarks(after) => {
                let first = after.next().max(Revision::oldest_after(head.compacted));
                match self.undo_marks.rows(first..=head.revision, max, out) {
                    Some(last) => Stage::UndoMarks(last),
                    None => self.walk_stage(head, Stage::ClockTimes(Revision::ZERO), max, out),
                }
            }
            Stage::ClockTimes(after) => match self.clock_times(after, head.revision, max, out) {
                Some(last) => Stage::ClockTimes(last),
                None => Stage::Keys(None),
            },
            Stage::Keys(after) => match walk_map(&self.keys, after, head, max, out, key_row) {
                Some(last) => Stage::Keys(Some(last)),
                None => Stage::Dirs(None),
            },
            Stage::Dirs(after) => match walk_map(&self.dirs, after, head, max, out, dir_row) {
                Some(last) => Stage::Dirs(Some(last)),
                None => Stage::Done,
            },
            Stage::Done => Stage::Done,
        }
    }

    /// Emits a row of the wall-clock times of up to `max` revisions after `resume_after`. Returns
    /// the last one if there may be more.
    fn clock_times(
        &self,
        resume_after: Revision,
        last: Revision,
        max: usize,
        out: &mut dyn FnMut(&[u8]),
    ) -> Option<Revision> {
        let changes = self.changes(resume_after.next());
        let mut left = max;
        let mut row = Vec::new();
        row.u8(CLOCK_TIMES);
        let mut before = (Revision::ZERO, UnixMs(0));
        for change in changes.take_while(|change| change.revision <= last) {
            // All changes of a revision have the same time.
            if change.revision == before.0 {
                continue;
            }
            if left == 0 {
                break;
            }
            left -= 1;
            // Differences to the previous revision and time are small, and take few bytes.
            row.varint(change.revision.get() - before.0.get());
            row.varint(zigzag(before.1.0, change.wall.0));
            before = (change.revision, change.wall);
        }
        // No row is emitted without times.
        if left < max {
            out(&row);
        }
        (left == 0).then_some(before.0)
    }
}

/// This many bytes of a key count as another version, so that the rows of a step are short even if
/// the keys are long.
const KEY_BYTES_PER_VERSION: usize = 1 << 10;

/// Emits rows of up to `max` versions after `after`. Returns the last one if there may be more. A
/// key with many versions takes several rows. Omits compacted versions even if they are not purged,
/// because other members may no longer have their values.
fn walk_map<V: Versioned>(
    map: &KeyMap<Chain<V>>,
    after: Option<(Key, Revision)>,
    head: &Head,
    max: usize,
    out: &mut dyn FnMut(&[u8]),
    encode: impl Fn(&Key, &[&V], &mut Vec<u8>),
) -> Option<(Key, Revision)> {
    // The bounds are those of the walk's start. Later writes and compactions do not affect it.
    let oldest = Revision::oldest_after(head.compacted);
    let (start, mut resume_after) = match &after {
        None => (Bound::Unbounded, Revision::ZERO),
        Some((key, resume_after)) => (Bound::Included(&key[..]), *resume_after),
    };
    let mut left = max;
    let mut row = Vec::new();
    let mut versions: Vec<&V> = Vec::new();
    let blocks = map.blocks((start, Bound::Unbounded));
    for (key, chain) in blocks.flat_map(|(entries, _)| touch_all(entries)) {
        // The previous call stopped within this key, and has counted it already.
        let is_resumed = resume_after > Revision::ZERO;
        // Versions that were written after the walk began are left out.
        let after = resume_after.max(chain.removed_up_to(oldest));
        versions.clear();
        versions.extend(chain.between(after, head.revision).take(left));
        resume_after = Revision::ZERO;
        if !versions.is_empty() {
            encode(key, &versions, &mut row);
            out(&row);
        } else if is_resumed {
            continue;
        }
        // Keys without versions count too: visiting them takes time.
        left = left.saturating_sub(versions.len().max(1) + key.len() / KEY_BYTES_PER_VERSION);
        if left == 0 {
            // If the key had no versions to emit, continue after all of them.
            let last = versions.last().map_or(head.revision, |last| last.revision());
            return Some((key.clone(), last));
        }
    }
    None
}

/// Loads the keys and versions of a block at once, so that their cache misses overlap.
fn touch_all<V: Versioned>(entries: &[(Key, Chain<V>)]) -> &[(Key, Chain<V>)] {
    for (key, chain) in entries {
        touch_key(key);
        chain.touch();
    }
    entries
}

impl Cursor {
    fn new(head: Head, stage: Stage) -> Self {
        Self { head: Arc::new(head), stage, one_stage: false }
    }

    /// A walk of the rows after those of `head`, whose revision may be any that is not
    /// compacted.
    pub fn of_versions(head: &Head) -> Self {
        Self::new(head.clone(), Stage::UndoMarks(Revision::ZERO))
    }

    /// A walk of only the wall-clock times up to this revision.
    pub fn of_clock_times(revision: Revision) -> Self {
        Self::of(revision, Stage::ClockTimes(Revision::ZERO))
    }

    /// A walk of only the directories at `revision`.
    pub fn of_directories(revision: Revision) -> Self {
        Self::of(revision, Stage::Dirs(None))
    }

    fn of(revision: Revision, stage: Stage) -> Self {
        let head = Head { revision, ..Head::default() };
        Self { one_stage: true, ..Self::new(head, stage) }
    }

    /// The revision that the walk covers.
    pub fn revision(&self) -> Revision {
        self.head.revision
    }

    /// The data copied when the walk began.
    pub fn head(&self) -> &Head {
        &self.head
    }
}

impl Head {
    /// Emits its rows, which come before all others.
    pub fn rows(&self, out: &mut dyn FnMut(&[u8])) {
        self.first_row(out);
        // Leases come before keys, because the loader attaches each key to its lease.
        self.leases.iter().for_each(|lease| lease_row(lease, out));
        self.rows_after_leases(out);
        self.auth.rows(RowCursor::Head, usize::MAX, out);
        self.rows_after_auth(out);
    }

    fn first_row(&self, out: &mut dyn FnMut(&[u8])) {
        head_row(out, HEAD, |row| {
            row.u64(self.revision.get());
            row.i64(self.compacted);
            row.u64(self.written);
        });
    }

    fn rows_after_leases(&self, out: &mut dyn FnMut(&[u8])) {
        for member in &self.members {
            head_row(out, MEMBER, |row| member.encode(row));
        }
        for id in self.removed.iter() {
            head_row(out, REMOVED, |row| row.u64(*id));
        }
        if let Some(size) = &self.size {
            head_row(out, SIZE, |row| size.encode(row));
        }
        if self.ancestry != Ancestry::default() {
            head_row(out, ANCESTRY, |row| self.ancestry.encode(row));
        }
        for (alarm, by) in &self.alarms {
            head_row(out, ALARM, |row| {
                alarm.encode(row);
                by.encode(row);
            });
        }
    }

    fn rows_after_auth(&self, out: &mut dyn FnMut(&[u8])) {
        if let Some(mirror) = &self.mirror {
            head_row(out, MIRROR, |row| mirror.encode(row));
        }
    }
}

/// Encodes a key and some of its versions, oldest first.
pub fn key_row(key: &Key, versions: &[&KeyVersion], row: &mut Vec<u8>) {
    begin_row(KEY, key, versions.len(), row);
    let mut before = Revision::ZERO;
    for version in versions {
        let value = &*version.value();
        let expiry = version.expiry().ends();
        let logged = u8::from(!matches!(value, Value::Inline(_)));
        let kind = match expiry {
            None => 0,
            Some(ExpiresBy::Lease(_)) => 1,
            Some(ExpiresBy::Deadline(_)) => 2,
        };
        encode_stamp(*version, version.v2_event(), &mut before, row);
        row.u8(logged | kind << 1);
        // The distance to the creation is usually a smaller number than the revision.
        row.varint(version.revision().get() - version.create().get());
        row.varint(version.count());
        match value {
            Value::Inline(bytes) => {
                row.varint(bytes.len() as u64);
                row.extend_from_slice(bytes);
            }
            // Only the location: the value itself stays in the log.
            Value::Logged(at) => encode_location(at, row),
            Value::Unsynced(value) => encode_location(&value.at(), row),
        }
        match expiry {
            None => {}
            Some(ExpiresBy::Lease(id)) => row.i64(*id),
            Some(ExpiresBy::Deadline(deadline)) => encode_deadline(deadline, row),
        }
    }
}

/// Encodes a directory and some of its versions, oldest first.
pub fn dir_row(path: &Key, versions: &[&DirVersion], row: &mut Vec<u8>) {
    begin_row(DIR, path, versions.len(), row);
    let mut before = Revision::ZERO;
    for version in versions {
        encode_stamp(*version, version.v2_event, &mut before, row);
        row.u8(u8::from(version.tombstone) | u8::from(version.deadline.is_some()) << 1);
        row.varint(version.created.get());
        row.varint(version.modified.get());
        if let Some(deadline) = &version.deadline {
            encode_deadline(deadline, row);
        }
    }
}

/// Whether a row is of a kind that [`Cursor::of_directories`] or [`Cursor::of_clock_times`] emits.
pub fn is_dir_or_clock_row(row: &[u8]) -> bool {
    matches!(row.first(), Some(&(DIR | CLOCK_TIMES)))
}

fn begin_row(kind: u8, key: &Key, versions: usize, row: &mut Vec<u8>) {
    row.clear();
    row.u8(kind);
    row.varint(key.len() as u64);
    row.extend_from_slice(key);
    row.varint(versions as u64);
}

fn lease_row(lease: LeaseTime, out: &mut dyn FnMut(&[u8])) {
    head_row(out, LEASE, |row| {
        row.i64(lease.id);
        row.i64(lease.ttl_s);
        lease.ends.iter().for_each(|ends| row.u64(ends.0));
    });
}

fn head_row(out: &mut dyn FnMut(&[u8]), kind: u8, encode: impl FnOnce(&mut Vec<u8>)) {
    let mut row = Vec::from([kind]);
    encode(&mut row);
    out(&row);
}

/// Encodes the common fields; the revision as its distance to the previous version in the row.
fn encode_stamp(version: &impl Versioned, v2: V2Event, before: &mut Revision, row: &mut Vec<u8>) {
    row.varint(version.revision().get() - before.get());
    *before = version.revision();
    row.varint(version.sub().into());
    row.u8(v2.to_bits());
}

fn encode_location(at: &ValueAt, row: &mut Vec<u8>) {
    for number in [at.segment, at.offset, at.len] {
        row.varint(number.into());
    }
    row.u32(at.crc);
}

fn encode_deadline(deadline: &Deadline, row: &mut Vec<u8>) {
    row.varint(deadline.at.0);
    row.varint(deadline.expiration.0);
}

/// Encodes the difference of two numbers as Protocol Buffers encode `sint64`: small differences in
/// both directions become small numbers.
pub(crate) fn zigzag(before: u64, now: u64) -> u64 {
    let step = now.wrapping_sub(before) as i64;
    (step << 1 ^ step >> 63) as u64
}

/// Reverses [`zigzag`].
pub(crate) fn unzigzag(before: u64, step: u64) -> u64 {
    before.wrapping_add((step >> 1) ^ (step & 1).wrapping_neg())
}
