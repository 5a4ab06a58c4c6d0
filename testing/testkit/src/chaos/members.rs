//! The members of a cluster, and the network between their peer ports.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_model::history::Member;
use rustix::process::Signal;
use tempfile::TempDir;

use super::network::{Network, NetworkKind, Ports};
use super::stall;
use crate::{Member as Server, Port, scratch, try_wait_for};

/// Time limit for a member to stop after SIGTERM.
const END_LIMIT: Duration = Duration::from_secs(20);

/// Numbers of threads for clients. Each start of a member uses the next one.
const CLIENT_THREADS: [usize; 4] = [1, 2, 8, 0];

/// How to run members.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The program of the next start. With etcd, a test validates the checks themselves.
    pub server: PathBuf,
    /// The number of members, including those that are added later.
    pub members: usize,
    /// How many of the last members are read replicas.
    pub replicas: usize,
    /// How they reach each other.
    pub network: NetworkKind,
    /// The election timeout.
    pub election: Duration,
    /// Whether [`Cluster::stall`] works, which needs Linux and a C compiler.
    pub can_stall: bool,
}

impl Setup {
    /// Members of the server under test, behind proxies.
    pub fn new(members: usize) -> Self {
        Self {
            server: crate::server(),
            members,
            replicas: 0,
            network: NetworkKind::Proxies,
            election: Duration::from_millis(500),
            can_stall: false,
        }
    }
}

/// What clients know about a member.
pub(super) struct Endpoint {
    pub(super) client_port: u16,
    /// Incremented at each start of the process.
    pub(super) run: AtomicU32,
}

/// Members are numbered from 0. Dropping it kills every process.
pub struct Cluster {
    /// The settings of the next start of a member.
    pub setup: Setup,
    /// The processes, with their logs and directories. Start and stop them through the cluster.
    pub servers: Vec<Server>,
    /// For clients. They stay valid across restarts.
    pub(super) endpoints: Arc<Vec<Endpoint>>,
    pub(super) network: Network,
    ports: Vec<Ports>,
    /// The value of `--initial-cluster-state` of each member.
    states: Vec<&'static str>,
    is_started: Vec<bool>,
    _proxy_ports: Vec<Port>,
    /// Has the library that stalls disk syncs.
    scratch: TempDir,
}

impl Cluster {
    /// Starts all members in empty directories and waits until each is ready.
    pub async fn start(setup: Setup) -> Result<Self> {
        let mut cluster = Self::prepare(setup).await?;
        let voters = cluster.size() - cluster.setup.replicas;
        let initial = |cluster: &Self, count| {
            let peers = (0..count).map(|at| format!("m{at}={}", cluster.peer_url(at)));
            peers.collect::<Vec<_>>().join(",")
        };
        for member in 0..voters {
            cluster.start_first(member, &initial(&cluster, voters), "new");
        }
        cluster.wait_ready();
        for replica in voters..cluster.size() {
            cluster.servers[0].add_learner(&cluster.peer_url(replica));
            cluster.servers[replica].variables.insert("ETCD_REPLICA", "true".to_owned());
            cluster.start_first(replica, &initial(&cluster, replica + 1), "existing");
            cluster.wait_ready();
        }
        Ok(cluster)
    }

    /// Allocates ports for all members, without starting any.
    pub async fn prepare(setup: Setup) -> Result<Self> {
        let server = |member| Server::new(&setup.server, &format!("m{member}"));
        let servers: Vec<_> = (0..setup.members).map(server).collect();
        let proxy_ports: Vec<_> = servers.iter().map(|_| Port::reserve()).collect();
        let ports = servers.iter().zip(&proxy_ports).map(|(server, proxy)| Ports {
            client: server.client.number,
            dialled: proxy.number,
            behind: server.peer.number,
        });
        let ports: Vec<_> = ports.collect();
        let endpoints = ports
            .iter()
            .map(|ports| Endpoint { client_port: ports.client, run: AtomicU32::new(0) });
        let scratch = scratch();
        if setup.can_stall {
            stall::build_library(scratch.path())?;
        }
        Ok(Self {
            servers,
            endpoints: Arc::new(endpoints.collect()),
            network: Network::start(setup.network, &ports).await?,
            ports,
            states: vec![""; setup.members],
            is_started: vec![false; setup.members],
            _proxy_ports: proxy_ports,
            scratch,
            setup,
        })
    }

    /// Starts a member in an empty directory. `initial` lists the cluster's members including this
    /// one, by name and peer URL; `state` is `new` or `existing`.
    pub fn start_first(&mut self, member: Member, initial: &str, state: &'static str) {
        initial.clone_into(&mut self.servers[member].initial_cluster);
        self.states[member] = state;
        self.start_member(member);
    }

    /// Returns the port on loopback at which clients reach a member.
    pub fn port(&self, member: Member) -> u16 {
        self.ports[member].client
    }

    /// Returns the URL at which other members reach a member.
    pub fn peer_url(&self, member: Member) -> String {
        self.network.addresses(member, self.ports[member]).peer_url
    }

    /// Gives a member the peer address of one that never runs, from its next start on.
    pub fn move_peer(&mut self, member: Member, unused: Member) {
        let client = self.ports[member].client;
        self.ports[member] = Ports { client, ..self.ports[unused] };
    }

    /// Returns the members that have a process, even if it is paused.
    pub fn running(&self) -> Vec<Member> {
        (0..self.size()).filter(|at| self.is_started[*at]).collect()
    }

    /// Returns [`Setup::members`].
    pub fn size(&self) -> usize {
        self.servers.len()
    }

    /// Whether the members are etcd's.
    pub fn is_etcd(&self) -> bool {
        self.servers[0].is_etcd()
    }

    /// Starts a stopped member with its existing directory.
    pub fn start_member(&mut self, member: Member) {
        assert!(!self.is_started[member], "member {member} runs");
        let addresses = self.network.addresses(member, self.ports[member]);
        let election = self.setup.election.as_millis();
        let turn = member + self.endpoints[member].run.load(Ordering::SeqCst) as usize;
        let server = &mut self.servers[member];
        server.server.clone_from(&self.setup.server);
        server.client_threads = Some(CLIENT_THREADS[turn % CLIENT_THREADS.len()]);
        server.wrapper = addresses.wrapper;
        // etcd 3.4 needs this setting. etcd 3.6 refuses the flag, but ignores the variable.
        server.variables.insert("ETCD_ENABLE_V2", "true".to_owned());
        server.flags = vec![
            format!("--listen-client-urls={}", addresses.client_url),
            format!("--advertise-client-urls={}", addresses.client_url),
            format!("--listen-peer-urls={}", addresses.listen_peer_url),
            format!("--initial-advertise-peer-urls={}", addresses.peer_url),
            format!("--initial-cluster-state={}", self.states[member]),
            format!("--election-timeout={election}"),
            format!("--heartbeat-interval={}", election / 10),
            // The default of Quorate, but not of etcd 3.4.
            "--pre-vote=true".to_owned(),
        ];
        if self.setup.can_stall {
            stall::preload(self.scratch.path(), server);
        }
        server.restart();
        self.network.is_run_by(member, Some(server.pid()));
        self.endpoints[member].run.fetch_add(1, Ordering::SeqCst);
        self.is_started[member] = true;
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, member: Member) {
        self.servers[member].kill();
        self.is_started[member] = false;
        self.network.is_run_by(member, None);
    }

    /// Sends SIGTERM, and waits until the member has stopped without an error.
    pub fn stop(&mut self, member: Member) -> Result<()> {
        self.servers[member].signal(Signal::TERM);
        self.wait_for_end(member)
    }

    /// Waits until a terminated or removed member has stopped without an error.
    pub fn wait_for_end(&mut self, member: Member) -> Result<()> {
        try_wait_for(&format!("the end of member {member}"), END_LIMIT, || {
            Ok(self.has_ended(member)?.then_some(()))
        })
    }

    /// Whether a member has stopped.
    ///
    /// # Errors
    /// If it has stopped by itself with an error.
    pub fn has_ended(&mut self, member: Member) -> Result<bool> {
        if self.is_started[member]
            && let Some(status) = self.servers[member].process().status()
        {
            ensure!(status.success(), "member {member} ended with {status}");
            self.kill(member);
        }
        Ok(!self.is_started[member])
    }

    /// Blocks all traffic between a member and the others.
    pub fn isolate(&self, member: Member) -> Result<()> {
        let mut others = (0..self.size()).filter(|other| *other != member);
        others.try_for_each(|other| self.network.cut(member, other))
    }

    /// Keeps the disk syncs of a member from completing.
    pub fn stall(&self, member: Member) -> Result<()> {
        ensure!(self.setup.can_stall, "this cluster's disks cannot stall");
        Ok(std::fs::write(stall::file(&self.servers[member]), "")?)
    }

    /// Undoes every fault: restores links, resumes and starts members.
    pub fn heal(&mut self) {
        self.network.heal(self.size());
        for member in 0..self.size() {
            // The file exists only while the member's disk is stalled.
            let _ = std::fs::remove_file(stall::file(&self.servers[member]));
            if self.is_started[member] {
                self.servers[member].signal(Signal::CONT);
            } else {
                self.start_member(member);
            }
        }
    }

    /// Waits until every running member is healthy.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        for member in self.running() {
            self.servers[member].wait_ready();
        }
    }

    /// Fails if a member's process has crashed.
    pub fn check_processes(&mut self) -> Result<()> {
        for member in self.running() {
            let server = &mut self.servers[member];
            let status = server.process().status();
            ensure!(
                status.is_none(),
                "member {member} ended with {status:?}:\n{}",
                server.log_tail()
            );
        }
        Ok(())
    }
}
