//! Sorts a long range in any order except by ascending keys.
//!
//! All rows must be known before the first one is sent, but only the key of each row and a number to sort by are kept.
//! This runs on a blocking thread, which holds the state machine's lock for one chunk of keys at a time.
//!
//! Values are compared with the value of a random row. Those that get the same rank are then
//! compared with the value of another row. So equal values are read once, and others a few times.

use std::cmp::{Ordering, Reverse};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range as Places;

use quorate_store::command::SortTarget;
use quorate_store::{FileVersion, Key, ReadError, Row};
use tokio::runtime::Handle;

use super::listing::{MEASURE_KEYS, Pinned, RangeSize, measure};
use super::rows;
use super::thread::{Client, on_thread, read_some};

/// Rank of values that equal the pivot.
const EQUAL: u64 = 1 << 63;

struct Ranked {
    rank: u64,
    key: Key,
    /// Length of the row in the message. A message is shorter than 4 GiB.
    bytes: u32,
}

/// Finds the rows and sorts them.
///
/// # Errors
/// [`ReadError`], also if the revision is compacted meanwhile.
pub(super) async fn read(pinned: Pinned) -> Result<(Pinned, RangeSize, Vec<Key>), ReadError> {
    let count = measure(&pinned).await?.count;
    let sorting = on_thread(move |client| {
        // Reserved now: growing the vector under the state machine's lock would copy it there, and use twice the
        // memory.
        let mut ranked = Vec::with_capacity(count as usize);
        collect(&pinned, client, &mut ranked)?;
        order(&pinned, client, &mut ranked)?;
        let limit = usize::try_from(pinned.asked.limit).unwrap_or(0);
        let more = limit > 0 && ranked.len() > limit;
        if more {
            ranked.truncate(limit);
        }
        let size = RangeSize {
            count,
            rows: ranked.len() as u64,
            bytes: ranked.iter().map(|row| row.bytes as usize).sum(),
            more,
        };
        let keys = ranked.into_iter().map(|row| row.key).collect();
        Ok((pinned, size, keys))
    });
    sorting.await
}

/// Finds all rows of the response in the order of their keys, without applying the limit.
fn collect(pinned: &Pinned, client: &Client, ranked: &mut Vec<Ranked>) -> Result<(), ReadError> {
    let asked = &pinned.asked;
    let mut range = asked.range.clone();
    while !client.has_left() {
        let machine = pinned.node.machine();
        pinned.check(machine.store())?;
        let mut last = None;
        let visited = machine.store().visit(&range, pinned.revision);
        for (key, version) in visited.take(MEASURE_KEYS) {
            last = Some(key);
            if let Some(version) = version.filter(|version| asked.admits(version)) {
                let row = Row { key, version };
                let bytes = rows::entry_len(&row, asked.keys_only);
                ranked.push(Ranked {
                    rank: rank(asked.sort.target, version),
                    key: key.clone(),
                    bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
                });
            }
        }
        let Some(last) = last else { break };
        range = range.after(last);
    }
    Ok(())
}

/// Returns the sort key of a version; 0 for targets that are not numbers.
fn rank(target: SortTarget, version: &FileVersion) -> u64 {
    match target {
        SortTarget::Key | SortTarget::Value => 0,
        SortTarget::Version => version.count,
        SortTarget::Create => version.create.get(),
        SortTarget::Mod => version.revision.get(),
    }
}

/// Sorts rows that are in the order of their keys. Ties keep that order in both directions.
fn order(pinned: &Pinned, client: &Client, ranked: &mut [Ranked]) -> Result<(), ReadError> {
    let sort = pinned.asked.sort;
    match sort.target {
        // Ascending keys need no sorting, so this order is descending.
        SortTarget::Key => ranked.reverse(),
        SortTarget::Version | SortTarget::Create | SortTarget::Mod => {
            order_by_rank(ranked, sort.descending);
        }
        SortTarget::Value => {
            let all = 0..ranked.len();
            let mut unsorted = vec![all];
            while let Some(places) = unsorted.pop().filter(|_| !client.has_left()) {
                let rows = &mut ranked[places.clone()];
                rank_values(pinned, client, rows)?;
                order_by_rank(rows, sort.descending);
                unsorted.extend(ties(rows, places.start));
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

/// Returns the places of rows with the same rank, whose values may differ. The first row is at `start`.
fn ties(rows: &[Ranked], mut start: usize) -> impl Iterator<Item = Places<usize>> {
    let groups = rows.chunk_by(|a, b| a.rank == b.rank);
    groups.filter_map(move |group| {
        let places = start..start + group.len();
        start = places.end;
        (group[0].rank != EQUAL && group.len() > 1).then_some(places)
    })
}

/// Partitions rows by comparing their values with a pivot. The pivot is random, so that no client can store values
/// that make this quadratic.
fn rank_values(pinned: &Pinned, client: &Client, rows: &mut [Ranked]) -> Result<(), ReadError> {
    if rows.len() < 2 {
        return Ok(());
    }
    let chosen = RandomState::new().hash_one(rows.len()) as usize % rows.len();
    let mut pivot = Vec::new();
    read_values(pinned, &mut rows[chosen..=chosen], |_, value| {
        pivot = value.to_vec();
    })?;
    let mut done = 0;
    while done < rows.len() && !client.has_left() {
        done += read_values(pinned, &mut rows[done..], |row, value| {
            row.rank = compare(value, &pivot);
        })?;
    }
    Ok(())
}

/// Passes the values of the first rows to `out`. Returns how many were read.
fn read_values(
    pinned: &Pinned,
    rows: &mut [Ranked],
    mut out: impl FnMut(&mut Ranked, &[u8]),
) -> Result<usize, ReadError> {
    let read = pinned.node.read(|machine, values| {
        pinned.check(machine.store())?;
        let read = read_some(rows.iter_mut().take(MEASURE_KEYS), |row| {
            let version = machine.store().file_at(&row.key, pinned.revision);
            let version = version.expect("it was there when the rows were collected");
            out(row, &version.read(&row.key, values)?);
            Ok(version.value.len())
        });
        Ok::<_, ReadError>(read?)
    });
    Handle::current().block_on(read)
}

/// Returns the rank of a value relative to `pivot`. Ranks are in the order of the values: they
/// consist of the position of the first difference, and the next three bytes.
fn compare(value: &[u8], pivot: &[u8]) -> u64 {
    let common = common_len(value, pivot);
    let rest = &value[common..];
    let place = match rest.cmp(&pivot[common..]) {
        // The later the first difference, the closer the value is to the pivot.
        Ordering::Less => common as u64,
        Ordering::Equal => return EQUAL,
        Ordering::Greater => u64::from(u32::MAX) - common as u64,
    };
    let mut next = [0; 4];
    let len = rest.len().min(3);
    next[..len].copy_from_slice(&rest[..len]);
    next[3] = len as u8;
    place << 32 | u64::from(u32::from_be_bytes(next))
}

/// Returns the length of the common prefix of two values, which is less than 2 GiB.
fn common_len(a: &[u8], b: &[u8]) -> usize {
    const BLOCK: usize = 64;
    let blocks = a.chunks_exact(BLOCK).zip(b.chunks_exact(BLOCK));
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
        let tails: [&[u8]; 10] = [
            b"", b"\0", b"\0\0", b"\0\0\0", b"a", b"a\0", b"aaa", b"aaaz", b"b", b"\xff",
        ];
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
