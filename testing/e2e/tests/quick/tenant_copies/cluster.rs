//! What rebuilds or reads a whole cluster keeps its tenants, or says that it does not.

use std::fs;

use quorate_testkit::{Member, Output, program, run, wait_until};
use quorate_tools::workspace::walk;

use super::{Client, DOMAIN, assert_fails, ctl, now, path, start, wait_for_backup};

/// Too long to be kept in memory.
const LONG: &str = "a value that stays in the segments of the log";

fn try_restore(from: &Member, flags: &str) -> (Member, Output) {
    let [member] = Member::group();
    let mut command = program("quorate");
    command.args(["restore", "--from", &path(from, "backup")]);
    let output = run(command
        .args(flags.split_whitespace())
        .args(member.identity_flags()));
    (member, output)
}

fn restore(from: &Member, flags: &str) -> Member {
    let (mut member, output) = try_restore(from, flags);
    output.success();
    member.start(&[DOMAIN]);
    member.wait_ready();
    member
}

#[test]
fn a_restored_cluster_has_its_tenants_of_that_moment() {
    let member = start(&["a", "b"], &[]);
    let (a, b) = (Client(&member, "a"), Client(&member, "b"));
    a.put("k", LONG);
    a.put_leased("leased", 7, 600);
    let (time, keys, revision) = (now(), a.keys(), a.revision());
    let default_revision = member.put("k", "default");
    a.put("k", "later");
    b.put("k", "b");
    ctl(&member, "tenant delete b --force").success();
    wait_for_backup(&member);

    let latest = restore(&member, "");
    assert_eq!(Client(&latest, "a").range()["kvs"], a.keys());
    assert_eq!(Client(&latest, "a").id(), a.id());
    assert_fails(ctl(&latest, "tenant show b"), "not found");
    ctl(&latest, "tenant create c").success();

    let earlier = restore(&member, &format!("--at={default_revision}"));
    assert_eq!(Client(&earlier, "a").keys(), keys);
    assert_eq!(Client(&earlier, "b").put("k", "b"), 2);

    let bumped = restore(
        &member,
        &format!("--at={time} --bump-revision=1000 --mark-compacted"),
    );
    let a = Client(&bumped, "a");
    assert_eq!((a.keys(), a.revision()), (keys, revision + 1_000));
    assert!(a.is_compacted(revision + 999));
}

#[test]
fn in_a_gap_of_the_log_each_tenant_is_rolled_back_or_the_restore_fails() {
    let mut member = start(&["a", "b"], &["--backup-interval=1s"]);
    let (a, b) = (Client(&member, "a"), Client(&member, "b"));
    member.put("k", "default");
    a.put("k", LONG);
    let compacted_time = now();
    let compacted = a.put("other", "");
    ctl(&member, &format!("--tenant a compaction {compacted}")).success();
    let (time, keys) = (now(), a.keys());
    a.put("k", "later");
    b.put("k", "later");
    let last = format!(" {} ", member.put("k", "later"));
    wait_until("a full copy", || {
        ctl(&member, "backup list")
            .text
            .contains(&format!(" {last}"))
    });
    member.kill();
    let backup = member.path("backup");
    walk(&backup.join("log"))
        .unwrap()
        .iter()
        .for_each(|it| fs::remove_file(it).unwrap());
    let mut copies = walk(&backup.join("full")).unwrap();
    copies.sort();
    copies
        .iter()
        .rev()
        .skip(1)
        .for_each(|it| fs::remove_file(it).unwrap());

    let restored = restore(
        &member,
        &format!("--at={time} --bump-revision=1000 --mark-compacted"),
    );
    let (a, b) = (Client(&restored, "a"), Client(&restored, "b"));
    assert_eq!((a.keys(), a.revision()), (keys, compacted + 1_000));
    assert_eq!(
        (b.get("k"), restored.get("k").as_deref()),
        (None, Some("default"))
    );
    let (_, output) = try_restore(&member, &format!("--at={compacted_time}"));
    assert_fails(output, "the history of tenant a");
}

#[test]
fn a_forced_cluster_keeps_its_tenants_and_files_say_that_they_lack_them() {
    let mut member = start(&["a"], &[]);
    Client(&member, "a").put("k", LONG);
    let (id, file) = (Client(&member, "a").id(), path(&member, "default.db"));
    let output = ctl(&member, &format!("snapshot save {file}")).success();
    assert!(output.contains("none of the 1 tenants"), "{output}");
    member.kill();

    let export = |flags: &[&str]| {
        let _ = fs::remove_file(&file);
        let mut command = program("quorate");
        run(command
            .args(["util", "export"])
            .arg(member.data_dir())
            .arg(&file)
            .args(flags))
    };
    let output = export(&[]).success();
    assert!(
        output.contains("with --tenant: a") && output.contains("revision 1 "),
        "{output}"
    );
    assert_fails(export(&["--tenant=b"]), "has no tenant b");
    let output = export(&["--tenant=a"]).success();
    assert!(
        output.contains("revision 2 ") && !output.contains("warning"),
        "{output}"
    );

    member.start(&[DOMAIN, "--force-new-cluster"]);
    member.wait_ready();
    let a = Client(&member, "a");
    assert_eq!((a.get("k").as_deref(), a.id()), (Some(LONG), id));
    assert_eq!(a.put("k", "forced"), 3);
}

#[test]
fn commands_read_the_selected_tenant_from_a_backup() {
    let member = start(&["a", "b"], &[]);
    let a = Client(&member, "a");
    member.put("k", "of-default");
    Client(&member, "b").put("k", "of-b");
    let first = a.put("k", "first");
    a.put("k", "second");
    let last = a.put("only-in-a", "");
    ctl(&member, &format!("--tenant a compaction {last}")).success();
    ctl(&member, "tenant delete a --force").success();
    wait_for_backup(&member);

    let read = |line: &str| {
        ctl(
            &member,
            &format!("{line} --from-backup {}", path(&member, "backup")),
        )
    };
    for (line, expected) in [
        ("get k", "of-default"),
        ("--tenant b get k", "of-b"),
        ("--tenant a get k", "second"),
        (&format!("--tenant a get k --rev={first}"), "first"),
        ("--tenant a history k", "first"),
        ("--tenant a changes --since=1", "only-in-a"),
    ] {
        let output = read(line).success();
        assert!(output.contains(expected), "{line}: {output}");
        assert!(
            !line.contains("--tenant a") || !output.contains("of-"),
            "{line}: {output}"
        );
    }
    assert_fails(read("--tenant c changes"), "no tenant c");
    assert_fails(
        read("--tenant a get k --rev=99"),
        "does not contain revision 99",
    );
}
