//! Members of Quorate or etcd as child processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::{Output, Process, program, run, server, tail};
use crate::{Port, Response, base64, bytes, http, int, rest, sandbox, scratch, wait_until};

/// A member with its ports and data directory. It can be started and stopped repeatedly.
///
/// If it is healthy when it is dropped, it must come to rest ([`wait_for_rest`]).
pub struct Member {
    /// Declared first, so that it is killed before its directory is deleted.
    process: Option<Process>,
    /// The program. It counts as etcd if its name starts with `etcd`.
    pub server: PathBuf,
    /// The value of `--name`.
    pub name: String,
    /// The value of `--initial-cluster`; empty for none.
    pub initial_cluster: String,
    /// The port for clients.
    pub client: Port,
    /// The port for other members.
    pub peer: Port,
    /// The value of `--client-threads`; `None` leaves it to the server. Starts as 2, also on small
    /// machines: only with such threads can a request overtake the driver.
    pub client_threads: Option<usize>,
    /// The additional flags of the latest start, which [`Self::restart`] uses again.
    pub flags: Vec<String>,
    /// Environment variables of every start.
    pub variables: BTreeMap<&'static str, String>,
    /// A command that runs the server, such as `ip netns exec NAME`; usually empty.
    pub wrapper: Vec<String>,
    /// The `Authorization` header of v3 calls.
    pub token: Option<String>,
    earlier_logs: String,
    scratch: TempDir,
}

/// Starts a cluster of `N` members with additional flags, and waits until all serve.
pub fn cluster<const N: usize>(flags: &[&str]) -> [Member; N] {
    start_all(Member::group(), flags)
}

/// Like [`cluster`], with the `etcd` in `PATH`.
pub fn etcd_cluster<const N: usize>(flags: &[&str]) -> [Member; N] {
    let mut members = Member::group();
    members.iter_mut().for_each(|member| member.server = "etcd".into());
    start_all(members, flags)
}

/// Starts a cluster of one with etcd's default name, and waits until it serves.
pub fn single(server: &Path, flags: &[&str]) -> Member {
    let [member] = start_all(Member::named(server, ["default"]), flags);
    member
}

/// Starts the members `m1`, `m2` and `m3`, and waits until all serve.
pub fn three(server: &Path, flags: &[&str]) -> [Member; 3] {
    start_all(Member::named(server, ["m1", "m2", "m3"]), flags)
}

/// Starts members with additional flags, and waits until all serve.
pub fn start_all<T: AsMut<[Member]>>(mut members: T, flags: &[&str]) -> T {
    members.as_mut().iter_mut().for_each(|member| member.start(flags));
    members.as_mut().iter_mut().for_each(Member::wait_ready);
    members
}

/// Waits until no member has background work, holds or queued writes, and those that have applied
/// the same entries report the same database size. Servers without these metrics are skipped.
///
/// # Errors
/// After [`crate::TIMEOUT`], with what is left.
pub fn wait_for_rest<'a>(members: impl IntoIterator<Item = &'a Member>) -> anyhow::Result<()> {
    let members = members.into_iter();
    let ports = members.map(|member| (&member.name[..], member.client.number));
    rest::wait(&ports.collect::<Vec<_>>())
}

impl Member {
    /// Returns a member that knows no cluster, without starting it.
    pub fn new(server: &Path, name: &str) -> Self {
        Self {
            process: None,
            server: server.to_owned(),
            name: name.to_owned(),
            initial_cluster: String::new(),
            client: Port::reserve(),
            peer: Port::reserve(),
            client_threads: Some(2),
            flags: Vec::new(),
            variables: BTreeMap::new(),
            wrapper: Vec::new(),
            token: None,
            earlier_logs: String::new(),
            scratch: scratch(),
        }
    }

    /// Returns the members `m0`, `m1`, ... of a new cluster, without starting them.
    pub fn group<const N: usize>() -> [Self; N] {
        let mut members = std::array::from_fn(|index| Self::new(&server(), &format!("m{index}")));
        Self::connect(&mut members);
        members
    }

    /// Like [`Self::group`], with these names and any server. An etcd also serves the v2 API.
    pub fn named<const N: usize>(server: &Path, names: [&str; N]) -> [Self; N] {
        let mut members = names.map(|name| Self::new(server, name));
        for member in members.iter_mut().filter(|member| member.is_etcd()) {
            // etcd 3.6 refuses the flag, but ignores the variable.
            member.variables.insert("ETCD_ENABLE_V2", "true".into());
        }
        Self::connect(&mut members);
        members
    }

    /// Sets the initial cluster of these members to all of them, with their current ports.
    pub fn connect(members: &mut [Self]) {
        let entry = |member: &Self| format!("{}={}", member.name, member.peer.url());
        let initial_cluster = members.iter().map(entry).collect::<Vec<_>>().join(",");
        for member in members {
            member.initial_cluster.clone_from(&initial_cluster);
        }
    }

    /// Whether this runs etcd instead of Quorate.
    pub fn is_etcd(&self) -> bool {
        let name = self.server.file_name().unwrap_or_default();
        name.to_string_lossy().starts_with("etcd")
    }

    /// Returns a path in a directory that is deleted with this member.
    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Returns the data directory, which exists after the first start.
    pub fn data_dir(&self) -> PathBuf {
        self.path("data")
    }

    /// Returns the client URL.
    pub fn url(&self) -> String {
        self.client.url()
    }

    /// Returns the flags that the server shares with the commands that restore or import.
    pub fn identity_flags(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--initial-advertise-peer-urls={}", self.peer.url()),
        ];
        if !self.initial_cluster.is_empty() {
            flags.push(format!("--initial-cluster={}", self.initial_cluster));
        }
        flags
    }

    /// Returns the server's command, for [`Self::spawn`]. `flags` override the defaults.
    pub fn command(&self, flags: &[&str]) -> Command {
        let mut defaults = self.identity_flags();
        defaults.push(format!("--listen-client-urls={}", self.url()));
        defaults.push(format!("--advertise-client-urls={}", self.url()));
        defaults.push(format!("--listen-peer-urls={}", self.peer.url()));
        let threads = self.client_threads.filter(|_| !self.is_etcd());
        defaults.extend(threads.map(|threads| format!("--client-threads={threads}")));
        let name = |flag: &str| flag.split('=').next().map(str::to_owned);
        defaults.retain(|default| flags.iter().all(|flag| name(flag) != name(default)));

        let is_sandboxed = sandbox::is_requested() && !self.is_etcd();
        let filter = if is_sandboxed { sandbox::wrapper() } else { &[] };
        let mut words = self.wrapper.iter().chain(filter).map(Path::new).chain([&*self.server]);
        let mut command = Command::new(words.next().expect("at least the server"));
        command.args(words).args(defaults).args(flags).envs(&self.variables);
        command
    }

    /// Starts the server with additional flags and a new log. Does not wait for it.
    pub fn start(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        self.restart();
    }

    /// Kills the server if it runs, and starts it with [`Self::flags`]. Does not wait for it.
    pub fn restart(&mut self) {
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        self.spawn(&mut self.command(&flags));
    }

    /// Kills the server if it runs, and starts `command` instead.
    pub fn spawn(&mut self, command: &mut Command) {
        self.kill();
        self.earlier_logs += &self.log();
        self.process = Some(Process::spawn(command));
    }

    /// Returns the process of the latest start, which may have ended.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member was started")
    }

    /// Returns the process id of the latest start.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the member was started").pid()
    }

    /// Returns the log of the latest start.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Returns the last lines of the log, for a message.
    pub fn log_tail(&self) -> String {
        tail(&self.log(), 15)
    }

    /// Returns the logs of all starts.
    pub fn all_logs(&self) -> String {
        self.earlier_logs.clone() + &self.log()
    }

    /// Waits until the member reports that it is healthy.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        let (port, is_etcd) = (self.client.number, self.is_etcd());
        // The cluster version is the last thing that etcd writes while it starts.
        let has_version = || http::read(port, "/version").is_ok_and(|v| !v.contains("not_decided"));
        self.wait_until("a healthy member", || {
            http::is_healthy(port) && (!is_etcd || has_version())
        });
    }

    /// Waits until `condition` is true. Panics if the server exits before.
    #[track_caller]
    pub fn wait_until(&mut self, subject: &str, mut condition: impl FnMut() -> bool) {
        wait_until(subject, || {
            assert!(self.process().is_running(), "{} has exited", self.name);
            condition()
        });
    }

    /// Sends a signal to the server, if it runs.
    pub fn signal(&self, signal: Signal) {
        self.process.iter().for_each(|process| process.signal(signal));
    }

    /// Sends SIGTERM, and waits for the end.
    #[track_caller]
    pub fn stop(&mut self) -> Output {
        self.signal(Signal::TERM);
        self.process().wait()
    }

    /// Sends SIGKILL if the server runs, and waits for the end.
    pub fn kill(&mut self) {
        self.process.iter_mut().for_each(Process::kill);
    }

    /// Sends an HTTP request to the client port.
    #[track_caller]
    pub fn http(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let response = http::open(self.client.number, method, path, headers, body.as_bytes());
        response.expect("a response")
    }

    /// Sends a form to `/v2/{path}`.
    #[track_caller]
    pub fn v2(&self, method: &str, path: &str, form: &str) -> Response {
        let headers = [("Content-Type", "application/x-www-form-urlencoded")];
        self.http(method, &format!("/v2/{path}"), &headers, form)
    }

    /// Starts a call of the JSON gateway, such as `watch`.
    ///
    /// # Errors
    /// If the member does not respond.
    pub fn stream(&self, path: &str, body: &str) -> std::io::Result<Response> {
        let token = self.token.as_deref().map(|token| ("Authorization", token));
        let (port, path) = (self.client.number, format!("/v3/{path}"));
        http::open(port, "POST", &path, token.as_slice(), body.as_bytes())
    }

    /// Makes a unary call of the JSON gateway, such as `kv/put`.
    ///
    /// # Errors
    /// The text of the error response, or of the connection's error.
    pub fn try_call(&self, path: &str, message: Value) -> Result<Value, String> {
        let token = self.token.as_deref().map(|token| ("Authorization", token));
        http::call(self.client.number, token.as_slice(), path, &message)
    }

    /// Like [`Self::try_call`], for a call that must succeed.
    #[track_caller]
    pub fn call(&self, path: &str, message: Value) -> Value {
        self.try_call(path, message).expect(path)
    }

    /// Writes a key, and returns the revision.
    #[track_caller]
    pub fn put(&self, key: &str, value: &str) -> i64 {
        let message = json!({"key": base64(key), "value": base64(value)});
        int(&self.call("kv/put", message)["header"]["revision"])
    }

    /// Grants a lease, and attaches a key to it.
    #[track_caller]
    pub fn put_leased(&self, key: &str, id: i64, ttl_s: i64) {
        self.call("lease/grant", json!({"ID": id, "TTL": ttl_s}));
        self.call("kv/put", json!({"key": base64(key), "lease": id}));
    }

    /// Reads a key's value with a linearizable read.
    #[track_caller]
    pub fn get(&self, key: &str) -> Option<String> {
        let response = self.call("kv/range", json!({"key": base64(key)}));
        let value = bytes(&response["kvs"].get(0)?["value"]);
        Some(String::from_utf8(value).expect("UTF-8"))
    }

    /// Returns the cluster's revision.
    #[track_caller]
    pub fn revision(&self) -> i64 {
        int(&self.call("kv/range", json!({"key": base64("\0")}))["header"]["revision"])
    }

    /// Returns `member_id` or `cluster_id` from the header of this member's status.
    #[track_caller]
    pub fn header_id(&self, field: &str) -> u64 {
        let status = self.call("maintenance/status", json!({}));
        status["header"][field].as_str().and_then(|id| id.parse().ok()).expect("an id")
    }

    /// Logs in, so that later v3 calls are this user's.
    #[track_caller]
    pub fn log_in(&mut self, name: &str, password: &str) {
        let response = self.call("auth/authenticate", json!({"name": name, "password": password}));
        self.token = response["token"].as_str().map(str::to_owned);
    }

    /// Adds a learner with this peer URL to the cluster, and returns the response.
    #[track_caller]
    pub fn add_learner(&self, url: &str) -> Value {
        self.call("cluster/member/add", json!({"peerURLs": [url], "isLearner": true}))
    }

    /// Whether this member responds, and is the leader.
    pub fn is_leader(&self) -> bool {
        let status = self.try_call("maintenance/status", json!({}));
        status.is_ok_and(|status| status["leader"] == status["header"]["member_id"])
    }

    /// Returns a value from `/metrics`; `None` without it, or without a response. `name` includes
    /// the labels.
    pub fn metric(&self, name: &str) -> Option<f64> {
        http::metric(self.client.number, name).ok()
    }

    /// Runs `quoratectl` with this member as its endpoint.
    #[track_caller]
    pub fn ctl(&self, args: &[&str]) -> Output {
        run(program("quoratectl").args(["--endpoints", &self.url()]).args(args))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let is_running = self.process.as_mut().is_some_and(Process::is_running);
        if is_running && !self.is_etcd() && !std::thread::panicking() {
            let join = self.flags.iter().find(|flag| flag.starts_with("--join="));
            let cluster = match join.unwrap_or(&self.initial_cluster) {
                none if none.is_empty() => self.url(),
                cluster => cluster.clone(),
            };
            let result = rest::wait_if_healthy(cluster, &self.name, self.client.number);
            result.expect("a healthy member comes to rest");
        }
    }
}
