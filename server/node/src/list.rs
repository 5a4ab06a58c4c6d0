//! Limits the lists that operators request, in items and in bytes.

use std::cmp::Reverse;

use prost::Message;

/// A list of names, groups or watches ends once it has this many bytes.
pub const MAX_LIST_BYTES: usize = 2 << 20;

/// Removes the items after the first [`MAX_LIST_BYTES`]. Returns whether there were any.
pub fn truncate_list(items: &mut Vec<impl Message>) -> bool {
    let count = items.len();
    let mut bytes = 0;
    items.retain(|item| {
        // Check before adding, so that even an oversized first item is returned.
        let has_room = bytes < MAX_LIST_BYTES;
        bytes += item.encoded_len();
        has_room
    });
    items.len() < count
}

/// The items with the greatest weights. Of items with equal weights, the first ones stay.
pub struct Largest<T> {
    limit: usize,
    items: Vec<(u64, T)>,
    /// The smallest weight of the first `limit` items, once there were more.
    min_weight: Option<u64>,
}

impl<T> Largest<T> {
    /// Keeps up to `limit` items; not 0.
    pub fn new(limit: usize) -> Self {
        Self { limit, items: Vec::new(), min_weight: None }
    }

    /// Adds an item, which is created only if it may stay.
    pub fn add(&mut self, weight: u64, item: impl FnOnce() -> T) {
        if self.min_weight.is_some_and(|min| weight <= min) {
            return;
        }
        self.items.push((weight, item()));
        // Trimming at twice the limit spreads the cost of a sort over many additions.
        if self.items.len() >= 2 * self.limit {
            self.cut();
        }
    }

    /// Returns the items, largest first, and whether there were more.
    pub fn into_items(mut self) -> (Vec<T>, bool) {
        self.cut();
        let items = self.items.into_iter().map(|(_, item)| item);
        (items.collect(), self.min_weight.is_some())
    }

    fn cut(&mut self) {
        self.items.sort_by_key(|(weight, _)| Reverse(*weight));
        if self.items.len() > self.limit {
            self.items.truncate(self.limit);
            self.min_weight = self.items.last().map(|(weight, _)| *weight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_largest_items_in_stable_order() {
        let largest = |limit, weights: &[u64]| {
            let mut largest = Largest::new(limit);
            for (at, weight) in weights.iter().enumerate() {
                largest.add(*weight, || (*weight, at));
            }
            largest.into_items()
        };
        let weights = [1, 9, 3, 9, 2, 7, 9, 1, 8, 3];
        assert_eq!(largest(3, &weights), (vec![(9, 1), (9, 3), (9, 6)], true));
        assert_eq!(largest(1, &weights), (vec![(9, 1)], true));
        let (all, more) = largest(10, &weights);
        assert_eq!((all.len(), all[3], more), (10, (8, 8), false));
        assert_eq!(largest(2, &[]), (vec![], false));
    }
}
