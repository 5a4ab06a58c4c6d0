//! The ways to confirm the plan of a restore or a rescue: a question, `--yes`, and a command.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use nix::pty::openpty;
use quorate_testkit::{Member, cluster, program, program_path, run, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::join::wait_for_backup;

/// Follows the exit code of a script. Other tests' processes inherit the terminal, so its output
/// has no end.
const END: &str = " is the exit code.";

/// A shell whose input and outputs are a terminal.
struct Terminal {
    device: File,
    shell: Child,
    screen: String,
}

impl Terminal {
    fn run(member: &Member, script: &str) -> Self {
        let terminal = openpty(None, None).expect("a terminal");
        let mut command = shell(member, &format!("{script}; printf \"$?{END}\""));
        command.stdin(terminal.slave.try_clone().expect("a descriptor"));
        command.stdout(terminal.slave.try_clone().expect("a descriptor"));
        let shell = command.stderr(terminal.slave).spawn().expect("a shell");
        Self { device: terminal.master.into(), shell, screen: String::new() }
    }

    /// Returns whether there is a question, rather than the end of the output.
    fn read_question(&mut self) -> bool {
        let mut buffer = [0; 4_096];
        while !self.screen.ends_with(END) {
            let count = self.device.read(&mut buffer).expect("the shell runs");
            self.screen += &String::from_utf8_lossy(&buffer[..count]);
            if self.screen.ends_with("[y/N] ") {
                return true;
            }
        }
        false
    }

    /// Returns whether the script succeeds, without a further question.
    fn finish(&mut self) -> bool {
        assert!(!self.read_question(), "{}", self.screen);
        self.shell.wait().expect("a child");
        self.screen.ends_with(&format!("\n0{END}"))
    }

    /// Types a line, and returns whether the script then succeeds.
    fn enter_line(&mut self, line: &str) -> bool {
        writeln!(self.device, "{line}").expect("the terminal is open");
        self.finish()
    }
}

/// Runs a script in which `$DIR` is the member's data directory.
fn shell(member: &Member, script: &str) -> Command {
    let programs = program_path("quorate").with_file_name("");
    let mut command = Command::new("sh");
    command.args(["-c", &format!("PATH={}:$PATH; {script}", programs.display())]);
    command.current_dir(member.path("")).env("DIR", member.data_dir());
    command
}

/// Returns the exit code, and the only JSON document on standard output.
fn run_json(member: &Member, command: &str, flags: &[&str]) -> (i32, Value) {
    let mut quorate = program("quorate");
    quorate.args([command, "-w", "json", "--data-dir"]).arg(member.data_dir()).args(flags);
    let output = quorate.stdout(Stdio::piped()).output().expect("a program");
    println!("{command} {flags:?}: {}", String::from_utf8_lossy(&output.stdout));
    (
        output.status.code().expect("no signal"),
        serde_json::from_slice(&output.stdout).expect("JSON"),
    )
}

/// A single server whose backup has `/app/key` as "good" at the returned revision, and then "bad".
fn after_mistake(location: &TempDir) -> (Member, i64) {
    let [member] = cluster(&[&format!("--backup-to={}", location.path().display())]);
    let revision = member.put("/app/key", "good");
    wait_for_backup(location.path(), member.put("/app/key", "bad"));
    (member, revision)
}

#[test]
fn a_terminal_is_asked_and_the_answer_applies_to_the_time_of_the_plan() {
    let location = tempfile::tempdir().unwrap();
    let (member, revision) = after_mistake(&location);
    let mut terminal =
        Terminal::run(&member, &format!("quorate restore --data-dir=$DIR --at={revision}"));
    assert!(terminal.read_question(), "{}", terminal.screen);
    assert!(terminal.screen.contains("keys under \"/app/\": 1 changed back"));
    assert!(!terminal.enter_line("n"));
    assert_eq!(member.get("/app/key").as_deref(), Some("bad"));

    let mut terminal = Terminal::run(&member, "quorate restore --data-dir=$DIR --at=1ms");
    assert!(terminal.read_question(), "{}", terminal.screen);
    wait_for_backup(location.path(), member.put("/app/late", "after the plan"));
    assert!(terminal.enter_line("y"), "{}", terminal.screen);
    assert!(terminal.screen.contains("key \"/app/late\": deleted"), "{}", terminal.screen);
    assert_eq!(member.get("/app/late"), None);
}

#[test]
fn a_plan_that_is_piped_on_a_terminal_ends_with_its_command() {
    let location = tempfile::tempdir().unwrap();
    let (member, revision) = after_mistake(&location);
    let script =
        format!("quorate restore --data-dir=$DIR --at={revision} | tee plan; tail -n 1 plan | sh");
    let mut terminal = Terminal::run(&member, &script);
    assert!(terminal.finish(), "{}", terminal.screen);
    assert_eq!(member.get("/app/key").as_deref(), Some("good"));
}

#[test]
fn the_last_line_of_a_refusal_or_an_error_fails_in_a_shell() {
    let [member] = cluster(&[]);
    for command in ["rescue", "restore", "restore --from=missing", "rescue --from=missing"] {
        for redirection in ["", "2>&1"] {
            let script = format!("quorate {command} --data-dir=$DIR > plan {redirection}");
            run(&mut shell(&member, &script)).failure();
            let last_line = run(&mut shell(&member, "tail -n 1 plan")).success();
            assert_eq!(last_line.trim(), "The command did not succeed.", "{script}");
        }
    }
}

#[test]
fn json_has_one_document_for_a_list_an_error_a_plan_and_a_result() {
    let location = tempfile::tempdir().unwrap();
    let (member, revision) = after_mistake(&location);
    let (code, list) = run_json(&member, "restore", &["--list"]);
    assert_eq!(code, 0);
    assert_eq!(list["timelines"][0]["state"], "latest");
    assert_eq!(list["timelines"][0]["ranges"][0]["to"]["revision"], revision + 1);

    let (code, error) = run_json(&member, "restore", &["--at=999"]);
    assert_eq!((code, error["status"].as_str()), (1, Some("failed")));

    let (code, plan) = run_json(&member, "restore", &[&format!("--at={revision}")]);
    assert_eq!((code, plan["status"].as_str()), (0, Some("planned")));
    let total = &plan["plan"]["changes"][0]["totals"][0];
    assert_eq!([&total["prefix"], &total["changed"]], [&json!("/app/"), &json!(1)]);
    assert_eq!(member.get("/app/key").as_deref(), Some("bad"));

    let flags = plan["apply_flags"].as_array().unwrap().iter();
    let flags: Vec<_> = flags.map(|flag| flag.as_str().unwrap()).collect();
    let (code, result) = run_json(&member, "restore", &flags);
    assert_eq!((code, result["status"].as_str()), (0, Some("done")));
    assert_eq!(result["cluster"]["revision"], member.revision());
    assert_eq!(run_json(&member, "restore", &flags).1["reason"], "unconfirmed");
}

/// An unattended rescue must not take a partition for a loss, nor choose for the operator
/// (CONSENT-1).
#[test]
fn yes_neither_declares_a_member_lost_nor_chooses_a_timeline() {
    let [member, mut lost] = cluster(&["--election-timeout=500"]);
    let snapshot = member.path("snapshot.db").display().to_string();
    member.put("key", "value");
    member.ctl(&["snapshot", "save", &snapshot]).success();
    lost.kill();
    wait_until("the loss of the leader", || {
        run_json(&member, "rescue", &["--yes"]).1["reason"] == "missing_members"
    });
    let lost_flag = format!("--lost={}", lost.name);
    let (_, refusal) = run_json(&member, "rescue", &["--yes", &lost_flag, "--from", &snapshot]);
    assert_eq!(refusal["reason"], "several_timelines");

    assert_eq!(run_json(&member, "rescue", &["--yes", &lost_flag]).1["status"], "done");
    let revision = member.put("key", "later");
    let (code, repeated) = run_json(&member, "rescue", &["--yes", &lost_flag]);
    assert_eq!((code, repeated["reason"].as_str()), (1, Some("cluster_works")));
    assert_eq!(member.revision(), revision);
}
