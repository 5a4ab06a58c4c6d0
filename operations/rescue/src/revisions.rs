//! Chooses the first revision of a cluster that starts from old data.
//!
//! A client that has seen a revision misses changes silently if the new cluster uses that revision
//! again. The sources cannot show all such revisions: the old cluster may have had later writes,
//! and an earlier restore of the same source may have served and left no trace.
//!
//! So by default, the first revision comes from the clock, at [`REVISIONS_PER_MS`]. A cluster that
//! writes more slowly on average stays below the clock, and any later restore starts above it. If
//! the clock is not above the sources, the new cluster starts [`REVISION_BUMP`] above them instead.
//! The operator may also choose the exact jump.
//!
//! FENCING-1: by default, two restores of one source repeat no revision.

use quorate_backup::Timelines;
use quorate_planted::planted;
use quorate_store::UnixMs;

/// The minimum distance between the first revision of a new cluster and the highest one that its
/// sources show, if the clock is not used: more than a day of 100,000 writes per second.
pub const REVISION_BUMP: u64 = 10_000_000_000;
/// The time at which the clock's revision is 0: 2026-01-01T00:00:00Z.
const CLOCK_START_MS: u64 = 1_767_225_600_000;
/// The rate of the clock's revision. It has at most 14 digits until 2057. Lua clients, such as
/// APISIX, round longer numbers when they format them.
const REVISIONS_PER_MS: u64 = 100;
/// The highest revision that a client with signed 32-bit revisions can use.
const MAX_32_BITS: u64 = i32::MAX as u64;

/// A `--bump-revision` that is too small.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "--bump-revision={bump} would reuse revisions: clients may have seen revision {highest}. Pass \
     at least {min_bump}, and more if the old cluster may have had later writes"
)]
pub struct ReusedRevisions {
    bump: u64,
    highest: u64,
    min_bump: u64,
}

/// Neither the clock nor a backup location shows how far earlier clusters have come.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "revision {highest} is ahead of the revision that this machine's clock gives, and no backup \
     location shows all earlier restores, so clients may have seen higher revisions. Check the \
     clock. If it is right, pass --bump-revision={bump}, or more if you have restored this data \
     before"
)]
pub struct ClockIsBehind {
    pub(crate) highest: u64,
    /// The default jump.
    pub(crate) bump: u64,
}

/// The first revision of a cluster whose data is at `revision`. `highest` is the highest revision
/// that any source shows, and `bump` is the operator's `--bump-revision`.
pub(crate) fn first_revision(
    revision: u64,
    highest: u64,
    bump: Option<u64>,
    now: UnixMs,
) -> Result<u64, ReusedRevisions> {
    assert!(revision <= highest, "the data is one of the sources");
    if planted!(IgnoresChosenBump) && bump.is_some() {
        return first_revision(revision, highest, None, now);
    }
    let first = match bump {
        Some(bump) => revision.saturating_add(bump),
        None if is_below_clock(highest, now) => clock_revision(now),
        // Rounded up, so that a late upload that only some founders see changes nothing.
        None => (highest / REVISION_BUMP + 2).saturating_mul(REVISION_BUMP),
    };
    if first <= highest {
        let min_bump = (highest - revision).saturating_add(1);
        return Err(ReusedRevisions { bump: first - revision, highest, min_bump });
    }
    Ok(first)
}

/// Raises `highest` for a timeline that cannot be read. An earlier restore may have begun it at the
/// clock's revision. The margin admits a `--bump-revision` that a recent attempt has advised.
pub(crate) fn allow_for_unread(highest: u64, location: Option<&Timelines>, now: UnixMs) -> u64 {
    if location.is_some_and(Timelines::has_unread_timeline) {
        return highest.max(clock_revision(now).saturating_sub(REVISION_BUMP));
    }
    highest
}

/// Whether the clock gives the first revision after `highest`. A clock that shows less than one
/// jump is certainly wrong.
pub(crate) fn is_below_clock(highest: u64, now: UnixMs) -> bool {
    highest.max(2 * REVISION_BUMP) < clock_revision(now)
}

fn clock_revision(now: UnixMs) -> u64 {
    now.0.saturating_sub(CLOCK_START_MS).saturating_mul(REVISIONS_PER_MS)
}

/// A warning for the operator, if the jump from `revision` to `first` passes 2^31.
pub(crate) fn overflow_warning(revision: u64, first: u64) -> Option<String> {
    if revision > MAX_32_BITS || first <= MAX_32_BITS {
        return None;
    }
    Some(format!(
        "revision {first} is above 2^31, which breaks the few clients that keep revisions in 32 \
         bits. If you have one, pass a smaller --bump-revision, such as 1000000000"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-01T00:00:00Z
    const NOW: UnixMs = UnixMs(1_798_761_600_000);

    #[test]
    fn a_bump_is_obeyed_exactly_unless_it_reuses_a_revision() {
        assert_eq!(first_revision(5, 9, Some(5), NOW), Ok(10));
        assert_eq!(first_revision(5, 5, Some(1), NOW), Ok(6));
        let refusal = first_revision(5, 9, Some(4), NOW);
        assert_eq!(refusal, Err(ReusedRevisions { bump: 4, highest: 9, min_bump: 5 }));
        first_revision(5, u64::MAX, None, NOW).unwrap_err();
    }

    /// FENCING-1
    #[test]
    fn a_later_restore_starts_higher_even_from_the_data_of_a_restored_cluster() {
        let restore = |revision, seconds: u64| {
            first_revision(revision, revision, None, UnixMs(NOW.0 + seconds * 1_000)).unwrap()
        };
        let first = restore(5, 0);
        assert_eq!(first, 3_153_600_000_000);
        assert_eq!(restore(5, 1), first + 100_000);
        assert_eq!(restore(first + 7, 2), first + 200_000);
        assert_eq!(restore(first + 7, 3), first + 300_000);
    }

    #[test]
    fn a_clock_that_is_behind_the_sources_is_replaced_by_the_jump() {
        assert_eq!(first_revision(5, 9, None, UnixMs(0)), Ok(20_000_000_000));
        assert_eq!(first_revision(5, 9, None, UnixMs(CLOCK_START_MS + 1)), Ok(20_000_000_000));
        assert_eq!(first_revision(5, 3_153_600_000_000, None, NOW), Ok(3_170_000_000_000));
    }

    #[test]
    fn only_the_jump_that_passes_32_bits_has_a_warning() {
        assert!(overflow_warning(5, 1 << 31).is_some());
        assert!(overflow_warning(5, (1 << 31) - 1).is_none());
        assert!(overflow_warning(1 << 31, 1 << 40).is_none());
    }
}
