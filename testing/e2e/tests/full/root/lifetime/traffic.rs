//! Clients that act like three API servers of Kubernetes, each at one member.
//!
//! They update objects by compare-and-swap, replace them by others with new names, write events
//! with leases, list in pages, watch, and compact. Faults make requests fail, so errors are only
//! counted. The tests of `chaos` check the responses.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest,
    kv_client::KvClient,
};
use quorate_testkit::{Member, grpc};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// The number of objects. One has 1 to 4 KiB.
const OBJECTS: u32 = 3_000;
/// All keys are in this range.
const REGISTRY: (&str, &str) = ("/registry/", "/registry0");
/// For each request, and each series of requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);
const EVENT_TTL_S: i64 = 5;

pub(super) struct Traffic {
    ports: Vec<u16>,
    rng: Rng,
}

/// The running clients.
pub(super) struct Clients {
    /// Their own: tonic keeps the connection of a dropped watch for as long as its runtime lives.
    runtime: Runtime,
    counts: Arc<Counts>,
}

#[derive(Default)]
pub(super) struct Counts {
    writes: AtomicU64,
    listed_keys: AtomicU64,
    watched_events: AtomicU64,
    compactions: AtomicU64,
    errors: AtomicU64,
}

/// One task of an API server.
struct Client {
    port: u16,
    channel: Channel,
    rng: Rng,
    counts: Arc<Counts>,
}

#[derive(Clone, Copy)]
enum Task {
    Update,
    WriteEvents,
    List,
    Watch,
    Compact,
}

impl Traffic {
    /// Creates all objects.
    pub(super) fn new(runtime: &Runtime, members: &[&Member], seed: u64) -> Result<Self> {
        let ports: Vec<_> = members.iter().map(|member| member.client.number).collect();
        let mut rng = Rng::with_seed(seed);
        runtime.block_on(async {
            let mut kv = grpc::kv(ports[0])?;
            for first in (0..OBJECTS).step_by(100) {
                let puts =
                    (first..first + 100).map(|slot| Op::RequestPut(new_object(slot, &mut rng)));
                kv.txn(grpc::txn(puts)).await?;
            }
            anyhow::Ok(())
        })?;
        Ok(Self { ports, rng })
    }

    /// Starts the clients, on new connections.
    pub(super) fn start(&mut self) -> Result<Clients> {
        use Task::{Compact, List, Update, Watch, WriteEvents};
        let (runtime, counts) = (grpc::runtime()?, Arc::<Counts>::default());
        let _context = runtime.enter();
        for port in self.ports.iter().copied() {
            let channel = grpc::channel(port)?;
            for task in [Update, Update, WriteEvents, List, Watch, Compact] {
                let client = Client {
                    port,
                    channel: channel.clone(),
                    rng: self.rng.fork(),
                    counts: counts.clone(),
                };
                runtime.spawn(client.run(task));
            }
        }
        Ok(Clients { runtime, counts })
    }
}

impl Clients {
    /// Closes all connections. Fails unless each kind of request has succeeded.
    pub(super) fn stop(self) -> Result<Arc<Counts>> {
        drop(self.runtime);
        let counts = self.counts;
        let kinds =
            [&counts.writes, &counts.listed_keys, &counts.watched_events, &counts.compactions];
        ensure!(kinds.iter().all(|count| count.load(Relaxed) > 0), "{counts}");
        Ok(counts)
    }
}

impl Client {
    async fn run(mut self, task: Task) {
        loop {
            let (result, pause_ms) = match task {
                Task::Update => (timeout(REQUEST_TIMEOUT, self.update()).await, 20),
                Task::WriteEvents => (timeout(REQUEST_TIMEOUT, self.write_events()).await, 0),
                Task::List => (timeout(REQUEST_TIMEOUT, self.list()).await, 15_000),
                Task::Watch => (Ok(self.watch().await), 0),
                Task::Compact => (timeout(REQUEST_TIMEOUT, self.compact()).await, 0),
            };
            let has_failed = !matches!(result, Ok(Ok(())));
            self.counts.errors.fetch_add(has_failed.into(), Relaxed);
            sleep(Duration::from_millis(if has_failed { 200 } else { pause_ms })).await;
        }
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    /// Updates an object, or replaces it by one with another name.
    async fn update(&mut self) -> Result<()> {
        let slot = self.rng.u32(..OBJECTS);
        let (key, end) = (format!("/registry/pods/{slot}/"), format!("/registry/pods/{slot}0"));
        let read = RangeRequest { limit: 1, ..grpc::range_between(key, end) };
        let response = self.kv().range(read).await?.into_inner();
        let old = response.kvs.first().context("an object")?;
        let mut put = new_object(slot, &mut self.rng);
        let mut ops = Vec::new();
        if self.rng.u8(..4) == 0 {
            let delete = DeleteRangeRequest { prev_kv: true, ..grpc::delete(&old.key) };
            ops.push(Op::RequestDeleteRange(delete));
        } else {
            put.key = old.key.clone();
        }
        let mut txn = grpc::txn(ops.into_iter().chain([Op::RequestPut(put)]));
        let unchanged = TargetUnion::ModRevision(old.mod_revision);
        txn.compare.push(grpc::compare(&old.key, CompareResult::Equal, unchanged));
        self.kv().txn(txn).await?;
        self.counts.writes.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Writes events for a second, all with one lease.
    async fn write_events(&mut self) -> Result<()> {
        let grant = LeaseGrantRequest { ttl: EVENT_TTL_S, id: 0 };
        let mut leases = LeaseClient::new(self.channel.clone());
        let lease = leases.lease_grant(grant).await?.into_inner().id;
        for _ in 0..20 {
            let key = format!("/registry/events/{:x}", self.rng.u64(..));
            let put = PutRequest { lease, ..grpc::put(key, vec![b'e'; 600]) };
            self.kv().put(put).await?;
            self.counts.writes.fetch_add(1, Relaxed);
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn list(&mut self) -> Result<()> {
        let mut page = RangeRequest { limit: 500, ..grpc::range_between(REGISTRY.0, REGISTRY.1) };
        loop {
            let response = self.kv().range(page.clone()).await?.into_inner();
            (self.counts.listed_keys).fetch_add(response.kvs.len() as u64, Relaxed);
            let Some(last) = response.kvs.last().filter(|_| response.more) else {
                return Ok(());
            };
            page.key = [&last.key[..], b"\0"].concat().into();
            if page.revision == 0 {
                page.revision = response.header.context("a header")?.revision;
            }
        }
    }

    async fn watch(&mut self) -> Result<()> {
        let create = WatchCreateRequest {
            prev_kv: true,
            progress_notify: true,
            ..grpc::watcher_between(REGISTRY.0, REGISTRY.1)
        };
        let mut responses = grpc::open_watch(self.port, create, true).await?;
        while let Some(response) = responses.message().await?.filter(|one| !one.canceled) {
            (self.counts.watched_events).fetch_add(response.events.len() as u64, Relaxed);
        }
        Ok(())
    }

    /// Compacts the revision of one interval ago.
    async fn compact(&mut self) -> Result<()> {
        let response = self.kv().range(grpc::range("compact_rev_key")).await?;
        let revision = response.into_inner().header.context("a header")?.revision;
        sleep(COMPACTION_INTERVAL).await;
        // Another API server may have been faster.
        let is_done = self.kv().compact(grpc::compaction(revision)).await.is_ok();
        self.counts.compactions.fetch_add(is_done.into(), Relaxed);
        Ok(())
    }
}

/// An object with a name that was never used. Each slot has one object at a time.
fn new_object(slot: u32, rng: &mut Rng) -> PutRequest {
    let mut value = vec![0; rng.usize(1 << 10..4 << 10)];
    // Real objects compress well.
    rng.fill(&mut value[..256]);
    grpc::put(format!("/registry/pods/{slot}/{:016x}", rng.u64(..)), value)
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} writes, {:?} listed keys, {:?} watched events, {:?} compactions, {:?} errors",
            self.writes, self.listed_keys, self.watched_events, self.compactions, self.errors
        )
    }
}
