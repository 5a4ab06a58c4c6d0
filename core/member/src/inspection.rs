//! Finds the *dirty* segments for a defragmentation: those with a value that the state lacks.
//!
//! The state does not remember where its compacted values were, and never knew of those in failed
//! txns or in replaced entries. So this compares the segments' records with the values that are
//! left. That needs nothing durable, and 8 bytes of memory for each version while it runs.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_log::{DirectoryId, Disk, EntryAt, Payload, SealedSegment};
use quorate_planted::planted;
use quorate_store::{Command, InlineValue, Key, Revision, Store, Value};

/// One pass over the state's versions, and then over some sealed segments.
#[derive(Debug)]
pub struct Inspection<D> {
    disk: D,
    directory: DirectoryId,
    /// The last version that was seen.
    after: Option<(Key, Revision)>,
    /// A fingerprint of each value in the state; sorted once all are known.
    fingerprints: Vec<u64>,
    /// The segments that are left. The last one is being read.
    segments: Vec<u32>,
    reader: Option<SealedSegment<D>>,
    dirty: BTreeSet<u32>,
}

/// Identifies a value of the state.
#[derive(Hash)]
enum ValueId<'a> {
    /// The state does not know which entry wrote a short value. Equal bytes reveal nothing.
    Inline(&'a [u8]),
    Logged(EntryAt),
}

impl ValueId<'_> {
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

impl<D: Disk> Inspection<D> {
    /// `segments` are sealed, and their files are never reused.
    pub fn new(disk: D, directory: DirectoryId, segments: Vec<u32>) -> Self {
        Self {
            disk,
            directory,
            after: None,
            // An empty value reveals nothing either.
            fingerprints: vec![ValueId::Inline(&[]).fingerprint()],
            segments,
            reader: None,
            dirty: BTreeSet::new(),
        }
    }

    /// Notes the values of up to `max_versions` versions. Returns whether more may be left; if not,
    /// call [`Self::end_gathering`].
    pub fn gather(&mut self, store: &Store, max_versions: usize) -> bool {
        store.visit_versions(&mut self.after, max_versions, &mut |_, version| {
            let fingerprint = match &*version.value() {
                Value::Inline(bytes) => ValueId::Inline(bytes).fingerprint(),
                Value::Logged(at) => {
                    ValueId::Logged(EntryAt { segment: at.segment, offset: at.offset })
                        .fingerprint()
                }
                // At worst, a segment is copied in vain.
                Value::Unsynced(_) => return true,
            };
            self.fingerprints.push(fingerprint);
            true
        })
    }

    /// Prepares [`Self::read`]. This may take long, so the state must not be locked.
    pub fn end_gathering(&mut self) {
        self.fingerprints.sort_unstable();
    }

    /// Reads or erases about `piece_bytes` of a segment. Returns the number of bytes; `None` once
    /// all segments are done.
    pub fn read(&mut self, piece_bytes: u32) -> Option<u32> {
        let segment = *self.segments.last()?;
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => SealedSegment::new(self.disk.clone(), self.directory, segment),
        };
        let start = reader.offset();
        let mut payloads = Vec::new();
        let result = reader.step(piece_bytes, &mut payloads);
        let bytes = reader.offset() - start;
        // A segment that cannot be read or erased may have anything.
        if result.is_err() || !payloads.iter().all(|payload| self.is_live(payload)) {
            self.dirty.insert(segment);
        } else if result == Ok(true) {
            self.reader = Some(reader);
            return Some(bytes);
        }
        self.segments.pop();
        Some(bytes)
    }

    /// The result, once [`Self::read`] has returned `None`.
    pub fn dirty(&self) -> &BTreeSet<u32> {
        assert!(self.segments.is_empty(), "all segments are read");
        &self.dirty
    }

    /// Whether the state has all values in a record.
    fn is_live(&self, payload: &Payload) -> bool {
        let (data, entry_at) = match payload {
            Payload::Value(at) => return self.has(&ValueId::Logged(*at)),
            // A leader's first entry of its term is empty.
            Payload::Entry(data, _) if data.is_empty() => return true,
            Payload::Entry(data, at) => (data, *at),
        };
        let Ok(command) = Command::decode(data) else {
            return false;
        };
        for value in command.operation.values() {
            let is_short = InlineValue::new(value.bytes).is_some();
            if planted!(DefragIgnoresShortValues) && is_short {
                continue;
            }
            let id = match value.offset {
                _ if is_short => ValueId::Inline(value.bytes),
                Some(offset) => {
                    ValueId::Logged(EntryAt { offset: entry_at.offset + offset, ..entry_at })
                }
                None => return false,
            };
            if !self.has(&id) {
                return false;
            }
        }
        true
    }

    fn has(&self, id: &ValueId<'_>) -> bool {
        self.fingerprints.binary_search(&id.fingerprint()).is_ok()
    }
}
