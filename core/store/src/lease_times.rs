//! The leases without their keys, in a list that walks share with the store.
//!
//! Leases have no versions, so a walk needs them as they were when it began. A clone of this list
//! copies nothing. A later change copies the block of its lease, and once the list of blocks.
//!
//! LEASETIMES-1: a clone takes no memory, and no later change affects it.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use crate::{ClusterTime, LeaseTime};

/// Maximum leases of a block.
const MAX_BLOCK: usize = 64;
/// A block grows by this many leases at a time, and has at most twice as many unused slots.
const GROWTH: usize = 4;

/// Leases, ordered by id.
#[derive(Clone, Default)]
pub struct LeaseTimes {
    /// None is empty.
    blocks: Arc<Vec<Arc<Vec<LeaseTime>>>>,
    len: usize,
}

impl LeaseTimes {
    /// The number of leases.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no lease.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether there is a lease with this id.
    pub fn contains(&self, id: i64) -> bool {
        self.find(id).1.is_ok()
    }

    /// All leases, by id.
    pub fn iter(&self) -> impl Iterator<Item = LeaseTime> {
        self.starting_at(i64::MIN)
    }

    /// The leases from the id `first` on.
    pub fn starting_at(&self, first: i64) -> impl Iterator<Item = LeaseTime> {
        let (block, position) = self.find(first);
        let leases = self.blocks[block..].iter().flat_map(|block| block.iter().copied());
        leases.skip(position.unwrap_or_else(|position| position))
    }

    /// Adds a lease, or replaces the one with its id.
    pub fn insert(&mut self, lease: LeaseTime) {
        let (number, position) = self.find(lease.id);
        let blocks = Arc::make_mut(&mut self.blocks);
        if blocks.is_empty() {
            blocks.push(Arc::default());
        }
        let block = Arc::make_mut(&mut blocks[number]);
        let position = match position {
            Ok(position) => {
                block[position] = lease;
                return;
            }
            Err(position) => position,
        };
        self.len += 1;
        if block.len() == block.capacity() {
            block.reserve_exact(GROWTH);
        }
        block.insert(position, lease);
        if block.len() == MAX_BLOCK {
            let (first, second) = block.split_at(MAX_BLOCK / 2);
            let halves = [Arc::new(first.to_vec()), Arc::new(second.to_vec())];
            blocks.splice(number..=number, halves);
        }
    }

    /// Sets the logged end of each lease to the result of `end_of`.
    pub fn set_ends(&mut self, end_of: impl Fn(&LeaseTime) -> Option<ClusterTime>) {
        for block in Arc::make_mut(&mut self.blocks) {
            for lease in Arc::make_mut(block) {
                lease.ends = end_of(lease);
            }
        }
    }

    /// Removes a lease, which must exist.
    pub(crate) fn remove(&mut self, id: i64) {
        let (number, position) = self.find(id);
        let blocks = Arc::make_mut(&mut self.blocks);
        let block = Arc::make_mut(&mut blocks[number]);
        block.remove(position.expect("the lease exists"));
        self.len -= 1;
        if block.is_empty() {
            blocks.remove(number);
        } else if block.capacity() > block.len() + 2 * GROWTH {
            // A new allocation, because allocators often free nothing when one shrinks.
            *block = block.to_vec();
        }
        join(blocks, number);
        if let Some(previous) = number.checked_sub(1) {
            join(blocks, previous);
        }
        if blocks.len() < blocks.capacity() / 4 {
            *blocks = blocks.to_vec();
        }
    }

    /// The block for `id`, and the result of the search in it.
    fn find(&self, id: i64) -> (usize, Result<usize, usize>) {
        let number = self.blocks.partition_point(|block| block[0].id <= id).saturating_sub(1);
        let Some(block) = self.blocks.get(number) else {
            return (0, Err(0));
        };
        (number, block.binary_search_by_key(&id, |lease| lease.id))
    }
}

/// Merges a block with the next one if both together fill less than half a block.
fn join(blocks: &mut Vec<Arc<Vec<LeaseTime>>>, number: usize) {
    if let Some([first, second]) = blocks.get(number..number + 2)
        && first.len() + second.len() < MAX_BLOCK / 2
    {
        blocks[number] = Arc::new([&first[..], &second[..]].concat());
        blocks.remove(number + 1);
    }
}

impl FromIterator<LeaseTime> for LeaseTimes {
    fn from_iter<I: IntoIterator<Item = LeaseTime>>(leases: I) -> Self {
        let mut all = Self::default();
        leases.into_iter().for_each(|lease| all.insert(lease));
        all
    }
}

impl PartialEq for LeaseTimes {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for LeaseTimes {}

impl fmt::Debug for LeaseTimes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::tree::tests::Draw;

    #[test]
    fn leasetimes_1_the_list_matches_a_map_and_its_clones_do_not_change() {
        let mut draw = Draw(1);
        let mut leases = LeaseTimes::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        for step in 0..30_000 {
            let id = draw.below(1_000) as i64 - 500;
            // The list grows, becomes empty, and grows again.
            if step / 10_000 != 1 && draw.below(4) > 0 {
                let lease = LeaseTime { id, ttl_s: step, ends: None };
                leases.insert(lease);
                model.insert(id, lease);
            } else if model.remove(&id).is_some() {
                leases.remove(id);
            }
            assert_eq!((leases.len(), leases.contains(id)), (model.len(), model.contains_key(&id)));
            let expected = model.range(-id..).map(|(_, lease)| *lease);
            assert!(leases.starting_at(-id).take(3).eq(expected.take(3)));
            if step % 1_000 == 0 {
                clones.push((leases.clone(), model.clone()));
            }
        }
        leases.set_ends(|_| Some(ClusterTime(1)));
        assert!(leases.iter().all(|lease| lease.ends == Some(ClusterTime(1))));
        for (leases, model) in clones {
            assert!(leases.iter().eq(model.into_values()));
        }
    }
}
