//! Types the README's example of `undo` into a terminal, against the demo.

use std::fs::File;
use std::io::Write as _;
use std::process::Command;

use nix::pty::openpty;
use quorate_testkit::golden::pages::blocks;
use quorate_testkit::{Process, program, run, scratch, wait_for, wait_until};

const README: &str = include_str!("../../../../README.md");

#[test]
fn the_example_of_undo_works_in_the_demo() {
    let example = &blocks(README, "text")[0];
    let commands = example.lines().filter_map(|line| line.strip_prefix("$ quoratectl "));
    let [delete, undo] = commands.collect::<Vec<_>>()[..] else {
        panic!("expected two commands in {example}");
    };
    let directory = scratch();
    let mut demo = Process::spawn(program("quorate").arg("demo").env("TMPDIR", directory.path()));
    let endpoint = wait_for("the console's URL", || {
        let log = demo.log();
        Some(log.split_once("/ui/")?.0.rsplit_once(' ')?.1.to_owned())
    });
    wait_until("the sample data", || {
        run(&mut ctl(&endpoint, "get /config/motd")).text.contains("Welcome")
    });
    let original_keys = run(&mut ctl(&endpoint, "get --prefix /app/")).success();

    let deleted_count = run(&mut ctl(&endpoint, delete)).success();
    assert!(example.contains(&format!("{delete}\n{deleted_count}")), "{deleted_count}");
    let output = undo_the_first_row(&mut ctl(&endpoint, undo));
    for line in example.lines().filter(|line| !line.starts_with(['$', '…'])) {
        // The log has no echo of the input.
        let expected = letters(line.trim_end_matches(" y"));
        assert!(letters(&output).contains(&expected), "no line like {line:?} in {output}");
    }
    assert_eq!(run(&mut ctl(&endpoint, "get --prefix /app/")).success(), original_keys);
    demo.write("q");
    demo.wait().success();
}

fn ctl(endpoint: &str, arguments: &str) -> Command {
    let mut command = program("quoratectl");
    command.args(arguments.split(' ')).env("ETCDCTL_ENDPOINTS", endpoint);
    command
}

/// Answers both prompts of `undo`, and returns its output.
fn undo_the_first_row(command: &mut Command) -> String {
    let terminal = openpty(None, None).expect("a terminal");
    let mut keyboard = File::from(terminal.master);
    let mut undo = Process::spawn_with(command, |command| command.stdin(terminal.slave));
    undo.wait_for_log("Revision to undo");
    let listing = undo.log();
    let revision = listing.split_whitespace().nth(1).expect("a row has a time and a revision");
    writeln!(keyboard, "{revision}\ny").expect("the terminal is open");
    undo.wait().success()
}

/// Removes the times and revisions, which differ in each run.
fn letters(text: &str) -> String {
    text.replace(|character: char| character.is_ascii_digit() || character == ' ', "")
}
