//! Small objects that name the last upload, so that a reader notices a missing end (BACKUP-3).
//!
//! The record does the same, but must be overwritten for that. Each end marker has a new name: that
//! of the upload in the marker or record before it. A reader lists the markers after the record.
//! Then it asks for the successor of the last one by name, because a listing may be incomplete.
//!
//! Format: docs/formats/backup.md. `heartbeat` decides when a leader writes one.

use quorate_planted::planted;
use quorate_store::codec::{Read, Wire as _};

use crate::catalog::UploadEnd;
use crate::error::BackupError;
use crate::limits::{MAX_READ_OBJECTS, next_page};
use crate::object::{AsyncStore, ENDS, Request, name};
use crate::point::Point;

/// The most unlisted markers that a reader follows. A running cluster adds one each second.
const MAX_UNLISTED_MARKERS: usize = 16;

/// The name of an end marker, from the upload that precedes it. Ordered like the uploads.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct MarkerName {
    pub(crate) index: u64,
    time_ms: u64,
}

/// What the end markers of a folder add to its record.
#[derive(Default)]
pub(crate) struct EndMarkers {
    /// The newest upload that a marker names, if it is later than the record's.
    pub(crate) last_upload: Option<UploadEnd>,
    /// Describes an unreadable marker that may name an even later one.
    pub(crate) damage: Option<String>,
}

/// The result of reading an end marker.
enum MarkerObject {
    Valid(UploadEnd),
    Missing,
    /// Names the object, and says what is wrong with it.
    Damaged(String),
}

impl MarkerName {
    /// The name that follows a marker or a record with this last upload.
    pub(crate) fn after(upload: Option<UploadEnd>) -> Self {
        let Point { index, time, .. } = upload.unwrap_or_default().point;
        Self { index, time_ms: time.0 }
    }

    /// The name for the first upload of a leader. The previous leader may still use the name that
    /// follows its own last upload.
    pub(crate) fn first(upload: UploadEnd) -> Self {
        Self { index: upload.point.index - 1, time_ms: upload.point.time.0 }
    }

    /// The request that writes the marker.
    pub(crate) fn put(self, upload: UploadEnd) -> Request {
        assert!(self.index < upload.point.index, "a marker follows the upload in its name");
        let mut content = Vec::new();
        upload.encode(&mut content);
        Request::put(&self.object_name(), content)
    }

    fn object_name(self) -> String {
        name(ENDS, &[self.index, self.time_ms])
    }

    async fn get(self, folder: &mut impl AsyncStore) -> Result<MarkerObject, BackupError> {
        let name = self.object_name();
        let reason = match folder.execute(Request::Get(name.clone())).await {
            Ok(response) => {
                let Some(content) = response.object() else { return Ok(MarkerObject::Missing) };
                // A later version may add bytes.
                match UploadEnd::decode(&mut Read::new(content)) {
                    Ok(upload) if upload.point.index > self.index => {
                        return Ok(MarkerObject::Valid(upload));
                    }
                    Ok(_) | Err(_) => "it cannot be decoded".to_owned(),
                }
            }
            Err(BackupError::Corrupt(_, reason)) => reason,
            Err(BackupError::Key(reason)) => reason.to_owned(),
            // Anybody can write such an object, so it must not stop a leader.
            Err(BackupError::Older(_) | BackupError::Newer(_)) => {
                "it has a format that this version of Quorate does not read".to_owned()
            }
            Err(error) => return Err(error),
        };
        Ok(MarkerObject::Damaged(format!("object {name} cannot be read: {reason}")))
    }
}

impl EndMarkers {
    /// Reads the last marker in the `folder` of a timeline. `recorded` is the last upload in its
    /// record, and `copy_index` the log index of its newest full copy, or 0.
    ///
    /// Call this before listing the log, which then has all that the markers name.
    pub(crate) async fn read(
        folder: &mut impl AsyncStore,
        recorded: Option<UploadEnd>,
        copy_index: u64,
    ) -> Result<Self, BackupError> {
        // The record may be as old as the backup, if the store forbids overwrites.
        let recorded_index = MarkerName::after(recorded).index;
        let mut names = list_last(folder, recorded_index.max(copy_index)).await?;
        if names.is_empty() && recorded_index < copy_index {
            names = list_last(folder, recorded_index).await?;
        }
        let mut markers = Self::default();
        for name in names.into_iter().rev() {
            if markers.add(name.get(folder).await?) {
                break;
            }
        }
        if planted!(TrustsListingOfEndMarkers) {
            return Ok(markers);
        }
        for _ in 0..MAX_UNLISTED_MARKERS {
            let successor = MarkerName::after(markers.last_upload.or(recorded));
            if !markers.add(successor.get(folder).await?) {
                break;
            }
        }
        Ok(markers)
    }

    /// Returns whether the marker is valid.
    fn add(&mut self, object: MarkerObject) -> bool {
        match object {
            MarkerObject::Valid(upload) => {
                self.last_upload = Some(upload);
                true
            }
            MarkerObject::Missing => false,
            MarkerObject::Damaged(damage) => {
                self.damage.get_or_insert(damage);
                false
            }
        }
    }
}

/// The last few names from a log index on, in order.
async fn list_last(
    folder: &mut impl AsyncStore,
    from_index: u64,
) -> Result<Vec<MarkerName>, BackupError> {
    let mut names = Vec::new();
    let mut next_request = Some(Request::list_page(ENDS, from_index));
    while let Some(request) = next_request {
        let page = folder.execute(request).await?;
        next_request = next_page(ENDS, &page);
        let numbers = page.numbers(ENDS).into_iter();
        names.extend(numbers.map(|[index, time_ms]| MarkerName { index, time_ms }));
        names.drain(..names.len().saturating_sub(MAX_READ_OBJECTS));
    }
    Ok(names)
}
