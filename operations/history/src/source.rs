//! A store with its values, and moments in its history.

use bytes::Bytes;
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
}

/// A point in history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Moment {
    /// The write with this revision.
    Revision(Revision),
    /// By the clocks of the members that received the writes.
    Time(UnixMs),
}

/// Why a store cannot say which revision it had at a time.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum UnknownTime {
    /// The time is before its history.
    #[error("that time is compacted")]
    Compacted,
    /// The time is before the first write after this revision, and earlier writes have no time.
    #[error(
        "the state at that time is not known, because the revisions up to {0} were imported \
         without their times. Specify a revision instead: {0} for the last imported state, or an \
         earlier one from `quoratectl history KEY`"
    )]
    Imported(Revision),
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
        Self { store, values, oldest: store.oldest() }
    }

    /// Returns the revision whose state the store had at a moment, which may be a compacted one.
    ///
    /// # Errors
    /// [`UnknownTime`].
    pub fn resolve(&self, moment: Moment) -> Result<Revision, UnknownTime> {
        let revision = self.revision_at(moment).ok_or(UnknownTime::Compacted)?;
        let last_change = self.store.last_change_up_to(revision);
        match (moment, last_change) {
            (Moment::Time(_), Some(last)) if self.written_at(last).is_none() => {
                Err(UnknownTime::Imported(revision))
            }
            _ => Ok(revision),
        }
    }

    /// The time of the last write up to a revision; `None` if that is compacted or was imported.
    pub fn written_at(&self, revision: Revision) -> Option<UnixMs> {
        let change = self.store.changes(self.store.last_change_up_to(revision)?).next()?;
        (change.wall.0 > 0).then_some(change.wall)
    }

    /// Returns the last revision up to a moment; `None` if that is a time before `oldest`. Imported
    /// revisions count as older than any time.
    pub fn revision_at(&self, moment: Moment) -> Option<Revision> {
        let time = match moment {
            Moment::Revision(revision) => return Some(revision),
            Moment::Time(time) => time,
        };
        let oldest = self.oldest.max(Revision::FIRST);
        // Not every revision has a change: a restore skips some.
        let is_later = |revision| {
            let next = self.store.changes(Revision::new(revision)).next();
            next.is_none_or(|change| change.wall > time)
        };
        let mut low = oldest.get();
        let mut high = self.store.revision().get() + 1;
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if is_later(middle) { (low, middle) } else { (middle + 1, high) };
        }
        let revision = Revision::new(low - 1);
        (revision >= oldest || oldest == Revision::FIRST).then_some(revision.max(oldest))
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
