//! Runs the programs in `examples/tls`, which print all changes of some keys, on a cluster of
//! three with TLS and a login.
//!
//! First the members are killed one after the other. Each program must print each value once. Then
//! the programs are paused while all members restart, and changes are compacted that they have not
//! seen. They must read the keys again.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_programs::needs::{CURL, ETCD3GW, needs};
use quorate_programs::output;
use quorate_programs::workspace::{root, walk};
use quorate_testkit::certificates::Authority;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{
    Member, Process, ProcessGroup, Signal, http, program, run, scratch, server, tail, try_wait_for,
};

use crate::languages;

/// The members' addresses in the programs.
const HOSTS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const ENDPOINTS: &str = "https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379";
/// The key that this test writes. The programs watch `/app/`.
const KEY: &str = "/app/count";
/// Time for all programs to find another member and to print the changes.
const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn the_programs_of_the_guide_miss_no_change_while_members_are_killed() -> Result<()> {
    let [python, _] = needs([ETCD3GW, CURL]);
    let scratch = scratch();
    let dir = scratch.path();
    let mut commands = Vec::new();
    for path in walk(&root().join("examples/tls"))? {
        let file = path.file_name().context("a file name")?.to_string_lossy().into_owned();
        let command = prepare(&file, &python, dir)?;
        commands.push((file, command));
    }
    let mut cluster = Cluster::start(dir, &HOSTS)?;
    cluster.create_user()?;
    let programs = commands.into_iter().map(|(name, command)| Program::start(name, command, dir));
    let programs = Programs(programs.collect::<Result<_>>()?);
    let mut written = Vec::new();
    for at in 0..HOSTS.len() {
        cluster.count(&mut written)?;
        cluster.members[at].kill();
        cluster.count(&mut written)?;
        programs.await_values(&written)?;
        cluster.members[at].restart();
        cluster.members[at].wait_ready();
    }
    compact_while_paused(&mut cluster, &programs, written)
}

/// The program changes how Node.js connects, which must not weaken the verification.
#[test]
fn the_node_program_refuses_a_certificate_for_another_address() -> Result<()> {
    let scratch = scratch();
    let dir = scratch.path();
    let mut command = prepare("watch.mjs", Path::new(""), dir)?;
    let _cluster = Cluster::start(dir, &["10.0.0.4", "localhost"])?;
    // grpc-js reports the cause only in its trace.
    command.envs([("GRPC_VERBOSITY", "debug"), ("GRPC_TRACE", "subchannel")]);
    let mut program = Process::spawn(command.current_dir(dir));
    let log = program.wait_timeout(LIMIT).failure();
    ensure!(log.contains("ERR_TLS_CERT_ALTNAME_INVALID"), "{log}");
    Ok(())
}

/// Compacts changes that the paused programs have not seen. `seen` are the values that they have.
fn compact_while_paused(
    cluster: &mut Cluster<'_>,
    programs: &Programs,
    mut seen: Vec<u32>,
) -> Result<()> {
    programs.signal(Signal::STOP);
    let members = &mut cluster.members;
    members.iter_mut().for_each(Member::kill);
    members.iter_mut().for_each(Member::restart);
    members.iter_mut().for_each(Member::wait_ready);
    let mut written = seen.clone();
    cluster.count(&mut written)?;
    cluster.compact()?;
    programs.signal(Signal::CONT);
    // They read the newest value, and watch again.
    seen.extend(written.last());
    programs.await_values(&seen)?;
    cluster.count(&mut seen)?;
    programs.await_values(&seen)
}

/// Builds a program, and returns its command. See [`languages::prepare`].
fn prepare(file: &str, python: &Path, dir: &Path) -> Result<Command> {
    Ok(languages::command(&languages::prepare(&format!("tls/{file}"), python, dir)?))
}

struct Cluster<'a> {
    members: [Member; 3],
    dir: &'a Path,
}

impl<'a> Cluster<'a> {
    /// Moves to a network of its own, and starts a member at each of the addresses. Their
    /// certificate for clients has these `names`.
    fn start(dir: &'a Path, names: &[&str]) -> Result<Self> {
        use_own_network();
        for host in HOSTS {
            run(Command::new("ip").args(["address", "add", host, "dev", "lo"])).success();
        }
        let ours = Authority::new(dir, "ca")?;
        fs::copy(&ours.file, dir.join("ca.crt"))?;
        let ours = ours.sign("server", "server", names)?;
        let mut members = Member::named(&server(), HOSTS);
        for member in &mut members {
            let clients = format!("https://{}:2379", member.name);
            member.flags = ours.flags("");
            member.flags.extend([
                // The second one is for this test.
                format!("--listen-client-urls={clients},{}", member.url()),
                format!("--advertise-client-urls={clients}"),
            ]);
            member.restart();
        }
        members.iter_mut().for_each(Member::wait_ready);
        Ok(Self { members, dir })
    }

    /// Creates the user of the programs.
    fn create_user(&self) -> Result<()> {
        for command in [
            "user add root:secret",
            "role add app",
            "role grant-permission app readwrite /app/ --prefix",
            "user add ann:pass",
            "user grant-role ann app",
            "auth enable",
        ] {
            self.run(&command.split(' ').collect::<Vec<_>>())?;
        }
        Ok(())
    }

    fn run(&self, args: &[&str]) -> Result<()> {
        let mut command = program("quoratectl");
        command.args(["--user=root:secret", "--cacert=ca.crt", "--endpoints", ENDPOINTS]);
        output(command.args(args).current_dir(self.dir)).map(drop)
    }

    /// Writes the next three numbers, and appends them to `written`.
    fn count(&self, written: &mut Vec<u32>) -> Result<()> {
        for _ in 0..3 {
            let next = written.last().unwrap_or(&0) + 1;
            self.run(&["put", KEY, &next.to_string()])?;
            written.push(next);
        }
        Ok(())
    }

    /// Compacts all changes but the last one of each key.
    fn compact(&self) -> Result<()> {
        let name = "etcd_debugging_mvcc_current_revision";
        let revision = http::metric(self.members[0].client.number, name)?;
        self.run(&["compact", &revision.to_string()])
    }
}

struct Programs(Vec<Program>);

impl Programs {
    /// Waits until each program has printed exactly these values of [`KEY`].
    fn await_values(&self, expected: &[u32]) -> Result<()> {
        let mut programs = self.0.iter();
        programs.try_for_each(|program| program.await_values(expected))
    }

    fn signal(&self, signal: Signal) {
        self.0.iter().for_each(|program| program.group.signal(signal));
    }
}

/// A running example.
struct Program {
    name: String,
    process: Process,
    /// Also has the programs that a script runs.
    group: ProcessGroup,
}

impl Program {
    /// Starts a program, and waits until it has changed the colour and read it.
    fn start(name: String, mut command: Command, dir: &Path) -> Result<Self> {
        let group = ProcessGroup::default();
        let process = Process::spawn_in(&group, command.current_dir(dir));
        let program = Self { name, process, group };
        program.wait_until("its first output", |log| log.contains("/app/color = green"))?;
        Ok(program)
    }

    fn await_values(&self, expected: &[u32]) -> Result<()> {
        let what = format!("{expected:?}");
        self.wait_until(&what, |log| {
            let lines = log.lines().filter(|line| line.contains(KEY));
            let values = lines.map(|line| line.rsplit(' ').next()?.parse().ok());
            values.eq(expected.iter().copied().map(Some))
        })
    }

    fn wait_until(&self, what: &str, shows: impl Fn(&str) -> bool) -> Result<()> {
        let printed = try_wait_for(what, LIMIT, || Ok(shows(&self.process.log()).then_some(())));
        printed
            .with_context(|| format!("{} printed:\n{}", self.name, tail(&self.process.log(), 40)))
    }
}
