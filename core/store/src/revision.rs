//! Revisions and times.

/// A revision of the whole key space.
///
/// Unit: transactions. A txn that writes three keys increases it by one; `sub` orders its writes. A
/// new store is at 1; 0 is before everything. Range: 0 to `i64::MAX`, because the API has an
/// `int64`.
///
/// Source: etcd API v3, `ResponseHeader.revision`; v2's `X-Etcd-Index` is the same number.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Revision(u64);

impl Revision {
    /// Before everything.
    pub const ZERO: Self = Self(0);
    /// The revision of a new store.
    pub const FIRST: Self = Self(1);
    /// The highest revision that a migration or a revision bump may set. Writes never exhaust the
    /// revisions after it.
    pub const MAX_ASSIGNED: Self = Self(1 << 62);
    /// The highest revision of a state that is loaded.
    /// Halfway from [`Self::MAX_ASSIGNED`] to the end.
    pub const MAX_LOADED: Self = Self(3 << 61);

    /// The revision with this number.
    #[inline]
    pub const fn new(number: u64) -> Self {
        assert!(number <= i64::MAX as u64, "a revision fits the wire's int64");
        Self(number)
    }

    /// Its number.
    #[inline]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Converts it to the `int64` of the API.
    pub const fn to_wire(self) -> i64 {
        self.0 as i64
    }

    /// Converts the revision in a request. Returns `None`, which means the latest, for 0 and, as in
    /// etcd, for negative numbers.
    pub fn from_wire(wire: i64) -> Option<Self> {
        u64::try_from(wire).ok().filter(|&number| number > 0).map(Self)
    }

    /// The oldest readable revision; `compacted` is -1 before the first compaction.
    #[inline]
    pub fn oldest_after(compacted: i64) -> Self {
        assert!(compacted >= -1, "{compacted} is no revision");
        Self(u64::try_from(compacted).unwrap_or(0))
    }

    /// The next revision.
    #[must_use]
    #[inline]
    pub const fn next(self) -> Self {
        Self::new(self.0 + 1)
    }

    /// The previous revision; zero stays zero.
    #[must_use]
    #[inline]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl core::fmt::Display for Revision {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster's clock for leases and v2 deadlines (one-store.md M7).
///
/// Unit: milliseconds since an arbitrary start. Set by the leader, never decreasing along the log,
/// unrelated to the wall clock.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ClusterTime(pub u64);

impl ClusterTime {
    /// Never reached. As the logged end of a lease, it pauses the lease until it is renewed.
    pub const NEVER: Self = Self(u64::MAX);
}

/// Wall-clock time, for display only.
///
/// Unit: milliseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct UnixMs(pub u64);
