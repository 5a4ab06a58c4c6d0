//! What a member reports about its backup.

use std::time::Duration;

use quorate_member::BackupNotice;
use quorate_store::UnixMs;

use crate::gaps::Gap;
use crate::point::Point;
use crate::sizes::Sizes;

/// A round that takes longer is reported as a failure.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The time of the last upload is corrected if the wall clock has since jumped by more than this.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The part of a writer's state that its status needs. Other threads read a clone of it, so they
/// never wait for the writer.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// A full copy, and the last upload of the log that continues it.
    pub(crate) restorable: Option<(Point, Upload)>,
    /// When the round in progress began, or a follower's check.
    pub(crate) busy_since: Option<Duration>,
    /// Why the last round has failed; empty if it has succeeded.
    pub error: String,
    /// See [`WriterStatus::gap`].
    pub(crate) gap: Option<Gap>,
    pub(crate) confirmation: Confirmation,
    /// See [`WriterStatus::other_timeline`].
    pub(crate) other_timeline: Option<String>,
    /// See [`WriterStatus::invalid_object`].
    pub(crate) invalid_object: Option<String>,
    pub(crate) sizes: Sizes,
    /// What a leader passes on to the other members.
    pub notice: BackupNotice,
}

/// An upload of all entries that were applied when it began.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Upload {
    pub(crate) end: Point,
    /// `end.time` by the monotonic clock.
    pub(crate) began: Duration,
}

/// Whether a leader has found that its backup can be restored, and has searched it for gaps.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Confirmation {
    #[default]
    Follower,
    /// Not since this time.
    Pending(Duration),
    Confirmed,
}

/// The state of the backup when this member last wrote it (BACKUP-8). All numbers are 0 if it knows
/// of nothing that can be restored.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct WriterStatus {
    /// The newest full copy.
    pub copy: Point,
    /// All writes up to this revision and time can be restored.
    pub end: Point,
    /// Why uploads fail; empty if they succeed.
    pub error: String,
    /// The gap that the operator must acknowledge (BACKUP-20).
    pub gap: Option<Gap>,
    /// For how long this leader has lacked a full copy or its search for gaps. `None` once it has
    /// both; zero on a follower.
    pub unconfirmed_for: Option<Duration>,
    /// Describes another timeline in the location that a restore may take. Uploads continue.
    pub other_timeline: Option<String>,
    /// Describes an invalid object that the leader's last check has skipped (BACKUP-17).
    pub invalid_object: Option<String>,
    /// Estimates of the bytes that a restore of `end` writes, and of its duration.
    pub restore: (u64, Duration),
}

impl Progress {
    /// The last log index that can be restored; 0 if it knows of none.
    pub fn uploaded(&self) -> u64 {
        self.restorable.map_or(0, |(_, upload)| upload.end.index)
    }

    /// The status at a reading of the monotonic clock and the wall clock.
    pub fn status(&self, now: Duration, wall: UnixMs) -> WriterStatus {
        let (copy, upload) = self.restorable.unwrap_or_default();
        let mut end = upload.end;
        let mut error = self.error.clone();
        // BACKUP-6: the age stays correct if the wall clock was wrong at the last upload.
        let age_ms = now.saturating_sub(upload.began).as_millis() as u64;
        let time = wall.0.saturating_sub(age_ms);
        if self.restorable.is_some() && time.abs_diff(end.time.0) > CLOCK_TOLERANCE_MS {
            end.time = UnixMs(time);
        }
        let busy = now.saturating_sub(self.busy_since.unwrap_or(now));
        if error.is_empty() && busy > STALL_TIMEOUT {
            error = format!("the backup location has been slow or silent for {} s", busy.as_secs());
        }
        let restore = match self.restorable {
            Some(_) => self.sizes.estimate(end.index.saturating_sub(copy.index)),
            None => (0, Duration::ZERO),
        };
        WriterStatus {
            copy,
            end,
            error,
            gap: self.gap.clone(),
            unconfirmed_for: match self.confirmation {
                Confirmation::Follower => Some(Duration::ZERO),
                Confirmation::Pending(since) => Some(now.saturating_sub(since)),
                Confirmation::Confirmed => None,
            },
            other_timeline: self.other_timeline.clone(),
            invalid_object: self.invalid_object.clone(),
            restore,
        }
    }
}
