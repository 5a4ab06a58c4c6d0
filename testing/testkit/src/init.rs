//! A cluster from `quorate init` on loopback addresses, and an operator who follows advice.
//!
//! It has TLS, a root user and an encrypted backup. Commands run in a shell without the servers'
//! settings. Only Linux has more than one loopback address by default.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_programs::search_path;
use quorate_programs::workspace::walk;
use tempfile::TempDir;

use crate::stored::{NAMES, Sample, WORK_DIR};
use crate::{Output, Port, Process, program_path, run, scratch, wait_for, wait_until};

/// The machines `127.0.0.1`, `127.0.0.2` and so on. Methods take their positions, from 0.
pub struct InitCluster {
    /// Declared first, so that they are killed before their directory is deleted.
    servers: Vec<Option<Process>>,
    client: Port,
    peer: Port,
    /// The environment of all programs.
    variables: Vec<(&'static str, String)>,
    scratch: TempDir,
}

/// Returns the first command in `text` that begins with `start`. It is in backticks, or ends with
/// its line.
#[track_caller]
pub fn suggestion(text: &str, start: &str) -> String {
    let Some(position) = text.find(start) else { panic!("no `{start}` in:\n{text}") };
    text[position..].split(['`', '\n']).next().unwrap_or_default().to_owned()
}

/// Returns the last flag in `text` that begins with `start`, with its value.
#[track_caller]
pub fn suggested_flag(text: &str, start: &str) -> String {
    let flag = text.split_whitespace().rfind(|word| word.starts_with(start));
    let Some(flag) = flag else { panic!("no {start} in:\n{text}") };
    flag.trim_end_matches(['.', ',', ':']).to_owned()
}

impl InitCluster {
    /// Creates the folders of `size` machines, starts them, and waits until all are voters.
    #[track_caller]
    pub fn form(size: usize) -> Self {
        let mut cluster = Self::new(size, Vec::new());
        let hosts = (0..size).map(Self::host).collect::<Vec<_>>().join(",");
        cluster
            .shell(&format!("quorate init --hosts={hosts} --backup-to=\"$PWD/backup\""))
            .success();
        cluster.start_on_reserved_ports();
        cluster
    }

    /// As [`Self::form`], but takes the folders out of a sample. All programs get `variables`.
    #[track_caller]
    pub fn of_sample(sample: &Sample, variables: Vec<(&'static str, String)>) -> Self {
        let mut cluster = Self::new(NAMES.len(), variables);
        fs::rename(sample.path("cluster"), cluster.path("cluster")).expect("the files of init");
        // `init` has created the backup location, but a sample does not contain it.
        fs::create_dir(cluster.path("backup")).expect("a new directory");
        let work_dir = cluster.scratch.path().display();
        cluster.replace_in_files(&format!("={WORK_DIR}/"), &format!("={work_dir}/"));
        cluster.start_on_reserved_ports();
        cluster
    }

    fn new(size: usize, variables: Vec<(&'static str, String)>) -> Self {
        Self {
            servers: (0..size).map(|_| None).collect(),
            client: Port::reserve(),
            peer: Port::reserve(),
            variables,
            scratch: scratch(),
        }
    }

    #[track_caller]
    fn start_on_reserved_ports(&mut self) {
        // Through a placeholder, because the first new port may begin with 2380.
        self.replace_in_files(":2380", ":PEER");
        self.replace_in_files(":2379", &format!(":{}", self.client.number));
        self.replace_in_files(":PEER", &format!(":{}", self.peer.number));
        self.start_all();
        self.wait_complete();
    }

    fn replace_in_files(&self, old: &str, new: &str) {
        for path in walk(&self.path("cluster")).expect("the folders") {
            let text = fs::read_to_string(&path).expect("a text file");
            fs::write(path, text.replace(old, new)).expect("a writable file");
        }
    }

    /// The address of a machine, which is also its name.
    pub fn host(machine: usize) -> String {
        format!("127.0.0.{}", machine + 1)
    }

    /// A path in the working directory of all commands. The backup location is `backup`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// The data directory of a machine.
    pub fn data_dir(&self, machine: usize) -> PathBuf {
        self.path(&format!("cluster/{}.data", Self::host(machine)))
    }

    /// Kills a server if it runs, and starts it with additional flags. Does not wait for it.
    pub fn start(&mut self, machine: usize, flags: &str) {
        self.kill(machine);
        let host = Self::host(machine);
        let script = format!("exec sh cluster/{host}/run.sh --bcrypt-cost=4 {flags}");
        self.servers[machine] = Some(Process::spawn(&mut self.command(&script)));
    }

    /// Starts all servers with their usual settings.
    pub fn start_all(&mut self) {
        (0..self.servers.len()).for_each(|machine| self.start(machine, ""));
    }

    /// Sends SIGKILL to a server if it runs, and waits for the end.
    pub fn kill(&mut self, machine: usize) {
        self.servers[machine].iter_mut().for_each(Process::kill);
    }

    /// Kills all servers.
    pub fn kill_all(&mut self) {
        (0..self.servers.len()).for_each(|machine| self.kill(machine));
    }

    /// Kills all servers, and deletes their data directories.
    pub fn wipe_all(&mut self) {
        self.kill_all();
        for machine in 0..self.servers.len() {
            fs::remove_dir_all(self.data_dir(machine)).expect("a data directory");
        }
    }

    /// The process of a server's latest start.
    pub fn server(&mut self, machine: usize) -> &mut Process {
        self.servers[machine].as_mut().expect("the server was started")
    }

    /// Waits until a server has logged a line with `text`, and returns that line.
    #[track_caller]
    pub fn wait_for_log(&mut self, machine: usize, text: &str) -> String {
        wait_for(text, || {
            let log = self.server(machine).log();
            log.lines().find(|line| line.contains(text)).map(str::to_owned)
        })
    }

    fn command(&self, script: &str) -> Command {
        let programs = ["quorate", "quoratectl"].map(|name| program_path(name).with_file_name(""));
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.scratch.path());
        shell.env("PATH", search_path(&programs.each_ref().map(Path::new)));
        shell.envs(self.variables.iter().cloned());
        shell
    }

    /// Runs a script without any settings, and prints it with its output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> Output {
        let output = run(&mut self.command(script));
        println!("$ {script}\n{}", output.text);
        output
    }

    /// Runs a command on a machine. `--data-dir=DIR` stands for its data directory.
    #[track_caller]
    pub fn run_on(&self, machine: usize, command: &str) -> Output {
        let data_dir = format!("--data-dir={}", self.data_dir(machine).display());
        self.shell(&command.replace("--data-dir=DIR", &data_dir))
    }

    /// Repeats a command until it prints a plan, and runs the plan's last line. Returns the plan.
    #[track_caller]
    pub fn follow_plan(&self, machine: usize, command: &str) -> String {
        wait_for("a plan that can be carried out", || {
            let plan = self.run_on(machine, command);
            if plan.code != Some(0) {
                return None;
            }
            let result = self.shell(&suggestion(&plan.text, "  quorate re"));
            // The plan was made during an election, so it does not name all servers with a leader.
            if result.text.contains("would stop a working cluster") {
                return None;
            }
            result.success();
            Some(plan.text)
        })
    }

    /// Runs `quoratectl` as root, with all machines as its endpoints.
    #[track_caller]
    pub fn ctl(&self, arguments: &str) -> Output {
        run(&mut self.command(&format!(". cluster/operator/env; exec quoratectl {arguments}")))
    }

    /// The same with one machine as its endpoint.
    #[track_caller]
    pub fn ctl_on(&self, machine: usize, arguments: &str) -> Output {
        let endpoint = format!("https://{}:{}", Self::host(machine), self.client.number);
        self.ctl(&format!("--endpoints={endpoint} {arguments}"))
    }

    /// Repeats a command of `quoratectl` until it succeeds, and returns its output.
    #[track_caller]
    pub fn retry(&self, arguments: &str) -> String {
        wait_for(arguments, || {
            let output = self.ctl(arguments);
            (output.code == Some(0)).then_some(output.text)
        })
    }

    /// Writes a key, and returns the revision.
    #[track_caller]
    pub fn put(&self, key: &str, value: &str) -> i64 {
        revision_in(&self.retry(&format!("put {key} {value} -w json")))
    }

    /// Reads a key. The text is empty if it does not exist.
    #[track_caller]
    pub fn get(&self, key: &str) -> String {
        self.retry(&format!("get {key} --print-value-only")).trim().to_owned()
    }

    /// The cluster's revision.
    #[track_caller]
    pub fn revision(&self) -> i64 {
        revision_in(&self.retry("get none -w json"))
    }

    /// Waits until all machines are voters of one cluster.
    #[track_caller]
    pub fn wait_complete(&self) {
        let voters = format!("voters: {0} of {0}", self.servers.len());
        for machine in 0..self.servers.len() {
            wait_until(&voters, || {
                let output = self.ctl_on(machine, "status");
                output.code == Some(0) && output.text.contains(&voters)
            });
        }
    }

    /// Waits until the backup has all writes.
    #[track_caller]
    pub fn wait_for_backup(&self) {
        let complete = format!("complete up to revision {},", self.revision());
        wait_until(&complete, || self.ctl("backup status").text.contains(&complete));
    }

    /// The folders of the timelines in the backup location, sorted.
    pub fn timelines(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path("backup")).into_iter().flatten().flatten();
        let mut folders: Vec<_> = entries.map(|entry| entry.path()).collect();
        folders.sort();
        folders
    }

    /// The number of members whose files a machine has moved aside.
    pub fn moved_directories(&self, machine: usize) -> usize {
        let entries = fs::read_dir(self.data_dir(machine)).expect("a data directory").flatten();
        entries.filter(|entry| entry.path().join("identity").exists()).count()
    }
}

#[track_caller]
fn revision_in(response: &str) -> i64 {
    // Warnings about endpoints that are down may precede it.
    let json = response.lines().find(|line| line.starts_with('{')).expect("a response");
    let response: serde_json::Value = serde_json::from_str(json).expect("JSON");
    response["header"]["revision"].as_i64().expect("a revision")
}
