//! A writer and a watcher that move from one cluster to the other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::LIMIT;
use quorate_testkit::{grpc, try_wait_for};

const PAUSE: Duration = Duration::from_millis(5);
/// After this time, the writer connects to another member: etcd needs 5 s to notice that it has
/// lost a request.
const CONNECTION_TIME: Duration = Duration::from_secs(1);
/// Revisions that count as progress.
const PROGRESS: i64 = 15;
/// Long enough that no lease expires during a run.
const TTL_S: i64 = 5_000;

#[derive(Default)]
struct Record {
    /// Puts with their revisions.
    acknowledged: Vec<(i64, PutRequest)>,
    events: Vec<KeyValue>,
}

#[derive(Clone)]
pub(super) struct Clients {
    ports: watch::Sender<Vec<u16>>,
    record: Arc<Mutex<Record>>,
}

impl Clients {
    pub(super) fn new(ports: Vec<u16>) -> Self {
        Self { ports: watch::Sender::new(ports), record: Arc::default() }
    }

    /// Starts both at an empty cluster. They end with the runtime.
    pub(super) fn start(&self, runtime: &Runtime, seed: u64) {
        let (writer, watcher) = (self.clone(), self.clone());
        // Both fail whenever a member is killed.
        runtime.spawn(async move {
            let mut chance = fastrand::Rng::with_seed(seed);
            loop {
                let _ = timeout(CONNECTION_TIME, writer.write(&mut chance)).await;
                sleep(4 * PAUSE).await;
            }
        });
        runtime.spawn(async move {
            let mut ports = watcher.ports.subscribe();
            loop {
                tokio::select! {
                    _ = watcher.watch() => sleep(4 * PAUSE).await,
                    _ = ports.changed() => {}
                }
            }
        });
    }

    /// Moves both to another cluster, and waits until they use it.
    pub(super) fn switch(&self, ports: Vec<u16>) -> Result<()> {
        self.ports.send_replace(ports);
        self.await_progress().map(drop)
    }

    /// Waits until more revisions are acknowledged and watched. Returns the last of them.
    pub(super) fn await_progress(&self) -> Result<i64> {
        let written = || self.record().acknowledged.last().map_or(1, |last| last.0);
        let target = written().max(self.watched()) + PROGRESS;
        try_wait_for("progress of the clients", LIMIT, || {
            Ok((written().min(self.watched()) >= target).then_some(target))
        })
    }

    /// The revision of the last event.
    pub(super) fn watched(&self) -> i64 {
        self.record().events.last().map_or(1, |kv| kv.mod_revision)
    }

    /// The events up to `revision` must have no gap or duplicate, contain all acknowledged puts,
    /// and result in `keys`. Returns their number.
    pub(super) fn check(&self, revision: i64, keys: &[KeyValue]) -> Result<usize> {
        let record = self.record();
        let (mut live, mut seen, mut last) = (BTreeMap::new(), BTreeMap::new(), 1);
        for kv in record.events.iter().filter(|kv| kv.mod_revision <= revision) {
            let (at, key) = (kv.mod_revision, &kv.key);
            ensure!(at == last || at == last + 1, "revision {at} came after {last}");
            last = at;
            ensure!(seen.insert((at, key), &kv.value).is_none(), "{key:?} came twice at {at}");
            let is_next = match kv.version {
                0 => live.remove(key).is_some(),
                version => live.insert(key, kv).map_or(0, |old| old.version) + 1 == version,
            };
            ensure!(is_next, "an event of {key:?} before {at} is missing");
        }
        for (at, put) in record.acknowledged.iter().filter(|(at, _)| *at <= revision) {
            ensure!(seen.get(&(*at, &put.key)) == Some(&&put.value), "the put at {at} is lost");
        }
        ensure!(live.into_values().eq(keys), "the events do not result in the keys");
        Ok(seen.len())
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("no task panics")
    }

    fn port(&self) -> u16 {
        let ports = self.ports.borrow();
        ports[fastrand::usize(..ports.len())]
    }

    /// Writes to one member until a request fails.
    async fn write(&self, chance: &mut fastrand::Rng) -> Result<()> {
        let channel = grpc::channel(self.port())?;
        let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
        let mut lease = 0;
        loop {
            sleep(PAUSE).await;
            let first = chance.u8(..200);
            let count = match chance.u32(..20) {
                0 => 50,
                1..5 => 3,
                _ => 1,
            };
            match chance.u32(..20) {
                0 => {
                    let request = LeaseGrantRequest { id: 0, ttl: TTL_S + i64::from(first) };
                    lease = leases.lease_grant(request).await?.into_inner().id;
                }
                1 if lease != 0 => {
                    let id = std::mem::take(&mut lease);
                    leases.lease_revoke(LeaseRevokeRequest { id }).await?;
                }
                2..6 => {
                    let delete = grpc::delete_between([b'/', first], [b'/', first + count]);
                    kv.delete_range(delete).await?;
                }
                _ => {
                    let mut puts: Vec<_> =
                        (first..first + count).map(|name| put(name, lease, chance)).collect();
                    chance.shuffle(&mut puts);
                    let txn = grpc::txn(puts.iter().cloned().map(Op::RequestPut));
                    let header = kv.txn(txn).await?.into_inner().header.context("a header")?;
                    let puts = puts.into_iter().map(|put| (header.revision, put));
                    self.record().acknowledged.extend(puts);
                }
            }
        }
    }

    /// Watches at one member, from the revision after the last event, until the stream ends.
    async fn watch(&self) -> Result<()> {
        let all = WatchCreateRequest {
            start_revision: self.watched() + 1,
            ..grpc::watcher_between("\0", "\0")
        };
        let mut responses = grpc::open_watch(self.port(), all, false).await?;
        while let Some(response) = responses.message().await? {
            ensure!(!response.canceled, "the watch ended");
            let events = response.events.into_iter().filter_map(|event| event.kv);
            self.record().events.extend(events);
        }
        Ok(())
    }
}

fn put(name: u8, lease: i64, chance: &mut fastrand::Rng) -> PutRequest {
    let longest = chance.usize(1..300);
    let mut value = vec![0; chance.usize(..longest)];
    chance.fill(&mut value);
    PutRequest { lease, ..grpc::put(vec![b'/', name], value) }
}
