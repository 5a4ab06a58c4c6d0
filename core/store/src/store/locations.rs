//! Where the stored values are in this member's log. Not part of the replicated state.

use alloc::vec::Vec;

use super::Store;
use crate::{LogPosition, Revision, Value, ValueAt};

/// The capacity that the list of unsynced versions keeps after a burst of writes.
const MAX_IDLE_UNSYNCED: usize = 4_096;

impl Store {
    pub(crate) fn moved(&mut self, key: &[u8], revision: Revision, to: ValueAt) {
        // If length and checksum are the same, the copy has this version's value.
        let chain = self.keys.get_mut(key);
        if let Some(version) = chain.and_then(|chain| chain.written_at_mut(revision))
            && let Some(from) = version.location()
            && (from.len, from.crc) == (to.len, to.crc)
        {
            version.set_location(to);
            *self.segment_bytes.entry(to.segment).or_default() += to.copy_bytes(key);
            // The old segment is needed less, and not at all once its last value has moved.
            self.forget_bytes(key, &from);
        }
    }

    pub(crate) fn locate(&mut self, position: &impl Fn(u32) -> Option<LogPosition>) {
        let keys = &mut self.keys;
        let segment_bytes = &mut self.segment_bytes;
        self.unsynced.retain(|(key, revision)| {
            let chain = keys.get_mut(key);
            let Some(version) = chain.and_then(|chain| chain.written_at_mut(*revision)) else {
                return false;
            };
            let Value::Unsynced(value) = &*version.value() else {
                unreachable!("a value is located once");
            };
            let Some(at) = position(value.entry).map(|entry| entry.of_value(value.within)) else {
                return true;
            };
            version.set_location(at);
            *segment_bytes.entry(at.segment).or_default() += at.copy_bytes(key);
            false
        });
        if self.unsynced.is_empty() && self.unsynced.capacity() > MAX_IDLE_UNSYNCED {
            self.unsynced = Vec::new();
        }
    }

    pub(super) fn forget_bytes(&mut self, key: &[u8], at: &ValueAt) {
        let bytes = self.segment_bytes.get_mut(&at.segment);
        let bytes = bytes.expect("counted when written");
        assert!(*bytes >= at.copy_bytes(key), "counted when written");
        *bytes -= at.copy_bytes(key);
        if *bytes == 0 {
            // Later checkpoints no longer need this segment, so it can be freed.
            self.segment_bytes.remove(&at.segment);
        }
    }
}
