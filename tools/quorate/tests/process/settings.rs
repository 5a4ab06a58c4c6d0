//! The commands read the server's settings as the server does.

use std::fs;
use std::process::Command;

use quorate_testkit::run;

use crate::{PROGRAM, new_member};

const SNAPSHOT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../operations/etcd-files/testdata/etcd-3.4.23.snapshot"
);

#[test]
fn the_commands_take_the_member_from_the_config_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = "name: m1\ndata-dir: data\ninitial-advertise-peer-urls: http://127.0.0.1:1\n\
        initial-cluster: [m1=http://127.0.0.1:1, m2=http://127.0.0.1:2]\n";
    fs::write(dir.path().join("config.yaml"), file).unwrap();
    let quorate = |args: &[&str]| {
        let variables = [("ETCD_CONFIG_FILE", "config.yaml"), ("ETCD_NAME", "ignored")];
        run(Command::new(PROGRAM).args(args).envs(variables).current_dir(&dir))
    };

    let restore = ["restore", "--from", SNAPSHOT, "--without-leased-keys", "--bump-revision=0"];
    let text = quorate(&restore).success();
    for part in ["--config-file=config.yaml", "Created data", "all 2 members", "--name=m1"] {
        assert!(text.contains(part), "{text}");
    }
    let text = quorate(&["util", "reset-root-password"]).failure();
    assert!(text.contains("no server is using data"), "{text}");

    fs::remove_file(dir.path().join("config.yaml")).unwrap();
    let text = quorate(&["restore", "--from", SNAPSHOT, "--data-dir=other"]).failure();
    assert!(text.contains("config.yaml: No such file"), "{text}");
}

#[test]
fn a_missing_data_directory_is_a_usage_error() {
    for line in [
        "rescue",
        "util force-new-cluster",
        "util move-aside",
        "util reset-root-password",
        "util revert",
    ] {
        let output = run(Command::new(PROGRAM).args(line.split(' ')).env_clear());
        assert_eq!(output.code, Some(2), "{line}: {}", output.text);
        assert!(output.text.contains("--data-dir"), "{line}: {}", output.text);
    }
}

#[test]
fn the_server_refuses_a_new_relative_backup_location() {
    let member = new_member();
    let mut command = member.command(&["--backup-to=s3//bucket"]);
    let text = run(command.current_dir(member.path(""))).failure();
    assert!(text.contains("is a relative path, and has no backup"), "{text}");
    assert!(!member.path("s3").exists());
}
