//! The members of a cluster: local processes with their own directories and ports.
//!
//! Starts, signals and restarts them by process id, and owns the proxies between the peer ports. Dropping it kills
//! every process.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_model::history::Member;
use rustix::process::Signal;

use super::network::{Kind, Network, Ports};
use super::stall;
use crate::member;

/// Time limit for a member to stop after SIGTERM.
const END_LIMIT: Duration = Duration::from_secs(20);

/// Numbers of threads for clients. Each start of a member uses the next one.
const CLIENT_THREADS: [usize; 4] = [1, 2, 8, 0];

/// The program that members run.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum Program {
    /// The server under test.
    Quorate,
    /// Debian's etcd 3.4, to validate the suite itself.
    Etcd,
}

/// How to run members.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) program: Program,
    pub(crate) server: PathBuf,
    pub(crate) dir: PathBuf,
    pub(crate) members: usize,
    pub(crate) network: Kind,
    pub(crate) election: Duration,
}

/// What clients know about a member.
pub(super) struct Endpoint {
    pub(super) client_port: u16,
    /// Incremented at each start of the process.
    pub(super) run: AtomicU32,
}

pub(super) struct Cluster {
    pub(super) setup: Setup,
    /// For clients. They stay valid across restarts.
    pub(super) endpoints: Arc<Vec<Endpoint>>,
    pub(super) network: Network,
    ports: Vec<Ports>,
    /// Flags with the initial cluster of each member.
    initial: Vec<String>,
    processes: Vec<Option<member::Member>>,
    /// The library that stalls disk syncs.
    stalls: PathBuf,
}

impl Cluster {
    /// Starts all members in empty directories and waits until each is ready.
    pub(super) async fn start(setup: Setup) -> Result<Self> {
        let mut cluster = Self::prepare(setup).await?;
        let peers = (0..cluster.len()).map(|at| format!("m{at}={}", cluster.peer_url(at)));
        let initial = format!("--initial-cluster={}", Vec::from_iter(peers).join(","));
        cluster.initial.fill(initial);
        for member in 0..cluster.len() {
            cluster.start_member(member)?;
        }
        cluster.await_ready()?;
        Ok(cluster)
    }

    /// Allocates ports for all members, without starting any.
    pub(super) async fn prepare(setup: Setup) -> Result<Self> {
        let ports = (0..setup.members).map(|_| {
            let ((client, dialled), (behind, _)) = (member::free_ports(), member::free_ports());
            Ports {
                client,
                dialled,
                behind,
            }
        });
        let ports: Vec<_> = ports.collect();
        let endpoints = ports.iter().map(|ports| Endpoint {
            client_port: ports.client,
            run: AtomicU32::new(0),
        });
        Ok(Self {
            endpoints: Arc::new(endpoints.collect()),
            network: Network::start(setup.network, &ports).await?,
            ports,
            initial: vec![String::new(); setup.members],
            processes: (0..setup.members).map(|_| None).collect(),
            stalls: stall::library()?,
            setup,
        })
    }

    /// Starts a member in an empty directory. `initial` lists the cluster's members including this one, by name and
    /// peer URL; `state` is `new` or `existing`.
    pub(super) fn start_first(&mut self, member: Member, initial: &str, state: &str) -> Result<()> {
        self.initial[member] =
            format!("--initial-cluster={initial} --initial-cluster-state={state}");
        self.start_member(member)
    }

    pub(super) fn peer_url(&self, member: Member) -> String {
        self.network.place(member, self.ports[member]).peer_url
    }

    /// Gives a member the peer address of `place`, which has no process. It takes effect at the member's next start.
    pub(super) fn move_peer(&mut self, member: Member, place: Member) {
        let client = self.ports[member].client;
        self.ports[member] = Ports {
            client,
            ..self.ports[place]
        };
    }

    pub(super) fn running(&self) -> Vec<Member> {
        (0..self.len()).filter(|at| self.runs(*at)).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.endpoints.len()
    }

    /// Starts a stopped member with its existing directory.
    pub(super) fn start_member(&mut self, member: Member) -> Result<()> {
        ensure!(self.processes[member].is_none(), "member {member} runs");
        let place = self.network.place(member, self.ports[member]);
        let election = self.setup.election.as_millis();
        let runs = self.endpoints[member].run.load(Ordering::SeqCst) as usize;
        let client_threads = CLIENT_THREADS[(member + runs) % CLIENT_THREADS.len()];
        let delay_ms = [0, election / 20][(member + runs) % 2];
        let mut command = Command::new("env");
        command
            .arg(format!("LD_PRELOAD={}", self.stalls.display()))
            .arg(format!("STALL_FILE={}", self.stall_file(member).display()))
            // Variables, which older versions and etcd ignore.
            .arg(format!("ETCD_REPLICATION_DELAY={delay_ms}"))
            .arg(format!("ETCD_CLIENT_THREADS={client_threads}"))
            .args(place.before)
            .arg(&self.setup.server)
            .arg(format!("--name=m{member}"))
            .arg(format!("--data-dir={}", self.data_dir(member).display()))
            .args(member::addresses(&place.client_url, &place.peer_url))
            .arg(format!("--listen-peer-urls={}", place.listen_peer_url))
            .arg(format!("--election-timeout={election}"))
            .arg(format!("--heartbeat-interval={}", election / 10))
            .args(["--enable-v2", "--logger=zap", "--log-outputs=stderr"])
            .args(self.initial[member].split(' '));
        // Enabled by default in Quorate, but not in etcd 3.4.
        if self.setup.program == Program::Etcd {
            command.arg("--pre-vote=true");
        }
        let port = self.endpoints[member].client_port;
        let process = member::Member::run(command, self.log(member), port)?;
        self.network.is_run_by(member, Some(process.pid()));
        self.endpoints[member].run.fetch_add(1, Ordering::SeqCst);
        self.processes[member] = Some(process);
        Ok(())
    }

    /// The data directory of a member.
    pub(super) fn data_dir(&self, member: Member) -> PathBuf {
        self.setup.dir.join(format!("m{member}"))
    }

    /// The log file of all its processes.
    pub(super) fn log(&self, member: Member) -> PathBuf {
        self.setup.dir.join(format!("m{member}.log"))
    }

    /// Whether a member has a process, even if paused.
    pub(super) fn runs(&self, member: Member) -> bool {
        self.processes[member].is_some()
    }

    fn process(&self, member: Member) -> Result<&member::Member> {
        let process = self.processes[member].as_ref();
        process.with_context(|| format!("member {member} does not run"))
    }

    /// Anonymous memory of a member, in KiB.
    pub(super) fn anonymous_kib(&self, member: Member) -> Result<u64> {
        self.process(member)?.anonymous_kib()
    }

    /// Kills a member with SIGKILL.
    pub(super) fn kill(&mut self, member: Member) {
        self.processes[member] = None;
        self.network.is_run_by(member, None);
    }

    /// Sends SIGTERM, and does not wait.
    pub(super) fn terminate(&self, member: Member) -> Result<()> {
        self.process(member)?.signal(Signal::TERM)
    }

    /// Waits until a terminated or removed member has stopped.
    pub(super) fn await_end(&mut self, member: Member) -> Result<()> {
        let ended = self.has_ended(member, END_LIMIT)?;
        ensure!(ended, "member {member} did not end");
        Ok(())
    }

    /// Waits for at most `limit` until a member has stopped.
    pub(super) fn has_ended(&mut self, member: Member, limit: Duration) -> Result<bool> {
        if let Some(process) = &mut self.processes[member]
            && let Some(status) = process.await_end(limit)?
        {
            ensure!(status.success(), "member {member} ended with {status}");
            self.kill(member);
        }
        Ok(!self.runs(member))
    }

    /// Pauses a member's process. Its sockets stay open.
    pub(super) fn pause(&self, member: Member) -> Result<()> {
        self.process(member)?.signal(Signal::STOP)
    }

    /// Resumes a paused process.
    pub(super) fn wake(&self, member: Member) -> Result<()> {
        self.process(member)?.signal(Signal::CONT)
    }

    /// Undoes every fault: restores links, resumes and starts members.
    pub(super) fn heal(&mut self) -> Result<()> {
        self.network.heal(self.len());
        for member in 0..self.len() {
            // The file exists only while the member's disk is stalled.
            let _ = std::fs::remove_file(self.stall_file(member));
            if self.runs(member) {
                self.wake(member)?;
            } else {
                self.start_member(member)?;
            }
        }
        Ok(())
    }

    /// Waits until every member is healthy.
    ///
    /// # Errors
    /// If a process ended, or the time limit passed; with the end of its log.
    pub(super) fn await_ready(&mut self) -> Result<()> {
        let mut running = self.processes.iter_mut().flatten();
        running.try_for_each(member::Member::await_ready)
    }

    /// Fails if a member's process has crashed.
    pub(super) fn is_whole(&mut self) -> Result<()> {
        for process in self.processes.iter_mut().flatten() {
            let ended = process.await_end(Duration::ZERO)?;
            let log = process.log_tail();
            ensure!(ended.is_none(), "a member ended with {ended:?}:\n{log}");
        }
        Ok(())
    }
}
