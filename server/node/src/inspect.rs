//! The status that a member reports about itself to operators, and to other members on their
//! behalf. [`quorate_diagnosis`] derives the findings from it.
//!
//! The message is that of the API, so members of different versions can read it.

use std::path::{PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use prost::Message as _;
use quorate_audit::Fault;
use quorate_backup::KeyFile;
use quorate_diagnosis::{Names, Survey, work_problem};
use quorate_driver::{Problem, Work};
use quorate_log::ReserveState;
use quorate_member::handshake::Lineage;
use quorate_member::{DefragWait, Health, Input};
use quorate_proto::inspect::{
    AuditLogStatus, Certificate, DefragStatus, DialFailure, LastWrite, MemberStatus,
    MembersRequest, MembersResponse, MovedDirectory, Setting,
};
use quorate_secret::Flaw;
use quorate_store::Store;
use quorate_store::codec::Wire as _;
use quorate_store::command::FORMAT;
use tokio::time::timeout;

use crate::backup::Backups;
use crate::base::Base;
use crate::contacts::Contacts;
use crate::data_dir::aside::moved_sizes;
use crate::links::RequestKind;
use crate::moved_check::MovedCheck;
use crate::mutex::Mutex;
use crate::process::wall_clock;
use crate::quarantine::describe;
use crate::shortage::Shortages;
use crate::unlocked::{Unlocked, spawn_blocking};

/// The version of Quorate.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// How long to wait for the status of another member.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often to look whether a check of the voters has ended.
const CHECK_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a report waits for the sizes on the disk. The previous ones are used after that.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of [`MovedDirectory`] items in a status.
const MAX_MOVED: usize = 100;
const DAY_S: i64 = 24 * 60 * 60;

/// The response of another member to a request for its status.
#[derive(Clone, Debug)]
struct PeerStatus {
    /// `None` if its version cannot report it.
    status: Option<MemberStatus>,
    /// By how many milliseconds its clock is ahead of this member's; 0 if the difference is within
    /// the round trip.
    clock_ahead_ms: i64,
}

/// Reports on this member and on others.
pub struct Inspector {
    base: Arc<Base>,
    backups: Arc<Backups>,
    pub(crate) background: Mutex<Background>,
    pub(crate) contacts: Mutex<Contacts>,
    disk_usage: Arc<DiskUsage>,
    moved_check: Arc<MovedCheck>,
    /// The number of requests for a check of the voters.
    check_count: AtomicU64,
}

/// The last measured sizes on the disk.
#[derive(Default)]
struct DiskUsage {
    /// Locked during a measurement, so that a hung disk blocks only one thread.
    measuring: Arc<tokio::sync::Mutex<()>>,
    directory_bytes: Mutex<Option<u64>>,
    free_bytes: Mutex<Option<u64>>,
    is_out_of_inodes: AtomicBool,
    moved: Mutex<Vec<(PathBuf, u64)>>,
}

impl DiskUsage {
    /// Stores the size of the directory and the free space. Waits at most for [`DISK_TIMEOUT`].
    async fn update(
        self: Arc<Self>,
        measure: impl FnOnce() -> (Option<u64>, Option<u64>) + Send + 'static,
    ) {
        let update = async {
            let guard = self.measuring.clone().lock_owned().await;
            let updated = spawn_blocking(move |_| {
                let (directory_bytes, free_bytes) = measure();
                *self.directory_bytes.lock() = directory_bytes;
                *self.free_bytes.lock() = free_bytes;
                // The thread owns the guard, so the lock stays held after the caller times out.
                drop(guard);
            });
            updated.await
        };
        let _ = timeout(DISK_TIMEOUT, update).await;
    }
}

/// The driver's background work, as of its last tick.
#[derive(Clone, Debug, Default)]
pub struct Background {
    /// One item for each job or transfer in progress.
    pub running: Vec<Work>,
    /// The work that is stuck or keeps failing.
    pub problems: Vec<Problem>,
}

impl Inspector {
    pub(crate) fn new(base: &Arc<Base>, backups: &Arc<Backups>) -> Arc<Self> {
        Arc::new(Self {
            base: base.clone(),
            backups: backups.clone(),
            background: Mutex::default(),
            contacts: Mutex::default(),
            disk_usage: Arc::default(),
            moved_check: Arc::default(),
            check_count: AtomicU64::default(),
        })
    }

    /// This member's background work.
    pub fn background(&self) -> Background {
        self.background.lock().clone()
    }

    /// Measures the data directory and the free space. Gives up if the disk is slow or hangs.
    async fn measure_disk(&self) {
        let space = self.base.space.clone();
        let usage = self.disk_usage.clone();
        let path = self.base.process.config().data_dir.clone();
        let measure = move || {
            let moved = moved_sizes(&path).take(MAX_MOVED).collect();
            *usage.moved.lock() = moved;
            usage.is_out_of_inodes.store(space.is_out_of_inodes(), Relaxed);
            (space.directory_bytes(), space.free_bytes())
        };
        self.disk_usage.clone().update(measure).await;
    }

    /// Total size of the files in the data directory, in bytes, as of the last status.
    pub fn directory_bytes(&self) -> Option<u64> {
        *self.disk_usage.directory_bytes.lock()
    }

    /// The state of the reserve for a full disk; `None` before it is known.
    pub fn disk_reserve(&self) -> Option<ReserveState> {
        self.base.space.reserve()
    }

    /// What this member has lacked since its start.
    pub fn shortages(&self) -> &Shortages {
        &self.base.space.shortages
    }

    /// The last write that this member has applied.
    pub async fn last_write(&self) -> LastWrite {
        self.base.state.view(|state_machine| self.last_write_of(state_machine.store())).await
    }

    /// The last writes claimed by members of other histories that this member has recently met.
    pub fn other_timelines(&self) -> Vec<LastWrite> {
        self.contacts.lock().others(Instant::now())
    }

    /// The members and the findings of the whole cluster, without a header. A member that does not
    /// respond is reported as unreachable after a second.
    pub async fn survey_cluster(self: &Arc<Self>, request: MembersRequest) -> MembersResponse {
        let mut survey = self.begin_survey().await;
        let reports =
            join_all(survey.members.iter().map(|member| self.status_of(member.id, request)));
        let (reports, health) = join(reports, self.check_voters()).await;
        for (member, report) in survey.members.iter_mut().zip(reports) {
            let Some(report) = report else {
                member.failure = self.dial_failure(member.id);
                continue;
            };
            member.is_reachable = true;
            member.status = report.status;
            member.clock_ahead_ms = report.clock_ahead_ms;
        }
        survey.finish(health.as_ref(), Names::Visible)
    }

    /// As [`Self::survey_cluster`], for a caller without a login. It sends no requests, so it knows
    /// only whether the other members are connected. Findings refer to members by their ids.
    pub async fn survey_locally(self: &Arc<Self>) -> MembersResponse {
        let mut survey = self.begin_survey().await;
        for member in &mut survey.members {
            if member.id == self.base.process.member_id() {
                member.is_reachable = true;
                member.status = Some(self.local_status().await);
            } else if self.base.links.is_up(member.id) {
                member.is_reachable = true;
            } else {
                member.failure = self.dial_failure(member.id);
            }
        }
        survey.finish(self.last_health().as_ref(), Names::Hidden)
    }

    /// Has the leader check the voters. Returns `None` if there is no result in time.
    async fn check_voters(&self) -> Option<Health> {
        let number = self.check_count.fetch_add(1, Relaxed) + 1;
        self.base.inbox.step(Input::Check(number));
        let start = Instant::now();
        loop {
            let waited_ms = start.elapsed().as_millis() as u64;
            let member = &self.base.cluster.member;
            match member.with(|member| member.consensus().poll_check(number, waited_ms)) {
                Poll::Ready(health) => return health,
                Poll::Pending => tokio::time::sleep(CHECK_POLL_INTERVAL).await,
            }
        }
    }

    fn last_health(&self) -> Option<Health> {
        self.base.cluster.member.with(|member| member.consensus().health().cloned())
    }

    /// This is a local read on purpose: operators need it most when there is no quorum.
    async fn begin_survey(&self) -> Survey {
        let id = self.base.process.member_id();
        let leader = self.base.cluster.status().leader;
        self.base.state.view(|state_machine| Survey::begin(id, state_machine.state(), leader)).await
    }

    /// Why this member's recent dials of a peer have failed.
    fn dial_failure(&self, peer: u64) -> Option<DialFailure> {
        self.contacts.lock().failure(Instant::now(), peer)
    }

    fn last_write_of(&self, store: &Store) -> LastWrite {
        // The revision of a restored store may have no change.
        let change = store.changes(store.revision()).next();
        LastWrite {
            cluster_id: self.base.process.cluster_id(),
            member_id: self.base.process.member_id(),
            revision: store.revision().get(),
            written_at: change.map_or(0, |change| change.wall.0),
            is_stopped: false,
        }
    }

    /// This member's status.
    pub async fn local_status(self: &Arc<Self>) -> MemberStatus {
        self.measure_disk().await;
        let inspector = self.clone();
        // This parses certificates, which may take long.
        let status = spawn_blocking(move |thread| inspector.read_status(thread)).await;
        status.expect("reading the status does not panic")
    }

    /// The status of any member; `None` if it does not respond within a second.
    async fn status_of(
        self: &Arc<Self>,
        member: u64,
        request: MembersRequest,
    ) -> Option<PeerStatus> {
        if member == self.base.process.member_id() {
            let status = Some(self.respond(request).await);
            return Some(PeerStatus { status, clock_ahead_ms: 0 });
        }
        if !self.base.links.is_up(member) {
            return None;
        }
        let sent_ms = wall_clock().0;
        let deadline = Instant::now() + TIMEOUT.min(self.base.process.config().election_timeout);
        let body = request.encode_to_vec();
        let response =
            self.base.links.request(member, RequestKind::Status, &body, deadline).await?;
        // An empty response means "unsupported", but would decode as a status of all zeros.
        let status = if response.is_empty() { None } else { MemberStatus::decode(response).ok() };
        let clock = status.as_ref().map_or(0, |status| status.clock);
        Some(PeerStatus { clock_ahead_ms: clock_ahead(clock, sent_ms, wall_clock().0), status })
    }

    /// Responds to another member's [`Self::status_of`].
    pub(crate) async fn encoded_status(self: &Arc<Self>, request: Bytes) -> Option<Bytes> {
        let request = MembersRequest::decode(request).ok()?;
        Some(self.respond(request).await.encode_to_vec().into())
    }

    async fn respond(self: &Arc<Self>, request: MembersRequest) -> MemberStatus {
        if request.check_moved_directories {
            self.moved_check.begin(&self.base);
        }
        self.local_status().await
    }

    fn read_status(&self, thread: &mut Unlocked) -> MemberStatus {
        let raft = self.base.cluster.status();
        let config = self.base.process.config();
        let now = wall_clock().0;
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let state_machine = self.base.state.read(thread);
        let store = state_machine.store();
        let live_bytes = store.live_bytes();
        let last_write = self.last_write_of(store);
        let lineage = Lineage::of(state_machine.membership().members().values());
        let mut ancestry = Vec::new();
        state_machine.ancestry().encode(&mut ancestry);
        let corrupt_keys = self.base.unrepaired.keys(store);
        // A new cluster gets its format with its first command.
        let data_format = if state_machine.is_new() { 0 } else { state_machine.format() };
        let members = state_machine.members();
        drop(state_machine);
        let namesakes = self.contacts.lock().namesakes(Instant::now(), &members);
        let applicants = self.contacts.lock().applicants(Instant::now());
        let memory = self.shortages().memory_use();
        let free_bytes = *self.disk_usage.free_bytes.lock();
        let (started_at, _) = self.base.process.started();
        let key_file = config.backup.as_ref().and_then(|backup| backup.location.key_file.as_ref());
        MemberStatus {
            version: VERSION.to_owned(),
            data_format: data_format.into(),
            max_data_format: FORMAT.into(),
            raft_term: raft.term,
            raft_index: raft.committed,
            raft_applied_index: raft.applied,
            db_size: self.directory_bytes().unwrap_or(0),
            db_size_in_use: live_bytes,
            quota: config.quota_bytes.unwrap_or(0),
            disk_free: free_bytes.unwrap_or(0),
            is_disk_short: self.disk_reserve().is_some_and(|reserve| reserve.is_low_on_space),
            is_memory_short: self.shortages().is_memory_full(),
            growing_kind: self.shortages().kinds().growing().unwrap_or_default().0,
            has_replica_flag: config.is_replica,
            quarantine: self.base.state.quarantine().map(describe).unwrap_or_default(),
            certificates: self.certificates(now),
            started_at: started_at.0,
            clock: now,
            heartbeat_interval_ms: ms(config.heartbeat_interval),
            election_timeout_ms: ms(config.election_timeout),
            backup: self.backups.backup_status(),
            network_listeners: config.network_listeners.clone(),
            work_problems: self.background().problems.into_iter().map(work_problem).collect(),
            last_write: Some(last_write),
            lineage: lineage.encode(),
            ancestry: ancestry.into(),
            other_timelines: self.other_timelines(),
            moved_directories: self.moved_directories(),
            evicted_connections: self.evicted_connections(),
            slow_syncs: self.base.process.disk_times().log.recent_syncs.slow(),
            keys_memory_bytes: memory.keys_bytes,
            max_keys_memory_bytes: memory.max_keys_bytes,
            memory_limit_bytes: self.shortages().budget.current().bytes,
            is_cut_off: raft.is_cut_off(),
            corrupt_keys,
            settings: self.settings(),
            applicants,
            namesakes,
            data_dir: absolute(&config.data_dir).unwrap_or_default().display().to_string(),
            defrag: self.defrag_status(),
            audit_log: self.audit_log_status(),
            tls_reload_errors: self.base.tls.reload_errors(),
            backup_key_flaw: describe_flaw(key_file.and_then(KeyFile::flaw)),
            join_secret_flaw: describe_flaw(self.base.tls.join_secret_flaw()),
            root_password_flaw: describe_flaw(config.root_password_flaw),
            repaired_values: self.repaired_values(),
            is_out_of_inodes: self.disk_usage.is_out_of_inodes.load(Relaxed),
        }
    }

    fn moved_directories(&self) -> Vec<MovedDirectory> {
        let moved = self.disk_usage.moved.lock().clone();
        moved.iter().map(|(path, bytes)| self.moved_check.describe(path, *bytes)).collect()
    }

    fn audit_log_status(&self) -> Option<AuditLogStatus> {
        let log = self.base.process.audit_log()?;
        let mut status = AuditLogStatus::default();
        match log.fault() {
            Some(Fault::Blocked) => status.is_blocked = true,
            Some(Fault::Failing(error)) => status.error = error,
            None => {}
        }
        // Long enough for a daily `doctor` to see it.
        if log.loss_age().is_some_and(|age| age < Duration::from_hours(24)) {
            status.lost_lines = log.lost_lines();
        }
        Some(status)
    }

    fn defrag_status(&self) -> Option<DefragStatus> {
        let (record, wait) = self.base.cluster.member.with(|member| member.defrag_status());
        (record.requested > 0).then(|| DefragStatus {
            requested_revision: record.requested,
            finished_revision: record.finished,
            waits_for: wait.map(DefragWait::name).unwrap_or_default().to_owned(),
        })
    }

    /// The flags that should be the same on all members.
    fn settings(&self) -> Vec<Setting> {
        let mut settings = self.base.process.config().cluster_settings();
        settings.push(("auth-token", self.base.published.identities.describe_tokens()));
        settings.extend(self.base.tls.access_settings());
        let settings = settings.into_iter();
        settings.map(|(flag, value)| Setting { flag: flag.to_owned(), value }).collect()
    }

    fn evicted_connections(&self) -> u64 {
        let network = &self.base.process.metrics().network;
        let is_recent = network.eviction_age().is_some_and(|age| age < Duration::from_hours(1));
        if is_recent { network.connections_evicted.get() } else { 0 }
    }

    fn repaired_values(&self) -> u64 {
        let last_repair = *self.base.last_repair.lock();
        let is_recent = last_repair.is_some_and(|time| time.elapsed() < Duration::from_hours(1));
        if is_recent { self.base.process.metrics().values_repaired.get() } else { 0 }
    }

    fn certificates(&self, now_ms: u64) -> Vec<Certificate> {
        let now_s = i64::try_from(now_ms / 1_000).unwrap_or(i64::MAX);
        let certificates = self.base.tls.certificates().into_iter();
        let certificates = certificates.map(|certificate| Certificate {
            flag: certificate.flag,
            file: certificate.path.display().to_string(),
            expires_at_s: certificate.expires_at_s,
            // Round down, so that a certificate that expired an hour ago shows -1 days, not 0.
            days_left: (certificate.expires_at_s - now_s).div_euclid(DAY_S),
        });
        certificates.collect()
    }
}

/// By how much a clock is ahead that was read between two times of this member's clock, all in
/// milliseconds.
fn clock_ahead(theirs: u64, sent_ms: u64, received_ms: u64) -> i64 {
    // Any time within the round trip is consistent with synchronized clocks.
    if theirs == 0 || (sent_ms..=received_ms).contains(&theirs) {
        return 0;
    }
    // Assume that the request and the response took equally long.
    let middle = sent_ms.midpoint(received_ms);
    theirs.wrapping_sub(middle) as i64
}

fn describe_flaw(flaw: Option<Flaw>) -> String {
    flaw.map(|flaw| flaw.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_within_the_round_trip_has_no_offset() {
        for (theirs, ahead) in [(0, 0), (100, 0), (110, 0), (99, -6), (5_105, 5_000)] {
            assert_eq!(clock_ahead(theirs, 100, 110), ahead, "{theirs}");
        }
    }

    #[tokio::test]
    async fn a_hung_disk_blocks_one_thread_and_no_report() {
        let usage = Arc::new(DiskUsage::default());
        let (resume, hang) = std::sync::mpsc::channel();
        let hung = usage.clone().update(move || (hang.recv().ok(), None));
        let next = usage.clone().update(|| (Some(2), None));
        tokio::join!(biased; hung, next);
        assert_eq!(*usage.directory_bytes.lock(), None);
        resume.send(1).unwrap();
        drop(usage.measuring.lock().await);
        assert_eq!(*usage.directory_bytes.lock(), Some(1));
    }
}
