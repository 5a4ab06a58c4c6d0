//! Runs server processes for the suites, and measures their memory.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::http;
use crate::tools::wait_for;

/// Time limit for a server to become ready. Generous, because the machine may be busy.
const START_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a server to stop after SIGTERM.
const END_LIMIT: Duration = Duration::from_secs(60);

/// A server process. Dropping it kills the process but keeps the directory.
pub(crate) struct Member {
    /// [`Self::restart`] runs it again, with any changes.
    pub(crate) command: Command,
    child: Child,
    pub(crate) client_port: u16,
    log: PathBuf,
}

/// Ports for clients and for other members.
pub(crate) type Ports = (u16, u16);

/// A cluster of three whose first member has etcd's default ports.
pub(crate) const FIXED_PORTS: [(&str, Ports); 3] = [
    ("m1", (2379, 2380)),
    ("m2", (22379, 22380)),
    ("m3", (32379, 32380)),
];

impl Member {
    /// Starts a server on free ports and waits until it is healthy. `dir` contains the data directory and the log.
    pub(crate) fn start(server: &Path, dir: &Path, flags: &[&str]) -> Result<Self> {
        let mut member = Self::spawn(server, dir, free_ports(), flags)?;
        member.await_ready()?;
        Ok(member)
    }

    /// Starts a server on these ports, without waiting for it.
    pub(crate) fn spawn(server: &Path, dir: &Path, ports: Ports, flags: &[&str]) -> Result<Self> {
        let cluster = format!("default={}", url(ports.1));
        Self::spawn_as("default", &cluster, server, dir, ports, flags)
    }

    /// Starts the members of a cluster, each in its own directory below `dir`, and waits until all are healthy.
    pub(crate) fn start_cluster(
        server: &Path,
        dir: &Path,
        members: &[(&str, Ports)],
        flags: &[&str],
    ) -> Result<Vec<Self>> {
        let cluster = initial_cluster(members);
        let started = members.iter().map(|(name, ports)| {
            Self::spawn_as(name, &cluster, server, &dir.join(name), *ports, flags)
        });
        let mut started = started.collect::<Result<Vec<_>>>()?;
        started.iter_mut().try_for_each(Self::await_ready)?;
        Ok(started)
    }

    fn spawn_as(
        name: &str,
        cluster: &str,
        server: &Path,
        dir: &Path,
        ports: Ports,
        flags: &[&str],
    ) -> Result<Self> {
        let mut command = Command::new(server);
        command
            .args(["--name", name, "--initial-cluster", cluster])
            // etcd 3.6 refuses the flag, but ignores the variable.
            .env("ETCD_ENABLE_V2", "true")
            .args(["--logger=zap", "--log-outputs=stderr"])
            .arg("--data-dir")
            .arg(data_dir(dir))
            .args(addresses(&url(ports.0), &url(ports.1)))
            .args(flags);
        Self::run(command, dir.join("server.log"), ports.0)
    }

    /// Runs a command, with its output in `log`. It serves clients on `client_port`.
    pub(crate) fn run(mut command: Command, log: PathBuf, client_port: u16) -> Result<Self> {
        std::fs::create_dir_all(log.parent().context("a log is in a directory")?)?;
        let out = File::options().create(true).append(true).open(&log)?;
        command.stdin(Stdio::null());
        command.stdout(out.try_clone()?).stderr(out);
        let child = command.spawn();
        let child = child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
        Ok(Self {
            command,
            child,
            client_port,
            log,
        })
    }

    /// Kills the process if it still runs, and starts the same command again, without waiting for it.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.kill()?;
        self.child = self.command.spawn()?;
        Ok(())
    }

    /// Waits until the server is healthy.
    ///
    /// # Errors
    /// If the process ended, or the time limit passed; with the end of its log.
    pub(crate) fn await_ready(&mut self) -> Result<()> {
        let port = self.client_port;
        self.await_answer(|| {
            // The cluster version is the last thing that etcd writes while it starts.
            is_healthy(port)
                && http::read(port, "/version").is_ok_and(|body| !body.contains("not_decided"))
        })
    }

    /// As [`Self::await_ready`], until `is_ready`.
    pub(crate) fn await_answer(&mut self, is_ready: impl Fn() -> bool) -> Result<()> {
        let waited = wait_for("healthy server", START_LIMIT, || {
            if let Some(status) = self.child.try_wait()? {
                bail!("the server ended with {status}");
            }
            Ok(is_ready().then_some(()))
        });
        waited.with_context(|| self.log_tail())
    }

    /// Waits for the process to end. `None` if it still runs after `limit`.
    pub(crate) fn await_end(&mut self, limit: Duration) -> Result<Option<ExitStatus>> {
        let ended = wait_for("end", limit, || Ok(self.child.try_wait()?));
        Ok(ended.ok())
    }

    /// Whether the process has ended, perhaps by itself.
    pub(crate) fn has_ended(&self) -> bool {
        // A process that has ended but was not waited for is still listed, without memory.
        anonymous_kib(self.pid()).is_err()
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Stops the process with SIGTERM, if it still runs.
    pub(crate) fn stop(&mut self) -> Result<()> {
        if !self.has_ended() {
            self.signal(Signal::TERM)?;
        }
        let ended = self.await_end(END_LIMIT)?;
        ended.context("the server did not stop").map(drop)
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    pub(crate) fn leads(&self) -> bool {
        http::metric(self.client_port, "etcd_server_is_leader").is_ok_and(|leads| leads == 1.0)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The output of all its processes.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The last lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        tail(&self.log(), 15)
    }

    /// Anonymous memory of the process, in KiB.
    pub(crate) fn anonymous_kib(&self) -> Result<u64> {
        anonymous_kib(self.pid())
    }

    /// Memory of the process including mapped files, in KiB.
    pub(crate) fn resident_kib(&self) -> Result<u64> {
        memory_kib(self.pid(), "VmRSS:")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Fails only if the process has already been waited for.
        let _ = self.kill();
        // A member survives a panic in a handler, so the suite might not notice it.
        let log = self.log();
        if let Some(line) = log.lines().find(|line| line.contains("panicked at"))
            && !std::thread::panicking()
        {
            panic!("{}: {line}", self.log.display());
        }
    }
}

pub(crate) fn is_healthy(port: u16) -> bool {
    http::read(port, "/health").is_ok_and(|body| body.contains("true"))
}

/// The data directory of a member that was started with `dir`.
pub(crate) fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

/// The last `count` lines of a text.
pub(crate) fn tail(text: &str, count: usize) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

pub(crate) fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// The value of `--initial-cluster`.
pub(crate) fn initial_cluster(members: &[(&str, Ports)]) -> String {
    let urls = members.iter();
    let urls = urls.map(|(name, (_, peer))| format!("{name}={}", url(*peer)));
    Vec::from_iter(urls).join(",")
}

/// The flags for a server that listens on these URLs and advertises them.
pub(crate) fn addresses(client: &str, peer: &str) -> [String; 4] {
    [
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
    ]
}

/// Two consecutive free ports, below the ephemeral range. Other calls return other ports.
pub(crate) fn free_ports() -> Ports {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new(fastrand::u16(..)));
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    loop {
        let port = 20_000 + NEXT.fetch_add(2, Ordering::Relaxed) % 12_000;
        if is_free(port) && is_free(port + 1) {
            return (port, port + 1);
        }
    }
}

/// Names and free ports for a cluster of three.
pub(crate) fn three() -> [(&'static str, Ports); 3] {
    ["m1", "m2", "m3"].map(|name| (name, free_ports()))
}

/// Anonymous memory of a process, in KiB.
pub(crate) fn anonymous_kib(pid: u32) -> Result<u64> {
    memory_kib(pid, "RssAnon:")
}

fn memory_kib(pid: u32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mut lines = status.lines();
    let kib = lines.find_map(|line| line.strip_prefix(field)?.strip_suffix(" kB"));
    Ok(kib.with_context(|| format!("no {field}"))?.trim().parse()?)
}

/// Samples the memory of a member until it is dropped.
pub(crate) struct PeakMemory(Arc<AtomicU64>);

impl PeakMemory {
    pub(crate) fn of(member: &Member) -> Self {
        let (pid, peak) = (member.pid(), Arc::new(AtomicU64::new(0)));
        let owner = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = owner.upgrade() {
                // The process may have ended.
                peak.fetch_max(anonymous_kib(pid).unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Self(peak)
    }

    /// The maximum of the anonymous memory so far.
    pub(crate) fn kib(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
