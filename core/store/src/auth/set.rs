//! A persistent ordered set: an AVL tree whose nodes are shared between its copies.
//!
//! A clone takes constant time, and a change copies only the shared nodes on its path. Each node
//! has a summary of its subtree, which permission checks need, and which the crates for persistent
//! maps do not offer. An item takes exactly one node, so its memory does not depend on the order of
//! the changes.
//!
//! SET-1: the heights of the two subtrees of a node differ by at most one.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::hint::select_unpredictable;

use triomphe::Arc;

use crate::allocation::allocation_bytes;

/// An item of a [`Set`].
pub(super) trait Item: Clone + PartialEq {
    /// What a node knows about its subtree.
    type Summary: Clone + Default;

    /// The order of the items. A set has at most one of several that are equal in it.
    fn order(&self, other: &Self) -> Ordering;

    /// The summary of the subtree that has this item at its root.
    fn summarize(&self, _: Option<&Self::Summary>, _: Option<&Self::Summary>) -> Self::Summary {
        Self::Summary::default()
    }
}

#[derive(Clone)]
pub(super) struct Set<T: Item> {
    root: Link<T>,
    len: usize,
}

type Link<T> = Option<Arc<Node<T>>>;

#[derive(Clone)]
pub(super) struct Node<T: Item> {
    pub(super) item: T,
    pub(super) summary: T::Summary,
    /// By [`LEFT`] and [`RIGHT`].
    children: [Link<T>; 2],
    height: u8,
}

const LEFT: usize = 0;
const RIGHT: usize = 1;

impl<T: Item> Set<T> {
    pub(super) const EMPTY: Self = Self { root: None, len: 0 };
    /// The memory of an item's node with its reference count, in bytes.
    pub(super) const NODE_BYTES: u64 = allocation_bytes(size_of::<usize>() + size_of::<Node<T>>());

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn root(&self) -> Option<&Node<T>> {
        self.root.as_deref()
    }

    /// Finds an item. `locate` says how the wanted one compares to its argument.
    pub(super) fn get(&self, locate: impl Fn(&T) -> Ordering) -> Option<&T> {
        self.find(locate).map(|node| &node.item)
    }

    fn find(&self, locate: impl Fn(&T) -> Ordering) -> Option<&Node<T>> {
        let mut node = self.root()?;
        loop {
            node = match locate(&node.item) {
                Ordering::Less => node.left()?,
                Ordering::Equal => return Some(node),
                Ordering::Greater => node.right()?,
            };
        }
    }

    /// The last item that `is_included`, which must also hold for all earlier ones.
    pub(super) fn last_where(&self, is_included: impl Fn(&T) -> bool) -> Option<&T> {
        let mut last = None;
        let mut next = self.root();
        while let Some(node) = next {
            // A branch here would be mispredicted half of the time.
            let is_included = is_included(&node.item);
            last = select_unpredictable(is_included, Some(&node.item), last);
            next = select_unpredictable(is_included, node.right(), node.left());
        }
        last
    }

    /// Adds an item, and returns the one that it replaces.
    pub(super) fn insert(&mut self, item: T) -> Option<T> {
        let replaced = insert(&mut self.root, item);
        self.len += usize::from(replaced.is_none());
        replaced
    }

    /// Removes the item that [`Self::get`] finds.
    pub(super) fn remove(&mut self, locate: impl Fn(&T) -> Ordering) -> Option<T> {
        let removed = remove(&mut self.root, &locate);
        self.len -= usize::from(removed.is_some());
        removed
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(|_| true)
    }

    /// Visits the items in order. Unlike an iterator, this allocates nothing.
    pub(super) fn for_each(&self, mut visit: impl FnMut(&T)) {
        for_each(self.root(), &mut visit);
    }

    /// The items from the first one that `is_included`, which must also hold for all later ones.
    pub(super) fn iter_from<F: Fn(&T) -> bool>(
        &self,
        is_included: F,
    ) -> impl Iterator<Item = &T> + use<'_, T, F> {
        let mut ancestors = Vec::new();
        let mut next = self.root();
        while let Some(node) = next {
            if is_included(&node.item) {
                ancestors.push(node);
                next = node.left();
            } else {
                next = node.right();
            }
        }
        core::iter::from_fn(move || {
            let node = ancestors.pop()?;
            ancestors.extend(core::iter::successors(node.right(), |node| node.left()));
            Some(&node.item)
        })
    }

    /// Visits the items that `other` lacks, or has with other contents. Skips the subtrees that
    /// both share, so comparing a set with its earlier copy costs in proportion to the changes.
    pub(super) fn for_each_missing_in<'a>(&'a self, other: &Self, mut visit: impl FnMut(&'a T)) {
        let mut pending: Vec<_> = self.root().into_iter().collect();
        while let Some(node) = pending.pop() {
            let counterpart = other.find(|item| node.item.order(item));
            if counterpart.is_some_and(|counterpart| core::ptr::eq(node, counterpart)) {
                continue;
            }
            if counterpart.is_none_or(|counterpart| counterpart.item != node.item) {
                visit(&node.item);
            }
            pending.extend(node.left());
            pending.extend(node.right());
        }
    }
}

impl<T: Item> Node<T> {
    pub(super) fn left(&self) -> Option<&Self> {
        self.children[LEFT].as_deref()
    }

    pub(super) fn right(&self) -> Option<&Self> {
        self.children[RIGHT].as_deref()
    }

    fn child_height(&self, side: usize) -> u8 {
        self.children[side].as_ref().map_or(0, |child| child.height)
    }

    /// Recomputes what depends on the children.
    fn refresh(&mut self) {
        self.height = 1 + self.child_height(LEFT).max(self.child_height(RIGHT));
        let left = self.left().map(|child| &child.summary);
        let right = self.right().map(|child| &child.summary);
        self.summary = self.item.summarize(left, right);
    }
}

fn for_each<T: Item>(mut next: Option<&Node<T>>, visit: &mut impl FnMut(&T)) {
    while let Some(node) = next {
        for_each(node.left(), visit);
        visit(&node.item);
        next = node.right();
    }
}

fn insert<T: Item>(link: &mut Link<T>, item: T) -> Option<T> {
    let Some(root) = link else {
        let summary = item.summarize(None, None);
        *link = Some(Arc::new(Node { item, summary, children: [None, None], height: 1 }));
        return None;
    };
    let node = Arc::make_mut(root);
    let replaced = match item.order(&node.item) {
        Ordering::Less => insert(&mut node.children[LEFT], item),
        Ordering::Equal => Some(core::mem::replace(&mut node.item, item)),
        Ordering::Greater => insert(&mut node.children[RIGHT], item),
    };
    rebalance(root);
    replaced
}

fn remove<T: Item>(link: &mut Link<T>, locate: &impl Fn(&T) -> Ordering) -> Option<T> {
    let root = link.as_mut()?;
    let node = Arc::make_mut(root);
    let removed = match locate(&node.item) {
        Ordering::Less => remove(&mut node.children[LEFT], locate),
        Ordering::Greater => remove(&mut node.children[RIGHT], locate),
        Ordering::Equal => match remove_first(&mut node.children[RIGHT]) {
            Some(successor) => Some(core::mem::replace(&mut node.item, successor)),
            None => return replace_by_child(link, LEFT),
        },
    };
    rebalance(root);
    removed
}

fn remove_first<T: Item>(link: &mut Link<T>) -> Option<T> {
    let root = link.as_mut()?;
    let Some(first) = remove_first(&mut Arc::make_mut(root).children[LEFT]) else {
        return replace_by_child(link, RIGHT);
    };
    rebalance(root);
    Some(first)
}

/// Removes a node that has no child on the other side, and returns its item.
fn replace_by_child<T: Item>(link: &mut Link<T>, side: usize) -> Option<T> {
    let mut node = Arc::unwrap_or_clone(link.take()?);
    *link = node.children[side].take();
    Some(node.item)
}

/// Restores SET-1 and the summary after a subtree has changed.
fn rebalance<T: Item>(root: &mut Arc<Node<T>>) {
    let node = Arc::make_mut(root);
    let high = if node.child_height(LEFT) > node.child_height(RIGHT) { LEFT } else { RIGHT };
    let low = 1 - high;
    if node.child_height(high) <= node.child_height(low) + 1 {
        return node.refresh();
    }
    let child = node.children[high].as_mut().expect("it is the higher subtree");
    if child.child_height(low) > child.child_height(high) {
        rotate(child, low);
    }
    rotate(root, high);
}

/// Makes the child on `side` the root.
fn rotate<T: Item>(root: &mut Arc<Node<T>>, side: usize) {
    let node = Arc::make_mut(root);
    let mut child = node.children[side].take().expect("it is the higher subtree");
    node.children[side] = Arc::make_mut(&mut child).children[1 - side].take();
    node.refresh();
    let old_root = core::mem::replace(root, child);
    let node = Arc::make_mut(root);
    node.children[1 - side] = Some(old_root);
    node.refresh();
}

impl<T: Item> Default for Set<T> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl<T: Item> PartialEq for Set<T> {
    fn eq(&self, other: &Self) -> bool {
        let is_shared =
            self.root().map(core::ptr::from_ref) == other.root().map(core::ptr::from_ref);
        is_shared || (self.len == other.len && self.iter().eq(other.iter()))
    }
}

impl<T: Item + Eq> Eq for Set<T> {}

impl<T: Item + fmt::Debug> fmt::Debug for Set<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    impl Item for u64 {
        /// The sum of the items.
        type Summary = u64;

        fn order(&self, other: &Self) -> Ordering {
            self.cmp(other)
        }

        fn summarize(&self, left: Option<&u64>, right: Option<&u64>) -> u64 {
            self + left.unwrap_or(&0) + right.unwrap_or(&0)
        }
    }

    fn checked_height(node: Option<&Node<u64>>) -> u8 {
        let Some(node) = node else { return 0 };
        let left = checked_height(node.left());
        let right = checked_height(node.right());
        assert!(left.abs_diff(right) <= 1, "SET-1");
        1 + left.max(right)
    }

    #[test]
    fn a_set_stays_balanced_and_its_copies_do_not_change() {
        let mut set = Set::default();
        let mut model = BTreeSet::new();
        for step in 0..5_000_u64 {
            let old_set = set.clone();
            let old_model = model.clone();
            let random = crate::digest::mix(step);
            let item = random % 300;
            if (random >> 32).is_multiple_of(3) {
                assert_eq!(set.remove(|other| item.cmp(other)), model.take(&item));
            } else {
                assert_eq!(set.insert(item), model.replace(item));
            }
            assert!(old_set.iter().eq(&old_model) && set.iter().eq(&model));
            assert!(set.iter_from(|other| *other >= item).eq(model.range(item..)));
            assert_eq!(set.len(), model.len());
            assert_eq!(set.root().map_or(0, |root| root.summary), model.iter().sum());
            assert_eq!(set.root().map_or(0, |root| root.height), checked_height(set.root()));
            let mut removed = Vec::new();
            old_set.for_each_missing_in(&set, |item| removed.push(item));
            assert!(removed.into_iter().eq(old_model.difference(&model)));
        }
    }
}
