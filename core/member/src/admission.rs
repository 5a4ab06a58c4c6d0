//! Admission of writes: the one function that says whether a write is proposed, waits, or is
//! refused. The server and the simulator both call it, under one lock of the state.
//!
//! An entry in the log cannot be refused any more: a member that has no disk space for it stops. So
//! each member checks the writes of its own clients first. The rule is: count what is really held,
//! wait before refusing, and refuse only what would not fit. [`Admission::step`] checks in turn:
//!
//! 1. The permission, and the cost of the command.
//! 2. Memory for its response, if that is long.
//! 3. Space. A write that makes the state grow is refused if the quota or the memory is full, the
//!    disk is down to its reserve, or any member has raised the NOSPACE alarm. [`Maintenance`]
//!    raises and clears that. The quota has a reserve for some writes: see
//!    `maintenance::quota`. It never refuses the renewal of a v2 TTL. Only memory limits users and
//!    roles, as etcd accepts them with a full quota.
//! 4. Room among the writes in flight ([`Queue`]). They reach the log even if the disk fills up
//!    meanwhile, so they must fit into the reserve: docs/decisions/006-full-disk.md. Further writes
//!    wait in line.
//!
//! Nearly all writes pass at the first call. One without space gets a second and a third chance,
//! because the member's view may be out of date:
//!
//! ```text
//! no space -> catch up with the leader -> wait for the purge -> wait for the alarm -> refuse
//!                 `-> admit                   `-> admit
//! ```
//!
//! ADMISSION-1: admitted writes do not use up the reserve. This assumes that a segment is prepared,
//!     and an alarm is committed, faster than clients fill a segment.
//! ADMISSION-2: deletes and compactions are never refused for space, nor a member's own alarm for a
//!     full queue.
//! ADMISSION-3: a refusal for space is linearizable, and does not count compacted versions.
//! ADMISSION-4: as in etcd, the alarm is raised before the client learns of the refusal.
//! ADMISSION-5: once space is freed, writes are admitted again without an operator.
//! ADMISSION-6: the quota, disk and memory of a member without a vote do not count. The voters
//!     raise the alarm once its clients have overrun theirs.
//! ADMISSION-7: a write is refused for a full queue only after its timeout, or if the writes that
//!     wait have used up their memory. They are admitted in the order of their arrival.
//! ADMISSION-8: a full quota ends no lock of v2.
//! ADMISSION-9: a member adds at most its share of the free memory that it sees to users and roles,
//!     with all its writes in flight. So a burst does not outgrow the memory of a voter, except by
//!     the shares of members that have not applied it yet. A change that adds no memory is never
//!     refused for space.
//!
//! [`Maintenance`]: crate::Maintenance

use std::sync::Arc;
use std::time::Duration;

use quorate_log::ReserveState;
use quorate_planted::planted;
use quorate_store::auth::MAX_GROWTH_FACTOR;
use quorate_store::command::{Proposal, RequestId};
use quorate_store::{
    AlarmBy, AlarmKind, Cost, CostLimits, Operation, Refusal, ReplicatedState, Requester, Store,
    UnixMs, mirror,
};

use crate::maintenance::{KindSizes, MemoryUse, Space, StateLimits, limits_cluster};

/// How long a refused write waits for its alarm. A member proposes at most one alarm per second.
const ALARM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a write that exceeds the quota waits for compacted versions to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The writes in flight take at most this part of the quota, or these bytes if that is more.
const IN_FLIGHT_PART_OF_QUOTA: usize = 32;
const MIN_IN_FLIGHT_BYTES: usize = 16 << 10;
/// The longest write that can have raised an alarm for the quota.
const MAX_WRITE_BYTES: u64 = 32 << 20;
/// Users and roles may take this part of the memory for keys once the keys have filled it, so
/// that an operator can still add a user or grant a permission.
const AUTH_PART_OF_MEMORY: u64 = 64;
/// The memory of a waiting request without its command, in bytes.
pub const REQUEST_BYTES: u64 = 2 << 10;

/// A write that a member has received.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The sender of the write.
    pub requester: &'a Requester,
    /// Its command.
    pub operation: &'a Operation,
    /// The limits on its work and its response.
    pub cost_limits: CostLimits,
    /// How long it may wait in line.
    pub timeout: Duration,
}

/// What a member knows beside its state. Most writes need only the first five methods.
pub trait Host {
    /// The member's id.
    fn member_id(&self) -> u64;
    /// The limits on its state.
    fn limits(&self) -> &StateLimits;
    /// Whether only the reserve is left on its disk.
    fn is_low_on_space(&self) -> bool;
    /// See [`crate::MemoryUse::is_full`].
    fn is_memory_full(&self) -> bool;
    /// Its writes in flight, as this write sees them.
    fn queue(&self) -> Queue;
    /// See [`crate::MemoryUse::voter_state_bytes`].
    fn voter_state_bytes(&self) -> Option<u64>;
    /// See [`crate::Maintenance::kinds`].
    fn kinds(&self) -> Arc<KindSizes>;
    /// The time since the first [`Admission::step`] of this write.
    fn elapsed(&self) -> Duration;
}

/// What to do with a write.
#[derive(Debug)]
pub enum Step {
    /// Propose it.
    Admit,
    /// Wait for this event, but at most this long, and call [`Admission::step`] again. Unless the
    /// event says otherwise, that may also happen earlier.
    Wait(Event, Duration),
    /// Respond with an error. Nothing was done.
    Refuse(Rejection),
}

/// What a write waits for.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A linearizable read. If that fails, so does the write.
    ReadIndex,
    /// Memory for its response. If there is none in time, the write fails.
    ResponseMemory(Cost),
    /// The purge of all compacted versions.
    Purge,
    /// A NOSPACE alarm. First pass the refusal to [`crate::Maintenance::decide`].
    Alarm(Space),
    /// Its turn, and room in the queue. It holds this many bytes meanwhile. It leaves the line if
    /// the next step is another one.
    Queue(u64),
}

/// Why a write is not proposed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Rejection {
    /// The client gets this as if the store had refused the command.
    Store(Refusal),
    /// It exceeds [`CostLimits::steps`].
    TooMuchWork,
    /// Its response would exceed this many bytes.
    ResponseTooLong(u64),
    /// The write waited for its whole timeout, or waiting writes use all their memory
    /// (ADMISSION-7).
    QueueFull,
}

/// Why there is no space for a write.
enum NoSpace {
    /// A member has raised the alarm.
    Alarm,
    Disk,
    Memory,
    /// The quota is full, and the write may not use its reserve.
    Kind(Refusal),
    Quota,
    /// The write is larger than the whole quota.
    TooLarge,
}

/// What one write has waited for so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Admission {
    has_caught_up: bool,
    has_response_memory: bool,
    /// Until when it waits for the purge, once it has begun to.
    purge_deadline: Option<Duration>,
    /// The same for the alarm.
    alarm_deadline: Option<Duration>,
    /// The memory that it holds while it is in line, in bytes.
    bytes_in_line: Option<u64>,
    /// If it may add to users and roles: the memory that it leaves for the writes in flight.
    spare_auth_bytes: Option<u64>,
}

impl Admission {
    /// Decides about a write.
    #[inline]
    pub fn step(&mut self, write: &Write<'_>, state: &ReplicatedState, host: &impl Host) -> Step {
        let bytes_in_line = self.bytes_in_line.take();
        let cost = match check_command(write, state.store()) {
            Ok(cost) => cost,
            // Another member may have granted the permission just now.
            Err(rejection @ Rejection::Store(Refusal::Auth(_))) => {
                return self.catch_up(write).unwrap_or(Step::Refuse(rejection));
            }
            Err(rejection) => return Step::Refuse(rejection),
        };
        // `apply` cannot wait for the memory of a long response, so it is reserved first (APPLY-2).
        let is_long = cost.response_bytes > Cost::SHORT_BYTES;
        if is_long && !std::mem::replace(&mut self.has_response_memory, true) {
            return Step::Wait(Event::ResponseMemory(cost), write.timeout);
        }
        if let Some(step) = self.check_space(write, state, host) {
            return step;
        }
        let queue = host.queue();
        self.spare_auth_bytes = None;
        if let Some(auth_bytes) = write.operation.auth_growth_bytes(state.store().auth()) {
            if auth_bytes > 0
                && let Operation::Auth(change) = write.operation
                && let Err(refusal) = state.store().auth().check_grants(change)
            {
                return self.catch_up(write).unwrap_or(Step::Refuse(Rejection::Store(refusal)));
            }
            // Each member may admit a change at this moment (ADMISSION-9).
            let share_bytes = free_auth_bytes(state, host) / (1 + queue.peers as u64);
            let Some(spare_bytes) = share_bytes.checked_sub(auth_bytes) else {
                let refusal = Step::Refuse(Rejection::Store(Refusal::AuthMemoryFull));
                return self.catch_up(write).unwrap_or(refusal);
            };
            self.spare_auth_bytes = Some(spare_bytes);
        }
        if self.may_join(&queue, write.operation) {
            return Step::Admit;
        }
        // The queue is full, so the write waits, and its memory counts meanwhile (ADMISSION-7).
        let bytes = bytes_in_line.unwrap_or_else(|| {
            let command = Proposal::new(RequestId::default(), UnixMs(0), write.operation);
            command.len() as u64 + REQUEST_BYTES
        });
        let fits =
            bytes_in_line.is_some() || queue.bytes_in_line + bytes <= queue.limits.max_line_bytes;
        if !fits {
            return Step::Refuse(Rejection::QueueFull);
        }
        let Some(timeout) = time_left(write.timeout, host) else {
            return Step::Refuse(Rejection::QueueFull);
        };
        self.bytes_in_line = Some(bytes);
        Step::Wait(Event::Queue(bytes), timeout)
    }

    /// Whether the write may join these writes in flight. After [`Step::Admit`], a host with
    /// several threads asks again under the lock of its queue.
    #[inline]
    pub fn may_join(&self, queue: &Queue, operation: &Operation) -> bool {
        // The state does not count the writes in flight yet (ADMISSION-9).
        queue.admits(operation)
            && self.spare_auth_bytes.is_none_or(|bytes| queue.max_growth_bytes() <= bytes)
    }

    /// `None` if the write has already seen all that was acknowledged before it arrived.
    fn catch_up(&mut self, write: &Write<'_>) -> Option<Step> {
        let has_caught_up = std::mem::replace(&mut self.has_caught_up, true);
        (!has_caught_up).then_some(Step::Wait(Event::ReadIndex, write.timeout))
    }

    /// `None` if there is space, or the command adds nothing to the state (ADMISSION-2).
    #[inline]
    fn check_space(
        &mut self,
        write: &Write<'_>,
        state: &ReplicatedState,
        host: &impl Host,
    ) -> Option<Step> {
        let Some(growth_bytes) = write.operation.growth_bytes() else {
            if has_too_many_leases(write.operation, state, host) {
                // As any write that is too large, it raises no alarm.
                let refusal = Step::Refuse(Rejection::Store(Refusal::NoSpace));
                return Some(self.catch_up(write).unwrap_or(refusal));
            }
            let refusal = state.check_fixed_limits(write.operation).err()?;
            return Some(Step::Refuse(Rejection::Store(refusal)));
        };
        let store = state.store();
        if let Some(step) = self.continue_wait(store, host) {
            return Some(step);
        }
        let reason = self.find_no_space(write.operation, growth_bytes, state, host)?;
        if is_renewal_at_full_quota(write.operation, &reason, store, host) {
            return None;
        }
        Some(self.step_without_space(reason, write, growth_bytes, host))
    }

    /// The first limit that a write exceeds.
    #[inline]
    fn find_no_space(
        &self,
        operation: &Operation,
        growth_bytes: u64,
        state: &ReplicatedState,
        host: &impl Host,
    ) -> Option<NoSpace> {
        let store = state.store();
        if has_alarm(store) {
            return Some(NoSpace::Alarm);
        }
        // The limits of a member without a vote do not count (ADMISSION-6).
        if !limits_cluster(state, host.member_id()) {
            return None;
        }
        if host.is_low_on_space() {
            return Some(NoSpace::Disk);
        }
        if host.is_memory_full() {
            return Some(NoSpace::Memory);
        }
        if !host.limits().exceeds_quota(store.live_bytes(), growth_bytes) {
            return None;
        }
        let limits = match host.limits().with_reserve(&host.kinds(), store, operation, growth_bytes)
        {
            Ok(limits) => limits,
            Err(refusal) => return Some(NoSpace::Kind(refusal)),
        };
        if !self.is_over_quota(&limits, store, growth_bytes) {
            return None;
        }
        Some(if limits.fits_quota(growth_bytes) { NoSpace::Quota } else { NoSpace::TooLarge })
    }

    /// The next of the chances that the module describes, or the refusal.
    #[cold]
    fn step_without_space(
        &mut self,
        reason: NoSpace,
        write: &Write<'_>,
        growth_bytes: u64,
        host: &impl Host,
    ) -> Step {
        if planted!(RefusesOnStaleState) {
            self.has_caught_up = true;
        }
        // Another member may have told a client that there is space again.
        if let Some(step) = self.catch_up(write) {
            return step;
        }
        let mut may_await_purge = self.purge_deadline.is_none();
        if planted!(RefusesBeforePurge) {
            may_await_purge = false;
        }
        let no_space = Step::Refuse(Rejection::Store(Refusal::NoSpace));
        let space = match reason {
            NoSpace::Kind(refusal) => return Step::Refuse(Rejection::Store(refusal)),
            NoSpace::Quota | NoSpace::TooLarge if may_await_purge => {
                // The wait slows down clients that keep a walk or a long read from ending.
                self.purge_deadline = Some(host.elapsed() + PURGE_TIMEOUT);
                return Step::Wait(Event::Purge, PURGE_TIMEOUT);
            }
            // A write that is too large raises no alarm: smaller ones may still fit.
            NoSpace::Alarm | NoSpace::TooLarge => return no_space,
            NoSpace::Disk => Space { refused_for_disk: true, ..Space::default() },
            NoSpace::Memory => Space { refused_for_memory: true, ..Space::default() },
            NoSpace::Quota => Space { refused_for_quota: growth_bytes, ..Space::default() },
        };
        if planted!(RefusesBeforeAlarm) {
            return no_space;
        }
        self.alarm_deadline = Some(host.elapsed() + ALARM_TIMEOUT);
        Step::Wait(Event::Alarm(space), ALARM_TIMEOUT)
    }

    /// The next step of a write that has waited for the alarm, or still waits for the purge.
    #[inline]
    fn continue_wait(&self, store: &Store, host: &impl Host) -> Option<Step> {
        if let Some(deadline) = self.alarm_deadline {
            if !store.is_raised(AlarmKind::NoSpace)
                && let Some(timeout) = time_left(deadline, host)
            {
                return Some(Step::Wait(Event::Alarm(Space::default()), timeout));
            }
            // The write is refused even if the alarm could not be logged.
            return Some(Step::Refuse(Rejection::Store(Refusal::NoSpace)));
        }
        let deadline = self.purge_deadline?;
        if store.is_purged() {
            return None;
        }
        time_left(deadline, host).map(|timeout| Step::Wait(Event::Purge, timeout))
    }

    /// Compacted versions count until the write has waited for their purge (ADMISSION-3).
    #[inline]
    fn is_over_quota(&self, limits: &StateLimits, store: &Store, growth_bytes: u64) -> bool {
        let bytes = store.live_bytes();
        // So far beyond the quota, the purge is stuck, and waiting would only delay each write.
        let is_stuck = || limits.exceeds_quota(bytes - bytes / 10, 0);
        if self.purge_deadline.is_some() || is_stuck() {
            return limits.is_over_quota(store, growth_bytes);
        }
        limits.exceeds_quota(bytes, growth_bytes)
    }
}

/// The memory by which users and roles may still grow, in bytes (ADMISSION-9).
#[cold]
fn free_auth_bytes(state: &ReplicatedState, host: &impl Host) -> u64 {
    let Some(state_bytes) = host.voter_state_bytes() else {
        return u64::MAX;
    };
    let store = state.store();
    let free_bytes = host.limits().memory_room(store, state_bytes).free_bytes;
    let is_full = host.is_memory_full() && limits_cluster(state, host.member_id());
    let is_other_voter_full = free_bytes == 0 && store.is_raised(AlarmKind::NoSpace);
    // Any earlier, the reserve would raise the alarm, and stop all puts.
    if !is_full && !is_other_voter_full {
        return free_bytes;
    }
    let reserved_bytes = MemoryUse::keys_share(state_bytes) / AUTH_PART_OF_MEMORY;
    reserved_bytes.saturating_sub(store.auth().memory_bytes())
}

/// Whether a write is a mirror's list of leases that does not fit into the memory of a voter.
/// `apply` accepts such a list during an alarm, so [`Operation::growth_bytes`] cannot count it.
fn has_too_many_leases(operation: &Operation, state: &ReplicatedState, host: &impl Host) -> bool {
    let Operation::Mirror(mirror::Change::Leases(leases)) = operation else {
        return false;
    };
    let Some(state_bytes) = host.voter_state_bytes() else {
        return false;
    };
    let store = state.store();
    store.lease_list_growth_bytes(leases) > host.limits().memory_room(store, state_bytes).free_bytes
}

/// Whether a write renews a v2 TTL, and only the quota has no space for it (ADMISSION-8).
#[cold]
fn is_renewal_at_full_quota(
    operation: &Operation,
    reason: &NoSpace,
    store: &Store,
    host: &impl Host,
) -> bool {
    let is_quota = match reason {
        NoSpace::Kind(_) | NoSpace::Quota => true,
        NoSpace::Disk | NoSpace::Memory | NoSpace::TooLarge => false,
        // An alarm does not name its cause, which may be another member's disk (ADMISSION-1).
        NoSpace::Alarm => {
            let quota_bytes = host.limits().quota_bytes.unwrap_or(0);
            let write_bytes = MAX_WRITE_BYTES.min(quota_bytes / 2);
            !host.is_low_on_space()
                && !host.is_memory_full()
                && !host.limits().has_space(store, write_bytes)
        }
    };
    is_quota && store.is_ttl_renewal(operation)
}

/// Checks the permission and the cost of a write.
#[inline]
fn check_command(write: &Write<'_>, store: &Store) -> Result<Cost, Rejection> {
    let Write { requester, operation, .. } = *write;
    if store.auth().is_enabled() {
        store
            .permit(requester, operation)
            .and_then(|()| store.permit_guest(requester, operation))
            .map_err(|refusal| Rejection::Store(refusal.into()))?;
    }
    let limits = write.cost_limits;
    let cost = store.cost(operation, limits);
    if cost.is_too_much_work {
        return Err(Rejection::TooMuchWork);
    }
    if cost.response_bytes > limits.response_bytes {
        return Err(Rejection::ResponseTooLong(limits.response_bytes));
    }
    Ok(cost)
}

/// Whether `apply` would refuse a write because of a NOSPACE alarm.
#[inline]
fn has_alarm(store: &Store) -> bool {
    // With the CORRUPT alarm, the write is refused for that reason when it is applied.
    store.is_raised(AlarmKind::NoSpace) && !store.is_raised(AlarmKind::Corrupt)
}

fn time_left(deadline: Duration, host: &impl Host) -> Option<Duration> {
    deadline.checked_sub(host.elapsed()).filter(|left| !left.is_zero())
}

/// Limits on the writes of one member that are in flight, and on those that wait in line.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// Writes in flight.
    pub max_requests: usize,
    /// For all members together: a follower logs the proposals of every member.
    max_cluster_bytes: usize,
    /// The memory of the writes in line, in bytes.
    pub max_line_bytes: u64,
}

impl QueueLimits {
    /// `segment_bytes` is the length of the segment that the disk's reserve has for the writes in
    /// flight, or less.
    pub fn new(max_requests: usize, segment_bytes: usize, max_line_bytes: u64) -> Self {
        let mut max_cluster_bytes = segment_bytes;
        if planted!(QueueExceedsReserve) {
            max_cluster_bytes = 64 << 20;
        }
        Self { max_requests, max_cluster_bytes, max_line_bytes }
    }

    /// The limits for a store with this quota. Writes in flight do not count towards that, so they
    /// must be too few to use up its reserve (QUOTA-3).
    #[must_use]
    pub fn for_quota(self, limits: &StateLimits) -> Self {
        let quota_bytes = limits.quota_bytes.and_then(|bytes| usize::try_from(bytes).ok());
        let max_bytes = quota_bytes.map_or(usize::MAX, |bytes| bytes / IN_FLIGHT_PART_OF_QUOTA);
        let max_cluster_bytes = self.max_cluster_bytes.min(max_bytes.max(MIN_IN_FLIGHT_BYTES));
        Self { max_cluster_bytes, ..self }
    }

    /// The limits while the reserve has a shorter segment.
    #[inline]
    #[must_use]
    pub fn within(self, reserve: ReserveState) -> Self {
        Self::new(
            self.max_requests,
            self.max_cluster_bytes.min(reserve.segment_bytes as usize),
            self.max_line_bytes,
        )
    }
}

/// The writes of one member that are admitted and not answered, and those that wait in line.
#[derive(Clone, Copy, Debug)]
pub struct Queue {
    /// Their limits.
    pub limits: QueueLimits,
    /// The number of other members.
    pub peers: usize,
    /// The writes in flight.
    pub requests: usize,
    /// The size of their commands, in bytes.
    pub bytes: usize,
    /// The memory of the writes in line, in bytes.
    pub bytes_in_line: u64,
    /// Another write is in line before the one that asks.
    pub is_behind: bool,
}

impl Queue {
    /// This member's share of the bytes in flight.
    #[inline]
    pub fn max_bytes(&self) -> usize {
        self.limits.max_cluster_bytes / (1 + self.peers)
    }

    /// The most memory that the writes in flight add to the state, in bytes.
    fn max_growth_bytes(&self) -> u64 {
        MAX_GROWTH_FACTOR * self.bytes as u64
    }

    /// Whether one more write may be in flight.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.requests < self.limits.max_requests && self.bytes < self.max_bytes()
    }

    /// Whether `operation` may join the writes in flight now.
    #[inline]
    pub fn admits(&self, operation: &Operation) -> bool {
        // A disk fills up when the queue is full, and until the alarm is logged, the other members
        // keep writing. `Maintenance` proposes few alarms, so the queue stays bounded.
        self.has_room() && !self.is_behind
            || matches!(operation, Operation::Alarm { by, .. } if *by != AlarmBy::Client)
    }
}
