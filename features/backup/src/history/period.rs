//! Passes over one full copy, and the log up to the next one.
//!
//! Half of the memory is for the list of objects and then for the index, a quarter for downloads,
//! and an eighth for cached objects.

use bytes::Bytes;
use quorate_member::transfer::Receiving;
use quorate_store::codec::{DecodeError, Read};
use quorate_store::{
    Command, KeyVersion, Loader, Revision, StoreId, UnixMs, Value, is_dir_or_clock_row,
    key_versions,
};

use super::error::HistoryError;
use super::index::{IndexedWrite, KeyIndex};
use super::objects::{NumberedObject, Objects};
use crate::log::LogEntries;
use crate::object::{LOG, Request};
use crate::{BackupError, Catalog, FullCopy, LogChunk, RecoveryTarget, Repository, WriterConfig};

/// The tags of a value and of a row in a frame (docs/formats/backup.md).
const VALUE: u8 = 1;
const ROW: u8 = 2;
/// The first row after those of the default store (docs/formats/state.md).
const LAST_STORE: u8 = 14;
/// The memory for each name in a listing.
const NAME_BYTES: u64 = 128;

type Downloads<'a> = Box<dyn Iterator<Item = (LogChunk, Result<Bytes, BackupError>)> + 'a>;

pub(super) struct Period<'a> {
    index: KeyIndex,
    objects: Objects<'a>,
    chunks: Downloads<'a>,
    /// The last log entry that was followed, and that of the next full copy.
    applied: u64,
    next_copy: Option<u64>,
    max_index_bytes: usize,
    /// The writes after the caller's last moment, once that was reached, and its revision.
    end: Option<(Vec<IndexedWrite>, Revision)>,
}

impl<'a> Period<'a> {
    /// Reads the first of `copies`.
    pub(super) fn open(
        repository: &'a Repository,
        copies: &[FullCopy],
        max_bytes: usize,
        on_progress: &'a dyn Fn() -> bool,
    ) -> Result<Self, HistoryError> {
        let chunks = list_chunks(repository, copies, max_bytes / 2, on_progress)?;
        let at_once = (max_bytes / 4 / WriterConfig::default().object_bytes).max(1);
        let groups: Vec<_> = chunks.chunks(at_once).map(<[_]>::to_vec).collect();
        let downloads = groups.into_iter().flat_map(move |group| {
            let names = group.clone().into_iter().map(|chunk| chunk.name());
            group.into_iter().zip(repository.get_all(names))
        });
        let mut period = Self {
            index: KeyIndex::default(),
            objects: Objects::new(repository, max_bytes / 8, on_progress),
            chunks: Box::new(downloads),
            applied: copies[0].point.index,
            next_copy: copies.get(1).map(|next| next.point.index),
            max_index_bytes: max_bytes / 2,
            end: None,
        };
        period.read_copy(repository, &copies[0])?;
        Ok(period)
    }

    /// The revision up to which writes were returned.
    pub(super) fn revision(&self) -> Revision {
        (self.end.as_ref()).map_or(self.index.revision, |(_, revision)| *revision)
    }

    /// Whether the moment `until` was reached.
    pub(super) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn version(&self, key: &[u8]) -> Option<&KeyVersion> {
        self.index.keys.get(key)
    }

    pub(super) fn read(&mut self, version: &KeyVersion) -> Result<Bytes, BackupError> {
        self.objects.read(&version.value)
    }

    /// Returns the keys at [`Self::revision`], in order.
    pub(super) fn take_keys(&mut self) -> impl Iterator<Item = IndexedWrite> + use<> {
        let mut keys = std::mem::take(&mut self.index).keys;
        // The index has followed the last upload to its end.
        let (later, _) = self.end.take().unwrap_or_default();
        for write in later.into_iter().rev() {
            match write.before {
                Some(before) => keys.insert(write.key, before),
                None => keys.remove(&write.key),
            };
        }
        keys.into_iter().map(|(key, after)| IndexedWrite {
            key,
            time: UnixMs(0),
            before: None,
            after,
        })
    }

    /// Returns the writes of the next upload, up to the first that is after `until`.
    pub(super) fn next_upload(
        &mut self,
        (last, time): (Revision, UnixMs),
    ) -> Result<Option<Vec<IndexedWrite>>, HistoryError> {
        if self.index.revision >= last {
            self.end.get_or_insert((Vec::new(), self.index.revision));
        }
        if self.has_ended() || self.next_copy.is_some_and(|end| end <= self.applied) {
            return Ok(None);
        }
        while let Some((chunk, content)) = self.chunks.next() {
            // Only the last chunk of an upload has its exact revision.
            if !self.follow(&chunk, content?)? {
                continue;
            }
            if self.index.revision.get() != chunk.end.revision {
                return Err(HistoryError::Diverged(chunk.end.revision));
            }
            let mut writes = self.index.take_writes();
            let is_later = |write: &IndexedWrite| write.after.revision > last || write.time > time;
            if let Some(count) = writes.iter().position(is_later) {
                let revision = writes[count].after.revision.previous();
                self.end = Some((writes.split_off(count), revision));
            }
            return Ok(Some(writes));
        }
        let missing = RecoveryTarget::Revision(self.index.revision.next().get());
        match self.next_copy {
            Some(_) => Err(BackupError::NotCovered(missing).into()),
            None => Ok(None),
        }
    }

    /// Follows the new entries of a chunk. Returns whether it ends an upload.
    fn follow(&mut self, chunk: &LogChunk, content: Bytes) -> Result<bool, HistoryError> {
        let object = self.objects.add(chunk.name(), content.clone())?;
        let LogEntries { entries, digest } = LogEntries::decode(chunk, content)?;
        for (index, (_, data)) in (chunk.first..).zip(entries) {
            // A leader's first entry is empty.
            if index <= self.applied || data.is_empty() {
                continue;
            }
            let command = Command::decode(&data);
            let command = command.map_err(|error| BackupError::corrupt(&chunk.name(), error))?;
            if command.store == StoreId::DEFAULT {
                self.index.apply(command, &object, &mut self.objects)?;
                self.check_memory()?;
            }
        }
        self.applied = chunk.end.index;
        Ok(digest.is_some())
    }

    fn read_copy(&mut self, repository: &Repository, copy: &FullCopy) -> Result<(), HistoryError> {
        let invalid = |error: DecodeError| BackupError::corrupt(&copy.name(), error);
        let mut head = Loader::default();
        for (number, name) in copy.part_names().enumerate() {
            let part = self.objects.add(name.clone(), repository.get(&name)?)?;
            let mut frames = Read::new(part.content.clone());
            if number == 0 {
                frames.bytes().and_then(Receiving::begin).map_err(invalid)?;
            }
            while !frames.is_empty() {
                let frame = frames.bytes().map_err(invalid)?;
                let is_last = self.read_frame(frame, &part, &mut head).map_err(invalid)?;
                self.check_memory()?;
                // The tenants follow, and are not downloaded.
                if is_last {
                    self.index.set_head(head.finish().map_err(invalid)?);
                    return Ok(());
                }
            }
        }
        Err(invalid(DecodeError::Truncated).into())
    }

    /// Returns whether the default store has ended.
    fn read_frame(
        &mut self,
        frame: Bytes,
        part: &NumberedObject,
        head: &mut Loader,
    ) -> Result<bool, DecodeError> {
        let (mut read, mut value) = (Read::new(frame), None);
        while !read.is_empty() {
            let row = match read.u8()? {
                VALUE => {
                    let (_revision, _crc, _key) = (read.u64()?, read.u32()?, read.bytes()?);
                    value = Some(read.bytes()?);
                    continue;
                }
                ROW => read.bytes()?,
                _ => return Ok(true),
            };
            if let Some((key, mut versions)) = key_versions(&row)? {
                let mut newest = versions.pop().ok_or(DecodeError::Truncated)?;
                // The values of a row precede it, the newest last.
                if let Value::Logged(_) = newest.value {
                    newest.value = part.locate(&value.take().ok_or(DecodeError::Truncated)?);
                }
                self.index.set(&key, newest);
            } else if row.first() == Some(&LAST_STORE) {
                return Ok(true);
            } else if !is_dir_or_clock_row(&row) {
                head.row(Bytes::copy_from_slice(&row))?;
            }
        }
        Ok(false)
    }

    fn check_memory(&self) -> Result<(), HistoryError> {
        let fits = self.index.memory_bytes() <= self.max_index_bytes;
        fits.then_some(()).ok_or(HistoryError::TooLarge)
    }
}

/// The log after the first copy. An upload may reach beyond the second one, but not the third.
fn list_chunks(
    repository: &Repository,
    copies: &[FullCopy],
    max_bytes: usize,
    on_progress: &dyn Fn() -> bool,
) -> Result<Vec<LogChunk>, HistoryError> {
    // A listing runs to the end of the log, which has about one object for each busy second.
    let (first, last) = (copies[0].point, copies[copies.len() - 1].point);
    let seconds = last.time.0.saturating_sub(first.time.0) / 1_000;
    if seconds.min(last.index - first.index) > max_bytes as u64 / NAME_BYTES {
        return Err(HistoryError::TooLarge);
    }
    let request = Request::list(LOG, first.index);
    let listing = (repository.0).execute_with_progress(request, &|| _ = on_progress())?;
    let mut log = LogChunk::listed(listing);
    log.retain(|chunk| (copies.get(2)).is_none_or(|copy| chunk.first <= copy.point.index));
    let copies = Vec::new();
    Ok(Catalog { copies, log }.log_after(first.index))
}
