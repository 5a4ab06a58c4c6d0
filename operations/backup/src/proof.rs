//! Turns a time into a proven state, or says why it cannot. No I/O.
//!
//! Every command, flag and call that takes a time ends in [`revision_at`]: a restore with the log
//! that it has replayed, and a reader of keys with the history of a store. Callers only collect the
//! [`Evidence`].
//!
//! TIME-1: a time resolves to the state that clients saw then, or to an [`UnknownTime`]. The
//!     closest state is only named in that error, so that the operator can ask for its revision.
//! TIME-2: a restore by time has the users, roles and leases of that time, too. A history has only
//!     keys, so it proves a time only for a reader of keys.

use std::fmt;
use std::time::Duration;

use quorate_store::{Revision, Store, UnixMs};

use crate::clocks::majority_cut;
use crate::point::Point;
use crate::target::rfc3339;

/// A time may be this far ahead of a clock, in milliseconds: another machine has computed `0s`.
const FUTURE_TOLERANCE_MS: u64 = 5_000;
/// A member compares the clocks of this many revisions on each side of a time. Its store is locked
/// meanwhile.
const NEIGHBOUR_REVISIONS: u64 = 64;

/// What is known about the past of a store.
#[derive(Clone, Copy, Debug)]
pub enum Evidence {
    /// It is the current store of a member.
    Member {
        /// The member's clock.
        now: UnixMs,
    },
    /// A search reads its history. The search lists the time of each write, so clocks that disagree
    /// are no error.
    Search {
        /// The oldest revision that may be read.
        oldest: Revision,
        /// The full copy from which the store was replayed, if any.
        copy: Option<Point>,
    },
    /// It is a full copy from after the time, and the log does not lead to the time.
    LaterCopy {
        /// What the caller reads.
        extent: Extent,
        /// A jump of a clock that the log shows around the time.
        jump: Option<Duration>,
    },
    /// The log of a backup was replayed into it, without any entry from after the time.
    Replay {
        /// Why the replay has ended.
        end: ReplayEnd,
        /// As in [`Self::LaterCopy`].
        jump: Option<Duration>,
    },
}

/// The parts of a state that must be those of the requested time (TIME-2).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Extent {
    /// The keys and their values.
    Keys,
    /// Also users, roles and leases.
    WholeState,
}

/// Why the replay of a log has ended. A point has the last time at which its state was current.
#[derive(Clone, Copy, Debug)]
pub enum ReplayEnd {
    /// The next entry is from after the time.
    LaterEntry,
    /// The next entries are missing.
    Gap(Point),
    /// The backup has no further entries.
    EndOfBackup(Point),
}

/// Why the state at a time is not known.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum UnknownTime {
    /// The time has not come yet.
    Future {
        /// The requested time.
        time: UnixMs,
        /// The clock that it was compared with.
        now: UnixMs,
    },
    /// The time is compacted, or before the first full copy.
    BeforeHistory,
    /// The log of the backup is missing after this point.
    Gap(Point),
    /// The backup ends with this point. The cluster may have been idle since, or its backup may
    /// have failed.
    AfterEnd(Point),
    /// The keys were those of this revision, but users and leases are not known (TIME-2).
    OnlyKeys(Revision),
    /// The cluster was at this revision, but its clients may have used etcd.
    Migration(Revision),
    /// The time is before the first write after this revision, and earlier writes have no time.
    Imported(Revision),
    /// The clocks around the time disagree.
    ClockJump {
        /// By how much.
        jump: Duration,
        /// The most likely revision.
        closest: Revision,
    },
}

/// Returns the revision whose state the clients of `store` saw at `time` (TIME-1).
///
/// # Errors
/// [`UnknownTime`].
pub fn revision_at(
    store: &Store,
    time: UnixMs,
    evidence: Evidence,
) -> Result<Revision, UnknownTime> {
    let (revision, jump) = match evidence {
        Evidence::Member { now } => {
            // This member's clock may be behind that of the last write.
            check_past(time, store.newest_wall().map_or(now, |wall| wall.max(now)))?;
            let revision = search_history(store, store.oldest(), time)?;
            (revision, jump_around(store, revision, time))
        }
        Evidence::Search { oldest, copy } => (search_replay(store, oldest, copy, time)?, None),
        Evidence::LaterCopy { jump, .. } => {
            let (revision, own_jump) = vote_in_history(store, time)?;
            (revision, jump.max(own_jump))
        }
        Evidence::Replay { end, jump } => {
            // A clock that was set back makes an earlier time look as if it were after the end.
            if jump.is_none() || !matches!(end, ReplayEnd::EndOfBackup(_)) {
                end.check(time)?;
            }
            (store.revision(), jump)
        }
    };

    // A migration begins with an empty store, and lasts as long as the store is a mirror. A replay
    // has stopped before it could see one begin.
    let may_migrate = store.last_mirror().is_some() || matches!(evidence, Evidence::Replay { .. });
    let is_mirror = store.mirror().is_some() && revision == store.revision();
    if is_mirror || (revision == Revision::FIRST && may_migrate) {
        return Err(UnknownTime::Migration(revision));
    }
    if let Some(jump) = jump {
        return Err(UnknownTime::ClockJump { jump, closest: revision });
    }
    if matches!(evidence, Evidence::LaterCopy { extent: Extent::WholeState, .. }) {
        return Err(UnknownTime::OnlyKeys(revision));
    }
    Ok(revision)
}

/// Refuses a time in the future. No backup proves such a time, so its readers call this first only
/// to fail early, and with the likely cause.
///
/// # Errors
/// [`UnknownTime::Future`].
pub fn check_past(time: UnixMs, now: UnixMs) -> Result<(), UnknownTime> {
    if time.0 > now.0.saturating_add(FUTURE_TOLERANCE_MS) {
        return Err(UnknownTime::Future { time, now });
    }
    Ok(())
}

impl ReplayEnd {
    /// Refuses a time that the log has not reached.
    ///
    /// # Errors
    /// [`UnknownTime::Gap`], [`UnknownTime::AfterEnd`].
    pub fn check(self, time: UnixMs) -> Result<(), UnknownTime> {
        match self {
            Self::Gap(last) if last.time < time => Err(UnknownTime::Gap(last)),
            Self::EndOfBackup(last) if last.time < time => Err(UnknownTime::AfterEnd(last)),
            Self::LaterEntry | Self::Gap(_) | Self::EndOfBackup(_) => Ok(()),
        }
    }
}

impl UnknownTime {
    /// The revision that the operator most likely wants instead, if there is one.
    pub fn closest_revision(self) -> Option<Revision> {
        match self {
            Self::Future { .. } | Self::BeforeHistory => None,
            Self::Gap(last) | Self::AfterEnd(last) => Some(Revision::new(last.revision)),
            Self::OnlyKeys(revision)
            | Self::Migration(revision)
            | Self::Imported(revision)
            | Self::ClockJump { closest: revision, .. } => Some(revision),
        }
    }

    /// What was observed, without advice on the revision.
    pub fn reason(self) -> String {
        match self {
            Self::Future { time, now } => format!(
                "{} is in the future (it is now {}): check the time zone",
                rfc3339(time),
                rfc3339(now)
            ),
            Self::BeforeHistory => "the history begins after that time".to_owned(),
            Self::Gap(last) => format!("that time is in a gap of the backup, after {last}"),
            Self::AfterEnd(last) => format!(
                "the backup ends before that time, with {last}, so it may lack writes in between"
            ),
            Self::OnlyKeys(revision) => format!(
                "the backup has the keys of that time, at revision {revision}, but only later \
                 users, roles and leases"
            ),
            Self::Migration(revision) => format!(
                "at that time, this cluster was empty or part of a migration, at revision \
                 {revision}, so its clients may have had other data"
            ),
            Self::Imported(revision) => format!(
                "the state at that time is not known, because the revisions up to {revision} were \
                 imported without their times"
            ),
            Self::ClockJump { jump, closest } => {
                let hours = jump.as_secs() / 3600;
                let minutes = jump.as_secs() / 60 % 60;
                let seconds = jump.as_secs() % 60;
                format!(
                    "around that time, a member's clock jumped by {hours}h {minutes}m {seconds}s, \
                     or the cluster was down for that long, so revision {closest} is only the \
                     closest match"
                )
            }
        }
    }
}

impl fmt::Display for UnknownTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.reason())?;
        let Some(revision) = self.closest_revision() else { return Ok(()) };
        write!(out, ". Specify a revision instead: {revision}, or one from `quoratectl changes`")
    }
}

impl std::error::Error for UnknownTime {}

/// The last revision up to a time, by a binary search of the history from `oldest` on.
fn search_history(store: &Store, oldest: Revision, time: UnixMs) -> Result<Revision, UnknownTime> {
    let oldest = oldest.max(Revision::FIRST);
    let mut low = oldest.get();
    let mut high = store.revision().get() + 1;
    while low < high {
        let middle = low.midpoint(high);
        // Not every revision has a change: a restore skips some.
        let next = store.changes(Revision::new(middle)).next();
        if next.is_none_or(|change| change.wall > time) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    let revision = Revision::new(low - 1).max(Revision::FIRST);
    if revision < oldest {
        return Err(UnknownTime::BeforeHistory);
    }
    let last_change = store.last_change_up_to(revision).and_then(|last| store.changes(last).next());
    if last_change.is_some_and(|change| change.wall.0 == 0) {
        return Err(UnknownTime::Imported(revision));
    }
    Ok(revision)
}

/// As [`search_history`]. The first state of a restored timeline has no write, so only its full
/// copy shows when it was current.
fn search_replay(
    store: &Store,
    oldest: Revision,
    copy: Option<Point>,
    time: UnixMs,
) -> Result<Revision, UnknownTime> {
    let result = search_history(store, oldest, time);
    if result == Err(UnknownTime::BeforeHistory)
        && let Some(copy) = copy
        && copy.time <= time
        && copy.revision >= oldest.get()
    {
        return Ok(Revision::new(copy.revision).min(store.revision()));
    }
    result
}

/// The last revision up to a time by the majority of all writes, and how far the others disagree.
fn vote_in_history(
    store: &Store,
    time: UnixMs,
) -> Result<(Revision, Option<Duration>), UnknownTime> {
    let changes = store.changes(store.oldest());
    let mut writes: Vec<_> = changes.map(|change| (change.revision, change.wall)).collect();
    writes.dedup_by_key(|(revision, _)| *revision);
    let cut = majority_cut(&writes.iter().map(|(_, wall)| *wall).collect::<Vec<_>>(), time);
    let &(revision, wall) = writes[..cut.position].last().ok_or(UnknownTime::BeforeHistory)?;
    if wall.0 == 0 {
        return Err(UnknownTime::Imported(revision));
    }
    Ok((revision, cut.jump))
}

/// How far the clocks of the writes around `revision` disagree about their side of `time`.
fn jump_around(store: &Store, revision: Revision, time: UnixMs) -> Option<Duration> {
    let first = revision.get().saturating_sub(NEIGHBOUR_REVISIONS).max(store.oldest().get());
    let last = revision.get().saturating_add(NEIGHBOUR_REVISIONS).min(store.revision().get());
    let changes = (first..=last).filter_map(|number| store.changes(Revision::new(number)).next());
    let walls: Vec<_> = changes.map(|change| change.wall).collect();
    majority_cut(&walls, time).jump
}
