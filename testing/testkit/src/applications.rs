//! A cluster for tests of applications, whose members are killed one at a time.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::{Member, ProcessGroup, server, size, three};

/// How long the tests inject faults.
pub fn fault_time() -> Duration {
    Duration::from_secs(size(30, 300))
}

/// A client program and its endpoints.
pub struct Client {
    program: PathBuf,
    endpoints: String,
    group: ProcessGroup,
}

impl Client {
    /// Returns a command with `--endpoints`. Its process ends when this client is dropped.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        self.group.add(&mut command).args(["--endpoints", &self.endpoints]);
        command
    }
}

/// A cluster of three members.
pub struct Cluster {
    members: [Member; 3],
}

impl Cluster {
    /// Starts the members, and waits until they are ready.
    pub fn start() -> Self {
        let members = three(&server(), &[]);
        Self { members }
    }

    /// Returns a client that runs `program` with the endpoints of all members.
    pub fn client(&self, program: impl Into<PathBuf>) -> Client {
        Client {
            program: program.into(),
            endpoints: self.members.each_ref().map(Member::url).join(","),
            group: ProcessGroup::default(),
        }
    }

    /// Kills and restarts random members. Returns the number of kills.
    pub fn kill_members(&mut self, until: Instant, rng: &mut Rng) -> u32 {
        let mut kills = 0;
        while Instant::now() < until {
            std::thread::sleep(Duration::from_millis(rng.u64(500..3000)));
            let at = rng.usize(..self.members.len());
            let member = &mut self.members[at];
            member.kill();
            kills += 1;
            std::thread::sleep(Duration::from_millis(rng.u64(..1500)));
            member.restart();
            member.wait_ready();
        }
        kills
    }
}
