//! Measures how long a cluster accepts no writes when its leader stops.
//!
//! Other members receive a write every few milliseconds, without waiting for earlier ones. The
//! result is the longest interval between two accepted writes, since a leader that shuts down may
//! still accept some.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_model::history::Member;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use quorate_testkit::chaos::{Cluster, Setup, with_cluster};
use quorate_testkit::{Signal, grpc};

/// Interval between two writes.
const EVERY: Duration = Duration::from_millis(5);
/// Minimum time that writes continue after the old leader has stopped.
const AFTER: Duration = Duration::from_millis(300);
/// Maximum time without an accepted write.
const LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum End {
    Kill,
    Terminate,
}

#[test]
fn writes_resume_after_the_leader_is_killed_or_stopped() -> Result<()> {
    with_cluster(Setup::new(3), async |cluster, _| {
        for (end, times) in [(End::Kill, 20), (End::Terminate, 5)] {
            let gaps = measure(cluster, end, times).await?;
            println!("{end:?}: no writes for {:.0?} (median of {gaps:.0?})", gaps[gaps.len() / 2]);
        }
        Ok(())
    })
}

/// Stops the leader repeatedly, and returns the sorted durations without a write.
async fn measure(cluster: &mut Cluster, end: End, times: u32) -> Result<Vec<Duration>> {
    let mut gaps = Vec::new();
    for _ in 0..times {
        let leader = cluster.leader().await?;
        gaps.push(once(cluster, leader, end).await?);
        cluster.start_member(leader);
        cluster.wait_ready();
        // A member that has just started waits for an election timeout before it takes part.
        tokio::time::sleep(cluster.setup.election).await;
    }
    gaps.sort();
    Ok(gaps)
}

async fn once(cluster: &mut Cluster, leader: Member, end: End) -> Result<Duration> {
    let mut clients = Vec::new();
    for other in (0..cluster.size()).filter(|other| *other != leader) {
        let client = grpc::kv(cluster.port(other))?;
        // Connect before the leader stops.
        let is_accepted = put(client.clone()).await;
        ensure!(is_accepted, "no writes before the leader stops");
        clients.push(client);
    }
    let since = Instant::now();
    match end {
        End::Kill => cluster.kill(leader),
        End::Terminate => cluster.servers[leader].signal(Signal::TERM),
    }
    let mut ended = None;
    let (mut attempts, mut accepted) = (JoinSet::new(), vec![since]);
    for at in 0.. {
        let client = clients[at % clients.len()].clone();
        attempts.spawn(async move { (put(client).await, Instant::now()) });
        tokio::time::sleep(EVERY).await;
        while let Some(done) = attempts.try_join_next() {
            let (is_accepted, when) = done?;
            if is_accepted {
                accepted.push(when);
            }
        }
        if ended.is_none() && cluster.has_ended(leader)? {
            ended = Some(Instant::now());
        }
        let is_over =
            |when: Instant| when.elapsed() > AFTER && accepted.iter().any(|at| *at > when);
        if ended.is_some_and(is_over) {
            break;
        }
        let waits = since.elapsed() < LIMIT;
        ensure!(waits, "no write was accepted for {LIMIT:?} after the leader stopped");
    }
    accepted.sort();
    let gaps = accepted.windows(2).map(|pair| pair[1] - pair[0]);
    Ok(gaps.max().unwrap_or_default())
}

/// Whether a member accepts a write.
pub(super) async fn write(cluster: &Cluster, member: Member) -> Result<bool> {
    let port = cluster.port(member);
    Ok(put(grpc::kv(port)?).await)
}

async fn put(mut client: KvClient<Channel>) -> bool {
    client.put(grpc::put("chaos-failover", "x")).await.is_ok()
}
