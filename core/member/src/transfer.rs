//! Transfers the state of one member to another: the rows of a checkpoint, and the values that they
//! refer to.
//!
//! A stream is a header, followed by frames of values and rows. Rows are encoded as in a
//! checkpoint, each after its values. The receiver writes the values to its own log, and changes
//! the rows to refer to them there.
//!
//! TRANSFER-1: Received data is a valid state or is refused. This includes lengths and checksums of
//! values.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_log::{CopiedValue, EntryAt, MAX_NUMBER};
use quorate_planted::planted;
use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::command::Blob;
use quorate_store::{
    ClusterTime, Key, KeyVersion, Loader, Store, ValueAt, ValueError, Values, key_row, key_versions,
};

use crate::Halt;
use crate::checkpoint::Walk;
use crate::hold::{HoldPurpose, Revoker};
use crate::state_machine::{Meta, StateMachine};

const FORMAT: u8 = 1;
const VALUE: u8 = 1;
const ROW: u8 = 2;
const END: u8 = 3;
// 4 is retired (020).

/// A state that is being sent. A clone continues from the same position.
#[derive(Clone, Debug)]
pub struct Sending {
    walk: Walk,
    rows: u64,
    /// The number of versions that the next frame tries first.
    versions: usize,
}

impl Sending {
    /// Starts with the current state. Nothing is purged until this ends or is dropped.
    pub fn begin(state_machine: &mut StateMachine, purpose: HoldPurpose) -> Self {
        Self { walk: Walk::begin(state_machine, purpose), rows: 0, versions: usize::MAX }
    }

    /// The start of the stream.
    pub fn head(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.u8(FORMAT);
        out.u64(self.walk.index);
        out.u64(self.walk.term);
        out.bytes(&self.walk.meta);
        out
    }

    /// Index of the last entry in the state.
    pub fn index(&self) -> u64 {
        self.walk.index
    }

    /// See [`Walk::revoker`].
    pub fn revoker(&self) -> Revoker {
        self.walk.revoker()
    }

    /// Appends the next frame to `out`. It has at most `max_versions` versions, and fewer if their
    /// values exceed `max_bytes`, but at least one. Returns whether more are left. None are once
    /// the hold is revoked, and [`Self::end`] then fails.
    ///
    /// # Errors
    /// [`ValueError`] if a value cannot be read. The next call tries this frame again.
    pub fn frame(
        &mut self,
        state_machine: &StateMachine,
        values: &dyn Values,
        max_versions: usize,
        max_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<bool, ValueError> {
        if self.walk.hold.is_revoked() {
            return Ok(false);
        }
        let mut max_versions = max_versions.min(self.versions);
        loop {
            // Walk a copy of the cursor, so that a frame that is too large or fails can be tried
            // again.
            let mut cursor = self.walk.cursor.clone();
            let mut rows = Vec::new();
            let mut take = |row: &[u8]| rows.push(Item::of(Bytes::copy_from_slice(row)));
            let more = state_machine.state().walk(&mut cursor, max_versions, &mut take);
            let bytes: usize = rows.iter().map(Item::value_bytes).sum();
            // The size is known only after the walk. Try again with half as many versions.
            if max_versions > 1 && bytes > max_bytes {
                max_versions /= 2;
                continue;
            }
            let logged = rows.iter().flat_map(Item::logged);
            rows.iter()
                .try_for_each(|row| row.write(state_machine.store(), values, out))
                .inspect_err(|_| logged.for_each(|(.., at)| values.prefetch(&at)))?;
            // All values were readable: only now does the transfer advance.
            self.rows += rows.len() as u64;
            self.walk.cursor = cursor;
            // Neighbouring values usually have similar sizes, so few walks are repeated.
            let has_room = bytes <= max_bytes / 2;
            self.versions = if has_room { max_versions.saturating_mul(2) } else { max_versions };
            return Ok(more);
        }
    }

    /// The end of the stream; `None` if the hold was revoked, so that rows may be missing.
    pub fn end(self) -> Option<Vec<u8>> {
        let mut out = vec![END];
        out.u64(self.rows);
        (!self.walk.hold.is_revoked()).then_some(out)
    }
}

/// A row. If it describes a key, `key_row` has the key and its versions.
struct Item {
    row: Bytes,
    key_row: Option<(Key, Vec<KeyVersion>)>,
}

impl Item {
    fn of(row: Bytes) -> Self {
        let key_row = key_versions(&row).expect("a walk's own row");
        Self { row, key_row }
    }

    /// The versions whose values are in the log, and the locations of these.
    fn logged(&self) -> impl Iterator<Item = (&Key, &KeyVersion, ValueAt)> {
        self.key_row.iter().flat_map(|(key, versions)| {
            versions.iter().filter_map(move |version| Some((key, version, version.location()?)))
        })
    }

    fn value_bytes(&self) -> usize {
        self.logged().map(|(.., at)| at.len as usize).sum()
    }

    fn write(
        &self,
        store: &Store,
        values: &dyn Values,
        out: &mut Vec<u8>,
    ) -> Result<(), ValueError> {
        // The values come before their row, so that the receiver knows their new locations by then.
        for (key, version, at) in self.logged() {
            out.u8(VALUE);
            out.u64(version.revision().get());
            out.u32(at.crc);
            out.bytes(key);
            // A row has no location for a value that is still in memory.
            let stored = || store.version_written_at(key, version.revision());
            let stored = at.is_unsynced().then(stored).flatten();
            out.bytes(&stored.unwrap_or(version).read(key, values)?);
        }
        out.u8(ROW);
        out.bytes(&self.row);
        Ok(())
    }
}

/// Splits a frame from [`Sending::frame`] into several. Each ends with the value or row with which
/// it reaches `min_bytes`.
///
/// # Errors
/// [`DecodeError`] for any other bytes.
pub fn split_frame(frame: &Bytes, min_bytes: usize) -> Result<Vec<Bytes>, DecodeError> {
    let mut frames = Vec::new();
    let mut start = 0;
    let mut read = Read::new(frame.clone());
    while !read.is_empty() {
        match read.u8()? {
            VALUE => drop(read_value(&mut read)?),
            ROW => drop(read.bytes()?),
            _ => return Err(DecodeError::Bad("item of a state")),
        }
        if read.offset() - start >= min_bytes || read.is_empty() {
            frames.push(frame.slice(start..read.offset()));
            start = read.offset();
        }
    }
    Ok(frames)
}

/// Reads a value and its checksum, after its tag.
fn read_value(read: &mut Read) -> Result<(CopiedValue, u32), DecodeError> {
    let revision = read.u64()?;
    let crc = read.u32()?;
    let key = read.bytes()?;
    let data = read.bytes()?;
    let value = CopiedValue { key, revision, data };
    Ok((value, crc))
}

/// A state that is being received.
#[derive(Debug)]
pub struct Receiving {
    index: u64,
    term: u64,
    meta: Bytes,
    loader: Loader,
    /// Locations of received values in the log, for the rows that follow.
    value_locations: VecDeque<ValueAt>,
    rows: u64,
    is_complete: bool,
}

impl Receiving {
    /// Starts with the output of [`Sending::head`].
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn begin(head: Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(head);
        let format = read.u8()?;
        if format > FORMAT {
            return Err(DecodeError::Newer(format));
        }
        let index = read.u64()?;
        let term = read.u64()?;
        // The log would refuse such numbers at the next start.
        if index.max(term) >= MAX_NUMBER {
            return Err(DecodeError::Bad("index or term of a state"));
        }
        let meta = read.bytes()?;
        read.finish()?;
        Ok(Self {
            index,
            term,
            meta,
            loader: Loader::default(),
            value_locations: VecDeque::new(),
            rows: 0,
            is_complete: false,
        })
    }

    /// Uses a loader that may discard keys. Call this before the first frame.
    #[must_use]
    pub fn with_loader(self, loader: Loader) -> Self {
        Self { loader, ..self }
    }

    /// Index and term of the last entry in the state.
    pub fn applied(&self) -> (u64, u64) {
        (self.index, self.term)
    }

    /// The cluster time of that entry.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn time(&self) -> Result<ClusterTime, DecodeError> {
        Meta::decode(&self.meta).map(|meta| meta.time)
    }

    /// The oldest revision that the state can read; `None` before the first frame.
    pub fn oldest_revision(&self) -> Option<quorate_store::Revision> {
        self.loader.oldest_revision()
    }

    /// See [`Loader::ancestry`].
    pub fn ancestry(&self) -> &quorate_store::Ancestry {
        self.loader.ancestry()
    }

    /// Whether the end was received.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The values in a frame, to be written to the log, and whether it is the last frame. Their
    /// locations are then passed to [`Self::take`].
    ///
    /// # Errors
    /// [`DecodeError`], also if a value does not match its checksum (TRANSFER-1).
    pub fn values(frame: &Bytes) -> Result<(Vec<CopiedValue>, bool), DecodeError> {
        let mut moved = Vec::new();
        let mut is_last = false;
        let mut read = Read::new(frame.clone());
        while !read.is_empty() {
            match read.u8()? {
                VALUE => {
                    let (value, crc) = read_value(&mut read)?;
                    if Blob::new(value.data.clone()).crc != crc {
                        return Err(DecodeError::Bad("checksum of a value"));
                    }
                    moved.push(value);
                }
                ROW => {
                    read.bytes()?;
                }
                END => {
                    read.u64()?;
                    is_last = true;
                }
                _ => return Err(DecodeError::Bad("item of a state")),
            }
        }
        Ok((moved, is_last))
    }

    /// Takes a frame whose values are now at `locations`.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(&mut self, frame: Bytes, locations: &[EntryAt]) -> Result<(), DecodeError> {
        let mut locations = locations.iter();
        let mut read = Read::new(frame);
        while !read.is_empty() {
            if self.is_complete {
                return Err(DecodeError::Bad("end of a state"));
            }
            match read.u8()? {
                VALUE => {
                    let (CopiedValue { data, .. }, crc) = read_value(&mut read)?;
                    let at = locations.next().expect("a location for each value");
                    self.value_locations.push_back(ValueAt {
                        segment: at.segment,
                        offset: at.offset,
                        len: u32::try_from(data.len()).map_err(|_| DecodeError::Bad("value"))?,
                        crc,
                    });
                }
                ROW => {
                    let row = read.bytes()?;
                    self.row(row)?;
                }
                // The count reveals a lost frame.
                END if read.u64()? == self.rows => self.is_complete = true,
                _ => return Err(DecodeError::Bad("end of a state")),
            }
        }
        assert!(locations.next().is_none(), "a value for each location");
        Ok(())
    }

    fn row(&mut self, row: Bytes) -> Result<(), DecodeError> {
        self.rows += 1;
        let Some((key, mut versions)) = key_versions(&row)? else {
            // Only rows of keys refer to values.
            return self.loader.row(row);
        };
        for version in &mut versions {
            if let Some(at) = version.location() {
                // Replace the sender's locations by ours. Values arrive in the order of the
                // versions.
                let location = self.value_locations.pop_front();
                let location =
                    location.filter(|location| (location.len, location.crc) == (at.len, at.crc));
                version.set_location(location.ok_or(DecodeError::Bad("value of a row"))?);
            }
        }
        let versions: Vec<&KeyVersion> = versions.iter().collect();
        let mut local_row = Vec::with_capacity(row.len());
        key_row(&key, &versions, &mut local_row);
        self.loader.row(local_row.into())
    }

    /// The state, once all of it was received.
    ///
    /// # Errors
    /// [`Halt::State`] if it is incomplete or invalid.
    pub fn finish(self) -> Result<StateMachine, Halt> {
        // A value that no row has used means that a row is missing.
        let mut is_complete = self.is_complete && self.value_locations.is_empty();
        if planted!(InstallsIncomplete) {
            is_complete = true;
        }
        if !is_complete {
            return Err(Halt::State(DecodeError::Bad("end of a state")));
        }
        StateMachine::load((self.index, self.term), &self.meta, self.loader)
    }
}
