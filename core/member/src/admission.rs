//! Admission of writes: the one function that says whether a write is proposed, waits, or is
//! refused. The server and the simulator both call it, under one lock of the state.
//!
//! An entry in the log cannot be refused any more: a member that has no disk space for it stops. So
//! each member checks the writes of its own clients first. The rule is: count what is really held,
//! wait before refusing, and refuse only what would not fit. [`Admission::step`] checks in turn:
//!
//! 1. The permission, the tenant's limits, and the cost of the command.
//! 2. Memory for its response, if that is long.
//! 3. Space. A write that makes the state grow is refused if the quota is full, the disk is down to
//!    its reserve, or any member has raised the NOSPACE alarm. [`Upkeep`] raises and clears that.
//!    The quota has a reserve for some writes: see `upkeep::quota`.
//! 4. The share of the disk and the memory that its tenant has used ([`Pools`]).
//! 5. Room among the writes in flight ([`Queue`]). They reach the log even if the disk fills up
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
//!     full queue. On a full disk, `node` limits the rate of a tenant's.
//! ADMISSION-3: a refusal for space is linearizable, and does not count compacted versions.
//! ADMISSION-4: as in etcd, the alarm is raised before the client learns of the refusal.
//! ADMISSION-5: once space is freed, writes are admitted again without an operator.
//! ADMISSION-6: the quota and the disk of a replica do not count. The voters raise the alarm once
//!     its clients have overrun theirs.
//! ADMISSION-7: a write is refused for a full queue only after its timeout, or if the writes that
//!     wait have used up their memory. They are admitted in the order of their arrival.
//!
//! [`Upkeep`]: crate::Upkeep

use std::sync::Arc;
use std::time::Duration;

use quorate_accounts::max_holding;
use quorate_log::ReserveState;
use quorate_planted::planted;
use quorate_store::command::{Proposal, RequestId};
use quorate_store::tenant::Limit;
use quorate_store::{
    AlarmBy, AlarmKind, Cost, CostLimits, Operation, Refusal, ReplicatedState, Requester, Store,
    UnixMs,
};

use crate::upkeep::{Kinds, MemoryUse, Resources, Space, StateLimits};

/// How long a refused write waits for its alarm. A member proposes at most one alarm per second.
const ALARM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a write that exceeds the quota waits for compacted versions to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);
/// A write with a longer response waits until there is memory for it, in bytes.
const SHORT_RESPONSE_BYTES: u64 = 16 << 10;
/// The memory of a waiting request without its command, in bytes.
pub const REQUEST_BYTES: u64 = 2 << 10;

/// A write that a member has received.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// Who has sent it.
    pub requester: &'a Requester,
    /// Its command.
    pub operation: &'a Operation,
    /// The limits on its work.
    pub cost_limits: CostLimits,
    /// It comes from a tenant's client, and not from the operator.
    pub is_limited: bool,
    /// How long it may wait in line.
    pub timeout: Duration,
}

/// What a member knows beside its state. Most writes need only the first four methods.
pub trait Host {
    /// The member's id.
    fn member_id(&self) -> u64;
    /// The limits of the default store.
    fn limits(&self) -> &StateLimits;
    /// Whether only the reserve is left on its disk, or its memory is full.
    fn is_low_on_space(&self) -> bool;
    /// Its writes in flight, as this write sees them.
    fn queue(&self) -> Queue;
    /// What its tenants share. The number of tenants need not be set.
    fn pools(&self) -> Pools;
    /// See [`crate::Upkeep::kinds`].
    fn kinds(&self) -> Arc<Kinds>;
    /// The time since the first [`Admission::step`] of this write.
    fn elapsed(&self) -> Duration;
}

/// What to do with a write.
#[derive(Debug)]
pub enum Step {
    /// Propose it. A tenant's write also gets the memory that all its writes in flight may add.
    Admit(Cost, Option<u64>),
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
    /// Memory for a response of this many bytes. If there is none in time, the write fails.
    ResponseMemory(u64),
    /// The purge of all compacted versions.
    Purge,
    /// A NOSPACE alarm. First pass the refusal to [`crate::Upkeep::decide`].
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
    /// It exceeds one of its [`CostLimits`].
    TooMuchWork,
    /// Its response would exceed this many bytes.
    ResponseTooLong(u64),
    /// Its tenant has no room.
    Tenant(NoRoom),
    /// ADMISSION-7.
    QueueFull,
}

/// What one write has waited for so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Admission {
    has_caught_up: bool,
    has_response_memory: bool,
    /// Until when it waits for the purge, once it has begun to.
    purge_deadline: Option<Duration>,
    /// The same for the alarm, and whether that must be the cluster's.
    alarm_deadline: Option<(Duration, bool)>,
    /// The memory that it holds while it is in line, in bytes.
    bytes_in_line: Option<u64>,
}

impl Admission {
    /// Decides about a write for `store`.
    #[inline]
    pub fn step(
        &mut self,
        write: &Write<'_>,
        (state, store): (&ReplicatedState, &Store),
        host: &impl Host,
    ) -> Step {
        let bytes_in_line = self.bytes_in_line.take();
        let cost = match check_command(write, store) {
            Ok(cost) => cost,
            // Another member may have granted the permission just now.
            Err(rejection @ Rejection::Store(Refusal::Auth(_))) => {
                return self.catch_up(write).unwrap_or(Step::Refuse(rejection));
            }
            Err(rejection) => return Step::Refuse(rejection),
        };
        // APPLY-2. The responses of a tenant count in its lane.
        let is_long = cost.response_bytes > SHORT_RESPONSE_BYTES && !write.is_limited;
        if is_long && !std::mem::replace(&mut self.has_response_memory, true) {
            return Step::Wait(Event::ResponseMemory(cost.response_bytes), write.timeout);
        }
        // NOSPACE comes before the errors of a tenant's share, because clients know it.
        if let Some(step) = self.check_space(write, (state, store), host) {
            return step;
        }
        let share = write.is_limited.then(|| {
            let pools = Pools { tenants: state.tenant_count() as u64, ..host.pools() };
            pools.admit(store, write.operation, cost.memory_bytes)
        });
        let free_bytes = match share.transpose() {
            Ok(free_bytes) => free_bytes,
            Err(reason) => return Step::Refuse(Rejection::Tenant(reason)),
        };
        let queue = host.queue();
        if queue.admits(write.operation) {
            return Step::Admit(cost, free_bytes);
        }
        // ADMISSION-7.
        let bytes = bytes_in_line.unwrap_or_else(|| {
            let command = Proposal::new(RequestId::default(), UnixMs(0), write.operation);
            command.len() as u64 + REQUEST_BYTES
        });
        let fits =
            bytes_in_line.is_some() || queue.bytes_in_line + bytes <= queue.limits.max_line_bytes;
        let Some(timeout) = time_left(write.timeout, host).filter(|_| fits) else {
            return Step::Refuse(Rejection::QueueFull);
        };
        self.bytes_in_line = Some(bytes);
        Step::Wait(Event::Queue(bytes), timeout)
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
        (state, store): (&ReplicatedState, &Store),
        host: &impl Host,
    ) -> Option<Step> {
        let growth_bytes = write.operation.growth_bytes()?;
        if let Some(step) = self.continue_wait((state, store), host) {
            return Some(step);
        }
        let (mut limits, mut refusal) = (host.limits().of(store), None);
        if limits.exceeds_quota(store.live_bytes(), growth_bytes) {
            let write = (write.operation, growth_bytes);
            (limits, refusal) = limits.with_reserve(&host.kinds(), store, write);
            refusal.take_if(|_| state.membership().is_replica(host.member_id()));
        }
        let is_full = [self.is_over_quota(&limits, store, growth_bytes), host.is_low_on_space()];
        let [is_over_quota, is_disk_low] =
            is_full.map(|is_full| is_full && !state.membership().is_replica(host.member_id()));
        let has_alarm = has_alarm(state, store);
        if !is_over_quota && !has_alarm && !is_disk_low && refusal.is_none() {
            return None;
        }
        // Another member may have told a client that there is space again.
        if let Some(step) = self.catch_up(write).filter(|_| !planted!(RefusesOnStaleState)) {
            return Some(step);
        }
        if let Some(refusal) = refusal.filter(|_| !has_alarm && !is_disk_low) {
            return Some(Step::Refuse(Rejection::Store(refusal)));
        }
        let may_wait = self.purge_deadline.is_none() && !planted!(RefusesBeforePurge);
        // A write that is larger than the whole quota raises no alarm: smaller ones may still fit.
        let needs_alarm = !has_alarm && (is_disk_low || limits.fits_quota(growth_bytes));
        Some(if may_wait && !has_alarm && !is_disk_low {
            // The wait slows down clients that keep a walk or a long read from ending.
            self.purge_deadline = Some(host.elapsed() + PURGE_TIMEOUT);
            Step::Wait(Event::Purge, PURGE_TIMEOUT)
        } else if needs_alarm && !planted!(RefusesBeforeAlarm) {
            self.alarm_deadline = Some((host.elapsed() + ALARM_TIMEOUT, is_disk_low));
            let refusal = Space {
                is_low_on_space: is_disk_low,
                refused_for_disk: is_disk_low,
                refused_for_quota: if is_over_quota { growth_bytes } else { 0 },
                ..Space::default()
            };
            Step::Wait(Event::Alarm(refusal), ALARM_TIMEOUT)
        } else {
            Step::Refuse(Rejection::Store(Refusal::NoSpace))
        })
    }

    /// The next step of a write that has waited for the alarm, or still waits for the purge.
    #[inline]
    fn continue_wait(
        &self,
        (state, store): (&ReplicatedState, &Store),
        host: &impl Host,
    ) -> Option<Step> {
        if let Some((deadline, is_for_disk)) = self.alarm_deadline {
            let is_raised = state.is_raised_for_cluster(AlarmKind::NoSpace)
                || store.is_raised(AlarmKind::NoSpace) && !is_for_disk;
            // The write is refused even if the alarm could not be logged.
            return Some(match time_left(deadline, host).filter(|_| !is_raised) {
                Some(timeout) => Step::Wait(Event::Alarm(Space::default()), timeout),
                None => Step::Refuse(Rejection::Store(Refusal::NoSpace)),
            });
        }
        let deadline = self.purge_deadline.filter(|_| !store.is_purged())?;
        time_left(deadline, host).map(|timeout| Step::Wait(Event::Purge, timeout))
    }

    /// Compacted versions count until the write has waited for their purge (ADMISSION-3).
    #[inline]
    fn is_over_quota(&self, limits: &StateLimits, store: &Store, growth_bytes: u64) -> bool {
        let bytes = store.live_bytes();
        // So far beyond the quota, the purge is stuck, and waiting would only delay each write. A
        // tenant always waits, because it can block its own purge.
        let is_stuck = || store.tenant().is_none() && limits.exceeds_quota(bytes - bytes / 10, 0);
        if self.purge_deadline.is_some() || is_stuck() {
            return limits.is_over_quota(store, growth_bytes);
        }
        limits.exceeds_quota(bytes, growth_bytes)
    }
}

/// Checks the permission, the tenant's limits and the cost of a write.
#[inline]
fn check_command(write: &Write<'_>, store: &Store) -> Result<Cost, Rejection> {
    let Write { requester, operation, cost_limits, .. } = *write;
    let mut lease_checks = 0;
    if store.auth().is_enabled() {
        // First, because it bounds the work of checking the permission.
        lease_checks = store.lease_checks(requester, operation);
        if lease_checks > cost_limits.lease_checks {
            return Err(Rejection::TooMuchWork);
        }
        store.permit(requester, operation).map_err(|refusal| Rejection::Store(refusal.into()))?;
    }
    let mut cost = store.admit(requester, operation, cost_limits).map_err(Rejection::Store)?;
    if cost.is_too_much_work {
        return Err(Rejection::TooMuchWork);
    } else if cost.response_bytes > cost_limits.response_bytes {
        return Err(Rejection::ResponseTooLong(cost_limits.response_bytes));
    }
    cost.work = cost.work.saturating_add(lease_checks);
    Ok(cost)
}

/// Whether `apply` would refuse a write because of a NOSPACE alarm.
#[inline]
fn has_alarm(state: &ReplicatedState, store: &Store) -> bool {
    // With the CORRUPT alarm, the write is refused for that reason when it is applied. That of a
    // tenant counts last: its root can raise it, and must not get past a full disk this way.
    let kinds = || [AlarmKind::Corrupt, AlarmKind::NoSpace].into_iter();
    let of_cluster = || kinds().find(|kind| state.is_raised_for_cluster(*kind));
    let of_store = || kinds().find(|kind| store.is_raised(*kind));
    let alarm = if planted!(TenantAlarmHidesFullDisk) {
        of_store().or_else(of_cluster)
    } else {
        of_cluster().or_else(of_store)
    };
    alarm == Some(AlarmKind::NoSpace)
}

fn time_left(deadline: Duration, host: &impl Host) -> Option<Duration> {
    deadline.checked_sub(host.elapsed()).filter(|left| !left.is_zero())
}

/// The disk and the memory of a member, which its tenants share.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pools {
    /// Their sizes.
    pub resources: Resources,
    /// What all stores used at the last tick.
    pub usage: MemoryUse,
    /// The number of tenants.
    pub tenants: u64,
}

/// Why a tenant's write has no room.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NoRoom {
    /// The tenant has reached [`Limit::MemoryBytes`].
    MemoryLimit,
    /// Other tenants need the rest of a pool.
    ShareUsed,
}

impl Pools {
    /// Admits a write of a tenant's client, which adds `memory_bytes` to `store`. Returns how many
    /// bytes of memory all its writes in flight may add.
    ///
    /// # Errors
    /// [`NoRoom`], but never for a deletion or a compaction (ADMISSION-2).
    pub fn admit(
        &self,
        store: &Store,
        operation: &Operation,
        memory_bytes: u64,
    ) -> Result<u64, NoRoom> {
        let state_bytes = self.resources.state_bytes.unwrap_or(u64::MAX);
        // This alarm stops the store's compactions, so its history must fit into a full pool.
        if let Operation::Alarm { alarm, raise: true, .. } = operation
            && alarm.kind == AlarmKind::Corrupt
            && store.history_memory_bytes() > max_holding(state_bytes, state_bytes, self.tenants)
        {
            return Err(NoRoom::ShareUsed);
        }
        if operation.growth_bytes().is_none() {
            return Ok(u64::MAX);
        }
        let free_bytes = free_memory_bytes(store);
        if free_bytes <= memory_bytes {
            return Err(NoRoom::MemoryLimit);
        }
        if !self.has_disk(store) || memory_bytes > 0 && !self.has_memory(store) {
            return Err(NoRoom::ShareUsed);
        }
        // The other members admit writes meanwhile, and the share is checked only here.
        let max_bytes = store.limits().max(Limit::MemoryBytes).min(state_bytes / 4);
        Ok(free_bytes.min(max_bytes / 8).max(memory_bytes))
    }

    fn has_memory(&self, store: &Store) -> bool {
        let (total_bytes, used_bytes) = (self.usage.max_keys_bytes, self.usage.keys_bytes);
        // The memory is not known before the first tick.
        total_bytes == 0
            || store.live_memory_bytes() <= max_holding(total_bytes, used_bytes, self.tenants)
    }

    fn has_disk(&self, store: &Store) -> bool {
        self.resources.disk.is_none_or(|disk| {
            let store_bytes = store.live_bytes_after_purge();
            store_bytes <= disk.share_bytes(self.usage.stored_bytes.max(store_bytes), self.tenants)
        })
    }
}

/// The memory that the writes of its clients may still add to a store, in bytes.
///
/// [`Upkeep`](crate::Upkeep) compacts the history long before it fills that memory. The latest
/// revision cannot be compacted, so it does not count alone: only a write can make it older.
fn free_memory_bytes(store: &Store) -> u64 {
    let has_history = store.oldest() < store.revision() || !store.is_purged();
    let bytes = if has_history { store.memory_bytes() } else { store.live_memory_bytes() };
    store.limits().max(Limit::MemoryBytes).saturating_sub(bytes)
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
        let max_cluster_bytes =
            if planted!(QueueExceedsReserve) { 64 << 20 } else { segment_bytes };
        Self { max_requests, max_cluster_bytes, max_line_bytes }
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

    /// Whether one more write may be in flight.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.requests < self.limits.max_requests && self.bytes < self.max_bytes()
    }

    /// Whether half of it is used. Tenants then get smaller windows.
    pub fn is_crowded(&self) -> bool {
        self.requests >= self.limits.max_requests / 2 || self.bytes >= self.max_bytes() / 2
    }

    /// Whether `operation` may join the writes in flight now.
    #[inline]
    pub fn admits(&self, operation: &Operation) -> bool {
        // A disk fills up when the queue is full, and until the alarm is logged, the other members
        // keep writing. `Upkeep` proposes few alarms, so the queue stays bounded.
        self.has_room() && !self.is_behind
            || matches!(operation, Operation::Alarm { by, .. } if *by != AlarmBy::Client)
    }
}
