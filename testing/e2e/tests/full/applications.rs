//! Tests of applications that use a cluster, with real processes: machines that reboot under a
//! lock, and a fleet that distributes work.
//!
//! Cluster members are killed meanwhile, one at a time. The checks use only what the machines' own
//! commands leave behind, never what the tools under test report.

mod fleet;
mod reboots;

use std::process::Command;
use std::time::{Duration, Instant};

use fastrand::Rng;
use quorate_testkit::{Member, ProcessGroup, program, server, size, three};

/// How long the tests inject faults.
fn fault_time() -> Duration {
    Duration::from_secs(size(30, 300))
}

/// A client program and its endpoints.
struct Client {
    program: &'static str,
    endpoints: String,
    group: ProcessGroup,
}

impl Client {
    fn command(&self) -> Command {
        let mut command = program(self.program);
        self.group.add(&mut command).args(["--endpoints", &self.endpoints]);
        command
    }
}

/// A cluster of three members.
struct Cluster {
    members: [Member; 3],
}

impl Cluster {
    fn start() -> Self {
        let members = three(&server(), &[]);
        Self { members }
    }

    fn client(&self, program: &'static str) -> Client {
        Client {
            program,
            endpoints: self.members.each_ref().map(Member::url).join(","),
            group: ProcessGroup::default(),
        }
    }

    /// Kills and restarts random members. Returns the number of kills.
    fn kill_members(&mut self, until: Instant, rng: &mut Rng) -> u32 {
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
