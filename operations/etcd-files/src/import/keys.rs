//! The versions of all keys while a data directory is written: long values in the journal, the rest
//! in memory.
//!
//! etcd can need less memory for a version, and never compacts by default. So within a memory
//! limit, the oldest history is compacted while it is read, as the member would do after its start.

use std::collections::{HashMap, VecDeque};

use quorate_log::{CopiedValue, Disk, Journal, LogError};
use quorate_store::{
    CHANGE_MEMORY_BYTES, Expiry, InlineValue, Key, KeyVersion, Revision, Value, ValueAt,
    VersionFields, key_memory_bytes,
};

use super::super::database::Row;
use super::super::error::ImportError;

/// Bytes of values that are buffered before they are written.
const BUFFER_BYTES: usize = if cfg!(test) { 64 << 10 } else { 4 << 20 };
/// The memory of a buffered row in addition to key and value.
const ROW_BYTES: usize = 256;
/// More than a record takes in addition to key and value.
const RECORD_BYTES: usize = 64;

pub(super) struct Keys<'a, D> {
    pub(super) journal: &'a mut Journal<D>,
    /// All versions of each key, oldest first.
    pub(super) versions: HashMap<Key, Vec<KeyVersion>>,
    buffer: Vec<Row>,
    buffered_bytes: usize,
    /// The memory that a store would need for `versions`, and the limit on that.
    memory_bytes: u64,
    max_memory_bytes: u64,
    /// `memory_bytes` after the last compaction.
    compacted_bytes: u64,
    /// The highest revision after each flush, since the last compaction.
    flushed_revisions: VecDeque<Revision>,
    /// The revision of the last compaction for the memory limit, if there was one.
    pub(super) compacted: Option<Revision>,
}

impl<'a, D: Disk> Keys<'a, D> {
    pub(super) fn new(journal: &'a mut Journal<D>, max_memory_bytes: u64) -> Self {
        Self {
            journal,
            versions: HashMap::new(),
            buffer: Vec::new(),
            buffered_bytes: 0,
            memory_bytes: 0,
            max_memory_bytes,
            compacted_bytes: 0,
            flushed_revisions: VecDeque::new(),
            compacted: None,
        }
    }

    /// Adds the next version of a key. It counts after [`Self::flush`].
    pub(super) fn add(&mut self, row: Row) -> Result<(), ImportError> {
        check_size(&row, self.journal.config().longest_entry())?;
        self.buffered_bytes += row.key.len() + row.value.len() + ROW_BYTES;
        self.buffer.push(row);
        if self.buffered_bytes >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes the buffered values.
    pub(super) fn flush(&mut self) -> Result<(), ImportError> {
        let rows = std::mem::take(&mut self.buffer);
        let revisions = rows.iter().map(|row| row.version.revision());
        let last_revision = revisions.chain(self.flushed_revisions.back().copied()).max();
        self.flushed_revisions.extend(last_revision);
        self.buffered_bytes = 0;
        let long = rows.iter().filter(|row| InlineValue::new(&row.value).is_none());
        let records = long.map(|row| CopiedValue {
            key: row.key.clone(),
            revision: row.version.revision().get(),
            data: row.value.clone(),
        });
        let records: Vec<CopiedValue> = records.collect();
        let mut positions = Vec::with_capacity(records.len());
        self.journal.append_copies(&records, &mut positions)?;
        let mut positions = positions.into_iter();
        for row in rows {
            let value = match InlineValue::new(&row.value) {
                Some(inline) => Value::Inline(inline),
                None => {
                    let at = positions.next().expect("one per long value");
                    Value::Logged(ValueAt::of(at.segment, at.offset, &row.value))
                }
            };
            self.push(&row.key, row.version.with_value(value));
        }
        self.fit_into_memory()
    }

    /// Compacts a quarter of the history at a time, until the versions fit.
    fn fit_into_memory(&mut self) -> Result<(), ImportError> {
        // A compaction visits all keys, so there must be enough to gain.
        let margin = self.max_memory_bytes / 8;
        if self.memory_bytes <= self.max_memory_bytes.max(self.compacted_bytes + margin) {
            return Ok(());
        }
        while self.memory_bytes > self.max_memory_bytes {
            let count = self.flushed_revisions.len().div_ceil(4);
            let Some(revision) = self.flushed_revisions.drain(..count).next_back() else { break };
            self.compact(revision);
        }
        self.compacted_bytes = self.memory_bytes;
        // The estimate is too high by a change for each key. The caller checks the exact size.
        if self.memory_bytes.saturating_sub(margin) > self.max_memory_bytes {
            return Err(ImportError::Memory { keys: self.versions.len() });
        }
        Ok(())
    }

    /// Drops the versions that no read at `oldest` or later can see.
    fn compact(&mut self, oldest: Revision) {
        let oldest = oldest.max(self.compacted.unwrap_or_default());
        let mut memory_bytes = 0;
        self.versions.retain(|key, versions| {
            let count = versions.partition_point(|version| version.revision() <= oldest);
            // A watch may still start with a deletion at `oldest`.
            let is_visible = |last: &KeyVersion| last.count() > 0 || last.revision() == oldest;
            let keeps_last = versions[..count].last().is_some_and(is_visible);
            versions.drain(..count - usize::from(keeps_last));
            versions.shrink_to_fit();
            if versions.is_empty() {
                return false;
            }
            memory_bytes += key_memory_bytes(key) + versions.iter().map(memory_of).sum::<u64>();
            true
        });
        self.memory_bytes = memory_bytes;
        self.compacted = Some(oldest);
    }

    fn push(&mut self, key: &[u8], mut fields: VersionFields) {
        let versions = self.versions.entry(Key::from(key)).or_default();
        if versions.is_empty() {
            self.memory_bytes += key_memory_bytes(key);
        }
        if let Some(last) = versions.last().filter(|last| last.count() > 0)
            && fields.count == 0
        {
            fields.create = last.create();
        }
        // etcd lets some transactions write a key twice; the last write counts.
        versions.pop_if(|last| last.revision() == fields.revision);
        if versions.len() == versions.capacity() {
            // Doubling would take more memory than the store does.
            versions.reserve_exact((versions.len() / 4).max(1));
        }
        let version = fields.into();
        self.memory_bytes += memory_of(&version);
        versions.push(version);
    }

    /// Detaches keys from leases that do not exist. Returns how many.
    pub(super) fn detach_leases(&mut self, exists: impl Fn(i64) -> bool) -> usize {
        let last = self.versions.values_mut().filter_map(|all| all.last_mut());
        let is_orphan = |last: &&mut KeyVersion| {
            let lease = last.expiry().lease();
            lease != 0 && !exists(lease)
        };
        let detach = |last: &mut KeyVersion| {
            *last = VersionFields { expiry: Expiry::NONE, ..last.fields() }.into();
        };
        last.filter(is_orphan).map(detach).count()
    }
}

/// Refuses a version that does not fit into a log entry of `max_bytes`.
pub(super) fn check_size(row: &Row, max_bytes: usize) -> Result<(), ImportError> {
    let bytes = row.key.len() + row.value.len() + RECORD_BYTES;
    if bytes > max_bytes {
        return Err(LogError::TooLarge { bytes: bytes as u64, limit: max_bytes as u64 }.into());
    }
    Ok(())
}

/// The memory of a version and its change in a store, in bytes.
fn memory_of(version: &KeyVersion) -> u64 {
    version.memory_bytes() + CHANGE_MEMORY_BYTES
}
