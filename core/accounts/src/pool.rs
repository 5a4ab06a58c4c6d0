//! How tenants share a queue, and space that cannot be taken back.

use std::collections::{BTreeMap, VecDeque};

/// A queue in which the owners of the items take turns.
#[derive(Debug)]
pub struct Turns<K, T> {
    /// The keys of `items`, in the order of their next turns.
    owners: VecDeque<K>,
    items: BTreeMap<K, VecDeque<T>>,
    pushes_until_prune: usize,
}

impl<K, T> Default for Turns<K, T> {
    fn default() -> Self {
        Self { owners: VecDeque::new(), items: BTreeMap::new(), pushes_until_prune: 0 }
    }
}

impl<K: Copy + Ord, T> Turns<K, T> {
    /// Adds an item behind the others of its owner. Also drops abandoned items, often enough that
    /// the queue holds at most about twice its peak number of live ones.
    pub fn push(&mut self, owner: K, item: T, is_abandoned: impl Fn(&T) -> bool) {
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
    }

    /// Takes the first item of the owner that has waited longest.
    pub fn pop(&mut self) -> Option<T> {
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

/// The size up to which one of `tenants` may grow, in a pool of `total` bytes of which `used` are
/// taken. It is for stored keys, which a member cannot evict.
///
/// The result falls as the pool fills, so the largest holders stop first, and the last at seven
/// eighths. Half of the rest is divided equally, for small tenants. The other half is the
/// operator's.
pub fn max_holding(total: u64, used: u64, tenants: u64) -> u64 {
    let free = (total - total / 8).saturating_sub(used);
    free.saturating_mul(8).max(total / 16 / tenants.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_items_do_not_pile_up() {
        for owners in [1, 100_000] {
            let mut turns = Turns::default();
            for number in 0..100_000 {
                turns.push(number % owners, number, |item| item + 100 < number);
            }
            let left: Vec<u32> = std::iter::from_fn(|| turns.pop()).collect();
            assert!(left.len() <= 200, "{}", left.len());
            assert!(left.ends_with(&(99_900..100_000).collect::<Vec<_>>()));
        }
    }

    #[test]
    fn tenants_that_fill_a_pool_one_after_another_leave_room_for_all_others() {
        for tenants in [1, 8, 10_000] {
            let (total, mut used) = (1 << 20, 0);
            for _ in 0..tenants {
                let mut holding = 0;
                while holding < max_holding(total, used, tenants) {
                    (holding, used) = (holding + 1, used + 1);
                }
                assert!(holding >= total / 16 / tenants);
            }
            assert!((total / 4 * 3..=total / 16 * 15).contains(&used), "{used}");
        }
    }
}
