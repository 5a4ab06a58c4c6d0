//! The whole replicated state: the members, the jobs and all stores.
//!
//! Store 0, the default store, always exists. Its users also decide who may change the cluster,
//! and its alarms include those of the cluster, as in versions without tenants (TENANT-4).

mod apply;
mod jobs;
mod tenants;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::iter::once;
use core::ops::Bound::Unbounded;

use quorate_planted::planted;

use self::jobs::Jobs;
pub use self::tenants::Purged;
use crate::digest::{mix, of_dir, of_key, parts};
use crate::{
    Alarm, AlarmBy, AlarmKind, LogPosition, MemberInfo, Membership, Revision, Store, StoreId,
    ValueAt,
};

/// A cluster and its stores.
#[derive(Debug, Default)]
pub struct ReplicatedState {
    pub(crate) membership: Membership,
    /// Not in the map of the other stores, so that its commands need no search.
    pub(crate) default: Store,
    pub(crate) tenants: Tenants,
}

/// The stores of the tenants, and the jobs that fill or move them.
#[derive(Debug, Default)]
pub(crate) struct Tenants {
    /// With the part that each has in `digest`.
    stores: BTreeMap<StoreId, (Store, u64)>,
    /// These two lack the stores that jobs are filling.
    by_id: BTreeMap<u64, StoreId>,
    by_name: BTreeMap<String, StoreId>,
    pub(crate) jobs: Jobs,
    /// The newest store, also if it no longer exists (TENANT-2).
    pub(crate) last: StoreId,
    digest: u64,
    /// Stores that were deleted or replaced. A walk may still read them, so a purge frees them.
    deleted: BTreeMap<StoreId, Store>,
    /// Deleted stores that no walk needs. They are partly freed, so nothing may read them.
    garbage: Vec<Store>,
    /// Stores that have compacted versions, or are in `deleted`.
    unpurged: BTreeSet<StoreId>,
    /// Stores that have values which are not in the log yet.
    unsynced: BTreeSet<StoreId>,
}

impl ReplicatedState {
    /// The state of a new cluster with these members.
    pub fn with_members(members: impl IntoIterator<Item = MemberInfo>) -> Self {
        let mut state = Self::default();
        let members = members.into_iter().map(|member| (member.id, member));
        state.membership.members = members.collect();
        state
    }

    /// The current and the removed members.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The current members, by id.
    pub fn members(&self) -> &BTreeMap<u64, MemberInfo> {
        &self.membership.members
    }

    /// The store [`StoreId::DEFAULT`].
    pub fn default_store(&self) -> &Store {
        &self.default
    }

    /// The same, for imports, which have no cluster.
    pub fn into_default_store(self) -> Store {
        self.default
    }

    /// The store with this id, if it exists.
    #[inline]
    pub fn get(&self, id: StoreId) -> Option<&Store> {
        match id {
            StoreId::DEFAULT => Some(&self.default),
            _ => self.tenants.stores.get(&id).map(|(store, _)| store),
        }
    }

    /// The same for a walk, which may have begun before the store was deleted. A store is not
    /// purged during its walk, so it is still complete.
    pub fn get_walked(&self, id: StoreId) -> Option<&Store> {
        if planted!(WalksNeighbour)
            && let Some((_, next)) = self.stores(id).next()
        {
            return Some(next);
        }
        self.get(id).or_else(|| self.tenants.deleted.get(&id))
    }

    /// All stores that [`Self::get_walked`] finds.
    pub fn walked_stores(&self) -> impl Iterator<Item = (StoreId, &Store)> {
        let deleted = self.tenants.deleted.iter().map(|(id, store)| (*id, store));
        self.stores(StoreId::DEFAULT).chain(deleted)
    }

    /// The stores with the id `from` or a higher one, in that order.
    pub fn stores(&self, from: StoreId) -> impl Iterator<Item = (StoreId, &Store)> {
        let tenants = self.tenants.stores.range(from..);
        once((StoreId::DEFAULT, &self.default))
            .filter(move |(id, _)| *id >= from)
            .chain(tenants.map(|(id, (store, _))| (*id, store)))
    }

    /// A store, also a deleted one. A change of its replicated state needs [`Tenants::update`].
    fn get_mut(&mut self, id: StoreId) -> Option<&mut Store> {
        if id == StoreId::DEFAULT {
            return Some(&mut self.default);
        }
        let store = self.tenants.stores.get_mut(&id).map(|(store, _)| store);
        store.or_else(|| self.tenants.deleted.get_mut(&id))
    }

    /// The alarms that stop all stores: those about the disks and the agreement of the members.
    pub fn cluster_alarms(&self) -> impl Iterator<Item = &Alarm> {
        let alarms = self.default.alarms.iter();
        alarms.filter_map(|(alarm, by)| (*by != AlarmBy::Quota).then_some(alarm))
    }

    /// Whether one of the [`Self::cluster_alarms`] is of this kind.
    pub fn is_raised_for_cluster(&self, kind: AlarmKind) -> bool {
        self.default.is_raised_except_quota(kind)
    }

    /// Combines the [`Store::digest`] of all stores with the tenants' settings and the jobs.
    pub fn digest(&self) -> u64 {
        self.default.digest_with(self.tenants.digest())
    }

    /// Like [`Self::digest`], but also covers the past versions, the compacted revision and the
    /// alarms of the default store.
    ///
    /// Visits all versions, so it is meant for a state that does not serve clients.
    pub fn digest_with_history(&self) -> u64 {
        let store = &self.default;
        let mut digest = parts([self.digest(), store.compacted as u64]);
        let mut add = |part: u64| digest = mix(digest ^ part);
        let (oldest, last) = (store.oldest(), store.revision);
        for (key, chain) in store.keys.range((Unbounded, Unbounded)) {
            // Skip compacted versions, so that the result does not depend on how far the purge is.
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_key(key, version)));
        }
        for (path, chain) in store.dirs.range((Unbounded, Unbounded)) {
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_dir(path, version)));
        }
        for alarm in store.alarms.keys() {
            add(parts([alarm.member, alarm.kind as u64]));
        }
        digest
    }

    /// The [`ValueAt::copy_bytes`] of the stored values of all stores, by segment of this member's
    /// log. A segment that is missing is not needed.
    pub fn bytes_by_segment(&self) -> BTreeMap<u32, u64> {
        let mut sums = BTreeMap::new();
        for (segment, bytes) in self.walked_stores().flat_map(|(_, store)| &store.segment_bytes) {
            *sums.entry(*segment).or_default() += bytes;
        }
        sums
    }

    /// Replaces values in memory by their positions, once their entries are in the log. `position`
    /// gets the number that was passed to [`LogPosition::unsynced`].
    pub fn locate(&mut self, position: impl Fn(u32) -> Option<LogPosition>) {
        self.default.locate(&position);
        for id in core::mem::take(&mut self.tenants.unsynced) {
            if let Some(store) = self.get_mut(id) {
                store.locate(&position);
                if !store.unsynced.is_empty() {
                    self.tenants.unsynced.insert(id);
                }
            }
        }
    }

    /// Records the new position of a value that this member has copied within its log.
    ///
    /// Not part of the replicated state. Does nothing if the version no longer exists, or if the
    /// length or checksum of `to` differs.
    pub fn moved(&mut self, store: StoreId, key: &[u8], revision: Revision, to: ValueAt) {
        if let Some(store) = self.get_mut(store) {
            store.moved(key, revision, to);
        }
    }
}
