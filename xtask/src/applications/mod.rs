//! Tests of applications that use a cluster, with real processes: machines that reboot under a lock, and a fleet that
//! distributes work.
//!
//! Cluster members are killed meanwhile, one at a time. The checks use only what the machines' own commands leave
//! behind, never what the tools under test report.

pub(crate) mod fleet;
pub(crate) mod reboots;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;

use crate::member::{Member, three};
use crate::workspace;

/// How long the suites inject faults. Soaks use [`SOAK`].
const TEST: Duration = Duration::from_secs(30);
/// See [`TEST`].
pub(crate) const SOAK: Duration = Duration::from_secs(300);

/// A client program and its endpoints.
struct Client {
    program: PathBuf,
    endpoints: String,
}

impl Client {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["--endpoints", &self.endpoints]);
        command
    }
}

/// A cluster of three members.
struct Cluster {
    dir: PathBuf,
    members: Vec<Member>,
}

impl Cluster {
    /// Starts a cluster with its data and logs in an empty directory.
    fn start(server: &Path, name: &str) -> Result<Self> {
        let dir = workspace::empty_dir(name)?;
        let members = Member::start_cluster(server, &dir, &three(), &[])?;
        Ok(Self { dir, members })
    }

    fn client(&self, program: PathBuf) -> Client {
        let ports = self.members.iter().map(|member| member.client_port);
        let endpoints = ports.map(|port| format!("127.0.0.1:{port}"));
        Client {
            program,
            endpoints: Vec::from_iter(endpoints).join(","),
        }
    }

    /// Kills and restarts random members. Returns the number of kills.
    fn kill_members(&mut self, until: Instant, rng: &mut Rng) -> Result<u32> {
        let mut kills = 0;
        while Instant::now() < until {
            std::thread::sleep(Duration::from_millis(rng.u64(500..3000)));
            let at = rng.usize(..self.members.len());
            let member = &mut self.members[at];
            member.kill()?;
            kills += 1;
            std::thread::sleep(Duration::from_millis(rng.u64(..1500)));
            member.restart()?;
            member.await_ready()?;
        }
        Ok(kills)
    }
}
