//! Lists the timelines of a location, each with its record and its last upload.
//!
//! Every reader and writer of a location begins with a scan. Every member scans routinely, so a
//! scan needs little memory whatever the location contains: it lists in pages, and keeps only a
//! summary of each timeline.
//!
//! Anybody who can write to the location can write a name. So a scan takes revisions and counts
//! only from a record, or from an object that it has read.

use bytes::Bytes;
use quorate_store::{Timeline, TimelineId};

use crate::catalog::{Catalog, FullCopy, LogChunk};
use crate::end_marker::EndMarkers;
use crate::error::BackupError;
use crate::host::MemberView;
use crate::limits::{MAX_READ_OBJECTS, MAX_TIMELINES, PAGE_NAMES, ROUTINE_BYTES, next_page};
use crate::log::LogEntries;
use crate::object::{
    AsyncStore, FULL, LOG, PARTS, RECORD, Request, Response, StoreResult, if_readable,
};
use crate::prefix::{InFolder, add_prefix, prefix_of, strip_prefix, timeline_of};
use crate::record::RecordObject;
use crate::repository::{Repository, run_blocking};
use crate::timelines::{Folder, ReadFailure, Timelines};

/// The most folders that a leader reads beside its own, because its uploads wait meanwhile.
const MAX_ROUTINE_FOLDERS: usize = 32;

/// One pass over a location.
#[derive(Default)]
pub(crate) struct Scan {
    /// The timeline that matters most. Once the folders are listed, `None` if it has none, unless
    /// it is admitted.
    own_id: Option<TimelineId>,
    /// The cluster needs no other folder even before its own exists, as after a branch.
    is_admitted: bool,
    /// In a member's routine scan: the index up to which it has its own log. No log is then listed
    /// further back than needed to find its end.
    applied_index: Option<u64>,
    /// The most folders that are read beside the own one; `None` for all.
    max_other_folders: Option<usize>,
    /// The timelines that the own one replaces. Their folders are the first to be omitted.
    replaced: Vec<TimelineId>,
    /// Describes the first invalid object.
    invalid_object: Option<String>,
}

impl Scan {
    /// The scan of a running leader. It `is_admitted` if it already uses the location.
    pub(crate) fn of_leader(member: &MemberView, is_admitted: bool) -> Self {
        let timeline = member.ancestry.timeline.as_ref();
        let replaced = timeline.iter().flat_map(|timeline| &timeline.replaced);
        Self {
            own_id: timeline.map(|timeline| timeline.id),
            is_admitted,
            applied_index: Some(member.applied.index),
            max_other_folders: Some(MAX_ROUTINE_FOLDERS),
            replaced: replaced.map(|replaced| replaced.id).collect(),
            invalid_object: None,
        }
    }

    /// A follower needs only the folder of its cluster.
    pub(crate) fn of_follower(member: &MemberView) -> Self {
        Self { max_other_folders: Some(0), ..Self::of_leader(member, false) }
    }

    /// # Errors
    /// As [`Repository::timelines`].
    pub(crate) async fn run(
        mut self,
        store: &mut impl AsyncStore,
    ) -> Result<Timelines, BackupError> {
        let mut ids = match self.list_folders(store).await {
            Ok(ids) => ids,
            Err(error) => return self.read_own_folder(store, error).await,
        };
        let listed_folders = ids.len();
        self.choose_folders(&mut ids);
        let mut folders = Vec::new();
        for id in ids.into_iter().rev() {
            let is_own = self.own_id == Some(id);
            let is_beside_own = self.own_id.is_some() && !is_own;
            let mut folder = Folder { timeline: Timeline::new(id), ..Folder::default() };
            match self.read_folder(store, &mut folder).await {
                Ok(true) => folders.push(folder),
                Ok(false) => {}
                // Anybody can write such an object, even without the key (BACKUP-17).
                Err(BackupError::Older(name) | BackupError::Newer(name)) if is_beside_own => {
                    let reason = "it has a format that this version of Quorate does not read";
                    self.invalid_object.get_or_insert(format!("{name}: {reason}"));
                }
                Err(error) if !is_own && concerns_one_folder(&error) => {
                    folder.tail = Catalog::default();
                    folder.read_failure = Some(ReadFailure::of(&error));
                    folders.push(folder);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Timelines::new(folders, self.invalid_object, Ok(listed_folders)))
    }

    fn choose_folders(&mut self, ids: &mut Vec<TimelineId>) {
        self.own_id.take_if(|id| !self.is_admitted && !ids.contains(id));
        if let Some(own_id) = self.own_id
            && let Some(max_other_folders) = self.max_other_folders
        {
            ids.sort_by_key(|id| (*id != own_id, self.replaced.contains(id)));
            ids.truncate(1 + max_other_folders);
        }
    }

    async fn list_folders(
        &self,
        store: &mut impl AsyncStore,
    ) -> Result<Vec<TimelineId>, BackupError> {
        let names = match store.execute(Request::ListFolders(String::new())).await {
            // The member decides whether it is new, or not mounted (BACKUP-19).
            Err(BackupError::NoDirectory(_)) if self.applied_index.is_some() => Vec::new(),
            response => response?.names(),
        };
        let ids: Vec<_> = names.iter().filter_map(|name| timeline_of(name)).collect();
        if ids.len() > MAX_TIMELINES || names.len() >= PAGE_NAMES {
            return Err(BackupError::TooManyFolders(MAX_TIMELINES));
        }
        Ok(ids)
    }

    /// A timeline that has begun needs no other one, so it needs no listing of the location, which
    /// a single strange name can fail (BACKUP-17).
    async fn read_own_folder(
        mut self,
        store: &mut impl AsyncStore,
        listing_error: BackupError,
    ) -> Result<Timelines, BackupError> {
        let is_too_long = matches!(listing_error, BackupError::TooManyFolders(_));
        let Some(id) = self.own_id else { return Err(listing_error) };
        if !is_too_long && !listing_error.is_from_store() {
            return Err(listing_error);
        }
        let mut folder = Folder { timeline: Timeline::new(id), ..Folder::default() };
        self.read_folder(store, &mut folder).await?;
        if folder.is_empty() && !self.is_admitted {
            return Err(listing_error);
        }
        let failure = ReadFailure::of(&listing_error);
        Ok(Timelines::new(vec![folder], self.invalid_object, Err(failure)))
    }

    /// Returns false for the folder of an earlier build. Only a converting store shows that
    /// (BACKUP-15).
    async fn read_folder(
        &mut self,
        store: &mut impl AsyncStore,
        folder: &mut Folder,
    ) -> Result<bool, BackupError> {
        let id = folder.id();
        let copy_index = match self.read_record(store, folder).await {
            Ok(()) => self.find_newest_copy(store, folder).await,
            Err(error) => Err(error),
        };
        let may_be_older = self.own_id != Some(id) && folder.record.is_none();
        if may_be_older && matches!(copy_index, Err(BackupError::Older(_))) {
            return Ok(false);
        }
        let copy_index = copy_index?;
        // A member needs only the markers of its own folder, and its leader reads those itself.
        if self.applied_index.is_none() {
            let markers =
                EndMarkers::read(&mut InFolder(store, id), folder.last_upload, copy_index).await?;
            folder.add_end_markers(markers);
        }
        let chunks = self.list_log(store, folder, copy_index).await?;
        self.find_last_upload(store, folder, &chunks).await?;
        // A lagging copy of the location may have nothing else of a timeline. That only matters to
        // a restore or a rescue.
        if self.applied_index.is_none() && folder.record.is_none() && folder.last_index() == 0 {
            let parts = self.execute(store, id, Request::list_page(PARTS, 0)).await?;
            folder.has_only_parts = !parts.numbers::<3>(PARTS).is_empty();
        }
        Ok(true)
    }

    /// A record that cannot be read fails no scan: it may be another cluster's.
    async fn read_record(
        &mut self,
        store: &mut impl AsyncStore,
        folder: &mut Folder,
    ) -> Result<(), BackupError> {
        let id = folder.id();
        let response = self.execute(store, id, Request::Get(RECORD.into())).await;
        if let Err(BackupError::Key(reason)) = response {
            folder.key_error = Some(reason);
        }
        let name = prefix_of(id) + RECORD;
        let mut object = RecordObject::read(&name, response)?;
        if matches!(&object, RecordObject::Valid(record) if record.timeline.id != id) {
            object = RecordObject::undecodable(&name);
        }
        match object {
            RecordObject::Valid(record) => {
                folder.timeline = record.timeline.clone();
                folder.last_upload = record.last_upload;
                folder.verified = record.last_upload.unwrap_or_default().point;
                folder.record = Some(*record);
            }
            RecordObject::Missing => {}
            RecordObject::Damaged(damage) => {
                if folder.key_error.is_none() {
                    self.invalid_object.get_or_insert_with(|| damage.clone());
                }
                folder.record_damage = Some(damage);
            }
        }
        Ok(())
    }

    /// Returns its log index, or 0. That decides where the log is listed, so a copy beyond the
    /// record must be valid.
    async fn find_newest_copy(
        &mut self,
        store: &mut impl AsyncStore,
        folder: &mut Folder,
    ) -> Result<u64, BackupError> {
        let mut copies = Vec::new();
        let mut next_request = Some(Request::list_page(FULL, 0));
        while let Some(request) = next_request {
            let page = self.execute(store, folder.id(), request).await?;
            next_request = next_page(FULL, &page);
            copies.extend(FullCopy::listed(page));
            copies.drain(..copies.len().saturating_sub(MAX_READ_OBJECTS));
        }
        // If none is valid, a restore of this one says why.
        folder.tail.copies.extend(copies.last());
        for copy in copies.into_iter().rev() {
            if copy.point.index > folder.verified.index {
                if self.read_object(store, folder, Request::Get(copy.name())).await?.is_none() {
                    continue;
                }
                folder.verified = copy.point;
            }
            folder.tail.copies = vec![copy];
            return Ok(copy.point.index);
        }
        Ok(0)
    }

    /// Returns the last chunks whose names claim a later upload than the record.
    async fn list_log(
        &mut self,
        store: &mut impl AsyncStore,
        folder: &mut Folder,
        mut first: u64,
    ) -> Result<Vec<LogChunk>, BackupError> {
        if let Some(applied_index) = self.applied_index {
            first = first.max(folder.verified.index);
            // The leader lists its own log afterwards.
            if self.own_id == Some(folder.id()) {
                first = first.max(applied_index);
            }
        }
        let recorded_index = folder.last_upload.map_or(0, |upload| upload.point.index);
        let mut later_chunks = Vec::new();
        let mut next_request = Some(Request::list_page(LOG, first));
        while let Some(request) = next_request {
            let page = self.execute(store, folder.id(), request).await?;
            next_request = next_page(LOG, &page);
            let chunks = LogChunk::listed(page);
            later_chunks.extend(chunks.iter().filter(|chunk| chunk.end.index > recorded_index));
            later_chunks.drain(..later_chunks.len().saturating_sub(MAX_READ_OBJECTS));
            folder.tail.log.extend(chunks);
            folder.tail.summarize();
        }
        Ok(later_chunks)
    }

    async fn find_last_upload(
        &mut self,
        store: &mut impl AsyncStore,
        folder: &mut Folder,
        chunks: &[LogChunk],
    ) -> Result<(), BackupError> {
        for chunk in chunks.iter().rev() {
            let request = Request::GetAtMost(chunk.name(), ROUTINE_BYTES);
            let Some(content) = self.read_object(store, folder, request).await? else { continue };
            let Ok(entries) = LogEntries::decode(chunk, content) else { continue };
            folder.verified = folder.verified.max(chunk.end);
            if let Some(end) = entries.upload_end(chunk) {
                folder.last_upload = Some(end);
                break;
            }
        }
        Ok(())
    }

    /// The content of an object, if it is valid.
    async fn read_object(
        &mut self,
        store: &mut impl AsyncStore,
        folder: &mut Folder,
        request: Request,
    ) -> Result<Option<Bytes>, BackupError> {
        let response = self.execute(store, folder.id(), request).await;
        if let Err(BackupError::Key(reason)) = response
            && folder.record.is_none()
            && self.own_id != Some(folder.id())
        {
            folder.key_error = Some(reason);
        }
        // Only a restore of this timeline must fail (BACKUP-17).
        if let Err(BackupError::Unconvertible(_)) = response {
            return Ok(None);
        }
        Ok(if_readable(response)?.and_then(Response::object))
    }

    async fn execute(
        &mut self,
        store: &mut impl AsyncStore,
        id: TimelineId,
        request: Request,
    ) -> StoreResult {
        let response = store.execute(add_prefix(id, request)).await;
        if let Err(error @ BackupError::Corrupt(..)) = &response {
            self.report(error);
        }
        strip_prefix(id, response)
    }

    fn report(&mut self, error: &BackupError) {
        self.invalid_object.get_or_insert_with(|| error.to_string());
    }
}

impl Repository {
    /// Lists the timelines of this location, including those that cannot be read.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`],
    /// [`BackupError::TooManyFolders`].
    pub fn timelines(&self) -> Result<Timelines, BackupError> {
        self.timelines_for(None)
    }

    /// As [`Self::timelines`]. If the timeline `own_id` has a folder, that must be readable, and
    /// nothing outside it causes an error (BACKUP-17).
    ///
    /// # Errors
    /// As [`Self::timelines`].
    pub fn timelines_for(&self, own_id: Option<TimelineId>) -> Result<Timelines, BackupError> {
        run_blocking(Scan { own_id, ..Scan::default() }.run(&mut self.clone()))
    }
}

/// Whether the other folders may be readable despite this error.
fn concerns_one_folder(error: &BackupError) -> bool {
    error.is_from_store() || matches!(error, BackupError::NoFolder(_) | BackupError::NoMemory(..))
}
