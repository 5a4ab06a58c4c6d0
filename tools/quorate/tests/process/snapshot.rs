//! `quoratectl snapshot status` and `restore`, which run `quorate util snapshot`.

use std::process::Command;

use quorate_testkit::run;

use crate::{new_member, quorate};

fn quoratectl() -> Command {
    Command::new(env!("CARGO_BIN_EXE_quoratectl"))
}

#[test]
fn the_commands_on_files_take_global_flags_and_their_own() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    let file = member.path("saved.db");
    run(quoratectl().args(["--endpoints", &member.url(), "snapshot", "save"]).arg(&file)).success();

    let json = run(quoratectl().args(["-w=json", "snapshot", "status", "--cacert=ca"]).arg(&file));
    assert!(json.success().contains(r#""revision":"#));
    let mut status = quoratectl();
    status.env("ETCDCTL_WRITE_OUT", "fields").args(["snapshot", "status"]).arg(&file);
    assert!(run(&mut status).success().contains("\n\"Revision\" : "));

    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(member.path("changed.db"), &bytes).unwrap();
    let status = run(quoratectl().args(["snapshot", "status"]).arg(member.path("changed.db")));
    assert!(status.failure().contains("the file is corrupt"));

    std::fs::write(member.path("no-hash.db"), &bytes[..bytes.len() - 32]).unwrap();
    let mut status = quoratectl();
    status.args(["-w=json", "snapshot", "status"]).arg(member.path("no-hash.db"));
    let text = run(&mut status).failure();
    assert!(text.contains("\"revision\"") && text.contains("no SHA-256 checksum"), "{text}");

    let mut restore = quoratectl();
    restore.current_dir(member.path("")).args(["--name", "n1", "snapshot", "restore"]).arg(&file);
    restore.args(["--endpoints=a:1", "--wal-dir=wal", "--bump-revision=9", "--mark-compacted"]);
    run(&mut restore).success();
    assert!(member.path("n1.etcd").exists() && !member.path("wal").exists());
}

#[test]
fn restore_has_every_flag_of_the_command_that_it_runs() {
    let ours = run(quoratectl().args(["snapshot", "restore", "--help"])).success();
    let theirs = run(quorate().args(["util", "snapshot", "restore", "-h"])).success();
    let first_words = theirs.lines().filter_map(|line| line.split_whitespace().next());
    let flags: Vec<_> = first_words.filter(|word| word.starts_with("--")).collect();
    assert!(flags.len() > 10, "{theirs}");
    for flag in flags {
        assert!(ours.contains(&format!("  {flag}")), "{flag}");
    }
}
