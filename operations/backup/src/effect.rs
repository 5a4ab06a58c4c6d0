//! The inputs and outputs of a [`crate::BackupWriter`].

use std::time::Duration;

use quorate_store::{Ancestry, ClusterTime, MemberChange, TimelineId, Values};

use crate::backlog::Backlog;
use crate::error::BackupError;
use crate::expiry::Expiry;
use crate::job::BackupJob;
use crate::object::{Request, StoreResult};
use crate::point::Point;

/// What a member has recorded about its backup location.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum LocationUse {
    /// It has used no location.
    #[default]
    None,
    /// It has used only other locations. During a rolling restart, its leader still does.
    Other,
    /// Its cluster has used this location, for this timeline if that is known.
    Used(Option<TimelineId>),
}

/// What the driver must do next. Each variant names the [`Input`] that follows it.
#[derive(Debug)]
pub enum Effect {
    /// Execute a request, which must not create a timeline's directory. Then `Response`.
    Store(Request),
    /// Create the directory of this timeline, and that of the location. Then `Response`.
    CreateFolder(TimelineId),
    /// Set [`MemberView::location_use`], and make it durable. Then `Response`.
    RecordUse(LocationUse),
    /// Wait until the member has applied all entries that are committed now. Then `Response`.
    ReadIndex,
    /// Propose this [`MemberChange::Branch`], and wait until it is applied or refused. Then
    /// `Response`.
    Branch(MemberChange),
    /// Call [`crate::KeyFile::check_unchanged`], if there is a key. Then `Response`.
    CheckKey,
    /// In the background, commit an empty command, and pass the state after it to a
    /// [`crate::CopyUpload`] for this timeline. Then `Tick` at once, and `CopyEnded` during a
    /// later `Wait`.
    TakeFullCopy(BackupJob, TimelineId),
    /// Run this in the background. Then `Tick` at once, and `ExpiryEnded` during a later `Wait`.
    Expire(BackupJob, Expiry),
    /// Run [`crate::Repository::find_missing_entry`] for this timeline in the background. Then
    /// `Tick` at once, and `SearchEnded` during a later `Wait`.
    SearchLog(BackupJob, TimelineId),
    /// Wait for any input other than `Response`. After this time, `Tick`.
    Wait(Duration),
    /// The writer has stopped.
    Exit,
}

/// An event that the driver reports.
#[derive(Debug)]
pub enum Input {
    /// The outcome of the previous effect.
    Response(StoreResult),
    /// Time has passed. Also the first input.
    Tick,
    /// The log index of a full copy, or its error. Abandoned jobs report their end, too.
    CopyEnded(BackupJob, Result<u64, BackupError>),
    /// The outcome of an expiry.
    ExpiryEnded(BackupJob, Result<(), BackupError>),
    /// The outcome of a search of the log.
    SearchEnded(BackupJob, Result<Option<u64>, BackupError>),
    /// A verification has found a problem. Has its [`crate::Verified::intact_from`].
    Damaged(Option<u64>),
    /// A verification has found a gap, or the operator has acknowledged one.
    GapsChanged,
    /// The member shuts down.
    Stop,
}

/// Whether a member may write the backup, as far as it knows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MemberRole {
    /// It leads, and its data directory is in the list of members.
    Leader,
    /// Its state is valid, but it does not lead.
    Follower,
    /// Its state may be wrong, so nothing of it may be uploaded.
    Quarantined,
}

/// The state of the member at the moment of an [`Input`].
pub struct MemberView<'a> {
    /// The monotonic clock, from any origin.
    pub now: Duration,
    /// Its role.
    pub role: MemberRole,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// The applied state, with the wall clock.
    pub applied: Point,
    /// The digest of its store.
    pub digest: u64,
    /// The cluster time of the last applied command.
    pub cluster_time: ClusterTime,
    /// The id of its cluster.
    pub cluster_id: u64,
    /// That of the applied state.
    pub ancestry: Ancestry,
    /// What it has recorded about the location.
    pub location_use: LocationUse,
    /// See [`quorate_member::Consensus::backed_up`].
    pub backed_up: u64,
    /// The positions of the applied entries in `log`.
    pub backlog: &'a Backlog,
    /// Its write-ahead log.
    pub log: &'a dyn Values,
}
