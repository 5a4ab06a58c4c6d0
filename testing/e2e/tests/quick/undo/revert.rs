//! An undo or a bulk write is reverted at any size, after a restart, and from the backup.

use quorate_testkit::stored::{ROOT_PASSWORD, Sample, start_as_root};
use quorate_testkit::{Member, base64, cluster, int, server, wait_until};
use serde_json::{Value, json};

use super::{compact, ctl, keys_at, start_with_backup};
use crate::backup::wait_for_backup;

/// Writes a previewed bulk write in steps, and returns the arguments that revert it.
fn write_steps(member: &Member, mut request: Value, preview: &Value) -> String {
    let preview_revision = int(&preview["header"]["revision"]);
    request["shown_revision"] = preview_revision.into();
    request["in_steps"] = true.into();
    loop {
        request["next_key"] =
            member.call("inspect/bulk-write", request.clone())["next_key"].clone();
        if request["next_key"].is_null() {
            break;
        }
    }
    match preview["operation_id"].as_u64() {
        Some(id) => format!("undo --revert {preview_revision} --operation {id} --in-steps --yes"),
        None => format!("undo --revert {preview_revision} --in-steps --yes"),
    }
}

fn bulk_write(member: &Member, request: Value) -> String {
    let preview = member.call("inspect/bulk-write", request.clone());
    write_steps(member, request, &preview)
}

fn deletion(prefix: &str) -> Value {
    json!({"delete_prefix": base64(prefix)})
}

fn import(keys: impl Iterator<Item = String>) -> Value {
    let puts: Vec<_> = keys.map(|key| json!({"key": base64(key), "value": base64("1")})).collect();
    json!({"puts": puts})
}

fn count(member: &Member) -> i64 {
    let request = json!({"key": "AA==", "range_end": "AA==", "count_only": true});
    int(&member.call("kv/range", request)["count"])
}

/// Leaves a compacted value in the log, so that the next defragmentation writes a checkpoint.
fn leave_garbage(member: &Member) {
    member.put("garbage", &"x".repeat(100));
    member.call("kv/deleterange", json!({"key": base64("garbage")}));
    compact(member);
}

/// Restarts from a checkpoint, so that the member does not apply the earlier commands again. Needs
/// [`leave_garbage`].
fn restart_from_checkpoint(member: &mut Member) {
    let checkpoints = member.metric("quorate_checkpoints_total");
    member.call("maintenance/defragment", json!({}));
    wait_until("a checkpoint", || member.metric("quorate_checkpoints_total") > checkpoints);
    member.restart();
    member.wait_ready();
}

/// UNDOMARK-1.
#[test]
fn more_than_16_384_keys_are_reverted_after_a_restart() {
    let [mut member] = cluster(&[]);
    leave_garbage(&member);
    let revert_small = bulk_write(&member, import(["/small".to_owned()].into_iter()));
    bulk_write(&member, import((0..17_000).map(|number| format!("/big/{number:020}"))));
    let revert = bulk_write(&member, deletion("/big/"));
    assert_eq!(count(&member), 1);
    restart_from_checkpoint(&mut member);

    let rows = ctl(&member, "changes").success();
    assert!(rows.lines().next().unwrap().contains("deleted 17000 keys under /big/"), "{rows}");
    let text = ctl(&member, &revert).success();
    assert_eq!(count(&member), 17_001);
    ctl(&member, &revert_small).success();
    let (_, revert_again) = text.split_once("to revert this: quoratectl ").unwrap();
    ctl(&member, &format!("{} --yes", revert_again.lines().next().unwrap())).success();
    assert_eq!(count(&member), 0);
}

/// UNDO-11.
#[test]
fn two_deletions_with_the_same_preview_are_two_operations() {
    let [member] = cluster(&[]);
    for key in ["/a/1", "/a/2", "/b/1", "/b/2"] {
        member.put(key, "1");
    }
    let preview_revision = member.revision();
    let previews = ["/a/", "/b/"].map(|prefix| member.call("inspect/bulk-write", deletion(prefix)));
    let revert = write_steps(&member, deletion("/a/"), &previews[0]);
    write_steps(&member, deletion("/b/"), &previews[1]);

    let rows = ctl(&member, "changes").success();
    assert!(rows.contains("2 keys under /a/") && rows.contains("2 keys under /b/"), "{rows}");
    let text = ctl(&member, &format!("undo --revert {preview_revision} --yes")).failure();
    assert!(text.contains(&format!("--operation {}", previews[1]["operation_id"])), "{text}");
    let mistyped = ctl(&member, "undo --revert 2 --operation 1 --yes");
    mistyped.assert_refusal("found no write of operation 1");
    ctl(&member, &revert).success();
    assert_eq!(keys_at(&member, 0).into_keys().collect::<Vec<_>>(), ["/a/1", "/a/2"]);
}

#[test]
fn steps_on_both_sides_of_a_compaction_are_reverted_from_the_backup() {
    let mut member = start_with_backup("--enable-v2");
    leave_garbage(&member);
    member.put("/a/old", "old");
    let preview_revision = member.revision();
    let write = |member: &Member, keys: &[&str]| {
        let mut request = import(keys.iter().map(|key| (*key).to_owned()));
        request["import_id"] = 7.into();
        let id = member.call("inspect/bulk-write", request.clone())["operation_id"].clone();
        let preview =
            json!({"header": {"revision": preview_revision.to_string()}, "operation_id": id});
        write_steps(member, request, &preview)
    };
    let revert = write(&member, &["/a/old", "/a/new"]);
    write(&member, &["/a/changed"]);
    member.put("/a/changed", "newer");
    let other = member.put("/a/other", "1");
    assert_eq!(write(&member, &["/a/late"]), revert);
    wait_for_backup(&member);
    member.call("kv/compaction", json!({"revision": other, "physical": true}));
    restart_from_checkpoint(&mut member);

    assert!(ctl(&member, &revert).failure().contains("1 key was changed again"));
    let text = ctl(&member, &format!("{revert} --keep-newer")).success();
    assert!(text.contains("source: the backup"), "{text}");
    let expected = [("/a/changed", "newer"), ("/a/old", "old"), ("/a/other", "1")];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(keys_at(&member, 0), expected.into());
}

#[test]
fn a_compacted_folder_deletion_is_reverted_from_the_backup() {
    let member = start_with_backup("--enable-v2");
    for name in ["a", "b", "c"] {
        member.v2("PUT", &format!("keys/dir/{name}"), "value=1");
    }
    let before = keys_at(&member, 0);
    let revert = bulk_write(&member, deletion("/dir/"));
    member.put("/later", "1");
    wait_for_backup(&member);
    compact(&member);
    ctl(&member, &revert).success();
    ctl(&member, "del /later").success();
    assert_eq!(keys_at(&member, 0), before);
}

#[test]
fn before_the_consent_a_restart_refuses_the_revert_instead_of_doing_a_part() {
    let sample = Sample::unpack("format-7");
    let mut members = sample.members(&server());
    start_as_root(&mut members);
    let user = format!("--user=root:{ROOT_PASSWORD}");
    leave_garbage(&members[0]);
    let revert = bulk_write(&members[0], import(["/before".to_owned()].into_iter()));
    assert!(!revert.contains("--operation"), "{revert}");
    ctl(&members[0], &format!("{revert} --dry-run {user}")).success();
    restart_from_checkpoint(&mut members[0]);
    let text = ctl(&members[0], &format!("{revert} {user}")).failure();
    assert!(text.contains("no longer knows which writes"), "{text}");

    wait_until("the consent", || {
        ctl(&members[0], &format!("upgrade finish {user}")).code == Some(0)
    });
    members[0].log_in("root", ROOT_PASSWORD);
    leave_garbage(&members[0]);
    let revert = bulk_write(&members[0], import(["/after".to_owned()].into_iter()));
    restart_from_checkpoint(&mut members[0]);
    ctl(&members[0], &format!("{revert} {user}")).success();
}

#[test]
fn a_user_with_one_prefix_sees_that_a_change_was_larger_and_undoes_a_part() {
    let [mut member] = cluster(&["--bcrypt-cost=4"]);
    let keys = ["/app/a", "/readable/a", "/secret/a"];
    let puts = keys.map(|key| json!({"request_put": {"key": base64(key), "value": base64("1")}}));
    let revision = int(&member.call("kv/txn", json!({"success": puts}))["header"]["revision"]);
    for line in [
        "role add app",
        "role grant-permission app --prefix readwrite /app/",
        "role grant-permission app --prefix read /readable/",
        "role add root",
        "user add root:secret",
        "user add ann:secret",
        "user grant-role root root",
        "user grant-role ann app",
        "auth enable",
    ] {
        ctl(&member, line).success();
    }
    let rows = ctl(&member, "changes --user=ann:secret").success();
    assert!(rows.contains("created 2 keys") && rows.contains("you may not read"), "{rows}");
    let undo = format!("undo --revision {revision} --yes --user=ann:secret");
    assert!(ctl(&member, &undo).failure().contains("add --only-permitted-keys"));
    let text = ctl(&member, &format!("{undo} --only-permitted-keys")).success();
    assert!(text.contains("/readable/a: skipped, you may not write this key"), "{text}");
    assert!(text.contains("keys that you may not read") && !text.contains("/secret"), "{text}");
    member.log_in("root", "secret");
    assert_eq!(keys_at(&member, 0).into_keys().collect::<Vec<_>>(), keys[1..]);
}
