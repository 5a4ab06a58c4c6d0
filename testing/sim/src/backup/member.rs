//! A member: its state, its clock, what it believes about its role, and its current process.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quorate_backup::{
    Backlog, BackupError, BackupJob, BackupWriter, CopyUpload, Effect, Expiry, Input, KeyFile,
    LocationUse, MemberRole, MemberView, Point, Request, StoreResult, WriterConfig, WriterStatus,
};
use quorate_member::transfer::Sending;
use quorate_member::{Purged, StateMachine};
use quorate_store::TimelineId;
use quorate_store::{UnixMs, Values};

use super::bucket::{BucketClient, Sender};
use super::history::{EPOCH_MS, FIRST_INDEX, History, MemberLog};
use super::plan::BackupPlan;
use crate::cluster::{Barrier, Ticket};
use crate::member::SimMember;

/// The content of each key file at the start of a run is 32 times this byte.
pub(super) const ORIGINAL_KEY: u8 = b'a';

pub(super) struct BackupMember {
    pub(super) cluster: usize,
    pub(super) state_machine: StateMachine,
    /// The entries up to this index are no longer in its log.
    pub(super) reclaimed_index: u64,
    /// It believes that it leads until this time.
    pub(super) leads_until: u64,
    /// It hears nothing from its cluster until this time.
    pub(super) isolated_until: u64,
    /// Its state is wrong until this time.
    pub(super) quarantined_until: u64,
    /// The error of its wall clock in milliseconds, and until when it has it.
    pub(super) clock_error: (i64, u64),
    /// The content of its key file is 32 times this byte.
    pub(super) key_on_disk: u8,
    /// What its data directory says about the location.
    pub(super) location_use: LocationUse,
    pub(super) process: Process,
    /// With Raft: the number of the member's process. 0 while it is down.
    pub(super) life: u64,
    /// With Raft: its process is paused or down.
    pub(super) is_asleep: bool,
}

/// What a member loses when it restarts.
pub(super) struct Process {
    pub(super) writer: BackupWriter,
    pub(super) backlog: Backlog,
    pub(super) key_file: KeyFile,
    /// What the writer's thread does next, and when.
    pub(super) next: (u64, WriterEvent),
    /// Inputs that wait until the writer is idle.
    pub(super) inbox: VecDeque<Input>,
    /// The background threads, and when each continues. The writer has abandoned all but the last.
    pub(super) jobs: Vec<(u64, BackupJob, JobStage)>,
    /// When its last successful full copy began.
    pub(super) last_copy_ms: Option<u64>,
    started_ms: u64,
}

pub(super) enum WriterEvent {
    Wake,
    Call(Call),
    Confirm(Barrier, Confirmation),
}

/// A read or an empty command, for which a thread waits.
pub(super) struct Confirmation {
    pub(super) began_ms: u64,
    /// With Raft, once it was sent.
    pub(super) ticket: Option<Ticket>,
}

/// A request on its way to the store, or its outcome on the way back.
pub(super) enum Call {
    Sent(Request),
    Returning(StoreResult),
}

#[allow(clippy::large_enum_variant, reason = "a member has only a few jobs")]
pub(super) enum JobStage {
    /// Waits for the empty command of a full copy.
    Propose(Confirmation, TimelineId),
    Copy(Box<CopyJob>),
    Expire(Expiry, Call),
    Search(TimelineId),
}

pub(super) struct CopyJob {
    pub(super) began_ms: u64,
    pub(super) sending: Sending,
    pub(super) upload: CopyUpload,
    pub(super) client: Rc<BucketClient>,
}

impl Process {
    /// Starts at `now`, with a key file that consists of `key`.
    pub(super) fn new(plan: &BackupPlan, now: u64, key: u8, seed: u64) -> Self {
        let key_file = KeyFile::new("key".into());
        key_file.secret(&read_key(key)).expect("the key is valid");
        Self {
            writer: BackupWriter::new(WriterConfig { seed, ..plan.writer }),
            backlog: Backlog::new(plan.backlog_entries),
            key_file,
            next: (now, WriterEvent::Wake),
            inbox: VecDeque::new(),
            jobs: Vec::new(),
            last_copy_ms: None,
            started_ms: now,
        }
    }

    /// Passes an input to the writer, as soon as that is idle.
    pub(super) fn notify(&mut self, input: Input, now: u64) {
        self.inbox.push_back(input);
        if let (at, WriterEvent::Wake) = &mut self.next {
            *at = now;
        }
    }

    /// The monotonic clock, which restarts with each process.
    fn uptime(&self, now: u64) -> Duration {
        Duration::from_millis(now - self.started_ms)
    }
}

impl BackupMember {
    pub(super) fn new(cluster: usize, plan: &BackupPlan, now: u64, seed: u64) -> Self {
        Self {
            cluster,
            state_machine: StateMachine::genesis([]),
            reclaimed_index: 0,
            leads_until: 0,
            isolated_until: 0,
            quarantined_until: 0,
            clock_error: (0, 0),
            key_on_disk: ORIGINAL_KEY,
            location_use: LocationUse::None,
            process: Process::new(plan, now, ORIGINAL_KEY, seed),
            life: 0,
            is_asleep: false,
        }
    }

    pub(super) fn wall(&self, now: u64) -> UnixMs {
        let (error_ms, until) = self.clock_error;
        UnixMs((EPOCH_MS + now).saturating_add_signed(if now < until { error_ms } else { 0 }))
    }

    pub(super) fn role(&self, now: u64) -> MemberRole {
        match (now < self.quarantined_until, now < self.leads_until) {
            (true, _) => MemberRole::Quarantined,
            (false, true) => MemberRole::Leader,
            (false, false) => MemberRole::Follower,
        }
    }

    pub(super) fn sender(&self) -> Sender {
        let secret = self.process.key_file.secret(&read_key(self.key_on_disk));
        Sender { cluster: self.cluster, key: secret.expect("the key is valid").key()[0] }
    }

    pub(super) fn check_key(&self) -> Result<(), BackupError> {
        let read = read_key(self.key_on_disk);
        self.process.key_file.check_unchanged(&read)
    }

    pub(super) fn status(&self, now: u64) -> WriterStatus {
        let progress = self.process.writer.progress();
        progress.status(self.process.uptime(now), self.wall(now))
    }

    /// Applies all committed entries. Returns false if the member is isolated.
    pub(super) fn catch_up(&mut self, history: &History, now: u64) -> bool {
        if now < self.isolated_until {
            return false;
        }
        for index in self.state_machine.applied().0 + 1..=history.last_index() {
            let batch = std::slice::from_ref(&history.entry(index).committed);
            let applied = self.state_machine.apply(batch, history);
            applied.expect("a committed entry can be applied");
            self.process.backlog.add(batch);
        }
        while self.state_machine.purge(usize::MAX) == Purged::Part {}
        true
    }

    /// Fills the backlog of a new process with the entries after its checkpoint.
    pub(super) fn replay_log(&mut self, history: &History, checkpoint_index: u64) {
        for index in FIRST_INDEX.max(checkpoint_index + 1)..=self.state_machine.applied().0 {
            let batch = std::slice::from_ref(&history.entry(index).committed);
            self.process.backlog.add(batch);
        }
    }

    /// In a run with Raft, `real` has the state and the log.
    pub(super) fn step_writer(
        &mut self,
        input: Input,
        history: &History,
        real: Option<&SimMember>,
        now: u64,
    ) -> Effect {
        let (role, reclaimed_index) = (self.role(now), self.reclaimed_index);
        let log = MemberLog { history, reclaimed_index };
        let state_machine = real.map_or(&self.state_machine, |real| &real.state_machine);
        let view = MemberView {
            now: self.process.uptime(now),
            role,
            applied: Point::of(state_machine, self.wall(now)),
            // If a quarantined member uploads this, restores fail.
            digest: state_machine.state().digest() ^ u64::from(role == MemberRole::Quarantined),
            cluster_time: state_machine.time(),
            has_leader: now >= self.isolated_until,
            cluster_id: history.cluster_id,
            ancestry: history.ancestry(state_machine),
            location_use: self.location_use,
            backed_up: real.map_or(history.backed_up, |real| real.consensus().backed_up()),
            backlog: (real.and_then(|real| real.backlog.as_ref())).unwrap_or(&self.process.backlog),
            log: real.map_or(&log as &dyn Values, |real| &real.values),
        };
        let effect = self.process.writer.step(input, &view);
        if let Some(real) = real {
            real.uploaded.set(self.process.writer.progress().uploaded());
        }
        effect
    }
}

fn read_key(key: u8) -> impl Fn(&Path) -> io::Result<quorate_secret::Secret> {
    move |_| Ok(vec![key; 32].into())
}
