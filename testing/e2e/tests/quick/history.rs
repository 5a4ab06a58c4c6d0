//! `changes`, `recover`, and what `--from-backup` reads without a cluster.

use std::fs;

use quorate_testkit::{Member, cluster, program, run, wait_until};
use quorate_tools::workspace::walk;

const KEY: &str = "/registry/deployments/shop/web";

fn deployment(replicas: u32) -> String {
    let names = r#""apiVersion":"apps/v1","kind":"Deployment""#;
    let metadata = r#""metadata":{"name":"web","namespace":"shop","uid":"1"}"#;
    format!(r#"{{{names},{metadata},"spec":{{"replicas":{replicas}}}}}"#)
}

/// The summaries in the output of `changes`.
fn summaries(text: &str) -> Vec<&str> {
    let lines = text.lines().filter_map(|line| line.split_once(KEY));
    lines.map(|(_, summary)| summary.trim()).collect()
}

#[test]
fn a_cluster_lists_changes_and_recovers_until_it_compacts() {
    let [member] = cluster(&[]);
    member.put(KEY, &deployment(3));
    member.put("other", "1");
    member.put(KEY, &deployment(0));
    member.ctl(&["del", KEY]).success();

    let all = member.ctl(&["changes"]).success();
    assert_eq!(
        summaries(&all),
        ["created Deployment", "spec.replicas 3 → 0", "deleted"]
    );
    assert!(all.contains("other  created '1'"), "{all}");
    let part = member
        .ctl(&["changes", "--since=3", "--until=4", "--prefix=/registry/"])
        .success();
    assert_eq!(
        (summaries(&part), part.lines().count()),
        (vec!["spec.replicas 3 → 0"], 1)
    );

    let last = member.ctl(&["recover", "--namespace=shop"]).success();
    assert!(
        last.contains("replicas: 0") && !last.contains("uid"),
        "{last}"
    );
    assert!(
        member
            .ctl(&["recover", KEY, "--at=3"])
            .success()
            .contains("replicas: 3")
    );

    member.ctl(&["compaction", "5"]).success();
    assert!(
        member
            .ctl(&["changes"])
            .success()
            .contains("up to 5 are compacted")
    );
    for arguments in [
        &["recover", KEY][..],
        &["recover", KEY, "--at=3"],
        &["recover", KEY, "--at=1h"],
    ] {
        let output = member.ctl(arguments);
        assert!(
            output.code == Some(1) && output.text.contains("--from-backup"),
            "{}",
            output.text
        );
    }
}

#[test]
fn a_backup_has_the_compacted_history_of_several_full_copies() -> anyhow::Result<()> {
    let [mut member] = Member::group();
    let (backup, key_file) = (member.path("backup"), member.path("key"));
    fs::write(&key_file, "k".repeat(32))?;
    let key_flag = format!("--backup-key-file={}", key_file.display());
    member.start(&[
        &format!("--backup-to={}", backup.display()),
        "--backup-interval=1s",
        &key_flag,
    ]);
    member.wait_ready();
    let wait_for =
        |verb, text: &str| wait_until(text, || member.ctl(&["backup", verb]).text.contains(text));
    wait_for("status", "verified by a trial restore");
    for replicas in 1..=3 {
        member.put(KEY, &deployment(replicas));
        member.put("other", "");
        let revision = member.revision();
        member.ctl(&["compaction", &revision.to_string()]).success();
        wait_for("list", &format!("Z  {revision} "));
    }
    member.ctl(&["del", KEY]).success();
    wait_for(
        "status",
        &format!("complete up to revision {},", member.revision()),
    );
    member.kill();

    let read = |arguments: &[&str]| {
        let mut command = program("quoratectl");
        run(command
            .args(arguments)
            .arg(&key_flag)
            .arg("--from-backup")
            .arg(&backup))
    };
    let expected = [
        "created Deployment",
        "spec.replicas 1 → 2",
        "spec.replicas 2 → 3",
        "deleted",
    ];
    assert_eq!(summaries(&read(&["changes"]).success()), expected);
    assert_eq!(
        summaries(&read(&["changes", "--since=4", "--until=6"]).success()),
        expected[1..3]
    );
    let history = read(&["history", KEY]).success();
    assert_eq!(history.matches(" GMT").count(), 4, "{history}");
    let history = read(&["history", KEY, "--before=6", "--limit=1"]).success();
    assert!(
        history.starts_with("revision 4,") && history.ends_with("1 → 2\n"),
        "{history}"
    );
    assert!(
        read(&["get", KEY, "--rev=4"])
            .success()
            .contains(&deployment(2))
    );
    assert!(!read(&["get", KEY]).success().contains(KEY));
    assert!(
        read(&["get", KEY, "--rev=99"])
            .text
            .contains("does not contain revision 99")
    );
    assert!(read(&["recover", KEY]).success().contains("replicas: 3"));
    assert!(
        read(&["recover", KEY, "--at=3"])
            .success()
            .contains("replicas: 1")
    );

    // SCAN-1: without the log, the copies show what is missing.
    for file in walk(&backup.join("log"))? {
        fs::write(file, "damaged")?;
    }
    let damaged = read(&["changes"]).text;
    assert!(damaged.contains(" are not in the backup"), "{damaged}");
    assert!(damaged.contains("is corrupt"), "{damaged}");
    assert_eq!(read(&["recover", KEY]).code, Some(1));
    Ok(())
}
