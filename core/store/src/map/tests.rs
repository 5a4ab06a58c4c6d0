use super::*;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % bound
    }

    fn key(&mut self, keys: u64) -> Key {
        // Many keys are prefixes of others.
        Key::from(std::format!("{:b}", self.below(keys)).as_bytes())
    }
}

fn bounds(kind: u64, key: &[u8]) -> Bound<&[u8]> {
    match kind {
        0 => Unbounded,
        1 => Included(key),
        _ => Excluded(key),
    }
}

/// Values of keys that never exist, for tests of the structure alone.
macro_rules! never_live {
    ($($value:ty),*) => {$(
        impl Lifetime for $value {
            fn is_live(&self) -> bool { false }
            fn was_live(&self, _: Revision) -> bool { false }
            fn last_transition(&self) -> Revision { Revision::ZERO }
            fn value_len(&self) -> usize { 0 }
        }
    )*};
}
never_live!(u64, (), [u64; 9]);

/// The revisions at which a key was created and deleted, in turn.
impl Lifetime for Vec<u64> {
    fn is_live(&self) -> bool {
        self.len() % 2 == 1
    }
    fn was_live(&self, revision: Revision) -> bool {
        self.partition_point(|at| *at <= revision.get()) % 2 == 1
    }
    fn last_transition(&self) -> Revision {
        Revision::new(self[self.len() - 1])
    }
    fn value_len(&self) -> usize {
        self.len()
    }
}

impl<V: Lifetime> KeyMap<V> {
    fn all_blocks(&self) -> impl Iterator<Item = &(Key, Block<V>)> {
        self.groups.entries.iter().flat_map(|(_, group)| &group.blocks.entries)
    }

    fn add(&mut self, key: Key, value: V, revision: Revision) {
        let slot = self.find(&key).unwrap_err();
        self.insert(slot, key, value, revision);
    }
}

fn check(map: &KeyMap<u64>, model: &BTreeMap<Key, u64>) {
    assert_eq!(map.len(), model.len());
    assert!(map.iter().eq(model.iter()));
    check_array(&map.groups);
    let blocks = |number: usize| &map.groups.entries[number].1.blocks;
    for (number, (fence, Group { blocks: group, .. })) in map.groups.entries.iter().enumerate() {
        check_array(group);
        assert!(group.entries.len() <= MAX_ENTRIES && *fence <= group.entries[0].0);
        let next = map.groups.entries.get(number + 1);
        assert!(next.is_none_or(|(next, _)| blocks(number).entries.last().unwrap().0 < *next));
    }
    let mut all = map.all_blocks().peekable();
    while let Some((fence, block)) = all.next() {
        check_array(&block.keys);
        // MAP-1
        let keys = &block.keys.entries;
        assert!(keys.len() <= MAX_ENTRIES && *fence <= keys[0].0);
        let next = all.peek();
        assert!(next.is_none_or(|(next, _)| keys.last().unwrap().0 < *next));
        // MAP-2
        assert!(keys.iter().all(|(_, step)| *step <= block.written.get()));
    }
}

fn check_array<T>(array: &SortedArray<T>) {
    let keys = || array.entries.iter().map(|(key, _)| key);
    assert!(keys().is_sorted_by(|a, b| a < b));
    // MAP-3
    assert!(keys().all(|key| key.starts_with(&array.start)));
    assert!(keys().map(|key| next_four(key, array.start.len())).eq(array.next.iter().copied()));
}

#[test]
fn map_matches_a_btree_under_random_inserts_and_removals() {
    // The last run has several groups.
    let small = (0..20).map(|seed| (seed, [20, 300, 5000][seed as usize % 3], 6000));
    for (seed, keys, steps) in small.chain([(20, 60_000, 180_000)]) {
        let mut rng = Rng(seed);
        let mut map = KeyMap::default();
        let mut model = BTreeMap::new();
        for step in 0..steps {
            let key = rng.key(keys);
            // The map grows, shrinks, and grows again.
            if rng.below(10) < if step / (steps / 3) == 1 { 2 } else { 7 } {
                if model.insert(key.clone(), step).is_none() {
                    map.add(key, step, Revision::new(step));
                } else {
                    map.update(map.find(&key).unwrap(), Revision::new(step), |value| *value = step);
                }
            } else {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            let target = rng.key(keys);
            assert_eq!(map.get(&target), model.get(&target));
            if step % (steps / 120) == 0 {
                let a = rng.key(keys);
                let b = rng.key(keys);
                let (a, b) = if a < b { (a, b) } else { (b, a) };
                let range = (bounds(rng.below(3), &a), bounds(rng.below(3), &b));
                if a < b {
                    assert!(map.range(range).eq(model.range::<[u8], _>(range)));
                }
            }
            if step % (steps / 12) == 0 {
                check(&map, &model);
            }
        }
        assert_eq!(map.groups.entries.len() > 1, keys == 60_000);
        while let Some((key, step)) = model.pop_first() {
            assert_eq!(map.remove(&key), Some(step));
            if model.len().is_multiple_of(2000) {
                check(&map, &model);
            }
        }
    }
}

#[test]
fn sequential_inserts_fill_blocks_and_random_inserts_fill_two_thirds() {
    let mut map = KeyMap::default();
    for number in 0..6400_u64 {
        map.add(Key::from(std::format!("{number:05}").as_bytes()), (), Revision::ZERO);
    }
    assert_eq!(map.all_blocks().count(), 6400 / MAX_ENTRIES);
    let mut map = KeyMap::default();
    for number in 0..6400_u64 {
        let number = number * 2_654_435_761 % 100_000_007;
        map.add(Key::from(std::format!("{number:09}").as_bytes()), (), Revision::ZERO);
    }
    let blocks = map.all_blocks().count();
    assert!(blocks < 85, "{blocks}");
    let slots = map.all_blocks().map(|(_, block)| block.keys.entries.capacity());
    let slots: usize = slots.sum();
    assert!(slots < 7500, "{slots}");
}

/// Otherwise the memory of a restarted member would grow by a third with the next few keys.
#[test]
fn bulk_load_varies_block_lengths_and_wastes_little_capacity() {
    let mut map = KeyMap::default();
    for number in 0..64_000_u64 {
        map.push(Key::from(std::format!("{number:05}").as_bytes()), [0_u64; 9], Revision::ZERO);
    }
    let mut lengths = [0; 4];
    for (_, block) in map.all_blocks().take(map.all_blocks().count() - 1) {
        let entries = &block.keys.entries;
        lengths[(entries.len() - MAX_ENTRIES / 2).min(MAX_ENTRIES / 2 - 1) / 16] += 1;
        assert!(entries.capacity() <= entries.len() * 5 / 4);
    }
    assert!(lengths.is_sorted_by(|a, b| a > b) && lengths[3] > 80, "{lengths:?}");
}

/// Counts in as many calls as needed, and returns their number, too.
fn count_all<'a>(
    map: &'a KeyMap<Vec<u64>>,
    (mut start, end): Bounds<'a>,
    revision: u64,
    max_steps: usize,
) -> (usize, usize) {
    let mut total = 0;
    let mut calls = 0;
    loop {
        let (count, rest) = map.count((start, end), Revision::new(revision), max_steps);
        (total, calls) = (total + count, calls + 1);
        match rest {
            Some(key) => start = Included(key),
            None => return (total, calls),
        }
    }
}

/// MAP-4.
#[test]
fn counts_match_a_scan_at_every_unpurged_revision() {
    // The last run has several groups.
    for (seed, keys, steps) in [(1, 20, 2_000), (2, 3_000, 20_000), (3, 60_000, 150_000)] {
        let mut rng = Rng(seed);
        let mut map = KeyMap::<Vec<u64>>::default();
        let mut oldest = 0;
        for step in 1..steps {
            let key = rng.key(keys);
            let revision = Revision::new(step);
            match map.find(&key) {
                Ok(slot) => map.update(slot, revision, |revisions| revisions.push(step)),
                Err(slot) => map.insert(slot, key, std::vec![step], revision),
            }
            if step == steps * 3 / 4 {
                // Most keys are deleted and purged, so that blocks are merged.
                oldest = step + 1;
                for key in map.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                    let slot = map.find(&key).unwrap();
                    if rng.below(10) > 0 {
                        if map.at(slot).is_live() {
                            map.update(slot, revision, |revisions| revisions.push(step));
                        }
                        map.remove(&key);
                    }
                }
            }
            if step % (steps / 100) == 0 && step >= oldest {
                let a = rng.key(keys);
                let b = rng.key(keys);
                let (a, b) = if a <= b { (a, b) } else { (b, a) };
                let range = (bounds(rng.below(2), &a), bounds(rng.below(3), &b));
                let age = [0, 3, 300, steps][rng.below(4) as usize];
                let revision = step.saturating_sub(rng.below(age + 1)).max(oldest);
                let live =
                    map.range(range).filter(|(_, key)| key.was_live(Revision::new(revision)));
                let max_steps = [0, 50, usize::MAX][rng.below(3) as usize];
                assert_eq!(
                    count_all(&map, range, revision, max_steps).0,
                    live.count(),
                    "{seed} {step}"
                );
            }
        }
    }
}

#[test]
fn a_count_skips_keys_that_were_only_overwritten() {
    let mut map = KeyMap::default();
    let keys = 300_000;
    let key = |number: usize| Key::from(std::format!("{number:06}").as_bytes());
    (0..keys).for_each(|number| map.push(key(number), std::vec![1], Revision::FIRST));
    for number in 0..keys {
        map.update(map.find(&key(number)).unwrap(), Revision::new(2), |_| {});
    }
    let start = key(77);
    let end = key(keys - 77);
    let counted = count_all(&map, (Included(&start), Excluded(&end)), 1, 5 * MAX_ENTRIES);
    assert_eq!(counted, (keys - 2 * 77, 1));
}

/// Keys in an order unlike their own. Many agree in the four bytes after their common prefix.
fn scattered_keys(count: u64) -> impl Iterator<Item = (Key, u64)> {
    let numbers = (0..count).map(move |step| step * 7_919 % count);
    numbers.map(|number| {
        (Key::from(std::format!("/{}/object-{number}", number / 500).as_bytes()), number)
    })
}

#[test]
fn a_prefetch_finds_the_same_values_as_a_search() {
    let mut map = KeyMap::default();
    assert!(map.prefetch([&b"a"[..]].into_iter()).is_empty());
    for (key, number) in scattered_keys(40_000) {
        map.add(key, number, Revision::FIRST);
    }
    let (keys, numbers): (Vec<_>, Vec<_>) = scattered_keys(40_000).unzip();
    let found = map.prefetch(keys.iter().map(|key| &key[..]));
    assert!(found.into_iter().eq(&numbers));
    let missing: [&[u8]; 3] = [b"", b"/1/other", b"z"];
    assert_eq!(map.prefetch(missing.into_iter()).len(), 3);
}

/// The bound holds after inserts, splits, updates and a load (MAP-5).
#[test]
fn no_value_is_longer_than_the_bound_of_its_group() {
    let mut map = KeyMap::default();
    for (key, number) in scattered_keys(60_000) {
        map.add(key, std::vec![1; 1 + number as usize / 1_000], Revision::FIRST);
    }
    let slot = map.find(b"/0/object-7").unwrap();
    map.update(slot, Revision::FIRST, |value| value.resize(99, 1));
    let mut loaded = KeyMap::default();
    for (key, value) in map.iter() {
        loaded.push(key.clone(), value.clone(), Revision::FIRST);
    }
    for (key, value) in map.iter() {
        assert!(map.max_value_len(key).min(loaded.max_value_len(key)) >= value.len());
    }
    assert!(loaded.max_value_len(b"/9/object-4500") < 99);
}
