//! `changes`, `recover`, and what `--from-backup` reads without a cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_programs::workspace::walk;
use quorate_testkit::{
    Member, Output, Port, Process, Signal, base64, cluster, int, program, run, wait_until,
};
use serde_json::json;

use crate::backup::timeline_folder;

const KEY: &str = "/registry/deployments/shop/web";

fn deployment(replicas: u32) -> String {
    let names = r#""apiVersion":"apps/v1","kind":"Deployment""#;
    let metadata = r#""metadata":{"name":"web","namespace":"shop","uid":"1"}"#;
    format!(r#"{{{names},{metadata},"spec":{{"replicas":{replicas}}}}}"#)
}

/// The summaries in the output of `changes`, the oldest first.
fn summaries(text: &str) -> Vec<&str> {
    let lines = text.lines().rev().filter_map(|line| line.split_once(KEY));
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
    assert_eq!(summaries(&all), ["created Deployment", "spec.replicas 3 → 0", "deleted"]);
    assert!(all.contains("other  created '1'"), "{all}");
    let part = member.ctl(&["changes", "--since=3", "--until=4", "--prefix=/registry/"]).success();
    assert_eq!((summaries(&part), part.lines().count()), (vec!["spec.replicas 3 → 0"], 1));

    let last = member.ctl(&["recover", "--namespace=shop"]).success();
    assert!(last.contains("replicas: 0") && !last.contains("uid"), "{last}");
    assert!(member.ctl(&["recover", KEY, "--at=3"]).success().contains("replicas: 3"));

    member.ctl(&["compaction", "5"]).success();
    assert!(member.ctl(&["changes"]).success().contains("up to 5 are compacted"));
    for arguments in
        [&["recover", KEY][..], &["recover", KEY, "--at=3"], &["recover", KEY, "--at=1h"]]
    {
        let output = member.ctl(arguments);
        assert!(output.code == Some(1) && output.text.contains("--from-backup"), "{}", output.text);
    }
}

#[test]
fn commands_take_a_time_instead_of_a_revision() {
    let (member, backup) = member_with_backup();
    member.put("a", "old");
    let changes = member.ctl(&["changes"]).success();
    let time = changes.split(' ').next().unwrap();
    // Times have whole milliseconds, and the start of a process takes longer.
    member.ctl(&["put", "b", "created"]).success();
    let revision = member.put("a", "new");

    let get = |at| member.ctl(&["get", "a", "--print-value-only", "--rev", at]).success();
    assert_eq!(["1h", time, "0s", "0"].map(get), ["", "old\n", "new\n", "new\n"]);
    let history = ["history", "a", "--before", time];
    assert!(member.ctl(&history).success().starts_with("revision 2,"));
    let complete = format!("complete up to revision {revision},");
    wait_until(&complete, || member.ctl(&["backup", "status"]).text.contains(&complete));
    assert!(read_backup(&backup, &history).success().contains("old"));
    assert!(!read_backup(&backup, &history).success().contains("new"));
    assert!(read_backup(&backup, &["get", "a", "--rev", time]).success().contains("a\nold\n"));
    let mut watch = program("quoratectl");
    watch.args(["--endpoints", &member.url(), "watch", "a", "--rev", time]);
    let watch = Process::spawn(&mut watch);
    watch.wait_for_log("new");
    assert!(!watch.log().contains("old"), "{}", watch.log());

    let preview = member.ctl(&["undo", "a", "--to=1h", "--dry-run"]).success();
    assert!(preview.contains("1 key to delete"), "{preview}");
    member.ctl(&["undo", "a", "c", "--to", time, "--yes"]).success();
    assert_eq!([member.get("a"), member.get("b")], [Some("old".to_owned()), None]);
    member.ctl(&["compaction", &member.revision().to_string()]).success();
    assert!(member.ctl(&["undo", "a", "--to=1h"]).failure().contains("is compacted"));
    assert!(member.ctl(&["lease", "grant", "5m"]).success().contains("TTL(300s)"));
    for command in [&["lock", "l"][..], &["elect", "e", "v"]] {
        member.ctl(&[command, &["--ttl=5m", "true"]].concat()).success();
    }
}

/// A migration copies no times, so a time before its end could mean any of its revisions.
#[test]
fn a_time_before_a_migration_is_refused_with_a_revision_to_use() {
    let [old] = cluster(&[]);
    let (new, backup) = member_with_backup();
    let migrate = || {
        let mut command = program("quorate");
        command.args(["migrate", "--from", &old.url(), "--to", &new.url(), "--prefix=k"]);
        command.arg("--stall-timeout=90s");
        command
    };
    let write = |value| {
        old.put("key", value);
        old.ctl(&["changes"]).success().split(' ').next().unwrap().to_owned()
    };
    let before_the_copy = write("first");
    let mut follower = Process::spawn(&mut migrate());
    follower.wait_for_log("the copy is complete");
    follower.kill();
    let during_a_pause = write("second");
    write("third");
    run(migrate().arg("--cut-over")).success();
    new.put("later", "1");
    let assert_refused = || {
        for time in [&before_the_copy, &during_a_pause] {
            for command in ["get key --rev", "undo key --yes --to", "history key --before"] {
                let line = format!("{command} {time}");
                let text = new.ctl(&line.split(' ').collect::<Vec<_>>()).failure();
                assert!(text.contains("Specify a revision instead: "), "{line}: {text}");
            }
        }
    };
    assert_refused();
    assert_eq!(new.ctl(&["get", "key", "--rev=0s", "--print-value-only"]).success(), "third\n");
    let revision = new.put("later", "2");
    wait_for_copy(&new);
    new.ctl(&["compaction", &revision.to_string()]).success();
    assert_refused();
    for time in [&before_the_copy, &during_a_pause] {
        let text = read_backup(&backup, &["get", "key", "--rev", time]).failure();
        assert!(text.contains("Specify a revision instead: "), "{text}");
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
    wait_for("status", &format!("complete up to revision {},", member.revision()));
    member.kill();

    let read = |arguments: &[&str]| {
        let mut command = program("quoratectl");
        run(command.args(arguments).arg(&key_flag).arg("--from-backup").arg(&backup))
    };
    let expected = ["created Deployment", "spec.replicas 1 → 2", "spec.replicas 2 → 3", "deleted"];
    assert_eq!(summaries(&read(&["changes"]).success()), expected);
    assert_eq!(summaries(&read(&["changes", "--since=4", "--until=6"]).success()), expected[1..3]);
    let history = read(&["history", KEY]).success();
    assert_eq!(history.matches(" GMT").count(), 4, "{history}");
    let history = read(&["history", KEY, "--before=6", "--limit=1"]).success();
    assert!(history.starts_with("revision 4,") && history.ends_with("1 → 2\n"), "{history}");
    assert!(read(&["get", KEY, "--rev=4"]).success().contains(&deployment(2)));
    assert!(!read(&["get", KEY]).success().contains(KEY));
    let mut command = program("quoratectl");
    command.env("ETCD_BACKUP_KEY_FILE", &key_file).args(["history", KEY, "--from-backup"]);
    assert_eq!(run(command.arg(&backup)).success().matches(" GMT").count(), 4);
    assert!(read(&["get", KEY, "--rev=99"]).text.contains("does not contain revision 99"));
    assert!(read(&["recover", KEY]).success().contains("replicas: 3"));
    assert!(read(&["recover", KEY, "--at=3"]).success().contains("replicas: 1"));

    // SCAN-1: without the log, the copies show what is missing.
    for file in walk(&timeline_folder(&backup).join("log"))? {
        fs::write(file, "damaged")?;
    }
    let damaged = read(&["changes"]).text;
    assert!(damaged.contains(" are not in the backup"), "{damaged}");
    assert!(damaged.contains("is corrupt"), "{damaged}");
    assert_eq!(read(&["recover", KEY]).code, Some(1));
    Ok(())
}

/// A member that takes a full copy each second, and its backup.
fn member_with_backup() -> (Member, PathBuf) {
    let [mut member] = Member::group();
    let backup = member.path("backup");
    member.start(&[&format!("--backup-to={}", backup.display()), "--backup-interval=1s"]);
    member.wait_ready();
    wait_for_copy(&member);
    (member, backup)
}

fn wait_for_copy(member: &Member) {
    let row = format!("Z  {} ", member.revision());
    wait_until("a full copy", || member.ctl(&["backup", "list"]).text.contains(&row));
}

fn read_backup(backup: &Path, arguments: &[&str]) -> Output {
    run(program("quoratectl").args(arguments).arg("--from-backup").arg(backup))
}

/// The objects in a folder of a backup, each with its log index and revision.
fn objects(backup: &Path, folder: &str) -> anyhow::Result<Vec<(PathBuf, u64, u64)>> {
    let parse = |file: PathBuf| {
        let mut numbers = file.file_name()?.to_str()?.split('-').map(str::parse);
        let (index, revision) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        Some((file, index, revision))
    };
    Ok(walk(&timeline_folder(backup).join(folder))?.into_iter().filter_map(parse).collect())
}

/// Ends the log of a backup with a damaged chunk that is dated some hours from now.
fn append_damage(backup: &Path, revision: u64, hours: u128) -> anyhow::Result<PathBuf> {
    let all = [objects(backup, "log")?, objects(backup, "full")?].concat();
    let index = all.iter().map(|(_, index, _)| index + 1).max().unwrap_or(1);
    let time = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() + hours * 3_600_000;
    let name = format!("log/{index:020}-{revision}-{time}-{index}-1");
    let file = timeline_folder(backup).join(name);
    fs::write(&file, "damaged")?;
    Ok(file)
}

/// A backup whose revisions 2 and 3 create and delete [`KEY`].
fn backup_of_a_deletion() -> (Member, PathBuf) {
    let (mut member, backup) = member_with_backup();
    member.put(KEY, &deployment(1));
    member.ctl(&["del", KEY]).success();
    wait_for_copy(&member);
    member.stop().success();
    (member, backup)
}

#[test]
fn damage_after_the_last_full_copy_fails_each_read_that_reaches_it() -> anyhow::Result<()> {
    let (_member, backup) = backup_of_a_deletion();
    append_damage(&backup, 9, 0)?;
    for (arguments, found) in [
        (&["changes"][..], "created Deployment"),
        (&["history", KEY], "replicas: 1"),
        (&["history", "unknown"], "may be incomplete"),
        (&["recover", KEY], "replicas: 1"),
    ] {
        let text = read_backup(&backup, arguments).failure();
        let is_noted = text.contains("revisions 4 to 9 are not in the backup");
        assert!(is_noted && text.contains(found), "{text}");
    }
    let text = read_backup(&backup, &["get", KEY]).failure();
    assert!(text.contains("to read up to revision 3 "), "{text}");
    for arguments in [
        &["changes", "--since=2", "--until=3"][..],
        &["history", KEY, "--before=4"],
        &["get", KEY, "--rev=2"],
    ] {
        read_backup(&backup, arguments).success();
    }
    Ok(())
}

#[test]
fn recover_searches_the_last_day_of_a_backup() -> anyhow::Result<()> {
    let (_member, backup) = backup_of_a_deletion();
    let finds = |arguments: &[&str]| read_backup(&backup, arguments).text.contains("replicas: 1");
    let chunk = append_damage(&backup, 4, 23)?;
    assert!(finds(&["recover", KEY]));
    fs::remove_file(chunk)?;
    append_damage(&backup, 4, 25)?;
    assert!(!finds(&["recover", KEY]));
    assert!(finds(&["recover", KEY, "--since=2"]));
    Ok(())
}

#[test]
fn history_fills_a_gap_in_the_log_from_a_later_copy_or_names_it() -> anyhow::Result<()> {
    let (mut member, backup) = member_with_backup();
    let write = |revisions: [u32; 3]| revisions.map(|number| member.put(KEY, &deployment(number)));
    assert_eq!(write([2, 3, 4]), [2, 3, 4]);
    wait_for_copy(&member);
    write([5, 6, 7]);
    member.ctl(&["compaction", "7"]).success();
    member.put(KEY, &deployment(8));
    wait_for_copy(&member);
    member.kill();
    fs::remove_dir_all(timeline_folder(&backup).join("log"))?;
    for (file, _, revision) in objects(&backup, "full")? {
        if ![1, 4, 8].contains(&revision) {
            fs::remove_file(file)?;
        }
    }
    let history = |flag| {
        let output = read_backup(&backup, &["history", KEY, flag]);
        let lines = output.text.lines();
        let revisions = lines.filter_map(|line| line.strip_prefix("revision ")?.get(..1));
        let has_gap = output.text.contains("revisions 5 to ");
        assert_eq!(output.code, Some(has_gap.into()), "{}", output.text);
        (revisions.collect::<String>(), has_gap)
    };
    assert_eq!(history("--before=4"), ("32".into(), false));
    assert_eq!(history("--before=7"), ("432".into(), true));
    assert_eq!(history("--limit=1"), ("8".into(), false));
    assert_eq!(history("--limit=9"), ("8432".into(), true));
    read_backup(&backup, &["changes"]).failure();
    Ok(())
}

#[test]
fn damage_before_the_first_write_of_a_period_is_not_taken_for_a_young_backup() -> anyhow::Result<()>
{
    let (mut member, backup) = member_with_backup();
    member.put(KEY, &deployment(1));
    member.ctl(&["del", KEY]).success();
    member.ctl(&["compaction", "3"]).success();
    let other = "/registry/deployments/shop/other";
    member.put(other, &deployment(2));
    member.ctl(&["del", other]).success();
    wait_for_copy(&member);
    member.kill();
    fs::remove_dir_all(timeline_folder(&backup).join("log"))?;
    for (file, _, revision) in objects(&backup, "full")? {
        if ![1, 5].contains(&revision) {
            fs::remove_file(file)?;
        }
    }
    for arguments in [&["changes"][..], &["recover", "--namespace=shop"]] {
        let text = read_backup(&backup, arguments).failure();
        let is_noted = text.contains("revisions 2 to 3 are not in the backup");
        assert!(is_noted && text.contains(other), "{text}");
    }
    for (file, _, revision) in objects(&backup, "full")? {
        if revision == 1 {
            fs::write(file, "damaged")?;
        }
    }
    let text = read_backup(&backup, &["history", KEY]).failure();
    assert!(text.contains("are not in the backup"), "{text}");
    Ok(())
}

#[test]
fn a_format_that_cannot_hide_a_secret_needs_the_flag() {
    let ([member], key) = (cluster(&[]), "/registry/secrets/shop/login");
    member.put(key, r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"login"}}"#);
    for command in [&["history", key][..], &["undo", "--revision=2", "--dry-run"]] {
        let text = member.ctl(&[command, &["-w=json"]].concat()).failure();
        assert!(text.contains("add --show-secrets"), "{text}");
        member.ctl(&[command, &["-w=json", "--show-secrets"]].concat()).success();
    }
}

/// DETAILS-1.
#[test]
fn a_listing_shows_and_searches_values_except_those_of_kubernetes() {
    let [member] = cluster(&[]);
    let revision = member.put("/a/long", &format!("{}Needle", "x".repeat(1_000)));
    member.put("/a/secret", "k8s\0needle");
    let mut request = json!({"prefix": base64("/a/"), "with_details": true});
    let details = &member.call("inspect/names", request.clone())["details"];
    assert_eq!(int(&details[0]["revision"]), revision);
    assert_eq!(details[0]["excerpt"], base64("x".repeat(200)));
    assert!(details[1]["excerpt"].is_null() && details[1]["is_object"] == true, "{details}");

    request["contains"] = "needle".into();
    request["search_values"] = true.into();
    let page = member.call("inspect/names", request);
    assert_eq!(page["names"], json!([base64("/a/long")]));
    assert_eq!(page["details"][0]["excerpt"], base64(format!("{}Needle", "x".repeat(30))));
    assert_eq!(page["details"][0]["match_offset"], 30);
    assert_eq!(page["details"][0]["match_bytes"], 6);
}

/// A list without the deletion would look complete (CHANGES-1).
#[test]
fn a_member_that_lags_never_misses_a_deletion_silently() {
    let members: [Member; 3] = cluster(&[]);
    let follower = members.iter().position(|member| !member.is_leader()).unwrap();
    let (follower, other) = (&members[follower], &members[(follower + 1) % 3]);
    let padding = "x".repeat(1_000_000);
    for arguments in [["recover", KEY], ["changes", "--prefix=/registry/"]] {
        follower.signal(Signal::STOP);
        (0..8).for_each(|_| _ = other.put("padding", &padding));
        let deletion = other.put(KEY, &deployment(1)) + 1;
        other.ctl(&["del", KEY]).success();
        let since = format!("--since={deletion}");
        follower.signal(Signal::CONT);
        let text =
            follower.ctl(&[arguments[0], arguments[1], &since, "--command-timeout=60s"]).text;
        let is_found = text.contains("deleted at revision") || summaries(&text) == ["deleted"];
        assert!(is_found || text.contains("may be missing"), "{text}");
    }
}

/// The member cannot confirm that its history is current (CHANGES-1).
#[test]
fn a_member_without_a_quorum_answers_and_says_that_writes_may_be_missing() {
    let [member, mut second, mut third] = cluster(&[]);
    member.put(KEY, &deployment(1));
    member.ctl(&["del", KEY]).success();
    second.kill();
    third.kill();
    for (arguments, found) in [
        // The member waits for a quorum for longer than this timeout.
        (&["recover", KEY, "--command-timeout=2s"][..], "replicas: 1"),
        (&["changes", "--command-timeout=60s"], "created Deployment"),
    ] {
        let text = member.ctl(arguments).failure();
        let is_noted = text.contains("writes after revision 3 may be missing");
        assert!(is_noted && text.contains(found), "{text}");
    }
}

#[test]
fn recover_selects_by_label_among_many_pages() {
    let [member] = cluster(&[]);
    for batch in 0..30 {
        let puts = (0..100).map(|number| {
            let metadata = json!({"labels": {"number": number.to_string()}});
            let value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata});
            // Most keys only fill the pages.
            let namespace = if number < 2 { "shop" } else { "bank" };
            let key = format!("/registry/pods{batch}/{namespace}/{number}");
            json!({"request_put": {"key": base64(&key), "value": base64(value.to_string())}})
        });
        member.call("kv/txn", json!({"success": puts.collect::<Vec<_>>()}));
    }
    let count = |moment| {
        let output = member.ctl(&["recover", "-n", "shop", "-l", "number=1", moment]);
        output.success().matches("kind: Pod").count()
    };
    assert_eq!(count("--at=0s"), 30);
    member.ctl(&["del", "--prefix", "/registry/"]).success();
    assert_eq!(["--since=1d", "--at=21"].map(count), [30, 20]);
}

#[test]
fn recover_connects_within_the_usual_timeout() {
    let closed = Port::reserve();
    let arguments = ["recover", KEY, "--command-timeout=100ms", "--endpoints", &closed.url()];
    let text = run(program("quoratectl").args(arguments)).failure();
    assert!(text.contains("cannot connect"), "{text}");
}
