//! Follows the guide's page about a stolen machine, on a cluster from `quorate init`.
//!
//! Each machine is a directory, named after its loopback address, with its installed files in
//! `etc`. The stolen one keeps running while the operator follows the page.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use quorate_testkit::golden::Shell;
use quorate_testkit::golden::pages::{PageRunner, console_blocks};
use quorate_testkit::{Output, Port, Process, ProcessGroup, Signal, run, scratch, wait_until};
use tempfile::TempDir;

use crate::init::loopback::{search_path, shell, use_ports};

const NAME: &str = "docs/guide/stolen-machine.md";
const PAGE: &str = include_str!("../../../../docs/guide/stolen-machine.md");
const STOLEN: u8 = 3;

/// What the page's commands have on real machines, and what they have here.
const REPLACEMENTS: [(&str, &str); 9] = [
    ("10.0.0.", "127.0.0."),
    (" -o quorate", ""),
    ("-m 400", "-m 600"),
    (" /etc/systemd/system/quorate.service.d/init.conf", ""),
    ("/etc/default/quorate", "etc/settings"),
    ("/etc/quorate", "etc"),
    ("/var/lib/quorate", "etc.data"),
    ("journalctl -u quorate --since=-5min", "cat journal"),
    ("new/install.sh", "cp -r new etc"),
];

/// Runs before each command. Variables last from one command to the next, as in a terminal.
const PROFILE: &str = r#"
unset BASH_ENV
[ ! -e variables ] || . ./variables
trap 'export -p > variables' EXIT
scp() { cp -r "$2" "../${3/://}"; }
apt() { :; }
systemctl() { :; }
"#;

struct Site {
    /// By the last number of their address. They stop before the directory is deleted.
    servers: BTreeMap<u8, Process>,
    dir: TempDir,
    client: Port,
    peer: Port,
}

impl Site {
    fn new() -> Self {
        let mut site = Self {
            servers: BTreeMap::new(),
            dir: scratch(),
            client: Port::reserve(),
            peer: Port::reserve(),
        };
        fs::write(site.dir.path().join("profile"), PROFILE).expect("a file");
        (1..=4).for_each(|number| fs::create_dir(site.machine(number)).expect("a directory"));
        let hosts = "127.0.0.1,127.0.0.2,127.0.0.3";
        let backup = site.dir.path().join("prod").display().to_string();
        site.run(1, &format!("quorate init --hosts {hosts} --backup-to {backup}")).success();
        site.use_own_ports();
        for number in 1..=3 {
            let copy = format!("cp -r ../127.0.0.1/cluster/127.0.0.{number} etc");
            site.run(number, &copy).success();
            site.start(number, "");
        }
        site
    }

    fn machine(&self, number: u8) -> PathBuf {
        self.dir.path().join(format!("127.0.0.{number}"))
    }

    fn use_own_ports(&self) {
        use_ports(&self.machine(1).join("cluster"), &self.client, &self.peer);
    }

    fn run(&self, number: u8, script: &str) -> Output {
        run(&mut shell(&self.machine(number), script))
    }

    fn as_operator(&self, script: &str) -> Output {
        self.run(1, &format!(". cluster/operator/env; {script}"))
    }

    fn endpoint_flag(&self, number: u8) -> String {
        format!("--endpoints=https://127.0.0.{number}:{}", self.client.number)
    }

    fn start(&mut self, number: u8, flags: &str) {
        let script = format!("exec sh etc/run.sh --bcrypt-cost=4 {flags}");
        self.servers.insert(number, Process::spawn(&mut shell(&self.machine(number), &script)));
    }

    /// Waits for the server, as systemd does.
    fn restart(&mut self, number: u8, flags: &str) {
        if let Some(mut server) = self.servers.remove(&number) {
            server.signal(Signal::TERM);
            server.wait().success();
        }
        self.start(number, flags);
        self.servers[&number].wait_for_log("ready to serve client requests");
    }

    fn follow_page(&mut self) {
        let mut text = console_blocks(NAME, PAGE).expect("commands").join("\n");
        for (real, local) in REPLACEMENTS {
            text = text.replace(real, local);
        }
        text = text.replace("/mnt/backup", &self.dir.path().display().to_string());
        let mut runner = PageRunner::new(NAME);
        let mut lines = text.lines().peekable();
        while let Some(line) = lines.next() {
            let (prompt, command) = line.split_once("$ ").expect("a command");
            let output = lines.next_if_eq(&"…").unwrap_or_default();
            let numbers = match prompt.strip_prefix('m') {
                Some(number) => vec![number.parse().expect("a machine's number")],
                None => vec![1, 2],
            };
            for number in numbers {
                self.follow_command(&mut runner, number, command, output);
            }
        }
    }

    fn follow_command(&mut self, runner: &mut PageRunner, number: u8, command: &str, output: &str) {
        let profile = self.dir.path().join("profile").display().to_string();
        let path = search_path().into_string().expect("UTF-8");
        let env = [("BASH_ENV", &*profile), ("PATH", &*path)];
        let dir = self.machine(number);
        if command.contains("cat journal") {
            let server = &self.servers[&number];
            server.wait_for_log("the join secrets changed");
            fs::write(dir.join("journal"), server.log()).expect("a file");
        }
        let shell = Shell { group: &ProcessGroup::default(), dir: &dir, env: &env, enter: &[] };
        runner.run(&format!("$ {command}\n{output}"), &shell).expect("a valid script");
        assert_eq!(runner.differences, 0, "m{number}$ {command}");
        if command.starts_with("quorate init") {
            self.use_own_ports();
        }
        if ["systemctl enable --now quorate", "systemctl restart quorate"].contains(&command) {
            self.restart(number, "");
        }
    }
}

#[test]
fn a_stolen_machine_has_no_access_after_the_steps_of_the_guide() {
    let mut site = Site::new();
    wait_until("a write", || site.as_operator("quoratectl put old before").code == Some(0));
    let log_in = format!(
        "ETCDCTL_USER=root:$(cat etc/root-password) quoratectl {} --insecure-skip-tls-verify get old",
        site.endpoint_flag(1)
    );
    wait_until("the thief's login", || site.run(STOLEN, &log_in).code == Some(0));
    let read_backup = |key: &str, location: &str| {
        format!("quoratectl get {key} --from-backup ../{location} --backup-key-file etc/backup.key")
    };
    let old_backup = read_backup("old", "prod");
    wait_until("the old backup", || site.run(STOLEN, &old_backup).text.contains("before"));
    let connect_to_thief = format!("quoratectl {} get old", site.endpoint_flag(STOLEN));
    wait_until("the stolen member", || site.as_operator(&connect_to_thief).code == Some(0));

    site.follow_page();

    assert!(site.as_operator("quoratectl get old").success().contains("before"));
    site.as_operator("quoratectl put new written-later").success();
    let error = site.run(STOLEN, &log_in).failure();
    assert!(error.contains("invalid user ID or password"), "{error}");

    let new_backup = read_backup("new", "prod-2");
    wait_until("the new backup", || site.run(1, &new_backup).text.contains("written-later"));
    let error = site.run(STOLEN, &new_backup).failure();
    assert!(error.contains("a different key"), "{error}");
    assert!(!site.run(STOLEN, &read_backup("new", "prod")).success().contains("written-later"));

    let error = site.as_operator(&connect_to_thief).failure();
    assert!(error.contains("invalid peer certificate"), "{error}");

    site.servers.remove(&STOLEN).unwrap().kill();
    site.run(STOLEN, "mv etc.data old.data").success();
    site.start(STOLEN, "--replica");
    site.servers[&STOLEN].wait_for_log("the join secrets differ");
    let members = site.as_operator("quoratectl member list").success();
    assert!(members.lines().count() == 3 && !members.contains("127.0.0.3"), "{members}");

    // A member's certificate also works as a client's, if the cluster asks for one.
    site.restart(2, "--trusted-ca-file=etc/ca.crt");
    let with_certificate = |number: u8| {
        let files = format!("../127.0.0.{number}/etc/member");
        let endpoint = site.endpoint_flag(2);
        site.as_operator(&format!(
            "quoratectl {endpoint} --cert={files}.crt --key={files}.key get old"
        ))
    };
    wait_until("a new certificate", || with_certificate(1).code == Some(0));
    with_certificate(STOLEN).failure();
    site.servers[&2].wait_for_log("invalid peer certificate");
}
