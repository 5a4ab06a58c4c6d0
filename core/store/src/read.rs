//! Reads ranges of keys.
//!
//! Source: docs/spec/v3-api.md §2.2.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Bound;

use crate::command::{Range, SortTarget};
use crate::{
    Key, KeyEnd, KeyRange, KeyVersion, Refusal, Revision, Store, ValueAt, ValueError, Values,
};

/// A key in a [`RangeRows`]. Its value is not read yet.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    /// The key.
    pub key: &'a Key,
    /// Its version at the requested revision.
    pub version: &'a KeyVersion,
}

/// The result of a range.
#[derive(Debug)]
pub struct RangeRows<'a> {
    /// Sorted and limited.
    pub rows: Vec<Row<'a>>,
    /// Whether the limit left out keys.
    pub more: bool,
    /// Keys in the range at that revision, without limit and filters.
    pub count: u64,
}

/// Why a read failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ReadError {
    /// The request is refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This member cannot read a value.
    #[error(transparent)]
    Value(#[from] ValueError),
}

impl Store {
    /// The revision to read at. `requested` is 0 or less for the latest.
    ///
    /// # Errors
    /// [`Refusal::Future`], [`Refusal::Compacted`].
    pub fn resolve_revision(&self, requested: i64) -> Result<Revision, Refusal> {
        // A mirror that lacks keys has no revision that could be read correctly.
        self.check_complete()?;
        let Some(revision) = Revision::from_wire(requested) else {
            return Ok(self.revision);
        };
        // A revision equal to that of the compaction can still be read.
        if revision > self.revision {
            Err(Refusal::Future { requested, latest: self.revision })
        } else if requested < self.compacted {
            Err(self.refuse_compacted(requested))
        } else {
            Ok(revision)
        }
    }

    /// The refusal of a read at `requested`, which is compacted.
    pub fn refuse_compacted(&self, requested: i64) -> Refusal {
        let oldest = self.oldest();
        Refusal::Compacted { requested, oldest }
    }

    /// The keys of `range` at `revision`, in order.
    ///
    /// `revision` must come from [`Self::resolve_revision`], and the store must not have changed
    /// since.
    pub fn scan<'a>(
        &'a self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let visited = self.visit_keys(range, revision, true);
        visited.filter_map(|(key, version)| Some(Row { key, version: version? }))
    }

    /// As [`Self::scan`], but includes keys that did not exist at `revision`, so that callers can
    /// limit the number of visited keys.
    pub fn visit<'a>(
        &'a self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a KeyVersion>)> + use<'a> {
        self.visit_keys(range, revision, false)
    }

    /// `skips_missing`: some of the keys that did not exist may be left out.
    fn visit_keys<'a>(
        &'a self,
        range: &KeyRange,
        revision: Revision,
        skips_missing: bool,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a KeyVersion>)> + use<'a> {
        assert!(revision <= self.revision, "{revision} is in the future");
        // Not `oldest`: a long read may continue after a compaction, until its versions are purged.
        assert!(revision >= self.unpurged, "{revision} is purged");
        let chains = |bounds| {
            if skips_missing {
                self.keys.range_at(bounds, revision)
            } else {
                self.keys.range(bounds)
            }
        };
        // Finding a single key takes half as long as finding both ends of a range.
        let (one, many) = match range.end {
            KeyEnd::Point => (self.keys.get_key_value(&range.start), None),
            KeyEnd::Before(_) | KeyEnd::Open => (None, range.bounds().map(chains)),
        };
        let chains = one.into_iter().chain(many.into_iter().flatten());
        chains.map(move |(key, chain)| (key, chain.live_at(revision)))
    }

    /// Counts the keys of `range` at `revision`, which is as for [`Self::visit`].
    ///
    /// This examines only the keys at the ends of the range, and those near a key that was created
    /// or deleted since. After about `max_keys` of them, it also returns the rest of the range.
    pub fn count_keys(
        &self,
        range: &KeyRange,
        revision: Revision,
        max_keys: usize,
    ) -> (u64, Option<KeyRange>) {
        assert!((self.unpurged..=self.revision).contains(&revision), "{revision} is not stored");
        let Some(bounds) = range.bounds() else {
            return (0, None);
        };
        let (count, next) = self.keys.count(bounds, revision, max_keys);
        (count as u64, next.map(|next| range.starting_at(next)))
    }

    /// Calls `out` for each version that a compaction at `oldest` would keep, up to revision
    /// `last`.
    ///
    /// Resumes after `after` and updates it. Visits at most `max` versions and as many keys, and
    /// returns whether more may be left. Omits compacted versions that are not purged yet. Includes
    /// a tombstone exactly at `oldest`, because a watch may start there. The last argument of `out`
    /// is whether the version is the newest one at `last`.
    pub fn retained_versions(
        &self,
        after: &mut Option<(Key, Revision)>,
        oldest: Revision,
        last: Revision,
        max: usize,
        out: &mut dyn FnMut(&Key, &KeyVersion, bool),
    ) -> bool {
        assert!(max > 0, "each call makes progress");
        assert!(oldest <= last, "{last} is compacted");
        // Only the first key continues after a revision. All later ones start with their first
        // version.
        let (start, mut resume_after) = self.resume_walk(after.as_ref());
        let start = start.as_ref().map(|key| &key[..]);
        let mut left = max;
        for (key, chain) in self.keys.range((start, Bound::Unbounded)) {
            for version in chain.between(resume_after.max(chain.removed_up_to(oldest)), last) {
                if left == 0 {
                    return true;
                }
                let newest_revision = chain.at(last).map(|newest| newest.revision());
                out(key, version, newest_revision == Some(version.revision()));
                *after = Some((key.clone(), version.revision()));
                left -= 1;
            }
            if left == 0 {
                return true;
            }
            // Keys without versions count too: visiting them takes time.
            *after = Some((key.clone(), last));
            // The key at which this call resumed is not counted again, or a limit of 1 would never
            // advance.
            left -= usize::from(resume_after == Revision::ZERO);
            resume_after = Revision::ZERO;
        }
        false
    }

    /// The versions of `key` that were written before revision `before` and are not compacted,
    /// newest first, with deletions.
    pub fn versions(
        &self,
        key: &[u8],
        before: Revision,
    ) -> impl Iterator<Item = &KeyVersion> + use<'_> {
        self.versions_since(key, self.oldest(), before)
    }

    /// As [`Self::versions`], with those that are compacted, but not purged yet.
    pub fn unpurged_versions(
        &self,
        key: &[u8],
        before: Revision,
    ) -> impl Iterator<Item = &KeyVersion> + use<'_> {
        self.versions_since(key, self.unpurged, before)
    }

    fn versions_since(
        &self,
        key: &[u8],
        oldest: Revision,
        before: Revision,
    ) -> impl Iterator<Item = &KeyVersion> + use<'_> {
        let chain = self.keys.get(key);
        let up_to = move |revision: Revision| chain?.at(revision);
        // The version that was current at the compaction is the oldest visible one. Older ones may
        // still be stored, but the result must not depend on how far the purge is.
        let first = up_to(oldest).map_or(Revision::ZERO, |first| first.revision());
        let newest = up_to(before.previous().min(self.horizon()));
        let versions =
            core::iter::successors(newest, move |version| up_to(version.revision().previous()));
        let versions = versions.take_while(move |version| version.revision() >= first);
        // A deletion before the compaction is not visible either.
        versions.filter(move |version| version.count() > 0 || version.revision() >= oldest)
    }

    /// Calls `out` for each version whose value is in the log, with the position of the value.
    ///
    /// Resumes after `after` and updates it. Stops after `max` versions, or when `out` returns
    /// false. Returns whether more may be left.
    pub fn logged_versions(
        &self,
        after: &mut Option<(Key, Revision)>,
        max: usize,
        out: &mut dyn FnMut(&Key, Revision, ValueAt) -> bool,
    ) -> bool {
        // Inline values count, too: the limit is on the time of a call, not on its results.
        self.visit_versions(after, max, &mut |key, version| {
            version.location().is_none_or(|at| out(key, version.revision(), at))
        })
    }

    /// As [`Self::logged_versions`], for all versions of keys that are not purged.
    pub fn visit_versions(
        &self,
        after: &mut Option<(Key, Revision)>,
        max: usize,
        out: &mut dyn FnMut(&Key, &KeyVersion) -> bool,
    ) -> bool {
        let (start, mut resume_after) = self.resume_walk(after.as_ref());
        let start = start.as_ref().map(|key| &key[..]);
        let mut left = max;
        for (key, chain) in self.keys.range((start, Bound::Unbounded)) {
            for version in chain.between(resume_after, self.revision) {
                left = left.saturating_sub(1);
                if !out(key, version) || left == 0 {
                    *after = Some((key.clone(), version.revision()));
                    return true;
                }
            }
            resume_after = Revision::ZERO;
        }
        false
    }

    /// Where a walk resumes. If its key was purged, it continues with all versions of the next one.
    fn resume_walk(&self, after: Option<&(Key, Revision)>) -> (Bound<Key>, Revision) {
        match after {
            None => (Bound::Unbounded, Revision::ZERO),
            Some((key, resume_after)) if self.keys.get(key).is_some() => {
                (Bound::Included(key.clone()), *resume_after)
            }
            Some((key, _)) => (Bound::Excluded(key.clone()), Revision::ZERO),
        }
    }

    /// Reads a range. Uses `values` only to sort by value.
    ///
    /// # Errors
    /// [`ReadError`]. A request is refused only for its revision.
    pub fn range<'a>(
        &'a self,
        request: &Range,
        values: &dyn Values,
    ) -> Result<RangeRows<'a>, ReadError> {
        let rows = self.range_within(request, values, usize::MAX, usize::MAX)?;
        Ok(rows.expect("no range reaches the limit"))
    }

    /// As [`Self::range`], but returns `None` if it must examine more than about `max_keys` keys,
    /// including deleted ones, or if sorting must read more than `max_bytes` of values.
    ///
    /// # Errors
    /// As [`Self::range`].
    pub fn range_within<'a>(
        &'a self,
        request: &Range,
        values: &dyn Values,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<RangeRows<'a>>, ReadError> {
        let revision = self.resolve_revision(request.revision)?;
        // A negative limit means none, like 0.
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let by_key = request.sort.target == SortTarget::Key && !request.sort.descending;
        // One row beyond the limit shows that there are more. Other orders need all rows.
        let needed = match limit {
            _ if request.count_only => 0,
            1.. if by_key => limit + 1,
            _ => usize::MAX,
        };
        let mut rows = Vec::new();
        let mut count = 0;
        let keys = self.visit_keys(&request.range, revision, true);
        for (visited, (key, version)) in keys.enumerate() {
            if visited == max_keys {
                return Ok(None);
            }
            // `count` is of the whole range.
            if rows.len() == needed {
                let rest = request.range.starting_at(key);
                let (counted, None) = self.count_keys(&rest, revision, max_keys - visited) else {
                    return Ok(None);
                };
                count += counted;
                break;
            }
            // The key did not exist at this revision.
            let Some(version) = version else { continue };
            count += 1;
            // Revision filters apply before the limit, but do not affect `count`.
            if request.admits(version) {
                rows.push(Row { key, version });
            }
        }
        // Lengths are in the index, so this check reads no value.
        let bytes = rows.iter().map(|row| row.version.value_len());
        if request.sort.target == SortTarget::Value && bytes.sum::<usize>() > max_bytes {
            return Ok(None);
        }
        sort(&mut rows, request, values)?;
        let more = limit > 0 && rows.len() > limit;
        if more {
            rows.truncate(limit);
        }
        Ok(Some(RangeRows { rows, more, count }))
    }
}

impl Range {
    /// Whether a version is within the revision bounds.
    #[inline]
    pub fn admits(&self, version: &KeyVersion) -> bool {
        within(version.revision(), self.min_mod, self.max_mod)
            && within(version.create(), self.min_create, self.max_create)
    }
}

/// Bounds are inclusive; 0 means none.
fn within(revision: Revision, min: i64, max: i64) -> bool {
    let revision = revision.to_wire();
    (min == 0 || revision >= min) && (max == 0 || revision <= max)
}

/// Announces the values of all rows, after one of them could not be read.
pub(crate) fn prefetch_rows(rows: &[Row<'_>], values: &dyn Values) {
    for row in rows {
        row.version.prefetch(values);
    }
}

fn sort(rows: &mut [Row<'_>], request: &Range, values: &dyn Values) -> Result<(), ValueError> {
    let descending = request.sort.descending;
    // Stable, so that ties stay in key order in both directions.
    let order = |ordering: Ordering| {
        if descending { ordering.reverse() } else { ordering }
    };
    match request.sort.target {
        // The rows are in key order already, and keys have no ties.
        SortTarget::Key if descending => rows.reverse(),
        SortTarget::Key => {}
        SortTarget::Version => {
            rows.sort_by(|a, b| order(a.version.count().cmp(&b.version.count())))
        }
        SortTarget::Create => {
            rows.sort_by(|a, b| order(a.version.create().cmp(&b.version.create())))
        }
        SortTarget::Mod => {
            rows.sort_by(|a, b| order(a.version.revision().cmp(&b.version.revision())))
        }
        SortTarget::Value => {
            // Read each value once, not once per comparison.
            let mut keyed = Vec::with_capacity(rows.len());
            for row in rows.iter() {
                let value = row.version.read(row.key, values);
                let value: Cow<'_, [u8]> = value.inspect_err(|_| prefetch_rows(rows, values))?;
                keyed.push((value, *row));
            }
            keyed.sort_by(|(a, _), (b, _)| order(a.cmp(b)));
            for (slot, (_, row)) in rows.iter_mut().zip(keyed) {
                *slot = row;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::NewVersion;
    use crate::{Action, ClusterTime, Expiry, LogPosition, UnixMs, V2Event, Value};

    /// `a` exists only at revision 2, `b` from revision 4 on, `c` from revision 5 on.
    fn store() -> Store {
        let mut store = Store::default();
        for (key, alive) in [("a", true), ("a", false), ("b", true), ("c", true)] {
            let mut writing = store.begin(UnixMs(0), ClusterTime(0), LogPosition::default());
            let key = Key::from(key.as_bytes());
            let at = ValueAt { segment: 1, offset: 0, len: 100, crc: 0 };
            let new = NewVersion {
                value: Value::Logged(at),
                expiry: Expiry::NONE,
                v2_event: V2Event::visible(Action::Set),
                resets_creation: false,
            };
            if alive {
                store.put_key(&mut writing, &key, new);
            } else {
                store.delete_key(&mut writing, &key, V2Event::visible(Action::Delete));
            }
            store.finish(&writing);
        }
        store
    }

    #[test]
    fn versions_are_read_back_to_the_compaction() {
        let mut store = store();
        let written = |store: &Store, key: &[u8], before| {
            let versions = store.versions(key, Revision::new(before));
            let versions = versions.map(|version| (version.revision().get(), version.count()));
            versions.collect::<Vec<_>>()
        };
        assert_eq!(written(&store, b"a", 9), [(3, 0), (2, 1)]);
        assert_eq!(written(&store, b"a", 3), [(2, 1)]);
        assert_eq!(written(&store, b"a", 2), []);
        assert_eq!(written(&store, b"b", 9), [(4, 1)]);
        assert_eq!(written(&store, b"d", 9), []);
        // The same before and after the versions are removed.
        for _ in 0..2 {
            store.compacted = 3;
            assert_eq!(written(&store, b"a", 9), [(3, 0)]);
            store.compacted = 5;
            assert_eq!(written(&store, b"a", 9), []);
            assert_eq!(written(&store, b"b", 9), [(4, 1)]);
            assert_eq!(written(&store, b"b", 5), [(4, 1)]);
            assert_eq!(written(&store, b"b", 4), []);
            store.compacted = 3;
            while store.purge(10) {}
        }
    }

    #[test]
    fn walk_resumes_at_the_next_key_if_its_key_was_purged() {
        let names = |keys: Vec<Key>| keys.iter().map(|key| key[0]).collect::<Vec<u8>>();
        let mut store = store();
        store.compacted = 5;
        let mut keys = Vec::new();
        let mut after = None;
        let revision = Revision::new(5);
        let mut step = |store: &Store| {
            store.retained_versions(&mut after, revision, revision, 1, &mut |key, _, _| {
                keys.push(key.clone());
            })
        };
        assert!(step(&store));
        while store.purge(10) {}
        assert!(store.live_version(b"b").is_some() && store.keys.get(b"a").is_none());
        while step(&store) {}
        assert_eq!(names(keys), b"bc");
    }

    #[test]
    fn walk_of_logged_values_skips_nothing_if_its_key_was_purged() {
        let mut store = store();
        let mut found = Vec::new();
        let mut after = Some((Key::from(&b"a"[..]), Revision::new(9)));
        store.compacted = 5;
        while store.purge(10) {}
        while store.logged_versions(&mut after, 1, &mut |key, _, _| {
            found.push(key[0]);
            true
        }) {}
        assert_eq!(found, b"bc");
    }
}
