//! Each flag that takes a time, in each situation that a time can be in (TIME-1).
//!
//! In all of them, an object is `good` before the time. Afterwards it is `bad`, and then deleted.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_programs::workspace::walk;
use quorate_testkit::{Member, Output, Process, cluster, program, run};
use serde_json::json;

use crate::backup::{timeline_folder, wait_for_backup, wait_for_output};

const KEY: &str = "/registry/configmaps/shop/mode";
const MOMENT: &str = "<DURATION|TIME|REVISION>";

/// What a flag does with its time.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    State,
    Since,
    Until,
}

/// One use of a flag.
struct Use {
    /// The time follows. The first word is the command, and the last one the flag.
    line: &'static str,
    role: Role,
    /// The right output has the first text, and lacks the second. `GOOD` and `BAD` are revisions.
    output: [&'static str; 2],
}

const fn with(line: &'static str, role: Role, output: [&'static str; 2]) -> Use {
    Use { line, role, output }
}

const USES: [Use; 11] = [
    with("restore --at", Role::State, ["is revision MARK in", "closest"]),
    with("get KEY --rev", Role::State, ["good", "bad"]),
    with("watch KEY --rev", Role::State, ["bad", "good"]),
    with("undo KEY --dry-run --to", Role::State, ["back to revision GOOD", "nothing"]),
    with("recover KEY --at", Role::State, ["good", "bad"]),
    with("recover KEY --since", Role::Since, ["bad", "good"]),
    with("history KEY --before", Role::Until, ["revision GOOD,", "revision BAD,"]),
    with("changes --all --since", Role::Since, ["  BAD  ", "  GOOD  "]),
    with("changes --all --until", Role::Until, ["  GOOD  ", "  BAD  "]),
    with("changes -n shop --deleted --since", Role::Since, ["configmap/mode", "configmap/old"]),
    with("changes -n shop --deleted --until", Role::Until, ["configmap/old", "configmap/mode"]),
];

/// The time, and the revisions around it.
struct Mistake {
    time: String,
    good: i64,
    /// The last one up to the time.
    mark: i64,
    bad: i64,
}

/// Where a command reads.
#[derive(Clone, Copy)]
enum Reader<'a> {
    Member(&'a Member),
    Backup(&'a Path),
}

fn object(mode: &str) -> String {
    let metadata = json!({"name": "mode", "namespace": "shop"});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mode": mode}})
        .to_string()
}

fn start() -> Member {
    let [mut member] = Member::group();
    member.start(&[&format!("--backup-to={}", member.path("backup").display())]);
    member.wait_ready();
    wait_for_output(&member, "status", "verified by a trial restore");
    member
}

impl Mistake {
    /// Calls `between` directly after the time.
    fn make(member: &Member, between: impl FnOnce()) -> Self {
        member.put("/registry/configmaps/shop/old", &object("old"));
        member.ctl(&["del", "/registry/configmaps/shop/old"]).success();
        let good = member.put(KEY, &object("good"));
        // Times have whole milliseconds, and the start of a process takes longer.
        member.ctl(&["put", "mark", "1"]).success();
        let row = member.ctl(&["changes", "--limit=1"]).success();
        let time = row.split(' ').next().unwrap().to_owned();
        between();
        let bad = member.put(KEY, &object("bad"));
        member.ctl(&["del", KEY]).success();
        Self { time, good, mark: good + 1, bad }
    }

    /// Returns `None` if the command cannot read there.
    fn run(&self, one: &Use, reader: Reader<'_>) -> Option<Output> {
        let line = format!("{} {}", one.line.replace("KEY", KEY), self.time);
        let words: Vec<_> = line.split(' ').collect();
        match (words[0], reader) {
            ("restore", Reader::Member(_)) | ("undo" | "watch", Reader::Backup(_)) => None,
            ("restore", Reader::Backup(backup)) => {
                let [trial] = Member::group();
                let mut command = program("quorate");
                Some(run(command
                    .args(words)
                    .args(trial.identity_flags())
                    .arg("--from")
                    .arg(backup)))
            }
            (_, Reader::Member(member)) => Some(member.ctl(&words)),
            (_, Reader::Backup(backup)) => {
                Some(run(program("quoratectl").args(words).arg("--from-backup").arg(backup)))
            }
        }
    }

    fn is_right(&self, one: &Use, output: &Output) -> bool {
        let [present, absent] = one.output.map(|text| {
            let text = text.replace("GOOD", &self.good.to_string());
            text.replace("MARK", &self.mark.to_string()).replace("BAD", &self.bad.to_string())
        });
        // The names of temporary directories and timelines may contain any letters.
        let text = output.text.replace("--from-backup", "\u{1}");
        let lines = text.lines().map(|line| line.split('\u{1}').next().unwrap());
        let text = lines.collect::<Vec<_>>().join("\n");
        output.code == Some(0) && text.contains(&present) && !text.contains(&absent)
    }

    /// The time is compacted, so a watch cannot begin there.
    fn assert_found(&self, reader: Reader<'_>) {
        for one in USES.iter().filter(|one| !one.line.starts_with("watch")) {
            let Some(output) = self.run(one, reader) else { continue };
            assert!(self.is_right(one, &output), "{}: {}", one.line, output.text);
        }
    }

    /// No command returns a state. A search may succeed if it is right, or names what it lacks.
    fn assert_refused(&self, reader: Reader<'_>, reasons: &[&str]) {
        for one in &USES {
            let Some(output) = self.run(one, reader) else { continue };
            let has_reason = reasons.iter().any(|reason| output.text.contains(reason));
            let has_failed = output.code == Some(1);
            let is_accepted = match one.role {
                Role::State => has_failed && has_reason,
                Role::Until => has_failed || self.is_right(one, &output),
                Role::Since => {
                    has_failed
                        || self.is_right(one, &output)
                        || output.text.contains("revisions up to")
                }
            };
            assert!(is_accepted, "{}: {:?}, {}", one.line, output.code, output.text);
        }
    }
}

fn compact(member: &Member) {
    let revision = member.put("last", "");
    wait_for_backup(member);
    member.call("kv/compaction", json!({"revision": revision, "physical": true}));
}

/// Stops the member, and starts a new cluster from its backup with `quorate` and these arguments.
fn replace(member: &mut Member, arguments: &[&str]) {
    wait_for_backup(member);
    member.kill();
    fs::remove_dir_all(member.data_dir()).unwrap();
    fs::create_dir(member.data_dir()).unwrap();
    let mut command = program("quorate");
    command.env("ETCD_BACKUP_TO", member.path("backup")).args(arguments);
    for flag in member.identity_flags() {
        let (name, value) = flag.trim_start_matches('-').split_once('=').unwrap();
        command.env(format!("ETCD_{}", name.to_uppercase().replace('-', "_")), value);
    }
    run(command.arg("--data-dir").arg(member.data_dir())).success();
    member.restart();
    member.wait_ready();
    wait_for_output(member, "status", "verified by a trial restore");
}

/// The flags that take a time, in the help of a command and of those below it.
fn flags_in_help(name: &str, path: &[String], flags: &mut BTreeSet<String>) {
    let help = run(program(name).args(path).arg("--help")).text;
    let mut is_command_list = false;
    for line in help.lines() {
        if let Some((before, _)) = line.split_once(MOMENT) {
            flags.insert(format!("{} {}", path.join(" "), before.trim()));
        }
        if !line.starts_with(' ') {
            is_command_list = line.ends_with(':') && (path.is_empty() || line == "Commands:");
        } else if is_command_list
            && let Some(entry) = line.strip_prefix("  ")
            && let Some((word, _)) = entry.trim_start_matches("quorate ").split_once(' ')
            && word.starts_with(char::is_lowercase)
            && !["help", "quoratectl"].contains(&word)
        {
            flags_in_help(name, &[path, &[word.to_owned()]].concat(), flags);
        }
    }
}

#[test]
fn the_table_has_each_flag_that_takes_a_time() {
    let mut flags = BTreeSet::new();
    flags_in_help("quoratectl", &[], &mut flags);
    for command in ["restore", "rescue", "migrate", "init", "util"] {
        flags_in_help("quorate", &[command.to_owned()], &mut flags);
    }
    let tested = USES.iter().map(|one| {
        let (command, _) = one.line.split_once(' ').unwrap();
        format!("{command} {}", one.line.rsplit(' ').next().unwrap())
    });
    assert_eq!(flags, tested.collect());
}

#[test]
fn the_future_is_refused() {
    let member = start();
    let mistake = Mistake::make(&member, || {});
    wait_for_backup(&member);
    let mistake = Mistake { time: "2200-01-01T00:00:00Z".to_owned(), ..mistake };
    for reader in [Reader::Member(&member), Reader::Backup(&member.path("backup"))] {
        for one in &USES {
            let Some(output) = mistake.run(one, reader) else { continue };
            assert!(output.failure().contains("is in the future"), "{}", one.line);
        }
    }
    // A Unix time is read as a revision.
    for flag in ["--since", "--until"] {
        assert!(member.ctl(&["changes", flag, "1799000000"]).failure().contains("in the future"));
    }
}

#[test]
fn a_compacted_time_is_found_also_on_a_restored_and_on_a_rescued_timeline() {
    let mut member = start();
    let backup = member.path("backup");
    let lost = format!("--lost={}", member.name);
    for arguments in [&[][..], &["restore", "--continue-backup"], &["rescue", "--apply", &lost]] {
        if !arguments.is_empty() {
            replace(&mut member, arguments);
        }
        let mistake = Mistake::make(&member, || {});
        compact(&member);
        mistake.assert_found(Reader::Member(&member));
        mistake.assert_found(Reader::Backup(&backup));
    }
}

#[test]
fn a_time_in_a_gap_is_refused() {
    let member = start();
    let backup = member.path("backup");
    let log = timeline_folder(&backup).join("log");
    let earlier = walk(&log).unwrap();
    let mut missing: Vec<PathBuf> = Vec::new();
    let mistake = Mistake::make(&member, || {
        wait_for_backup(&member);
        missing = walk(&log).unwrap();
    });
    compact(&member);
    missing.retain(|chunk| !earlier.contains(chunk));
    missing.iter().for_each(|chunk| drop(fs::remove_file(chunk)));
    for reader in [Reader::Member(&member), Reader::Backup(&backup)] {
        mistake.assert_refused(reader, &["in a gap of the backup", "has been compacted"]);
    }
}

#[test]
fn a_time_before_the_first_copy_is_refused() {
    let [mut member] = cluster(&[]);
    let mistake = Mistake::make(&member, || {});
    member.call("kv/compaction", json!({"revision": member.put("last", ""), "physical": true}));
    mistake.assert_refused(Reader::Member(&member), &["compacted"]);
    member.stop();
    let backup = member.path("backup");
    member.start(&[&format!("--backup-to={}", backup.display())]);
    member.wait_ready();
    wait_for_output(&member, "status", "verified by a trial restore");
    for reader in [Reader::Member(&member), Reader::Backup(&backup)] {
        mistake.assert_refused(reader, &["history begins after that time", "has been compacted"]);
    }
}

#[test]
fn a_time_after_the_end_of_the_backup_is_refused_unless_the_cluster_was_idle() {
    let member = start();
    let backup = member.path("backup");
    let copy = member.path("copy");
    let last = member.put("early", "");
    wait_for_backup(&member);
    run(Command::new("cp").arg("-R").arg(&backup).arg(&copy)).success();
    let mistake = Mistake::make(&member, || {});
    let now =
        run(program("quoratectl").args(["get", "mark", "--rev=0s", "--from-backup"]).arg(&backup));
    assert!(now.success().contains("mark\n1\n"));
    for one in &USES {
        let Some(output) = mistake.run(one, Reader::Backup(&copy)) else { continue };
        let text = output.failure();
        assert!(text.contains("the backup ends before that time"), "{}: {text}", one.line);
        assert!(one.line != "restore --at" || text.contains(&format!("--at={last}")), "{text}");
    }
}

#[test]
fn a_time_during_a_migration_is_refused() {
    let [old] = cluster(&[]);
    let new = start();
    let migrate = || {
        let mut command = program("quorate");
        command.args(["migrate", "--from", &old.url(), "--to", &new.url(), "--prefix=/"]);
        command.arg("--stall-timeout=90s");
        command
    };
    old.put("/first", "");
    let mut follower = Process::spawn(&mut migrate());
    follower.wait_for_log("the copy is complete");
    follower.kill();
    let mistake = Mistake::make(&old, || {});
    run(migrate().arg("--cut-over")).success();
    let reasons = ["imported without their times", "part of a migration"];
    mistake.assert_refused(Reader::Member(&new), &reasons);
    compact(&new);
    mistake.assert_refused(Reader::Backup(&new.path("backup")), &reasons);
}
