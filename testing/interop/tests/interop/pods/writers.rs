//! Clients that write steadily, and remember which writes were acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{AuthenticateRequest, WatchCreateRequest};
use quorate_testkit::{grpc, try_wait_for};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};

use super::sandbox::TIMEOUT;

/// The password of root in these tests.
pub(super) const PASSWORD: &str = "only-for-tests";
const WRITERS: usize = 3;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// After this time, a writer gives up its connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Writers with a gRPC connection each, which they replace after any error.
pub(super) struct Writers {
    runtime: Runtime,
    shared: Arc<Shared>,
}

struct Shared {
    url: String,
    is_paused: AtomicBool,
    next_key: AtomicU64,
    record: Mutex<Record>,
}

struct Record {
    /// The acknowledged keys, with their revisions.
    acknowledged: BTreeMap<String, i64>,
    /// When each writer had its last response.
    last_write: [Instant; WRITERS],
    longest_pause: Duration,
}

impl Writers {
    /// Starts them, and waits until all have written.
    pub(super) fn start(url: String) -> Self {
        let shared = Arc::new(Shared {
            url,
            is_paused: AtomicBool::new(false),
            next_key: AtomicU64::new(0),
            record: Mutex::new(Record {
                acknowledged: BTreeMap::new(),
                last_write: [Instant::now(); WRITERS],
                longest_pause: Duration::ZERO,
            }),
        });
        let runtime = grpc::runtime().unwrap();
        for writer in 0..WRITERS {
            runtime.spawn(write_for_ever(shared.clone(), writer));
        }
        let writers = Self { runtime, shared };
        writers.take_longest_pause();
        writers
    }

    /// Stops or continues the writes. One may still be in flight.
    pub(super) fn set_paused(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, Relaxed);
    }

    /// Waits until every writer has written again.
    #[track_caller]
    pub(super) fn wait_for_writes(&self) {
        let now = Instant::now();
        let written = try_wait_for("a write of each writer", TIMEOUT, || {
            let last_write = self.shared.record.lock().unwrap().last_write;
            Ok(last_write.iter().all(|at| *at > now).then_some(()))
        });
        written.unwrap();
    }

    /// Waits for writes, and returns the longest pause of any writer since the last call.
    #[track_caller]
    pub(super) fn take_longest_pause(&self) -> Duration {
        self.wait_for_writes();
        std::mem::take(&mut self.shared.record.lock().unwrap().longest_pause)
    }

    /// The revision of the last acknowledged write.
    pub(super) fn revision(&self) -> i64 {
        let record = self.shared.record.lock().unwrap();
        *record.acknowledged.values().max().expect("a write")
    }

    /// Excuses the loss of the writes after a revision.
    pub(super) fn forget_after(&self, revision: i64) {
        let mut record = self.shared.record.lock().unwrap();
        record.acknowledged.retain(|_, at| *at <= revision);
    }

    /// Asserts that the cluster has every acknowledged write at its revision. Returns their number.
    #[track_caller]
    pub(super) fn assert_nothing_lost(&self) -> usize {
        let acknowledged = self.shared.record.lock().unwrap().acknowledged.clone();
        let stored = self.with_retries(Session::keys);
        let count = acknowledged.len();
        let lost: Vec<_> = acknowledged.into_iter().filter(|key| !stored.contains(key)).collect();
        assert!(count > 0 && lost.is_empty(), "of {count} writes, these are lost: {lost:?}");
        count
    }

    /// Resumes a watch at a revision. Returns the revision of the compaction that cancels it, or 0.
    pub(super) fn resume_watch(&self, revision: i64) -> i64 {
        self.with_retries(async |session| session.resume_watch(revision).await)
    }

    #[track_caller]
    fn with_retries<T>(&self, request: impl AsyncFn(&Session) -> Result<T>) -> T {
        let attempt = async || request(&Session::open(&self.shared.url).await?).await;
        let response = try_wait_for("a response", TIMEOUT, || {
            let result = self.runtime.block_on(async { timeout(TIMEOUT / 10, attempt()).await? });
            Ok(result.inspect_err(|error| println!("retrying: {error:#}")).ok())
        });
        response.unwrap()
    }
}

async fn write_for_ever(shared: Arc<Shared>, writer: usize) {
    let mut session = None;
    loop {
        sleep(WRITE_INTERVAL).await;
        if shared.is_paused.load(Relaxed) {
            continue;
        }
        // A write whose outcome is unknown is not repeated, so each key has one revision.
        let key = format!("/w/{}", shared.next_key.fetch_add(1, Relaxed));
        let write = async {
            let open = match session.take() {
                Some(open) => open,
                None => Session::open(&shared.url).await?,
            };
            anyhow::Ok((open.put(&key).await?, open))
        };
        if let Ok(Ok((revision, open))) = timeout(WRITE_TIMEOUT, write).await {
            session = Some(open);
            let mut record = shared.record.lock().unwrap();
            record.acknowledged.insert(key, revision);
            let before = std::mem::replace(&mut record.last_write[writer], Instant::now());
            record.longest_pause = record.longest_pause.max(before.elapsed());
        }
    }
}

/// A connection, and a login of root.
struct Session {
    channel: Channel,
    token: String,
}

impl Session {
    async fn open(url: &str) -> Result<Self> {
        let channel = Endpoint::from_shared(url.to_owned())?.connect().await?;
        let login = AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
        let response = AuthClient::new(channel.clone()).authenticate(login).await?;
        let token = response.into_inner().token;
        Ok(Self { channel, token })
    }

    async fn put(&self, key: &str) -> Result<i64> {
        let request = grpc::by(&self.token, grpc::put(key, "value"));
        let response = KvClient::new(self.channel.clone()).put(request).await?;
        Ok(response.into_inner().header.context("no header")?.revision)
    }

    async fn keys(&self) -> Result<BTreeSet<(String, i64)>> {
        let request = grpc::by(&self.token, grpc::range_between("/w/", "/w0"));
        let response = KvClient::new(self.channel.clone()).range(request).await?;
        let keys = response.into_inner().kvs.into_iter();
        Ok(keys.map(|kv| (String::from_utf8_lossy(&kv.key).into(), kv.mod_revision)).collect())
    }

    async fn resume_watch(&self, start_revision: i64) -> Result<i64> {
        let create = grpc::watch(WatchCreateRequest {
            start_revision,
            ..grpc::watcher_between("/w/", "/w0")
        });
        let requests =
            grpc::by(&self.token, tokio_stream::iter([create]).chain(tokio_stream::pending()));
        let mut client = WatchClient::new(self.channel.clone());
        let mut responses = client.watch(requests).await?.into_inner();
        loop {
            let response = responses.message().await?.context("the watch has ended")?;
            if response.canceled || !response.events.is_empty() {
                return Ok(response.compact_revision);
            }
        }
    }
}
