//! Sorts a long range in any order except by ascending keys.
//!
//! All rows must be known before the first one is sent, but only the key of each row and a number
//! to sort by are in memory. This runs on a blocking thread.
//!
//! Values are compared with the value of a random row. Those that get the same rank are then
//! compared with the value of another row. So equal values are read once, and others a few times.

use std::cmp::{Ordering, Reverse};
use std::hash::{BuildHasher, RandomState};
use std::ops;
use std::sync::Arc;

use quorate_store::command::{Range, SortTarget};
use quorate_store::{Key, KeyVersion, ReadError, Revision, Row};

use super::encoder::RangeEncoder;
use super::pinned::Pinned;
use super::scan::Scan;

/// Number of keys that are measured or ranked in one step.
pub(super) const STEP_KEYS: usize = 2_048;
/// The memory for each key of the range while it is sorted, in bytes. Sorting needs a second list.
pub(super) const ROW_BYTES: u64 = 2 * size_of::<Ranked>() as u64;
/// Rank of values that equal the pivot.
const EQUAL: u64 = 1 << 63;

struct Ranked {
    rank: u64,
    key: Key,
    /// Length of the row in the message. A message is shorter than 4 GiB.
    bytes: u32,
}

/// Returns the sorted keys of the rows within the limit, and the length of these rows in bytes.
/// `count` is the number of keys in the range.
pub(super) async fn keys(
    pinned: Arc<Pinned>,
    range: Range,
    encoder: impl RangeEncoder,
    count: u64,
) -> Result<(Vec<Key>, usize), ReadError> {
    let revision = pinned.revision();
    let sorting = pinned.scan_on_thread(move |scan| {
        // Reserved now: growing the vector in a step would copy it there, and use twice the memory.
        let mut ranked = Vec::with_capacity(count as usize);
        collect(scan, &range, revision, encoder, &mut ranked)?;
        order(scan, &range, revision, &mut ranked)?;
        if let Ok(limit @ 1..) = usize::try_from(range.limit) {
            ranked.truncate(limit);
        }
        let bytes = ranked.iter().map(|row| row.bytes as usize).sum();
        // This reuses the allocation, which had room for the whole range.
        let mut keys: Vec<_> = ranked.into_iter().map(|row| row.key).collect();
        keys.shrink_to_fit();
        Ok((keys, bytes))
    });
    sorting.await
}

/// Finds all rows of the response in the order of their keys, without applying the limit.
fn collect(
    scan: &mut Scan<'_>,
    range: &Range,
    revision: Revision,
    encoder: impl RangeEncoder,
    ranked: &mut Vec<Ranked>,
) -> Result<(), ReadError> {
    let mut rest = Some(range.range.clone());
    while let Some(keys) = rest {
        rest = scan.step(|store, _| {
            let mut last = None;
            for (key, version) in store.visit(&keys, revision).take(STEP_KEYS) {
                last = Some(key);
                if let Some(version) = version.filter(|version| range.admits(version)) {
                    let bytes = encoder.row_len(&Row { key, version });
                    ranked.push(Ranked {
                        rank: rank(range.sort.target, version),
                        key: key.clone(),
                        bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
                    });
                }
            }
            Ok(last.map(|last| keys.after(last)))
        })?;
    }
    Ok(())
}

/// Returns the sort key of a version; 0 for targets that are not numbers.
fn rank(target: SortTarget, version: &KeyVersion) -> u64 {
    match target {
        SortTarget::Key | SortTarget::Value => 0,
        SortTarget::Version => version.count(),
        SortTarget::Create => version.create().get(),
        SortTarget::Mod => version.revision().get(),
    }
}

/// Sorts rows that are in the order of their keys. Ties keep that order in both directions.
fn order(
    scan: &mut Scan<'_>,
    range: &Range,
    revision: Revision,
    ranked: &mut [Ranked],
) -> Result<(), ReadError> {
    let sort = range.sort;
    match sort.target {
        // Ascending keys need no sorting, so this order is descending.
        SortTarget::Key => ranked.reverse(),
        SortTarget::Version | SortTarget::Create | SortTarget::Mod => {
            order_by_rank(ranked, sort.descending);
        }
        SortTarget::Value => {
            let all = 0..ranked.len();
            // An explicit stack, because the depth depends on values that clients control.
            let mut unsorted = vec![all];
            while let Some(positions) = unsorted.pop() {
                let rows = &mut ranked[positions.clone()];
                rank_values(scan, revision, rows)?;
                order_by_rank(rows, sort.descending);
                unsorted.extend(ties(rows, positions.start));
            }
        }
    }
    Ok(())
}

fn order_by_rank(rows: &mut [Ranked], descending: bool) {
    if descending {
        rows.sort_by_key(|row| Reverse(row.rank));
    } else {
        rows.sort_by_key(|row| row.rank);
    }
}

/// Returns the positions of rows with the same rank, whose values may differ. The first row is at
/// `start`.
fn ties(rows: &[Ranked], mut start: usize) -> impl Iterator<Item = ops::Range<usize>> {
    let groups = rows.chunk_by(|a, b| a.rank == b.rank);
    groups.filter_map(move |group| {
        let positions = start..start + group.len();
        start = positions.end;
        (group[0].rank != EQUAL && group.len() > 1).then_some(positions)
    })
}

/// Partitions rows by comparing their values with a pivot. The pivot is random, so that no client
/// can store values that make this quadratic.
fn rank_values(
    scan: &mut Scan<'_>,
    revision: Revision,
    rows: &mut [Ranked],
) -> Result<(), ReadError> {
    if rows.len() < 2 {
        return Ok(());
    }
    let mut read_values = |rows: &mut [Ranked], visit: &mut dyn FnMut(&mut Ranked, &[u8])| {
        scan.for_each(
            rows,
            STEP_KEYS,
            |row, store| Ok(store.version_at(&row.key, revision).expect("PAGES-1")),
            |row, version, values| {
                visit(row, &version.read(&row.key, values)?);
                Ok(())
            },
        )
    };
    let chosen = RandomState::new().hash_one(rows.len()) as usize % rows.len();
    let mut pivot = Vec::new();
    read_values(&mut rows[chosen..=chosen], &mut |_, value| pivot = value.to_vec())?;
    read_values(rows, &mut |row, value| row.rank = compare(value, &pivot))
}

/// Returns the rank of a value relative to `pivot`. Ranks are in the order of the values: they
/// consist of the position of the first difference, and the next three bytes.
fn compare(value: &[u8], pivot: &[u8]) -> u64 {
    let common = common_len(value, pivot);
    let rest = &value[common..];
    let position = match rest.cmp(&pivot[common..]) {
        // The later the first difference, the closer the value is to the pivot.
        Ordering::Less => common as u64,
        Ordering::Equal => return EQUAL,
        Ordering::Greater => u64::from(u32::MAX) - common as u64,
    };
    let mut next = [0; 4];
    let len = rest.len().min(3);
    next[..len].copy_from_slice(&rest[..len]);
    // The length distinguishes padding from real zero bytes, so a prefix sorts first.
    next[3] = len as u8;
    position << 32 | u64::from(u32::from_be_bytes(next))
}

/// Returns the length of the common prefix of two values, which is less than 2 GiB.
fn common_len(a: &[u8], b: &[u8]) -> usize {
    const BLOCK: usize = 64;
    // Skip equal blocks first: comparing slices is much faster than comparing single bytes.
    let blocks = a.as_chunks::<BLOCK>().0.iter().zip(b.as_chunks::<BLOCK>().0);
    let same = BLOCK * blocks.take_while(|(a, b)| a == b).count();
    let bytes = a[same..].iter().zip(&b[same..]);
    same + bytes.take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_in_the_order_of_the_values() {
        let long = [b'm'; 200];
        let tails: [&[u8]; 10] =
            [b"", b"\0", b"\0\0", b"\0\0\0", b"a", b"a\0", b"aaa", b"aaaz", b"b", b"\xff"];
        let mut values: Vec<Vec<u8>> = [0, 1, 63, 64, 65, 130, 200]
            .iter()
            .flat_map(|len| tails.map(|tail| [&long[..*len], tail].concat()))
            .collect();
        values.sort();
        values.dedup();
        for pivot in &values {
            let ranks = values.iter().map(|value| compare(value, pivot));
            assert!(ranks.is_sorted(), "{}", pivot.escape_ascii());
            let equal = values.iter().filter(|value| compare(value, pivot) == EQUAL);
            assert_eq!(equal.collect::<Vec<_>>(), [pivot]);
        }
    }

    #[test]
    fn equal_values_are_read_once_however_long_they_are() {
        let long = vec![b'x'; 200_000];
        let rows = [&long[..], &long, &long, b"xa", b"xa", b"y"].map(|value| Ranked {
            rank: compare(value, &long),
            key: value.into(),
            bytes: 0,
        });
        let ties: Vec<_> = ties(&rows, 10).collect();
        let both = 13..15;
        assert_eq!(ties, [both]);
    }
}
