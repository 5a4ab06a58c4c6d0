//! Moves an etcd cluster of three to Quorate and back with `quorate migrate`, under load, while
//! members of both clusters and the migration itself are killed.
//!
//! After each cut-over, both clusters must have the same keys, history, leases and HashKV. A client
//! that has watched through both changes must have received every event once.

mod cases;
mod clients;
mod single;
mod v2;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_programs::needs::{ETCD as ETCD_PROGRAMS, needs};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::mirrorpb::StatusRequest;
use quorate_proto::mirrorpb::mirror_client::MirrorClient;
use quorate_testkit::{Member, Process, grpc, program, seed, server, size, three, try_wait_for};

use crate::snapshot::client::Client;
use clients::Clients;

/// Time limit for each step, generous because the machine may be busy.
const LIMIT: Duration = Duration::from_secs(60);
/// Indexes of the clusters.
const ETCD: usize = 0;
const QUORATE: usize = 1;
const FAST_ELECTIONS: [&str; 2] = ["--heartbeat-interval=30", "--election-timeout=300"];

#[test]
fn a_cluster_moves_to_quorate_and_back_while_processes_are_killed() -> Result<()> {
    let first = seed();
    Run::start(first)?.round_trip(true, false)?;
    for seed in (1..size(1, 100)).map(|run| first + run) {
        Run::start(seed)?.round_trip(seed % 3 == 0, seed % 10 == 0)?;
    }
    Ok(())
}

#[test]
fn v2_keys_are_followed_while_processes_are_killed() -> Result<()> {
    let first = seed();
    (0..size(1, 20)).try_for_each(|run| v2::run(Run::start(first + run)?))
}

/// Debian's etcd, or the one in `QUORATE_ETCD`.
fn etcd() -> PathBuf {
    let [etcd] = needs([ETCD_PROGRAMS]);
    std::env::var_os("QUORATE_ETCD").map_or(etcd, PathBuf::from)
}

/// `quorate migrate` from one cluster to the other.
fn command([from, to]: [&[Member]; 2], flags: &[&str]) -> Command {
    let urls = |members: &[Member]| members.iter().map(Member::url).collect::<Vec<_>>().join(",");
    let mut command = program("quorate");
    command.args(["migrate", "--from", &urls(from), "--to", &urls(to)]).args(flags);
    command.args(confirmations(&flags.join(" ")));
    command
}

/// The etcd of every test serves v2, and most are never compacted. A test that names no v2 flag
/// has no v2 keys, and one that names no hidden paths has none.
fn confirmations(flags: &str) -> Vec<&'static str> {
    let mut confirmations = vec!["--confirm-retention"];
    if flags.contains("--cut-over") && !flags.contains("--back") {
        if !flags.contains("v2") {
            confirmations.push("--without-v2");
        } else if flags.contains("--with-v2") && !flags.contains("v2-hidden") {
            confirmations.push("--without-v2-hidden");
        }
    }
    confirmations
}

fn ports(members: &[Member]) -> Vec<u16> {
    members.iter().map(|member| member.client.number).collect()
}

struct Run {
    clusters: [[Member; 3]; 2],
    clients: Clients,
    runtime: tokio::runtime::Runtime,
    chance: fastrand::Rng,
}

impl Run {
    fn start(seed: u64) -> Result<Self> {
        println!("seed {seed}");
        let runtime = grpc::runtime()?;
        let [old, new] = [etcd(), server()].map(|server| three(&server, &FAST_ELECTIONS));
        Ok(Self {
            clients: Clients::new(ports(&old)),
            clusters: [old, new],
            runtime,
            chance: fastrand::Rng::with_seed(seed),
        })
    }

    /// `has_gap`: etcd compacts revisions that are not copied yet. `has_short_lease`: a lease
    /// expires after the first cut-over, which depends on timing.
    fn round_trip(mut self, has_gap: bool, has_short_lease: bool) -> Result<()> {
        self.clients.start(&self.runtime, self.chance.u64(..));
        self.clients.await_progress()?;
        self.follow(&[], ETCD, QUORATE)?;
        self.refuses_writes(QUORATE, "read-only")?;
        if has_gap {
            self.clients.await_progress()?;
            self.compact(ETCD, i64::MAX)?;
        }
        let short_lease = has_short_lease.then(|| self.put_with_short_lease()).transpose()?;
        self.cut_over(&["--cut-over"])?;
        if short_lease.is_none() {
            self.compare()?;
        }
        self.refuses_writes(ETCD, "corrupt cluster")?;
        self.clients.switch(ports(&self.clusters[QUORATE]))?;
        if let Some(key) = short_lease {
            self.cut_over(&["--confirm-switch"])?;
            self.await_deletion(key)?;
        }

        self.follow(&["--back"], QUORATE, ETCD)?;
        self.cut_over(&["--back", "--cut-over"])?;
        self.compare()?;
        self.refuses_writes(QUORATE, "read-only")?;
        self.clients.switch(ports(&self.clusters[ETCD]))?;

        let revision = self.clients.await_progress()?;
        let keys = self.query(ETCD, async |port| Client::new(port)?.keys_at(revision).await)?;
        println!("{} events", self.clients.check(revision, &keys)?);
        Ok(())
    }

    /// Starts the migration, kills it, starts it again, and kills a member. Each kill has a random
    /// time.
    fn start_with_kills(&mut self, flags: &[&str]) -> Result<Process> {
        let mut command = command([&self.clusters[ETCD], &self.clusters[QUORATE]], flags);
        let mut killed = Process::spawn(&mut command);
        self.pause();
        let status = killed.status();
        ensure!(status.is_none_or(|status| status.success()), "{flags:?} failed: {}", killed.log());
        drop(killed);
        let migration = Process::spawn(&mut command);
        self.pause();
        self.clusters[self.chance.usize(..2)][self.chance.usize(..3)].restart();
        Ok(migration)
    }

    /// Mostly short, because a cut-over is.
    fn pause(&mut self) {
        let longest = 16 << self.chance.u32(..5);
        std::thread::sleep(Duration::from_millis(self.chance.u64(..longest)));
    }

    /// Runs the migration until it has copied writes that were made after the kills.
    fn follow(&mut self, flags: &[&str], from: usize, to: usize) -> Result<()> {
        let mut migration = self.start_with_kills(flags)?;
        self.wait_ready(QUORATE);
        let latest = self.clients.await_progress()?;
        try_wait_for("progress of the copy", LIMIT, || {
            ensure!(migration.is_running(), "{flags:?} ended: {}", migration.log());
            Ok((self.revision(to)? >= latest).then_some(()))
        })?;
        self.compact(from, latest)?;
        self.wait_ready(ETCD);
        Ok(())
    }

    fn cut_over(&mut self, flags: &[&str]) -> Result<()> {
        let mut migration = self.start_with_kills(flags)?;
        let status = try_wait_for("cut-over", LIMIT, || Ok(migration.status()))?;
        ensure!(status.success(), "{flags:?} failed: {}", migration.log());
        Ok(())
    }

    fn wait_ready(&mut self, cluster: usize) {
        self.clusters[cluster].iter_mut().for_each(Member::wait_ready);
    }

    /// Sends requests to one member after the other until they succeed, because any member may be
    /// restarting.
    fn query<T>(&self, cluster: usize, requests: impl AsyncFn(u16) -> Result<T>) -> Result<T> {
        let mut ports = ports(&self.clusters[cluster]);
        let mut last = String::new();
        let response = try_wait_for("response", LIMIT, || {
            ports.rotate_left(1);
            let result = self.runtime.block_on(requests(ports[0]));
            Ok(result.map_err(|error| last = format!("{error:#}")).ok())
        });
        response.context(last)
    }

    fn revision(&self, cluster: usize) -> Result<i64> {
        self.query(cluster, async |port| {
            if cluster == ETCD {
                return Client::new(port)?.revision().await;
            }
            // An incomplete copy refuses reads.
            let mut client = MirrorClient::new(grpc::channel(port)?);
            let status = client.status(StatusRequest::default()).await?.into_inner();
            Ok(status.header.context("a header")?.revision)
        })
    }

    /// Compacts below `limit`, but only what the watcher has received.
    fn compact(&self, cluster: usize, limit: i64) -> Result<()> {
        let request = grpc::compaction(self.clients.watched().min(limit) - 1);
        self.query(cluster, async |port| match grpc::kv(port)?.compact(request).await {
            Err(error) if !error.message().contains("has been compacted") => Err(error.into()),
            _ => Ok(()),
        })
    }

    fn refuses_writes(&self, cluster: usize, reason: &str) -> Result<()> {
        let is_refused = self.query(cluster, async |port| {
            match grpc::kv(port)?.put(grpc::put("a", "b")).await {
                Err(error) if !error.message().contains(reason) => Err(error.into()),
                result => Ok(result.is_err()),
            }
        })?;
        ensure!(is_refused, "both clusters accept writes");
        Ok(())
    }

    /// Returns the key.
    fn put_with_short_lease(&self) -> Result<&'static str> {
        self.query(ETCD, async |port| {
            let (key, lease) = ("short", Client::new(port)?.grant(4).await?);
            grpc::kv(port)?.put(PutRequest { lease, ..grpc::put(key, "") }).await?;
            Ok(key)
        })
    }

    fn await_deletion(&self, key: &'static str) -> Result<()> {
        self.query(QUORATE, async |port| {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let found = grpc::kv(port)?.range(grpc::range(key)).await?;
            ensure!(found.get_ref().kvs.is_empty(), "{key} does not expire");
            Ok(())
        })
    }

    fn compare(&self) -> Result<()> {
        let expected = self.query(ETCD, async |port| Client::new(port)?.read_state().await)?;
        let found = self.query(QUORATE, async |port| {
            let mut state = Client::new(port)?.keys_and_hashes(expected.revisions()).await?;
            // A mirror refuses etcd's requests about leases.
            let mut client = MirrorClient::new(grpc::channel(port)?);
            let status = client.status(StatusRequest { with_leases: true }).await?;
            for lease in status.into_inner().leases {
                state.add_lease(lease.id, lease.ttl);
            }
            Ok(state)
        })?;
        expected.compare(&found)
    }
}
