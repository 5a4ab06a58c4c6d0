//! Compares the memory that a state counts with what it has allocated (FOOTPRINT-1).
//!
//! `cargo test --test all footprint -- --nocapture` prints the figures.

mod dimensions;

use bytes::Bytes;
use quorate_store::command::{Op, Operation, Proposal, RequestId, UNDO_ID_FORMAT};
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, ClusterTime, Command, LEASE_COPY_MEMORY_BYTES,
    LEASE_TIMER_MEMORY_BYTES, LeaseTime, LeaseTimes, LogPosition, MemberChange, MemoryForecast,
    MemoryGrowth, Refusal, ReplicatedState, Requester, UnixMs,
};

use self::dimensions::{DIMENSIONS, Dimension, add_member, delete, grant, key, put, txn};
use crate::allocator::{held_bytes, measure_peak};
use crate::support::{FakeLog, load, rows};

const SMALL_COUNT: u64 = 2_000;
/// What a state allocates for its first key and directory, in bytes.
const FIXED_BYTES: u64 = 12 << 10;

/// A state whose values are never read.
#[derive(Default)]
struct Site {
    state: ReplicatedState,
    requester: Requester,
    wall_ms: u64,
}

impl Site {
    fn with(dimension: &Dimension, count: u64) -> Self {
        let mut site = Self::default();
        (0..count).for_each(|number| (dimension.write)(&mut site, number));
        site
    }

    fn apply(&mut self, operation: &Operation) {
        let wall = UnixMs(self.wall_ms);
        let proposal =
            Proposal::requested_by(&self.requester, RequestId::default(), wall, operation);
        let entry = proposal.in_format(UNDO_ID_FORMAT).stamp(ClusterTime(0));
        let command = Command::decode(&entry).expect("a valid command");
        let outcome = self.state.apply(command, LogPosition::default(), &FakeLog::default());
        outcome.expect("no value is read").result.expect("the command succeeds");
    }

    /// Removes all history.
    fn compact(&mut self) {
        self.apply(&Operation::Put(put(Bytes::from("last"), 0)));
        self.apply(&Operation::Compact { revision: self.state.store().revision().to_wire() });
        while self.state.purge(1_000) {}
    }
}

/// Returns whether the count is within a fifth of the allocator's figure.
fn agrees(label: &str, state: ReplicatedState) -> bool {
    // The tests of `member` include the timers.
    let timer_bytes = state.store().leases().len() as u64 * LEASE_TIMER_MEMORY_BYTES;
    let counted = state.memory_bytes() - timer_bytes;
    let real = held_bytes(state);
    println!("{label:55} counted {counted:8}, allocated {real:8}: {} %", 100 * counted / real);
    counted.abs_diff(real) <= real / 5 + FIXED_BYTES
}

#[test]
fn footprint_1_each_dimension_counts_what_it_has_allocated() {
    let mut failures = Vec::new();
    for dimension in DIMENSIONS {
        for count in [SMALL_COUNT, 10 * SMALL_COUNT] {
            let count = count / dimension.divisor;
            let written = Site::with(dimension, count).state;
            let loaded = load(&rows(&written, 1_000)).expect("a walk's rows");
            // Scattered survivors are the worst case for capacity that is not returned.
            let mut thinned = Site::with(dimension, count);
            for number in (0..count).filter(|number| number % 20 != 0) {
                (dimension.delete)(&mut thinned, number);
            }
            thinned.compact();
            let states = [("written", written), ("loaded", loaded), ("thinned", thinned.state)];
            for (phase, state) in states {
                let label = format!("{count} {}, {phase}", dimension.name);
                if !agrees(&label, state) {
                    failures.push(label);
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn pack_2_keys_take_the_same_memory_in_one_revision_as_in_many() {
    const COUNT: u64 = 70_000;
    let puts = || (0..COUNT).map(|number| put(key(number), number as usize % 40));
    let mut site = Site::default();
    puts().for_each(|put| site.apply(&Operation::Put(put)));
    let bytes = site.state.store().live_memory_bytes();
    let deletions = (0..COUNT).map(|number| Op::DeleteRange(delete(key(number))));
    site.apply(&txn(deletions.collect()));
    site.apply(&txn(puts().map(Op::Put).collect()));
    assert_eq!(site.state.store().live_memory_bytes(), bytes);
    let loaded = load(&rows(&site.state, 1_000)).expect("a walk's rows");
    assert_eq!(loaded.store().live_memory_bytes(), bytes);
}

#[test]
fn a_forecast_has_the_growth_of_new_changed_deleted_and_restored_keys() {
    let mut site = Site::default();
    (1..=100).for_each(|id| site.apply(&grant(id)));
    let write = |number: u64, round: u64| {
        let mut put = put(key(number), ((number + 7 * round) % 40) as usize);
        put.lease = (number % 300).saturating_sub(199) as i64;
        Op::Put(put)
    };
    let rounds: [Vec<Op>; 4] = [
        (0..3_000).map(|number| write(number, 0)).collect(),
        (0..3_000).map(|number| write(number, 1)).collect(),
        (0..2_000).map(|number| Op::DeleteRange(delete(key(number)))).collect(),
        (0..2_000).map(|number| write(number, 1)).collect(),
    ];
    for operations in rounds {
        let store = site.state.store();
        let live_before = store.live_memory_bytes().cast_signed();
        let total_before = store.memory_bytes();
        let mut forecast = MemoryForecast::default();
        let mut growth = MemoryGrowth::default();
        operations.iter().for_each(|operation| growth += forecast.add(store, operation));
        site.apply(&txn(operations));
        let store = site.state.store();
        assert_eq!(growth.live_bytes, store.live_memory_bytes().cast_signed() - live_before);
        let total_bytes = store.memory_bytes() - total_before;
        // The forecast ignores the keys that leave a lease.
        let expected = total_bytes / 20 * 19..2 * total_bytes;
        assert!(expected.contains(&growth.total_bytes), "{growth:?}, {total_bytes}");
    }
}

/// A state with `key_count` keys, each of which has `version_count` versions.
fn with_versions(key_count: u64, version_count: u64) -> Site {
    let mut site = Site::default();
    for number in 0..key_count * version_count {
        site.apply(&Operation::Put(put(key(number % key_count), 0)));
    }
    site
}

#[test]
fn a_forecast_has_the_growth_of_full_lists_of_versions() {
    let deletions = (0..200).map(|number| Op::DeleteRange(delete(key(number))));
    let puts = (0..200).map(|number| Op::Put(put(key(number), 0)));
    // A restart leaves no free slot in any list.
    let rows = rows(&with_versions(200, 100).state, 1_000);
    for operations in [deletions.collect::<Vec<_>>(), puts.collect()] {
        let mut site = Site { state: load(&rows).expect("a walk's rows"), ..Site::default() };
        let bytes_before = site.state.memory_bytes();
        let has_put = matches!(operations[0], Op::Put(_));
        let mut forecast = MemoryForecast::default();
        let mut growth = MemoryGrowth::default();
        for operation in &operations {
            growth += forecast.add(site.state.store(), operation);
        }
        site.apply(&txn(operations));
        let bytes = site.state.memory_bytes() - bytes_before;
        assert!(bytes > 200 * 400, "the lists have grown: {bytes}");
        assert!(growth.total_bytes.abs_diff(bytes) <= bytes / 10, "{growth:?}, {bytes}");
        assert_eq!(growth.has_put, has_put);
    }
}

/// A member that starts has no requests yet, and the memory for them is as large as the state's.
#[test]
fn loading_a_state_with_all_its_history_takes_less_than_twice_its_memory() {
    for (key_count, version_count) in [(20_000, 1), (1_000, 20)] {
        let rows = rows(&with_versions(key_count, version_count).state, 1_000);
        let (state, peak_bytes) = measure_peak(|| load(&rows).expect("a walk's rows"));
        let bytes = state.memory_bytes();
        println!("{key_count} keys: counted {bytes}, peak while loading {peak_bytes}");
        assert!((peak_bytes as u64) < 2 * bytes, "{peak_bytes}, {bytes}");
    }
}

#[test]
fn a_walk_holds_a_bounded_copy_of_leases_that_have_changed() {
    const COUNT: i64 = 20_000;
    // Ascending and scattered ids fill the blocks differently.
    for stride in [1, 7_919] {
        let ids = (0..COUNT).map(|number| number * stride % COUNT);
        let mut leases: LeaseTimes = ids.map(|id| LeaseTime { id, ttl_s: 1, ends: None }).collect();
        let copy = leases.clone();
        leases.set_ends(|_| Some(ClusterTime(1)));
        let bytes = held_bytes(copy) / COUNT as u64;
        let expected = LEASE_COPY_MEMORY_BYTES / 2..=LEASE_COPY_MEMORY_BYTES;
        assert!(expected.contains(&bytes), "{bytes}");
    }
}

#[test]
fn leasetimes_1_a_walk_neither_copies_the_leases_nor_emits_them_in_one_step() {
    let mut site = Site::default();
    (1..=20_000).for_each(|id| site.apply(&grant(id)));
    let expected = rows(&site.state, usize::MAX);
    let (mut cursor, peak_bytes) = measure_peak(|| site.state.begin_walk());
    assert!(peak_bytes < 1_000, "{peak_bytes}");
    let mut rows = Vec::new();
    for step in 1.. {
        site.apply(&Operation::LeaseRevoke { id: 20_001 - step });
        site.apply(&grant(30_000 + step));
        let rows_before = rows.len();
        if !site.state.walk(&mut cursor, 100, &mut |row| rows.push(Bytes::copy_from_slice(row))) {
            break;
        }
        assert!(rows.len() - rows_before <= 101);
    }
    assert_eq!(rows, expected);
}

#[test]
fn members_beyond_their_limit_can_only_shrink_or_start() {
    let update = |id, url_bytes| {
        let peer_urls = vec![format!("{id}{}", "x".repeat(url_bytes))];
        Operation::Member { id, change: MemberChange::Update { peer_urls } }
    };
    let mut site = Site::default();
    for id in 1..=1_500 {
        assert_eq!(site.state.check_fixed_limits(&add_member(id)), Ok(()));
        site.apply(&add_member(id));
    }
    // Only admission has this limit: a logged command beyond it still applies and loads.
    let refusal = Err(Refusal::MembersTooLarge(1 << 20));
    assert_eq!(site.state.check_fixed_limits(&update(1, 1_400_000)), refusal);
    site.apply(&update(1, 1_400_000));
    let state = load(&rows(&site.state, 1_000)).expect("a walk's rows");
    assert_eq!(state.check_fixed_limits(&add_member(2_000)), refusal);
    assert_eq!(state.check_fixed_limits(&update(2, 1_000)), refusal);
    assert_eq!(state.check_fixed_limits(&update(1, 1_200_000)), Ok(()));
    let start = MemberChange::Announce { peer_urls: vec!["x".repeat(1_000)] };
    for change in [MemberChange::Remove, start] {
        assert_eq!(state.check_fixed_limits(&Operation::Member { id: 2, change }), Ok(()));
    }
}

#[test]
fn only_a_client_s_new_alarm_is_refused_at_the_limit() {
    let alarm = |member, raise, by| Operation::Alarm {
        alarm: Alarm { member, kind: AlarmKind::NoSpace },
        raise,
        by,
    };
    let mut site = Site::default();
    (0..1_000).for_each(|member| site.apply(&alarm(member, true, AlarmBy::Client)));
    let check = |operation| site.state.check_fixed_limits(&operation);
    assert_eq!(check(alarm(1_000, true, AlarmBy::Client)), Err(Refusal::TooManyAlarms(1_000)));
    assert_eq!(check(alarm(1_000, true, AlarmBy::Member)), Ok(()));
    assert_eq!(check(alarm(0, true, AlarmBy::Client)), Ok(()));
    assert_eq!(check(alarm(0, false, AlarmBy::Client)), Ok(()));
}
