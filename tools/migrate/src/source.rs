//! What is read from the running etcd, apart from its changes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, RangeRequest, ResponseHeader, StatusRequest,
};
use quorate_proto::mirrorpb::{self, Lease};
use quorate_proto::mvccpb::KeyValue;

use crate::client::Client;
use crate::command::Migrate;
use crate::env::Env;
use crate::host::Snapshot;
use crate::stop::Stop;

/// The TTL of a lease that has expired, but is not deleted yet, in seconds.
const EXPIRED_TTL_S: i64 = 5;
/// The TTL of a lease that etcd does not have, in seconds: the maximum. If keys refer to it, etcd
/// keeps them.
const MISSING_TTL_S: i64 = 9_000_000_000;
/// Ended leases whose TTLs are kept, for the writes that are not copied yet.
const MAX_ENDED_LEASES: usize = 10_000;

/// The process that has made etcd refuse writes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StoppedBy {
    ThisProcess,
    /// It may have ended the mirror, or that of another cluster.
    EarlierProcess,
}

/// The running etcd, or a prefix of it.
pub(crate) struct Source {
    pub(crate) client: Client,
    pub(crate) env: Env,
    /// It has only the v2 API.
    pub(crate) is_etcd_2: bool,
    /// Only keys that begin with this are copied.
    pub(crate) prefix: Option<Bytes>,
    /// A cut-over sets this before the first request that stops the writes.
    pub(crate) stopped_by: Cell<Option<StoppedBy>>,
    /// Revisions below this one are compacted.
    oldest: Cell<i64>,
    /// TTLs in seconds, by lease id; `None` if etcd did not have it.
    ttls: RefCell<HashMap<i64, Option<i64>>>,
}

impl Source {
    pub(crate) fn new(client: Client, env: &Env, command: &Migrate) -> Self {
        Self {
            client,
            env: env.clone(),
            is_etcd_2: false,
            prefix: command.prefix.clone().map(Bytes::from),
            stopped_by: Cell::new(None),
            oldest: Cell::new(1),
            ttls: RefCell::default(),
        }
    }

    /// Refuses Quorate, and versions of etcd without HashKV and without a list of leases.
    pub(crate) async fn check_version(&self) -> Result<(), Stop> {
        let only_in_quorate = mirrorpb::StatusRequest::default();
        match self.client.request(only_in_quorate, true).await {
            Ok(_) if self.prefix.is_some() => return Ok(()),
            Ok(_) => {
                let reason = "--from is a cluster of Quorate, not of etcd: add members to it \
                              instead, or use --prefix";
                return Err(Stop::fail(reason));
            }
            Err(error) if error.is_temporary => return Err(error.into()),
            Err(_) => {}
        }
        let version = self.client.request(StatusRequest {}, true).await?.version;
        if ["3.0.", "3.1.", "3.2."].iter().any(|old| version.starts_with(old)) {
            Err(Stop::Fail(format!(
                "etcd {version} cannot be compared with its copy: upgrade it to 3.3, or stop it \
                 and use `quorate util import`"
            )))
        } else {
            Ok(())
        }
    }

    /// The header of a linearizable read: every write that was acknowledged before has at most its
    /// revision. Each prefix has a cluster id of its own, so that a copy cannot mix two.
    pub(crate) async fn latest(&self) -> Result<ResponseHeader, Stop> {
        let response = self.client.request(one_key(0), true).await?;
        let no_header = || Stop::fail("etcd sent no response headers: is this a proxy?");
        let mut header = response.header.ok_or_else(no_header)?;
        for byte in self.prefix.iter().flatten() {
            // FNV-1a.
            header.cluster_id =
                (header.cluster_id ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
        Ok(header)
    }

    /// Whether this key is to be copied.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
    }

    /// A request for all keys with the prefix.
    pub(crate) fn prefix_range(&self) -> RangeRequest {
        let prefix = self.prefix.clone().unwrap_or_default();
        let mut end = prefix.to_vec();
        // The prefix is UTF-8, so its last byte is not the highest one.
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        RangeRequest { range_end: end.into(), ..RangeRequest::of(prefix) }
    }

    /// The number of those keys at `revision`, or at the latest one if that is 0.
    pub(crate) async fn count_prefix(&self, revision: i64) -> Result<i64, Stop> {
        let request = RangeRequest { revision, count_only: true, ..self.prefix_range() };
        Ok(self.client.request(request, true).await?.count)
    }

    /// The revision of the last compaction; -1 if there was none. No request of all versions
    /// returns it, so this searches for the oldest revision that can be read.
    pub(crate) async fn compacted(&self, latest: i64) -> Result<i64, Stop> {
        let mut low = self.oldest.get();
        let mut high = latest;
        if self.is_readable(low).await? {
            high = low;
        }
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if self.is_readable(middle).await? {
                high = middle;
            } else {
                low = middle;
            }
        }
        self.oldest.set(high);
        Ok(if high > 1 { high } else { -1 })
    }

    pub(crate) async fn is_readable(&self, revision: i64) -> Result<bool, Stop> {
        match self.client.request(one_key(revision), true).await {
            Ok(_) => Ok(true),
            Err(error) if error.reason == Some(Reason::Compacted) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn snapshot(&self) -> Result<Snapshot, Stop> {
        let mut snapshot = self.client.snapshot(&|| self.env.watchdog.step()).await?;
        if let Some(prefix) = self.prefix.clone() {
            let read_all = snapshot.read;
            snapshot.read = Box::new(move || {
                let prefix = prefix.clone();
                Box::pin(read_all().map_ok(move |mut chunk| {
                    let has = |kv: &KeyValue| kv.key.starts_with(&prefix);
                    chunk.writes.retain(|write| write.kv.as_ref().is_some_and(has));
                    chunk
                }))
            });
        }
        Ok(snapshot)
    }

    /// All leases, or those among `only`. `is_last`: reads all TTLs again, because a client may
    /// have granted an id again with another one.
    pub(crate) async fn leases(
        &self,
        is_last: bool,
        only: Option<BTreeSet<i64>>,
    ) -> Result<Vec<Lease>, Stop> {
        let mut ids = self.client.lease_ids().await?;
        ids.retain(|id| only.as_ref().is_none_or(|only| only.contains(id)));
        forget_ended(&mut self.ttls.borrow_mut(), ids.iter().copied());
        self.read_ttls(&ids, |known_ttl| is_last || known_ttl.is_none()).await?;
        Ok(self.with_ttls(ids, EXPIRED_TTL_S))
    }

    /// Leases to which keys are attached, also if they have ended.
    pub(crate) async fn leases_of_keys(&self, ids: Vec<i64>) -> Result<Vec<Lease>, Stop> {
        self.read_ttls(&ids, |_| false).await?;
        Ok(self.with_ttls(ids, MISSING_TTL_S))
    }

    /// Reads the TTLs of unknown leases, and those that are to be read again.
    async fn read_ttls(
        &self,
        ids: &[i64],
        again: impl Fn(Option<i64>) -> bool,
    ) -> Result<(), Stop> {
        let needs_reading = |id: &i64| self.ttls.borrow().get(id).is_none_or(|ttl| again(*ttl));
        let unread: Vec<_> = ids.iter().copied().filter(needs_reading).collect();
        let requests = unread.into_iter().map(async |id| {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let ttl = self.client.request(request, true).await?.granted_ttl;
            Ok::<_, Stop>((id, ttl))
        });
        let mut responses = stream::iter(requests).buffer_unordered(self.env.limits.ttl_requests);
        while let Some((id, ttl)) = responses.next().await.transpose()? {
            let mut ttls = self.ttls.borrow_mut();
            let known_ttl = ttls.entry(id).or_default();
            // An expired lease has no TTL, so the last known one stays.
            if ttl > 0 {
                self.env.watchdog.step();
                *known_ttl = Some(ttl);
            }
        }
        Ok(())
    }

    fn with_ttls(&self, ids: Vec<i64>, unknown_ttl_s: i64) -> Vec<Lease> {
        let ttls = self.ttls.borrow();
        let ttl = |id: i64| ttls.get(&id).copied().flatten().unwrap_or(unknown_ttl_s);
        let leases = ids.into_iter().map(|id| Lease { id, ttl: ttl(id) });
        leases.collect()
    }
}

/// Reads a key that rarely exists, at `revision`, or the latest if that is 0.
fn one_key(revision: i64) -> RangeRequest {
    RangeRequest { revision, keys_only: true, ..RangeRequest::of("\0") }
}

/// Bounds the memory of a command that follows for weeks.
fn forget_ended(ttls: &mut HashMap<i64, Option<i64>>, live: impl ExactSizeIterator<Item = i64>) {
    if ttls.len() > live.len() + MAX_ENDED_LEASES {
        *ttls = live.filter_map(|id| ttls.remove_entry(&id)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_of_ended_leases_do_not_accumulate() {
        let mut ttls = HashMap::from([(1, Some(60))]);
        for id in 2..100_000 {
            ttls.insert(id, Some(5));
            forget_ended(&mut ttls, [1, id].into_iter());
            assert!(ttls.len() <= 2 + MAX_ENDED_LEASES);
        }
        assert_eq!(ttls[&1], Some(60));
    }
}
