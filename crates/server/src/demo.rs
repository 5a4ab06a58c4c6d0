//! `quorate demo`: a cluster of three on this machine, to try out and to break.
//!
//! The members are separate processes, so that killing one is a real crash. They end with this
//! process, and their data is deleted.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate::util::{Done, print};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

/// Set in the environment of the members.
const MEMBER: &str = "QUORATE_DEMO_MEMBER";
/// The ports for clients, if they are free.
const PORTS: [u16; 3] = [2379, 22379, 32379];
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

const SAMPLES: &[(&str, &str)] = &[
    (
        "/config/checkout",
        r#"{"workers": 16, "log_level": "info"}"#,
    ),
    ("/config/search", r#"{"workers": 4, "index": "products-7"}"#),
    (
        "/services/checkout/10.0.0.11:8443",
        r#"{"version": "4.2.1"}"#,
    ),
    (
        "/services/checkout/10.0.0.12:8443",
        r#"{"version": "4.2.1"}"#,
    ),
    ("/services/search/10.0.0.21:9200", r#"{"version": "1.9.0"}"#),
    ("/feature-flags/new-cart", "true"),
];

/// Makes this process end with the demo, if it is one of its members.
pub(crate) fn end_with_parent() {
    if std::env::var_os(MEMBER).is_some() {
        // On failure, the demo still stops the member itself.
        let _ = quorate_os::terminate_with_parent();
    }
}

/// Runs the demo until `q` is pressed or `stop` resolves. All members get `flags`.
pub(crate) async fn run(flags: &[String], stop: impl Future<Output = ()>) -> Done {
    let mut cluster = Cluster::start(flags)?;
    print(cluster.introduction())?;
    let _terminal = SingleKeys::read();
    let mut keys = keys();
    let mut stop = std::pin::pin!(stop);
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    let (mut written, mut last_status) = (0, String::new());
    loop {
        let key = tokio::select! {
            () = &mut stop => return Ok(true),
            Some(key) = keys.recv() => key,
            _ = ticks.tick() => {
                cluster.check_started()?;
                cluster.write(written);
                written += 1;
                let status = cluster.status();
                if status != last_status {
                    print(&status)?;
                    last_status = status;
                }
                continue;
            }
        };
        match key {
            b'k' => cluster.kill_leader()?,
            b'r' => cluster.restart()?,
            b'q' => return Ok(true),
            _ => {}
        }
    }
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
    members: Vec<Member>,
}

struct Member {
    name: String,
    port: u16,
    process: Child,
    command: Command,
}

impl Cluster {
    fn start(flags: &[String]) -> io::Result<Self> {
        let dir = std::env::temp_dir().join(format!("quorate-demo-{}", std::process::id()));
        fs::create_dir(&dir)?;
        let mut cluster = Self {
            dir,
            members: Vec::new(),
        };
        let ports = PORTS.map(|port| Ok((free(port)?, free(port + 1)?)));
        let ports = ports.into_iter().collect::<io::Result<Vec<_>>>()?;
        let names = (1..).map(|number| format!("m{number}"));
        let named = Vec::from_iter(names.zip(ports));
        let urls = named.iter();
        let urls = urls.map(|(name, (_, peer))| format!("{name}=http://127.0.0.1:{peer}"));
        let all = Vec::from_iter(urls).join(",");
        for (name, ports) in named {
            let member = Member::start(name, ports, &all, &cluster.dir, flags)?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Fails if all members have exited with an error, for example because a flag names no file.
    fn check_started(&mut self) -> io::Result<()> {
        for member in &mut self.members {
            let code = member.process.try_wait()?.and_then(|status| status.code());
            if code.is_none_or(|code| code == 0) {
                return Ok(());
            }
        }
        let log = fs::read_to_string(self.dir.join(format!("{}.log", self.members[0].name)))?;
        let last = log.lines().last().unwrap_or_default();
        Err(io::Error::other(format!("all members have failed: {last}")))
    }

    fn introduction(&self) -> String {
        let urls = self.members.iter().map(Member::url);
        let (first, urls) = (self.members[0].url(), Vec::from_iter(urls).join(","));
        let keys = match io::stdin().is_terminal() {
            true => "k: kill the leader   r: restart dead members   q: quit",
            false => "On standard input, k kills the leader, r restarts dead members, and q quits.",
        };
        format!(
            "Three members run on this machine. Their data is deleted at the end.\n\n  \
             Console:  {first}/ui/\n  \
             Clients:  {urls}\n  \
             Try:      curl '{first}/v2/keys/services?recursive=true'\n            \
             etcdctl --endpoints {urls} get --prefix /config\n\n{keys}\n"
        )
    }

    /// Writes sample data, then a few keys again and again. Writes may fail while there is no
    /// leader.
    fn write(&self, written: usize) {
        let member = &self.members[written % self.members.len()];
        let (key, value) = match SAMPLES.get(written) {
            Some((key, value)) => ((*key).to_owned(), (*value).to_owned()),
            None => (format!("/sensors/{}", written % 7), format!("{written}")),
        };
        let _ = member.request("PUT", &format!("/v2/keys{key}"), &format!("value={value}"));
    }

    fn status(&self) -> String {
        let described = self.members.iter().map(|member| {
            let role = member.role();
            format!("{} {role}", member.name)
        });
        Vec::from_iter(described).join("   ")
    }

    fn kill_leader(&mut self) -> io::Result<()> {
        let mut members = self.members.iter_mut();
        match members.find(|member| member.role() == "leads") {
            Some(leader) => leader.process.kill(),
            None => Ok(()),
        }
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
        (port, peer): (u16, u16),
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
        command
            .args(flags)
            .arg(format!("--name={name}"))
            .arg(format!("--data-dir={}", dir.join(&name).display()))
            .arg(format!("--initial-cluster={all}"))
            .arg(format!("--listen-client-urls={}", url(port)))
            .arg(format!("--advertise-client-urls={}", url(port)))
            .arg(format!("--listen-peer-urls={}", url(peer)))
            .arg(format!("--initial-advertise-peer-urls={}", url(peer)))
            .env(MEMBER, "1")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Ok(Self {
            process: command.spawn()?,
            name,
            port,
            command,
        })
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    fn role(&self) -> &'static str {
        match self.request("GET", "/v2/stats/self", "") {
            Ok(stats) if stats.contains("StateLeader") => "leads",
            Ok(_) => "follows",
            Err(_) => "is down",
        }
    }

    fn request(&self, method: &str, path: &str, form: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

/// Returns `port`, or another one if it is taken.
fn free(port: u16) -> io::Result<u16> {
    let listener = TcpListener::bind(("127.0.0.1", port));
    let listener = listener.or_else(|_| TcpListener::bind(("127.0.0.1", 0)))?;
    Ok(listener.local_addr()?.port())
}
