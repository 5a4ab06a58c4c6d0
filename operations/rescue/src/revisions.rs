//! Chooses the first revision of a cluster that starts from old data.
//!
//! A client that has seen a revision misses changes silently if the new cluster uses that revision
//! again. By default, the new cluster starts far above all revisions that the sources show, because
//! the old one may have had later writes. The operator may choose the exact jump instead.

use quorate_backup::Folder;
use quorate_planted::planted;

/// The minimum distance between the first revision of a new cluster and the highest one that its
/// sources show: more than a day of 100,000 writes per second.
pub const REVISION_BUMP: u64 = 10_000_000_000;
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

/// The first revision of a cluster whose data is at `revision`. `highest` is the highest revision
/// that any source shows, and `bump` is the operator's `--bump-revision`.
pub(crate) fn first_revision(
    revision: u64,
    highest: u64,
    bump: Option<u64>,
) -> Result<u64, ReusedRevisions> {
    assert!(revision <= highest, "the data is one of the sources");
    if planted!(IgnoresChosenBump) && bump.is_some() {
        return first_revision(revision, highest, None);
    }
    // Rounded up, so that a late upload that only some founders see changes nothing.
    let default = (highest / REVISION_BUMP + 2).saturating_mul(REVISION_BUMP);
    let first = bump.map_or(default, |bump| revision.saturating_add(bump));
    if first <= highest {
        let min_bump = (highest - revision).saturating_add(1);
        return Err(ReusedRevisions { bump: first - revision, highest, min_bump });
    }
    Ok(first)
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

/// A warning for a new cluster that starts at `first`, beside a folder that shows no revision.
pub(crate) fn unknown_revisions(folder: &Folder, first: u64) -> String {
    format!(
        "timeline {} in the backup shows no revision, so its clients may have seen revision \
         {first} or higher. If it has ever served, pass a larger --bump-revision, such as {}",
        folder.id(),
        first.saturating_add(2 * REVISION_BUMP)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bump_is_obeyed_exactly_unless_it_reuses_a_revision() {
        assert_eq!(first_revision(5, 9, None), Ok(20_000_000_000));
        assert_eq!(first_revision(5, 9, Some(5)), Ok(10));
        assert_eq!(first_revision(5, 5, Some(1)), Ok(6));
        let refusal = first_revision(5, 9, Some(4));
        assert_eq!(refusal, Err(ReusedRevisions { bump: 4, highest: 9, min_bump: 5 }));
        first_revision(5, u64::MAX, None).unwrap_err();
    }

    #[test]
    fn only_the_jump_that_passes_32_bits_has_a_warning() {
        assert!(overflow_warning(5, 1 << 31).is_some());
        assert!(overflow_warning(5, (1 << 31) - 1).is_none());
        assert!(overflow_warning(1 << 31, 1 << 40).is_none());
    }
}
