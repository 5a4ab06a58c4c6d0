//! Members of Quorate or etcd as child processes.

use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::{Response, request};
use crate::process::{Output, Process, program, run};
use crate::{Port, base64, bytes, int, wait_until};

/// A member with its ports and data directory. It can be started and stopped repeatedly.
pub struct Member {
    /// Declared first, so that it is killed before its directory is deleted.
    process: Option<Process>,
    /// The value of `--name`.
    pub name: String,
    /// The value of `--initial-cluster`.
    pub initial_cluster: String,
    /// The port for clients.
    pub client: Port,
    /// The port for other members.
    pub peer: Port,
    /// The `Authorization` header of v3 calls.
    pub token: Option<String>,
    /// Whether this runs the `etcd` in `PATH` instead of Quorate.
    pub is_etcd: bool,
    scratch: TempDir,
}

/// Starts a cluster of `N` members with additional flags, and waits until all serve.
pub fn cluster<const N: usize>(flags: &[&str]) -> [Member; N] {
    start_all(Member::group(), flags)
}

/// Like [`cluster`], with the `etcd` in `PATH`.
pub fn etcd_cluster<const N: usize>(flags: &[&str]) -> [Member; N] {
    let mut members = Member::group();
    members.iter_mut().for_each(|member| member.is_etcd = true);
    start_all(members, flags)
}

fn start_all<const N: usize>(mut members: [Member; N], flags: &[&str]) -> [Member; N] {
    members.iter_mut().for_each(|member| member.start(flags));
    members.iter_mut().for_each(Member::wait_ready);
    members
}

impl Member {
    /// Returns the members `m0`, `m1`, ... of a new cluster, without starting them.
    pub fn group<const N: usize>() -> [Self; N] {
        let mut members = std::array::from_fn(|index| Self {
            process: None,
            name: format!("m{index}"),
            initial_cluster: String::new(),
            client: Port::reserve(),
            peer: Port::reserve(),
            token: None,
            is_etcd: false,
            scratch: TempDir::new().expect("a temporary directory"),
        });
        let entry = |member: &Self| format!("{}={}", member.name, member.peer.url());
        let initial_cluster = members.each_ref().map(entry).join(",");
        for member in &mut members {
            member.initial_cluster.clone_from(&initial_cluster);
        }
        members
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
    pub fn identity_flags(&self) -> [String; 4] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--initial-advertise-peer-urls={}", self.peer.url()),
            format!("--initial-cluster={}", self.initial_cluster),
        ]
    }

    /// Returns the server's command, for [`Self::spawn`]. `flags` override the defaults.
    pub fn command(&self, flags: &[&str]) -> Command {
        let mut defaults = Vec::from(self.identity_flags());
        defaults.push(format!("--listen-client-urls={}", self.url()));
        defaults.push(format!("--advertise-client-urls={}", self.url()));
        defaults.push(format!("--listen-peer-urls={}", self.peer.url()));
        let mut command = if self.is_etcd {
            Command::new("etcd")
        } else {
            // The default on machines with more than two cores.
            defaults.push("--client-threads=2".into());
            program("quorate")
        };
        let name = |flag: &str| flag.split('=').next().map(str::to_owned);
        defaults.retain(|default| flags.iter().all(|flag| name(flag) != name(default)));
        command.args(defaults).args(flags);
        command
    }

    /// Starts the server with additional flags and a new log. Does not wait for it.
    pub fn start(&mut self, flags: &[&str]) {
        self.spawn(&mut self.command(flags));
    }

    /// Kills the server if it runs, and starts `command` instead.
    pub fn spawn(&mut self, command: &mut Command) {
        self.process = None;
        self.process = Some(Process::spawn(command));
    }

    /// Returns the process of the latest start, which may have ended.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member was started")
    }

    /// Returns the log of the latest start.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Waits until the member reports that it is healthy.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        wait_until("a healthy member", || {
            assert!(self.process().is_running(), "{} has exited", self.name);
            let health = request(self.client.number, "GET", "/health", &[], b"");
            health.is_ok_and(|response| response.status == 200)
        });
    }

    /// Sends SIGTERM, and waits for the end.
    pub fn stop(&mut self) -> Output {
        self.process().signal(Signal::TERM);
        self.process().wait()
    }

    /// Sends SIGKILL, and waits for the end.
    pub fn kill(&mut self) {
        self.process().signal(Signal::KILL);
        self.process().wait();
    }

    /// Sends an HTTP request to the client port.
    #[track_caller]
    pub fn http(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let response = request(self.client.number, method, path, headers, body.as_bytes());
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
        request(port, "POST", &path, token.as_slice(), body.as_bytes())
    }

    /// Makes a unary call of the JSON gateway, such as `kv/put`.
    ///
    /// # Errors
    /// The text of the error response, or of the connection's error.
    pub fn try_call(&self, path: &str, message: Value) -> Result<Value, String> {
        let response = self.stream(path, &message.to_string());
        let response = response.map_err(|error| error.to_string())?;
        let (status, text) = (response.status, response.text());
        match serde_json::from_str(&text) {
            Ok(message) if status == 200 => Ok(message),
            _ => Err(text),
        }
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

    /// Whether this member responds, and is the leader.
    pub fn is_leader(&self) -> bool {
        let status = self.try_call("maintenance/status", json!({}));
        status.is_ok_and(|status| status["leader"] == status["header"]["member_id"])
    }

    /// Returns a value from `/metrics`. `name` includes the labels.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let text = self.http("GET", "/metrics", &[], "").text();
        let mut values = text.lines().filter_map(|line| line.strip_prefix(name));
        values.find_map(|rest| rest.strip_prefix(' ')?.parse().ok())
    }

    /// Runs `quoratectl` with this member as its endpoint.
    #[track_caller]
    pub fn ctl(&self, args: &[&str]) -> Output {
        run(program("quoratectl")
            .args(["--endpoints", &self.url()])
            .args(args))
    }
}
