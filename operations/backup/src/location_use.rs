//! Tells a new backup location from one whose volume is not mounted.
//!
//! Both are an empty or missing directory. So each member records in its data directory that its
//! cluster uses the location: once it has seen the folder there, or has heard of an upload to it.
//!
//! BACKUP-19: a member never creates a directory for a backup that it knows to exist. In an object
//!     store, which cannot be unmounted, it begins anew and reports a gap.

use quorate_store::TimelineId;

use crate::host::{LocationUse, MemberView};
use crate::timelines::Timelines;

impl LocationUse {
    /// What a member should record about the location with this hash. `seen` is the timeline whose
    /// objects it has last found.
    pub(crate) fn of(member: &MemberView, location: u64, seen: Option<TimelineId>) -> Self {
        let timeline = member.ancestry.timeline.as_ref().map(|timeline| timeline.id);
        if seen.is_some() && seen == timeline {
            return Self::Used(seen);
        }
        let is_leaders = member.has_leaders_location(location);
        if member.location_use == Self::None && member.backed_up > 0 && is_leaders {
            return Self::Used(None);
        }
        member.location_use
    }

    /// Whether the location should have objects of this timeline.
    pub(crate) fn expects(self, timeline: TimelineId) -> bool {
        matches!(self, Self::Used(used) if used.is_none_or(|used| used == timeline))
    }

    /// Whether a directory that lacks the folder of `timeline` may get one (BACKUP-19).
    pub(crate) fn may_create(self, timeline: TimelineId, found: &Timelines) -> bool {
        match self {
            Self::None | Self::Other => true,
            // A branch begins beside the folder of its parent.
            Self::Used(used) => used != Some(timeline) && found.iter().next().is_some(),
        }
    }
}
