//! One round: load on all members, a fault, healing, and a check of all responses and events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use quorate_model::Model;
use quorate_model::check::{self, Counts};
use quorate_model::history::{Api, Call, History, Member, Outcome, Request, Watch};
use quorate_proto::etcdserverpb::HashKvRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_store::command::Operation;
use tokio::sync::watch as signal;
use tokio::task::JoinSet;

use super::clients::{Client, Load};
use super::draw::{self, DIRECTORIES};
use super::fault::Fault;
use super::members::Cluster;
use super::shared::{PREFIX, Shared};
use super::watchers::{LAST, Watcher};
use crate::grpc;

/// Time limit for every member to accept writes after healing.
const RECOVERY: Duration = Duration::from_secs(30);
/// Time limit for watches to catch up with the last write.
const CATCH_UP: Duration = Duration::from_secs(15);
/// Number of writes in a flood, and of concurrent writers.
const FLOOD: usize = 6_000;
const WRITERS: usize = 64;
/// Maximum number of printed violations.
const PRINTED: usize = 8;

/// The clients and watchers of a round.
pub struct Busy {
    shared: Arc<Shared>,
    base: Model,
    apis: &'static [Api],
    /// Set after the last write.
    end: signal::Sender<bool>,
    loads: JoinSet<Result<Vec<Call>>>,
    watchers: JoinSet<Result<Watch>>,
}

/// Runs a round, and returns what was checked.
pub(super) async fn run(
    cluster: &mut Cluster,
    fault: &Fault,
    load: Load,
    rng: &mut Rng,
) -> Result<Counts> {
    let started = Instant::now();
    let mut busy = Busy::start(cluster, started, load, rng).await?;
    tokio::time::sleep(load.calm).await;
    fault.strike(cluster, rng).await?;
    if *fault == Fault::FallsBehind {
        busy.flood(cluster).await?;
    }
    cluster.heal();
    await_writes(cluster, started).await?;
    tokio::time::sleep(load.calm).await;
    cluster.check_processes()?;
    let history = busy.finish(cluster, rng).await?;
    check_history(&history, cluster)
}

/// Only v3 is tested on etcd: its v2 API has a separate store, and resumed v2 watches stop sending
/// events.
fn apis(cluster: &Cluster) -> &'static [Api] {
    if cluster.is_etcd() { &[Api::V3] } else { &[Api::V3, Api::V2] }
}

impl Busy {
    /// Starts clients and watchers on all running members. Times are recorded from `started`.
    pub async fn start(
        cluster: &Cluster,
        started: Instant,
        load: Load,
        rng: &mut Rng,
    ) -> Result<Self> {
        let shared = Shared::new(Arc::clone(&cluster.endpoints), 0, started);
        let apis = apis(cluster);
        let base = read_base(&shared, apis).await?;
        if rng.u8(..4) == 0 {
            let request = grpc::compaction(base.revision.cast_signed());
            let mut client = grpc::kv(cluster.port(0))?;
            client.compact(request).await?;
        }
        let mut busy = Self {
            shared: Shared::new(Arc::clone(&cluster.endpoints), base.revision, started),
            base,
            apis,
            end: signal::Sender::new(false),
            loads: JoinSet::new(),
            watchers: JoinSet::new(),
        };
        for api in apis {
            for member in cluster.running() {
                busy.add(*api, member, load, rng)?;
            }
        }
        Ok(busy)
    }

    fn add(&mut self, api: Api, member: usize, load: Load, rng: &mut Rng) -> Result<()> {
        let clients = match api {
            Api::V3 => load.v3_clients,
            Api::V2 => load.v2_clients,
        };
        for at in 0..clients {
            let name = format!("{api:?}.{member}.{at}.{}", rng.u16(..)).to_lowercase();
            let client = Client::new(api, &name, member, &self.shared)?;
            let client = if load.roams { client.roaming() } else { client };
            self.loads.spawn(client.run(load, rng.fork()));
        }
        let watcher = self.watcher(api, format!("{api:?} watch {member}"), member, rng);
        self.watchers.spawn(watcher.run(CATCH_UP));
        Ok(())
    }

    /// Makes many writes through a running member.
    async fn flood(&mut self, cluster: &Cluster) -> Result<()> {
        let leader = cluster.leader().await?;
        let mut writers = JoinSet::new();
        for at in 0..WRITERS {
            let client = Client::new(Api::V3, &format!("flood.{at}"), leader, &self.shared)?;
            writers.spawn(client.flood(FLOOD / WRITERS));
        }
        while let Some(calls) = writers.join_next().await {
            let calls = calls??;
            self.loads.spawn(async move { Ok(calls) });
        }
        Ok(())
    }

    fn watcher(&self, api: Api, name: String, member: usize, rng: &mut Rng) -> Watcher {
        let end = self.end.subscribe();
        Watcher::new(api, name, &self.shared, member, end, rng.fork())
    }

    /// Stops the clients, waits for all watches, and collects the history.
    pub async fn finish(mut self, cluster: &Cluster, rng: &mut Rng) -> Result<History> {
        self.shared.stop();
        let mut history = History { base: std::mem::take(&mut self.base), ..History::default() };
        while let Some(calls) = self.loads.join_next().await {
            history.calls.extend(calls??);
        }
        // Leases must not expire after the last write.
        self.end_leases(cluster, &mut history).await?;
        history.end_revision = self.last_write(cluster, &mut history).await?;
        self.end.send_replace(true);
        while let Some(watch) = self.watchers.join_next().await {
            history.watches.push(watch??);
        }
        for member in cluster.running() {
            for api in self.apis {
                let name = format!("{api:?} log of member {member}");
                let mut watcher = self.watcher(*api, name, member, rng);
                watcher.is_bound = true;
                history.logs.push(watcher.run(CATCH_UP).await?);
            }
        }
        same_hash(cluster, history.end_revision).await?;
        Ok(history)
    }

    /// Revokes every lease that may still exist.
    async fn end_leases(&self, cluster: &Cluster, history: &mut History) -> Result<()> {
        let granted = |call: &Call| match (&call.request, &call.outcome) {
            (_, Outcome::NotDone(_)) => None,
            (Request::Command(Operation::LeaseGrant { id, .. }), _) => Some(*id),
            _ => None,
        };
        let leases: Vec<i64> = history.calls.iter().filter_map(granted).collect();
        let mut client = Client::new(Api::V3, "revoker", one(cluster)?, &self.shared)?;
        for id in leases {
            let revoke = Request::Command(Operation::LeaseRevoke { id });
            client.call(revoke).await?;
        }
        history.calls.extend(client.into_calls());
        Ok(())
    }

    /// Makes the last write, then reads everything on every member.
    async fn last_write(&self, cluster: &Cluster, history: &mut History) -> Result<u64> {
        let mut client = Client::new(Api::V3, "last", one(cluster)?, &self.shared)?;
        let value = format!("last-{}", self.shared.now());
        let revision = match client.call(draw::put_text(LAST, value)).await? {
            Outcome::Ok(response) => response.revision,
            other => bail!("the last write failed: {other:?}"),
        };
        history.calls.extend(client.into_calls());
        for member in cluster.running() {
            let mut v3 = Client::new(Api::V3, "last", member, &self.shared)?;
            let mut v2 = Client::new(Api::V2, "last", member, &self.shared)?;
            for is_local in [false, true] {
                v3.call(draw::read_all(is_local)).await?;
                if self.apis.contains(&Api::V2) {
                    v2.call(draw::list_all(is_local)).await?;
                }
            }
            history.calls.extend(v3.into_calls());
            history.calls.extend(v2.into_calls());
        }
        Ok(revision)
    }
}

/// Any running member.
fn one(cluster: &Cluster) -> Result<Member> {
    let running = cluster.running();
    running.first().copied().context("no member runs")
}

/// Reads the keys of earlier rounds, as the initial state.
async fn read_base(shared: &Arc<Shared>, apis: &[Api]) -> Result<Model> {
    let mut client = Client::new(Api::V3, "base", 0, shared)?;
    if apis.contains(&Api::V2) {
        // The v3 API does not show directories, so delete them.
        let delete = draw::delete_directory(DIRECTORIES, true);
        let done = Client::new(Api::V2, "base", 0, shared)?.call(delete).await?;
        let is_done = matches!(done, Outcome::Ok(_));
        ensure!(is_done, "the directories are still there: {done:?}");
    }
    // A write, so that there is a revision even without keys.
    let start = draw::put_text(&format!("{PREFIX}start"), "start".into());
    client.call(start).await?;
    let Outcome::Ok(response) = client.call(draw::read_all(false)).await? else {
        bail!("no read before the round");
    };
    let mut files = BTreeMap::new();
    for (key, observed) in response.results.into_iter().flatten() {
        let file = observed.file().context("v3 shows keys only")?;
        files.insert(key, file);
    }
    Ok(Model::with_files(response.revision, files))
}

/// Waits until every member accepts writes.
async fn await_writes(cluster: &mut Cluster, started: Instant) -> Result<()> {
    let since = Instant::now();
    let shared = Shared::new(Arc::clone(&cluster.endpoints), 0, started);
    for member in 0..cluster.size() {
        let mut client = Client::new(Api::V3, "probe", member, &shared)?;
        loop {
            cluster.check_processes()?;
            // Goes through the log, but changes nothing.
            let probe = Request::Command(Operation::DeleteRange(draw::delete("chaos-probe")));
            match client.call(probe).await? {
                Outcome::Ok(_) => break,
                other if since.elapsed() < RECOVERY => drop(other),
                other => bail!("member {member} accepts no writes: {other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(())
}

/// Compares the hashes of all members' histories at one revision.
pub async fn same_hash(cluster: &Cluster, revision: u64) -> Result<()> {
    let mut first = None;
    for member in cluster.running() {
        let port = cluster.port(member);
        let mut client = MaintenanceClient::new(grpc::channel(port)?);
        let revision = revision.cast_signed();
        let response = client.hash_kv(HashKvRequest { revision }).await?;
        let response = response.into_inner();
        let hash = (response.hash, response.compact_revision);
        let expected = *first.get_or_insert(hash);
        let is_same = hash == expected;
        ensure!(is_same, "HashKV at {revision}: {hash:?} at m{member}, else {expected:?}");
    }
    Ok(())
}

/// Checks a history, and returns what was checked.
///
/// # Errors
/// If it breaks a promise. The history and the members' logs are then saved below `target/tmp`.
pub fn check_history(history: &History, cluster: &Cluster) -> Result<Counts> {
    let (violations, counts) = check::check(history);
    if violations.is_empty() {
        return Ok(counts);
    }
    for violation in violations.iter().take(PRINTED) {
        println!("{violation}");
    }
    let dir = quorate_programs::workspace::empty_dir(&format!("violation-{}", cluster.port(0)))?;
    std::fs::write(dir.join("history.txt"), format!("{history:#?}"))?;
    for server in &cluster.servers {
        std::fs::write(dir.join(format!("{}.log", server.name)), server.all_logs())?;
    }
    let count = violations.len();
    bail!("{count} violations; the history and the members' logs are in {dir:?}")
}
