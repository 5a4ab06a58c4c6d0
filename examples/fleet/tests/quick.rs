//! `quorate-fleet`: what a unit gets from its agent, and what is reported about it.

use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use quorate_testkit::{
    Member, Output, Process, Signal, cluster, run, scratch, wait_for, wait_until,
};
use serde_json::{Value, json};

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-fleet");
const PASSWORD: &str = "agentpassword";

/// A member with authentication, an engine and an agent.
struct Fleet {
    processes: Vec<Process>,
    member: Member,
}

impl Fleet {
    fn start(agent_flags: &[&str]) -> Self {
        let [member] = cluster(&["--bcrypt-cost=4"]);
        let login = format!("root:{PASSWORD}");
        member.ctl(&["user", "add", &login]).success();
        member.ctl(&["auth", "enable"]).success();
        let processes = Vec::new();
        let mut fleet = Self { processes, member };
        let engine = Process::spawn(&mut fleet.command(&["engine", "--debug"]));
        let mut agent = fleet.command(&["agent", "--debug", "--machine=a", "--ttl=1m", "--dir"]);
        agent.arg(fleet.member.path("fleet")).args(agent_flags);
        fleet.processes = vec![engine, Process::spawn(agent.env("AGENT_ONLY", "1"))];
        fleet
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(args);
        command.env("ETCDCTL_ENDPOINTS", self.member.url());
        command.env("ETCDCTL_USER", format!("root:{PASSWORD}"));
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        run(&mut self.command(args))
    }

    fn submit(&self, name: &str, unit: &Value) {
        let file = self.member.path(&format!("{name}.json"));
        std::fs::write(&file, unit.to_string()).expect("a file");
        run(self.command(&["submit"]).arg(file)).success();
    }

    /// Runs a shell script as a unit with further fields, and returns its output.
    fn output_of(&self, name: &str, script: &str, mut unit: Value) -> String {
        unit["command"] = json!(["sh", "-c", format!("{script}; echo END; exec sleep 1000")]);
        self.submit(name, &unit);
        let started = self.run(&["start", name]).success();
        assert!(started.contains("is running on a"), "{started}");
        wait_for("the output", || {
            let output = self.run(&["journal", name]).success();
            output.strip_suffix("END\n").map(str::to_owned)
        })
    }
}

/// LAUNCH-1
#[test]
fn a_unit_has_its_own_environment_and_a_login_only_on_request() {
    let fleet = Fleet::start(&[]);
    // Also prints the environment of its parent, the keeper.
    let script = if cfg!(target_os = "linux") {
        "env; cat /proc/$PPID/environ"
    } else {
        "env; ps -Eww -p $PPID"
    };
    let output = fleet.output_of("plain", script, json!({"environment": {"PORT": "80"}}));
    assert!(output.contains("PORT=80\n"), "{output}");
    for inherited in [PASSWORD, "ETCDCTL_", "AGENT_ONLY"] {
        assert!(!output.contains(inherited), "{output}");
    }
    let output = fleet.output_of("client", "env", json!({"login": true}));
    assert!(output.contains(&format!("ETCDCTL_PASSWORD={PASSWORD}\n")));
    assert!(output.contains("ETCDCTL_USER=root\n") && !output.contains("AGENT_ONLY"));

    let mut texts: Vec<_> = fleet.processes.iter().map(Process::log).collect();
    for args in [&["status", "client"][..], &["list-units"], &["--help"]] {
        texts.push(fleet.run(args).success());
    }
    let login = format!("--user=root:{PASSWORD}");
    let keys = fleet.member.ctl(&[&login, "--debug", "get", "--prefix", "/"]);
    texts.extend([keys.success(), fleet.member.log()]);
    for text in texts {
        assert!(!text.contains(PASSWORD), "{text}");
    }
}

/// LAUNCH-2
#[test]
fn a_unit_has_its_own_user_and_directory() {
    let fleet = Fleet::start(&["--allow-user=nobody"]);
    let ids = ["one", "two"].map(|name| {
        let output = fleet.output_of(name, "touch file; id -u; id -G; pwd -P", json!({}));
        let home = fleet.member.path("fleet/units").join(name);
        let id = home.join("file").metadata().unwrap().uid();
        assert!(output.starts_with(&format!("{id}\n")), "{output}");
        assert!(output.ends_with(&format!("/units/{name}\n")), "{output}");
        assert_eq!(home.metadata().unwrap().mode() & 0o777, 0o700);
        (id, output)
    });
    let output = fleet.output_of("three", "pwd", json!({"directory": "/usr"}));
    assert_eq!(output, "/usr\n");
    let output = fleet.output_of("four", "echo text >> /dev/stderr", json!({}));
    assert_eq!(output, "text\n");
    fleet.submit("admin", &json!({"command": ["id"], "user": "root"}));
    let refused = fleet.run(&["start", "admin"]).failure();
    assert!(refused.contains("--allow-user"), "{refused}");

    // Only root can change the user.
    if fleet.member.path("fleet").metadata().unwrap().uid() == 0 {
        assert_ne!(ids[0].0, ids[1].0);
        for (id, output) in &ids {
            assert!(*id != 0 && output.starts_with(&format!("{id}\n{id}\n")));
        }
        let output = fleet.output_of("named", "id -un", json!({"user": "nobody"}));
        assert_eq!(output, "nobody\n");
    }
}

#[test]
fn a_command_that_cannot_start_or_keeps_exiting_is_not_reported_as_running() {
    let fleet = Fleet::start(&[]);
    for (unit, expected) in [
        (json!({"command": ["/no/such"]}), "cannot run /no/such: No"),
        (json!({"command": ["/dev/null"], "restart": "never"}), "Permission denied"),
        (json!({"command": ["true"], "directory": "/no"}), "cannot run true in /no"),
    ] {
        fleet.submit("unit", &unit);
        let started = fleet.run(&["start", "unit"]).failure();
        assert!(started.contains(expected), "{started}");
        for command in ["status", "journal"] {
            let text = fleet.run(&[command, "unit"]).success();
            assert!(text.contains(expected), "{text}");
        }
        let list = fleet.run(&["list-units"]).success();
        let row: Vec<_> = list.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(row[..3], ["unit", "1", "0"]);
        fleet.run(&["stop", "unit"]).success();
    }
    fleet.submit("unit", &json!({"command": ["false"], "started": true}));
    wait_until("the exit code of a restarted command", || {
        let status = fleet.run(&["status", "unit"]).success();
        status.contains("with code 1; will be restarted") && !status.contains("restarts: 0")
    });
}

#[test]
fn a_changed_unit_is_not_reported_as_running_while_its_earlier_version_runs() {
    let fleet = Fleet::start(&[]);
    fleet.output_of("unit", "true", json!({}));
    // The engine cannot replace the assignment while it is stopped.
    fleet.processes[0].signal(Signal::STOP);
    fleet.submit("unit", &json!({"command": ["/no/such"]}));
    let mut start = Process::spawn(&mut fleet.command(&["start", "unit"]));
    let status = fleet.run(&["status", "unit"]).success();
    assert!(status.contains("(an earlier version)"), "{status}");
    fleet.processes[0].signal(Signal::CONT);
    start.wait().failure();
}

#[test]
fn a_keeper_does_not_start_a_command_after_its_deadline() {
    let dir = scratch();
    let launch = json!({"command": ["/bin/sleep", "1000"], "environment": {}, "home": dir.path()});
    let mut keeper = Process::spawn(Command::new(PROGRAM).arg("keep"));
    keeper.write(&format!("{launch}\n1\n"));
    let output = keeper.wait();
    assert_eq!(output.code, Some(127), "{output:?}");
    assert_eq!(output.text, "the machine's lease may have expired\n");
}

#[test]
fn the_journal_keeps_the_tail_of_long_output() {
    let fleet = Fleet::start(&[]);
    let output = fleet.output_of("long", "yes | head -c 7000000", json!({}));
    assert_eq!(output.len() + "END\n".len(), 64 << 10);
    let command = ["sh", "-c", "yes | head -c 17000000; exec sleep 1000"];
    fleet.submit("longer", &json!({"command": command, "started": true}));
    wait_until("a rotated file", || {
        let file = |name| fleet.member.path("fleet").join(name).metadata();
        file("longer.1.old").is_ok() && file("longer.1.log").unwrap().len() < 16 << 20
    });
}

#[test]
fn the_largest_unit_is_assigned_in_several_transactions() {
    let [member] = cluster(&[]);
    let unit = json!({"command": ["a".repeat(9_950)], "count": 300, "started": true});
    member.put("/fleet/units/large", &unit.to_string());
    member.put("/fleet/machines/a/1", "{}");
    let mut engine = Command::new(PROGRAM);
    let _engine = Process::spawn(engine.args(["engine", "--endpoints", &member.url()]));
    wait_until("the last assignment", || member.get("/fleet/work/large/300").is_some());
}

#[test]
fn a_password_in_an_endpoint_is_not_printed() {
    for endpoint in ["http://ann:secret@127.0.0.1:1", "ann:secret/@localhost:1"] {
        let text =
            run(Command::new(PROGRAM).args(["list-units", "--endpoints", endpoint])).failure();
        assert!(text.contains("--user") && !text.contains("secret"), "{text}");
    }
}
