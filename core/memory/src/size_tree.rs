//! An ordered map from keys to sizes that finds the first key whose size fits.
//!
//! It is an AVL tree in which each node knows the smallest and the largest size below it. So every
//! operation takes logarithmic time, however many sizes do not fit. `BTreeMap` cannot keep such
//! summaries.

use alloc::boxed::Box;
use core::cmp::Ordering;

use crate::steps;

#[derive(Debug)]
pub(crate) struct SizeTree<K> {
    root: Link<K>,
}

type Link<K> = Option<Box<Node<K>>>;

#[derive(Debug)]
struct Node<K> {
    key: K,
    bytes: u64,
    left: Link<K>,
    right: Link<K>,
    /// These three describe the node together with its descendants.
    height: u8,
    min_bytes: u64,
    max_bytes: u64,
}

impl<K> Default for SizeTree<K> {
    fn default() -> Self {
        Self { root: None }
    }
}

impl<K: Copy + Ord> SizeTree<K> {
    /// Adds a key that is not in the tree.
    pub(crate) fn insert(&mut self, key: K, bytes: u64) {
        self.root = Some(insert(self.root.take(), key, bytes));
    }

    /// Removes a key that is in the tree.
    pub(crate) fn remove(&mut self, key: K) {
        self.root = remove(self.root.take(), key);
    }

    pub(crate) fn min_bytes(&self) -> Option<u64> {
        self.root.as_ref().map(|root| root.min_bytes)
    }

    pub(crate) fn max_bytes(&self) -> Option<u64> {
        self.root.as_ref().map(|root| root.max_bytes)
    }

    /// The lowest key whose size is at most `room_bytes`.
    pub(crate) fn first_fit(&self, room_bytes: u64) -> Option<K> {
        let mut node = self.root.as_deref()?;
        while node.min_bytes <= room_bytes {
            steps::count();
            node = match &node.left {
                Some(left) if left.min_bytes <= room_bytes => left,
                _ if node.bytes <= room_bytes => return Some(node.key),
                _ => node.right.as_deref()?,
            };
        }
        None
    }
}

impl<K> Node<K> {
    /// Recomputes the summaries from those of the children.
    fn summarize(&mut self) {
        steps::count();
        self.height = 1 + height(&self.left).max(height(&self.right));
        self.min_bytes = self.bytes;
        self.max_bytes = self.bytes;
        for child in self.left.iter().chain(&self.right) {
            self.min_bytes = self.min_bytes.min(child.min_bytes);
            self.max_bytes = self.max_bytes.max(child.max_bytes);
        }
    }
}

fn height<K>(link: &Link<K>) -> u8 {
    link.as_ref().map_or(0, |node| node.height)
}

fn insert<K: Ord>(link: Link<K>, key: K, bytes: u64) -> Box<Node<K>> {
    let Some(mut node) = link else {
        return Box::new(Node {
            key,
            bytes,
            left: None,
            right: None,
            height: 1,
            min_bytes: bytes,
            max_bytes: bytes,
        });
    };
    match key.cmp(&node.key) {
        Ordering::Less => node.left = Some(insert(node.left.take(), key, bytes)),
        Ordering::Greater => node.right = Some(insert(node.right.take(), key, bytes)),
        Ordering::Equal => panic!("the key is in the tree already"),
    }
    rebalance(node)
}

fn remove<K: Ord>(link: Link<K>, key: K) -> Link<K> {
    let mut node = link.expect("the key is in the tree");
    match key.cmp(&node.key) {
        Ordering::Less => node.left = remove(node.left.take(), key),
        Ordering::Greater => node.right = remove(node.right.take(), key),
        Ordering::Equal => {
            let Some(right) = node.right.take() else { return node.left };
            let (mut successor, rest) = split_first(right);
            successor.left = node.left.take();
            successor.right = rest;
            node = successor;
        }
    }
    Some(rebalance(node))
}

/// Returns the node with the lowest key, and the tree without it.
fn split_first<K>(mut node: Box<Node<K>>) -> (Box<Node<K>>, Link<K>) {
    let Some(left) = node.left.take() else {
        let rest = node.right.take();
        return (node, rest);
    };
    let (first, rest) = split_first(left);
    node.left = rest;
    (first, Some(rebalance(node)))
}

/// Restores the balance of a node whose children differ in height by at most two.
fn rebalance<K>(mut node: Box<Node<K>>) -> Box<Node<K>> {
    let left_height = height(&node.left);
    let right_height = height(&node.right);
    if left_height > right_height + 1 {
        if let Some(left) = node.left.take_if(|left| height(&left.right) > height(&left.left)) {
            node.left = Some(rotate_left(left));
        }
        return rotate_right(node);
    }
    if right_height > left_height + 1 {
        if let Some(right) = node.right.take_if(|right| height(&right.left) > height(&right.right))
        {
            node.right = Some(rotate_right(right));
        }
        return rotate_left(node);
    }
    node.summarize();
    node
}

fn rotate_left<K>(mut node: Box<Node<K>>) -> Box<Node<K>> {
    let mut top = node.right.take().expect("the right side is the higher one");
    node.right = top.left.take();
    node.summarize();
    top.left = Some(node);
    top.summarize();
    top
}

fn rotate_right<K>(mut node: Box<Node<K>>) -> Box<Node<K>> {
    let mut top = node.left.take().expect("the left side is the higher one");
    node.left = top.right.take();
    node.summarize();
    top.right = Some(node);
    top.summarize();
    top
}
