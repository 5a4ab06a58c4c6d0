//! One member with its clients, disk and clocks, advanced step by step.
//!
//! Owns virtual time and the order of all events, which the plan's seed determines. Every failed
//! check panics; the message names the broken promise if there is one.

mod script;

use quorate_log::{Disk as _, DiskErrorKind, LogError};
use quorate_member::OpenError;
use quorate_planted::planted;
use quorate_store::command::Operation;
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, ClusterTime, Command, MemberChange, Requester, StorageId,
};

use crate::compare::READS;
use crate::disk::{Crash, SimDisk};
use crate::ledger::describe;
use crate::member::{ALONE, Bootstrap, MemberEvent, SimMember, StopReason};
use crate::node::{SimNode, THREAD_INTERVAL_MS};
use crate::oracle::Oracle;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use crate::watchers::Watcher;
use crate::workload;

/// Maximum delay before an active leader expires a lease or TTL (P5), in milliseconds.
const LATE_MS: u64 = 1000;

/// The alarm that the member itself raises.
const LOCAL_ALARM: Alarm = Alarm { member: 7, kind: AlarmKind::NoSpace };

/// A member in its simulated environment.
pub struct World {
    pub(crate) node: SimNode,
    rng: Rng,
    trace: Trace,
    oracle: Oracle,
    /// Virtual time, in milliseconds.
    now_ms: u64,
    started_ms: u64,
    /// Cluster time at `started_ms`.
    cluster_at_start: ClusterTime,
    /// When the member's last pause ended.
    awake_since_ms: u64,
    /// Whether the member has become the leader since it started.
    leads: bool,
    /// Pending reads, each with the last index that was acknowledged when the read was requested.
    reads: Vec<(u64, u64)>,
    newest_checkpoint: u64,
    /// Event counts, with which tests check that the run covered something.
    pub(crate) stats: MemberStats,
}

/// Event counts of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberStats {
    /// Checkpoints taken.
    pub checkpoints: u64,
    /// Rounds of reclaiming that emptied segments.
    pub reclaims: u64,
    /// Commands applied.
    pub applied: u64,
    /// Events delivered to watchers.
    pub watched: u64,
    /// Times that the disk became full.
    pub full_disks: u64,
    /// Starts while the disk was full.
    pub full_disk_starts: u64,
    /// Times that the member stopped and reported that its disk reserve was used up.
    pub used_up: u64,
    /// Statistics of the run.
    pub tally: Tally,
}

impl World {
    /// An empty disk without a running member.
    pub fn new(plan: Plan, trace: Trace) -> Self {
        Self {
            rng: Rng::new(plan.seed),
            node: SimNode::new(Bootstrap::alone(), plan, 0),
            trace,
            oracle: Oracle::default(),
            now_ms: 0,
            started_ms: 0,
            cluster_at_start: ClusterTime(0),
            awake_since_ms: 0,
            leads: false,
            reads: Vec::new(),
            newest_checkpoint: 0,
            stats: MemberStats::default(),
        }
    }

    /// Returns a copy of the world after a power failure, with `disk` as the recovered disk.
    pub fn after_crash(&self, disk: SimDisk) -> Self {
        let mut world = Self::new(self.node.plan.clone(), Trace::Silent);
        world.node.disk = disk;
        world.rng = self.rng.clone();
        world.oracle = self.oracle.clone();
        world.now_ms = self.now_ms + 3000;
        world.stats = self.stats;
        world
    }

    /// The disk as the next process finds it if the member crashes now.
    pub fn survivors(&self, crash: Crash) -> SimDisk {
        self.node.disk.survivors(crash)
    }

    /// Ends the run and returns its trace and event counts.
    pub(crate) fn end(self) -> (Trace, MemberStats) {
        let mut stats = self.stats;
        stats.tally.ms = self.now_ms;
        stats.tally.operations += stats.applied + stats.watched;
        (self.trace, stats)
    }

    /// Starts the member. Returns false if its disk failed meanwhile.
    pub fn start(&mut self) -> bool {
        let started = self.try_start();
        self.survived(started)
    }

    /// Runs `steps` steps. Returns false once the member is down.
    pub fn run(&mut self, steps: u64) -> bool {
        (0..steps).all(|_| {
            let stepped = self.step();
            self.survived(stepped)
        })
    }

    /// Completes all pending work, then runs all checks. Returns false if the disk failed
    /// meanwhile.
    pub fn settle(&mut self) -> bool {
        let settled = self.try_settle();
        self.survived(settled)
    }

    /// Checks that the member acknowledges a write.
    pub fn put_something(&mut self) -> bool {
        for alarm in self.oracle.ledger.model.alarms.clone().into_keys() {
            let (raise, by) = (false, AlarmBy::Client);
            self.propose(&Operation::Alarm { alarm, raise, by });
        }
        let before = self.oracle.ledger.model.revision;
        self.propose(&Operation::Put(workload::simple_put()));
        let settled = self.settle();
        assert!(!settled || self.oracle.ledger.model.revision > before, "nothing was answered");
        settled
    }

    /// Shuts the member down as SIGTERM does.
    pub fn stop(&mut self) -> bool {
        let stopped = self.node.member.take().map_or(Ok(()), SimMember::stop);
        self.trace.note(format_args!("stopped"));
        self.survived(stopped)
    }

    /// Kills the member, as `kill -9` or a power failure does.
    pub fn kill(&mut self, crash: Crash) {
        self.stats.tally.add(Fault::Crash, 1);
        let away = self.rng.below(5000);
        self.node.end(crash, 0);
        if self.rng.one_in(3)
            && let Some((name, at)) = self.node.disk.corrupt_newest_checkpoint(&mut self.rng)
        {
            self.stats.tally.add(Fault::Corruption, 1);
            self.trace.note(format_args!("{name} is corrupt at {at}"));
        }
        self.reads.clear();
        self.newest_checkpoint = 0;
        self.now_ms += away;
        self.trace.note(format_args!("gone by {crash:?} for {away} ms"));
    }

    /// Returns whether the member still runs. It may stop only because its disk failed.
    fn survived(&mut self, result: Result<(), StopReason>) -> bool {
        if let Err(reason) = &result {
            let of_disk =
                matches!(reason, StopReason::Log(_) | StopReason::Open(OpenError::Log(_)));
            let refused = self.node.disk.has_refused() || self.node.disk.was_full();
            let is_excused = self.node.disk.is_without_power() || (of_disk && refused);
            assert!(is_excused, "the member stopped by itself: {reason}");
            let is_full = !self.node.disk.is_without_power() && !self.node.disk.has_refused();
            let reports_it = matches!(
                reason,
                StopReason::Log(LogError::Full(_))
                    | StopReason::Open(OpenError::Log(LogError::Full(_)))
            );
            let spares = self.spares();
            assert!(!is_full || spares == 0, "it stopped with {spares} spare segments: {reason}");
            self.stats.used_up += u64::from(is_full && reports_it);
            self.trace.note(format_args!("stopped: {reason}"));
        }
        let on = result.is_ok() && !self.node.disk.is_without_power();
        if !on {
            self.node.member = None;
        }
        on
    }

    fn try_start(&mut self) -> Result<(), StopReason> {
        let now_ms = self.now_ms;
        (self.started_ms, self.leads) = (now_ms, false);
        let speed = if planted!(FastClock) { 2000 } else { 1000 };
        let found = self.node.start(now_ms, speed, &mut self.rng)?;
        self.trace.note(format_args!(
            "started at {now_ms}: log behind {}, applied {}, torn {}",
            found.start, found.applied, found.torn
        ));
        self.oracle.reopened(&found, now_ms);
        // Cluster time includes the timestamps of entries that are not applied yet.
        let stamps = found.entries.iter();
        let stamps = stamps.filter_map(|entry| Command::stamp_of(&entry.data));
        self.cluster_at_start = stamps.fold(self.oracle.ledger.time(), ClusterTime::max);
        if planted!(LyingDisk) {
            self.node.disk.lie_about_syncs();
        }
        self.oracle.watchers.iter_mut().for_each(Watcher::reconnect);
        let change = MemberChange::Publish {
            name: format!("start {}", found.start),
            client_urls: vec!["http://127.0.0.1:2379".to_owned()],
            storage: StorageId::default(),
        };
        self.propose(&Operation::Member { id: ALONE, change });
        Ok(())
    }

    fn step(&mut self) -> Result<(), StopReason> {
        self.now_ms += self.rng.below(8);
        match self.rng.below(32) {
            0..=13 => {
                let plan = &self.node.plan;
                let operation = workload::request(&mut self.rng, &self.oracle.ledger.model, plan);
                self.propose(&operation);
            }
            14..=16 => self.renew(),
            17..=18 => self.reads.push((self.node.read().2, self.oracle.ledger.last_index())),
            19..=20 => {
                let max = 1 + self.rng.below(6) as usize;
                self.poll_watchers(max);
            }
            21 => self.check_reads(),
            22 => {
                self.node.jump_wall(self.rng.below(100_000_000));
                self.stats.tally.add(Fault::Clock, 1);
            }
            24 if self.rng.one_in(8) => {
                let ms = self.rng.below(4000);
                self.pause(ms);
                self.stats.tally.add(Fault::Pause, 1);
            }
            23 => {
                let until = self.now_ms + self.rng.below(2500);
                while self.now_ms < until {
                    self.now_ms += 1 + self.rng.below(THREAD_INTERVAL_MS - 1);
                    self.run_threads()?;
                }
            }
            _ => {}
        }
        self.run_threads()
    }

    /// Runs some of the member's threads.
    fn run_threads(&mut self) -> Result<(), StopReason> {
        let mut happened = Vec::new();
        let rng = &mut self.rng;
        let run = self.node.run_threads(self.now_ms, rng, &mut happened);
        self.see_all(happened);
        run
    }

    fn see_all(&mut self, happened: Vec<MemberEvent>) {
        for happened in happened {
            self.see(happened);
        }
        let member = self.node.member.as_ref();
        if member.is_some_and(SimMember::leads) && !std::mem::replace(&mut self.leads, true) {
            self.oracle.leads_from(self.now_ms, self.cluster_ms());
        }
        if self.node.last_turn_ms == self.now_ms {
            self.check_times();
        }
    }

    /// Cluster time by the real time since the start.
    fn cluster_ms(&self) -> u64 {
        self.cluster_at_start.0 + self.now_ms - self.started_ms
    }

    fn see(&mut self, happened: MemberEvent) {
        match happened {
            MemberEvent::Applied { entries, .. } => {
                for (entry, outcome) in &entries {
                    if !self.trace.is_silent() {
                        self.trace.note(format_args!(
                            "{}: applies {}",
                            self.now_ms,
                            describe(entry)
                        ));
                    }
                    let outcome = outcome.as_ref().map(|(_, outcome)| outcome);
                    let new = self.oracle.committed(entry, outcome, self.now_ms);
                    self.stats.applied += u64::from(new.is_some());
                }
            }
            MemberEvent::Read(id, index) => {
                let at = self.reads.iter().position(|(read, _)| *read == id);
                let (_, needed) = self.reads.remove(at.expect("a read is answered once"));
                assert!(index >= needed, "P2: a read at {index} misses entry {needed}");
            }
            MemberEvent::Proposes(operation) => {
                self.stats.full_disks +=
                    u64::from(matches!(operation, Operation::Alarm { raise: true, .. }));
                self.propose(&operation);
            }
            MemberEvent::Reclaimed => self.stats.reclaims += 1,
            MemberEvent::Logs(event) => self.trace.note(format_args!("{event:?}")),
            MemberEvent::Dials(_)
            | MemberEvent::SendsState(_)
            | MemberEvent::ReadsBack
            | MemberEvent::DiskStalled(_)
            | MemberEvent::NotDone(_)
            | MemberEvent::Diverged { .. }
            | MemberEvent::Quarantined
            | MemberEvent::Installed(_) => {
                panic!("a member alone has nobody to write to")
            }
            MemberEvent::CheckpointTaken(index) => {
                let newer = index > self.newest_checkpoint;
                assert!(newer, "two checkpoints of index {index} count as two");
                self.newest_checkpoint = index;
                self.stats.checkpoints += 1;
                self.trace.note(format_args!("checkpoint of index {index} taken"));
            }
        }
    }

    /// P5: no lease or TTL is overdue, once the member has run for long enough.
    fn check_times(&self) {
        let now_ms = self.now_ms;
        if now_ms - self.started_ms.max(self.awake_since_ms) < LATE_MS {
            return;
        }
        for (id, lease) in &self.oracle.ledger.model.leases {
            let late = now_ms.saturating_sub(lease.ends);
            assert!(late <= LATE_MS, "P5: lease {id} is {late} ms late");
        }
        for (at, path, _) in self.oracle.ledger.model.dues().into_keys() {
            let late = self.cluster_ms().saturating_sub(at);
            let path = String::from_utf8_lossy(path);
            assert!(late <= LATE_MS, "P5: {path} is {late} ms late");
        }
    }

    /// Whether the disk is full or the member's own alarm is active.
    pub(crate) fn is_low_on_space(&self) -> bool {
        let alarms = &self.oracle.ledger.model.alarms;
        let is_low_on_space = self.node.member.as_ref().is_some_and(SimMember::is_low_on_space);
        is_low_on_space || alarms.get(&LOCAL_ALARM) == Some(&AlarmBy::Member)
    }

    /// Whether any of the disk reserve is left, including a partly written checkpoint.
    pub(crate) fn has_reserve(&self) -> bool {
        let exists = |name| self.node.disk.len(name).is_ok_and(|bytes| bytes > 0);
        exists("checkpoint.spare") || exists("checkpoint.tmp") || self.spares() > 0
    }

    /// Number of segments in the disk reserve; 0 if the power is off.
    pub(crate) fn spares(&self) -> usize {
        let segment_bytes = u64::from(self.node.plan.segment_bytes);
        let mut names = self.node.disk.list().unwrap_or_default();
        names.retain(|name| name.ends_with(".spare") && name != "checkpoint.spare");
        names.retain(|name| self.node.disk.len(name) == Ok(segment_bytes));
        names.len()
    }

    fn propose(&mut self, operation: &Operation) {
        if self.node.running().is_low_on_space() && operation.growth_bytes().is_some() {
            // The server rejects it before it reaches the log.
            return;
        }
        self.oracle.requests.send(&mut self.node, &Requester::Anonymous, operation, self.now_ms);
    }

    /// Checks the remaining TTL of a lease, and sometimes renews it.
    fn renew(&mut self) {
        let now_ms = self.now_ms;
        let now = self.node.now(now_ms);
        let id = 1 + self.rng.below(5) as i64;
        let member = self.node.running();
        if !member.leads() {
            return;
        }
        let Some(lease) = self.oracle.ledger.model.leases.get(&id).copied() else {
            return;
        };
        let left = member.consensus().lease_left(now, id);
        let left_ms = left.expect("a lease that exists").left_ms;
        let expected = lease.ends.saturating_sub(now_ms);
        assert_eq!(left_ms, expected, "P5: what is left of lease {id}");
        if self.rng.one_in(2) && !self.keep_alive(id) {
            assert!(now_ms >= lease.ends, "P5: lease {id} is not renewed");
        }
    }

    fn check_reads(&mut self) {
        let member = self.node.running();
        if self.oracle.is_caught_up(member) {
            self.oracle.ledger.check_reads(member, &mut self.rng);
            self.stats.tally.operations += READS;
        }
    }

    fn poll_watchers(&mut self, max: usize) {
        let member = self.node.running();
        if !self.oracle.is_caught_up(member) {
            return;
        }
        self.stats.watched += self.oracle.poll_watchers(member, max) as u64;
    }

    fn try_settle(&mut self) -> Result<(), StopReason> {
        let mut rounds = 0;
        loop {
            self.now_ms += 10;
            self.run_threads()?;
            if self.node.disk.is_without_power() {
                return Ok(());
            }
            let member = self.node.running();
            if member.leads() && member.is_quiet() && member.unfinished().is_none() {
                break;
            }
            rounds += 1;
            let state = (member.leads(), member.is_quiet(), member.unfinished());
            assert!(rounds < 10_000, "P10: the member does not come to rest: {state:?}");
        }
        assert!(self.reads.is_empty(), "every read is answered");
        let member = self.node.running();
        assert!(self.oracle.is_caught_up(member), "P1: a leader has applied everything");
        self.stats.watched += self.oracle.poll_watchers(member, usize::MAX) as u64;
        self.oracle.ledger.check_reads(member, &mut self.rng);
        self.oracle.check_all(member);
        self.trace.note(format_args!(
            "settled at {}: index {}, revision {}, {} effects",
            self.now_ms,
            self.oracle.ledger.last_index(),
            self.oracle.ledger.model.revision,
            self.node.disk.effects()
        ));
        Ok(())
    }

    /// Plans a disk fault during one of the next operations.
    pub(crate) fn draw_fault(&mut self) {
        let at = self.node.disk.effects() + self.rng.below(150);
        self.stats.tally.add(Fault::Disk, 1);
        match self.rng.below(8) {
            0 => {}
            1 => self.node.disk.refuse_at(at, DiskErrorKind::Other),
            2 => self.node.disk.refuse_at(at, DiskErrorKind::Full),
            _ => self.node.disk.crash_at(at),
        }
    }

    /// Chooses which unsynced writes survive a crash.
    pub(crate) fn draw_crash(&mut self) -> Crash {
        Crash::draw(&mut self.rng, self.node.plan.sector_bytes)
    }
}
