//! Keeps a full quota from becoming an outage.
//!
//! In etcd, a full quota refuses all puts. Kubernetes then cannot renew a Lease, delete a pod or
//! compact, because each of these begins with a put. Here, the store may use a *reserve* of
//! a quarter beyond its quota:
//!
//! - History is compacted once the quota is full. That of the last minute stays, in the reserve.
//! - If live data fills the quota, the largest *kind* of Kubernetes objects stops growing. So does
//!   a kind whose objects and history have taken a quarter of the reserve. At half of it, even its
//!   small updates stop, or a loop of them would leave nothing for the others.
//! - Other writes may use three quarters of the reserve, small updates seven eighths, and Leases
//!   and Nodes all of it. Beyond that, the NOSPACE alarm is raised.
//!
//! There is no reserve if the live keys that are not Kubernetes' fill the quota, as in etcd.
//!
//! Each member decides for its own clients, and `apply` knows nothing of this. Nor does a write
//! keep the sizes of the kinds up to date: from 80 % of the quota on, a [`Scan`] adds them up again
//! and again, a few at each tick. The reserve absorbs what a kind gains during one scan.
//!
//! QUOTA-1: no write is refused that fits into the quota.
//! QUOTA-2: history is compacted for the quota only if that makes room, and never that of the last
//!     minute.
//! QUOTA-3: one kind that keeps growing stops no other write, and raises no alarm.
//!
//! Source: docs/decisions/006-full-disk.md.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_planted::{planted, test_assert};
use quorate_store::command::Put;
use quorate_store::{Key, KeyEnd, KeyRange, KeyVersion, Operation, Refusal, Revision, Store};

use super::compactor::Demand;
use super::shortage::{EarlyCompaction, Shortage, revision_for};
use crate::clocks::Monotonic;

/// The default of kube-apiserver's `--etcd-prefix`.
const PREFIX: &[u8] = b"/registry/";
/// The keys that are refused last: Leases, those of the API servers, Nodes, and the compactor's.
const VITAL: [&[u8]; 4] =
    [b"/registry/leases/", b"/registry/masterleases/", b"/registry/minions/", b"compact_rev_key"];
/// The maximum growth of a value in a small update, in bytes. Marking an object as deleted adds up
/// to 319 in Kubernetes 1.34.
const SMALL_GROWTH_BYTES: usize = 512;
/// The maximum number of kinds whose sizes are known. Further ones count as other keys.
const MAX_KINDS: usize = 4_096;
/// Versions that a scan visits at once, and the minimum pause between steps, in milliseconds.
const SCAN_KEYS: usize = 10_000;
const SCAN_INTERVAL_MS: u64 = 50;
/// The history that is never compacted for the quota, in milliseconds.
const RECENT_MS: u64 = 60_000;
/// Time between two samples of the revision, in milliseconds.
const SAMPLE_INTERVAL_MS: u64 = 1_000;

/// The settings of the quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) bytes: u64,
    /// Whether history is compacted when the quota is full.
    pub(crate) compacts: bool,
}

/// The objects and history of the store by kind, as of the last complete scan. It is empty
/// below 80 % of the quota, and without keys of Kubernetes.
#[derive(Clone, Debug, Default)]
pub struct KindSizes {
    /// By prefix, such as `/registry/pods/`.
    sizes: BTreeMap<Vec<u8>, KindSize>,
    largest: Vec<u8>,
    /// The live keys of no kind.
    other_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct KindSize {
    bytes: u64,
    /// Its minimum size since the store has exceeded the quota.
    start_bytes: u64,
}

impl KindSizes {
    /// The prefix of the largest kind, and the bytes of its objects and history in the quota.
    pub fn largest(&self) -> Option<(String, u64)> {
        let size = self.sizes.get(&self.largest)?;
        Some((self.largest.escape_ascii().to_string(), size.bytes))
    }

    /// How far a store may exceed its quota with a write of `growth_bytes`, in bytes.
    pub(crate) fn reserve_bytes(&self, quota: Quota, store: &Store, growth_bytes: u64) -> u64 {
        // A copy of another cluster cannot compact, and must fit as it is.
        let has_reserve = if store.mirror().is_some() {
            false
        } else if has_kubernetes_keys(store) {
            self.other_bytes <= quota.bytes
        } else {
            quota.compacts && current_bytes(store).saturating_add(growth_bytes) <= quota.bytes
        };
        if has_reserve { quota.bytes / 4 } else { 0 }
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
        if used_bytes == 0 || !has_kubernetes_keys(store) {
            return None;
        }
        let is_full = current_bytes(store) + growth_bytes > quota.bytes;
        // Events need a lease.
        let mut eighths = if matches!(write, Operation::Tree(_)) { 6 } else { 8 };
        for put in write.puts() {
            let is_small = is_small_update(store, put);
            let is_vital = VITAL.iter().any(|prefix| put.key.starts_with(prefix));
            let share_bytes = reserve_bytes / if is_small { 2 } else { 4 };
            // Renewals of Leases and updates of Nodes continue even if their kind is stopped.
            let is_exempt = is_small && is_vital;
            if !is_exempt
                && let Some(kind) = kind_of(&put.key)
                && self.is_stopped(kind, share_bytes, is_full && !is_small)
            {
                return Some(Refusal::KindFull(kind.escape_ascii().to_string()));
            }
            if !is_vital {
                eighths = eighths.min(if is_small { 7 } else { 6 });
            }
        }
        (eighths < 8 && used_bytes > reserve_bytes / 8 * eighths).then_some(Refusal::ReserveFull)
    }

    /// Until the first scan ends, any kind may be the largest.
    fn is_stopped(&self, kind: &[u8], share_bytes: u64, stops_largest: bool) -> bool {
        if planted!(FloodTakesReserve) {
            return false;
        }
        let has_share = |size: &KindSize| size.bytes - size.start_bytes >= share_bytes;
        let is_largest = stops_largest && (self.sizes.is_empty() || self.largest == kind);
        is_largest || self.sizes.get(kind).is_some_and(has_share)
    }
}

#[derive(Debug, Default)]
pub(super) struct QuotaMaintenance {
    pub(super) kinds: Arc<KindSizes>,
    scan: Option<Scan>,
    next_scan_ms: u64,
    /// The revision at earlier times. Only the first may be older than [`RECENT_MS`].
    samples: VecDeque<(Monotonic, Revision)>,
}

/// One pass over all versions.
#[derive(Debug, Default)]
struct Scan {
    /// The last version that it has seen.
    after: Option<(Key, Revision)>,
    kinds: KindSizes,
}

impl QuotaMaintenance {
    /// Continues to add up the kinds, if the quota is nearly full.
    pub(super) fn scan(&mut self, now: Monotonic, quota: Quota, store: &Store) {
        if store.live_bytes() < quota.bytes / 5 * 4 || !has_kubernetes_keys(store) {
            self.scan = None;
            if !self.kinds.sizes.is_empty() || self.kinds.other_bytes > 0 {
                self.kinds = Arc::default();
            }
        } else if now.0 >= self.next_scan_ms {
            self.next_scan_ms = now.0 + SCAN_INTERVAL_MS;
            let mut scan = self.scan.take().unwrap_or_default();
            if scan.advance(store) {
                let is_full = store.live_bytes_after_purge() > quota.bytes;
                self.kinds = Arc::new(scan.finish(is_full.then_some(&self.kinds)));
            } else {
                self.scan = Some(scan);
            }
        }
    }

    /// Notes the revision now and then, so that the age of history is known.
    pub(super) fn sample(&mut self, now: Monotonic, store: &Store) {
        let age_ms = |(taken, _): &(Monotonic, Revision)| now.0 - taken.0;
        if self.samples.back().is_none_or(|last| age_ms(last) >= SAMPLE_INTERVAL_MS) {
            self.samples.push_back((now, store.revision()));
        }
        while self.samples.get(1).is_some_and(|second| age_ms(second) >= RECENT_MS) {
            self.samples.pop_front();
        }
    }

    /// The oldest revision that a full quota can afford, if a compaction makes room (QUOTA-2).
    pub(super) fn demand(&self, now: Monotonic, quota: Quota, store: &Store) -> Option<Demand> {
        if !quota.compacts || store.live_bytes_after_purge() <= quota.bytes {
            return None;
        }
        let oldest_sample = self.samples.front().filter(|(taken, _)| now.0 - taken.0 >= RECENT_MS);
        let mut last_old_revision = oldest_sample.map(|(_, revision)| *revision);
        if planted!(CompactsLastMinute) {
            last_old_revision = Some(store.revision());
        }
        // With a margin, so that this is not repeated every second.
        let max_bytes = quota.bytes / 8 * 7;
        let revision = revision_for(store, store.revision().min(last_old_revision?), max_bytes);
        let compaction = EarlyCompaction { revision, shortage: Shortage::Quota };
        (revision > store.oldest()).then_some(Demand { compaction, is_urgent: false })
    }
}

impl Scan {
    /// Returns whether it has seen all versions.
    fn advance(&mut self, store: &Store) -> bool {
        let KindSizes { sizes, other_bytes, .. } = &mut self.kinds;
        let mut add = |key: &Key, version: &KeyVersion, is_newest: bool| {
            let bytes = version.quota_bytes(key);
            let kind = kind_of(key);
            // The keys of a kind are consecutive.
            if let Some(mut newest) =
                sizes.last_entry().filter(|last| Some(&last.key()[..]) == kind)
            {
                newest.get_mut().bytes += bytes;
            } else if let Some(kind) = kind
                && sizes.len() < MAX_KINDS
            {
                sizes.insert(kind.to_vec(), KindSize { bytes, start_bytes: 0 });
            } else if is_newest && version.count > 0 {
                *other_bytes += bytes;
            }
        };
        !store.retained_versions(
            &mut self.after,
            store.oldest(),
            store.revision(),
            SCAN_KEYS,
            &mut add,
        )
    }

    /// `previous` is the result of the last scan, if the store exceeds the quota now.
    fn finish(self, previous: Option<&KindSizes>) -> KindSizes {
        let mut kinds = self.kinds;
        test_assert!(kinds.sizes.len() <= MAX_KINDS, "the number of kinds is bounded");
        let previous = previous.filter(|previous| !previous.sizes.is_empty());
        for (kind, size) in &mut kinds.sizes {
            let start =
                |before: &KindSizes| before.sizes.get(kind).map_or(0, |size| size.start_bytes);
            size.start_bytes = previous.map_or(size.bytes, start).min(size.bytes);
        }
        let largest = kinds.sizes.iter().max_by_key(|(_, size)| size.bytes);
        kinds.largest = largest.map(|(kind, _)| kind.clone()).unwrap_or_default();
        kinds
    }
}

/// The bytes in the quota that no compaction frees.
fn current_bytes(store: &Store) -> u64 {
    store.live_bytes_after_compaction(store.revision())
}

/// Deleted keys count until they are purged.
fn has_kubernetes_keys(store: &Store) -> bool {
    let range = KeyRange { start: Bytes::from_static(PREFIX), end: KeyEnd::Open };
    store.visit(&range, store.revision()).next().is_some_and(|(key, _)| key.starts_with(PREFIX))
}

/// `/registry/PLURAL/`, or `/registry/GROUP/PLURAL/` for a group, whose name has a dot.
fn kind_of(key: &[u8]) -> Option<&[u8]> {
    let mut parts = key.strip_prefix(PREFIX)?.split_inclusive(|byte| *byte == b'/');
    let first = parts.next()?;
    let second = if first.contains(&b'.') { parts.next()? } else { b"" };
    // The rest is the object's name.
    parts.next().map(|_| &key[..PREFIX.len() + first.len() + second.len()])
}

fn is_small_update(store: &Store, put: &Put) -> bool {
    let old = store.live_version(&put.key);
    old.is_some_and(|old| put.value.bytes.len() <= old.value.len() + SMALL_GROWTH_BYTES)
}
