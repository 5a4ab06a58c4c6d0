//! Checks the mirror commands for a tenant's store: the only way in which data enters it without
//! passing the API. See [`crate::tenant::import`].
//!
//! [`Change::check`] has already refused what no store can apply.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use core::ops::Bound;

use crate::auth::{ROOT, check_copied_size};
use crate::command::{Blob, MAX_TTL_S};
use crate::mirror::{Batch, Change, V2Batch, V2Node, V2Write, Write};
use crate::quota::node_memory_bytes;
use crate::tenant::import::{
    HEADROOM, HISTORY_LEASES, MAX_REVISION, MAX_VALUE_BYTES, Refusal, check_hash, quote,
};
use crate::tenant::{Limit, MAX_KEY_BYTES, TenantLimits};
use crate::{Auth, KeyRange, Revision, Store, path};

/// The lowest value of a limit that counts for a copy. These numbers decide commands, so they are
/// part of the log's format, and must not follow a change of the defaults.
const fn floor(limit: Limit) -> u64 {
    match limit {
        Limit::Keys => 1_000_000,
        Limit::Leases => 100_000,
        Limit::KeysPerWrite => 10_000,
        Limit::MemoryBytes => 512 << 20,
        Limit::QuotaBytes
        | Limit::HistoryBytes
        | Limit::Watches
        | Limit::Connections
        | Limit::LogBytesPerSecond => 0,
    }
}

/// The store that a copy fills.
struct Target<'a> {
    store: &'a Store,
    limits: &'a TenantLimits,
}

/// IMPORT-1
pub(super) fn check(store: &Store, limits: &TenantLimits, change: &Change) -> Result<(), Refusal> {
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
            // A lease with keys stays, even if the source does not list it.
            let remaining = store.leases.iter().filter(|(_, lease)| !lease.keys.is_empty());
            let ids = leases.iter().map(|(id, _)| id);
            let ids: BTreeSet<_> = ids.chain(remaining.map(|(id, _)| id)).collect();
            target.check_limit(Limit::Leases, ids.len() as u64, || "the copy".into())
        }
        Change::Users(auth) => check_users(auth),
        Change::Begin { .. } | Change::Freeze | Change::ResumeExpiry => Ok(()),
    }
}

impl Target<'_> {
    /// A limit below its [`floor`] does not count: the operator may have lowered it since the data
    /// was written, and nobody can raise that of a deleted tenant (IMPORT-2).
    fn check_limit(
        &self,
        limit: Limit,
        count: u64,
        item: impl FnOnce() -> String,
    ) -> Result<(), Refusal> {
        let max = self.limits.max(limit).max(floor(limit));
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
        self.check_new_leases(&batch.leases)?;
        self.check_growth(&batch.writes)
    }

    /// Leases that only the history uses stay until the next [`Change::Leases`].
    fn check_new_leases(&self, leases: &[(i64, i64)]) -> Result<(), Refusal> {
        let ids = leases.iter().map(|(id, _)| *id);
        let new_ids: BTreeSet<_> = ids.filter(|id| !self.store.leases.contains_key(id)).collect();
        if new_ids.is_empty() {
            return Ok(());
        }
        let count = (self.store.leases.len() + new_ids.len()) as u64;
        let item = || format!("the copy, apart from {HISTORY_LEASES} leases for its history,");
        self.check_limit(Limit::Leases, count.saturating_sub(HISTORY_LEASES), item)
    }

    /// Each member applies a revision in one step, and watchers get it in one response.
    fn check_revision_size(&self, revision: Revision, keys: u64) -> Result<(), Refusal> {
        self.check_limit(Limit::KeysPerWrite, keys, || format!("revision {revision}"))
    }

    /// Checks the keys of the store and of each lease, which expires in one command.
    fn check_growth(&self, writes: &[Write]) -> Result<(), Refusal> {
        let last_writes: BTreeMap<_, _> = writes.iter().map(|write| (&write.key, write)).collect();
        let mut growth_by_lease = BTreeMap::<i64, i64>::new();
        let mut new_bytes = 0;
        for (key, write) in last_writes {
            if let Some(previous) = self.store.live_version(key) {
                *growth_by_lease.entry(previous.expiry.lease()).or_default() -= 1;
            } else if write.version > 0 {
                new_bytes += node_memory_bytes(key);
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
        self.check_new_keys(growth.try_into().unwrap_or(0))?;
        self.check_memory(new_bytes)
    }

    /// Bounds the number and the names of all live keys and directories. Unlike the bytes that
    /// count against the quota, their memory does not depend on how far this member has purged.
    fn check_memory(&self, new_bytes: u64) -> Result<(), Refusal> {
        if new_bytes == 0 {
            return Ok(());
        }
        self.check_limit(Limit::MemoryBytes, self.store.live_memory + new_bytes, || {
            "the copy".into()
        })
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
        let (mut paths, mut expiring_dirs, mut new_keys) = (BTreeSet::new(), BTreeSet::new(), 0);
        for node in nodes {
            let path = node.path.as_bytes();
            check_lengths(path, &node.value)?;
            new_keys += u64::from(!node.is_dir && store.live_version(path).is_none());
            if node.is_dir && node.ttl_s.is_some() {
                expiring_dirs.insert(path);
            }
            paths.insert(path);
        }
        let live_dir = |path: &[u8]| store.dirs.get(path).and_then(|chain| chain.live());
        let is_new = |path: &[u8]| live_dir(path).is_none() && store.live_version(path).is_none();
        // The size of a command bounds the nodes that it lists, which may be a whole tree. But each
        // of them also creates its missing ancestors.
        let missing = unlisted_ancestors(&paths).filter(|path| is_new(path));
        let item = || "the number of missing parents of v2 nodes".into();
        self.check_limit(Limit::KeysPerWrite, missing.count() as u64, item)?;
        let mut new_paths = BTreeSet::new();
        for path in unlisted_ancestors(&paths).chain(paths.iter().copied()) {
            if live_dir(path).is_some_and(|dir| dir.deadline.is_some()) {
                expiring_dirs.insert(path);
            } else if is_new(path) {
                new_paths.insert(path);
            }
        }
        for dir in expiring_dirs {
            let prefix = [dir, b"/"].concat();
            let after = new_paths.range::<[u8], _>((Bound::Included(&*prefix), Bound::Unbounded));
            let new_nodes = after.take_while(|path| path.starts_with(&prefix)).count();
            let count = store.nodes_below(dir) + new_nodes as u64;
            let item = || format!("the v2 directory {}, which has a TTL,", quote(dir));
            self.check_limit(Limit::KeysPerWrite, count, item)?;
        }
        self.check_new_keys(new_keys)?;
        self.check_memory(new_paths.iter().copied().map(node_memory_bytes).sum())
    }
}

/// The ancestors of `paths` that are not among them, each once.
fn unlisted_ancestors<'a>(paths: &BTreeSet<&'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
    let previous_paths = [b"".as_slice()].into_iter().chain(paths.iter().copied());
    let pairs = paths.iter().copied().zip(previous_paths);
    // The paths below a directory are adjacent, so only the first of them yields it.
    let ancestors = pairs.flat_map(|(current, previous)| {
        path::ancestors(current).filter(move |dir| !previous.starts_with(&current[..=dir.len()]))
    });
    ancestors.filter(move |dir| !paths.contains(*dir))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// IMPORT-1
    #[test]
    fn the_memory_of_a_copy_is_limited_across_commands() {
        let nodes = [V2Node {
            path: crate::tree::Path::parse("/a/b".into()).unwrap(),
            is_dir: true,
            value: Blob::new(bytes::Bytes::new()),
            ttl_s: None,
        }];
        let new_bytes = node_memory_bytes(b"/a") + node_memory_bytes(b"/a/b");
        for (quota_bytes, max_bytes) in [(1, 1 << 30), (8 << 30, 4 << 30)] {
            let mut limits = TenantLimits::default();
            limits.set([(Limit::QuotaBytes, quota_bytes)]);
            let mut store = Store::default();
            for (bytes, fits) in [(max_bytes, true), (max_bytes + 1, false)] {
                store.live_memory = bytes - new_bytes;
                let (store, limits) = (&store, &limits);
                let result = Target { store, limits }.check_v2_nodes(nodes.iter());
                assert_eq!(result.is_ok(), fits);
            }
        }
    }
}
