//! The backup of a cluster that a disaster strikes. Each round of its writer runs at once.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_backup::{
    AsyncStore, Backlog, BackupError, BackupJob, CopyUpload, Event, Host, LocationUse, MemberRole,
    MemberView, Point, Progress, Repository, Request, StoreResult, Work, WriterConfig,
    write_backup,
};
use quorate_log::scan;
use quorate_member::transfer::Sending;
use quorate_member::{Committed, DiskValues, HoldPurpose, StateMachine};
use quorate_store::{MemberChange, Operation, TimelineId, UnixMs, ValueAt, Values as _};

use super::host;
use super::object_store::StoreFault;
use super::promise::keys_of;
use super::site::Site;
use crate::disk::{Crash, SimDisk};
use crate::tally::Fault;

impl Site {
    /// Runs one round of a backup writer, with the state that is committed on this host's disk.
    pub(super) fn back_up(&mut self, index: usize) {
        // That state may be behind an earlier upload, so a proposed branch proves no fork.
        self.run_writer(index);
    }

    /// Backs up all that the cluster on these hosts has committed. Returns whether it has branched.
    pub(super) fn back_up_leader(&mut self, hosts: &[usize]) -> bool {
        let leader = self.current_leader(hosts);
        let Some(change) = self.run_writer(leader) else { return false };
        self.note(format_args!("host {leader} proposes {change:?}"));
        self.commit(hosts, &Operation::Member { id: 0, change });
        self.count("branches");
        let leader = self.current_leader(hosts);
        assert!(self.run_writer(leader).is_none(), "BACKUP-11: a new timeline has a fork");
        true
    }

    /// The leader of these hosts, once its disk shows all that was committed before this call. That
    /// is what [`Host::read_index`] gives a real writer.
    pub(super) fn current_leader(&mut self, hosts: &[usize]) -> usize {
        let leader = self.commit(hosts, &Operation::Tick);
        let read_index = self.hosts[leader].member().state_machine.applied().0;
        loop {
            // A write makes the commit index of the earlier ones durable.
            let leader = self.commit(hosts, &Operation::Tick);
            let disk = self.hosts[leader].node.disk.survivors(Crash::Clean);
            if self.read_state(&disk).applied().0 >= read_index {
                return leader;
            }
        }
    }

    /// Sends a write to the leader of these hosts until it is applied. Returns that leader.
    pub(super) fn commit(&mut self, hosts: &[usize], operation: &Operation) -> usize {
        loop {
            self.wait("HANDSHAKE-4: a leader", |site| site.leader_of(hosts).is_some());
            let leader = self.leader_of(hosts).expect("it was awaited");
            let response = self.call(leader, operation.clone());
            if matches!(response, host::Response::Applied(_)) && self.hosts[leader].is_ready() {
                return leader;
            }
        }
    }

    fn leader_of(&self, hosts: &[usize]) -> Option<usize> {
        let mut ready = hosts.iter().copied().filter(|index| self.hosts[*index].is_ready());
        ready.find(|index| self.hosts[*index].member().leads())
    }

    /// The hosts of the initial members.
    pub(super) fn cluster_hosts(&self) -> Vec<usize> {
        (0..self.size).collect()
    }

    pub(super) fn location(&mut self) -> Repository {
        self.promise().backup.clone().expect("there is a backup")
    }

    /// The last revision in the folder of this host's timeline.
    pub(super) fn uploaded_revision(&mut self, index: usize) -> u64 {
        let timelines = self.location().timelines().expect("a store in memory");
        let folder = timelines.get(self.timeline_of(index).id).expect("it is backed up");
        folder.last_upload().revision
    }

    /// Injects a random fault into the store, and returns it.
    pub(super) fn inject_store_fault(&mut self) -> StoreFault {
        let fault = *self.rng.pick(&StoreFault::ALL);
        self.inject_into_store(fault);
        fault
    }

    pub(super) fn inject_into_store(&mut self, fault: StoreFault) {
        self.note(format_args!("the store has a fault: {fault:?}"));
        self.stats.tally.add(Fault::ObjectStore, 1);
        self.promise().store.clone().inject(fault, &mut self.rng);
    }

    /// Returns the branch that the round has proposed, if any.
    fn run_writer(&mut self, index: usize) -> Option<MemberChange> {
        let disk = self.hosts[index].node.disk.survivors(Crash::Clean);
        let mut state_machine = self.intact_state(&disk)?.state_machine;
        let (values, cluster_id) = (DiskValues(disk), self.hosts[index].identity().cluster);
        let repository = Repository(self.promise().store.clone());
        self.promise().backup = Some(repository.clone());
        let ancestry = state_machine.ancestry().clone();
        let member = MemberView {
            now: Duration::ZERO,
            role: MemberRole::Leader,
            applied: Point::of(&state_machine, UnixMs(self.now_ms)),
            digest: state_machine.state().digest(),
            cluster_time: state_machine.time(),
            format: state_machine.format(),
            has_leader: true,
            cluster_id,
            ancestry: ancestry.clone(),
            location_use: LocationUse::None,
            backed_up: 0,
            peers: Default::default(),
            backlog: backlog(&values, state_machine.applied().0).into(),
        };
        let config = WriterConfig { object_bytes: 2_048, ..WriterConfig::default() };
        let mut outcome = RoundOutcome::default();
        let host = OneRound {
            member: member.clone(),
            location: repository.clone(),
            log: &values,
            outcome: &mut outcome,
        };
        write_backup(config, host).now_or_never();
        if outcome.branch.is_some() {
            return outcome.branch;
        }
        if let Some(timeline) = outcome.copy_to {
            let folder = repository.timeline(timeline);
            let upload = CopyUpload::new(folder, member.applied, member.digest, 1 << 16);
            copy(upload, &mut state_machine, &values);
        }
        let catalog = repository.of_cluster(&ancestry).and_then(|backup| backup.catalog());
        let period = catalog.ok().and_then(|catalog| catalog.periods().pop());
        if let Some((start, end)) = period.filter(|(_, end)| end.index == member.applied.index) {
            self.count(if start.index < end.index { "backs up the log" } else { "takes a copy" });
            self.promise().backed_up = (keys_of(&state_machine), cluster_id);
        }
        None
    }
}

/// A host that suspends its writer for good after one round, or at a branch.
struct OneRound<'a> {
    member: MemberView,
    location: Repository,
    log: &'a DiskValues<SimDisk>,
    outcome: &'a mut RoundOutcome,
}

/// What the writer has asked for.
#[derive(Default)]
struct RoundOutcome {
    branch: Option<MemberChange>,
    /// The timeline that needs a full copy.
    copy_to: Option<TimelineId>,
}

impl AsyncStore for OneRound<'_> {
    async fn execute(&mut self, request: Request) -> StoreResult {
        self.location.execute(request).await
    }
}

impl Host for OneRound<'_> {
    async fn view(&mut self) -> MemberView {
        self.member.clone()
    }

    async fn read_entry(&mut self, index: u64) -> Option<(u64, Vec<u8>)> {
        self.member.backlog.read(index, self.log)
    }

    async fn publish(&mut self, _: &Progress) {}

    async fn create_folder(&mut self, _: TimelineId) -> Result<(), BackupError> {
        unreachable!("the location is an object store")
    }

    async fn record_use(&mut self, location_use: LocationUse) -> Result<(), BackupError> {
        self.member.location_use = location_use;
        Ok(())
    }

    async fn read_index(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    async fn branch(&mut self, change: MemberChange) -> Result<(), BackupError> {
        self.outcome.branch = Some(change);
        pending().await
    }

    async fn commit_empty(&mut self) -> Result<(), BackupError> {
        Err(BackupError::member("the cluster does not run during a round"))
    }

    async fn sleep(&mut self, duration: Duration) {
        self.member.now += duration;
    }

    async fn check_key(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    async fn start_job(&mut self, _: BackupJob, timeline: TimelineId, work: Work) {
        self.outcome.copy_to = matches!(work, Work::FullCopy).then_some(timeline);
    }

    async fn wait(&mut self, _: Duration) -> Option<Event> {
        pending().await
    }
}

/// The entries on a disk up to the index `last`.
fn backlog(values: &DiskValues<SimDisk>, last: u64) -> Backlog {
    let (backlog, remains) = (Backlog::new(usize::MAX), scan(&values.0).expect("it has power"));
    let entries = remains.into_iter().flat_map(|remains| remains.runs).flat_map(|run| run.entries);
    for entry in entries.filter(|entry| entry.index <= last) {
        let (segment, offset) = (entry.at.segment, entry.at.offset);
        let data = values.read(&ValueAt { segment, offset, len: entry.len, crc: entry.crc });
        let data = data.expect("the scan has checked it").into_owned().into();
        let location = Some(entry.at);
        backlog.add(&[Committed { index: entry.index, term: entry.term, data, location }]);
    }
    backlog
}

/// Leaves the copy unfinished if a value is corrupt.
fn copy(mut upload: CopyUpload, state_machine: &mut StateMachine, values: &DiskValues<SimDisk>) {
    let mut sending = Sending::begin(state_machine, HoldPurpose::FullCopy);
    let (head, mut rows) = (sending.head(), Vec::new());
    loop {
        match sending.frame(state_machine, values, 100, 1 << 16, &mut rows) {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => return,
        }
    }
    for frame in [head, rows, sending.end().expect("nothing revokes it")] {
        upload.add(&frame).expect("a store in memory");
    }
    upload.finish(&|| {}).expect("a store in memory");
}
