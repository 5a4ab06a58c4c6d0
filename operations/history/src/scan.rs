//! A cursor over the writes of a period.
//!
//! SCAN-1: each write of the period is returned once and in order, or it is part of a reported gap.
//!     This holds across compactions, and across the stores of a backup, whose histories overlap.

use bytes::Bytes;
use quorate_planted::test_assert;
use quorate_proto::inspect::{Gap, RawValue, RawWrite};
use quorate_store::{Key, KeyKind, Position, Revision, UnixMs, ValueError};

use crate::source::{Bound, Moment, Source};

/// A step ends once it has examined or copied this many bytes of keys and values.
pub(crate) const STEP_BYTES: usize = 512 << 10;
/// A shorter key counts as this long, which limits a step to 4,096 keys.
pub(crate) const MIN_KEY_BYTES: usize = 128;

/// One write of one key.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) key: Key,
    pub(crate) position: Position,
    /// By the clock of the member that received it.
    pub(crate) time: UnixMs,
    /// `None` if the key did not exist.
    pub(crate) before: Option<Bytes>,
    /// `None` for a deletion.
    pub(crate) after: Option<Bytes>,
}

/// What one step has copied out of a store.
#[derive(Debug, Default)]
pub struct Batch {
    pub(crate) writes: Vec<Write>,
    /// Where a scan of writes continues. `None` while its first write is not found.
    pub(crate) next: Option<Position>,
    /// The revision of its store.
    pub(crate) revision: Revision,
    pub(crate) gap: Option<Gap>,
    /// See [`Scan::untimed`].
    pub(crate) untimed: Revision,
    /// Whether the same store has more.
    pub(crate) has_more: bool,
    /// Whether the period has ended, so that later stores have nothing.
    pub(crate) is_last: bool,
    /// The last key that a scan of keys has examined.
    pub(crate) last_key: Option<Key>,
}

/// A period, and how far it was read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scan {
    /// The first write. `None`: the oldest one that there is.
    pub(crate) since: Option<Moment>,
    /// The last write. `None`: the latest.
    pub(crate) until: Option<Moment>,
    pub(crate) next: Option<Position>,
    /// While `next` is unknown: the period is known to begin after this revision.
    passed: Option<Revision>,
    /// The last imported revision, if the period may begin before it; otherwise zero.
    pub(crate) untimed: Revision,
}

impl Scan {
    pub(crate) fn new(since: Option<Moment>, until: Option<Moment>) -> Self {
        Self { since, until, ..Self::default() }
    }

    /// Continues after a batch.
    pub(crate) fn advance(&mut self, batch: &Batch) {
        self.next = batch.next;
        self.untimed = batch.untimed;
        self.passed = Some(batch.revision);
    }

    /// Returns where the scan continues, if the source has lost the writes there.
    pub fn compacted_start(&self, source: Source<'_>) -> Option<Moment> {
        let (_, gap) = self.start(source);
        let next = self.next.map(|next| Moment::Revision(next.revision));
        let start = next.or(self.since).unwrap_or(Moment::Revision(Revision::ZERO));
        gap.is_some().then_some(start)
    }

    /// Copies the next writes of the keys that `wants` accepts. The value before an update is empty
    /// unless `needs_previous` accepts the key.
    pub(crate) fn read(
        &self,
        source: Source<'_>,
        wants: impl Fn(&[u8]) -> bool,
        needs_previous: impl Fn(&[u8]) -> bool,
    ) -> Result<Batch, ValueError> {
        let store = source.store;
        let (start, gap) = self.start(source);
        let mut batch = Batch { gap, revision: store.revision(), ..Batch::default() };
        batch.untimed = match (self.next, self.since) {
            (None, Some(since)) => source.untimed_since(since),
            (Some(_), _) | (None, None) => self.untimed,
        };
        let mut changes = Vec::new();
        let mut versions = Vec::new();
        let mut bytes = 0;
        let end = match self.until.map(|until| source.end_of(until)) {
            None => store.revision(),
            Some(Bound::After(last)) => last.min(store.revision()),
            // This source has no write of the period.
            Some(Bound::Unknown) => Revision::ZERO,
        };
        let mut next = start.max(Position::start_of(end.next()));
        for change in store.changes_from(start) {
            let key = change.key;
            let revision = change.revision;
            let sub = change.sub;
            if revision > end {
                break;
            }
            if bytes >= STEP_BYTES {
                next = Position { revision, sub };
                batch.has_more = true;
                break;
            }
            bytes += key.len().max(MIN_KEY_BYTES);
            if change.kind == KeyKind::Key && wants(key) {
                let before = store.version_at(key, revision.previous());
                let after = store.version_at(key, revision);
                let reads_before = before.is_some() && (after.is_none() || needs_previous(key));
                for version in [if reads_before { before } else { None }, after] {
                    bytes += version.map_or(0, |version| version.value_len());
                    versions.push((key, version));
                }
                changes.push((change, before.is_some()));
            }
        }
        test_assert!(versions.len() == 2 * changes.len(), "each write has a before and an after");
        let mut values = source.read_all(&versions)?.into_iter();
        batch.writes.extend(changes.into_iter().map(|(change, existed)| Write {
            key: change.key.clone(),
            position: Position { revision: change.revision, sub: change.sub },
            time: change.wall,
            before: values.next().flatten().or(existed.then(Bytes::new)),
            after: values.next().flatten(),
        }));
        // The next store of a backup may have further writes before the time `since`.
        let has_begun = self.next.is_some() || start.revision <= store.revision();
        batch.next = (has_begun || gap.is_some()).then_some(next);
        let has_period_ended = self.until.is_some_and(|until| source.has_passed(until));
        batch.is_last = has_period_ended && !batch.has_more;
        Ok(batch)
    }

    /// Returns where to continue, and the revisions before it that the source has lost.
    fn start(&self, source: Source<'_>) -> (Position, Option<Gap>) {
        // A write at `oldest` has lost the version before it.
        let first = Position::start_of(source.oldest.max(Revision::FIRST).next());
        let requested = match (self.next, self.since) {
            (Some(next), _) => Some(next),
            (None, None) => Some(first),
            (None, Some(since)) => match source.start_of(since) {
                Bound::After(before) => {
                    Some(Position::start_of(before.max(Revision::FIRST).next()))
                }
                Bound::Unknown => None,
            },
        };
        if let Some(requested) = requested
            && requested >= first
        {
            return (requested, None);
        }
        // Without a first revision, a gap only means that the history begins later.
        let lost = requested.map(|requested| requested.revision);
        let lost = lost.or(self.passed.map(Revision::next));
        if lost.is_some_and(|lost| lost >= first.revision) {
            return (first, None);
        }
        let gap = Gap {
            first_revision: lost.map_or(0, Revision::to_wire),
            last_revision: first.revision.previous().to_wire(),
        };
        (first, Some(gap))
    }
}

impl Batch {
    /// Revisions that cannot be searched.
    pub fn of_gap(gap: Gap) -> Self {
        Self { gap: Some(gap), ..Self::default() }
    }

    /// The writes that a member has copied for a client.
    pub fn of_writes(writes: Vec<RawWrite>) -> Self {
        Self { writes: writes.into_iter().map(Write::from).collect(), ..Self::default() }
    }

    /// Replaces each value for which `decrypt`, given its key and the value, returns a plaintext.
    pub fn decrypt(&mut self, decrypt: impl Fn(&[u8], &[u8]) -> Option<Vec<u8>>) {
        for write in &mut self.writes {
            for value in write.before.iter_mut().chain(&mut write.after) {
                if let Some(plaintext) = decrypt(&write.key, value) {
                    *value = plaintext.into();
                }
            }
        }
    }
}

impl From<RawWrite> for Write {
    fn from(write: RawWrite) -> Self {
        Self {
            key: Key::from(&write.key[..]),
            position: Position::start_of(Revision::new(write.revision.cast_unsigned())),
            time: UnixMs(write.written_at),
            before: write.before.map(|before| before.value),
            after: write.after.map(|after| after.value),
        }
    }
}

impl From<Write> for RawWrite {
    fn from(write: Write) -> Self {
        Self {
            key: Bytes::copy_from_slice(&write.key),
            revision: write.position.revision.to_wire(),
            written_at: write.time.0,
            before: write.before.map(|value| RawValue { value }),
            after: write.after.map(|value| RawValue { value }),
        }
    }
}
