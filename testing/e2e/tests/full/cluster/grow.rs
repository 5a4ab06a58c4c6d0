//! Adds, removes, moves and replaces members under load, as an operator would.
//!
//! 1 → 3 → 5 members; one moves to another address; the leader is removed; 3 members; one is down
//! for long; one restarts under a leader that it does not know; each is replaced; 1 member. Clients
//! discover new members from the existing ones. The last member must have the complete history.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use quorate_model::history::Member;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{
    Member as Listed, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest,
};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use quorate_testkit::chaos::{self, Busy, Cluster, Load, Setup};
use quorate_testkit::{grpc, http, seed, size};

/// Number of directories and port pairs: for the first member, four that join, three replacements,
/// and an address to move to.
const SLOTS: usize = 9;
/// Time limit for a change. Generous, because the machine may be busy.
const LIMIT: Duration = Duration::from_secs(60);
/// Concurrent writers of [`fill`].
const WRITERS: usize = 64;

/// How much is written while a member is down.
#[derive(Clone, Copy, Debug)]
enum Absence {
    /// More than members keep in memory, but less than their logs contain.
    Short,
    /// A million revisions.
    Long,
}

/// How a member is added.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Join {
    /// Promoted automatically.
    V3,
    V2,
    /// Promoted on request.
    Learner,
}

#[test]
fn a_cluster_grows_is_replaced_and_shrinks_under_load() -> Result<()> {
    let absence = size(Absence::Short, Absence::Long);
    grpc::runtime()?.block_on(run(absence, &mut Rng::with_seed(seed())))
}

async fn run(absence: Absence, rng: &mut Rng) -> Result<()> {
    let mut cluster = Cluster::prepare(Setup::new(SLOTS)).await?;
    let first = format!("m0={}", cluster.peer_url(0));
    cluster.start_first(0, &first, "new");
    cluster.wait_ready();
    let load = Load { v3_clients: 4, calm: Duration::ZERO, roams: true, ..Load::default() };
    let busy = Busy::start(&cluster, Instant::now(), load, rng).await?;
    // Many small values, then large ones that exceed one message in total.
    let port = [cluster.port(0)];
    let mut elsewhere = HashSet::new();
    elsewhere.extend(fill(&port, "a", 500, 1).await?);
    elsewhere.extend(fill(&port, "b", 100, 1 << 20).await?);
    let mut operator = Operator { cluster, elsewhere };
    for (slot, how) in (1..).zip([Join::V3, Join::Learner, Join::V2, Join::V3]) {
        operator.add(slot, how).await?;
    }
    operator.are_alike().await?;
    operator.relocate(SLOTS - 1).await?;
    let leader = operator.cluster.leader().await?;
    operator.remove(leader).await?;
    let follower = operator.follower().await?;
    operator.remove(follower).await?;
    operator.leave_behind(absence).await?;
    let olds = operator.cluster.running();
    operator.come_back_to_a_new_leader(5).await?;
    for (old, new) in olds.into_iter().zip(5..) {
        if new != 5 {
            operator.add(new, Join::V3).await?;
        }
        operator.remove(old).await?;
    }
    operator.are_alike().await?;
    for old in operator.cluster.running().into_iter().skip(1) {
        operator.remove(old).await?;
    }
    let mut cluster = operator.cluster;
    cluster.check_processes()?;
    let mut history = busy.finish(&cluster, rng).await?;
    history.elsewhere = operator.elsewhere;
    chaos::check_history(&history, &cluster).map(drop)
}

/// Changes the cluster, and waits until the changes are complete.
struct Operator {
    cluster: Cluster,
    /// The revisions of its own writes.
    elsewhere: HashSet<u64>,
}

impl Operator {
    async fn add(&mut self, slot: Member, how: Join) -> Result<()> {
        let since = Instant::now();
        let url = self.cluster.peer_url(slot);
        let is_there = |listed: &[Listed]| listed.iter().any(|at| at.peer_ur_ls[0] == url);
        let add = async |port| match how {
            Join::V2 => {
                let body = format!("{{\"peerURLs\":[\"{url}\"]}}");
                let response = http::post(port, "/v2/members", body.as_bytes())?;
                ensure!(response.status == 201, "{response:?}");
                Ok(())
            }
            Join::V3 | Join::Learner => {
                let request = MemberAddRequest {
                    peer_ur_ls: vec![url.clone()],
                    is_learner: how == Join::Learner,
                };
                client(port)?.member_add(request).await?;
                Ok(())
            }
        };
        self.until("a new member", is_there, add).await?;
        let listed = self.list().await?;
        // A member that has not started yet has no name.
        let named = listed.iter().map(|at| {
            if at.name.is_empty() {
                format!("m{slot}={}", at.peer_ur_ls[0])
            } else {
                format!("{}={}", at.name, at.peer_ur_ls[0])
            }
        });
        let initial = named.collect::<Vec<_>>().join(",");
        self.cluster.start_first(slot, &initial, "existing");

        let votes = |listed: &[Listed]| {
            let member = listed.iter().find(|at| at.peer_ur_ls[0] == url);
            member.is_some_and(|member| !member.is_learner)
        };
        let id = listed.iter().find(|at| at.peer_ur_ls[0] == url);
        let id = id.context("it was listed")?.id;
        let promote = async |port| {
            if how == Join::Learner {
                let request = MemberPromoteRequest { id };
                client(port)?.member_promote(request).await?;
            }
            Ok(())
        };
        self.until("a new voter", votes, promote).await?;
        self.cluster.wait_ready();
        println!("added m{slot} ({how:?}) in {:.0?}", since.elapsed());
        Ok(())
    }

    async fn remove(&mut self, member: Member) -> Result<()> {
        let since = Instant::now();
        let id = self.id(member).await?;
        let is_gone = |listed: &[Listed]| listed.iter().all(|at| at.id != id);
        let remove = async |port| {
            let request = MemberRemoveRequest { id };
            client(port)?.member_remove(request).await?;
            Ok(())
        };
        self.until("a removal", is_gone, remove).await?;
        // It stops by itself.
        self.cluster.wait_for_end(member)?;
        println!("removed m{member} in {:.0?}", since.elapsed());
        Ok(())
    }

    /// Moves a follower to the address of an unused slot.
    async fn relocate(&mut self, slot: Member) -> Result<()> {
        let member = self.follower().await?;
        let (id, url) = (self.id(member).await?, self.cluster.peer_url(slot));
        let is_moved = |listed: &[Listed]| listed.iter().any(|at| at.peer_ur_ls[0] == url);
        let update = async |port| {
            let request = MemberUpdateRequest { id, peer_ur_ls: vec![url.clone()] };
            client(port)?.member_update(request).await?;
            Ok(())
        };
        self.until("a new URL", is_moved, update).await?;
        self.cluster.stop(member)?;
        self.cluster.move_peer(member, slot);
        self.cluster.start_member(member);
        self.cluster.wait_ready();
        println!("moved m{member} to {url}");
        self.are_alike().await
    }

    /// Kills a follower, writes a lot, and restarts it. It must catch up without further help.
    async fn leave_behind(&mut self, absence: Absence) -> Result<()> {
        let member = self.follower().await?;
        self.cluster.kill(member);
        let ports = self.ports();
        let since = Instant::now();
        let (writes, bytes) = match absence {
            Absence::Short => (2_500, 8 << 10),
            Absence::Long => (1_000_000, 100),
        };
        let written = fill(&ports, "fill", writes, bytes).await?;
        self.elsewhere.extend(written);
        let took = since.elapsed();
        println!("{writes} writes in {took:.0?} without m{member}");
        let since = Instant::now();
        self.cluster.start_member(member);
        self.cluster.wait_ready();
        self.are_alike().await?;
        let was_sent_all = self.cluster.servers[member].log().contains(STATE);
        let took = since.elapsed();
        println!("m{member} is back after {took:.0?}; it received a snapshot: {was_sent_all}");
        let is_right = matches!(absence, Absence::Long) || !was_sent_all;
        ensure!(is_right, "the others' logs had what m{member} missed");
        Ok(())
    }

    /// Adds a member while another one is down, and makes it the leader, which the other does not
    /// know.
    async fn come_back_to_a_new_leader(&mut self, new: Member) -> Result<()> {
        let away = self.follower().await?;
        let gone = format!("Remote=\"{:x}\"}} 0", self.id(away).await?);
        self.cluster.kill(away);
        self.removal_would_cost_the_quorum(&gone).await?;
        self.add(new, Join::V3).await?;
        self.cluster.lead(new).await?;
        self.cluster.start_member(away);
        self.cluster.wait_ready();
        println!("m{away} is back, led by m{new}, which it did not know");
        self.are_alike().await
    }

    /// One of three members is down. Once the leader knows, it must not remove another.
    async fn removal_would_cost_the_quorum(&self, gone: &str) -> Result<()> {
        let leader = self.cluster.leader().await?;
        let port = self.cluster.port(leader);
        let since = Instant::now();
        let sees = || {
            let metrics = http::read(port, "/metrics")?;
            let mut peers = metrics.lines().filter(|line| line.contains("active_peers"));
            anyhow::Ok(peers.any(|line| line.ends_with(gone)))
        };
        while !sees()? {
            ensure!(since.elapsed() < LIMIT, "m{leader} has not seen it");
        }
        let id = self.id(self.follower().await?).await?;
        let request = MemberRemoveRequest { id };
        let response = client(port)?.member_remove(request).await;
        let refusal = response.err().context("the quorum was given away")?;
        ensure!(refusal.message().contains("unhealthy cluster"), "{refusal}");
        Ok(())
    }

    /// Waits until all members have the same history.
    async fn are_alike(&mut self) -> Result<()> {
        let since = Instant::now();
        let leader = self.cluster.leader().await?;
        let port = self.cluster.port(leader);
        let written = fill(&[port], "fill", 1, 1).await?;
        self.elsewhere.extend(&written);
        loop {
            match chaos::same_hash(&self.cluster, written[0]).await {
                Err(error) if since.elapsed() > LIMIT => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Asks one member after another until `is_so`.
    async fn until(
        &self,
        what: &str,
        is_so: impl Fn(&[Listed]) -> bool,
        attempt: impl AsyncFn(u16) -> Result<()>,
    ) -> Result<()> {
        let (since, mut last_error) = (Instant::now(), String::new());
        for port in self.ports().into_iter().cycle() {
            if is_so(&self.list().await?) {
                return Ok(());
            }
            ensure!(since.elapsed() < LIMIT, "no {what}: {last_error}");
            if let Err(error) = attempt(port).await {
                last_error = format!("{error:#}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// The members, from a linearizable read.
    async fn list(&self) -> Result<Vec<Listed>> {
        let since = Instant::now();
        loop {
            let port = self.cluster.port(self.cluster.leader().await?);
            let request = MemberListRequest { linearizable: true };
            match client(port)?.member_list(request).await {
                Ok(response) => return Ok(response.into_inner().members),
                Err(status) => ensure!(since.elapsed() < LIMIT, "no list of members: {status}"),
            }
        }
    }

    async fn id(&self, member: Member) -> Result<u64> {
        let name = format!("m{member}");
        let listed = self.list().await?;
        let found = listed.iter().find(|at| at.name == name);
        Ok(found.with_context(|| format!("{name} is not listed"))?.id)
    }

    async fn follower(&self) -> Result<Member> {
        let leader = self.cluster.leader().await?;
        let mut running = self.cluster.running().into_iter();
        running.find(|at| *at != leader).context("no follower runs")
    }

    fn ports(&self) -> Vec<u16> {
        let running = self.cluster.running().into_iter();
        let ports = running.map(|at| self.cluster.port(at));
        ports.collect()
    }
}

/// Log message of a member that receives a snapshot.
const STATE: &str = "receiving the state from";

fn client(port: u16) -> Result<ClusterClient<Channel>> {
    Ok(ClusterClient::new(grpc::channel(port)?))
}

/// Makes `writes` puts through all of these members in parallel, and returns the revisions. The
/// keys start with `name`, outside the test's prefix. Each write must be accepted.
pub(super) async fn fill(
    ports: &[u16],
    name: &'static str,
    writes: usize,
    bytes: usize,
) -> Result<Vec<u64>> {
    let writers = WRITERS.min(writes);
    let mut tasks = JoinSet::new();
    for writer in 0..writers {
        let mut client = grpc::kv(ports[writer % ports.len()])?;
        tasks.spawn(async move {
            let mut revisions = Vec::new();
            for _ in (writer..writes).step_by(writers) {
                let request = grpc::put(format!("{name}-{writer}"), vec![b'x'; bytes]);
                let response = client.put(request).await?.into_inner();
                let header = response.header.context("a header")?;
                revisions.push(header.revision.cast_unsigned());
            }
            anyhow::Ok(revisions)
        });
    }
    let mut revisions = Vec::new();
    while let Some(written) = tasks.join_next().await {
        revisions.extend(written??);
    }
    Ok(revisions)
}
