//! The size classes of the server's allocator.

/// What the allocator takes for `bytes`: a multiple of 16, in four sizes for each power of two.
#[inline]
pub(crate) const fn allocation_bytes(bytes: usize) -> u64 {
    let mask = ((1 << (bytes | 64).ilog2()) >> 2) - 1;
    ((bytes + mask) & !mask) as u64
}
