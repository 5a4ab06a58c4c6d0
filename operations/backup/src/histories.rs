//! Decides from the records of a location which history a cluster writes, and which a restore
//! takes.
//!
//! A history is *closed* once another one has replaced it, has a full copy, and knows its last
//! upload. All others with a full copy are *open*. Usually only one is, the *latest*. After a trial
//! restore, or if a replaced cluster has kept running, there are several, and only the operator can
//! choose. No clock decides (BACKUP-6).
//!
//! FOLDER-1: a cluster begins no folder in a location that has only unrelated histories.
//! FOLDER-2: without a choice, a restore takes only a history that replaces all others, none of
//!     which has written since.
//! FOLDER-3: a cluster keeps its folder, whichever objects are deleted.

use std::collections::BTreeSet;

use quorate_planted::planted;
use quorate_store::{Origin, Predecessors, Replaced, Revision};

use crate::catalog::{Catalog, Point};
use crate::error::BackupError;
use crate::history::HistoryId;
use crate::owner::Owner;
use crate::record::Record;
use crate::repository::Repository;
use crate::target::RecoveryTarget;

/// One folder of a location.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Its id.
    pub id: HistoryId,
    /// Its newest full copy, and a summary of the log from there on ([`Catalog::summarize`]).
    pub(crate) tail: Catalog,
    /// `None` if the object is missing or unreadable.
    pub(crate) record: Option<Record>,
    /// Why the key cannot read its objects.
    pub(crate) key_error: Option<&'static str>,
}

/// All histories of a location, by their first revisions.
#[derive(Clone, Debug, Default)]
pub struct Histories {
    histories: Vec<History>,
    /// Describes the first invalid object that the scan has skipped.
    pub(crate) invalid_object: Option<String>,
}

impl History {
    /// The log index of its last upload; 0 if there is none.
    pub fn last_index(&self) -> u64 {
        self.tail.last_index()
    }

    /// The last state that can be restored; `None` without a full copy.
    pub fn end(&self) -> Option<Point> {
        self.tail.periods().pop().map(|(_, end)| end)
    }

    /// How it has begun, if its record can be read.
    pub fn origin(&self) -> Option<&Origin> {
        self.record.as_ref().map(|record| &record.origin)
    }

    /// The id of its cluster, if that is known.
    pub fn cluster_id(&self) -> Option<u64> {
        self.record.as_ref().map(|record| record.cluster_id)
    }

    /// Whether a leader has written to it. Otherwise, a restore has only announced it.
    pub fn is_used(&self) -> bool {
        self.last_index() > 0 || self.record.as_ref().is_none_or(Record::is_from_leader)
    }

    /// Whether the history with this origin replaces it, and it has not written since.
    pub fn is_closed_by(&self, origin: &Origin) -> bool {
        let last_index = origin.replaces(self.id.0);
        if planted!(IgnoresWritesOfReplacedHistory) {
            return last_index.is_some();
        }
        last_index >= Some(self.last_index())
    }

    fn highest_revision(&self) -> u64 {
        // Its cluster may have served, and be lost, before it could upload anything.
        let mut first = self.origin().map_or(0, |origin| origin.first_revision);
        if planted!(ForgetsHistoryWithoutCopy) {
            first = 0;
        }
        let copied = self.tail.copies.iter().map(|copy| copy.point.revision);
        let logged = self.tail.log.iter().map(|chunk| chunk.end.revision);
        copied.chain(logged).fold(first, u64::max)
    }
}

impl Histories {
    pub(crate) fn new(mut histories: Vec<History>, invalid_object: Option<String>) -> Self {
        histories.sort_by_key(|one| (one.origin().map(|origin| origin.first_revision), one.id));
        Self { histories, invalid_object }
    }

    /// All of them, also those without data.
    pub fn iter(&self) -> impl Iterator<Item = &History> + Clone {
        self.histories.iter()
    }

    /// The one with this id.
    pub fn get(&self, id: HistoryId) -> Option<&History> {
        self.iter().find(|history| history.id == id)
    }

    /// Those that a restore may mean.
    pub fn open(&self) -> impl Iterator<Item = &History> {
        let restorable = self.iter().filter(|history| history.end().is_some());
        let origins = restorable.clone().filter_map(History::origin);
        restorable.filter(move |history| !origins.clone().any(|one| history.is_closed_by(one)))
    }

    /// The history that a restore takes by default (FOLDER-2); `None` if none has a full copy.
    ///
    /// # Errors
    /// [`BackupError::NoLatestHistory`], [`BackupError::Key`].
    pub fn latest(&self) -> Result<Option<&History>, BackupError> {
        let open: Vec<_> = self.open().collect();
        if open.len() <= 1 {
            return Ok(open.first().copied());
        }
        self.check_key()?;
        let describe = |history: &&History| {
            format!("{}, up to {}", history.id, history.end().unwrap_or_default())
        };
        Err(BackupError::NoLatestHistory(open.iter().map(describe).collect()))
    }

    /// The highest revision that any of them is known to have reached; 0 if there is none.
    pub fn highest_revision(&self) -> u64 {
        self.iter().map(History::highest_revision).max().unwrap_or(0)
    }

    /// Whether any of them is known to have had clients' writes.
    pub fn has_writes(&self) -> bool {
        self.highest_revision() > Revision::FIRST.get()
    }

    /// What a new history needs that replaces all of them. Ignores an announcement of `id` itself.
    pub fn predecessors(&self, id: Option<HistoryId>) -> Predecessors {
        let others = self.iter().filter(|history| Some(history.id) != id);
        let replace = |one: &History| Replaced { history: one.id.0, last_index: one.last_index() };
        let mut replaced: Vec<_> = others.clone().map(replace).collect();
        replaced.sort_unstable();
        let highest_revision = others.map(History::highest_revision).max().unwrap_or(0);
        Predecessors { highest_revision, replaced }
    }

    /// These ids, and those of all histories that are linked to one of them by replacements.
    pub fn related(&self, mut ids: BTreeSet<u64>) -> BTreeSet<u64> {
        loop {
            let count = ids.len();
            for origin in self.iter().filter_map(History::origin) {
                if origin.histories().any(|id| ids.contains(&id)) {
                    ids.extend(origin.histories());
                }
            }
            if ids.len() == count {
                return ids;
            }
        }
    }

    /// The history that a cluster has begun here, if any. The name of its folder is enough to
    /// recognize it (FOLDER-3).
    pub fn of(&self, owner: &Owner) -> Option<&History> {
        owner.ids().into_iter().find_map(|id| self.get(id))
    }

    /// Chooses the folder of a leader. `has_uploaded`: it has written to this location before.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`] (FOLDER-1), [`BackupError::Key`].
    pub(crate) fn place(
        &self,
        owner: &Owner,
        has_uploaded: bool,
    ) -> Result<HistoryId, BackupError> {
        if let Some(history) = self.of(owner) {
            if planted!(NeedsRecordForIdentity) && history.record.is_none() {
                return Err(BackupError::OtherCluster);
            }
            return history.key_error.map(BackupError::Key).map_or(Ok(history.id), Err);
        }
        let id = *owner.ids().first().ok_or(BackupError::NotLeader)?;
        let related = self.related(owner.origin.iter().flat_map(Origin::histories).collect());
        let mut is_welcome = self.iter().any(|history| related.contains(&history.id.0));
        if planted!(SharesLocationWithStranger) {
            is_welcome = true;
        }
        if is_welcome || self.histories.is_empty() || has_uploaded {
            return Ok(id);
        }
        self.check_key()?;
        Err(BackupError::OtherCluster)
    }

    /// Says why a restore would not take the history `id`, whose cluster has this origin.
    pub(crate) fn describe_rival(&self, id: HistoryId, origin: Option<&Origin>) -> Option<String> {
        // The history may have no full copy yet, or have lost its record.
        let is_closed = |other: &History| origin.is_some_and(|origin| other.is_closed_by(origin));
        let other = self.open().filter(|other| other.id != id && !is_closed(other)).last()?;
        let relation = if other.origin().is_some_and(|theirs| theirs.replaces(id.0).is_some()) {
            "which a restore or a rescue has created to replace this cluster"
        } else if origin.is_some_and(|origin| origin.replaces(other.id.0).is_some()) {
            "which has continued since this cluster replaced it"
        } else {
            "which another cluster has written"
        };
        Some(format!(
            "besides this cluster's history {id}, the backup location has history {}, {relation}. \
             It ends with {}",
            other.id,
            other.tail.end()
        ))
    }

    fn check_key(&self) -> Result<(), BackupError> {
        let reason = self.iter().find_map(|history| history.key_error);
        reason.map_or(Ok(()), |reason| Err(BackupError::Key(reason)))
    }
}

/// These methods are for the repository of a whole location.
impl Repository {
    /// The objects of the history that a cluster writes, even if there are none yet.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`], and those of the store.
    pub fn of_cluster(&self, owner: &Owner) -> Result<Self, BackupError> {
        Ok(self.history(self.histories_for(owner)?.place(owner, false)?))
    }

    /// Chooses a history that has a full copy, to restore `at`. The default is the latest one,
    /// except for a time before it began: then it is the one that this replaces, if there is only
    /// one.
    ///
    /// # Errors
    /// [`BackupError::NoCopy`], [`BackupError::NoHistory`], [`BackupError::NoLatestHistory`],
    /// [`BackupError::NoHistoryAt`], and those of the store.
    pub fn select(
        &self,
        histories: &Histories,
        choice: Option<HistoryId>,
        at: RecoveryTarget,
    ) -> Result<(HistoryId, Catalog), BackupError> {
        let chosen = match choice {
            Some(id) => histories.get(id).ok_or_else(|| BackupError::NoHistory(id.to_string()))?,
            None => histories.latest()?.ok_or(BackupError::NoCopy)?,
        };
        let catalog = self.history(chosen.id).catalog()?;
        let start = catalog.copies.first().ok_or(BackupError::NoCopy)?.point.time;
        let earlier = chosen.origin().map_or(&[][..], |origin| &origin.replaced);
        let time = match at {
            RecoveryTarget::Time(time) if choice.is_none() && time < start => time,
            _ => return Ok((chosen.id, catalog)),
        };
        // The history in its first copy may reach further back.
        if earlier.is_empty() {
            return Ok((chosen.id, catalog));
        }
        let is_earlier = |id: HistoryId| earlier.iter().any(|replaced| replaced.history == id.0);
        let restorable = histories.iter().filter(|one| one.end().is_some());
        let candidates: Vec<_> = restorable.filter(|one| is_earlier(one.id)).collect();
        // Of several, one may be a trial that the operator has given up.
        let [only] = candidates[..] else {
            return Err(BackupError::NoHistoryAt(at));
        };
        let catalog = self.history(only.id).catalog()?;
        let periods = catalog.periods();
        if periods.iter().all(|(first, last)| !(first.time..=last.time).contains(&time)) {
            return Err(BackupError::NoHistoryAt(at));
        }
        Ok((only.id, catalog))
    }
}
