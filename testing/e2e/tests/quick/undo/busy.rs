//! Undo while other clients write and watch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use fastrand::Rng;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::mvccpb::event::EventType;
use quorate_testkit::{Member, base64, cluster, grpc, int, seed};
use serde_json::json;
use tokio_stream::StreamExt as _;

use super::{Keys, compact, ctl, delete_prefix, keys_at, text};

/// Each folder has this many keys. Other clients write only the first few again.
const KEY_COUNT: usize = 40;
const CONTENDED_KEYS: usize = 8;
/// The keys that nobody writes again exceed a gRPC message.
const LARGE_VALUE_BYTES: usize = 150_000;
/// A write of this key ends the watchers.
const LAST_KEY: &str = "/small/last";

/// Writes a small key through v2, and a large one through v3.
fn write(member: &Member, key: &str, value: &str) {
    if key.starts_with("/small/") {
        let response = member.v2("PUT", &format!("keys{key}"), &format!("value={value}"));
        assert!(response.status < 300, "{}", response.text());
    } else {
        member.put(key, value);
    }
}

/// Builds a copy of all keys from events, with gRPC's default limit of 4 MiB for a message.
fn watch_v3(member: &Member) -> Keys {
    grpc::runtime().unwrap().block_on(async {
        let create = WatchCreateRequest { start_revision: 1, ..grpc::watcher_between("/", "0") };
        let requests = tokio_stream::iter([grpc::watch(create)]).chain(tokio_stream::pending());
        let mut client = WatchClient::new(grpc::channel(member.client.number).unwrap());
        let mut responses = client.watch(requests).await.unwrap().into_inner();
        let mut copy = Keys::new();
        while !copy.contains_key(LAST_KEY) {
            for event in responses.message().await.unwrap().unwrap().events {
                let is_deletion = event.r#type() == EventType::Delete;
                let pair = event.kv.unwrap();
                if is_deletion {
                    copy.remove(&text(&pair.key));
                } else {
                    copy.insert(text(&pair.key), text(&pair.value));
                }
            }
        }
        copy
    })
}

/// Builds a copy of the small keys with long polls, which return one event for each index.
fn watch_v2(member: &Member) -> Keys {
    let mut copy = Keys::new();
    let mut index = 2;
    while !copy.contains_key(LAST_KEY) {
        let path = format!("keys/small?wait=true&recursive=true&waitIndex={index}");
        let event: serde_json::Value =
            serde_json::from_str(&member.v2("GET", &path, "").text()).unwrap();
        let node = &event["node"];
        let key = node["key"].as_str().unwrap();
        match node["value"].as_str() {
            Some(value) => _ = copy.insert(key.to_owned(), value.to_owned()),
            None => copy.retain(|name, _| name != key && !name.starts_with(&format!("{key}/"))),
        }
        index = node["modifiedIndex"].as_i64().unwrap() + 1;
    }
    copy
}

/// Writes contended keys of a folder, at least once. Returns their last values.
fn keep_writing(member: &Member, folder: &str, mut rng: Rng, is_done: &AtomicBool) -> Keys {
    let mut written = Keys::new();
    for number in 0..10_000 {
        let key = format!("{folder}{:02}", rng.usize(..CONTENDED_KEYS) * 5);
        let value = format!("newer-{number}");
        write(member, &key, &value);
        written.insert(key, value);
        if is_done.load(Ordering::Relaxed) {
            break;
        }
    }
    written
}

/// Deletes a folder, and undoes that while another client writes it. Returns that client's keys.
fn undo_beside_a_writer(member: &Member, folder: &str, rng: Rng) -> Keys {
    let mistake = if folder == "/small/" {
        member.v2("DELETE", "keys/small?recursive=true", "").text();
        member.revision()
    } else {
        delete_prefix(member, folder)
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(|| keep_writing(member, folder, rng, &is_done));
        let output =
            ctl(member, &format!("undo --revision {mistake} --keep-newer --in-steps --yes"));
        is_done.store(true, Ordering::Relaxed);
        output.success();
        writer.join().unwrap()
    })
}

/// No write is lost, in whatever order it meets the undo (UNDO-1), and the watchers see each
/// restored key (UNDO-8, UNDO-9).
#[test]
fn watchers_of_both_versions_follow_undos_beside_other_writers() {
    let [member] = cluster(&[]);
    let mut rng = Rng::with_seed(seed());
    let (v2_copy, v3_copy, mut expected) = thread::scope(|scope| {
        let v2_watcher = scope.spawn(|| watch_v2(&member));
        let v3_watcher = scope.spawn(|| watch_v3(&member));
        // The watchers must also end if the undos fail.
        let operator = scope.spawn(|| {
            let mut expected = Keys::new();
            for number in 0..KEY_COUNT {
                expected.insert(format!("/small/{number:02}"), number.to_string());
                expected.insert(format!("/large/{number:02}"), "x".repeat(LARGE_VALUE_BYTES));
            }
            expected.iter().for_each(|(key, value)| write(&member, key, value));
            // The second round undoes the deletion of keys that an undo has written.
            for folder in ["/small/", "/large/", "/small/"] {
                expected.extend(undo_beside_a_writer(&member, folder, rng.fork()));
            }
            expected
        });
        let expected = operator.join();
        write(&member, LAST_KEY, "1");
        (v2_watcher.join().unwrap(), v3_watcher.join().unwrap(), expected.unwrap())
    });
    expected.insert(LAST_KEY.to_owned(), "1".to_owned());
    assert!(keys_at(&member, 0) == expected, "the store differs");
    assert!(v3_copy == expected, "the v3 watcher's copy differs");
    expected.retain(|key, _| key.starts_with("/small/"));
    assert_eq!(v2_copy, expected);
}

#[test]
fn a_key_that_changes_after_the_preview_cancels_the_undo_unless_newer_values_are_kept() {
    let [member] = cluster(&[]);
    for key in ["k/a", "k/b", "k/c"] {
        member.put(key, "old");
    }
    let mistake = delete_prefix(&member, "k/");
    let shown = member.put("k/a", "before the preview");
    member.put("k/b", "after the preview");
    let request = json!({"revision": mistake, "shown_revision": shown, "overwrite": true});
    let error = member.try_call("inspect/undo", request).unwrap_err();
    assert!(error.contains("k/b") && error.contains("nothing was written"), "{error}");

    let request = json!({"revision": mistake, "shown_revision": shown, "keep_newer": true});
    let outcome = member.call("inspect/undo", request);
    assert_eq!([int(&outcome["restored"]), int(&outcome["changed_again"])], [1, 2]);
    let values: Vec<_> = keys_at(&member, 0).into_values().collect();
    assert_eq!(values, ["before the preview", "after the preview", "old"]);
}

#[test]
fn the_chooser_finds_a_deletion_behind_routine_writes() {
    let [member] = cluster(&[]);
    member.put("/config/a", "1");
    member.put("/config/b", "1");
    let mistake = delete_prefix(&member, "/config/");
    member.put_leased("/lock", 7, 600);
    for number in 0..30 {
        member.put(&format!("/jobs/{number}"), "1");
    }
    for number in 0..20 {
        member.put("/hot", &number.to_string());
        member.put("/jobs/0", "1");
        member.call("kv/put", json!({"key": base64("/lock"), "lease": 7}));
    }
    let list = ctl(&member, "undo").failure();
    for expected in [
        "(19 updates since revision ",
        &format!("Z  {mistake}  deleted 2 keys under /config/\n"),
        "not listed: 20 writes that changed no value, 20 writes of keys with a lease or TTL",
    ] {
        assert!(list.contains(expected), "{expected}: {list}");
    }
}

#[test]
fn the_steps_of_an_undo_are_one_row_and_the_printed_command_reverts_only_them() {
    let [member] = cluster(&[]);
    for name in ["a", "b", "c"] {
        write(&member, &format!("/small/{name}"), "1");
    }
    member.v2("DELETE", "keys/small?recursive=true", "").text();
    let mistake = member.revision();
    let text = ctl(&member, &format!("undo --revision {mistake} --yes --in-steps")).success();
    assert!(text.contains("not atomic: 3 keys were written through the v2 API"), "{text}");
    assert_eq!(member.revision(), mistake + 3);
    let rows = ctl(&member, "changes").success();
    let row = rows.lines().next().unwrap();
    assert!(row.contains(&format!("undo of {mistake}")) && row.contains("(3 steps"), "{row}");

    write(&member, "/small/c", "newer");
    write(&member, "/small/other", "1");
    let (_, rest) = text.split_once("to revert what this command writes: quoratectl ").unwrap();
    let revert = format!("{} --yes", rest.lines().next().unwrap());
    assert!(ctl(&member, &revert).failure().contains("1 key was changed again"));
    ctl(&member, &format!("{revert} --keep-newer")).success();
    assert_eq!(keys_at(&member, 0).into_keys().collect::<Vec<_>>(), ["/small/c", "/small/other"]);

    compact(&member);
    assert!(ctl(&member, &revert).failure().contains("is compacted"));
}

#[test]
fn two_undos_with_the_same_preview_are_not_reverted_together() {
    let [member] = cluster(&[]);
    let mistakes = ["a/1", "b/1"].map(|key| member.put(key, "1"));
    let revision = member.revision();
    for mistake in mistakes {
        member.call("inspect/undo", json!({"revision": mistake, "shown_revision": revision}));
    }
    let revert = format!("undo --revert {revision} --yes");
    assert!(ctl(&member, &revert).failure().contains("several undos"));
    ctl(&member, &format!("{revert} --prefix a/")).success();
    assert_eq!(keys_at(&member, 0).into_keys().collect::<Vec<_>>(), ["a/1"]);
}

#[test]
fn an_undo_may_use_the_reserve_of_the_quota() {
    let [member] = cluster(&["--quota-backend-bytes=4000000"]);
    let value = "x".repeat(100_000);
    for number in 0..30 {
        member.put("hot", &format!("{value}{number}"));
    }
    for number in 0..7 {
        member.put(&format!("k/{number}"), &value);
    }
    let mistake = delete_prefix(&member, "k/");
    ctl(&member, &format!("undo --revision {mistake} --yes")).success();
    assert_eq!(member.get("k/6"), Some(value));
}

#[test]
fn a_rollback_of_all_keys_leads_with_its_deletions_and_skips_the_key_of_the_api_server() {
    let [member] = cluster(&[]);
    let target = member.put("compact_rev_key", "1");
    for key in ["compact_rev_key", "a", "b"] {
        member.put(key, "2");
    }
    let target = target.to_string();
    let text = member.ctl(&["undo", "--prefix", "", "--to", &target, "--yes"]).success();
    let first_line = text.lines().next().unwrap();
    assert!(first_line.starts_with("Roll back to revision 2, written "), "{text}");
    assert!(first_line.ends_with("): 2 keys to delete, 1 key skipped"), "{text}");
    assert_eq!(keys_at(&member, 0), Keys::from([("compact_rev_key".into(), "2".into())]));
}
