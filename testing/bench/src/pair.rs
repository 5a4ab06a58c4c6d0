//! The Quorate and etcd processes under test, and their memory, CPU and disk use.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_load::{Generator, Keys, Report, Spread, Template, Until, Work, cpu};
use quorate_programs::needs::STRACE;
use quorate_programs::workspace;
use quorate_testkit::{Member, http, start_all, try_wait_for};

use super::cases::{HUNDRED, KEYS};

/// The quota is larger than any case needs. With the default `--bcrypt-cost` of 10, two cores
/// cannot do 20 logins/s: each takes 50 ms of CPU time in etcd, and 80 ms in Quorate.
const FLAGS: &[&str] = &["--quota-backend-bytes=8589934592", "--bcrypt-cost=9"];

/// The name of a server with counters, which it writes only if it is not killed.
pub(super) const TRAINED: &str = "trained";

/// The name of a server in the figures, and its executable.
pub(super) type Program = (&'static str, PathBuf);

/// A server or a cluster under test.
pub(super) struct Side {
    pub(super) name: &'static str,
    /// The leader, which receives the requests.
    pub(super) member: Member,
    /// The followers, if any.
    others: Vec<Member>,
}

impl Side {
    /// Starts up to three members with empty directories.
    pub(super) fn start(name: &'static str, program: &Path, members: usize) -> Result<Self> {
        Self::start_with(name, program, members, &[])
    }

    /// The same with further flags.
    pub(super) fn start_with(
        name: &'static str,
        program: &Path,
        members: usize,
        flags: &[&str],
    ) -> Result<Self> {
        let mut others = Vec::from(Member::named(program, ["m1", "m2", "m3"]));
        others.truncate(members);
        Member::connect(&mut others);
        others.iter_mut().for_each(|member| member.client_threads = None);
        let mut others = start_all(others, &[FLAGS, flags].concat());
        let leader = others.iter().position(Member::is_leader).context("nobody leads")?;
        let member = others.remove(leader);
        Ok(Self { name, member, others })
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.others.iter().chain([&self.member])
    }

    pub(super) fn members_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.others.iter_mut().chain([&mut self.member])
    }

    /// Takes the leader out, if there is a follower. That one gets the requests from now on.
    pub(super) fn take_leader(&mut self) -> Option<Member> {
        let follower = self.others.pop()?;
        Some(std::mem::replace(&mut self.member, follower))
    }

    /// Restarts all members so that each sync takes `delay` longer.
    ///
    /// Go makes its system calls without the C library, so a preloaded library could not delay
    /// those of etcd. With its seccomp filter, strace stops a server only at the traced calls.
    /// That holds for a thread once it has made one of them, so two that start threads are traced.
    pub(super) fn delay_syncs(&mut self, delay: Duration) -> Result<()> {
        let strace = STRACE.install()?.display().to_string();
        let options = format!(
            "--daemonize --follow-forks --seccomp-bpf --output=/dev/null \
             --trace=fsync,fdatasync,sigaltstack,set_robust_list \
             --inject=fsync,fdatasync:delay_exit={}",
            delay.as_micros()
        );
        for member in self.members_mut() {
            member.wrapper = vec![strace.clone()];
            member.wrapper.extend(options.split(' ').map(str::to_owned));
            member.restart();
        }
        self.members_mut().for_each(Member::wait_ready);
        if let Some(leader) = self.others.iter_mut().find(|member| member.is_leader()) {
            std::mem::swap(&mut self.member, leader);
        }
        Ok(())
    }

    pub(super) fn connect(&self, spread: Spread, template: &Template) -> Result<Generator> {
        let connected = Generator::connect(self.member.client.number, spread, template);
        connected.with_context(|| format!("{} cannot be reached", self.name))
    }

    /// CPU time of the member's main thread, on which Quorate runs Raft.
    pub(super) fn main_cpu(&self) -> Result<Duration> {
        Ok(cpu::of_main_thread(self.member.pid())?)
    }

    /// CPU time of the server, or of all its members.
    pub(super) fn cpu(&self) -> Result<Duration> {
        self.members().map(|member| Ok(cpu::of_process(member.pid())?)).sum()
    }

    /// Waits until the server has finished its checkpoints, so that their CPU time is not counted.
    pub(super) fn await_idle(&self) -> Result<()> {
        for _ in 0..240 {
            let before = self.cpu()?;
            std::thread::sleep(Duration::from_millis(250));
            if self.cpu()? - before < Duration::from_millis(25) {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the continuous backup has all writes.
    pub(super) fn await_backup(&self) -> Result<()> {
        let revision = Some(self.member.revision() as f64);
        try_wait_for("a complete backup", Duration::from_secs(3_600), || {
            // Rendering the metrics costs CPU time, too.
            std::thread::sleep(Duration::from_millis(200));
            let has_all = |member: &Member| member.metric("quorate_backup_revision") >= revision;
            Ok(self.members().any(has_all).then_some(()))
        })
    }

    pub(super) fn serves_v2(&self) -> bool {
        !http::get(self.port(), "/v2/keys").is_ok_and(|response| response.status == 404)
    }

    pub(super) fn port(&self) -> u16 {
        self.member.client.number
    }

    /// A value from `/metrics`; 0 if the server does not have it.
    pub(super) fn metric(&self, name: &str) -> f64 {
        self.member.metric(name).unwrap_or(0.0)
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        if self.name == TRAINED {
            self.members_mut().for_each(|member| drop(member.stop()));
        }
    }
}

/// The disk space that a member's files take.
pub(super) fn disk_bytes(member: &Member) -> Result<u64> {
    // Files come and go meanwhile.
    let files = workspace::walk(&member.data_dir())?.into_iter();
    Ok(files.filter_map(|path| path.metadata().ok()).map(|file| 512 * file.blocks()).sum())
}

pub(super) fn fill(side: &Side, template: Template, keys: Vec<u32>) -> Result<Report> {
    let mut generator = side.connect(HUNDRED, &template)?;
    let until = Until::Count(keys.len() as u64);
    let work = Work::closed(template, Keys::Each(keys), until);
    run(side, &mut generator, &work)
}

/// Writes the first `count` keys, in random order.
pub(super) fn fill_shuffled(side: &Side, template: Template, count: u32) -> Result<Report> {
    let mut keys: Vec<_> = (0..count).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut keys);
    fill(side, template, keys)
}

/// Writes all keys that the cases read.
pub(super) fn fill_all(side: &Side, template: Template) -> Result<()> {
    fill(side, template, (0..KEYS).collect()).map(drop)
}

/// Runs a load, and fails if any request fails.
pub(super) fn run(side: &Side, generator: &mut Generator, work: &Work) -> Result<Report> {
    let name = side.name;
    let report = generator.run(work);
    let report = report.with_context(|| format!("{name}: {}", side.member.log_tail()))?;
    if let Some(failure) = &report.failure {
        bail!("{name}: {} requests failed: {failure}", report.failed);
    }
    ensure!(report.done > 0, "{name}: no request was sent");
    Ok(report)
}

/// The bytes that were written to the block device of a directory. Only Linux reports that.
pub(super) fn device_bytes(dir: &Path) -> Result<u64> {
    let device = std::fs::metadata(dir)?.dev() as rustix::fs::Dev;
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"))?;
    let sectors: u64 = stat.split_whitespace().nth(6).context("no sectors")?.parse()?;
    Ok(512 * sectors)
}
