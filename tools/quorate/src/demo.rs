//! `quorate demo`: a cluster of three on this machine, to try out and to break.
//!
//! The members are separate processes, so that killing one is a real crash. They end with this
//! process, and their data is deleted.
//!
//! DEMO-1: `k` never kills the first member, whose port the console's URL and all clients use by
//!     default. The pause of a failover is measured at that member.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod objects;
mod samples;

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use quorate_proto::Reason;
use quorate_proto::shell::quote;
use quorate_util::{Done, print, print_lines};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::Value;
use tokio::net::TcpSocket;
use tokio::sync::mpsc;

use samples::{Call, Samples};

/// Set in the environment of the members.
const MEMBER: &str = "QUORATE_DEMO_MEMBER";
const CLIENT: &str = "quoratectl";
/// The file with the join secret.
const SECRET: &str = "secret";
/// The directory of the continuous backup.
const BACKUP: &str = "backup";
/// The ports of each member for clients and peers, if they are free.
const PORTS: [[u16; 2]; 3] = [[2379, 2380], [22379, 22380], [32379, 32380]];
/// The lock of the demo that may use them. They also look free while its members start or are down.
const PORTS_LOCK: &str = "quorate-demo-ports";
const UNOPTIMISED: &str =
    "This build is unoptimised. To measure speed, use `cargo run --release -- demo`.\n";
const KEYS: &str = "k: kill the leader   r: restart dead members   w: wipe a member\n\
    u: delete a key and undo that   q: quit";
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// Makes this process end with the demo, if it is one of its members.
pub fn end_with_parent() {
    if std::env::var_os(MEMBER).is_some() {
        // On failure, the demo still stops the member itself.
        let _ = quorate_os::terminate_with_parent();
    }
}

/// Runs the demo until `q` is pressed or `stop` resolves. All members get `flags`.
///
/// # Errors
/// If a member cannot be started.
pub async fn run(flags: &[String], stop: impl Future<Output = ()>) -> Done {
    let mut cluster = Cluster::start(flags)?;
    print_lines(cluster.introduction().split('\n'))?;
    let _terminal = SingleKeys::read();
    let mut keys = keys();
    let mut stop = std::pin::pin!(stop);
    let mut ticks = tokio::time::interval(REQUEST_INTERVAL);
    let mut samples = Samples::new(unix_seconds());
    let mut last_status = String::new();
    let mut is_kill_pending = false;
    loop {
        let key = tokio::select! {
            () = &mut stop => return Ok(true),
            Some(key) = keys.recv() => key,
            _ = ticks.tick() => {
                cluster.check_started()?;
                if is_kill_pending {
                    is_kill_pending = !cluster.kill_leader()?;
                }
                // Pause the sample traffic during a failover, so that it does not delay the probe.
                if cluster.failover.is_some() {
                    cluster.probe_failover().map(print).transpose()?;
                } else if cluster.send(samples.next(unix_seconds())) {
                    samples.done();
                }
                let status = cluster.status();
                if status != last_status {
                    print(&status)?;
                    last_status = status;
                }
                continue;
            }
        };
        match key {
            b'k' => is_kill_pending = true,
            b'u' => cluster.show_undo()?,
            b'w' if !cluster.wipe()? => _ = print("cannot wipe until two members are ready")?,
            b'r' => {
                // A `k` that found no leader must not hit the next one.
                is_kill_pending = false;
                cluster.restart()?;
            }
            b'q' => return Ok(true),
            _ => {}
        }
    }
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Reads standard input in a thread of its own. Its end is not the end of the demo.
fn keys() -> mpsc::Receiver<u8> {
    let (send, keys) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut typed = io::stdin().lock().bytes().map_while(Result::ok);
        typed.try_for_each(|key| send.blocking_send(key))
    });
    keys
}

/// Lets a terminal pass on each key at once, until this is dropped.
struct SingleKeys(Option<Termios>);

impl SingleKeys {
    fn read() -> Self {
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut mode) = before.clone() {
            mode.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &mode);
        }
        Self(before)
    }
}

impl Drop for SingleKeys {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

struct Cluster {
    dir: PathBuf,
    /// The command that runs `quoratectl`.
    client: String,
    members: Vec<Member>,
    /// The number of calls so far, which selects the member for the next one.
    calls: usize,
    /// Whether all servers have become members.
    has_formed: bool,
    failover: Option<Failover>,
    ports: Ports,
}

/// Keeps the members' ports for them while they start or are down.
struct Ports {
    /// Without it, another demo may have [`PORTS`].
    lock: Option<OwnedFd>,
    /// Bound, but not listening. The system then assigns these ports to nobody else, but a member
    /// can listen on them.
    reservations: Vec<TcpSocket>,
}

impl Ports {
    /// Returns `usual` if it is free, and otherwise a port that the system assigns.
    fn choose(&mut self, usual: u16) -> io::Result<u16> {
        if self.lock.is_some() && TcpListener::bind(("127.0.0.1", usual)).is_ok() {
            return Ok(usual);
        }
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
        let port = socket.local_addr()?.port();
        self.reservations.push(socket);
        Ok(port)
    }
}

/// The time from the kill of a leader to the next acknowledged write.
struct Failover {
    killed_at: Instant,
    failed_writes: u32,
}

struct Member {
    name: String,
    port: u16,
    process: Child,
    command: Command,
}

/// Returns the command that runs `quoratectl`. After `cargo run`, there is none in `PATH`, so this
/// creates a link to this executable in `dir`.
fn provide_client(dir: &Path) -> String {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&path).any(|dir| dir.join(CLIENT).is_file());
    let link = dir.join(CLIENT);
    if !is_installed && std::env::current_exe().and_then(|exe| symlink(exe, &link)).is_ok() {
        return link.display().to_string();
    }
    CLIENT.to_owned()
}

impl Cluster {
    fn start(flags: &[String]) -> io::Result<Self> {
        let dir = std::env::temp_dir().join(format!("quorate-demo-{}", std::process::id()));
        fs::DirBuilder::new().mode(0o700).create(&dir)?;
        // Build the value first: if a later step fails, dropping it kills the members and deletes
        // the directory.
        let mut cluster = Self {
            client: provide_client(&dir),
            dir,
            members: Vec::new(),
            calls: 0,
            has_formed: false,
            failover: None,
            ports: Ports {
                lock: quorate_os::try_machine_lock(PORTS_LOCK).ok().flatten(),
                reservations: Vec::new(),
            },
        };
        let mut ports = Vec::new();
        for [client, peer] in PORTS {
            ports.push((cluster.ports.choose(client)?, cluster.ports.choose(peer)?));
        }
        if !cfg!(target_os = "linux") {
            // macOS does not refuse a connection to a reserved port, but ignores it. Each call to
            // a member that is down would hang.
            cluster.ports.reservations.clear();
        }
        let names = (1..).map(|number| format!("m{number}"));
        let named: Vec<_> = names.zip(ports).collect();
        let urls = named.iter().map(|(_, (_, peer))| format!("127.0.0.1:{peer}"));
        let all = urls.collect::<Vec<_>>().join(",");
        let secret = u128::from_le_bytes(quorate_node::random());
        fs::write(cluster.dir.join(SECRET), format!("{secret:032x}\n"))?;
        fs::create_dir(cluster.dir.join(BACKUP))?;
        for (name, (port, peer_port)) in named {
            let member = Member::start(name, port, peer_port, &all, &cluster.dir, flags)?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Fails if a member has exited with an error before the cluster has formed, for example
    /// because its port was taken or a flag names no file.
    fn check_started(&mut self) -> io::Result<()> {
        for Member { name, process, .. } in &mut self.members {
            // A member killed by a signal has no exit code, so pressing k does not count as a
            // failure.
            let code = process.try_wait()?.and_then(|status| status.code());
            if !self.has_formed && code.is_some_and(|code| code != 0) {
                let log = fs::read_to_string(self.dir.join(format!("{name}.log")))?;
                let last = log.lines().last().unwrap_or_default();
                return Err(io::Error::other(format!("member {name} failed to start: {last}")));
            }
        }
        Ok(())
    }

    fn introduction(&self) -> String {
        let urls = self.members.iter().map(Member::url);
        let first = self.members[0].url();
        let urls = urls.collect::<Vec<_>>().join(",");
        let client = quote(&self.client);
        let speed = if cfg!(debug_assertions) { UNOPTIMISED } else { "" };
        format!(
            "Running a local three-member cluster. Its data is deleted on exit.\n{speed}\n  \
             Console:  {first}/ui/\n  \
             Clients:  {urls}\n  \
             Try:      {client} --endpoints {first} get --prefix /config\n            \
             {client} --endpoints {first} history /registry/deployments/shop/web\n\n{KEYS}\n"
        )
    }

    /// Sends a call to the next member. Returns false if it must be sent again, because the member
    /// is down or has no leader.
    fn send(&mut self, call: &Call) -> bool {
        self.calls += 1;
        let member = &self.members[self.calls % self.members.len()];
        let response = member.call(call);
        // A 4xx is final: retrying would block all later calls.
        response.starts_with("HTTP/1.1 2") || response.starts_with("HTTP/1.1 4")
    }

    fn status(&mut self) -> String {
        let roles: Vec<_> = self.members.iter().map(Member::role).collect();
        self.has_formed |= roles.iter().all(|role| ["leader", "follower"].contains(role));
        if !self.has_formed {
            return "starting".to_owned();
        }
        let has_quorum = roles.iter().filter(|role| **role == "down").count() < 2;
        let hint = if has_quorum { "" } else { "   (no quorum: press r)" };
        let members = self.members.iter().zip(roles);
        let described = members.map(|(member, role)| format!("{}: {role}", member.name));
        described.collect::<Vec<_>>().join("   ") + hint
    }

    /// Returns false if there is no leader that DEMO-1 allows to kill yet.
    fn kill_leader(&mut self) -> io::Result<bool> {
        let find = |role| self.members.iter().rposition(|member| member.role() == role);
        let Some(leader) = find("leader") else {
            return Ok(false);
        };
        if !self.has_formed {
            return Ok(false);
        }
        if leader == 0 {
            // Its priority may take a minute to move the leadership, if it has just done so.
            let id =
                |index: usize| self.members[index].header_field(&samples::status(), "member_id");
            if let Some(target) = find("follower").and_then(id) {
                self.members[0].call(&samples::transfer(&target));
            }
            return Ok(false);
        }
        self.failover = Some(Failover { killed_at: Instant::now(), failed_writes: 0 });
        let process = &mut self.members[leader].process;
        process.kill()?;
        // Otherwise, the old leader could still commit the next write.
        process.wait().map(|_| true)
    }

    /// Deletes a key, and runs the command with which a user would get it back.
    fn show_undo(&self) -> Result<(), Box<dyn std::error::Error>> {
        let member = &self.members[0];
        let key = samples::UNDO_KEY;
        let Some(revision) = member.header_field(&samples::delete(key), "revision") else {
            return print(format!("m1 has not confirmed the deletion of {key}")).map(drop);
        };
        let arguments =
            format!("--endpoints {} undo {key} --revision {revision} --yes", member.url());
        print(format!("deleted {key} in revision {revision}"))?;
        print(format!("$ {} {arguments}", quote(&self.client)))?;
        // The client prints its own errors.
        Command::new(&self.client).args(arguments.split(' ')).status()?;
        Ok(())
    }

    /// Tries a write during a failover. If it succeeds, ends the failover and describes it.
    fn probe_failover(&mut self) -> Option<String> {
        let failover = self.failover.as_mut()?;
        let response = self.members[0].call(&samples::failover_probe());
        // A retry would not help, for example if the user has enabled authentication.
        if response.starts_with("HTTP/1.1 4") {
            self.failover = None;
            return None;
        }
        if !response.starts_with("HTTP/1.1 2") {
            failover.failed_writes += 1;
            return None;
        }
        let pause_ms = failover.killed_at.elapsed().as_millis();
        let failed = failover.failed_writes;
        self.failover = None;
        Some(format!("writes paused for {pause_ms} ms, {failed} failed (a client of m1)"))
    }

    /// Deletes the data of a dead member, or else of a follower, and starts it again. Returns false
    /// unless both others are ready: the cluster would then need an operator.
    fn wipe(&mut self) -> io::Result<bool> {
        let voters: Vec<_> = self.members.iter().map(Member::is_ready).collect();
        let missing = voters.iter().position(|is_ready| !is_ready);
        let follower = || self.members.iter().rposition(|member| member.role() == "follower");
        let Some(index) = missing.or_else(follower) else {
            return Ok(false);
        };
        let ready_voters = voters.iter().filter(|is_ready| **is_ready).count();
        if ready_voters < 2 {
            return Ok(false);
        }
        let member = &mut self.members[index];
        member.process.kill()?;
        member.process.wait()?;
        let data = self.dir.join(&member.name);
        // It may have been wiped a moment ago.
        if data.exists() {
            fs::remove_dir_all(data)?;
        }
        member.process = member.command.spawn()?;
        Ok(true)
    }

    fn restart(&mut self) -> io::Result<()> {
        for member in &mut self.members {
            if member.process.try_wait()?.is_some() {
                member.process = member.command.spawn()?;
            }
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            // Fails if it has already ended.
            let _ = member.process.kill();
            let _ = member.process.wait();
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}

impl Member {
    fn start(
        name: String,
        port: u16,
        peer_port: u16,
        all: &str,
        dir: &Path,
        flags: &[String],
    ) -> io::Result<Self> {
        let url = |port| format!("http://127.0.0.1:{port}");
        let log = File::create(dir.join(format!("{name}.log")))?;
        let mut command = Command::new(std::env::current_exe()?);
        // `flags` has the variables that apply to the demo.
        let variables = std::env::vars_os().map(|(name, _)| name);
        for name in variables.filter(|name| name.as_encoded_bytes().starts_with(b"ETCD_")) {
            command.env_remove(name);
        }
        if !flags.iter().any(|flag| flag.starts_with("--backup-to=")) {
            command.arg(format!("--backup-to={}", dir.join(BACKUP).display()));
        }
        if name == "m1" {
            // DEMO-1. Later flags replace it.
            command.arg("--leader-priority=0");
        }
        command
            .args(flags)
            .arg(format!("--name={name}"))
            .arg(format!("--data-dir={}", dir.join(&name).display()))
            .arg(format!("--join={all}"))
            .arg(format!("--join-secret-file={}", dir.join(SECRET).display()))
            .arg("--shutdown-wait=0s")
            .arg(format!("--listen-client-urls={}", url(port)))
            .arg(format!("--listen-peer-urls=https://127.0.0.1:{peer_port}"))
            .env(MEMBER, "1")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Ok(Self { process: command.spawn()?, name, port, command })
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    fn role(&self) -> &'static str {
        let not_a_member = [Reason::NotMember, Reason::MemberRemoved].map(Reason::name);
        match self.request("GET", "/v2/stats/self", "") {
            Ok(stats) if stats.contains("StateLeader") => "leader",
            Ok(response) if not_a_member.iter().any(|name| response.contains(name)) => "empty",
            Ok(_) => "follower",
            Err(_) => "down",
        }
    }

    fn is_ready(&self) -> bool {
        let response = self.request("GET", "/readyz", "");
        response.is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    /// Returns the HTTP response, which is empty if the member is down or too slow.
    fn call(&self, call: &Call) -> String {
        let path = format!("/v3/{}", call.path);
        let body = call.request.to_string();
        self.request("POST", &path, &body).unwrap_or_default()
    }

    /// Returns a field in the header of the response; `None` if the call has failed.
    fn header_field(&self, call: &Call, field: &str) -> Option<String> {
        let response: Value = self.call(call).split_once("\r\n\r\n")?.1.parse().ok()?;
        response["header"][field].as_str().map(str::to_owned)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}
