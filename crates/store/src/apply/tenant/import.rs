//! Checks the mirror commands for a tenant's store: the only way in which data enters it without
//! passing the API. See [`crate::tenant::import`].
//!
//! [`Change::check`] has already refused what no store can apply.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::auth::{ROOT, check_copied_size};
use crate::command::{Blob, MAX_TTL_S};
use crate::mirror::{Batch, Change, V2Batch, V2Node, V2Write, Write};
use crate::tenant::import::{HEADROOM, MAX_REVISION, MAX_VALUE_BYTES, Refusal, check_hash, quote};
use crate::tenant::{Limit, Limits, MAX_KEY_BYTES};
use crate::{Auth, KeyRange, Revision, Store, path};

/// The store that a copy fills.
struct Target<'a> {
    store: &'a Store,
    limits: &'a Limits,
}

/// IMPORT-1
pub(super) fn check(store: &Store, limits: &Limits, change: &Change) -> Result<(), Refusal> {
    let target = Target { store, limits };
    match change {
        Change::Write(batch) => target.check_batch(batch),
        Change::WriteV2(batch) => target.check_v2_batch(batch),
        Change::End { v2, .. } => {
            check_revision(v2.index)?;
            target.check_v2_nodes(v2.nodes.iter())
        }
        Change::Leases(leases) => {
            check_ttls(leases)?;
            target.check_limit(Limit::Leases, leases.len() as u64, || "the copy".into())
        }
        Change::Users(auth) => check_users(auth),
        Change::Begin { .. } | Change::Freeze | Change::ResumeExpiry => Ok(()),
    }
}

impl Target<'_> {
    /// A limit below the default does not count: the operator may have lowered it since the data
    /// was written, and nobody can raise that of a deleted tenant (IMPORT-2).
    fn check_limit(
        &self,
        limit: Limit,
        count: u64,
        item: impl FnOnce() -> String,
    ) -> Result<(), Refusal> {
        let max = self.limits.max(limit).max(Limits::default().max(limit));
        if count > max.saturating_mul(HEADROOM) {
            let item = item();
            return Err(Refusal::Exceeded { item, limit, count });
        }
        Ok(())
    }

    fn check_batch(&self, batch: &Batch) -> Result<(), Refusal> {
        check_revision(batch.revision.get())?;
        check_ttls(&batch.leases)?;
        for write in &batch.writes {
            check_lengths(&write.key, &write.value)?;
        }
        // The other rules need the state before the batch. A member that lags leaves them to
        // `apply`, which refuses the batch in any other state (MIRROR-2).
        if batch.after != self.store.revision {
            return Ok(());
        }
        for writes in batch.writes.chunk_by(|a, b| a.revision == b.revision) {
            // A repeated copy deletes at its first revision all keys whose deletions the source has
            // compacted, however many commands the source has used for them (IMPORT-2).
            let revision = writes[0].revision;
            let is_gap = revision == batch.after.next() && revision.to_wire() <= batch.compacted;
            let is_missed_deletion = |write: &Write| {
                is_gap && write.version == 0 && self.store.live_version(&write.key).is_some()
            };
            let count = writes.iter().filter(|write| !is_missed_deletion(write));
            self.check_revision_size(revision, count.count() as u64)?;
        }
        self.check_growth(&batch.writes)
    }

    /// Each member applies a revision in one step, and watchers get it in one response.
    fn check_revision_size(&self, revision: Revision, keys: u64) -> Result<(), Refusal> {
        self.check_limit(Limit::KeysPerWrite, keys, || format!("revision {revision}"))
    }

    /// Checks the keys of the store and of each lease, which expires in one command.
    fn check_growth(&self, writes: &[Write]) -> Result<(), Refusal> {
        let last_writes: BTreeMap<_, _> = writes.iter().map(|write| (&write.key, write)).collect();
        let mut growth_by_lease = BTreeMap::<i64, i64>::new();
        for (key, write) in last_writes {
            if let Some(previous) = self.store.live_version(key) {
                *growth_by_lease.entry(previous.expiry.lease()).or_default() -= 1;
            }
            if write.version > 0 {
                *growth_by_lease.entry(write.lease).or_default() += 1;
            }
        }
        for (id, growth) in &growth_by_lease {
            if *id != 0 && *growth > 0 {
                let keys = (self.store.leases.get(id)).map_or(0, |lease| lease.keys.len());
                let count = keys as u64 + growth.unsigned_abs();
                self.check_limit(Limit::KeysPerWrite, count, || format!("lease {id:x}"))?;
            }
        }
        let growth: i64 = growth_by_lease.values().sum();
        self.check_new_keys(growth.try_into().unwrap_or(0))
    }

    fn check_new_keys(&self, new_keys: u64) -> Result<(), Refusal> {
        if new_keys == 0 {
            return Ok(());
        }
        let count = self.store.live_key_count() + new_keys;
        self.check_limit(Limit::Keys, count, || "the copy".into())
    }

    fn check_v2_batch(&self, batch: &V2Batch) -> Result<(), Refusal> {
        check_revision(batch.revision.get())?;
        // As in `check_batch`.
        if batch.after != self.store.revision {
            return Ok(());
        }
        let is_deletion = |write: &&V2Write| write.create == Revision::ZERO;
        for writes in batch.writes.chunk_by(|a, b| a.revision == b.revision) {
            let deletions = writes.iter().filter(is_deletion);
            let below = deletions.map(|write| self.store.nodes_below(write.node.path.as_bytes()));
            self.check_revision_size(writes[0].revision, writes.len() as u64 + below.sum::<u64>())?;
        }
        let puts = batch.writes.iter().filter(|write| !is_deletion(write));
        self.check_v2_nodes(puts.map(|write| &write.node))
    }

    /// Checks the nodes that one command creates, and the directories with a TTL above them, each
    /// of which expires in one command.
    fn check_v2_nodes<'a>(&self, nodes: impl Iterator<Item = &'a V2Node>) -> Result<(), Refusal> {
        let store = self.store;
        let (mut new_paths, mut expiring_dirs) = (BTreeSet::new(), BTreeSet::new());
        let (mut visited_paths, mut new_keys) = (BTreeSet::new(), 0);
        for node in nodes {
            let path = node.path.as_bytes();
            check_lengths(path, &node.value)?;
            new_keys += u64::from(!node.is_dir && store.live_version(path).is_none());
            if node.is_dir && node.ttl_s.is_some() {
                expiring_dirs.insert(path);
            }
            // A node also creates its missing ancestors. Those of a visited path were visited, too.
            let lineage: Vec<_> = path::ancestors(path).chain([path]).collect();
            let upwards = lineage.into_iter().rev();
            for path in upwards.take_while(|path| visited_paths.insert(*path)) {
                let dir = store.dirs.get(path).and_then(|chain| chain.live());
                if dir.is_some_and(|dir| dir.deadline.is_some()) {
                    expiring_dirs.insert(path);
                } else if dir.is_none() && store.live_version(path).is_none() {
                    new_paths.insert(path);
                }
            }
            let item = || "a batch of v2 nodes".into();
            self.check_limit(Limit::KeysPerWrite, new_paths.len() as u64, item)?;
        }
        for dir in expiring_dirs {
            let prefix = [dir, b"/"].concat();
            let after = new_paths.range::<[u8], _>((Bound::Included(&*prefix), Bound::Unbounded));
            let new_nodes = after.take_while(|path| path.starts_with(&prefix)).count();
            let count = store.nodes_below(dir) + new_nodes as u64;
            let item = || format!("the v2 directory {}, which has a TTL,", quote(dir));
            self.check_limit(Limit::KeysPerWrite, count, item)?;
        }
        self.check_new_keys(new_keys)
    }
}

fn check_revision(revision: u64) -> Result<(), Refusal> {
    if revision > MAX_REVISION.get() {
        return Err(Refusal::Revision(revision));
    }
    Ok(())
}

fn check_lengths(key: &[u8], value: &Blob) -> Result<(), Refusal> {
    if key.len() > MAX_KEY_BYTES {
        Err(Refusal::LongKey(quote(key), key.len()))
    } else if value.bytes.len() > MAX_VALUE_BYTES {
        Err(Refusal::LongValue(quote(key)))
    } else {
        Ok(())
    }
}

fn check_ttls(leases: &[(i64, i64)]) -> Result<(), Refusal> {
    let too_long = leases.iter().find(|(_, ttl_s)| *ttl_s > MAX_TTL_S);
    too_long.map_or(Ok(()), |(id, _)| Err(Refusal::LeaseTtl(*id)))
}

fn check_users(auth: &Auth) -> Result<(), Refusal> {
    let (roles, users) = (auth.roles(), auth.users());
    check_copied_size(roles, users)?;
    // No member could decode the commands of a user without a name.
    if users.contains_key("") || roles.contains_key("") {
        return Err(Refusal::EmptyName);
    }
    for (name, user) in users {
        check_hash(name, user.password.as_deref().unwrap_or_default())?;
    }
    for (name, role) in roles {
        if role.keys().any(KeyRange::is_empty) {
            return Err(Refusal::EmptyRange(quote(name.as_bytes())));
        }
    }
    let root = users.get(ROOT).filter(|root| root.roles.contains(ROOT));
    if auth.is_enabled() && root.is_none() {
        return Err(Refusal::NoRoot);
    }
    Ok(())
}
