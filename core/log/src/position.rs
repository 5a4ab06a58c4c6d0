//! Locations in the journal.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::bytes::Fields;
use crate::record::{HardState, MAX_NUMBER};

/// Length of a segment's header in bytes: where its first batch starts.
pub(crate) const SEGMENT_HEAD: u32 = 64;
/// Batches start at multiples of this. The padding is zero, and covered by the checksum.
pub(crate) const BATCH_ALIGN: usize = 8;

/// Location of the first byte of an entry's data.
///
/// It differs between members, and is not part of the replicated state. Segments are numbered
/// from 1.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct EntryAt {
    /// The segment's number.
    pub segment: u32,
    /// Offset in the segment file, in bytes.
    pub offset: u32,
}

impl EntryAt {
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        let segment = fields.u32()?;
        let offset = fields.u32()?;
        Some(Self { segment, offset })
    }
}

/// The end of a batch, with the fields that link the next batch to it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Link {
    /// Where the next batch starts.
    pub(crate) at: EntryAt,
    /// The checksum of the previous batch; 0 if there is none.
    pub(crate) chain: u32,
    /// Where the previous batch ends. This is `at`, except at the start of a segment.
    pub(crate) synced: EntryAt,
}

impl Link {
    /// The link of a batch that follows no other one.
    pub(crate) fn first(segment: u32, offset: u32) -> Self {
        let at = EntryAt { segment, offset };
        Self { at, chain: 0, synced: at }
    }

    /// The link from which a journal continues in `segment`, if its previous end is lost. No batch
    /// ends at offset 0.
    pub(crate) fn before_gap_to(segment: u32) -> Self {
        Self::first(segment - 1, 0)
    }

    /// Moves past a batch of `bytes` bytes with the checksum `crc`.
    pub(crate) fn advance(&mut self, bytes: usize, crc: u32) {
        self.at.offset += u32::try_from(bytes).expect("a batch lies within its segment");
        self.synced = self.at;
        self.chain = crc;
    }

    /// Moves from a sealed segment to the next.
    pub(crate) fn next_segment(&mut self) {
        // `chain` and `synced` stay: the first batch of a segment links to the seal before it.
        self.at.segment += 1;
        self.at.offset = SEGMENT_HEAD;
    }
}

/// Segments by number, each with the offset of its seal if that is known.
pub(crate) type Segments = BTreeMap<u32, Option<u32>>;

/// The state of the journal at a [`Link`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ReplayPoint {
    pub(crate) link: Link,
    /// The index of the last entry before it; 0 if there is none.
    pub(crate) last_index: u64,
    /// The current hard state.
    pub(crate) hard: HardState,
}

/// A boundary between two batches from which the journal can be replayed.
///
/// Returned by [`crate::Journal::position_for`], stored in a checkpoint, and passed to
/// [`crate::Journal::open`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Position {
    pub(crate) point: ReplayPoint,
    /// The segments up to this location that are still needed.
    pub(crate) segments: Segments,
}

impl Position {
    /// The beginning of a journal.
    pub(crate) fn beginning() -> Self {
        Self::after(0, HardState::default())
    }

    /// The start of an empty journal whose first entry follows a state at `index`.
    pub fn after(index: u64, hard: HardState) -> Self {
        Self::at(ReplayPoint { link: Link::first(1, SEGMENT_HEAD), last_index: index, hard })
    }

    /// A position that needs no earlier segment.
    pub(crate) fn at(point: ReplayPoint) -> Self {
        Self { point, segments: Segments::new() }
    }

    /// The number of the segment in which replay starts.
    pub fn segment(&self) -> u32 {
        self.point.link.at.segment
    }

    /// The segments before [`Self::segment`] that are still needed for their values.
    pub fn value_segments(&self) -> impl Iterator<Item = u32> + '_ {
        let start = self.segment();
        self.segments.keys().copied().filter(move |segment| *segment < start)
    }

    /// Whether a segment is needed, for replay or for its values.
    pub fn needs(&self, segment: u32) -> bool {
        segment >= self.segment() || self.value_segments().any(|needed| needed == segment)
    }

    /// Removes earlier segments that are not `needed` for the checkpoint's values, so that
    /// [`crate::Journal::free`] may free them.
    pub fn retain(&mut self, mut needed: impl FnMut(u32) -> bool) {
        let start = self.segment();
        self.segments.retain(|segment, _| *segment >= start || needed(*segment));
    }

    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        let Link { at, chain, synced } = self.point.link;
        let last_index = self.point.last_index;
        let hard = self.point.hard;
        assert!(is_batch_start(at), "{at:?} would be refused when it is read");
        for number in [at.segment, at.offset, chain, synced.segment, synced.offset] {
            into.extend_from_slice(&number.to_le_bytes());
        }
        for number in [last_index, hard.term, hard.vote, hard.commit] {
            into.extend_from_slice(&number.to_le_bytes());
        }
        let count = u32::try_from(self.segments.len()).expect("segments are numbered in 32 bits");
        into.extend_from_slice(&count.to_le_bytes());
        for (number, seal) in &self.segments {
            into.extend_from_slice(&number.to_le_bytes());
            into.extend_from_slice(&seal.unwrap_or(0).to_le_bytes());
        }
    }

    pub(crate) fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        let link = Link {
            at: EntryAt::decode(fields)?,
            chain: fields.u32()?,
            synced: EntryAt::decode(fields)?,
        };
        let last_index = fields.u64()?;
        let hard = HardState::decode(fields)?;
        let count = fields.u32()?;
        // `count` is not trusted: nothing is allocated in advance, and reading stops at the end.
        let mut segments = Segments::new();
        for _ in 0..count {
            let number = fields.u32()?;
            let seal = fields.u32()?;
            segments.insert(number, (seal > 0).then_some(seal));
        }
        let point = ReplayPoint { link, last_index, hard };
        // Replay asserts the alignment, and adds to these numbers without further checks.
        let is_good = is_batch_start(link.at)
            && link.at.segment < MAX_SEGMENT
            && hard.term.max(hard.commit).max(last_index) < MAX_NUMBER;
        is_good.then_some(Self { point, segments })
    }
}

/// A log that continues in a lower segment never exhausts the numbers of segments.
pub(crate) const MAX_SEGMENT: u32 = 1 << 31;

/// Whether a batch may start there.
fn is_batch_start(at: EntryAt) -> bool {
    at.segment > 0 && at.offset >= SEGMENT_HEAD && at.offset.is_multiple_of(BATCH_ALIGN as u32)
}

/// Some of the locations where replay may start, in the order of the journal.
///
/// There is one about every [`ReplayPoints::SPACING`] bytes, so that replay starts at most that far
/// before the first entry that it needs.
#[derive(Debug)]
pub(crate) struct ReplayPoints(Vec<ReplayPoint>);

impl ReplayPoints {
    const SPACING: u32 = 1 << 20;

    pub(crate) fn new(first: ReplayPoint) -> Self {
        Self(alloc::vec![first])
    }

    /// Keeps `point` if it is far enough after the last one.
    pub(crate) fn offer(&mut self, point: ReplayPoint) {
        let at = point.link.at;
        let last = self.last().link.at;
        assert!(last <= at, "points are in the order of the journal");
        // Each segment has a point, so that replay can start after the segments that are freed.
        if at.segment != last.segment || at.offset - last.offset >= Self::SPACING {
            self.0.push(point);
        }
    }

    /// The bytes of the journal from `from` to `end`. Segments whose points were dropped do not
    /// count.
    pub(crate) fn distance(&self, from: EntryAt, end: Link) -> u64 {
        assert!(from <= end.at, "{from:?} is after {end:?}");
        let links = self.0.iter().map(|point| point.link).filter(|link| link.at < end.at);
        // The first batch of a segment knows where the previous segment ends.
        let is_start = |link: &Link| link.at.offset == SEGMENT_HEAD && link.at > from;
        let lengths = links.chain([end]).filter(is_start).map(|link| u64::from(link.synced.offset));
        (lengths.sum::<u64>() + u64::from(end.at.offset)).saturating_sub(from.offset.into())
    }

    /// The newest point that is at least `min_bytes` before `end`, and has only entries up to
    /// `applied` before it. Older points are dropped.
    pub(crate) fn newest_for(&mut self, applied: u64, min_bytes: u64, end: Link) -> ReplayPoint {
        let fits = |point: &ReplayPoint| {
            point.last_index <= applied && self.distance(point.link.at, end) >= min_bytes
        };
        // If no point is old enough, the oldest one yields as much of the log as there is.
        let newest = self.0.iter().rposition(fits).unwrap_or(0);
        self.0.drain(..newest);
        self.0[0]
    }

    /// The newest point before the entry at `index`, or else the oldest one.
    pub(crate) fn before(&self, index: u64) -> ReplayPoint {
        *self.0.iter().rfind(|point| point.last_index < index).unwrap_or(&self.0[0])
    }

    /// Drops the points before this one: their segments may be deleted.
    pub(crate) fn begin_at(&mut self, first: ReplayPoint) {
        self.0.retain(|point| point.link.at > first.link.at);
        self.0.insert(0, first);
    }

    /// The point at the first batch of a segment.
    pub(crate) fn first_in(&self, segment: u32) -> Option<ReplayPoint> {
        let offset = SEGMENT_HEAD;
        let mut points = self.0.iter().copied();
        points.find(|point| point.link.at == EntryAt { segment, offset })
    }

    /// Drops the points after this one.
    pub(crate) fn end_at(&mut self, last: ReplayPoint) {
        self.0.retain(|point| point.link.at <= last.link.at);
    }

    fn last(&self) -> &ReplayPoint {
        self.0.last().expect("the first point is never dropped without a later one")
    }
}
