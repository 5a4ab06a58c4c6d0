//! How tenants share a queue, and space that cannot be taken back.

use std::collections::VecDeque;

/// A queue in which the owners of the items take turns.
#[derive(Debug)]
pub struct Turns<K, T>(VecDeque<(K, VecDeque<T>)>);

impl<K, T> Default for Turns<K, T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<K: Eq, T> Turns<K, T> {
    /// Adds an item behind the others of its owner.
    pub fn push(&mut self, owner: K, item: T) {
        match self.0.iter_mut().find(|(other, _)| *other == owner) {
            Some((_, items)) => items.push_back(item),
            None => self.0.push_back((owner, [item].into())),
        }
    }

    /// Takes the first item of the owner that has waited longest.
    pub fn pop(&mut self) -> Option<T> {
        let (owner, mut items) = self.0.pop_front()?;
        let item = items.pop_front();
        if !items.is_empty() {
            self.0.push_back((owner, items));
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
