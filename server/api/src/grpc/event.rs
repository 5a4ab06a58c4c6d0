//! Events encoded once and shared by all streams that send them.
//!
//! A cached event is never stale, because history does not change (P3). Only the repair of a wrong
//! state changes it, so events from before a quarantine are not used after it.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use quorate_proto::mvccpb::event::EventType;
use quorate_store::{Revision, Row, Store, ValueError, Values};
use quorate_stream::EventSource;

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
    slots: Vec<Mutex<Option<(EventKey, Bytes)>>>,
    /// Total length of the events.
    bytes: AtomicUsize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct EventKey {
    /// See [`quorate_stream::Hubs::pause_count`].
    pause_count: u64,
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
    /// Returns the event for a change of a key, from the cache if it is there. First calls
    /// `reserve` with its length, and with the event if it is cached.
    ///
    /// # Errors
    /// If a value of the change cannot be read from the log; that of `reserve`.
    pub(super) fn event(
        &self,
        source: EventSource<'_>,
        pause_count: u64,
        reserve: impl FnOnce(usize, Option<&Bytes>) -> Result<(), ValueError>,
    ) -> Result<Bytes, ValueError> {
        let change = source.change;
        let has_prev = source.with_previous;
        let event_key =
            EventKey { pause_count, revision: change.revision, sub: change.sub, has_prev };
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
            reserve(event.len(), Some(event))?;
            return Ok(event.clone());
        }
        // The next events are probably needed, too. Only their first watcher gets here.
        if (change.revision.get() as usize + change.sub as usize)
            .is_multiple_of(Store::PREFETCH_KEYS)
        {
            source.store.prefetch_changes(change.position());
        }
        let layout = EventLayout::of(source);
        reserve(layout.len(), None)?;
        let event = layout.encode(source.values)?;
        let previous = cached.replace((event_key, event.clone()));
        self.bytes.fetch_add(event.len(), Relaxed);
        // Unlock first: clearing the cache below locks every slot, including this one.
        drop(cached);
        self.removed(previous);
        if self.bytes.load(Relaxed) > MAX_BYTES {
            (0..SLOTS).for_each(|slot| self.removed(self.lock(slot).take()));
        }
        Ok(event)
    }

    fn lock(&self, slot: usize) -> MutexGuard<'_, Option<(EventKey, Bytes)>> {
        let slot = self.slots[slot].lock();
        slot.expect("nothing panics while it encodes an event")
    }

    fn removed(&self, cached: Option<(EventKey, Bytes)>) {
        let bytes = cached.map_or(0, |(_, event)| event.len());
        self.bytes.fetch_sub(bytes, Relaxed);
    }
}

/// An event as a field of a `WatchResponse`. Protobuf puts a length before each nested message, so
/// all sizes are computed first.
pub(super) struct EventLayout<'a> {
    kind: EventType,
    row: Row<'a>,
    kv_len: usize,
    /// With its length.
    prev: Option<(Row<'a>, usize)>,
}

impl<'a> EventLayout<'a> {
    pub(super) fn of(source: EventSource<'a>) -> Self {
        let EventSource { change, store, with_previous, .. } = source;
        let key = change.key;
        let (version, previous) = store.version_and_previous(change, with_previous);
        let version = version.expect("history names no version that is compacted");
        let row = Row { key, version };
        // As in etcd, a delete event has only the key and the revision of the deletion.
        let (kind, kv_len) = if version.count() == 0 {
            (EventType::Delete, bytes_len(KEY, key.len()) + number_len(MOD, change.revision.get()))
        } else {
            (EventType::Put, rows::row_len(&row, false))
        };
        let mut prev = None;
        if let Some(version) = previous {
            let row = Row { key, version };
            let len = rows::row_len(&row, false);
            prev = Some((row, len));
        }
        Self { kind, row, kv_len, prev }
    }

    /// The length of the field.
    pub(super) fn len(&self) -> usize {
        nested_len(EVENTS, self.content_len())
    }

    fn content_len(&self) -> usize {
        let prev_len = self.prev.as_ref().map_or(0, |(_, len)| nested_len(PREV_KV, *len));
        number_len(TYPE, self.kind as u64) + nested_len(KV, self.kv_len) + prev_len
    }

    fn encode(&self, values: &dyn Values) -> Result<Bytes, ValueError> {
        let len = self.content_len();
        let mut to = BytesMut::with_capacity(nested_len(EVENTS, len));
        put_len(&mut to, EVENTS, len);
        put_number(&mut to, TYPE, self.kind as u64);
        put_len(&mut to, KV, self.kv_len);
        if self.kind == EventType::Delete {
            put_bytes(&mut to, KEY, self.row.key);
            put_number(&mut to, MOD, self.row.version.revision().get());
        } else {
            rows::put_row(&mut to, &self.row, false, values)?;
        }
        if let Some((prev, len)) = &self.prev {
            put_len(&mut to, PREV_KV, *len);
            rows::put_row(&mut to, prev, false, values)?;
        }
        quorate_planted::test_assert!(
            to.len() == self.len(),
            "an event has the length that it announces"
        );
        Ok(to.freeze())
    }
}

#[cfg(test)]
mod tests {
    use quorate_store::command::{Blob, Proposal, Put, RequestId};
    use quorate_store::{
        BytesError, ClusterTime, Command, LogPosition, Operation, UnixMs, ValueAt,
    };

    use super::*;

    struct NoValues;

    impl Values for NoValues {
        fn read<'a>(&'a self, _: &ValueAt) -> Result<std::borrow::Cow<'a, [u8]>, BytesError> {
            Err(BytesError::Missing)
        }
    }

    /// The event of revision 2 in a store that has put this value.
    fn event(cache: &EventCache, value: &'static str, pause_count: u64) -> Bytes {
        let put = Put {
            key: "key".into(),
            value: Blob::new(value.into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let proposal = Proposal::new(RequestId::default(), UnixMs(0), &Operation::Put(put));
        let command = Command::decode(&proposal.stamp(ClusterTime(0))).unwrap();
        let mut store = Store::default();
        store.apply(command, LogPosition::default(), &NoValues).unwrap();
        let change = store.changes(Revision::FIRST).next().unwrap();
        let source = EventSource { change, with_previous: false, store: &store, values: &NoValues };
        cache.event(source, pause_count, |_, _| Ok(())).unwrap()
    }

    #[test]
    fn an_event_of_a_wrong_state_is_not_sent_after_its_repair() {
        let cache = EventCache::default();
        assert!(event(&cache, "wrong", 0).ends_with(b"wrong"));
        assert!(event(&cache, "right", 0).ends_with(b"wrong"));
        assert!(event(&cache, "right", 1).ends_with(b"right"));
    }
}
