//! Ranges of keys, each with a value, found by a key that they contain.
//!
//! A treap: a binary tree ordered by (start, end), and balanced by random weights. Each node stores
//! how far its subtree reaches, so a search skips subtrees that end before the key. It visits
//! O(log n) nodes, and as many more for each range found. The weights affect no result.
//!
//! RANGES-1: the left subtree of a node sorts before it, the right subtree after it.
//! RANGES-2: no node has a greater weight than its parent.
//! RANGES-3: a node's reach is the greatest end in its subtree.

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};

use crate::span::Span;

/// The ranges, each once.
#[derive(Debug, Default)]
pub(crate) struct Ranges<T> {
    root: Link<T>,
    /// Random, so that clients cannot choose ranges that make the tree deep.
    hasher: RandomState,
    inserted: u64,
}

type Link<T> = Option<Box<RangeNode<T>>>;

#[derive(Debug)]
struct RangeNode<T> {
    range: Span,
    value: T,
    weight: u64,
    /// A range of its subtree with the greatest end.
    reach: Span,
    left: Link<T>,
    right: Link<T>,
}

impl<T> Ranges<T> {
    pub(crate) fn get_mut(&mut self, range: &Span) -> Option<&mut T> {
        let mut link = &mut self.root;
        while let Some(node) = link {
            link = match range.cmp(&node.range) {
                Ordering::Equal => return Some(&mut node.value),
                Ordering::Less => &mut node.left,
                Ordering::Greater => &mut node.right,
            };
        }
        None
    }

    /// Adds a range that is not in the tree.
    pub(crate) fn insert(&mut self, range: Span, value: T) {
        self.inserted += 1;
        let node = RangeNode {
            weight: self.hasher.hash_one(self.inserted),
            reach: range.clone(),
            range,
            value,
            left: None,
            right: None,
        };
        insert(&mut self.root, Box::new(node));
    }

    pub(crate) fn remove(&mut self, range: &Span) -> Option<T> {
        remove(&mut self.root, range)
    }

    /// Calls `found` with the value of each range that contains `key`, in order. Returns the
    /// number of visited nodes.
    pub(crate) fn find<'a>(&'a self, key: &[u8], found: &mut impl FnMut(&'a T)) -> usize {
        find(&self.root, key, found)
    }

    pub(crate) fn for_each<'a>(&'a self, visit: &mut impl FnMut(&'a Span, &'a T)) {
        for_each(&self.root, visit);
    }
}

impl<T> RangeNode<T> {
    /// Updates the reach (RANGES-3).
    fn update_reach(&mut self) {
        let below = [&self.left, &self.right].into_iter().flatten();
        let ranges = below.map(|node| &node.reach).chain([&self.range]);
        let reach = ranges.max_by_key(|range| range.end()).expect("it has one");
        // Most updates change nothing, and a clone would count a reference to the key.
        if reach.end() != self.reach.end() {
            self.reach = reach.clone();
        }
    }
}

fn insert<T>(link: &mut Link<T>, mut new: Box<RangeNode<T>>) {
    match link {
        // RANGES-2: descend while the nodes have greater weights.
        Some(node) if node.weight >= new.weight => {
            // RANGES-3, without reading the other subtree.
            if new.range.end() > node.reach.end() {
                node.reach = new.range.clone();
            }
            let side = match new.range.cmp(&node.range) {
                Ordering::Less => &mut node.left,
                Ordering::Equal | Ordering::Greater => &mut node.right,
            };
            insert(side, new);
        }
        // The new node belongs here, and takes what was here as its two subtrees.
        _ => {
            (new.left, new.right) = split(link.take(), &new.range);
            new.update_reach();
            *link = Some(new);
        }
    }
}

/// Splits a tree into the ranges before this one and those after it.
fn split<T>(link: Link<T>, range: &Span) -> (Link<T>, Link<T>) {
    let Some(mut node) = link else {
        return (None, None);
    };
    match range.cmp(&node.range) {
        Ordering::Less => {
            // The node and its right subtree sort after the range. Only the left one is divided.
            let (before, after) = split(node.left.take(), range);
            node.left = after;
            node.update_reach();
            (before, Some(node))
        }
        Ordering::Equal | Ordering::Greater => {
            let (before, after) = split(node.right.take(), range);
            node.right = before;
            node.update_reach();
            (Some(node), after)
        }
    }
}

fn remove<T>(link: &mut Link<T>, range: &Span) -> Option<T> {
    let node = link.as_mut()?;
    let side = match range.cmp(&node.range) {
        Ordering::Equal => {
            let node = *link.take()?;
            *link = join(node.left, node.right);
            return Some(node.value);
        }
        Ordering::Less => &mut node.left,
        Ordering::Greater => &mut node.right,
    };
    let removed = remove(side, range);
    node.update_reach();
    removed
}

/// Joins two trees, the first of which sorts before the second.
fn join<T>(before: Link<T>, after: Link<T>) -> Link<T> {
    match (before, after) {
        (None, one) | (one, None) => one,
        // RANGES-2: the heavier root stays on top, and the other tree joins its inner subtree.
        (Some(mut before), Some(mut after)) => Some(if before.weight >= after.weight {
            before.right = join(before.right.take(), Some(after));
            before.update_reach();
            before
        } else {
            after.left = join(Some(before), after.left.take());
            after.update_reach();
            after
        }),
    }
}

fn find<'a, T>(link: &'a Link<T>, key: &[u8], found: &mut impl FnMut(&'a T)) -> usize {
    let Some(node) = link else { return 0 };
    // RANGES-3: every range in this subtree ends before the key. A range excludes its end.
    if node.reach.ends_before(key) {
        return 1;
    }
    let mut visited = 1 + find(&node.left, key, found);
    // RANGES-1: if this range starts after the key, so do all ranges to its right.
    if node.range.start() <= key {
        if node.range.contains(key) {
            found(&node.value);
        }
        visited += find(&node.right, key, found);
    }
    visited
}

fn for_each<'a, T>(link: &'a Link<T>, visit: &mut impl FnMut(&'a Span, &'a T)) {
    if let Some(node) = link {
        for_each(&node.left, visit);
        visit(&node.range, &node.value);
        for_each(&node.right, visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_store::{KeyEnd, KeyRange};
    use std::collections::BTreeMap;

    /// Generates the same pseudorandom numbers in every run.
    struct Rng(u64);

    impl Rng {
        fn below(&mut self, bound: u64) -> u64 {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            self.0 % bound
        }

        /// Short keys of few letters, so that ranges overlap, nest and touch.
        fn key(&mut self) -> Bytes {
            let len = self.below(4);
            (0..len).map(|_| b'a' + self.below(4) as u8).collect()
        }

        fn range(&mut self) -> Span {
            let start = self.key();
            let end = self.key();
            let end = if start < end { KeyEnd::Before(end) } else { KeyEnd::Open };
            Span::new(&KeyRange { start, end })
        }
    }

    fn found(ranges: &Ranges<u64>, key: &[u8]) -> Vec<u64> {
        let mut values = Vec::new();
        ranges.find(key, &mut |value| values.push(*value));
        values
    }

    /// Panics unless the invariants hold in this subtree.
    fn check(link: &Link<u64>) {
        let Some(node) = link else { return };
        let mut reach = node.range.end();
        for (side, order) in [(&node.left, Ordering::Less), (&node.right, Ordering::Greater)] {
            if let Some(below) = side {
                assert_eq!(below.range.cmp(&node.range), order, "RANGES-1");
                assert!(below.weight <= node.weight, "RANGES-2");
                reach = reach.max(below.reach.end());
            }
            check(side);
        }
        assert_eq!(node.reach.end(), reach, "RANGES-3");
    }

    #[test]
    fn tree_finds_the_same_ranges_as_a_linear_search() {
        let mut rng = Rng(0x5eed);
        let mut ranges = Ranges::default();
        let mut list = BTreeMap::new();
        for step in 0..6_000 {
            let range = rng.range();
            // Grows to some hundred ranges, then shrinks to none, twice.
            if rng.below(10) < if step % 3_000 < 1_500 { 7 } else { 2 } {
                match ranges.get_mut(&range) {
                    Some(value) => *value = step,
                    None => ranges.insert(range.clone(), step),
                }
                list.insert(range, step);
            } else {
                let taken = list.keys().nth(rng.below(list.len() as u64 + 1) as usize);
                let range = taken.cloned().unwrap_or(range);
                assert_eq!(ranges.remove(&range), list.remove(&range));
            }
            check(&ranges.root);
            let key = rng.key();
            let expected = list.iter().filter(|(range, _)| range.to_range().contains(&key));
            let expected: Vec<u64> = expected.map(|(_, value)| *value).collect();
            assert_eq!(found(&ranges, &key), expected);
        }
        let mut all = Vec::new();
        ranges.for_each(&mut |_, value| all.push(*value));
        assert_eq!(all, list.into_values().collect::<Vec<_>>());
    }

    #[test]
    fn search_of_ten_thousand_ranges_visits_fewer_than_200_nodes() {
        let mut ranges = Ranges::default();
        let prefix = |text: &str| {
            Span::new(&KeyRange::from_parts(format!("{text}/").into(), format!("{text}0").into()))
        };
        for number in 0..10_000 {
            ranges.insert(prefix(&format!("/registry/{number:04}")), number);
        }
        for (outer, number) in [("/registry", 10_000), ("/registry/4321/a", 10_001)] {
            ranges.insert(prefix(outer), number);
        }
        let mut values = Vec::new();
        let visited = ranges.find(b"/registry/4321/a/b", &mut |value| values.push(*value));
        assert_eq!(values, [10_000, 4_321, 10_001]);
        assert!(visited < 200, "{visited} nodes");
        assert!(ranges.find(b"/elsewhere", &mut |_| panic!("found")) < 200);
    }
}
