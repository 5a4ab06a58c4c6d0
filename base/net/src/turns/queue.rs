//! A round-robin queue.

use std::collections::{BTreeMap, VecDeque};

use quorate_planted::test_assert;

/// A queue in which the owners of the items take turns.
#[derive(Debug)]
pub(super) struct FairQueue<K, T> {
    /// The keys of `items`, in the order of their next turns.
    owners: VecDeque<K>,
    items: BTreeMap<K, VecDeque<T>>,
    pushes_until_prune: usize,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> Self {
        Self { owners: VecDeque::new(), items: BTreeMap::new(), pushes_until_prune: 0 }
    }
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    /// Adds an item behind the others of its owner. Also drops abandoned items, often enough that
    /// the queue holds at most about twice its peak number of live ones.
    pub(super) fn push(&mut self, owner: K, item: T, is_abandoned: impl Fn(&T) -> bool) {
        self.pushes_until_prune = self.pushes_until_prune.saturating_sub(1);
        if self.pushes_until_prune == 0 {
            self.items.retain(|_, items| {
                items.retain(|item| !is_abandoned(item));
                self.pushes_until_prune += items.len();
                !items.is_empty()
            });
            self.owners.retain(|owner| self.items.contains_key(owner));
        }
        let items = self.items.entry(owner).or_default();
        if items.is_empty() {
            self.owners.push_back(owner);
        }
        items.push_back(item);
        test_assert!(self.owners.len() == self.items.len(), "each owner has exactly one turn");
    }

    /// Takes the first item of the owner that has waited longest.
    pub(super) fn pop(&mut self) -> Option<T> {
        let owner = self.owners.pop_front()?;
        let items = self.items.get_mut(&owner).expect("each owner has items");
        let item = items.pop_front();
        if items.is_empty() {
            self.items.remove(&owner);
        } else {
            self.owners.push_back(owner);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_items_do_not_pile_up() {
        for owners in [1, 100_000] {
            let mut queue = FairQueue::default();
            for number in 0..100_000 {
                queue.push(number % owners, number, |item| item + 100 < number);
            }
            let left: Vec<u32> = std::iter::from_fn(|| queue.pop()).collect();
            assert!(left.len() <= 200, "{}", left.len());
            assert!(left.ends_with(&(99_900..100_000).collect::<Vec<_>>()));
        }
    }
}
