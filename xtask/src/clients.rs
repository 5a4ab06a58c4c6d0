//! Runs the programs in docs/guide/clients.md, which print all changes of some keys, on a cluster of three.
//!
//! First the members are killed one after the other. Each program must print each value once. Then the programs are
//! paused while all members restart, and changes are compacted that they have not seen. They must read the keys again.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::certificates::Authority;
use crate::examples::blocks;
use crate::member::{Member, free_ports, tail, url};
use crate::rust_checks::build_clients;
use crate::tools::{self, Process, Skipped, wait_for};
use crate::{etcd_client, http, workspace};

const PAGE: &str = "docs/guide/clients.md";
/// The members' addresses on the page.
const HOSTS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const ENDPOINTS: &str = "https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379";
/// The key that this suite writes. The programs watch `/app/`.
const KEY: &str = "/app/count";
/// Time for all programs to find another member and to print the changes.
const LIMIT: Duration = Duration::from_secs(60);
/// The Go compiler, and etcd's client with its dependencies.
const GO_PACKAGES: &[&str] = &[
    "golang-1.19-go",
    "golang-1.19-src",
    "golang-etcd-server-dev",
    "golang-github-coreos-go-semver-dev",
    "golang-github-coreos-go-systemd-dev",
    "golang-github-coreos-pkg-dev",
    "golang-github-gogo-protobuf-dev",
    "golang-github-golang-protobuf-1-3-dev",
    "golang-github-google-uuid-dev",
    "golang-go.uber-atomic-dev",
    "golang-go.uber-multierr-dev",
    "golang-go.uber-zap-dev",
    "golang-golang-x-net-dev",
    "golang-golang-x-sys-dev",
    "golang-golang-x-text-dev",
    "golang-google-genproto-dev",
    "golang-google-grpc-dev",
];

pub(crate) fn suite(server: &Path) -> Result<String> {
    let page = fs::read_to_string(workspace::root().join(PAGE))?;
    let dir = &workspace::empty_dir("clients")?;
    let commands = prepare(&page, dir)?;
    let ctl = build_clients()?.join("quoratectl");
    tools::use_own_network()?;
    for host in HOSTS {
        let mut add = Command::new("ip");
        let added = tools::run(add.args(["address", "add", host, "dev", "lo"]));
        added.map_err(|_| Skipped("only root may add addresses".into()))?;
    }
    let mut cluster = Cluster::start(server, dir, ctl)?;
    cluster.create_user()?;
    let programs = commands.into_iter();
    let programs = programs.map(|(name, command)| Program::start(name, command, dir));
    let programs = Programs(programs.collect::<Result<_>>()?);
    let mut written = Vec::new();
    for at in 0..HOSTS.len() {
        cluster.count(&mut written)?;
        cluster.members[at].kill()?;
        cluster.count(&mut written)?;
        programs.await_values(&written)?;
        cluster.members[at].restart()?;
        cluster.members[at].await_ready()?;
    }
    compact_while_paused(&mut cluster, &programs, written)?;
    Ok(format!("{} programs", programs.0.len()))
}

/// Compacts changes that the paused programs have not seen. `seen` are the values that they have.
fn compact_while_paused(
    cluster: &mut Cluster<'_>,
    programs: &Programs,
    mut seen: Vec<u32>,
) -> Result<()> {
    programs.signal(Signal::STOP)?;
    let members = &mut cluster.members;
    members.iter_mut().try_for_each(Member::kill)?;
    members.iter_mut().try_for_each(Member::restart)?;
    members.iter_mut().try_for_each(Member::await_ready)?;
    let mut written = seen.clone();
    cluster.count(&mut written)?;
    cluster.compact()?;
    programs.signal(Signal::CONT)?;
    // They read the newest value, and watch again.
    seen.extend(written.last());
    programs.await_values(&seen)?;
    cluster.count(&mut seen)?;
    programs.await_values(&seen)
}

/// Installs the clients, and builds the programs of the page. Returns them with their names.
fn prepare(page: &str, dir: &Path) -> Result<Vec<(&'static str, Command)>> {
    tools::ensure_debian("curl", "curl")?;
    tools::ensure_debian("jq", "jq")?;
    let write = |mark, file: &str| {
        let [program] = &blocks(page, mark)[..] else {
            anyhow::bail!("{PAGE} must have one {mark} program");
        };
        let path = dir.join(file);
        fs::write(&path, program)?;
        Ok(path)
    };
    let go = build_go(&write("go", "main.go")?)?;
    let rust = etcd_client::build_example(&fs::read_to_string(write("rust", "main.rs")?)?)?;
    let mut python = Command::new(tools::venv("etcd3gw")?);
    // The package requests prefers these variables to the authority that a program names.
    python
        .env_remove("REQUESTS_CA_BUNDLE")
        .env_remove("CURL_CA_BUNDLE");
    // Print each line at once, also to a file.
    python.arg("-u").arg(write("python", "main.py")?);
    install_node_packages(dir)?;
    let mut node = Command::new("node");
    node.arg(write("js", "main.mjs")?);
    let [v2, v3] = &blocks(page, "bash")[..] else {
        anyhow::bail!("{PAGE} must have two bash programs");
    };
    let bash = |program: &str| {
        let mut command = Command::new("bash");
        command.args(["-c", program]);
        command
    };
    Ok(vec![
        ("go", Command::new(go)),
        ("rust", Command::new(rust)),
        ("python", python),
        ("node", node),
        ("curl-v2", bash(v2)),
        ("curl-v3", bash(v3)),
    ])
}

/// Builds a Go program with Debian's compiler and packages. Unpacking them takes a third of the time of an installation.
fn build_go(source: &Path) -> Result<PathBuf> {
    let installed = workspace::target().join("go");
    tools::unpack_debian(GO_PACKAGES, &installed)?;
    let packages = installed.join("usr/share/gocode");
    // Debian has etcd 3.4, whose client had another path.
    let dir = source.with_file_name("go");
    let path = dir.join("src/go.etcd.io/etcd/client");
    fs::create_dir_all(&path)?;
    let client = packages.join("src/go.etcd.io/etcd/clientv3");
    std::os::unix::fs::symlink(client, path.join("v3"))?;
    let root = installed.join("usr/lib/go-1.19");
    let program = dir.join("watch");
    let mut build = Command::new(root.join("bin/go"));
    build.args(["build", "-o"]).arg(&program).arg(source);
    build.env("GO111MODULE", "off").env("GOROOT", root);
    build.env("GOCACHE", installed.join("cache"));
    tools::run(build.env("GOPATH", std::env::join_paths([dir, packages])?))?;
    Ok(program)
}

/// Installs the packages of `testdata/clients/node`.
fn install_node_packages(dir: &Path) -> Result<()> {
    ensure!(
        tools::find("npm").is_some(),
        Skipped("npm is missing".into())
    );
    for file in ["package.json", "package-lock.json"] {
        let from = workspace::root().join("testdata/clients/node").join(file);
        fs::copy(from, dir.join(file))?;
    }
    let mut install = Command::new("npm");
    install.args(["ci", "--no-audit", "--no-fund", "--ignore-scripts"]);
    tools::run(install.current_dir(dir))
}

struct Cluster<'a> {
    members: Vec<Member>,
    dir: &'a Path,
    /// `quoratectl`.
    ctl: PathBuf,
}

impl<'a> Cluster<'a> {
    /// Starts a member at each of the addresses, with TLS for clients.
    fn start(server: &Path, dir: &'a Path, ctl: PathBuf) -> Result<Self> {
        let ours = Authority::new(dir, "ca")?;
        fs::copy(&ours.file, dir.join("ca.crt"))?;
        let ours = ours.sign("server", "server", &HOSTS)?;
        let ports = HOSTS.map(|_| free_ports());
        let peers = HOSTS.iter().zip(ports);
        let peers = peers.map(|(host, (_, port))| format!("{host}={}", url(port)));
        let cluster = format!("--initial-cluster={}", Vec::from_iter(peers).join(","));
        let members = HOSTS.iter().zip(ports).map(|(host, ports)| {
            let clients = format!("https://{host}:2379");
            let mut flags = ours.flags("");
            flags.extend([
                format!("--name={host}"),
                cluster.clone(),
                // The second one is for `Member`.
                format!("--listen-client-urls={clients},{}", url(ports.0)),
                format!("--advertise-client-urls={clients}"),
            ]);
            let flags: Vec<_> = flags.iter().map(String::as_str).collect();
            Member::spawn(server, &dir.join(host), ports, &flags)
        });
        let mut members = members.collect::<Result<Vec<_>>>()?;
        members.iter_mut().try_for_each(Member::await_ready)?;
        Ok(Self { members, dir, ctl })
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
            self.run(&Vec::from_iter(command.split(' ')))?;
        }
        Ok(())
    }

    fn run(&self, args: &[&str]) -> Result<()> {
        let mut command = Command::new(&self.ctl);
        command.args([
            "--user=root:secret",
            "--cacert=ca.crt",
            "--endpoints",
            ENDPOINTS,
        ]);
        tools::run(command.args(args).current_dir(self.dir))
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
        let revision = http::metric(self.members[0].client_port, name)?;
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

    fn signal(&self, signal: Signal) -> Result<()> {
        let mut programs = self.0.iter();
        programs.try_for_each(|program| program.signal(signal))
    }
}

/// A program of the page. It is the leader of its process group.
struct Program {
    name: &'static str,
    process: Process,
    /// Its output.
    log: PathBuf,
}

impl Program {
    /// Starts a program, and waits until it has changed the colour and read it.
    fn start(name: &'static str, mut command: Command, dir: &Path) -> Result<Self> {
        let log = dir.join(name).with_extension("log");
        let out = File::create(&log)?;
        command
            .current_dir(dir)
            .process_group(0)
            .stdin(Stdio::null());
        command.stdout(out.try_clone()?).stderr(out);
        let process = Process(command.spawn().context(name)?);
        let program = Self { name, process, log };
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
        let printed = wait_for(what, LIMIT, || {
            Ok(shows(&fs::read_to_string(&self.log)?).then_some(()))
        });
        printed.with_context(|| {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            format!("{} printed:\n{}", self.name, tail(&log, 40))
        })
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process_group(
            Pid::from_child(&self.process.0),
            signal,
        )?)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Fails if all have ended.
        let _ = self.signal(Signal::KILL);
    }
}
