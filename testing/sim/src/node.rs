//! One member with its disk, clock and process.

use std::time::Duration;

use quorate_diagnosis::{RecentSyncs, work_problem};
use quorate_driver::Work;
use quorate_log::DiskErrorKind;
use quorate_member::{Monotonic, Now};
use quorate_planted::planted;
use quorate_proto::inspect::MemberStatus;
use quorate_store::UnixMs;
use quorate_store::command::RequestId;

use crate::disk::{Crash, SimDisk};
use crate::member::{Bootstrap, MemberEvent, RecoveredState, SimMember, StopReason, TICK_MS};
use crate::plan::Plan;
use crate::rng::Rng;

/// Each of the member's threads runs at least this often, in milliseconds.
pub(crate) const THREAD_INTERVAL_MS: u64 = 50;
/// The member records the end of its log after this time without requests, in milliseconds.
const IDLE_MS: u64 = 100;
/// What a correct wall clock shows when a run begins.
const WALL_START: u64 = 1_700_000_000_000;

/// Member, incarnation, and request number.
pub(crate) type ReadKey = (u64, u64, u64);

#[derive(Default)]
pub(crate) struct SimNode {
    pub(crate) bootstrap: Bootstrap,
    pub(crate) disk: SimDisk,
    pub(crate) plan: Plan,
    pub(crate) member: Option<SimMember>,
    /// Number of its current process; 0 before the first start.
    pub(crate) life: u64,
    /// Counts the requests since the last start.
    pub(crate) counter: u64,
    pub(crate) starts_ms: u64,
    /// The process is paused until this time.
    pub(crate) paused_ms: u64,
    /// The disk is stalled until this time.
    pub(crate) stalled_ms: u64,
    pub(crate) applied: u64,
    /// Since when all voters know of its removal.
    pub(crate) known_ms: Option<u64>,
    pub(crate) removed_index: Option<u64>,
    /// How many times slower its disk is than usual.
    pub(crate) disk_pace: u64,
    /// Number of new checkpoints needed until none contains a diverged state.
    pub(crate) diverged_checkpoints: u8,
    /// Its state may have differed from the others' up to this index. A report of that may arrive
    /// after the difference has ended.
    pub(crate) diverged_until: u64,
    /// Number of new checkpoints needed until a restart no longer reads a value that was repaired.
    /// The replay of an entry before the repair would fail, and cost the member its log.
    pub(crate) repair_checkpoints: u8,
    /// A file on its disk was corrupted on purpose.
    pub(crate) is_corrupt: bool,
    /// Whether `is_corrupt` was ever true.
    pub(crate) was_corrupt: bool,
    /// Its disk is full, or was a moment ago.
    pub(crate) may_lack_space: bool,
    /// Its disk was replaced with an older copy.
    pub(crate) is_old: bool,
    /// It never starts again: it was removed, or must be.
    pub(crate) is_gone: bool,
    /// When it publishes its start again; `None` once that is committed.
    pub(crate) publishes_ms: Option<u64>,
    /// Whether it leads, and its term, as last reported.
    pub(crate) role: (bool, u64),
    /// How long each write of the log takes, in milliseconds; 0 for the usual, random time.
    pub(crate) sync_ms: u64,
    /// When the write in flight ends, and its number of requests: 0 for the end record.
    slow_write: Option<(u64, usize)>,
    recent_syncs: RecentSyncs,
    clock: Clock,
    next_tick_ms: u64,
    pub(crate) last_turn_ms: u64,
    last_disk_ms: u64,
    last_busy_ms: u64,
}

#[derive(Clone, Debug, Default)]
struct Clock {
    started_ms: u64,
    /// The monotonic clock at `started_ms`.
    offset: u64,
    /// Speed in thousandths of virtual time, at most 1000: clocks may be slow but not fast.
    speed: u64,
    wall_jump_ms: u64,
}

impl SimNode {
    pub(crate) fn new(bootstrap: Bootstrap, plan: Plan, starts_ms: u64) -> Self {
        Self { bootstrap, plan, starts_ms, disk_pace: 1, ..Self::default() }
    }

    pub(crate) fn now(&self, now_ms: u64) -> Now {
        let mut since = (now_ms - self.clock.started_ms) * self.clock.speed / 1000;
        if planted!(WallClock) {
            since += self.clock.wall_jump_ms;
        }
        Now {
            monotonic: Monotonic(self.clock.offset + since),
            wall: UnixMs(WALL_START + now_ms + self.clock.wall_jump_ms),
        }
    }

    /// Whether its process is running and not paused.
    pub(crate) fn is_awake(&self, now_ms: u64) -> bool {
        self.member.is_some() && self.paused_ms <= now_ms
    }

    /// Whether its process is running and not quarantined.
    pub(crate) fn is_serving(&self) -> bool {
        self.member.as_ref().is_some_and(|member| !member.is_quarantined())
    }

    /// Whether it serves, and its state and all its values are correct.
    pub(crate) fn is_sound(&self) -> bool {
        self.is_serving() && !self.may_diverge() && !self.is_corrupt
    }

    pub(crate) fn start(
        &mut self,
        now_ms: u64,
        speed: u64,
        rng: &mut Rng,
    ) -> Result<RecoveredState, StopReason> {
        self.clock = Clock {
            started_ms: now_ms,
            offset: rng.below(1 << 40),
            speed,
            wall_jump_ms: self.clock.wall_jump_ms,
        };
        self.life += 1;
        (self.paused_ms, self.slow_write) = (0, None);
        self.recent_syncs = RecentSyncs::default();
        self.publishes_ms = Some(now_ms);
        (self.next_tick_ms, self.last_turn_ms, self.last_disk_ms) = (now_ms, now_ms, now_ms);
        // Gives each start different election timeouts.
        let plan = Plan { seed: rng.next(), ..self.plan.clone() };
        let now = self.now(now_ms);
        let (mut member, found) = SimMember::open(&self.disk, &plan, now, &self.bootstrap)?;
        member.is_corrupt = self.is_corrupt;
        self.member = Some(member);
        Ok(found)
    }

    /// # Panics
    /// If the member is down.
    pub(crate) fn running(&self) -> &SimMember {
        self.member.as_ref().expect("a running member")
    }

    pub(crate) fn running_mut(&mut self) -> &mut SimMember {
        self.member.as_mut().expect("a running member")
    }

    /// The part of its running member's status that a simulated machine has.
    pub(crate) fn report(&self, now_ms: u64) -> MemberStatus {
        let member = self.running();
        let quarantine = member.consensus().quarantine().map(|reason| format!("{reason:?}"));
        MemberStatus {
            quarantine: quarantine.unwrap_or_default(),
            is_cut_off: member.status().is_cut_off(),
            work_problems: member.driver().problems().iter().cloned().map(work_problem).collect(),
            slow_syncs: self.recent_syncs.slow(Duration::from_millis(now_ms)),
            ..MemberStatus::default()
        }
    }

    /// The id for the next request to its running member.
    pub(crate) fn next_request(&mut self) -> RequestId {
        self.counter += 1;
        let (member, incarnation) = (self.running().id, self.running().incarnation());
        RequestId { member, incarnation, counter: self.counter }
    }

    /// Starts a linearizable read at its running member.
    pub(crate) fn read(&mut self) -> ReadKey {
        let RequestId { member, incarnation, counter } = self.next_request();
        self.running_mut().read(counter);
        (member, incarnation, counter)
    }

    /// Whether its state has diverged or soon will.
    pub(crate) fn is_diverging(&self) -> bool {
        self.member.as_ref().is_some_and(SimMember::is_diverging)
    }

    /// Whether its state has diverged, or might after a restart.
    pub(crate) fn may_diverge(&self) -> bool {
        self.is_diverging() || self.diverged_checkpoints > 0
    }

    /// Kills its process, perhaps with a power failure, and sets the time of the next start.
    pub(crate) fn end(&mut self, crash: Crash, starts_ms: u64) {
        self.member = None;
        self.applied = 0;
        self.disk = self.disk.survivors(crash);
        self.starts_ms = starts_ms;
    }

    pub(crate) fn jump_wall(&mut self, ms: u64) {
        self.clock.wall_jump_ms = ms;
    }

    /// Plans a disk fault during one of the next operations.
    pub(crate) fn draw_fault(&self, rng: &mut Rng) {
        let at = self.disk.effects() + rng.below(150);
        match rng.below(6) {
            0 => self.disk.refuse_at(at, DiskErrorKind::Other),
            _ => self.disk.crash_at(at),
        }
    }

    /// Runs some of the member's threads, and those that have waited for `THREAD_INTERVAL_MS`.
    pub(crate) fn run_threads(
        &mut self,
        now_ms: u64,
        rng: &mut Rng,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        if self.stalled_ms <= now_ms {
            self.use_disk(now_ms, rng)?;
        }
        if self.disk.is_without_power() {
            return Ok(());
        }
        if rng.one_in(2) || now_ms - self.last_turn_ms >= THREAD_INTERVAL_MS {
            self.turn(now_ms, out)?;
        }
        Ok(())
    }

    /// Runs one iteration of the member's event loop.
    pub(crate) fn turn(
        &mut self,
        now_ms: u64,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        self.last_turn_ms = now_ms;
        let ticked = now_ms >= self.next_tick_ms;
        if ticked {
            self.next_tick_ms = now_ms + TICK_MS;
        }
        let now = self.now(now_ms);
        self.running_mut().turn(now, ticked, out)?;
        self.applied = self.applied.max(self.running().state_machine.applied().0);
        Ok(())
    }

    fn use_disk(&mut self, now_ms: u64, rng: &mut Rng) -> Result<(), StopReason> {
        let pace = self.disk_pace;
        if self.sync_ms > 0 {
            self.run_slow_disk(now_ms, rng)?;
        } else if rng.one_in(3 * pace) || now_ms - self.last_disk_ms >= THREAD_INTERVAL_MS * pace {
            self.run_disk(now_ms)?;
        }
        let (prepare, walk) = (rng.one_in(4), rng.below(3));
        let member = self.running_mut();
        if prepare {
            member.work_on_files();
        }
        member.work_on(Work::ReceiveState);
        member.work_on([Work::Checkpoint, Work::Reclaim, Work::SendState][walk as usize]);
        Ok(())
    }

    /// Runs one iteration of the disk thread.
    pub(crate) fn run_disk(&mut self, now_ms: u64) -> Result<(), StopReason> {
        self.last_disk_ms = now_ms;
        if !self.running().log_is_idle() {
            self.last_busy_ms = now_ms;
            self.record_sync(now_ms, 0);
        } else if now_ms - self.last_busy_ms < IDLE_MS {
            return Ok(());
        }
        self.running_mut().run_log(usize::MAX)
    }

    fn record_sync(&mut self, now_ms: u64, took_ms: u64) {
        self.recent_syncs.record(Duration::from_millis(now_ms), Duration::from_millis(took_ms));
    }

    /// Requests that arrive during a write wait for the next one, also for the end record.
    fn run_slow_disk(&mut self, now_ms: u64, rng: &mut Rng) -> Result<(), StopReason> {
        if let Some((_, count)) = self.slow_write.take_if(|(end_ms, _)| *end_ms <= now_ms) {
            self.last_busy_ms = now_ms;
            self.record_sync(now_ms, self.sync_ms);
            self.running_mut().run_log(count)?;
        }
        let (count, is_marked) = self.running().log_queue();
        let is_due = count > 0 || !is_marked && now_ms - self.last_busy_ms >= IDLE_MS;
        if is_due && self.slow_write.is_none() {
            let end_ms = now_ms + self.sync_ms - rng.below(self.sync_ms / 10 + 1);
            self.slow_write = Some((end_ms, count));
        }
        Ok(())
    }
}
