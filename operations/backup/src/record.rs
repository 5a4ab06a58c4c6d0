//! The object that says how a timeline has begun, and how far its last leader has come.
//!
//! A restore or a rescue writes it before the cluster serves, so the next one starts above that
//! cluster even if it has uploaded nothing. The leader then overwrites it from its state, which
//! also repairs a deleted record. `heartbeat` decides when. A reader that looks for a running
//! cluster only notices that the content changes, so no clocks need to agree (BACKUP-6).

use std::time::Duration;

use bytes::Bytes;
use quorate_store::codec::{DecodeError, Read, Wire};
use quorate_store::{Timeline, wire};

use crate::catalog::{FullCopy, UploadEnd};
use crate::error::BackupError;
use crate::limits::MAX_TIMELINES;
use crate::object::{RECORD, Request, StoreResult};
use crate::point::Point;
use crate::repository::Repository;
use crate::window::RestoreWindow;

/// Heartbeats that fail for longer, while uploads succeed, are no passing fault of the store.
const MAX_HEARTBEAT_LAG: Duration = Duration::from_mins(10);

/// The result of reading a record.
pub(crate) enum RecordObject {
    Valid(Box<Record>),
    Missing,
    /// Names the object, and says what is wrong with it.
    Damaged(String),
}

/// The content of a timeline's object `record`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Record {
    /// The cluster that writes the timeline.
    pub cluster_id: u64,
    /// How the timeline has begun.
    pub timeline: Timeline,
    /// The store has acknowledged all chunks up to this one.
    pub(crate) last_upload: Option<UploadEnd>,
    pub(crate) window: RestoreWindow,
    /// The leader's wall clock, in milliseconds; 0 if no leader has written the record.
    pub(crate) wall_ms: u64,
    /// Its monotonic clock, so that the content differs even if the wall clock has stopped.
    pub(crate) uptime_us: u64,
    /// This uploaded state was still the latest at its time. An idle cluster uploads no log, so
    /// nothing else tells it from one whose backup has failed (TIME-1).
    pub(crate) confirmed: Trailing<Point>,
}

/// An optional field at the end of a record, which older builds neither write nor read.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Trailing<T>(pub(crate) Option<T>);

impl<T: Wire> Wire for Trailing<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self(if read.is_empty() { None } else { Wire::decode(read)? }))
    }
}

wire! {
    struct Record { cluster_id, timeline, last_upload, window, wall_ms, uptime_us, confirmed }
}
wire! { struct UploadEnd { point, client_writes, epoch } }

impl RecordObject {
    /// Interprets the response to a `Get` of the record with this name.
    pub(crate) fn read(name: &str, response: StoreResult) -> Result<Self, BackupError> {
        let content = match response {
            Ok(response) => response.object(),
            Err(BackupError::Corrupt(_, reason)) => return Ok(Self::corrupt(name, &reason)),
            Err(BackupError::Key(reason)) => {
                return Ok(Self::Damaged(format!("object {name} cannot be read: {reason}")));
            }
            Err(error) => return Err(error),
        };
        Ok(match content.map(Record::decode) {
            Some(Some(record)) => Self::Valid(Box::new(record)),
            Some(None) => Self::undecodable(name),
            None => Self::Missing,
        })
    }

    pub(crate) fn undecodable(name: &str) -> Self {
        Self::corrupt(name, "it cannot be decoded")
    }

    fn corrupt(name: &str, reason: &str) -> Self {
        Self::Damaged(BackupError::corrupt(name, reason).to_string())
    }
}

impl Record {
    /// A record with a leader's wall clock and uptime, which names no upload.
    pub fn new(cluster_id: u64, timeline: Timeline, wall_ms: u64, uptime_us: u64) -> Self {
        Self { cluster_id, timeline, wall_ms, uptime_us, ..Self::default() }
    }

    /// Ignores further bytes, which a later version may add.
    pub fn decode(content: Bytes) -> Option<Self> {
        Wire::decode(&mut Read::new(content)).ok()
    }

    pub(crate) fn is_from_leader(&self) -> bool {
        self.wall_ms != 0 || self.uptime_us != 0
    }

    /// Whether it has replaced another record: the first one of a timeline precedes all uploads.
    pub(crate) fn is_overwrite(&self) -> bool {
        self.last_upload.is_some()
    }

    pub(crate) fn is_same_write(&self, other: &Self) -> bool {
        self.wall_ms == other.wall_ms && self.uptime_us == other.uptime_us
    }

    /// Whether clients' writes were uploaded long after this heartbeat. Its silence then means
    /// nothing. An announcement has no time, but is older than the full `copy`.
    pub(crate) fn has_missed(&self, upload: UploadEnd, copy: &FullCopy) -> bool {
        let client_writes = self.last_upload.map_or(0, |recorded| recorded.client_writes);
        let written_ms = if self.is_from_leader() { self.wall_ms } else { copy.point.time.0 };
        let lag = Duration::from_millis(upload.point.time.0.saturating_sub(written_ms));
        upload.client_writes > client_writes && lag > MAX_HEARTBEAT_LAG
    }

    /// Omits replaced timelines beyond [`MAX_TIMELINES`], which only rescues can accumulate. Those
    /// stay open, so a restore asks for a choice (FOLDER-2).
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut record = self.clone();
        record.timeline.replaced.truncate(MAX_TIMELINES);
        let mut content = Vec::new();
        record.encode(&mut content);
        content
    }
}

impl Repository {
    /// Begins the timeline of a new cluster in this location. All its founders may do so.
    ///
    /// # Errors
    /// Those of the store.
    pub fn announce(&self, cluster_id: u64, timeline: Timeline) -> Result<(), BackupError> {
        let folder = self.timeline(timeline.id);
        // The store may refuse an overwrite. If it cannot be read, the write reports why.
        if let Ok(RecordObject::Valid(record)) =
            RecordObject::read(RECORD, folder.0.execute(Request::Get(RECORD.into())))
            && record.cluster_id == cluster_id
            && record.timeline == timeline
        {
            return Ok(());
        }
        folder.put(RECORD, Record { cluster_id, timeline, ..Record::default() }.to_bytes())
    }
}
