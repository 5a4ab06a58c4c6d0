//! Decides from the folders of a location where a cluster may write, and which timeline a restore
//! takes.
//!
//! A timeline is *closed* once another one has replaced it, and clients have not written to it
//! since. All others that have data are *open*. Usually only one is, the *latest*. After a branch,
//! or if a replaced cluster is still in use, there are several, and only the operator can choose.
//! No clock decides (BACKUP-6).
//!
//! FOLDER-1: a cluster begins no folder beside the data of only unrelated timelines, unless the
//!     operator has allowed that.
//! FOLDER-2: without a choice, a restore takes only a timeline that replaces all others, none of
//!     which has had a client's write since. It fails if that timeline cannot be restored. A
//!     folder whose objects are damaged or incomplete counts as a timeline that nothing replaces,
//!     unless another one names it. So does one that the store refuses to read. After any other
//!     failure to read a folder, that is open even if it is named, because a retry may show writes.
//! FOLDER-3: a cluster keeps its folder, whichever objects are deleted.

use std::collections::BTreeSet;

use quorate_planted::planted;
use quorate_store::{
    Ancestry, Comparison, Predecessors, Relation, Replaced, Revision, Timeline, TimelineId,
};

use crate::catalog::{Catalog, UploadEnd};
use crate::end_marker::EndMarkers;
use crate::error::BackupError;
use crate::object::PARTS;
use crate::point::Point;
use crate::record::Record;
use crate::restore::check_end;
use crate::target::RecoveryTarget;

/// What a location has of one timeline.
#[derive(Clone, Debug, Default)]
pub struct Folder {
    /// Its timeline. Without a record, only the id is known.
    pub timeline: Timeline,
    /// Its newest full copy, and a summary of the log from there on ([`Catalog::summarize`]). These
    /// are only names, which anybody may have written.
    pub(crate) tail: Catalog,
    /// `None` if the object is missing or unreadable.
    pub(crate) record: Option<Record>,
    /// Why the record or the last end marker is unreadable, with its name.
    pub(crate) record_damage: Option<String>,
    /// It has parts of a full copy, but no valid record, no finished copy and no log.
    pub(crate) has_only_parts: bool,
    /// An end marker names a later upload than the record.
    pub(crate) has_end_marker: bool,
    /// The newest upload that the record, an end marker or a valid log chunk shows.
    pub(crate) last_upload: Option<UploadEnd>,
    /// The newest state that any valid object shows; zeros if there is none.
    pub(crate) verified: Point,
    /// Why the key cannot read its objects.
    pub(crate) key_error: Option<&'static str>,
    /// Why the scan could not finish this folder. `tail` is empty then.
    pub(crate) read_failure: Option<ReadFailure>,
}

/// An error that has kept a scan from a part of the location.
#[derive(Clone, Debug)]
pub(crate) struct ReadFailure {
    reason: String,
    /// Whether the next scan may succeed without an operator.
    is_transient: bool,
}

/// All folders of a location, by their first revisions.
#[derive(Clone, Debug, Default)]
pub struct Timelines {
    folders: Vec<Folder>,
    /// Describes the first invalid object that the scan has skipped.
    invalid_object: Option<String>,
    /// The number of folders in the listing, including those that the scan has omitted.
    pub(crate) listed_folders: usize,
    /// Why the scan has read only the folder of one timeline.
    listing_failure: Option<ReadFailure>,
}

impl ReadFailure {
    pub(crate) fn of(error: &BackupError) -> Self {
        let is_lasting = matches!(error, BackupError::Refused(_) | BackupError::TooManyFolders(_));
        Self { reason: error.to_string(), is_transient: !is_lasting }
    }
}

impl Folder {
    /// The id of its timeline.
    pub fn id(&self) -> TimelineId {
        self.timeline.id
    }

    /// The highest log index in the name of an object; 0 if there is none.
    pub fn last_index(&self) -> u64 {
        self.tail.last_index()
    }

    /// The last state that the listed objects can restore; `None` without a full copy.
    pub fn end(&self) -> Option<Point> {
        self.tail.periods().pop().map(|(_, end)| end)
    }

    /// The newest state that its cluster is known to have uploaded; zeros if there is none.
    pub fn last_upload(&self) -> Point {
        self.verified
    }

    /// Checks that [`Self::end`] reaches the last upload.
    ///
    /// # Errors
    /// [`BackupError::EndsEarly`].
    pub fn check_end(&self) -> Result<(), BackupError> {
        check_end(self.end().unwrap_or_default(), self.last_upload.map(|upload| upload.point))
    }

    /// Checks that no damaged record hides where it ends.
    ///
    /// # Errors
    /// [`BackupError::UnknownEnd`]; [`BackupError::Key`] if the key reads none of its objects.
    pub fn check_record(&self) -> Result<(), BackupError> {
        let Some(damage) = self.record_damage.clone() else { return Ok(()) };
        if let Some(reason) = self.key_error
            && self.verified.index == 0
        {
            return Err(BackupError::Key(reason));
        }
        Err(BackupError::UnknownEnd { listed: self.end().unwrap_or_default(), damage })
    }

    /// Why it is unknown where its timeline begins and ends. `None` if its record is intact, or if
    /// only the key is another one, or if it has other objects in place of a deleted record.
    pub fn damage(&self) -> Option<String> {
        if let Some(reason) = self.read_error() {
            return Some(format!("its folder cannot be read: {reason}"));
        }
        if self.key_error.is_some() && self.verified.index == 0 && self.last_index() > 0 {
            return None;
        }
        if self.record_damage.is_none() && self.has_only_parts {
            return Some(format!("{} has only objects in {PARTS}/", self.id()));
        }
        self.record_damage.clone()
    }

    /// The error of the store, if the scan could not read this folder.
    pub fn read_error(&self) -> Option<&str> {
        self.read_failure.as_ref().map(|failure| failure.reason.as_str())
    }

    fn has_transient_failure(&self) -> bool {
        self.read_failure.as_ref().is_some_and(|failure| failure.is_transient)
    }

    /// The id of its cluster, if that is known.
    pub fn cluster_id(&self) -> Option<u64> {
        self.record.as_ref().map(|record| record.cluster_id)
    }

    /// Whether a leader has written to it. Otherwise, a restore has only announced it.
    pub fn is_used(&self) -> bool {
        self.last_index() > 0 || self.record.as_ref().is_none_or(Record::is_from_leader)
    }

    /// Whether it has neither a record nor a listed object, like a directory that was just created.
    pub(crate) fn is_empty(&self) -> bool {
        self.record.is_none() && self.record_damage.is_none() && self.last_index() == 0
    }

    /// The number of clients' writes that it is known to have had, with those of its ancestors.
    pub fn client_writes(&self) -> u64 {
        let uploaded = self.last_upload.map_or(0, |upload| upload.client_writes);
        uploaded.max(self.timeline.inherited_writes)
    }

    /// Whether clients are known to have written to it since it began.
    pub fn has_own_writes(&self) -> bool {
        self.client_writes() > self.timeline.inherited_writes
    }

    /// How the commands up to its last upload relate to those of a state.
    pub fn compare(&self, state: &Ancestry) -> Comparison {
        self.last_upload.map_or(Comparison::Unknown, |upload| upload.compare(state))
    }

    /// Whether `successor` replaces it, and no client has written to it since.
    pub fn is_closed_by(&self, successor: &Timeline) -> bool {
        let Relation::Replaces(client_writes) = successor.relation(&self.timeline) else {
            return false;
        };
        if planted!(IgnoresWritesOfReplacedTimeline) {
            return true;
        }
        self.client_writes() <= client_writes && !self.has_transient_failure()
    }

    /// Whether it may have a client's write. Objects that show no count may have any.
    pub fn has_data(&self) -> bool {
        let has_objects = self.last_index() > 0 || self.record_damage.is_some();
        let is_unknown = self.last_upload.is_none() && has_objects || self.read_failure.is_some();
        self.client_writes() > 0 || self.verified.revision > Revision::FIRST.get() || is_unknown
    }

    /// Its id and its last upload, for a message.
    pub fn describe(&self) -> String {
        let damage = self.damage().map_or(String::new(), |damage| format!(" ({damage})"));
        if self.verified.index == 0 {
            return format!("{}, without a readable upload{damage}", self.id());
        }
        format!("{}, up to {}{damage}", self.id(), self.verified)
    }

    /// Whether a cluster has provably written to it. Anybody can write mere names.
    fn shows_cluster(&self) -> bool {
        let has_objects =
            self.record.is_some() || self.verified.index > 0 || self.key_error.is_some();
        has_objects && self.read_failure.is_none()
    }

    pub(crate) fn add_end_markers(&mut self, markers: EndMarkers) {
        self.record_damage = self.record_damage.take().or(markers.damage);
        let Some(upload) = markers.last_upload else { return };
        self.has_end_marker = true;
        self.last_upload = Some(upload);
        self.verified = self.verified.max(upload.point);
    }

    fn highest_revision(&self) -> u64 {
        if planted!(ForgetsTimelineWithoutCopy) {
            return self.verified.revision;
        }
        // Its cluster may have served, and be lost, before it could upload anything.
        self.timeline.first_revision.max(self.verified.revision)
    }
}

impl Timelines {
    /// `listing` has the number of listed folders.
    pub(crate) fn new(
        mut folders: Vec<Folder>,
        invalid_object: Option<String>,
        listing: Result<usize, ReadFailure>,
    ) -> Self {
        folders.sort_by_key(|folder| (folder.timeline.first_revision, folder.id()));
        let listed_folders = *listing.as_ref().unwrap_or(&0);
        Self { folders, invalid_object, listed_folders, listing_failure: listing.err() }
    }

    /// All of them, also those without data.
    pub fn iter(&self) -> impl Iterator<Item = &Folder> + Clone {
        self.folders.iter()
    }

    /// The one with this id.
    pub fn get(&self, id: TimelineId) -> Option<&Folder> {
        self.iter().find(|folder| folder.id() == id)
    }

    /// Those that a restore of the latest writes may mean, even if they cannot be restored.
    pub fn open(&self) -> Vec<&Folder> {
        self.open_at(RecoveryTarget::Latest)
    }

    fn open_at(&self, at: RecoveryTarget) -> Vec<&Folder> {
        // Parts alone may be the first upload of a blank cluster, so they keep no new cluster from
        // forming. But they may also be all that has arrived of the newest timeline.
        let mut folders: Vec<_> = self.iter().collect();
        folders.retain(|folder| folder.has_data() || folder.has_only_parts);
        folders.retain(|folder| !self.can_skip(folder, at));
        let mut open = folders.clone();
        open.retain(|folder| {
            !is_closed(folder, &folders) && !self.is_idle_branch(folder, &folders)
        });
        open
    }

    /// Whether a timeline that cannot be restored has nothing that the restore needs.
    fn can_skip(&self, folder: &Folder, at: RecoveryTarget) -> bool {
        if folder.end().is_some() || folder.read_failure.is_some() {
            return false;
        }
        if planted!(SkipsUnusableTimeline) {
            return true;
        }
        if folder.record.is_none() || folder.has_own_writes() {
            return false;
        }
        // It has no point in time of its own. Other members of its cluster restore the same source.
        if at != RecoveryTarget::Latest {
            return true;
        }
        // It has begun with all writes of its parent, so the operator has given up none.
        let Timeline { ancestors, replaced, inherited_writes, .. } = &folder.timeline;
        let parent = ancestors.first().map(|parent| parent.id);
        let parent = replaced.iter().find(|replaced| Some(replaced.id) == parent);
        parent.is_some_and(|parent| {
            parent.client_writes.max(1) == *inherited_writes && self.get(parent.id).is_some()
        })
    }

    /// Whether a folder is from a copy that has only booted, and makes no difference to a restore.
    fn is_idle_branch(&self, folder: &Folder, folders: &[&Folder]) -> bool {
        let timeline = &folder.timeline;
        let Some(parent) = timeline.ancestors.first().and_then(|parent| self.get(parent.id)) else {
            return false;
        };
        if timeline.relation(&parent.timeline) != Relation::Branch || folder.has_own_writes() {
            return false;
        }
        if folder.read_failure.is_some() {
            return false;
        }
        // If the parent has later writes, this side may be the original, and those a clone's.
        let has_same_writes = parent.client_writes() == timeline.inherited_writes;
        is_closed(parent, folders) || has_same_writes && parent.end().is_some()
    }

    /// The timeline that a restore takes by default (FOLDER-2); `None` if the location has neither
    /// data nor a full copy.
    ///
    /// # Errors
    /// [`BackupError::NoLatestTimeline`], [`BackupError::Unrestorable`], [`BackupError::Key`],
    /// [`BackupError::Unreadable`].
    pub fn latest(&self, at: RecoveryTarget) -> Result<Option<&Folder>, BackupError> {
        let open = self.open_at(at);
        if let Some((id, reason)) = first_unreadable(open.iter().copied()) {
            return Err(BackupError::Unreadable(id, reason));
        }
        match open[..] {
            [] => Ok(self.iter().filter(|folder| folder.end().is_some()).last()),
            [only] if only.end().is_some() => Ok(Some(only)),
            [only] => {
                self.check_key()?;
                let others = self.iter().filter(|folder| folder.end().is_some());
                Err(BackupError::Unrestorable(only.id(), others.last().map(Folder::id)))
            }
            _ => {
                self.check_key()?;
                Err(BackupError::NoLatestTimeline(open.into_iter().map(Folder::describe).collect()))
            }
        }
    }

    /// The highest revision that any of them is known to have reached; 0 if there is none.
    pub fn highest_revision(&self) -> u64 {
        self.iter().map(Folder::highest_revision).max().unwrap_or(0)
    }

    /// An open one whose objects show none of its revisions, which may exceed
    /// [`Self::highest_revision`].
    pub(crate) fn with_unknown_revisions(&self) -> Option<&Folder> {
        self.open().into_iter().find(|folder| folder.record.is_none() && folder.verified.index == 0)
    }

    /// Whether no open timeline can have exceeded [`Self::highest_revision`] in an upload.
    pub fn shows_all_revisions(&self) -> bool {
        self.with_unknown_revisions().is_none() && !self.has_unread_timeline()
    }

    /// Whether the store has kept the scan from a timeline that may be open. Any revision may have
    /// been used there.
    pub fn has_unread_timeline(&self) -> bool {
        self.listing_failure.is_some() || first_unreadable(self.open()).is_some()
    }

    /// Whether the location may have the folder of this timeline.
    pub(crate) fn may_have(&self, id: TimelineId) -> bool {
        self.listing_failure.is_some() || self.get(id).is_some()
    }

    /// The error of a request that may succeed in a second scan.
    pub fn transient_failure(&self) -> Option<&str> {
        let mut failures =
            self.iter().flat_map(|one| &one.read_failure).chain(&self.listing_failure);
        Some(&failures.find(|failure| failure.is_transient)?.reason)
    }

    /// Describes what a leader reports of the things that the scan has skipped (BACKUP-17).
    pub(crate) fn describe_invalid(&self) -> Option<String> {
        if let Some(failure) = self.listing_failure.as_ref().filter(|one| !one.is_transient) {
            return Some(failure.reason.clone());
        }
        let refused = self.open().into_iter().filter(|folder| !folder.has_transient_failure());
        let Some((id, reason)) = first_unreadable(refused) else {
            return self.invalid_object.clone();
        };
        Some(format!("a restore needs --timeline, because folder {id} cannot be read: {reason}"))
    }

    /// Whether any of them may have clients' writes.
    ///
    /// # Errors
    /// [`BackupError::UnknownOwner`] if only unreadable ones may.
    pub fn has_writes(&self) -> Result<bool, BackupError> {
        if self.iter().any(|folder| folder.read_failure.is_none() && folder.has_data()) {
            return Ok(true);
        }
        self.check_readable().map(|()| false)
    }

    /// What a new timeline needs that replaces all of them. Ignores an announcement of `id` itself.
    pub fn predecessors(&self, id: Option<TimelineId>) -> Predecessors {
        let mut predecessors = Predecessors::default();
        for folder in self.iter().filter(|folder| Some(folder.id()) != id) {
            let replaced = Replaced { id: folder.id(), client_writes: self.known_writes(folder) };
            predecessors.replaced.push(replaced);
            predecessors.highest_revision =
                predecessors.highest_revision.max(folder.highest_revision());
        }
        predecessors.replaced.sort_unstable();
        predecessors
    }

    /// The clients' writes of a folder. If it is unreadable, its successors may have the number.
    fn known_writes(&self, folder: &Folder) -> u64 {
        if folder.read_failure.is_none() {
            return folder.client_writes();
        }
        let named = self.iter().flat_map(|successor| &successor.timeline.replaced);
        let named = named.filter(|replaced| replaced.id == folder.id());
        named.map(|replaced| replaced.client_writes).fold(folder.client_writes(), u64::max)
    }

    /// The folders that are related to one of these timelines, directly or through other folders.
    pub fn related<'a>(&'a self, mut pending: Vec<&'a Timeline>) -> BTreeSet<TimelineId> {
        let mut related = BTreeSet::new();
        while let Some(timeline) = pending.pop() {
            for folder in self.iter() {
                if !related.contains(&folder.id())
                    && timeline.relation(&folder.timeline) != Relation::Unrelated
                {
                    related.insert(folder.id());
                    pending.push(&folder.timeline);
                }
            }
        }
        related
    }

    /// Whether a cluster with one of these timelines would be refused here (FOLDER-1).
    pub fn is_foreign_to(&self, timelines: Vec<&Timeline>) -> bool {
        self.iter().any(Folder::has_data) && self.related(timelines).is_empty()
    }

    /// Checks that a cluster may use this location. `is_allowed`: it has written here before, or
    /// the operator has created it beside the other data.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`] (FOLDER-1), [`BackupError::UnknownOwner`],
    /// [`BackupError::Key`].
    pub(crate) fn check_access(
        &self,
        timeline: &Timeline,
        is_allowed: bool,
    ) -> Result<(), BackupError> {
        // The name of its folder is enough to recognize it (FOLDER-3).
        if let Some(folder) = self.get(timeline.id) {
            if planted!(NeedsRecordForIdentity) && folder.record.is_none() {
                return Err(BackupError::OtherCluster);
            }
            return folder.key_error.map(BackupError::Key).map_or(Ok(()), Err);
        }
        if planted!(SharesLocationWithStranger) {
            return Ok(());
        }
        if is_allowed || !self.is_foreign_to(vec![timeline]) {
            return Ok(());
        }
        self.check_key()?;
        self.check_readable()?;
        Err(BackupError::OtherCluster)
    }

    /// Says why a restore would not take a cluster's timeline.
    pub(crate) fn describe_rival(&self, timeline: &Timeline) -> Option<String> {
        let mut rivals = self.open();
        // Its own folder may have lost its record.
        rivals.retain(|other| other.id() != timeline.id && !other.is_closed_by(timeline));
        let other = rivals.into_iter().rfind(|other| other.shows_cluster())?;
        let relation = match timeline.relation(&other.timeline) {
            Relation::ReplacedBy => {
                "which a restore or a rescue has created to replace this cluster"
            }
            Relation::Replaces(_) => "to which clients have written since this cluster replaced it",
            Relation::Branch => {
                "which has diverged from this one: disks were rolled back, or a copy of this \
                 cluster has run"
            }
            Relation::Same | Relation::Sibling | Relation::Unrelated => {
                "which another cluster has written"
            }
        };
        let mut text = format!(
            "besides this cluster's timeline {}, the backup location has timeline {}, {relation}",
            timeline.id,
            other.describe()
        );
        // The side that has uploaded first keeps the folder, with the past of both.
        if let Some(ancestor) = timeline.ancestors.iter().find(|one| one.id == other.id()) {
            text += &format!(
                ". That folder also has this cluster's own restore points up to revision {}",
                ancestor.last_revision
            );
        }
        Some(text)
    }

    fn check_readable(&self) -> Result<(), BackupError> {
        let unreadable = first_unreadable(self.iter());
        unreadable.map_or(Ok(()), |(id, reason)| Err(BackupError::UnknownOwner(id, reason)))
    }

    fn check_key(&self) -> Result<(), BackupError> {
        let reason = self.iter().find_map(|folder| folder.key_error);
        reason.map_or(Ok(()), |reason| Err(BackupError::Key(reason)))
    }
}

/// Its id, and the error of the store.
fn first_unreadable<'a>(
    folders: impl IntoIterator<Item = &'a Folder>,
) -> Option<(TimelineId, String)> {
    folders.into_iter().find_map(|folder| Some((folder.id(), folder.read_error()?.to_owned())))
}

fn is_closed(folder: &Folder, successors: &[&Folder]) -> bool {
    successors.iter().any(|successor| folder.is_closed_by(&successor.timeline))
}
