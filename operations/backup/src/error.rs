//! The errors of backups and restores.

use std::path::PathBuf;

use quorate_log::LogError;
use quorate_store::TimelineId;

use crate::point::Point;
use crate::proof::UnknownTime;
use crate::target::RecoveryTarget;

/// Follows the error of a restore whose point precedes the backup.
pub const EARLIER_LOCATION_ADVICE: &str = "If the backup key or location has changed since, pass \
    the earlier ones with --from and --backup-key-file: `quorate init` keeps them in \
    cluster/operator/old-N";

/// Why a backup cannot be written or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The URL is invalid.
    #[error(
        "the backup location must be a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or \
         az://CONTAINER/PATH, without credentials or parameters"
    )]
    Url,
    /// An environment variable is invalid.
    #[error("cannot use environment variable {0}: {1}")]
    Variable(String, String),
    /// The key file no longer has the key that this process encrypts with (BACKUP-7).
    #[error(
        "the key file {} {}, but a restore needs the key this server started with: put that key \
         back, or restart all members with the new key and a new --backup-to location. Keep the \
         old key for the old location", .0.display(), .1
    )]
    KeyChanged(PathBuf, String),
    /// The key file or a directory cannot be used.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, std::io::Error),
    /// The directory of the location does not exist.
    #[error("the directory {} does not exist: check that its volume is mounted", .0.display())]
    NoDirectory(PathBuf),
    /// A directory has lost the folder of this timeline (BACKUP-19).
    #[error(
        "this cluster's folder {0} is missing in the backup location: mount its volume, and the \
         backup resumes. Only if you have deleted the backup on purpose, create that folder there, \
         as the server's user"
    )]
    NoFolder(TimelineId),
    /// The object store is unreachable, or has failed. The text has no credentials.
    #[error("{0}")]
    Store(String),
    /// As [`Self::Store`], if a retry will not help: a permission is missing, or the object is
    /// archived. Any request can cause either error.
    #[error("{0}")]
    Refused(String),
    /// The key is missing or wrong.
    #[error("{0}")]
    Key(&'static str),
    /// An object, named first, is missing or invalid.
    #[error("object {0} is corrupt: {1}")]
    Corrupt(String, String),
    /// A buffer of this size was refused for the named object, which may be intact.
    #[error(
        "not enough memory to read object {0}, which needs {1} bytes: try again when the member is \
         less busy, or raise its memory limit"
    )]
    NoMemory(String, u64),
    /// The location has more timelines than this.
    #[error(
        "the backup location has more than {0} timelines: move those that you do not need out of \
         it. To restore one, pass the name of its folder with --timeline"
    )]
    TooManyFolders(usize),
    /// A later version of Quorate wrote this object.
    #[error(
        "object {0} was written by a newer version of Quorate: upgrade this binary. To restore \
         another folder of the location, pass its name with --timeline"
    )]
    Newer(String),
    /// The named object has an earlier format number.
    #[error(
        "object {0} has an older format than its timeline: check who can write to the location. \
         To restore another folder of the location, pass its name with --timeline"
    )]
    Older(String),
    /// An intact object of an earlier build has data that this one does not support.
    #[error("cannot convert the backup of an earlier build, because {0}")]
    Unconvertible(String),
    /// The location has only unrelated timelines (FOLDER-1).
    #[error(
        "this location contains backups of another cluster, or of this one from before a restore \
         or data loss. Keep them: `quorate rescue --data-dir=DIR` compares them with this \
         cluster, and changes nothing. To back up this cluster as it is, set --backup-to to a new \
         location"
    )]
    OtherCluster,
    /// A cluster without a folder cannot read this other one, for the given reason (FOLDER-1).
    #[error(
        "this location may contain backups of another cluster, because its folder {0} cannot be \
         read: {1}. Make that folder readable, or set --backup-to to a new location"
    )]
    UnknownOwner(TimelineId, String),
    /// An open timeline cannot be read, for the given reason (FOLDER-2).
    #[error(
        "timeline {0} may have the latest writes, but cannot be read: {1}. Fix that and try again, \
         or choose another timeline with `quorate restore --timeline=ID` (quoratectl: \
         --backup-timeline; a server: --restore-from with --restore-timeline and --restore-at)"
    )]
    Unreadable(TimelineId, String),
    /// A follower does not see the leader's heartbeats.
    #[error(
        "this member does not see the leader's uploads there. All members must use the same bucket \
         or share the directory, for example over NFS, and have the same key"
    )]
    NotShared,
    /// A running cluster cannot prove that it has written its folder (FOLDER-6).
    #[error(
        "the backup of timeline {0} may have the writes of a copy of this cluster, or of its disks \
         before a rollback. Try again once `quoratectl backup status` shows the latest revision"
    )]
    Unproven(TimelineId),
    /// The only open timeline has no full copy (FOLDER-2). The second one is restorable, but older.
    #[error(
        "the newest timeline of the backup, {}, has no full copy. If this location is a copy of \
         another one, wait until it is complete{}", .0, advise_timeline(*.1)
    )]
    Unrestorable(TimelineId, Option<TimelineId>),
    /// The objects that can be restored end before the last upload in the record (BACKUP-3).
    #[error(
        "the backup can be restored only up to {listed}, but its cluster has uploaded {recorded}. \
         Objects are missing, or the store does not list them: if it is a copy, wait until it is \
         complete. To give up the later writes, restore with --at={}", .listed.revision
    )]
    EndsEarly {
        /// The end of the objects.
        listed: Point,
        /// The end according to the record.
        recorded: Point,
    },
    /// The record or end marker that names the last upload cannot be read (BACKUP-3).
    #[error(
        "the backup can be restored up to {listed}, but later writes may be missing, because \
         {damage}. If it is a copy, copy that object again. To accept this end, restore with \
         --at={}", .listed.revision
    )]
    UnknownEnd {
        /// The end of the objects.
        listed: Point,
        /// Names the object, and says what is wrong with it.
        damage: String,
    },
    /// The heartbeats of this timeline have failed while it uploaded writes (FOLDER-4).
    #[error(
        "nothing shows whether the cluster of timeline {0} still runs, because it could not update \
         its record: the store may forbid overwrites. Check that it is stopped, then use `quorate \
         restore`"
    )]
    StaleRecord(TimelineId),
    /// The store refuses to write the record, for this reason (RECORD-3).
    #[error(
        "uploads continue, but the object `record` in this cluster's folder cannot be written: \
         {0}. A restore may not notice lost objects. Check the bucket's permissions, retention \
         policy and limit of versions, or restart all members with a new --backup-to location"
    )]
    RecordRefused(String),
    /// The store refuses to write end markers, for this reason (RECORD-3).
    #[error(
        "uploads continue, but objects in this cluster's folder `ends` cannot be written: {0}. A \
         restore would not notice that the last uploads are missing. Check the bucket's permissions"
    )]
    EndMarkerRefused(String),
    /// The leader does not find what it, or the leader before it, has uploaded.
    #[error(
        "the backup location does not list the uploads up to {0}, so a restore would fail. If this \
         lasts, check whether the store deletes objects, or expire the delete markers of a \
         versioned bucket"
    )]
    Unlisted(Point),
    /// Several timelines are open (FOLDER-2). Each is described by its id and its end.
    #[error(
        "the backup has several timelines, and none replaces all the others: {}. Choose one with \
         `quorate restore --timeline=ID` (quoratectl: --backup-timeline; a server: --restore-from \
         with --restore-timeline and --restore-at), or move the folders of the others out of the \
         location",
        .0.join("; ")
    )]
    NoLatestTimeline(Vec<String>),
    /// Objects were deleted after the founders of a cluster had chosen this log index.
    #[error("the backup no longer contains the state at log index {0}")]
    IndexNotCovered(u64),
    /// There is nothing to restore from.
    #[error("there is no restorable backup at this location")]
    NoCopy,
    /// The location has no timeline with this id.
    #[error("this location has no timeline {0}: see `quorate restore --list`")]
    NoTimeline(TimelineId),
    /// It is unknown which cluster served at this time.
    #[error(
        "the latest timeline of the backup begins after {0}. Find the one that was in use then \
         with `quorate restore --list`, and choose it with --timeline (server: \
         --restore-timeline). {EARLIER_LOCATION_ADVICE}"
    )]
    NoTimelineAt(RecoveryTarget),
    /// The backup does not prove the state at the requested time (TIME-1).
    #[error(transparent)]
    UnknownTime(#[from] UnknownTime),
    /// The revision is before or after the backup, or in a gap.
    #[error("the backup does not contain {0}")]
    NotCovered(RecoveryTarget),
    /// The new data directory cannot be written.
    #[error("cannot write the restored data: {0}")]
    Log(#[from] LogError),
    /// The log of the backup gets a gap.
    #[error("entries were removed from the log before they were uploaded")]
    Behind,
    /// The leader lacks the next entries of the backup (BACKUP-22).
    #[error("waiting for another member to upload entries that this member lacks")]
    AwaitsUpload,
    /// The named job has made no progress for this number of seconds.
    #[error("{0} has made no progress for {1} s: check the object store and the member's disk")]
    Stalled(&'static str, u64),
    /// No further job starts until one of these returns.
    #[error(
        "{0} attempts to take a full copy or delete expired objects are still stuck: fix the \
         object store, or restart this member"
    )]
    TooManyHungJobs(usize),
    /// The writer no longer waits for this job.
    #[error("the full copy was abandoned because it made no progress")]
    Abandoned,
    /// The last expiries have failed, with this error.
    #[error("cannot delete expired objects: {0}")]
    Expiry(Box<Self>),
    /// The next leader continues.
    #[error("this member is no longer the leader")]
    NotLeader,
    /// The member cannot reach its cluster, or cannot read its own state.
    #[error(transparent)]
    Member(Box<dyn std::error::Error + Send + Sync>),
}

impl BackupError {
    /// A [`Self::Member`].
    pub fn member(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Member(error.into())
    }

    /// Whether the store has failed or refused a request, which says nothing about any object.
    pub fn is_from_store(&self) -> bool {
        matches!(self, Self::Store(_) | Self::Refused(_) | Self::File(..))
    }

    /// The named object is missing or invalid.
    pub fn corrupt(name: &str, reason: impl ToString) -> Self {
        Self::Corrupt(name.to_owned(), reason.to_string())
    }
}

fn advise_timeline(older: Option<TimelineId>) -> String {
    older.map_or(String::new(), |id| {
        format!(". To give up its writes, and restore an older timeline, pass --timeline={id}")
    })
}
