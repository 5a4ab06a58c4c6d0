//! All that the writer of a backup needs from its member. The node and the simulator provide it.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::BackupPeers;
use quorate_store::{Ancestry, ClusterTime, MemberChange, TimelineId};

use crate::backlog::Backlog;
use crate::error::BackupError;
use crate::expiry::Expiry;
use crate::job::BackupJob;
use crate::object::AsyncStore;
use crate::point::Point;
use crate::status::Progress;

/// The member on which [`crate::write_backup`] runs. Its methods may block instead of suspending.
/// Its requests go to the whole location, and must not create a timeline's directory.
#[expect(async_fn_in_trait, reason = "the writer stays on one thread")]
pub trait Host: AsyncStore {
    /// The member's present state.
    async fn view(&mut self) -> MemberView;

    /// Calls [`Backlog::read`] with the member's write-ahead log.
    async fn read_entry(&mut self, index: u64) -> Option<(u64, Vec<u8>)>;

    /// Replaces the source of the member's status.
    async fn publish(&mut self, progress: &Progress);

    /// Creates the directory of this timeline, and that of the location.
    async fn create_folder(&mut self, timeline: TimelineId) -> Result<(), BackupError>;

    /// Sets [`MemberView::location_use`], even if it then fails to make that durable.
    async fn record_use(&mut self, location_use: LocationUse) -> Result<(), BackupError>;

    /// Waits until the member has applied all entries that are committed now.
    async fn read_index(&mut self) -> Result<(), BackupError>;

    /// Proposes a [`MemberChange::Branch`], and waits until it is applied or refused.
    async fn branch(&mut self, change: MemberChange) -> Result<(), BackupError>;

    /// Proposes an empty command, and waits until it is applied. Fails within a few seconds.
    async fn commit_empty(&mut self) -> Result<(), BackupError>;

    /// Sleeps. Events are queued meanwhile.
    async fn sleep(&mut self, duration: Duration);

    /// Calls [`crate::KeyFile::check_unchanged`], if there is a key.
    async fn check_key(&mut self) -> Result<(), BackupError>;

    /// Starts a job in the background. An [`Event`] reports its end.
    async fn start_job(&mut self, job: BackupJob, timeline: TimelineId, work: Work);

    /// Waits for the next event; `None` after the timeout.
    async fn wait(&mut self, timeout: Duration) -> Option<Event>;
}

/// What a background job does in the folder of its timeline.
#[derive(Debug)]
pub enum Work {
    /// Commit an empty command, and pass the state after it to a [`crate::CopyUpload`].
    FullCopy,
    /// Call [`Expiry::run`].
    Expire(Expiry),
    /// Call [`crate::Repository::find_missing_entry`].
    SearchLog,
}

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

/// What other threads report to the writer. It handles events between its rounds.
#[derive(Debug)]
pub enum Event {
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

/// The state of the member at one moment.
#[derive(Clone)]
pub struct MemberView {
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
    /// The data format of its cluster.
    pub format: u8,
    /// The id of its cluster.
    pub cluster_id: u64,
    /// The ancestry of the applied state.
    pub ancestry: Ancestry,
    /// What it has recorded about the location.
    pub location_use: LocationUse,
    /// See [`quorate_member::Consensus::backed_up`].
    pub backed_up: u64,
    /// What the other members have said about the backup.
    pub peers: BackupPeers,
    /// The positions of the applied entries in its write-ahead log.
    pub backlog: Arc<Backlog>,
}

impl MemberView {
    /// Whether the leader may use the location with this hash. During a rolling restart, it may
    /// have another one. An earlier build does not say which.
    pub(crate) fn has_leaders_location(&self, location_hash: u64) -> bool {
        self.peers.leader_location.is_none_or(|hash| hash == location_hash)
    }
}
