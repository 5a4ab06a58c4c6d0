//! Events encoded once and shared by all streams that send them.
//!
//! A cached event is never stale, because history does not change (P3).

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use bytes::BytesMut;
use quorate_proto::mvccpb::event::EventType;
use quorate_store::{Key, KeyVersion, Revision, Row, ValueError, Values};
use quorate_stream::{Event, EventSource};

use super::rows::{self, bytes_len, nested_len, number_len, put_bytes, put_len, put_number};

/// `WatchResponse.events`.
const EVENTS: u32 = 11;
/// `Event.type`.
const TYPE: u32 = 1;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
/// `KeyValue.key`.
const KEY: u32 = 1;
const MOD: u32 = 3;

/// Number of slots of the cache, a power of two. An event can be in only one of them.
const SLOTS: usize = 1 << 10;
/// The cache is cleared once it holds more than this many bytes.
const MAX_BYTES: usize = 4 << 20;

/// Cache of recently encoded events: a change with many watchers is encoded once.
#[derive(Debug)]
pub(super) struct EventCache {
    /// Each has its own lock, because the watchers of all client threads use the cache.
    slots: Vec<Mutex<Option<(EventKey, Event)>>>,
    /// Total length of the events.
    bytes: AtomicUsize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct EventKey {
    revision: Revision,
    sub: u32,
    /// Whether the event includes the previous key-value pair.
    has_prev: bool,
}

impl Default for EventCache {
    fn default() -> Self {
        Self { slots: (0..SLOTS).map(|_| Mutex::default()).collect(), bytes: AtomicUsize::new(0) }
    }
}

impl EventCache {
    /// Returns the event for a change of a key, from the cache if it is there.
    ///
    /// # Errors
    /// If a value of the change cannot be read from the log.
    pub(super) fn event(&self, source: EventSource<'_>) -> Result<Event, ValueError> {
        let change = source.change;
        let store = source.store;
        let has_prev = source.with_previous;
        let before = change.revision.previous();
        let event_key = EventKey { revision: change.revision, sub: change.sub, has_prev };
        // Neighbouring changes get different slots, also within one revision.
        let slot = (change.revision.get() as usize)
            .wrapping_mul(31)
            .wrapping_add(change.sub as usize)
            .wrapping_mul(2)
            .wrapping_add(usize::from(has_prev))
            & (SLOTS - 1);
        // The slot stays locked during encoding, so other watchers of this change wait for the
        // result instead of encoding it again.
        let mut cached = self.lock(slot);
        if let Some((found, event)) = &*cached
            && *found == event_key
        {
            return Ok(event.clone());
        }
        let version = store
            .version_written_at(change.key, change.revision)
            .expect("history names no version that is compacted");
        let prev = if has_prev { store.version_at(change.key, before) } else { None };
        let event = encode(change.key, version, prev, source.values)?;
        let previous = cached.replace((event_key, event.clone()));
        self.bytes.fetch_add(event.bytes.len(), Relaxed);
        // Unlock first: clearing the cache below locks every slot, including this one.
        drop(cached);
        self.removed(previous);
        if self.bytes.load(Relaxed) > MAX_BYTES {
            (0..SLOTS).for_each(|slot| self.removed(self.lock(slot).take()));
        }
        Ok(event)
    }

    fn lock(&self, slot: usize) -> MutexGuard<'_, Option<(EventKey, Event)>> {
        let slot = self.slots[slot].lock();
        slot.expect("nothing panics while it encodes an event")
    }

    fn removed(&self, cached: Option<(EventKey, Event)>) {
        let bytes = cached.map_or(0, |(_, event)| event.bytes.len());
        self.bytes.fetch_sub(bytes, Relaxed);
    }
}

/// Encodes an event as a field of a `WatchResponse`.
fn encode(
    key: &Key,
    version: &KeyVersion,
    prev: Option<&KeyVersion>,
    values: &dyn Values,
) -> Result<Event, ValueError> {
    let is_delete = version.count() == 0;
    let kind = if is_delete { EventType::Delete } else { EventType::Put };
    let row = Row { key, version };
    let revision = version.revision().get();
    // As in etcd, a delete event has only the key and the revision of the deletion.
    let kv_len = if is_delete {
        bytes_len(KEY, key.len()) + number_len(MOD, revision)
    } else {
        rows::row_len(&row, false)
    };
    let prev = prev.map(|version| Row { key, version });
    let prev_len = prev.as_ref().map(|prev| rows::row_len(prev, false));
    // Protobuf puts a length before each nested message, so all sizes are computed first.
    let len = number_len(TYPE, kind as u64)
        + nested_len(KV, kv_len)
        + prev_len.map_or(0, |len| nested_len(PREV_KV, len));

    let mut to = BytesMut::with_capacity(nested_len(EVENTS, len));
    put_len(&mut to, EVENTS, len);
    put_number(&mut to, TYPE, kind as u64);
    put_len(&mut to, KV, kv_len);
    if is_delete {
        put_bytes(&mut to, KEY, key);
        put_number(&mut to, MOD, revision);
    } else {
        rows::put_row(&mut to, &row, false, values)?;
    }
    if let Some(prev) = &prev
        && let Some(len) = prev_len
    {
        put_len(&mut to, PREV_KV, len);
        rows::put_row(&mut to, prev, false, values)?;
    }
    quorate_planted::test_assert!(
        to.len() == nested_len(EVENTS, len),
        "an event has the length that it announces"
    );
    Ok(Event { bytes: to.freeze() })
}
