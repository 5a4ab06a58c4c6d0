//! The versions of all keys while a data directory is written: long values in the journal, the rest
//! in memory.

use std::collections::HashMap;

use quorate_log::{CopiedValue, Disk, Journal, LogError};
use quorate_store::{Expiry, InlineValue, Key, KeyVersion, Value, ValueAt};

use super::super::database::Row;

/// Bytes of values that are buffered before they are written.
const BUFFER_BYTES: usize = if cfg!(test) { 64 << 10 } else { 4 << 20 };
/// More than a record takes in addition to key and value.
const RECORD_BYTES: usize = 64;

pub(super) struct Keys<'a, D> {
    pub(super) journal: &'a mut Journal<D>,
    /// All versions of each key, oldest first.
    pub(super) versions: HashMap<Key, Vec<KeyVersion>>,
    buffer: Vec<Row>,
    buffered_bytes: usize,
}

impl<'a, D: Disk> Keys<'a, D> {
    pub(super) fn new(journal: &'a mut Journal<D>) -> Self {
        Self { journal, versions: HashMap::new(), buffer: Vec::new(), buffered_bytes: 0 }
    }

    /// Adds the next version of a key. It counts after [`Self::flush`].
    pub(super) fn add(&mut self, row: Row) -> Result<(), LogError> {
        let bytes = row.key.len() + row.value.len();
        let limit = self.journal.config().longest_entry();
        if bytes + RECORD_BYTES > limit {
            let bytes = row.value.len() as u64;
            let limit = limit as u64;
            return Err(LogError::TooLarge { bytes, limit });
        }
        self.buffered_bytes += bytes;
        self.buffer.push(row);
        if self.buffered_bytes >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes the buffered values.
    pub(super) fn flush(&mut self) -> Result<(), LogError> {
        let rows = std::mem::take(&mut self.buffer);
        self.buffered_bytes = 0;
        let long = rows.iter().filter(|row| InlineValue::new(&row.value).is_none());
        let records = long.map(|row| CopiedValue {
            key: row.key.clone(),
            revision: row.version.revision.get(),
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
            let version = KeyVersion { value, ..row.version };
            self.push(&row.key, version);
        }
        Ok(())
    }

    fn push(&mut self, key: &[u8], mut version: KeyVersion) {
        let versions = self.versions.entry(Key::from(key)).or_default();
        // Most keys have one or two versions, but a vector would begin with space for four.
        versions.reserve_exact(usize::from(versions.len() < 2));
        if let Some(last) = versions.last().filter(|last| last.count > 0)
            && version.count == 0
        {
            version.create = last.create;
        }
        // etcd lets some transactions write a key twice; the last write counts.
        versions.pop_if(|last| last.revision == version.revision);
        versions.push(version);
    }

    /// Detaches keys from leases that do not exist. Returns how many.
    pub(super) fn detach_leases(&mut self, exists: impl Fn(i64) -> bool) -> usize {
        let last = self.versions.values_mut().filter_map(|all| all.last_mut());
        let is_orphan = |last: &&mut KeyVersion| {
            let lease = last.expiry.lease();
            lease != 0 && !exists(lease)
        };
        last.filter(is_orphan).map(|last| last.expiry = Expiry::NONE).count()
    }
}
