//! The ordered map of keys, as a tree of three levels: groups, blocks and keys. The lower bound of
//! the keys of a group or block is its fence.
//!
//! A scan reads whole blocks in sequence. The overhead per key is small, even if keys are inserted
//! in order, which leaves the nodes of a B-tree half empty. Measured with 1 M keys:
//! docs/decisions/004-key-map.md.
//!
//! MAP-1: blocks and groups are never empty. Their keys are at or after their fence, and before the
//! next fence.
//! MAP-2: a block stores a revision that is not older than any version of its keys, so a search for
//!     newer versions can skip it.
//! MAP-3: a `SortedArray` stores the common prefix of its keys, and the next four bytes of each key
//!     in one array, so that a search rarely loads the keys themselves.
//! MAP-4: each block and group knows how many of its keys exist, and since which revision none was
//!     created or deleted. So a count skips it, also after its keys were overwritten.
//! MAP-5: a group stores a length that no current value of its keys exceeds. Groups are few, and
//!     stay in the CPU's cache, so this bound costs far less than a search.

mod prefetch;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::{self, Bound};
use core::slice;

use quorate_planted::planted;

pub(crate) use self::prefetch::touch_key;
use crate::range::Bounds;
use crate::{Key, Revision};

/// Maximum entries of a block or group.
const MAX_ENTRIES: usize = 128;
/// A block with fewer entries is merged with a neighbour if both fit into half a block.
const SMALL: usize = 32;
/// Minimum capacity of a row.
const MIN_CAPACITY: usize = 16;

/// An ordered map from keys to `V`.
#[derive(Debug)]
pub(crate) struct KeyMap<V> {
    /// Groups by fence. Their number has no limit: 1 M keys need about a hundred.
    groups: SortedArray<Group<V>>,
    len: usize,
}

/// The versions of a key. It may be deleted, but is in the map until it is purged.
pub(crate) trait Lifetime {
    /// Whether the key exists now.
    fn is_live(&self) -> bool;
    /// Whether it existed at `revision`.
    fn was_live(&self, revision: Revision) -> bool;
    /// The revision from which on it has existed, or has been deleted.
    fn last_transition(&self) -> Revision;
    /// The length of its newest value, in bytes.
    fn value_len(&self) -> usize;
}

/// The number of existing keys in a block or group (MAP-4).
#[derive(Clone, Copy, Debug, Default)]
struct LiveCount {
    keys: usize,
    /// The number holds for this revision and all later ones.
    since: Revision,
}

impl LiveCount {
    fn of(value: &impl Lifetime) -> Self {
        Self { keys: value.is_live().into(), since: value.last_transition() }
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.since = self.since.max(other.since);
    }

    /// Takes the keys of the second part of a split, and returns their count.
    fn split_off(&mut self, keys: usize) -> Self {
        self.keys -= keys;
        Self { keys, ..*self }
    }

    fn at(self, revision: Revision) -> Option<usize> {
        if planted!(CountsLatestKeys) {
            return Some(self.keys);
        }
        (self.since <= revision).then_some(self.keys)
    }
}

#[derive(Debug)]
struct Group<V> {
    /// By fence.
    blocks: SortedArray<Block<V>>,
    live: LiveCount,
    /// It decreases only when the group is split (MAP-5).
    max_value_len: usize,
}

#[derive(Debug)]
struct Block<V> {
    keys: SortedArray<V>,
    /// Not older than any version of the block's keys (MAP-2).
    written: Revision,
    live: LiveCount,
}

/// A sorted array: the keys of a block, the blocks of a group, or all groups.
#[derive(Debug)]
struct SortedArray<T> {
    entries: Vec<(Key, T)>,
    /// The common prefix of all keys.
    start: Box<[u8]>,
    /// The next four bytes of each key.
    next: Vec<u32>,
}

/// The position of a key, or where to insert it. Valid until a key is added or removed.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Slot {
    group: usize,
    block: usize,
    at: usize,
}

impl Slot {
    fn successor(self) -> Self {
        let at = self.at + 1;
        Self { at, ..self }
    }
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self { groups: SortedArray::new(Vec::new()), len: 0 }
    }
}

impl<V: Lifetime> KeyMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        Some(self.get_key_value(key)?.1)
    }

    /// The value of `key`, with the stored key, which the caller can share.
    pub(crate) fn get_key_value(&self, key: &[u8]) -> Option<(&Key, &V)> {
        let slot = self.find(key).ok()?;
        let (key, value) = &self.block(slot).keys.entries[slot.at];
        Some((key, value))
    }

    /// The value of `key`, for a change that adds no version.
    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        let slot = self.find(key).ok()?;
        Some(&mut self.block_mut(slot).keys.entries[slot.at].1)
    }

    /// The value that [`Self::find`] has found.
    pub(crate) fn at(&self, slot: Slot) -> &V {
        &self.block(slot).keys.entries[slot.at].1
    }

    /// The stored key that [`Self::find`] has found.
    pub(crate) fn key_at(&self, slot: Slot) -> &Key {
        &self.block(slot).keys.entries[slot.at].0
    }

    /// Lets `write` add a version at `revision` to the value that [`Self::find`] has found.
    pub(crate) fn update(&mut self, slot: Slot, revision: Revision, write: impl FnOnce(&mut V)) {
        let block = self.block_mut(slot);
        block.written = block.written.max(revision);
        let value = &mut block.keys.entries[slot.at].1;
        let was_live = value.is_live();
        write(value);
        let is_live = value.is_live();
        let value_len = value.value_len();
        self.note_value_len(slot.group, value_len);
        if is_live != was_live {
            for live in self.counts_mut(slot) {
                live.keys = live.keys + usize::from(is_live) - usize::from(was_live);
                live.since = live.since.max(revision);
            }
        }
    }

    fn note_value_len(&mut self, group: usize, len: usize) {
        let (_, group) = &mut self.groups.entries[group];
        group.max_value_len = group.max_value_len.max(len);
    }

    /// A length that the value of `key` does not exceed, in bytes (MAP-5).
    pub(crate) fn max_value_len(&self, key: &[u8]) -> usize {
        let group = self.groups.entries.get(self.groups.covering(key));
        group.map_or(0, |(_, group)| group.max_value_len)
    }

    /// Inserts a key where [`Self::find`] did not find it. `revision` is that of its last version.
    pub(crate) fn insert(&mut self, slot: Slot, key: Key, value: V, revision: Revision) {
        // An empty map has no block that the slot could refer to.
        if self.groups.entries.is_empty() {
            return self.push(key, value, revision);
        }
        self.len += 1;
        if slot.at == 0 {
            // The key may be lower than the fences.
            let (_, group) = &mut self.groups.entries[slot.group];
            group.blocks.lower(slot.block, &key);
            self.groups.lower(slot.group, &key);
        }
        self.note_value_len(slot.group, value.value_len());
        let added = LiveCount::of(&value);
        self.counts_mut(slot).into_iter().for_each(|live| live.add(added));
        let block = self.block_mut(slot);
        block.written = block.written.max(revision);
        let written = block.written;
        if let Some(keys) = block.keys.insert(slot.at, key, value) {
            // The block was split. Both parts keep its revisions, which are upper bounds.
            let moved = keys.entries.iter().filter(|(_, value)| value.is_live());
            let live = block.live.split_off(moved.count());
            self.insert_block(slot.group, slot.block + 1, Block { keys, written, live });
        }
    }

    /// The group must count the block's keys already.
    fn insert_block(&mut self, number: usize, at: usize, block: Block<V>) {
        let fence = block.keys.entries[0].0.clone();
        let (_, group) = &mut self.groups.entries[number];
        if let Some(blocks) = group.blocks.insert(at, fence, block) {
            // The group was split, too. The row of groups has no limit, so it ends here.
            let moved = blocks.entries.iter().map(|(_, block)| block.live.keys);
            let live = group.live.split_off(moved.sum());
            let fence = blocks.entries[0].0.clone();
            group.max_value_len = max_value_len(&group.blocks);
            let max_value_len = max_value_len(&blocks);
            self.groups.add(number + 1, fence, Group { blocks, live, max_value_len });
        }
    }

    /// Adds the greatest key.
    ///
    /// # Panics
    /// If a greater key exists.
    pub(crate) fn push(&mut self, key: Key, value: V, revision: Revision) {
        let end = self.end();
        let is_first = self.len == 0;
        assert!(is_first || self.block(end).keys.entries[end.at - 1].0 < key, "keys come in order");
        let next = end.block + usize::from(!is_first);
        // Fill the last block only up to its planned length, then start the next one.
        let blocks = end.group * MAX_ENTRIES + next;
        if !is_first && end.at < mixed_length(blocks) {
            return self.insert(end, key, value, revision);
        }
        let mut entries = Vec::with_capacity(room::<V>(mixed_length(blocks + 1)));
        let live = LiveCount::of(&value);
        let value_len = value.value_len();
        entries.push((key.clone(), value));
        let block = Block { keys: SortedArray::new(entries), written: revision, live };
        if is_first {
            let blocks = SortedArray::new(Vec::new());
            let live = LiveCount::default();
            self.groups.add(0, key, Group { blocks, live, max_value_len: 0 });
        }
        self.groups.entries[end.group].1.live.add(live);
        self.note_value_len(end.group, value_len);
        self.insert_block(end.group, next, block);
        self.len += 1;
    }

    /// Removes a deleted key and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let slot = self.find(key).ok()?;
        assert!(!self.at(slot).is_live(), "MAP-4: a live key is never purged");
        let group = &mut self.groups.entries[slot.group].1.blocks;
        let keys = &mut group.entries[slot.block].1.keys;
        let value = keys.remove(slot.at);
        self.len -= 1;
        // MAP-1: remove empty blocks and groups. Fences stay as they are: a lower bound remains
        // one.
        if keys.entries.is_empty() {
            group.remove(slot.block);
            if group.entries.is_empty() {
                self.groups.remove(slot.group);
            }
        } else if keys.entries.len() < SMALL {
            join(group, slot.block);
            // If keys are purged in order, the next block is still full.
            if let Some(previous) = slot.block.checked_sub(1) {
                join(group, previous);
            }
        }
        let is_empty = self.groups.entries.is_empty();
        assert_eq!(self.len == 0, is_empty, "MAP-1: no group is empty");
        Some(value)
    }

    /// The entries within `bounds`, in order. The start must not be after the end.
    pub(crate) fn range(&self, bounds: Bounds<'_>) -> Range<'_, V> {
        Range { front: [].iter(), blocks: self.blocks(bounds) }
    }

    /// As [`Self::range`], but skips the blocks that are known to have no key at `revision`
    /// (MAP-4). Queues and locks leave many deleted keys, which stay until they are compacted.
    pub(crate) fn range_at(&self, bounds: Bounds<'_>, revision: Revision) -> Range<'_, V> {
        let mut range = self.range(bounds);
        range.blocks.live_at = Some(revision);
        range
    }

    /// As [`Self::range`], but block by block, each with its revision (MAP-2).
    pub(crate) fn blocks(&self, bounds: Bounds<'_>) -> Blocks<'_, V> {
        let (start, end) = bounds;
        let groups = &self.groups.entries;
        if let (Bound::Included(key), Bound::Included(last)) = bounds
            && key == last
        {
            // One search is enough for a single key.
            let found = self.find(key);
            let from = found.unwrap_or_else(|slot| slot);
            let to = found.map_or(from, Slot::successor);
            return Blocks { groups, from, to, live_at: None };
        }
        // `find` returns where a missing key would be, which is a valid bound, too.
        let before = |key| self.find(key).unwrap_or_else(|slot| slot);
        let after = |key| self.find(key).map_or_else(|slot| slot, Slot::successor);
        let from = match start {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Slot::default(),
        };
        let to = match end {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        assert!(from <= to, "a range does not start after its end");
        Blocks { groups, from, to, live_at: None }
    }

    /// Counts the keys within `bounds` that existed at `revision`. Stops after about `max_steps`
    /// groups, blocks and keys, and then also returns the first key that it has not counted.
    pub(crate) fn count(
        &self,
        bounds: Bounds<'_>,
        revision: Revision,
        max_steps: usize,
    ) -> (usize, Option<&Key>) {
        let mut blocks = self.blocks(bounds);
        let mut count = 0;
        let mut steps = 0;
        while let Some((_, group)) = blocks.groups.get(blocks.from.group)
            && blocks.from < blocks.to
        {
            let from = blocks.from;
            let block = self.block(blocks.from);
            // Only the first step may begin within a block.
            if steps > max_steps {
                return (count, Some(&block.keys.entries[0].0));
            }
            steps += 1;
            let covers_group = (from.block, from.at) == (0, 0) && from.group < blocks.to.group;
            if covers_group && let Some(keys) = group.live.at(revision) {
                count += keys;
                blocks.from.group = from.group + 1;
                continue;
            }
            let (entries, _) = blocks.next().expect("the range has not ended");
            let covers_block = entries.len() == block.keys.entries.len();
            if covers_block && let Some(keys) = block.live.at(revision) {
                count += keys;
                continue;
            }
            steps += entries.len();
            count += entries.iter().filter(|(_, value)| value.was_live(revision)).count();
        }
        (count, None)
    }

    #[cfg(test)]
    fn iter(&self) -> Range<'_, V> {
        self.range((Bound::Unbounded, Bound::Unbounded))
    }

    /// The position of `key`.
    ///
    /// # Errors
    /// Where to insert it.
    pub(crate) fn find(&self, key: &[u8]) -> Result<Slot, Slot> {
        // One search per level: for the group, the block, and the key.
        let group = self.groups.covering(key);
        let Some((_, Group { blocks, .. })) = self.groups.entries.get(group) else {
            return Err(Slot::default());
        };
        let block = blocks.covering(key);
        let at = blocks.entries[block].1.keys.search(key);
        let slot = |at| Slot { group, block, at };
        at.map(slot).map_err(slot)
    }

    /// The position after the last key.
    fn end(&self) -> Slot {
        let Some((_, Group { blocks: last, .. })) = self.groups.entries.last() else {
            return Slot::default();
        };
        let block = last.entries.len() - 1;
        Slot {
            group: self.groups.entries.len() - 1,
            block,
            at: last.entries[block].1.keys.entries.len(),
        }
    }

    fn block(&self, slot: Slot) -> &Block<V> {
        &self.groups.entries[slot.group].1.blocks.entries[slot.block].1
    }

    /// The counts of a slot's group and block.
    fn counts_mut(&mut self, slot: Slot) -> [&mut LiveCount; 2] {
        let Group { blocks, live, .. } = &mut self.groups.entries[slot.group].1;
        [live, &mut blocks.entries[slot.block].1.live]
    }

    fn block_mut(&mut self, slot: Slot) -> &mut Block<V> {
        &mut self.groups.entries[slot.group].1.blocks.entries[slot.block].1
    }
}

fn max_value_len<V: Lifetime>(blocks: &SortedArray<Block<V>>) -> usize {
    let entries = blocks.entries.iter().flat_map(|(_, block)| &block.keys.entries);
    entries.map(|(_, value)| value.value_len()).max().unwrap_or(0)
}

/// Merges the next block into this one if both together fill at most half a block.
fn join<V>(group: &mut SortedArray<Block<V>>, block: usize) {
    let next = group.entries.get(block + 1);
    // The last block of a group has no neighbour here. Treating that as a full one skips the merge.
    let count = next.map_or(MAX_ENTRIES, |(_, next)| next.keys.entries.len());
    // The margin to a full block keeps the next inserts from splitting it again.
    if group.entries[block].1.keys.entries.len() + count > MAX_ENTRIES / 2 {
        return;
    }
    let mut moved = group.remove(block + 1);
    let (_, block) = &mut group.entries[block];
    block.written = block.written.max(moved.written);
    block.live.add(moved.live);
    block.keys.entries.reserve_exact(count);
    block.keys.entries.append(&mut moved.keys.entries);
    assert!(block.keys.entries.len() <= MAX_ENTRIES / 2, "both were small");
    block.keys.update_prefix();
}

impl<T> SortedArray<T> {
    fn new(entries: Vec<(Key, T)>) -> Self {
        let mut array = Self { entries, start: Box::default(), next: Vec::new() };
        array.update_prefix();
        array
    }

    /// Updates the common prefix: that of the first and last key.
    fn update_prefix(&mut self) {
        let ends = self.entries.first().zip(self.entries.last());
        let is_sorted = ends.is_none_or(|((first, _), (last, _))| first <= last);
        assert!(is_sorted, "MAP-3: keys are sorted");
        // The keys are sorted, so all keys in between have this prefix, too.
        let start = ends.map(|((first, _), (last, _))| &first[..shared(first, last)]);
        self.start = start.unwrap_or_default().into();
        let keys = self.entries.iter().map(|(key, _)| key);
        self.next = keys.map(|key| next_four(key, self.start.len())).collect();
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let candidates = self.candidates(key);
        let from = candidates.start;
        let found = self.entries[candidates].binary_search_by(|(each, _)| each[..].cmp(key));
        found.map(|at| from + at).map_err(|at| from + at)
    }

    /// The entries whose keys must be loaded to tell whether they are before `key`. If there are
    /// none, the range begins where `key` belongs.
    #[inline]
    fn candidates(&self, key: &[u8]) -> ops::Range<usize> {
        // A key without the common prefix is before or after all entries.
        if !key.starts_with(&self.start) {
            let at = if *key < *self.start { 0 } else { self.entries.len() };
            return at..at;
        }
        // MAP-3: search the array of numbers, and load only the keys whose four bytes are equal.
        let target = next_four(key, self.start.len());
        let from = self.next.partition_point(|next| *next < target);
        let equal_count = self.next[from..].iter().take_while(|next| **next == target).count();
        from..from + equal_count
    }

    /// The last entry whose fence is at or before `key`.
    fn covering(&self, key: &[u8]) -> usize {
        // A key before all fences belongs to the first entry, whose fence is lowered if it is
        // inserted.
        self.search(key).unwrap_or_else(|at| at.saturating_sub(1))
    }

    /// Adds an entry. If the row is full, splits it and returns the second part.
    fn insert(&mut self, at: usize, key: Key, value: T) -> Option<Self> {
        if self.entries.len() < MAX_ENTRIES {
            self.add(at, key, value);
            return None;
        }
        assert_eq!(self.entries.len(), MAX_ENTRIES, "a row has at most {MAX_ENTRIES} entries");
        // If keys are inserted in order, split at the end, so that the first part stays full.
        let split = if at == MAX_ENTRIES { MAX_ENTRIES } else { MAX_ENTRIES / 2 };
        let mut second_part = self.entries.split_off(split);
        if split < MAX_ENTRIES {
            // The first part would otherwise keep the capacity of a full one.
            shrink(&mut self.entries);
        }
        if at > split || split == MAX_ENTRIES {
            push(&mut second_part, at - split, (key, value));
        } else {
            push(&mut self.entries, at, (key, value));
        }
        self.update_prefix();
        Some(Self::new(second_part))
    }

    fn add(&mut self, at: usize, key: Key, value: T) {
        let has_prefix = !self.entries.is_empty() && key.starts_with(&self.start);
        push(&mut self.entries, at, (key, value));
        if !has_prefix {
            // The common prefix becomes shorter, so the four bytes of every key change.
            return self.update_prefix();
        }
        let next = next_four(&self.entries[at].0, self.start.len());
        let is_after = self.next[..at].last().is_none_or(|before| *before <= next);
        assert!(is_after, "MAP-3: keys are sorted");
        let is_before = self.next.get(at).is_none_or(|after| next <= *after);
        assert!(is_before, "MAP-3: keys are sorted");
        // Grow in step with `entries`, and not by doubling.
        let room = self.entries.capacity() - self.next.len();
        self.next.reserve_exact(room);
        self.next.insert(at, next);
    }

    fn remove(&mut self, at: usize) -> T {
        assert_eq!(self.next.len(), self.entries.len(), "MAP-3: one per key");
        self.next.remove(at);
        let (_, value) = self.entries.remove(at);
        // Release memory after many entries were removed. The row of groups may be longer.
        let len = self.entries.len();
        let capacity = self.entries.capacity();
        if len <= MAX_ENTRIES && capacity > len + len / 3 && capacity > room::<T>(len) {
            shrink(&mut self.entries);
            self.next = self.next.to_vec();
        }
        value
    }

    /// Lowers the fence of an entry to `key`, if it is higher.
    fn lower(&mut self, at: usize, key: &Key) {
        if *key < self.entries[at].0 {
            assert_eq!(at, 0, "MAP-1: other fences are at or before their keys");
            self.entries[at].0 = key.clone();
            self.update_prefix();
        }
    }
}

/// Blocks of a [`KeyMap`] in order, cut to the requested range.
#[derive(Debug)]
pub(crate) struct Blocks<'a, V> {
    groups: &'a [(Key, Group<V>)],
    from: Slot,
    to: Slot,
    /// Blocks without a key at this revision are cut to nothing.
    live_at: Option<Revision>,
}

impl<V> Default for Blocks<'_, V> {
    fn default() -> Self {
        Self { groups: &[], from: Slot::default(), to: Slot::default(), live_at: None }
    }
}

impl<'a, V> Iterator for Blocks<'a, V> {
    type Item = (&'a [(Key, V)], Revision);

    fn next(&mut self) -> Option<Self::Item> {
        let Slot { group, block, at } = self.from;
        let (_, Group { blocks, .. }) = self.groups.get(group)?;
        let (_, Block { keys, written, live }) = &blocks.entries[block];
        // Only the first and the last block of the range are cut.
        let entries = match (group, block).cmp(&(self.to.group, self.to.block)) {
            Ordering::Less => &keys.entries[at..],
            Ordering::Equal => &keys.entries[at..self.to.at],
            Ordering::Greater => return None,
        };
        self.from = if block + 1 < blocks.entries.len() {
            Slot { group, block: block + 1, at: 0 }
        } else {
            Slot { group: group + 1, ..Slot::default() }
        };
        let is_skipped = (self.live_at).is_some_and(|revision| live.at(revision) == Some(0));
        Some((if is_skipped { &[] } else { entries }, *written))
    }
}

/// Entries of a [`KeyMap`] in order.
#[derive(Debug)]
pub(crate) struct Range<'a, V> {
    front: slice::Iter<'a, (Key, V)>,
    blocks: Blocks<'a, V>,
}

impl<V> Default for Range<'_, V> {
    fn default() -> Self {
        Self { front: [].iter(), blocks: Blocks::default() }
    }
}

impl<'a, V> Iterator for Range<'a, V> {
    type Item = (&'a Key, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.front.next() {
                return Some((key, value));
            }
            // A block may be cut to nothing at either end of the range, hence the loop.
            self.front = self.blocks.next()?.0.iter();
        }
    }
}

/// Length of the common prefix.
fn shared(one: &[u8], other: &[u8]) -> usize {
    let both = one.iter().zip(other);
    both.take_while(|(one, other)| one == other).count()
}

/// The four bytes of a key after the first `prefix_len` bytes, as a number. A greater key never has
/// a smaller number.
fn next_four(key: &[u8], prefix_len: usize) -> u32 {
    let rest = &key[prefix_len..];
    // Big-endian and padded with zeros, so that numbers are ordered like the keys.
    if let Some(next) = rest.first_chunk() {
        return u32::from_be_bytes(*next);
    }
    let mut next = [0; 4];
    next[..rest.len()].copy_from_slice(rest);
    u32::from_be_bytes(next)
}

fn push<V>(block: &mut Vec<(Key, V)>, at: usize, entry: (Key, V)) {
    if block.len() == block.capacity() && block.len() < MAX_ENTRIES {
        // `Vec` would double its capacity, and leave up to half of each block unused.
        block.reserve_exact(room::<V>(block.len() + 1) - block.len());
    }
    block.insert(at, entry);
}

/// Length of the `number`th block when all keys are loaded at once. Lengths vary as after inserts
/// in random order: equal blocks would all outgrow their allocations at the same time, and leave
/// the allocator with half-empty pages.
fn mixed_length(number: usize) -> usize {
    /// The fractional part of the golden ratio, times 2^32. Its multiples modulo 2^32 are spread
    /// evenly.
    const GOLDEN: u32 = 2_654_435_769;
    let part = u64::from(GOLDEN.wrapping_mul(number as u32));
    // Between half full and full, with shorter blocks more frequent.
    let length = (((MAX_ENTRIES as u64) << 32) / ((2 << 32) - part)) as usize;
    assert!((MAX_ENTRIES / 2..MAX_ENTRIES).contains(&length), "at least half full");
    length
}

/// Moves a block to a smaller allocation. `shrink_to_fit` is not enough: allocators shrink in
/// place, and free no memory, if the block fills half of its allocation.
fn shrink<V>(block: &mut Vec<(Key, V)>) {
    let mut fitting = Vec::with_capacity(room::<V>(block.len()));
    fitting.append(block);
    *block = fitting;
}

/// Capacity for at least `len` entries that fills an allocator's size class. There are four per
/// power of two.
fn room<V>(len: usize) -> usize {
    assert!(len <= MAX_ENTRIES, "a row has at most {MAX_ENTRIES} entries");
    let entry = size_of::<(Key, V)>();
    let bytes = len.max(MIN_CAPACITY) * entry;
    (bytes.next_multiple_of(bytes.next_power_of_two() / 8) / entry).min(MAX_ENTRIES)
}

#[cfg(test)]
mod tests;
