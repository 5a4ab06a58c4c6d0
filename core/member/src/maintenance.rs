//! When a member raises or clears its NOSPACE alarm, and when it compacts history without a
//! request.
//!
//! Each decision is a command that the owner proposes, because all members must refuse the same
//! writes and have the same history. If a command is lost, a later decision proposes it again.
//!
//! MAINTENANCE-1: an alarm that a client has raised is never cleared, and one that a client has
//!     cleared is raised again only after another write was refused, or accepted by another member.
//! MAINTENANCE-2: a member's alarm counts only while it applies entries: otherwise it would not see
//!     that alarm. It proposes none while it is behind. The leader clears the alarm of a member
//!     that is silent or misses the comparisons of states, once the quota has space. A member that
//!     catches up and still has no space raises its alarm again.
//! MAINTENANCE-3: a member without a vote can only fail alone. Its disk, memory and quota cause no
//!     alarm, no compaction and no refused write. The leader clears an alarm that it still has.
//! MAINTENANCE-5: compacted versions raise no alarm, although this member has not purged them yet.
//! MAINTENANCE-8: a member that is stuck on a full disk clears its alarm again, unless the quorum
//!     needs it or another member is short of space, too.

mod compactor;
mod disk;
mod memory;
mod quota;
mod shortage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_planted::{planted, test_assert};
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, ClusterTime, Operation, Refusal, ReplicatedState, Revision, Store,
};

use self::compactor::{Compactor, Demand};
use self::disk::DiskMaintenance;
pub use self::memory::{MemoryRoom, MemoryUse};
pub use self::quota::{KindPolicy, KindSizes};
use self::quota::{Quota, QuotaMaintenance};
pub use self::shortage::{DiskSize, EarlyCompaction, Resources, Shortage};
use self::shortage::{can_compact, revision_for};
use crate::ages::Ages;
use crate::clocks::{Monotonic, Now};
use crate::consensus::Consensus;
use crate::exceeded_limits::ExceededLimits;
use crate::member::Member;
use crate::state_machine::StateMachine;

/// Time for a proposed alarm to be applied, in milliseconds.
const INTERVAL_MS: u64 = 1000;
/// Time between two compactions by revision, in milliseconds. Source: etcd's revision mode.
const REVISION_INTERVAL_MS: u64 = 5 * 60 * 1000;
/// The longest time between two compactions by age, in milliseconds. Source: etcd's periodic mode.
const MAX_PERIOD_MS: u64 = 60 * 60 * 1000;
/// While no history is old enough, its age is checked this often in each period.
const CHECKS_PER_PERIOD: u64 = 10;
/// Time for watchers to resume after a start, before history is compacted by age, in milliseconds.
const RESUME_MS: u64 = 60 * 1000;

/// Time after which the leader clears the alarm of a member that is out of step, in milliseconds.
/// It begins one election timeout after that member's last message, or its first missed comparison.
const SILENCE_MS: u64 = 2000;

/// Time for which a stuck member keeps its alarm, in milliseconds. If all members have the
/// same fault, each sees the alarms of the others meanwhile.
const STUCK_ALARM_MS: u64 = 2000;

/// The limits of cheap history: see [`AutoCompaction::Periodic`]. v2 clients expect 1,000 events.
const CHEAP_REVISIONS: u64 = 1_000;
const CHEAP_PART_OF_QUOTA: u64 = 32;
const CHEAP_PART_OF_MEMORY: u64 = 16;
/// Without a quota, the default one counts for that, in bytes.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Automatic compaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AutoCompaction {
    /// Compact only when the history does not fit into the memory or on the disk.
    Off,
    /// Keep all history. If it does not fit, raise the NOSPACE alarm.
    Never,
    /// Compact revisions older than `retention`, in cluster time.
    Periodic {
        /// Not zero.
        retention: Duration,
        /// Keep history that costs little, however old: the last 1,000 revisions, or as many as
        /// fit into a 32nd of the quota and a 16th of the memory for history.
        keeps_cheap_history: bool,
    },
    /// Compact all but the last `retention` revisions.
    Revision {
        /// Not zero.
        retention: u64,
    },
}

/// Limits on the state.
#[derive(Clone, Copy, Debug)]
pub struct StateLimits {
    /// Limit on [`Store::live_bytes`]; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// Whether old history is compacted when the quota is full.
    pub compacts_for_quota: bool,
    /// Memory for history, in bytes. When it is full, history is compacted to three quarters of it.
    pub history_bytes: u64,
    /// Automatic compaction.
    pub compaction: AutoCompaction,
}

impl StateLimits {
    /// The limits for a write of `growth_bytes` that exceeds the quota of `store`: with the
    /// reserve, if it has one. The error says why the write may not use that.
    pub(crate) fn with_reserve(
        self,
        kinds: &KindSizes,
        store: &Store,
        operation: &Operation,
        growth_bytes: u64,
    ) -> Result<Self, Refusal> {
        let Some(quota) = self.quota() else { return Ok(self) };
        let reserve_bytes = kinds.reserve_bytes(quota, store, growth_bytes);
        if reserve_bytes == 0 {
            return Ok(self);
        }
        let refusal = kinds.refusal(quota, store, operation);
        test_assert!(
            refusal.is_none()
                || self.exceeds_quota(
                    store.live_bytes_after_purge(),
                    operation.growth_bytes().unwrap_or(0)
                ),
            "QUOTA-1: a write that fits into the quota is not refused"
        );
        refusal.map_or(Ok(self.raised_by(reserve_bytes)), Err)
    }

    /// How many more bytes `store` accepts from ordinary puts that add `growth_bytes` in all. That
    /// includes their part of the reserve.
    pub fn free_bytes(&self, kinds: &KindSizes, store: &Store, growth_bytes: u64) -> u64 {
        let Some(quota) = self.quota() else { return u64::MAX };
        let reserve_bytes = kinds.ordinary_reserve_bytes(quota, store, growth_bytes);
        quota.bytes.saturating_add(reserve_bytes).saturating_sub(store.live_bytes_after_purge())
    }

    /// The room that `store` leaves in a member that has `state_bytes` of memory for it.
    pub fn memory_room(&self, store: &Store, state_bytes: u64) -> MemoryRoom {
        MemoryRoom::new(store, state_bytes, self.compaction == AutoCompaction::Never)
    }

    fn quota(&self) -> Option<Quota> {
        let compacts = self.compacts_for_quota && self.compaction != AutoCompaction::Never;
        self.quota_bytes.map(|bytes| Quota { bytes, compacts })
    }

    fn raised_by(self, bytes: u64) -> Self {
        Self { quota_bytes: self.quota_bytes.map(|quota| quota.saturating_add(bytes)), ..self }
    }

    /// Whether the quota has no space for `more` bytes, even after a purge (MAINTENANCE-5).
    #[inline]
    pub fn is_over_quota(&self, store: &Store, more: u64) -> bool {
        self.exceeds_quota(store.live_bytes(), more)
            && self.exceeds_quota(store.live_bytes_after_purge(), more)
    }

    #[inline]
    pub(crate) fn exceeds_quota(&self, bytes: u64, more: u64) -> bool {
        self.quota_bytes.is_some_and(|quota| bytes.saturating_add(more) > quota)
    }

    /// Whether an empty store would have space for `bytes`. A larger write raises no alarm:
    /// smaller ones may still fit.
    pub fn fits_quota(&self, bytes: u64) -> bool {
        self.quota_bytes.is_none_or(|quota| bytes <= quota)
    }

    /// Whether the quota has space again: a tenth of it, and enough for the refused write.
    pub(crate) fn has_space(&self, store: &Store, refused_bytes: u64) -> bool {
        self.quota_bytes.is_none_or(|quota| {
            // The margin keeps the alarm from being raised and cleared in quick succession.
            store.live_bytes_after_purge() < quota - quota / 10
                && !self.is_over_quota(store, refused_bytes)
        })
    }
}

/// The disk, and the writes that were refused since the last decision.
#[derive(Clone, Copy, Debug, Default)]
pub struct Space {
    /// The disk is low on space.
    pub is_low_on_space: bool,
    /// A write was refused because the disk is low on space.
    pub refused_for_disk: bool,
    /// A write was refused because the memory is full.
    pub refused_for_memory: bool,
    /// The member cannot free its disk: its checkpoints hang or fail for another reason than space,
    /// or it cannot receive the state that would end its quarantine.
    pub is_stuck: bool,
    /// The size of the largest write that was refused because of the quota, in bytes; 0 for none.
    pub refused_for_quota: u64,
}

impl Space {
    /// Adds the refusals of `other`.
    pub fn merge(&mut self, other: Self) {
        self.refused_for_disk |= other.refused_for_disk;
        self.refused_for_memory |= other.refused_for_memory;
        self.refused_for_quota = self.refused_for_quota.max(other.refused_for_quota);
    }

    /// Whether a write was refused, so that a decision is due.
    pub fn has_refused(&self) -> bool {
        self.refused_for_disk || self.refused_for_memory || self.refused_for_quota > 0
    }
}

/// Decides for one member, at its ticks and after refused writes.
#[derive(Debug)]
pub struct Maintenance {
    limits: StateLimits,
    /// How far the store may exceed its quota without an alarm, in bytes.
    reserve_bytes: u64,
    local_alarm: Alarm,
    /// The resource that was full at the last decision.
    exhausted: Option<Shortage>,
    /// The largest write over the quota when the alarm was raised, in bytes.
    refused_bytes: u64,
    /// The store's revision at the last check of the quota.
    checked: Revision,
    /// Whether the alarm shall be raised; `None` once that is applied.
    should_raise: Option<bool>,
    next_alarm: Monotonic,
    /// Alarms of members that are out of step or have no vote, and when this leader may clear each.
    orphaned_alarms: BTreeMap<Alarm, Monotonic>,
    next_compaction: Monotonic,
    disk: DiskMaintenance,
    memory: MemoryUse,
    quota: QuotaMaintenance,
    compactor: Compactor,
    /// Since when the disk has been low on space.
    low_since: Option<Monotonic>,
}

impl Maintenance {
    /// Starts at `now`.
    pub fn new(member: u64, limits: StateLimits, kinds: KindPolicy, now: Monotonic) -> Self {
        let first_ms = match limits.compaction {
            AutoCompaction::Off | AutoCompaction::Never => u64::MAX,
            AutoCompaction::Periodic { retention, .. } => {
                RESUME_MS.min(period_ms(retention) / CHECKS_PER_PERIOD)
            }
            AutoCompaction::Revision { .. } => REVISION_INTERVAL_MS,
        };
        Self {
            limits,
            reserve_bytes: 0,
            local_alarm: Alarm { member, kind: AlarmKind::NoSpace },
            exhausted: None,
            refused_bytes: 0,
            checked: Revision::ZERO,
            should_raise: None,
            next_alarm: now,
            orphaned_alarms: BTreeMap::new(),
            next_compaction: after(now, first_ms),
            disk: DiskMaintenance::default(),
            memory: MemoryUse::default(),
            quota: QuotaMaintenance::new(kinds),
            compactor: Compactor::default(),
            low_since: None,
        }
    }

    /// The compaction to propose now, because the history does not fit. Call this before
    /// [`Self::decide`].
    pub fn check_resources(
        &mut self,
        now: Now,
        state_machine: &StateMachine,
        local_member: &Member,
        resources: Resources,
    ) -> Option<EarlyCompaction> {
        let consensus = local_member.consensus();
        let time = consensus.time(now);
        let now = now.monotonic;
        let state = state_machine.state();
        let store = state.store();
        let keeps_history = self.limits.compaction == AutoCompaction::Never;
        if let Some(state_bytes) = resources.state_bytes {
            self.memory.update(state, state_bytes, keeps_history);
        }
        let is_voter = limits_cluster(state, self.local_alarm.member);
        let local_bytes = if is_voter { resources.state_bytes } else { None };
        let voter_bytes = local_bytes.into_iter().chain(consensus.min_peer_state_bytes()).min();
        self.memory.voter_state_bytes = voter_bytes;
        let for_quota = self.check_quota(now, store, &state_machine.ages, time);
        if keeps_history {
            return None;
        }
        if !is_voter || !self.compactor.is_ready(now, store) {
            return None;
        }
        let leads = consensus.leads();
        let state_bytes = if leads { voter_bytes } else { local_bytes };
        let for_memory =
            memory::demand(store, state_bytes.unwrap_or(u64::MAX), self.limits.history_bytes);
        let usage = local_member.disk_use();
        let for_disk = resources.disk.and_then(|disk| self.disk.demand(now, state, disk, usage));
        let demands: Vec<_> = [for_memory, for_quota, for_disk].into_iter().flatten().collect();
        self.compactor.decide(now, store, leads, &demands)
    }

    /// Also finds out whether the store may use the reserve beyond its quota.
    fn check_quota(
        &mut self,
        now: Monotonic,
        store: &Store,
        ages: &Ages,
        time: ClusterTime,
    ) -> Option<Demand> {
        let quota = self.limits.quota()?;
        self.quota.scan(now, quota, store);
        // An alarm lasts until there is a margin, and room for the refused write.
        let is_raised = store.alarms().contains_key(&self.local_alarm);
        let margin = if is_raised { self.refused_bytes.max(quota.bytes / 10) } else { 0 };
        self.reserve_bytes = self.quota.kinds.reserve_bytes(quota, store, margin);
        // Without a reserve, the live keys alone fill the quota.
        if self.reserve_bytes == 0 {
            return None;
        }
        quota.demand(store, ages, time)
    }

    /// The sizes of the kinds at the last [`Self::check_resources`].
    pub fn kinds(&self) -> Arc<KindSizes> {
        self.quota.kinds.clone()
    }

    /// The limits that this member exceeds, as of the last [`Self::check_resources`].
    pub fn exceeded_limits(&self, store: &Store, space: Space) -> ExceededLimits {
        ExceededLimits {
            disk: space.is_low_on_space,
            memory: self.memory.is_full,
            quota: self.limits.raised_by(self.reserve_bytes).is_over_quota(store, 0),
        }
    }

    /// The result of the last [`Self::check_resources`].
    pub fn memory_use(&self) -> MemoryUse {
        self.memory
    }

    /// The commands to propose now. `local_member` has applied the entries of `state_machine`.
    pub fn decide(
        &mut self,
        now: Now,
        state_machine: &StateMachine,
        local_member: &Member,
        space: Space,
    ) -> Vec<Operation> {
        let state = state_machine.state();
        let store = state.store();
        if !limits_cluster(state, self.local_alarm.member) {
            return Vec::new();
        }
        let consensus = local_member.consensus();
        let orphaned = self.clear_orphaned_alarms(now.monotonic, state, |member| {
            let has_no_vote = consensus.leads() && !limits_cluster(state, member);
            has_no_vote || consensus.is_out_of_step(now, member)
        });
        let time = consensus.time(now);
        let now = now.monotonic;
        let exhausted = self.find_exhausted(now, store, consensus, space);
        // A member that is behind proposes no alarm (MAINTENANCE-2). If it has refused a write, it
        // has caught up before.
        let alarm = if consensus.is_behind() && !space.has_refused() {
            None
        } else {
            self.alarm(now, store, exhausted, space, state.members().len() > 1)
        };
        let mut commands: Vec<_> = alarm.into_iter().chain(orphaned).collect();
        if consensus.leads() {
            commands.extend(self.scheduled_compaction(now, state_machine));
            if let Some(quota) = self.limits.quota() {
                commands.extend(self.quota.stamp(now, quota, state_machine, time));
            }
        }
        self.check_commands(store, &commands);
        commands
    }

    /// Checks what [`Self::decide`] promises about the alarms.
    fn check_commands(&self, store: &Store, commands: &[Operation]) {
        for command in commands {
            let Operation::Alarm { alarm, raise, .. } = command else {
                continue;
            };
            test_assert!(
                *raise || is_automatic(store.alarms().get(alarm)),
                "MAINTENANCE-1: only an alarm that a member has raised is cleared"
            );
            test_assert!(
                !*raise || *alarm == self.local_alarm,
                "MAINTENANCE-2: a member raises only its own alarm"
            );
            test_assert!(
                alarm.kind == AlarmKind::NoSpace,
                "a CORRUPT alarm is left to the operator"
            );
        }
    }

    /// The resource of this member that calls for an alarm, whatever the quota says.
    fn find_exhausted(
        &mut self,
        now: Monotonic,
        store: &Store,
        consensus: &Consensus,
        space: Space,
    ) -> Option<Shortage> {
        if self.check_disk(now, store, consensus, space) {
            return Some(Shortage::Disk);
        }
        self.memory.is_full.then_some(Shortage::Memory)
    }

    /// Notes since when the disk is low on space, and returns whether that calls for an alarm.
    fn check_disk(
        &mut self,
        now: Monotonic,
        store: &Store,
        consensus: &Consensus,
        space: Space,
    ) -> bool {
        if !space.is_low_on_space {
            self.low_since = None;
            return false;
        }
        let since = *self.low_since.get_or_insert(now);
        let is_foreign =
            |alarm: &Alarm| alarm.kind == AlarmKind::NoSpace && *alarm != self.local_alarm;
        // A stuck member must not block a cluster that works without it (MAINTENANCE-8). It stops
        // when its reserve is used up.
        let fails_alone = space.is_stuck
            && now >= after(since, STUCK_ALARM_MS)
            && consensus.is_dispensable()
            && !store.alarms().keys().any(is_foreign);
        !fails_alone
    }

    /// Clears the alarms of members that are out of step (MAINTENANCE-2) or have no vote
    /// (MAINTENANCE-3). This includes an alarm that was logged after its member's removal.
    fn clear_orphaned_alarms(
        &mut self,
        now: Monotonic,
        state: &ReplicatedState,
        is_orphaned: impl Fn(u64) -> bool,
    ) -> Vec<Operation> {
        let store = state.store();
        let limits = self.limits.raised_by(self.reserve_bytes);
        // Alarms that are not inserted again below, because their member is back, lose their timer.
        let mut previous = std::mem::take(&mut self.orphaned_alarms);
        let mut commands = Vec::new();
        for (&alarm, raised_by) in store.alarms() {
            let may_clear = alarm.kind == AlarmKind::NoSpace && is_automatic(Some(raised_by));
            if !may_clear || alarm == self.local_alarm || !is_orphaned(alarm.member) {
                continue;
            }
            let mut due = previous.remove(&alarm).unwrap_or(after(now, SILENCE_MS));
            let has_space = if limits_cluster(state, alarm.member) {
                limits.has_space(store, 0)
            } else {
                // No margin is needed, because that member does not raise the alarm again.
                !limits.is_over_quota(store, 0)
            };
            let mut clears = now >= due && has_space;
            if planted!(KeepsOrphanedAlarm) {
                clears = false;
            }
            if clears {
                due = after(now, INTERVAL_MS);
                commands.push(Operation::Alarm { alarm, raise: false, by: AlarmBy::Member });
            }
            self.orphaned_alarms.insert(alarm, due);
        }
        commands
    }

    fn alarm(
        &mut self,
        now: Monotonic,
        store: &Store,
        exhausted: Option<Shortage>,
        space: Space,
        has_peers: bool,
    ) -> Option<Operation> {
        let refused = space.refused_for_quota;
        let limits = self.limits.raised_by(self.reserve_bytes);
        // A write that would not even fit into an empty store is its client's problem.
        let is_over = refused > 0 && limits.fits_quota(refused);
        // Other members may have accepted more than this member's quota or disk has space for.
        let before = std::mem::replace(&mut self.checked, store.revision());
        // Zero means that this is the first check, which has nothing to compare with.
        let has_grown = before != Revision::ZERO && before != store.revision();
        let is_full = exhausted.is_some() || limits.is_over_quota(store, 0);
        let is_overrun = has_grown && has_peers && is_full;
        let was_exhausted = std::mem::replace(&mut self.exhausted, exhausted).is_some();
        // A full disk or memory raises the alarm once, and again only after another refused write
        // (MAINTENANCE-1).
        let has_refused = space.refused_for_disk || space.refused_for_memory;
        let is_exhausted = exhausted.is_some() && (has_refused || !was_exhausted);
        let raised = store.alarms().get(&self.local_alarm);
        if raised.is_none() && (is_over || is_overrun || is_exhausted) {
            self.refused_bytes = refused;
            self.should_raise = Some(true);
        } else if is_automatic(raised)
            && exhausted.is_none()
            && limits.has_space(store, self.refused_bytes)
        {
            self.should_raise = Some(false);
        }
        // Drop a decision that the store already shows, or that a client has overruled
        // (MAINTENANCE-1).
        if self.should_raise == Some(raised.is_some()) || raised == Some(&AlarmBy::Client) {
            self.should_raise = None;
        }
        // The decision is proposed again at intervals until the store shows it.
        let raise = self.should_raise?;
        if now < self.next_alarm {
            return None;
        }
        self.next_alarm = after(now, INTERVAL_MS);
        assert!(
            raised != Some(&AlarmBy::Client),
            "MAINTENANCE-1: a client's alarm is never cleared"
        );
        Some(Operation::Alarm { alarm: self.local_alarm, raise, by: AlarmBy::Member })
    }

    /// What the leader proposes for [`AutoCompaction`], if it is time.
    fn scheduled_compaction(
        &mut self,
        now: Monotonic,
        state_machine: &StateMachine,
    ) -> Option<Operation> {
        let store = state_machine.store();
        if now < self.next_compaction || !can_compact(store) {
            return None;
        }
        match self.limits.compaction {
            AutoCompaction::Off | AutoCompaction::Never => None,
            AutoCompaction::Periodic { retention, .. } => {
                self.compaction_by_age(now, state_machine, retention)
            }
            AutoCompaction::Revision { retention } => {
                self.next_compaction = after(now, REVISION_INTERVAL_MS);
                compaction_at(store, store.revision().get().saturating_sub(retention))
            }
        }
    }

    fn compaction_by_age(
        &mut self,
        now: Monotonic,
        state_machine: &StateMachine,
        retention: Duration,
    ) -> Option<Operation> {
        let store = state_machine.store();
        self.next_compaction = after(now, period_ms(retention) / CHECKS_PER_PERIOD);
        let last_revision = self.oldest_cheap_revision(store).min(store.revision().get());
        // No history is waiting to become old enough.
        compaction_at(store, last_revision)?;
        let mut age_ms = ms(retention);
        if planted!(CompactsYoungHistory) {
            age_ms /= 2;
        }
        let old_revision = state_machine.ages.revision_aged(age_ms, state_machine.time()).get();
        let Some(compaction) = compaction_at(store, old_revision.min(last_revision)) else {
            // Only logged time counts, because only that outlasts a restart of all members.
            return Some(Operation::Tick);
        };
        self.next_compaction = after(now, period_ms(retention));
        Some(compaction)
    }

    /// A scheduled compaction keeps the history from this revision on. etcd does not compact by
    /// default, and many clients never recover if a watch cannot resume.
    fn oldest_cheap_revision(&self, store: &Store) -> u64 {
        let AutoCompaction::Periodic { keeps_cheap_history: true, .. } = self.limits.compaction
        else {
            return u64::MAX;
        };
        let latest = store.revision();
        let changes = store.history_len() as u64;
        let quota_bytes = self.limits.quota_bytes.unwrap_or(DEFAULT_QUOTA_BYTES);
        let max_bytes =
            store.live_bytes_after_compaction(latest) + quota_bytes / CHEAP_PART_OF_QUOTA;
        // Estimate from the average size how many changes fit into the memory.
        let change_bytes = (store.history_memory_bytes() / changes.max(1)).max(1);
        let max_changes = self.limits.history_bytes / CHEAP_PART_OF_MEMORY / change_bytes;
        let excess = changes.checked_sub(max_changes).filter(|excess| *excess > 0);
        let for_memory = excess.map(|excess| store.revision_at(excess as usize).unwrap_or(latest));
        let revision =
            for_memory.unwrap_or(store.oldest()).max(revision_for(store, latest, max_bytes));
        revision.get().min(latest.get().saturating_sub(CHEAP_REVISIONS))
    }
}

/// Whether the limits of `member` may restrict the cluster (MAINTENANCE-3). Those of a learner, a
/// joining member, a replica, and a member that has not received a state yet may not.
#[inline]
pub(crate) fn limits_cluster(state: &ReplicatedState, member: u64) -> bool {
    if planted!(LearnerLimitsCluster) {
        return !state.membership().is_replica(member);
    }
    state.membership().is_voter(member)
}

/// The compaction at `revision`, unless it would remove nothing.
fn compaction_at(store: &Store, revision: u64) -> Option<Operation> {
    let is_useful = revision > store.oldest().get().max(1);
    is_useful.then_some(Operation::Compact { revision: revision as i64 })
}

/// The time between two compactions by age, in milliseconds.
fn period_ms(retention: Duration) -> u64 {
    ms(retention).min(MAX_PERIOD_MS)
}

/// Whether an alarm is raised, and not by a client.
fn is_automatic(raised_by: Option<&AlarmBy>) -> bool {
    raised_by == Some(&AlarmBy::Member)
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn after(now: Monotonic, ms: u64) -> Monotonic {
    Monotonic(now.0.saturating_add(ms))
}

#[cfg(test)]
mod tests;
