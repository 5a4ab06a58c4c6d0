//! A store with its values, and moments in its history.

use bytes::Bytes;
use quorate_backup::{Evidence, Point, UnknownTime, revision_at};
use quorate_proto::inspect::{self, Version};
use quorate_store::{
    Key, KeyRange, KeyVersion, Position, Revision, Store, UnixMs, ValueError, Values,
};

/// A store whose history is read.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// The store.
    pub store: &'a Store,
    /// Its long values.
    pub values: &'a dyn Values,
    /// The oldest revision that may be read: [`Store::oldest`], or while a backup is replayed,
    /// [`Store::oldest_unpurged`].
    pub oldest: Revision,
    /// While a backup is replayed: the full copy with which the replay has begun.
    pub copy: Option<Point>,
}

/// A point in history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Moment {
    /// The write with this revision.
    Revision(Revision),
    /// By the clocks of the members that received the writes.
    Time(UnixMs),
}

/// Where a search places the beginning or the end of its period. It has no order on purpose: a
/// source without any write cannot tell on which side of its state a time is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    /// After this revision. Imported revisions count as older than any time.
    After(Revision),
    /// The source has no write up to the time, and may lack earlier ones.
    Unknown,
}

impl Moment {
    /// Returns `None` if neither a revision nor a time is set.
    pub fn from_wire(moment: Option<inspect::Moment>) -> Option<Self> {
        let moment = moment?;
        let time = (moment.time > 0).then_some(Self::Time(UnixMs(moment.time)));
        let revision = Revision::from_wire(moment.revision);
        revision.map(Self::Revision).or(time)
    }
}

impl<'a> Source<'a> {
    /// The history that is not compacted.
    pub fn of(store: &'a Store, values: &'a dyn Values) -> Self {
        Self { store, values, oldest: store.oldest(), copy: None }
    }

    /// Returns the revision whose state a member's store had at a moment. `now` is its clock.
    ///
    /// # Errors
    /// [`UnknownTime`]. A compacted revision is [`UnknownTime::BeforeHistory`], too.
    pub fn resolve(&self, moment: Moment, now: UnixMs) -> Result<Revision, UnknownTime> {
        match moment {
            Moment::Revision(revision) if revision < self.oldest => Err(UnknownTime::BeforeHistory),
            Moment::Revision(revision) => Ok(revision),
            Moment::Time(time) => revision_at(self.store, time, Evidence::Member { now }),
        }
    }

    /// The time of the last write up to a revision; `None` if that is compacted or was imported.
    pub fn written_at(&self, revision: Revision) -> Option<UnixMs> {
        let change = self.store.changes(self.store.last_change_up_to(revision)?).next()?;
        (change.wall.0 > 0).then_some(change.wall)
    }

    /// The last revision up to a moment, for a search. It may be a compacted one.
    pub(crate) fn locate(&self, moment: Moment) -> Result<Revision, UnknownTime> {
        let evidence = Evidence::Search { oldest: self.oldest, copy: self.copy };
        match moment {
            Moment::Revision(revision) => Ok(revision),
            Moment::Time(time) => revision_at(self.store, time, evidence),
        }
    }

    /// The end of a period whose last write is at `until`.
    pub(crate) fn end_of(&self, until: Moment) -> Bound {
        let revision = self.locate(until).map_or_else(UnknownTime::closest_revision, Some);
        revision.map_or(Bound::Unknown, Bound::After)
    }

    /// The beginning of a period whose first write is at `since`.
    pub(crate) fn start_of(&self, since: Moment) -> Bound {
        match since {
            Moment::Revision(revision) => Bound::After(revision.max(Revision::FIRST).previous()),
            Moment::Time(time) => self.end_of(Moment::Time(UnixMs(time.0.saturating_sub(1)))),
        }
    }

    /// The last imported revision, if a period that begins at `since` may include imported ones.
    /// Otherwise zero.
    pub(crate) fn untimed_since(&self, since: Moment) -> Revision {
        match self.locate(since) {
            Err(UnknownTime::Imported(revision)) => revision,
            Ok(_) | Err(_) => Revision::ZERO,
        }
    }

    /// Whether the store is known to be past `until`, so that no later store has a write up to it.
    pub(crate) fn has_passed(&self, until: Moment) -> bool {
        if let Moment::Revision(revision) = until {
            return revision <= self.store.revision();
        }
        let first_later = match self.end_of(until) {
            Bound::After(revision) => revision.next(),
            Bound::Unknown => self.oldest,
        };
        self.store.changes(first_later).next().is_some()
    }

    /// Returns the current value of a key; `None` if it is missing or unreadable.
    pub fn current_value(&self, key: &str) -> Option<Bytes> {
        let range = KeyRange::from_parts(key.to_owned().into(), format!("{key}\0").into());
        let entry = self.store.visit(&range, self.store.revision()).next()?;
        self.read_all(&[entry]).ok()?.pop()?
    }

    /// Reads the values of versions, in order. If one is not in memory, all are loaded together.
    pub(crate) fn read_all(
        &self,
        versions: &[(&Key, Option<&KeyVersion>)],
    ) -> Result<Vec<Option<Bytes>>, ValueError> {
        self.read_each(versions, |key, found| Ok(found.read(key, self.values)?.into_owned().into()))
    }

    /// As [`Self::read_all`], with the other fields of each version.
    pub(crate) fn read_versions(
        &self,
        versions: &[(&Key, Option<&KeyVersion>)],
    ) -> Result<Vec<Option<Version>>, ValueError> {
        self.read_each(versions, |key, found| version(self.store, key, found, self.values))
    }

    fn read_each<T>(
        &self,
        versions: &[(&Key, Option<&KeyVersion>)],
        read: impl Fn(&Key, &KeyVersion) -> Result<T, ValueError>,
    ) -> Result<Vec<Option<T>>, ValueError> {
        let values = versions.iter().map(|(key, found)| found.map(|found| read(key, found)));
        let values: Result<_, _> = values.map(Option::transpose).collect();
        values.inspect_err(|_| {
            for version in versions.iter().filter_map(|(_, version)| *version) {
                if let Some(at) = version.location() {
                    self.values.prefetch(&at);
                }
            }
        })
    }
}

/// The time at which a version was written; 0 if that is compacted, or if it was imported.
pub fn time_of(store: &Store, version: &KeyVersion) -> UnixMs {
    let position = Position { revision: version.revision(), sub: version.sub() };
    let change = store.changes_from(position).next();
    change.filter(|change| change.position() == position).map_or(UnixMs(0), |change| change.wall)
}

/// Returns a version of `key` with its value and its time.
pub(crate) fn version(
    store: &Store,
    key: &Key,
    version: &KeyVersion,
    values: &dyn Values,
) -> Result<Version, ValueError> {
    let value = version.read(key, values)?.into_owned().into();
    Ok(Version {
        revision: version.revision().to_wire(),
        is_deletion: version.count() == 0,
        value,
        version: i64::try_from(version.count()).unwrap_or(i64::MAX),
        create_revision: version.create().to_wire(),
        lease: version.expiry().lease(),
        written_at: time_of(store, version).0,
    })
}
