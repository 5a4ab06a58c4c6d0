//! Commands that are applied in slices, and entries that are applied before they are in the log.

use bytes::Bytes;
use quorate_log::{EntryAt, MemoryDisk};
use quorate_member::transfer::Sending;
use quorate_member::{Applied, Committed, DiskValues, HoldPurpose, Recipients, StateMachine};
use quorate_store::command::{Blob, DeleteRange, Operation, Proposal, Put, RequestId};
use quorate_store::{ClusterTime, KeyRange, MemberChange, Reply, UnixMs};

const KEYS: u64 = 1_000;
const VALUE: &[u8] = b"too long to be kept in the index";

fn entry(index: u64, operation: &Operation) -> Committed {
    let proposal = Proposal::new(RequestId::default(), UnixMs(0), operation);
    Committed {
        index,
        term: 1,
        data: proposal.stamp(ClusterTime(0)),
        location: Some(EntryAt::default()),
    }
}

fn put(index: u64) -> Committed {
    put_value(index, VALUE)
}

fn put_value(index: u64, value: &'static [u8]) -> Committed {
    let put = Put {
        key: index.to_string().into(),
        value: Blob::new(Bytes::from_static(value)),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    entry(index, &Operation::Put(put))
}

fn apply(state_machine: &mut StateMachine, batch: Vec<Committed>, max_keys: usize) -> Applied {
    let applied = state_machine.apply_slice(
        batch,
        &DiskValues(MemoryDisk::default()),
        max_keys,
        Recipients::All,
    );
    applied.expect("no value is read")
}

/// A state with [`KEYS`] keys, and the entry that deletes them.
fn before_deletion() -> (StateMachine, Vec<Committed>) {
    let mut state_machine = StateMachine::default();
    apply(&mut state_machine, (1..=KEYS).map(put).collect(), 1);
    (state_machine, delete_all(false))
}

fn delete_all(prev_kv: bool) -> Vec<Committed> {
    let range = KeyRange::from_parts("0".into(), "\0".into());
    let delete = Operation::DeleteRange(DeleteRange { range, prev_kv });
    vec![entry(KEYS + 1, &delete)]
}

/// SLICE-1, SLICE-2.
#[test]
fn a_deletion_is_invisible_until_its_last_slice_and_has_the_same_result() {
    let results = [1, 7, usize::MAX].map(|max_keys| {
        let (mut state_machine, mut batch) = before_deletion();
        let (digest, revision) = (state_machine.state().digest(), state_machine.store().revision());
        for slices in 1.. {
            let applied = apply(&mut state_machine, std::mem::take(&mut batch), max_keys);
            let store = state_machine.store();
            if !applied.notice.is_paused {
                assert_eq!(slices, (KEYS as usize).div_ceil(max_keys));
                return (applied.outcomes, store.digest());
            }
            assert_eq!((store.digest(), store.revision()), (digest, revision));
            assert!(store.live_version(b"1").is_some());
            assert_eq!(store.changes(revision.next()).count(), 0);
        }
        unreachable!("it ends")
    });
    assert!(results.iter().all(|result| *result == results[2]));
}

#[test]
fn large_previous_values_make_the_slices_of_a_deletion_shorter() {
    let slices = [false, true].map(|prev_kv| {
        let mut state_machine = StateMachine::default();
        // Each counts as 50 keys. Without a location, it is read from memory.
        let large = |index| Committed { location: None, ..put_value(index, &[0; 49 * 2_048]) };
        apply(&mut state_machine, (1..=KEYS).map(large).collect(), 1);
        let mut batch = delete_all(prev_kv);
        batch[0].location = None;
        let mut next = || apply(&mut state_machine, std::mem::take(&mut batch), 100);
        (1..=KEYS).find(|_| !next().notice.is_paused)
    });
    assert_eq!(slices, [Some(KEYS / 100), Some(KEYS / 2)]);
}

/// APPLY-1.
#[test]
fn only_a_change_of_the_members_does_not_wait_behind_a_paused_command() {
    let (mut state_machine, batch) = before_deletion();
    for batch in [batch, vec![put(KEYS + 2)]] {
        assert_eq!(apply(&mut state_machine, batch, 1).notice.index, KEYS);
    }
    let (id, change) = (1, MemberChange::Remove);
    let batch = vec![entry(KEYS + 3, &Operation::Member { id, change })];
    assert_eq!(apply(&mut state_machine, batch, 1).notice.index, KEYS + 3);
}

/// CONSENSUS-4.
#[test]
fn a_value_is_read_from_memory_until_its_entry_is_in_the_log() {
    let (mut state_machine, empty_log) =
        (StateMachine::default(), DiskValues(MemoryDisk::default()));
    for location in [None, put(1).location] {
        let applied = apply(&mut state_machine, vec![Committed { location, ..put(1) }], 1);
        let (store, is_synced) = (state_machine.store(), location.is_some());
        let value = store.live_version(b"1").unwrap().read(b"1", &empty_log);
        assert_eq!(value.ok().as_deref(), (!is_synced).then_some(VALUE));
        assert_eq!(
            (
                applied.notice.unsynced == 0,
                state_machine.state().bytes_by_segment().contains_key(&0)
            ),
            (is_synced, is_synced)
        );
    }
}

/// APPLY-2.
#[test]
fn only_the_reply_to_a_waiting_request_keeps_its_keys() {
    let id = RequestId::default();
    for (first, expected_keys) in [
        (id, KEYS),
        (RequestId { member: 1, ..id }, 0),
        (RequestId { incarnation: 1, ..id }, 0),
        (RequestId { counter: 1, ..id }, 0),
    ] {
        let (mut state_machine, _) = before_deletion();
        let short_values =
            (1..=KEYS).map(|key| Committed { index: KEYS + key, ..put_value(key, b"v") });
        apply(&mut state_machine, short_values.collect(), 1);
        let mut batch = delete_all(true);
        batch[0].index += KEYS;
        let values = DiskValues(MemoryDisk::default());
        let applied =
            state_machine.apply_slice(batch, &values, usize::MAX, Recipients::From(first));
        let (_, outcome) = applied.unwrap().outcomes.remove(0);
        let Ok(Reply::Deleted { prev, .. }) = outcome.result else {
            panic!("{outcome:?}");
        };
        assert_eq!(prev.len() as u64, expected_keys, "{first:?}");
    }
}

/// APPLY-2, REPLY-1: the disk is empty, so reading a value beyond a short reply would fail.
#[test]
fn a_long_reply_is_not_built_for_a_client_of_another_member() {
    let (mut state_machine, _) = before_deletion();
    let long_value = Committed { index: KEYS + 1, ..put_value(1, &[0; 20_000]) };
    apply(&mut state_machine, vec![long_value], 1);
    let mut batch = delete_all(true);
    batch[0].index += 1;
    let values = DiskValues(MemoryDisk::default());
    let applied = state_machine.apply_slice(batch, &values, usize::MAX, Recipients::Nobody);
    let (_, outcome) = applied.unwrap().outcomes.remove(0);
    assert_eq!(outcome.result, Ok(Reply::Deleted { count: KEYS, prev: Vec::new() }));
}

/// APPLY-3
#[test]
fn a_state_cannot_be_sent_after_an_entry_has_failed() {
    let (mut state_machine, _) = before_deletion();
    let earlier = Sending::begin(&mut state_machine, HoldPurpose::Transfer);
    // The disk is empty, so the previous values cannot be read.
    let values = DiskValues(MemoryDisk::default());
    assert!(state_machine.apply(&delete_all(true), &values).is_err());
    let later = Sending::begin(&mut state_machine, HoldPurpose::Transfer);
    assert!(earlier.end().is_some() && later.end().is_none());
}
