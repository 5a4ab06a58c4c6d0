//! Keeps a full quota from becoming an outage.
//!
//! In etcd, a full quota refuses all puts. Kubernetes then cannot renew a Lease, delete a pod or
//! compact, because each of these begins with a put. Here, the store may use a *reserve* of
//! a quarter beyond its quota:
//!
//! - History is compacted once the quota is full. That of the last minute stays, in the reserve.
//! - A *kind* of Kubernetes objects stops growing once its objects and history have taken a quarter
//!   of the reserve. At half of it, even its small updates stop, or a loop of them would leave
//!   nothing for the others. Its size does not matter: the largest kind is often not the cause.
//! - Other writes may use three quarters of the reserve, small updates seven eighths, and Leases
//!   and Nodes all of it. Beyond that, the NOSPACE alarm is raised.
//!
//! There is no reserve if the live keys that are not Kubernetes' fill the quota, as in etcd.
//!
//! Each member decides for its own clients, and `apply` knows nothing of this. Nor does a write
//! keep the sizes of the kinds up to date: from 80 % of the quota on, a [`Scan`] adds them up again
//! and again, a few at each tick. The writes since the last scan count, too, or a burst of large
//! objects would outrun it. A member that starts with a full quota cannot tell which kind has taken
//! the reserve. So each kind gets a smaller share, or a flood would take all of it in a few
//! restarts.
//!
//! QUOTA-1: no write is refused that fits into the quota.
//! QUOTA-2: history is compacted for the quota only if that makes room, and never that of the last
//!     minute.
//! QUOTA-3: one kind that keeps growing stops no other write, and raises no alarm.
//!
//! Source: docs/decisions/006-full-disk.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_planted::{planted, test_assert};
use quorate_store::command::Put;
use quorate_store::{
    ClusterTime, Key, KeyEnd, KeyRange, KeyVersion, Operation, Refusal, Revision, Store,
};

use super::compactor::Demand;
use super::shortage::{EarlyCompaction, Shortage, revision_for};
use crate::ages::Ages;
use crate::clocks::Monotonic;
use crate::state_machine::StateMachine;

/// The part of the reserve that is open to all writes, if the store has Kubernetes objects.
const ORDINARY_EIGHTHS: u64 = 6;

/// The maximum growth of a value in a small update, in bytes. Marking an object as deleted adds up
/// to 319 in Kubernetes 1.34.
const SMALL_GROWTH_BYTES: usize = 512;
/// The maximum number of kinds whose sizes are known. Further ones count as other keys.
const MAX_KINDS: usize = 4_096;
/// Versions that a scan visits at once, and the minimum pause between steps, in milliseconds.
const SCAN_KEYS: usize = 10_000;
const SCAN_INTERVAL_MS: u64 = 50;
/// The most changes since the last scan that are examined for a write.
const UNSCANNED_CHANGES: usize = 1_024;
/// The history that is never compacted for the quota, in milliseconds.
const RECENT_MS: u64 = 60_000;
/// How often an idle leader logs the cluster time while such history ages, in milliseconds.
const STAMP_INTERVAL_MS: u64 = 10_000;

/// The settings of the quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) bytes: u64,
    /// Whether history is compacted when the quota is full.
    pub(crate) compacts: bool,
}

impl Quota {
    fn is_nearly_full(self, store: &Store) -> bool {
        store.live_bytes() >= self.bytes / 5 * 4
    }

    /// The oldest revision that a full quota can afford at `time`, if a compaction makes room
    /// (QUOTA-2).
    pub(super) fn demand(self, store: &Store, ages: &Ages, time: ClusterTime) -> Option<Demand> {
        if !self.compacts || store.live_bytes_after_purge() <= self.bytes {
            return None;
        }
        let mut last_old_revision = ages.revision_aged(RECENT_MS, time).min(store.revision());
        if planted!(CompactsLastMinute) {
            last_old_revision = store.revision();
        }
        // With a margin, so that this is not repeated every second.
        let revision = revision_for(store, last_old_revision, self.bytes / 8 * 7);
        let compaction = EarlyCompaction { revision, shortage: Shortage::Quota };
        (revision > store.oldest()).then_some(Demand { compaction, is_urgent: false })
    }
}

/// Where Kubernetes keeps its objects.
#[derive(Clone, Debug)]
pub struct KindPolicy {
    /// The prefix of all objects, such as `/registry/`. It ends with a slash.
    pub prefix: Bytes,
    /// The prefixes of the keys that are refused last.
    pub vital: Vec<Bytes>,
}

/// The objects and history of the store by kind, as of the last complete scan. It is empty
/// below 80 % of the quota, and without keys of Kubernetes.
#[derive(Clone, Debug)]
pub struct KindSizes {
    policy: KindPolicy,
    /// By prefix, such as `/registry/pods/`.
    sizes: BTreeMap<Vec<u8>, KindSize>,
    /// See [`Self::growing`].
    growing: Option<(String, u64)>,
    /// The live keys of no kind.
    other_bytes: u64,
    /// The part of the reserve that has been in use since the first scan.
    unexplained_bytes: u64,
    /// The store's revision and size at the end of the scan.
    revision: Revision,
    store_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct KindSize {
    bytes: u64,
    /// Its minimum size since the store has exceeded the quota.
    start_bytes: u64,
    /// The size of its objects without their history, and the minimum of that in all scans.
    object_bytes: u64,
    min_object_bytes: u64,
}

impl KindPolicy {
    /// Deleted keys count until they are purged.
    fn has_objects(&self, store: &Store) -> bool {
        let range = KeyRange { start: self.prefix.clone(), end: KeyEnd::Open };
        let first = store.visit(&range, store.revision()).next();
        first.is_some_and(|(key, _)| key.starts_with(&self.prefix))
    }

    /// `PREFIX/PLURAL/`, or `PREFIX/GROUP/PLURAL/` for a group, whose name has a dot.
    fn kind_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let mut parts = key.strip_prefix(&self.prefix[..])?.split_inclusive(|byte| *byte == b'/');
        let first = parts.next()?;
        let second = if first.contains(&b'.') { parts.next()? } else { b"" };
        // The rest is the object's name.
        parts.next().map(|_| &key[..self.prefix.len() + first.len() + second.len()])
    }
}

impl KindSizes {
    /// No sizes are known yet.
    pub fn new(policy: KindPolicy) -> Self {
        Self {
            policy,
            sizes: BTreeMap::new(),
            growing: None,
            other_bytes: 0,
            unexplained_bytes: 0,
            revision: Revision::ZERO,
            store_bytes: 0,
        }
    }

    /// The prefix of the kind whose objects have grown most since the quota was 80 % full, and that
    /// growth in bytes. `None` unless it is over a 64th of the quota.
    pub fn growing(&self) -> Option<(String, u64)> {
        self.growing.clone()
    }

    /// How far a store may exceed its quota with a write of `growth_bytes`, in bytes.
    pub(crate) fn reserve_bytes(&self, quota: Quota, store: &Store, growth_bytes: u64) -> u64 {
        // A copy of another cluster cannot compact, and must fit as it is.
        let has_reserve = if store.mirror().is_some() {
            false
        } else if self.policy.has_objects(store) {
            self.other_bytes <= quota.bytes
        } else {
            quota.compacts && current_bytes(store).saturating_add(growth_bytes) <= quota.bytes
        };
        if has_reserve { quota.bytes / 4 } else { 0 }
    }

    /// The part of [`Self::reserve_bytes`] that any put may use, in bytes.
    pub(crate) fn ordinary_reserve_bytes(
        &self,
        quota: Quota,
        store: &Store,
        growth_bytes: u64,
    ) -> u64 {
        let reserve_bytes = self.reserve_bytes(quota, store, growth_bytes);
        if self.policy.has_objects(store) {
            return reserve_bytes / 8 * ORDINARY_EIGHTHS;
        }
        reserve_bytes
    }

    /// Why a write may not use the reserve of a store that has one.
    pub(crate) fn refusal(
        &self,
        quota: Quota,
        store: &Store,
        write: &Operation,
    ) -> Option<Refusal> {
        let growth_bytes = write.growth_bytes()?;
        let reserve_bytes = quota.bytes / 4;
        // A write that fits into the quota is never refused (QUOTA-1).
        let used_bytes =
            (store.live_bytes_after_purge() + growth_bytes).checked_sub(quota.bytes)?;
        if used_bytes == 0 || !self.policy.has_objects(store) {
            return None;
        }
        let is_unscanned = self.sizes.is_empty() && current_bytes(store) > quota.bytes;
        // A quarter of the reserve, unless some of it was taken before this member started.
        let large_share_bytes =
            (reserve_bytes / 4).saturating_sub(self.unexplained_bytes / 3).max(reserve_bytes / 32);
        // Events need a lease.
        let mut eighths = if matches!(write, Operation::Tree(_)) { ORDINARY_EIGHTHS } else { 8 };
        for put in write.puts() {
            let is_small = is_small_update(store, put);
            let is_vital = self.policy.vital.iter().any(|prefix| put.key.starts_with(prefix));
            let share_bytes = if is_small { reserve_bytes / 2 } else { large_share_bytes };
            // Renewals of Leases and updates of Nodes continue even if their kind is stopped.
            let is_exempt = is_small && is_vital;
            if !is_exempt
                && let Some(kind) = self.policy.kind_of(&put.key)
                && self.is_stopped(kind, share_bytes, store)
            {
                return Some(Refusal::KindFull(kind.escape_ascii().to_string()));
            }
            // Until the first scan ends, any kind may have had its share.
            if !is_small && is_unscanned && self.policy.kind_of(&put.key).is_some() {
                return Some(Refusal::ReserveFull);
            }
            if !is_vital {
                eighths = eighths.min(if is_small { 7 } else { ORDINARY_EIGHTHS });
            }
        }
        (eighths < 8 && used_bytes > reserve_bytes / 8 * eighths).then_some(Refusal::ReserveFull)
    }

    fn is_stopped(&self, kind: &[u8], share_bytes: u64, store: &Store) -> bool {
        if planted!(FloodTakesReserve) {
            return false;
        }
        let scanned_bytes = self.sizes.get(kind).map_or(0, |size| size.bytes - size.start_bytes);
        if scanned_bytes >= share_bytes {
            return true;
        }
        // Usually all writes since the scan together are too few to matter.
        let unscanned_bytes = store.live_bytes_after_purge().saturating_sub(self.store_bytes);
        if self.sizes.is_empty() || scanned_bytes + unscanned_bytes < share_bytes {
            return false;
        }
        let changes = store.changes(self.revision.next()).take(UNSCANNED_CHANGES);
        let sizes = changes.filter(|change| change.key.starts_with(kind)).filter_map(|change| {
            Some(store.version_written_at(change.key, change.revision)?.quota_bytes(change.key))
        });
        scanned_bytes + sizes.sum::<u64>() >= share_bytes
    }
}

#[derive(Debug)]
pub(super) struct QuotaMaintenance {
    pub(super) kinds: Arc<KindSizes>,
    scan: Option<Scan>,
    next_scan_ms: u64,
    next_stamp_ms: u64,
}

/// One pass over all versions.
#[derive(Debug)]
struct Scan {
    /// The last version that it has seen.
    after: Option<(Key, Revision)>,
    kinds: KindSizes,
}

impl QuotaMaintenance {
    pub(super) fn new(policy: KindPolicy) -> Self {
        let kinds = Arc::new(KindSizes::new(policy));
        Self { kinds, scan: None, next_scan_ms: 0, next_stamp_ms: 0 }
    }

    /// Continues to add up the kinds, if the quota is nearly full.
    pub(super) fn scan(&mut self, now: Monotonic, quota: Quota, store: &Store) {
        let policy = &self.kinds.policy;
        let empty = || KindSizes::new(policy.clone());
        if !quota.is_nearly_full(store) || !policy.has_objects(store) {
            self.scan = None;
            if !self.kinds.sizes.is_empty() || self.kinds.other_bytes > 0 {
                self.kinds = Arc::new(empty());
            }
        } else if now.0 >= self.next_scan_ms {
            self.next_scan_ms = now.0 + SCAN_INTERVAL_MS;
            let mut scan = self.scan.take().unwrap_or_else(|| Scan { after: None, kinds: empty() });
            if scan.advance(store) {
                self.kinds = Arc::new(scan.finish(&self.kinds, quota, store));
            } else {
                self.scan = Some(scan);
            }
        }
    }

    /// The command with which an idle leader logs `time`, if it is due. After a restart of all
    /// members, the cluster time continues from the last entry. Without this command, the history
    /// in a nearly full quota would then be as young as it was at the last write.
    pub(super) fn stamp(
        &mut self,
        now: Monotonic,
        quota: Quota,
        state_machine: &StateMachine,
        time: ClusterTime,
    ) -> Option<Operation> {
        if planted!(IdleTimeNotLogged) {
            return None;
        }
        let store = state_machine.store();
        if !quota.compacts || !quota.is_nearly_full(store) {
            return None;
        }
        let logged_time = state_machine.time();
        let is_idle = time.0.saturating_sub(logged_time.0) >= STAMP_INTERVAL_MS;
        if !is_idle || now.0 < self.next_stamp_ms {
            return None;
        }
        if state_machine.ages.revision_aged(RECENT_MS, logged_time) >= store.revision() {
            return None;
        }
        self.next_stamp_ms = now.0 + STAMP_INTERVAL_MS;
        Some(Operation::Tick)
    }
}

impl Scan {
    /// Returns whether it has seen all versions.
    fn advance(&mut self, store: &Store) -> bool {
        let KindSizes { policy, sizes, other_bytes, .. } = &mut self.kinds;
        let mut add = |key: &Key, version: &KeyVersion, is_newest: bool| {
            let bytes = version.quota_bytes(key);
            let object_bytes = if is_newest && version.count() > 0 { bytes } else { 0 };
            let kind = policy.kind_of(key);
            // The keys of a kind are consecutive.
            if sizes.last_key_value().is_none_or(|(last, _)| Some(&last[..]) != kind) {
                match kind {
                    Some(kind) if sizes.len() < MAX_KINDS => {
                        sizes.insert(kind.to_vec(), KindSize::default());
                    }
                    Some(_) | None => {
                        *other_bytes += object_bytes;
                        return;
                    }
                }
            }
            let size = sizes.last_entry().expect("it was added").into_mut();
            size.bytes += bytes;
            size.object_bytes += object_bytes;
        };
        !store.retained_versions(
            &mut self.after,
            store.oldest(),
            store.revision(),
            SCAN_KEYS,
            &mut add,
        )
    }

    /// `previous` is the result of the last scan.
    fn finish(self, previous: &KindSizes, quota: Quota, store: &Store) -> KindSizes {
        let used_bytes = store.live_bytes_after_purge().saturating_sub(quota.bytes);
        let mut kinds = self.kinds;
        test_assert!(kinds.sizes.len() <= MAX_KINDS, "the number of kinds is bounded");
        kinds.revision = store.revision();
        kinds.store_bytes = store.live_bytes_after_purge();
        let is_first = previous.sizes.is_empty();
        kinds.unexplained_bytes =
            if is_first { used_bytes } else { used_bytes.min(previous.unexplained_bytes) };
        for (kind, size) in &mut kinds.sizes {
            if is_first {
                size.start_bytes = size.bytes;
                size.min_object_bytes = size.object_bytes;
                continue;
            }
            let before = previous.sizes.get(kind).copied().unwrap_or_default();
            size.min_object_bytes = size.object_bytes.min(before.min_object_bytes);
            size.start_bytes =
                if used_bytes > 0 { size.bytes.min(before.start_bytes) } else { size.bytes };
        }
        let growths = kinds
            .sizes
            .iter()
            .map(|(kind, size)| (size.object_bytes - size.min_object_bytes, kind));
        let growing = growths.max().filter(|(bytes, _)| *bytes > quota.bytes / 64);
        kinds.growing = growing.map(|(bytes, kind)| (kind.escape_ascii().to_string(), bytes));
        kinds
    }
}

/// The bytes in the quota that no compaction frees.
fn current_bytes(store: &Store) -> u64 {
    store.live_bytes_after_compaction(store.revision())
}

fn is_small_update(store: &Store, put: &Put) -> bool {
    let old = store.live_version(&put.key);
    old.is_some_and(|old| put.value.bytes.len() <= old.value_len() + SMALL_GROWTH_BYTES)
}
