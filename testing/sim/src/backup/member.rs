//! A member: its state, its clock, what it believes about its role, and its current process.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::{
    Backlog, BackupError, BackupJob, CopyUpload, Event, KeyFile, LocationUse, MemberRole, Progress,
    WriterConfig, WriterStatus,
};
use quorate_member::transfer::Sending;
use quorate_member::{Purged, StateMachine};
use quorate_store::{TimelineId, UnixMs};

use super::bucket::{BucketClient, Sender};
use super::history::{EPOCH_MS, FIRST_INDEX, History};
use super::plan::BackupPlan;
use super::task::Task;
use crate::cluster::Ticket;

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
    pub(super) config: WriterConfig,
    /// `None` before its start, and while it runs.
    pub(super) writer: Option<Task>,
    /// When the writer continues.
    pub(super) wakes_at: u64,
    /// The writer has checked its key, and has not slept since.
    pub(super) has_ended_round: bool,
    pub(super) progress: Progress,
    pub(super) backlog: Arc<Backlog>,
    pub(super) key_file: KeyFile,
    /// Events that wait until the writer is idle.
    inbox: VecDeque<Event>,
    is_idle: bool,
    /// The background threads, and when each continues. The writer has abandoned all but the last.
    pub(super) jobs: Vec<(u64, BackupJob, JobStage)>,
    /// When the store last received a write of each name from its writer.
    pub(super) written_ms: BTreeMap<String, u64>,
    /// When its last successful full copy began.
    pub(super) last_copy_ms: Option<u64>,
    started_ms: u64,
}

/// A read or an empty command, for which a thread waits.
pub(super) struct Confirmation {
    pub(super) began_ms: u64,
    /// With Raft, once it was sent.
    pub(super) ticket: Option<Ticket>,
}

pub(super) enum JobStage {
    /// Waits for the empty command of a full copy.
    Propose(Confirmation, TimelineId),
    Copy(Box<CopyJob>),
    Expire(Task),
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
            config: WriterConfig { seed, ..plan.writer },
            writer: None,
            wakes_at: now,
            has_ended_round: false,
            progress: Progress::default(),
            backlog: Arc::new(Backlog::new(plan.backlog_entries)),
            key_file,
            is_idle: false,
            inbox: VecDeque::new(),
            jobs: Vec::new(),
            written_ms: BTreeMap::new(),
            last_copy_ms: None,
            started_ms: now,
        }
    }

    /// Passes an event to the writer, as soon as that is idle.
    pub(super) fn notify(&mut self, event: Event, now: u64) {
        self.inbox.push_back(event);
        if self.is_idle {
            self.wakes_at = now;
        }
    }

    /// Lets the writer wait for an event, and returns until when.
    pub(super) fn idle(&mut self, now: u64, timeout: Duration) -> u64 {
        self.is_idle = true;
        if self.inbox.is_empty() { now + timeout.as_millis() as u64 } else { now }
    }

    /// Ends that wait.
    pub(super) fn wake(&mut self) -> Option<Event> {
        self.is_idle = false;
        self.inbox.pop_front()
    }

    /// The monotonic clock, which restarts with each process.
    pub(super) fn uptime(&self, now: u64) -> Duration {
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
        self.process.progress.status(self.process.uptime(now), self.wall(now))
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
}

fn read_key(key: u8) -> impl Fn(&Path) -> io::Result<quorate_secret::Secret> {
    move |_| Ok(vec![key; 32].into())
}
