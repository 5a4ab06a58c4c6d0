//! What rebuilds or reads a whole cluster keeps its tenants, or says that it does not.

use std::fs;

use quorate_programs::workspace::walk;
use quorate_proto::mirrorpb::BeginRequest;
use quorate_proto::mirrorpb::mirror_client::MirrorClient;
use quorate_testkit::{Member, Output, grpc, program, run, wait_until};

use super::{Client, DOMAIN, assert_fails, ctl, now, path, start, wait_for_backup};

/// Too long to be kept in memory.
const LONG: &str = "a value that stays in the segments of the log";

fn try_restore(from: &Member, flags: &str) -> (Member, Output) {
    let [member] = Member::group();
    let mut command = program("quorate");
    command.args(["restore", "--from", &path(from, "backup")]);
    let output = run(command.args(flags.split_whitespace()).args(member.identity_flags()));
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

    let earlier = restore(&member, &format!("--at={default_revision} --bump-revision=0"));
    assert_eq!(Client(&earlier, "a").keys(), keys);
    assert_eq!(Client(&earlier, "b").put("k", "b"), 2);

    let (mut bumped, output) = try_restore(&member, &format!("--at={time} --without-leased-keys"));
    assert!(output.text.contains(&format!("is revision {} in the backup", default_revision - 1)));
    assert!(output.success().contains("\n  leased (tenant a)"));
    bumped.start(&[DOMAIN]);
    bumped.wait_ready();
    let a = Client(&bumped, "a");
    assert_eq!((a.get("k").as_deref(), a.get("leased")), (Some(LONG), None));
    assert!(a.revision() > revision + 10_000_000_000 && a.is_compacted(a.revision() - 1));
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
    wait_until("a full copy", || ctl(&member, "backup list").text.contains(&format!(" {last}")));
    member.kill();
    let backup = member.path("backup");
    walk(&backup.join("log")).unwrap().iter().for_each(|path| fs::remove_file(path).unwrap());
    let mut copies = walk(&backup.join("full")).unwrap();
    copies.sort();
    copies.iter().rev().skip(1).for_each(|path| fs::remove_file(path).unwrap());

    let restored = restore(&member, &format!("--at={time} --bump-revision=30000000000"));
    let (a, b) = (Client(&restored, "a"), Client(&restored, "b"));
    assert_eq!((a.keys(), a.revision()), (keys, compacted + 30_000_000_000));
    assert_eq!((b.get("k"), restored.get("k").as_deref()), (None, Some("default")));
    let (_, output) = try_restore(&member, &format!("--at={compacted_time}"));
    assert_fails(output, "the history of tenant a");
}

#[test]
fn a_forced_cluster_keeps_its_tenants_and_files_say_that_they_lack_them() {
    let mut member = start(&["a"], &[]);
    Client(&member, "a").put("k", LONG);
    let (id, file) = (Client(&member, "a").id(), path(&member, "default.db"));
    let save = |flags: &str| ctl(&member, &format!("snapshot save {file} {flags}"));
    assert_fails(save(""), "use continuous backup (--backup-to)");
    assert_fails(save("--default-store --tenant=a"), "targets a tenant");
    assert!(fs::metadata(&file).is_err());
    save("--default-store").success();
    member.kill();

    let export = |flags: &[&str]| {
        let _ = fs::remove_file(&file);
        let mut command = program("quorate");
        run(command.args(["util", "export"]).arg(member.data_dir()).arg(&file).args(flags))
    };
    let output = export(&[]).success();
    assert!(output.contains("with --tenant: a") && output.contains("revision 1 "), "{output}");
    assert_fails(export(&["--tenant=b"]), "has no tenant b");
    let output = export(&["--tenant=a"]).success();
    assert!(output.contains("revision 2 ") && !output.contains("warning"), "{output}");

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

    let read =
        |line: &str| ctl(&member, &format!("{line} --from-backup {}", path(&member, "backup")));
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
        assert!(!line.contains("--tenant a") || !output.contains("of-"), "{line}: {output}");
    }
    assert_fails(read("--tenant c changes"), "no tenant c");
    assert_fails(read("--tenant a get k --rev=99"), "does not contain revision 99");
}

#[test]
fn a_server_with_tenants_is_not_taken_for_unused() {
    let mut member = start(&["a"], &[]);
    Client(&member, "a").put("k", "v");
    member.kill();
    let first_peer = format!("m0={}", member.peer.url());
    let three = format!("--initial-cluster={first_peer},b=http://127.0.0.1:2,c=http://127.0.0.1:3");
    member.start(&[DOMAIN, &three]);
    member.wait_ready();
    assert_eq!(Client(&member, "a").get("k").as_deref(), Some("v"));
}

#[test]
fn lost_and_damaged_chunks_with_only_writes_of_tenants_are_handled() {
    let mut member = start(&["a"], &[]);
    let read = format!("--tenant a get k --from-backup {}", path(&member, "backup"));
    let upload = || {
        let value = now();
        Client(&member, "a").put("k", &value);
        wait_until("its upload", || ctl(&member, &read).text.contains(&value));
    };
    let last_chunk = || walk(&member.path("backup/log")).unwrap().into_iter().max().unwrap();
    // The leader also looks for lost objects, and may be first.
    wait_until("a failed verification", || {
        upload();
        let (chunk, moved) = (last_chunk(), member.path("moved"));
        fs::rename(&chunk, &moved).unwrap();
        let text = ctl(&member, "backup verify").text;
        fs::rename(moved, chunk).unwrap();
        text.contains("this member uploaded")
    });

    (0..3).for_each(|_| upload());
    let chunk = last_chunk();
    member.kill();
    fs::write(chunk, "damaged").unwrap();
    let error = try_restore(&member, "").1.failure();
    let advice = error.split(' ').rfind(|argument| argument.starts_with("--at=")).unwrap();
    assert!(Client(&restore(&member, advice), "a").get("k").is_some());
}

#[test]
fn an_unfinished_copy_into_the_default_store_does_not_stop_the_restore_of_tenants() {
    let member = start(&["early"], &[]);
    let begin = || {
        grpc::runtime().unwrap().block_on(async {
            let mut client = MirrorClient::new(grpc::channel(member.client.number).unwrap());
            let (source, complete_at, attempt) = (7, 100, 0);
            client.begin(BeginRequest { source, complete_at, attempt }).await
        })
    };
    assert!(begin().unwrap_err().message().contains("use --to-tenant"));
    ctl(&member, "tenant delete early").success();
    begin().unwrap();
    ctl(&member, "tenant create a --open").success();
    let revision = Client(&member, "a").put("k", LONG);
    let read = format!("--tenant a get k --from-backup {}", path(&member, "backup"));
    wait_until("its upload", || ctl(&member, &read).text.contains(LONG));

    let (mut restored, output) = try_restore(&member, "");
    assert!(output.success().contains("into the default store"));
    restored.start(&[DOMAIN]);
    let a = Client(&restored, "a");
    wait_until("a write", || a.try_put("other", "").is_ok());
    assert!(a.get("k").as_deref() == Some(LONG) && a.revision() > revision + 10_000_000_000);
    ctl(&restored, "put k v --command-timeout=1s").failure();
}
