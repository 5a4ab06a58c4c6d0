//! The memory of allocations and queues.

use alloc::collections::VecDeque;

/// What the allocator takes for `bytes`: a multiple of 16, in four sizes for each power of two.
#[inline]
pub(crate) const fn allocation_bytes(bytes: usize) -> u64 {
    let mask = ((1 << (bytes | 64).ilog2()) >> 2) - 1;
    ((bytes + mask) & !mask) as u64
}

/// The memory of a `Key` or an `Arc<str>` of `len` bytes. Both have a header of two words.
pub(crate) fn shared_bytes(len: usize) -> u64 {
    allocation_bytes(2 * size_of::<usize>() + len)
}

/// The memory of a queue, with its unused capacity.
pub(crate) fn queue_bytes<T>(queue: &VecDeque<T>) -> u64 {
    (queue.capacity() * size_of::<T>()) as u64
}

/// Frees the capacity of a queue that has become much shorter.
#[inline]
pub(crate) fn shrink_queue<T>(queue: &mut VecDeque<T>) {
    if queue.len() < queue.capacity() / 4 {
        reallocate(queue);
    }
}

/// A new allocation, because allocators often free nothing when one shrinks.
#[cold]
fn reallocate<T>(queue: &mut VecDeque<T>) {
    let mut fitting = VecDeque::with_capacity(2 * queue.len());
    fitting.append(queue);
    *queue = fitting;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_rounded_up_to_a_size_class() {
        let sizes = [0, 1, 16, 24, 64, 65, 128, 129, 256, 257, 1_000].map(allocation_bytes);
        assert_eq!(sizes, [0, 16, 16, 32, 64, 80, 128, 160, 256, 320, 1_024]);
    }
}
