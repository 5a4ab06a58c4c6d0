//! The records in a batch. Each has a length prefix and its own format byte.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::bytes::Fields;

/// The kind of a Raft entry.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EntryKind {
    /// A command of the state machine.
    Normal,
    /// A change of the configuration.
    Conf,
}

/// An entry of the Raft log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry {
    /// Its index in the Raft log; from 1.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The kind of `data`.
    pub kind: EntryKind,
    /// The payload, opaque to this crate.
    pub data: Bytes,
}

/// A value that a member copied to the end of its log, so that the segment of the original can be
/// freed.
///
/// Each member copies values independently. The version then refers to the copy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CopiedValue {
    /// The key whose value it is.
    pub key: Bytes,
    /// The revision that wrote the version.
    pub revision: u64,
    /// The value.
    pub data: Bytes,
}

/// Raft's durable state besides its entries.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct HardState {
    /// The latest term seen.
    pub term: u64,
    /// The member that this one voted for in that term; 0 for none.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

impl HardState {
    /// Whether a member may continue with this state: its term never goes back, and it votes once
    /// in each term.
    pub(crate) fn may_follow(self, previous: Self) -> bool {
        // A vote of 0 means that the member has not voted in this term yet.
        self.term > previous.term
            || self.term == previous.term && (previous.vote == 0 || previous.vote == self.vote)
    }

    pub(crate) fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        let term = fields.u64()?;
        let vote = fields.u64()?;
        let commit = fields.u64()?;
        Some(Self { term, vote, commit })
    }
}

/// Upper limit of terms and indexes, exclusive. An election or an entry adds only one, so higher
/// numbers are invalid.
pub const MAX_NUMBER: u64 = 1 << 62;

/// The format byte of all kinds of records.
const RECORD_FORMAT: u8 = 1;
const KIND_ENTRY: u8 = 1;
const KIND_HARD_STATE: u8 = 2;
const KIND_SEALED: u8 = 3;
const KIND_MOVED: u8 = 4;
// 5 is retired.

/// Length prefix, format byte and kind byte.
const RECORD_HEAD: usize = 6;
/// Bytes before an entry's data: head, index, term, entry kind.
pub(crate) const ENTRY_HEAD: usize = RECORD_HEAD + 17;
/// Bytes before a moved value's key and data: head, revision, length of the key.
const MOVED_HEAD: usize = RECORD_HEAD + 12;
pub(crate) const HARD_STATE_BYTES: usize = RECORD_HEAD + 24;
pub(crate) const SEALED_BYTES: usize = RECORD_HEAD;

/// A record of a verified batch.
#[derive(Debug)]
pub(crate) enum Record {
    /// With the offset of its data among the records.
    Entry(Entry, usize),
    HardState(HardState),
    /// The last record of a segment.
    Sealed,
    /// With the offset of its data among the records.
    CopiedValue(CopiedValue, usize),
}

/// A record that this version cannot read, although its checksum is right.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum BadRecord {
    /// Its contents are inconsistent.
    Malformed,
    /// Elections cannot have led to this term: it comes from a forged message.
    Term(u64),
    /// It was written by a later version.
    Newer(u8),
}

/// Returns the end of the record in `into`.
fn head(length: usize, kind: u8, into: &mut Vec<u8>) -> usize {
    let end = into.len() + length;
    // The length does not include its own field.
    let length = u32::try_from(length - 4).expect("a record is shorter than its segment");
    into.extend_from_slice(&length.to_le_bytes());
    into.extend_from_slice(&[RECORD_FORMAT, kind]);
    end
}

/// Appends the record of `entry`; its data comes last.
pub(crate) fn encode_entry(entry: &Entry, into: &mut Vec<u8>) {
    into.reserve(ENTRY_HEAD + entry.data.len());
    let end = head(ENTRY_HEAD + entry.data.len(), KIND_ENTRY, into);
    into.extend_from_slice(&entry.index.to_le_bytes());
    into.extend_from_slice(&entry.term.to_le_bytes());
    into.push(match entry.kind {
        EntryKind::Normal => 0,
        EntryKind::Conf => 1,
    });
    into.extend_from_slice(&entry.data);
    assert!(into.len() == end, "the length of an entry's record");
}

pub(crate) fn encode_hard_state(hard: HardState, into: &mut Vec<u8>) {
    let end = head(HARD_STATE_BYTES, KIND_HARD_STATE, into);
    for number in [hard.term, hard.vote, hard.commit] {
        into.extend_from_slice(&number.to_le_bytes());
    }
    assert!(into.len() == end, "the length of a hard state's record");
}

impl CopiedValue {
    /// A value of a state that is being received. It names no version, so replay ignores it: only
    /// the checkpoint of that state can refer to it.
    pub(crate) fn received(data: Bytes) -> Self {
        Self { key: Bytes::new(), revision: 0, data }
    }

    pub(crate) fn is_received(&self) -> bool {
        self.revision == 0 && self.key.is_empty()
    }

    /// The length of its record, in bytes.
    pub(crate) fn record_bytes(&self) -> usize {
        MOVED_HEAD + self.key.len() + self.data.len()
    }
}

/// Appends the record of a moved value; its data comes last.
pub(crate) fn encode_moved(moved: &CopiedValue, into: &mut Vec<u8>) {
    let length = moved.record_bytes();
    into.reserve(length);
    let end = head(length, KIND_MOVED, into);
    into.extend_from_slice(&moved.revision.to_le_bytes());
    let key = u32::try_from(moved.key.len()).expect("a record is shorter than its segment");
    into.extend_from_slice(&key.to_le_bytes());
    into.extend_from_slice(&moved.key);
    into.extend_from_slice(&moved.data);
    assert!(into.len() == end, "the length of a copy's record");
}

pub(crate) fn encode_sealed(into: &mut Vec<u8>) {
    let end = head(SEALED_BYTES, KIND_SEALED, into);
    assert!(into.len() == end, "the length of a seal's record");
}

/// The records of a batch, in order.
pub(crate) struct Records {
    all: Bytes,
    next: usize,
}

impl Records {
    pub(crate) fn new(all: Bytes) -> Self {
        Self { all, next: 0 }
    }

    fn read(&mut self) -> Result<Record, BadRecord> {
        let mut fields = Fields(self.all.get(self.next..).ok_or(BadRecord::Malformed)?);
        let length = fields.u32().ok_or(BadRecord::Malformed)? as usize;
        // The checksum of the batch was right, so from here on an error is not a torn write.
        let body = fields.take(length).ok_or(BadRecord::Malformed)?;
        self.next += 4 + length;
        match body.first() {
            Some(&RECORD_FORMAT) => {}
            Some(&newer) => return Err(BadRecord::Newer(newer)),
            None => return Err(BadRecord::Malformed),
        }
        match body.get(1) {
            Some(KIND_ENTRY..=KIND_MOVED) => {}
            // A later version may add kinds without changing the format byte.
            Some(_) => return Err(BadRecord::Newer(RECORD_FORMAT)),
            None => return Err(BadRecord::Malformed),
        }
        let record = decode_body(body[1], self.all.slice_ref(&body[2..]), self.next);
        match record.ok_or(BadRecord::Malformed)? {
            Record::Entry(Entry { term, .. }, _) | Record::HardState(HardState { term, .. })
                if term >= MAX_NUMBER =>
            {
                Err(BadRecord::Term(term))
            }
            record => Ok(record),
        }
    }
}

/// Decodes the bytes after the kind byte; `end` is the end of the record among the batch's records.
fn decode_body(kind: u8, body: Bytes, end: usize) -> Option<Record> {
    let mut fields = Fields(&body);
    match kind {
        KIND_ENTRY => {
            let index = fields.u64()?;
            let term = fields.u64()?;
            let kind = match fields.u8()? {
                0 => EntryKind::Normal,
                1 => EntryKind::Conf,
                _ => return None,
            };
            // The data has no length of its own: it is the rest of the record.
            let entry = Entry { index, term, kind, data: body.slice_ref(fields.0) };
            // `index + 1` must not overflow.
            (index > 0 && index < u64::MAX).then_some(Record::Entry(entry, end - fields.0.len()))
        }
        KIND_HARD_STATE => {
            let hard = HardState::decode(&mut fields)?;
            fields.0.is_empty().then_some(Record::HardState(hard))
        }
        KIND_SEALED => fields.0.is_empty().then_some(Record::Sealed),
        KIND_MOVED => {
            let revision = fields.u64()?;
            let length = fields.u32()? as usize;
            let copy = CopiedValue {
                key: body.slice_ref(fields.take(length)?),
                revision,
                data: body.slice_ref(fields.0),
            };
            Some(Record::CopiedValue(copy, end - fields.0.len()))
        }
        _ => None,
    }
}

impl Iterator for Records {
    type Item = Result<Record, BadRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        (self.next < self.all.len()).then(|| self.read())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_from_the_maximum_on_are_refused() {
        for (term, refused) in [(MAX_NUMBER - 1, None), (u64::MAX - 1, Some(u64::MAX - 1))] {
            let mut bytes = Vec::new();
            let hard = HardState { term, ..HardState::default() };
            encode_hard_state(hard, &mut bytes);
            let read = Records::new(bytes.into()).next().expect("a record");
            assert_eq!(read.err(), refused.map(BadRecord::Term));
        }
    }

    #[test]
    fn entries_at_index_zero_or_u64_max_are_malformed() {
        for (index, is_good) in [(0, false), (1, true), (u64::MAX - 1, true), (u64::MAX, false)] {
            let entry =
                Entry { index, term: 1, kind: EntryKind::Normal, data: Bytes::from_static(b"x") };
            let mut bytes = Vec::new();
            encode_entry(&entry, &mut bytes);
            let read = Records::new(bytes.into()).next().expect("a record");
            assert_eq!(read.is_ok(), is_good, "{index}");
        }
    }
}
