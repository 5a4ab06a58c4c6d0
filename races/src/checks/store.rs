//! Client threads read the store and its values while the driver and the log thread change them.

use std::future::poll_fn;

use quorate_log::segment_name;
use quorate_store::{Revision, Store, ValueAt, ValueError, Values};

use super::watches::Watch;
use crate::fs::FsDisk;
use crate::model::{block_on, spawn};
use crate::node::{
    Base, CallMemory, EventLoop, KEY, Quarantine, Reader, StateMachine, Waits, entry,
};
use crate::unlocked::Unlocked;

// Too long to be stored in the index.
const OLD_VALUE: &str = "the value in the segment that is freed";
const NEW_VALUE: &str = "the value in the segment that is kept.";
const REUSED_VALUE: &str = "the value in the file after its reuse.";

pub(super) fn readers_and_the_writer_agree_on_the_revision() {
    let base = Base::new(&FsDisk::default());
    for _ in 0..2 {
        let base = base.clone();
        spawn(move || {
            let before = base.published.revision();
            let revision = base.state.read(&mut Unlocked).store().revision();
            assert!(before <= revision, "a revision was published before the store had it");
            assert!(revision <= base.published.revision(), "a revision was not published");
        });
    }
    base.apply("value", 1);
}

/// The driver replaces the state by an older one, and replays the log. A read must not see the
/// older state (P2), and a watcher must get the event that was applied during the quarantine.
pub(super) fn quarantine_hides_an_older_state() {
    let base = Base::new(&FsDisk::default());
    base.apply("first", 1);
    let mut watch = Watch::create(&base);
    let reader = base.reader();
    spawn(move || {
        let revision = read(&reader, |store, _| Ok(store.revision()));
        assert!(revision >= Revision::new(2), "a read saw an older state");
        watch.run_until(|client| client.events[0] == [3]);
    });
    let event_loop = EventLoop { base: base.clone() };
    event_loop.set_quarantine(Some(Quarantine::Differs { index: 1 }));
    *base.state.write(&mut Unlocked) = StateMachine::default();
    base.apply("first", 1);
    base.apply("second", 1);
    event_loop.set_quarantine(None);
}

/// A key gets a new value, and the file with its old value becomes another segment.
pub(super) fn no_reader_sees_a_reused_segment(can_map: bool) {
    let disk = FsDisk::new(can_map);
    let base = Base::new(&disk);
    append(&base, OLD_VALUE, 1);
    let reader = base.reader();
    spawn(move || {
        read_as_client(&reader);
        read_without_the_store(&reader.base);
    });
    append(&base, NEW_VALUE, 2);
    // The steps of `Files::send`, of `Reserve`, and of the journal.
    base.state.segments.unmap(&[1]);
    disk.rename(&segment_name(1), &segment_name(3));
    disk.write(&segment_name(3), &entry(REUSED_VALUE));
}

/// Writes a put to a new segment, and applies it.
fn append(base: &Base, value: &'static str, segment: u32) {
    base.state.segments.disk().write(&segment_name(segment), &entry(value));
    base.state.segments.map(segment);
    base.apply(value, segment);
}

fn read_as_client(reader: &Reader) {
    let key = KEY.as_bytes();
    read(reader, |store, values| {
        let version = store.version_at(key, store.revision()).expect("the key exists");
        let value = version.read(key, values)?;
        // The checksum was verified, but the value is not copied yet.
        reader.base.state.segments.disk().pause();
        let is_intact = *value == *OLD_VALUE.as_bytes() || *value == *NEW_VALUE.as_bytes();
        assert!(is_intact, "a client read a reused segment");
        Ok(())
    });
}

/// Reads the first segment as a backup does, or the leader for a follower that is behind. They may
/// find that it was freed.
fn read_without_the_store(base: &Base) {
    let segments = &base.state.segments;
    let entry = entry(OLD_VALUE);
    let span = ValueAt { segment: 1, offset: 0, len: entry.len() as u32, crc: 0 };
    if let Ok(bytes) = segments.reader(&mut Unlocked).bytes(span) {
        segments.disk().pause();
        assert!(bytes == entry, "SEGMENTS-2: a slice shows a reused segment");
    }
    if let Ok(bytes) = segments.copy(&mut Unlocked, span) {
        assert!(bytes.is_empty() || bytes == entry, "a copy has the bytes of a reused segment");
    }
}

fn read<T>(
    reader: &Reader,
    mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, ValueError>,
) -> T {
    let memory = CallMemory::for_member();
    let mut waits = Waits::default();
    let result =
        block_on(poll_fn(|context| reader.poll_read(context, &memory, &mut waits, &mut attempt)));
    result.expect("the value is readable")
}
