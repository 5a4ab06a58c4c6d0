//! Pastes each command that `doctor` can print into a shell, on a cluster from `quorate init`.

use std::collections::BTreeSet;
use std::fs;

use quorate_programs::workspace::root;
use quorate_testkit::{InitCluster, wait_for, wait_until};

use crate::advice::{code, read_all, suggestions};

/// The commands in backticks, in order.
fn commands(text: &str) -> Vec<String> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter(|command| command.starts_with("quorate")).map(str::to_owned).collect()
}

/// The text of every finding.
fn golden_findings() -> String {
    fs::read_to_string(root().join("operations/diagnosis/testdata/findings.txt")).expect("a file")
}

#[test]
fn the_golden_findings_have_each_command_of_the_checks() {
    let golden = suggestions(&golden_findings());
    let mut sources = read_all("operations/diagnosis/src");
    sources.extend(read_all("tools/ctl/src/commands/doctor.rs"));
    for source in sources {
        let mut names = suggestions(&code(&source));
        names.retain(|name| name.starts_with("quorate") && !golden.contains(name));
        assert!(names.is_empty(), "no case in operations/diagnosis prints {names:?}");
    }
}

/// Reads the golden findings as those of this cluster, in which m2 is the machine at position 1.
fn commands_for(cluster: &InitCluster) -> Vec<String> {
    let list = cluster.retry("member list");
    let host = InitCluster::host(1);
    let line = list.lines().find(|line| line.contains(&host)).expect("a member");
    let fields: Vec<_> = line.split(", ").collect();
    let text = golden_findings()
        .replace("/var/lib/quorate", &cluster.data_dir(0).display().to_string())
        .replace("member remove 2`", &format!("member remove {}`", fields[0]))
        .replace("member remove 3`", &format!("member remove {}`", fields[0]))
        .replace("member add m2", &format!("member add {host}"))
        .replace("https://10.0.0.2:2380", fields[3]);
    let unique: BTreeSet<_> = commands(&text).into_iter().collect();
    unique.into_iter().collect()
}

/// Has the commands that were not pasted yet.
struct Operator {
    cluster: InitCluster,
    pending: Vec<String>,
}

impl Operator {
    /// Repeats a command until it succeeds.
    #[track_caller]
    fn paste(&self, command: &str) {
        let script = format!(". cluster/operator/env; exec {command}");
        wait_until(command, || self.cluster.shell(&script).code == Some(0));
    }

    /// Pastes the pending commands that contain `name`.
    #[track_caller]
    fn paste_pending(&mut self, name: &str) {
        let pending = self.pending.extract_if(.., |command| command.contains(name));
        let commands: Vec<_> = pending.collect();
        assert!(!commands.is_empty(), "no finding has `{name}`");
        commands.iter().for_each(|command| self.paste(command));
    }

    /// Waits until `doctor` prints a command that contains `name`, and pastes it.
    #[track_caller]
    fn follow_doctor(&mut self, name: &str) {
        let command = wait_for(name, || {
            let mut commands = commands(&self.cluster.ctl("doctor").text).into_iter();
            commands.find(|command| command.contains(name))
        });
        self.paste(&command);
        self.pending.retain(|command| !command.contains(name));
    }
}

#[test]
fn each_command_that_doctor_prints_can_be_pasted() {
    let cluster = InitCluster::form(3);
    cluster.put("key", "value");
    cluster.wait_for_backup();
    let pending = commands_for(&cluster);
    let mut operator = Operator { cluster, pending };

    // These need a state of their own. The others work on a healthy cluster.
    let later = ["revoke-permission", "member ", "cluster resize", "rescue"];
    let is_for_later = |command: &String| later.iter().any(|name| command.contains(name));
    let commands: Vec<_> =
        operator.pending.extract_if(.., |command| !is_for_later(command)).collect();
    commands.iter().for_each(|command| operator.paste(command));

    operator.cluster.retry("role add guest");
    operator.cluster.retry("role grant-permission guest read / --prefix");
    operator.paste_pending("revoke-permission");

    operator.cluster.kill(1);
    operator.paste_pending("member remove");
    operator.paste_pending("member add");
    operator.follow_doctor("member remove");

    // The same server returns as a learner, which only `member promote` gives a vote.
    let peer_url = operator.cluster.retry("member list");
    let peer_url = peer_url.split(", ").nth(3).expect("a URL").replace("127.0.0.3", "127.0.0.1");
    let peer_url = peer_url.replace("127.0.0.1", "127.0.0.2");
    let added = operator.cluster.retry(&format!("member add m2 --learner --peer-urls={peer_url}"));
    let id = added.split_whitespace().nth(1).expect("an id");
    fs::remove_dir_all(operator.cluster.data_dir(1)).unwrap();
    operator.cluster.start(1, "");
    for command in &mut operator.pending {
        *command = command.replace("member promote 4", &format!("member promote {id}"));
    }
    operator.paste_pending("member promote");
    operator.cluster.wait_complete();

    // The servers that this removes keep asking to join.
    operator.cluster.retry("cluster resize 1");
    operator.follow_doctor("cluster resize 3");
    operator.pending.retain(|command| !command.contains("cluster resize"));
    operator.cluster.wait_complete();

    operator.cluster.kill(1);
    operator.cluster.kill(2);
    operator.follow_doctor("rescue");
    assert_eq!(operator.pending, [""; 0]);
}
