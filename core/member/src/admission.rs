//! Admission of writes: whether the quota, the disk and the queue have room for a client's write.
//!
//! An entry in the log cannot be refused any more: a member that has no disk space for it stops. So
//! each member checks the writes of its own clients before it proposes them, in two steps.
//!
//! [`SpaceCheck`] refuses a write that makes the state grow if the quota is full, the disk is down
//! to its reserve, or any member has raised the NOSPACE alarm. Nearly all writes pass at the first
//! call. The others get a second and a third chance, because the member's view may be out of date:
//!
//! ```text
//! no space -> catch up with the leader -> wait for the purge -> wait for the alarm -> refuse
//!                 `-> admit                   `-> admit
//! ```
//!
//! [`Upkeep`] raises the alarm, which makes the other members refuse writes too, and clears it.
//!
//! [`Pools`] also refuses the write of a tenant that has used its share of the disk or the memory.
//!
//! [`QueueLimits`] bounds the writes that are admitted but not applied. They reach the log even if
//! the disk fills up meanwhile, so they must fit into the reserve: docs/decisions/006-full-disk.md.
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
//!
//! [`Upkeep`]: crate::Upkeep

use std::time::Duration;

use quorate_accounts::max_holding;
use quorate_planted::planted;
use quorate_store::tenant::Limit;
use quorate_store::{AlarmBy, AlarmKind, Operation, ReplicatedState, Store};

use crate::upkeep::{MemoryUse, Resources, Space, StateLimits};

/// How long a refused write waits for its alarm. A member proposes at most one alarm per second.
const ALARM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a write that exceeds the quota waits for compacted versions to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The check of one write for space.
#[derive(Clone, Copy, Debug)]
pub struct SpaceCheck {
    growth_bytes: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    New,
    CaughtUp,
    Purged,
    AlarmRequested,
}

/// What to do with a write. After a wait, call [`SpaceCheck::advance`] again.
#[derive(Clone, Copy, Debug)]
pub enum SpaceStep {
    /// Propose it.
    Admit,
    /// Wait as for a linearizable read.
    AwaitReadIndex,
    /// Wait until all compacted versions are purged, or for this long.
    AwaitPurge(Duration),
    /// Pass the refusal to [`crate::Upkeep::decide`] at once. Then wait until the state has a
    /// NOSPACE alarm, or for this long.
    AwaitAlarm(Space, Duration),
    /// Respond with [`quorate_store::Refusal::NoSpace`].
    Refuse,
}

impl SpaceCheck {
    /// `None` if the command needs no check, because it adds nothing to the state (ADMISSION-2).
    #[inline]
    pub fn of(operation: &Operation) -> Option<Self> {
        let (growth_bytes, stage) = (operation.growth_bytes()?, Stage::New);
        Some(Self { growth_bytes, stage })
    }

    /// Returns the next step. `limits` are those of the default store, and the write is for
    /// `store`. `is_disk_low`: only the reserve is left on this member's disk, or its
    /// memory is full ([`crate::MemoryUse::is_full`]).
    #[inline]
    pub fn advance(
        &mut self,
        local_id: u64,
        limits: &StateLimits,
        (state, store): (&ReplicatedState, &Store),
        is_disk_low: bool,
    ) -> SpaceStep {
        let limits = limits.of(store);
        let is_full = [self.is_over_quota(&limits, store), is_disk_low];
        let [is_over_quota, is_disk_low] =
            is_full.map(|is_full| is_full && !state.membership().is_replica(local_id));
        // With the CORRUPT alarm, the write is refused for that reason when it is applied. That of
        // a tenant counts last: its root can raise it, and must not get past a full disk this way.
        let kinds = || [AlarmKind::Corrupt, AlarmKind::NoSpace].into_iter();
        let of_cluster = || kinds().find(|kind| state.is_raised_for_cluster(*kind));
        let of_store = || kinds().find(|kind| store.is_raised(*kind));
        let alarm = if planted!(TenantAlarmHidesFullDisk) {
            of_store().or_else(of_cluster)
        } else {
            of_cluster().or_else(of_store)
        };
        let has_alarm = alarm == Some(AlarmKind::NoSpace);
        // A write that is larger than the whole quota raises no alarm: smaller ones may still fit.
        let needs_alarm = !has_alarm && (is_disk_low || limits.fits_quota(self.growth_bytes));
        match self.stage {
            // The write is refused even if the alarm could not be logged.
            Stage::AlarmRequested => SpaceStep::Refuse,
            _ if !is_over_quota && !has_alarm && !is_disk_low => SpaceStep::Admit,
            // Another member may have told a client that there is space again.
            Stage::New if !planted!(RefusesOnStaleState) => {
                self.stage = Stage::CaughtUp;
                SpaceStep::AwaitReadIndex
            }
            // The wait slows down clients that keep a walk or a long read from ending.
            Stage::New | Stage::CaughtUp
                if !has_alarm && !is_disk_low && !planted!(RefusesBeforePurge) =>
            {
                self.stage = Stage::Purged;
                SpaceStep::AwaitPurge(PURGE_TIMEOUT)
            }
            _ if needs_alarm && !planted!(RefusesBeforeAlarm) => {
                self.stage = Stage::AlarmRequested;
                let refusal = Space {
                    is_low_on_space: is_disk_low,
                    refused_for_disk: is_disk_low,
                    refused_for_quota: if is_over_quota { self.growth_bytes } else { 0 },
                    ..Space::default()
                };
                SpaceStep::AwaitAlarm(refusal, ALARM_TIMEOUT)
            }
            Stage::New | Stage::CaughtUp | Stage::Purged => SpaceStep::Refuse,
        }
    }

    /// Compacted versions count until the write has waited for their purge (ADMISSION-3).
    #[inline]
    fn is_over_quota(&self, limits: &StateLimits, store: &Store) -> bool {
        let bytes = store.live_bytes();
        // So far beyond the quota, the purge is stuck, and waiting would only delay each write. A
        // tenant always waits, because it can block its own purge.
        let is_stuck = || store.tenant().is_none() && limits.exceeds_quota(bytes - bytes / 10, 0);
        if self.stage == Stage::Purged || is_stuck() {
            return limits.is_over_quota(store, self.growth_bytes);
        }
        limits.exceeds_quota(bytes, self.growth_bytes)
    }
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

/// Limits on the proposals that wait for their result.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    max_requests: usize,
    /// For all members together: a follower logs the proposals of every member.
    max_cluster_bytes: usize,
}

impl QueueLimits {
    /// `segment_bytes` is the length of the segment that the disk's reserve has for these writes,
    /// or less.
    pub fn new(max_requests: usize, segment_bytes: usize) -> Self {
        let max_cluster_bytes =
            if planted!(QueueExceedsReserve) { 64 << 20 } else { segment_bytes };
        Self { max_requests, max_cluster_bytes }
    }

    /// The number of requests that may wait on one member.
    pub fn max_requests(&self) -> usize {
        self.max_requests
    }

    /// The share of a member that has this many peers, in bytes.
    #[inline]
    pub fn max_bytes(&self, peers: usize) -> usize {
        self.max_cluster_bytes / (1 + peers)
    }

    /// Whether `operation` may join this many waiting `requests`, which have this many `bytes`.
    #[inline]
    pub fn admits(
        &self,
        operation: &Operation,
        requests: usize,
        bytes: usize,
        peers: usize,
    ) -> bool {
        // A disk fills up when the queue is full, and until the alarm is logged, the other members
        // keep writing. `Upkeep` proposes few alarms, so the queue stays bounded.
        (requests < self.max_requests && bytes < self.max_bytes(peers))
            || matches!(operation, Operation::Alarm { by, .. } if *by != AlarmBy::Client)
    }
}
