//! Digests of single versions, which [`crate::Store::digest`] sums up.

use crate::{DirVersion, ExpiresBy, Key, KeyVersion, Value};

pub(crate) fn of_key(key: &Key, version: &KeyVersion) -> u64 {
    // Only length and checksum of a value count. Its location differs between members, and reading
    // its bytes would need the disk.
    let (len, value) = match &*version.value() {
        Value::Inline(bytes) => (bytes.len() as u64, crc(bytes)),
        Value::Logged(at) => (at.len.into(), at.crc.into()),
        Value::Unsynced(value) => (value.within.len.into(), value.within.crc.into()),
    };
    let (kind, expiry) = match version.expiry().ends() {
        None => (0, 0),
        Some(ExpiresBy::Lease(id)) => (1, *id as u64),
        Some(ExpiresBy::Deadline(deadline)) => (2, deadline.at.0),
    };
    parts([
        crc(key) << 32 | key.len() as u64,
        version.revision().get(),
        version.create().get(),
        version.count(),
        len << 32 | value,
        expiry << 2 | kind,
    ])
}

pub(crate) fn of_dir(path: &Key, version: &DirVersion) -> u64 {
    let due = version.deadline.as_ref().map_or(0, |due| due.at.0);
    parts([
        // Inverted, so that a directory and a key of the same name differ.
        !(crc(path) << 32 | path.len() as u64),
        version.revision.get(),
        version.created.get(),
        version.modified.get(),
        due,
    ])
}

#[inline]
fn crc(bytes: &[u8]) -> u64 {
    crc_fast::crc32_iscsi(bytes).into()
}

#[inline]
pub(crate) fn parts<const N: usize>(parts: [u64; N]) -> u64 {
    // Mixing after each part makes the result depend on their order.
    parts.into_iter().fold(0, |digest, part| mix(digest ^ part))
}

/// The finalizer of SplitMix64: every input bit flips about half of the output bits.
#[inline]
pub(crate) fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
