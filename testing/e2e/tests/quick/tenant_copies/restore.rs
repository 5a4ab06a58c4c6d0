//! `quoratectl tenant restore` and `clone`.

use std::process::Command;

use quorate_testkit::{Member, Process, base64, http, int, program, run, wait_until};
use serde_json::{Value, json};

use super::{Client, assert_fails, ctl, now, path, start, wait_for_backup};

fn names(member: &Member) -> Vec<String> {
    let list = ctl(member, "tenant list").success();
    let names = list.lines().skip(1).filter_map(|line| line.split(' ').next());
    names.map(str::to_owned).collect()
}

/// RESTORE-1
#[test]
fn a_restore_replaces_one_tenant_and_ends_only_its_streams() {
    let member = start(&["a", "b"], &[]);
    let (a, b) = (Client(&member, "a"), Client(&member, "b"));
    // More than one batch.
    for number in 0..5 {
        a.put(&format!("big{number}"), &"v".repeat(100_000));
    }
    a.put("k", "old");
    a.put("k", "saved");
    a.put_leased("leased", 7, 600);
    ctl(&member, "--tenant a role add saved").success();
    let (keys, id, file) = (a.keys(), a.id(), path(&member, "a.db"));
    ctl(&member, &format!("--tenant a snapshot save {file}")).success();
    ctl(&member, "--tenant a role delete saved").success();
    a.call("lease/revoke", &json!({"ID": 7}));
    let last = a.put("k", "lost");
    let (watch_a, mut watch_b) = (a.watch(0), b.watch(0));

    for _ in 0..2 {
        let before = a.revision();
        ctl(&member, &format!("tenant restore a --from-snapshot {file}")).success();
        assert_eq!((a.keys(), a.id()), (keys.clone(), id.clone()));
        assert!(a.revision() > before && a.is_compacted(last + 1));
    }
    assert!(!watch_a.text().contains("events"));
    assert_eq!(int(&a.call("lease/timetolive", &json!({"ID": 7}))["grantedTTL"]), 600);
    assert!(ctl(&member, "--tenant a role list").success().contains("saved"));
    b.put("k", "b");
    assert!(watch_b.message().unwrap()["result"]["events"].is_array());
    assert_eq!(names(&member), ["a", "b"]);
}

#[test]
fn a_clone_has_a_new_id_and_its_leases_and_v2_ttls_run() {
    let member = start(&["a"], &[]);
    let (a, copy) = (Client(&member, "a"), Client(&member, "copy"));
    let first = a.put("k", "first");
    a.put("k", "second");
    ctl(&member, "tenant clone a plain").success();
    let plain = Client(&member, "plain");
    assert_eq!((plain.keys(), plain.revision()), (a.keys(), a.revision()));
    assert!(plain.id() != a.id() && !plain.is_compacted(first));
    assert_fails(ctl(&member, "tenant clone a plain"), "already exists");

    let dir = a.v2("PUT", "/empty", "dir=true&ttl=600");
    a.v2("PUT", "/dir/kept", "value=kept");
    a.v2("PUT", "/dir/short", "value=short&ttl=3");
    a.put_leased("leased", 7, 3);
    // Stops both from expiring in the original.
    ctl(&member, "tenant set a --suspended").success();
    ctl(&member, "tenant clone a copy").success();
    let copied = &copy.v2("GET", "/empty", "")["node"];
    assert_eq!(copied["createdIndex"], dir["node"]["createdIndex"]);
    assert!(copied["ttl"].as_u64() > Some(400), "{copied}");
    wait_until("the expiry", || copy.get("leased").or(copy.get("/dir/short")).is_none());
    assert_eq!(copy.get("/dir/kept").as_deref(), Some("kept"));
}

#[test]
fn a_tenant_from_the_backup_is_compared_by_its_checksum() {
    let member = start(&["a"], &[]);
    let (a, copy) = (Client(&member, "a"), Client(&member, "copy"));
    let delete = |key: &str| a.call("kv/deleterange", &json!({"key": base64(key)}));
    for key in ["compacted", "replaced", "deleted", "kept"] {
        a.put(key, &key.repeat(50_000));
    }
    delete("compacted");
    a.call("kv/compaction", &json!({"revision": a.revision()}));
    let old = a.put("replaced", "old");
    delete("deleted");
    a.put_leased("leased", 7, 600);
    let (keys, at) = (a.keys(), a.revision());
    a.v2("PUT", "/empty", "dir=true&ttl=600");
    a.v2("PUT", "/dir/short", "value=short&ttl=600");
    wait_for_backup(&member);
    let backup = path(&member, "backup");
    ctl(&member, &format!("tenant clone a copy --from-backup {backup} --at={at}")).success();
    assert!(copy.keys() == keys && !copy.is_compacted(old));
    ctl(&member, &format!("tenant clone a latest --from-backup {backup}")).success();
    for path in ["/empty", "/dir/short"] {
        assert!(Client(&member, "latest").v2("GET", path, "")["node"]["ttl"].as_u64() > Some(400));
    }
    assert_eq!(member.metric("etcd_disk_backend_snapshot_duration_seconds_count"), Some(0.0));
}

#[test]
fn a_tenant_returns_to_any_moment_of_the_backup_also_after_its_deletion() {
    let member = start(&["a"], &[]);
    let (a, backup) = (Client(&member, "a"), path(&member, "backup"));
    let restore = |at: &str| ctl(&member, &format!("tenant restore a --from-backup {backup} {at}"));
    ctl(&member, "tenant set a --max-keys=77").success();
    let (first, id) = (a.put("k", "first"), a.id());
    a.put("k", "second");
    let time = now();
    a.put("k", "third");
    wait_for_backup(&member);
    for (at, expected) in [(first.to_string(), "first"), (time.clone(), "second")] {
        restore(&format!("--at={at}")).success();
        assert_eq!(a.get("k").as_deref(), Some(expected));
    }

    let last = a.put("k", "last");
    ctl(&member, "tenant delete a --force").success();
    // What an interrupted restore leaves in the backup.
    let copy = json!({"id": 9, "kind": "RESTORE", "tenant": {"name": "a", "id": id}});
    member.call("inspect/job/change", copy);
    ctl(&member, "job cancel 9").success();
    wait_for_backup(&member);
    restore("").success();
    assert_eq!((a.get("k").as_deref(), a.id()), (Some("last"), id));
    assert!(a.is_compacted(last + 1));
    assert!(ctl(&member, "tenant show a").success().contains("77"));

    let last = a.put("k", "later");
    ctl(&member, "tenant set a --max-keys=78 --quota-bytes=1").success();
    ctl(&member, "tenant delete a --force").success();
    wait_for_backup(&member);
    assert_fails(restore("--at=2999-01-01T00:00:00Z"), "is in the future");
    restore(&format!("--at={first}")).success();
    assert!(a.revision() > last);
    let text = ctl(&member, "tenant show a").success();
    assert!(text.split_whitespace().any(|word| word == "78"), "{text}");
    assert!(a.try_put("k", "full").unwrap_err().contains("space exceeded"));

    ctl(&member, "tenant delete a --force").success();
    ctl(&member, "tenant create a --open --max-keys=88").success();
    assert_fails(restore(&format!("--at={time}")), "belonged to another tenant");
    ctl(&member, &format!("tenant clone a old --from-backup {backup} --at={time}")).success();
    // The new tenant reaches a revision that the earlier one had, too.
    while a.put("k", "of the later tenant") < first {}
    wait_for_backup(&member);
    restore(&format!("--at={first}")).success();
    assert_eq!(a.get("k").as_deref(), Some("of the later tenant"));
    let text = ctl(&member, "tenant show old").success();
    assert!(text.split_whitespace().any(|word| word == "77"), "{text}");
    assert!(Client(&member, "old").try_put("k", "anonymous").is_err());
    ctl(&member, "tenant set old --open").success();
    assert_eq!(Client(&member, "old").get("k").as_deref(), Some("second"));
}

#[test]
fn an_outdated_backup_restores_neither_an_existing_nor_a_deleted_tenant() {
    let member = start(&["a"], &[]);
    let [backup, outdated] = ["backup", "outdated"].map(|name| path(&member, name));
    let restore = |from| ctl(&member, &format!("tenant restore a --from-backup {from}"));
    Client(&member, "a").put("k", "first");
    ctl(&member, "tenant delete a --force").success();
    wait_for_backup(&member);
    // An upload may rename a file meanwhile.
    wait_until("a copy of the backup", || {
        run(Command::new("cp").args(["-rT", &backup, &outdated])).code == Some(0)
    });
    restore(&backup).success();
    Client(&member, "a").put("k", "second");
    assert_fails(restore(&outdated), "the backup is behind");
    ctl(&member, "tenant delete a --force").success();
    assert_fails(restore(&outdated), "the backup is behind");
    wait_for_backup(&member);
    restore(&backup).success();
    assert_eq!(Client(&member, "a").get("k").as_deref(), Some("second"));
}

#[test]
fn a_time_after_the_end_of_an_outdated_backup_is_restored_only_by_force() {
    let member = start(&["a"], &[]);
    let [backup, outdated] = ["backup", "outdated"].map(|name| path(&member, name));
    let restore = |from: &str, at: &str| {
        let line = format!("tenant restore a --from-backup {from} --at={at}");
        ctl(&member, &line)
    };
    let client = Client(&member, "a");
    client.put("k", "first");
    let covered = now();
    wait_for_backup(&member);
    wait_until("a copy of the backup", || {
        run(Command::new("cp").args(["-rT", &backup, &outdated])).code == Some(0)
    });
    client.put("k", "second");
    wait_for_backup(&member);
    let later = now();
    assert_fails(restore(&outdated, &later), "the backup is behind");
    let text = restore(&backup, &later).success();
    assert!(!text.contains("missing"), "{text}");
    assert_eq!(client.get("k").as_deref(), Some("second"));
    restore(&outdated, &covered).success();
    assert_eq!(client.get("k").as_deref(), Some("first"));
}

#[test]
fn a_tenant_from_the_backup_of_another_cluster_has_its_last_settings() {
    let (lost, new) = (start(&["a"], &[]), start(&[], &[]));
    let open = Client(&lost, "a").put("k", "secret");
    Client(&lost, "a").put("k", "later");
    ctl(&lost, "tenant set a --open=false --max-keys=77").success();
    wait_for_backup(&lost);
    let backup = path(&lost, "backup");
    let restore = format!("tenant restore a --from-backup {backup} --at={open}");
    assert_fails(ctl(&new, &restore), "belongs to another cluster");
    ctl(&new, &format!("{restore} --force")).success();
    let text = ctl(&new, "tenant show a").success();
    assert!(text.split_whitespace().any(|word| word == "77"), "{text}");
    assert!(Client(&new, "a").try_put("k", "anonymous").is_err());
    assert!(ctl(&new, "--tenant=a get k").success().contains("secret"));
}

#[test]
fn a_failed_restore_changes_nothing() {
    let member = start(&["a", "big"], &[]);
    let (a, big, file) = (Client(&member, "a"), Client(&member, "big"), path(&member, "big.db"));
    for number in 0..5 {
        big.put(&format!("big{number}"), &"v".repeat(100_000));
    }
    ctl(&member, &format!("--tenant big snapshot save {file}")).success();
    let revision = a.put("k", "kept");
    let unforced = format!("tenant restore a --from-snapshot {file}");
    assert_fails(ctl(&member, &unforced), "belongs to tenant \"big\"");
    let restore = || ctl(&member, &format!("{unforced} --force"));
    for (limits, error) in [
        ("--quota-bytes=300000", "the tenant's --quota-bytes"),
        ("--quota-bytes=0 --max-keys=4", "raise --max-keys to 5"),
    ] {
        ctl(&member, &format!("tenant set a {limits}")).success();
        assert_fails(restore(), error);
        assert_eq!((a.revision(), names(&member).len()), (revision, 2));
    }

    let empty = path(&member, "default.db");
    ctl(&member, &format!("snapshot save --default-store {empty}")).success();
    let restore_empty = format!("tenant restore a --from-snapshot {empty}");
    assert_fails(ctl(&member, &restore_empty), "has no keys");

    ctl(&member, "tenant set a --max-keys=5").success();
    restore().success();
    assert_eq!(a.keys(), big.keys());
    assert_eq!(names(&member), ["a", "big"]);
}

#[test]
fn of_two_restores_at_once_one_wins_completely() {
    let member = start(&["a", "x", "y"], &[]);
    for name in ["x", "y"] {
        for number in 0..8 {
            Client(&member, name).put(&format!("{name}{number}"), &name.repeat(100_000));
        }
        ctl(&member, &format!("--tenant {name} snapshot save {}", path(&member, name))).success();
    }
    let (url, files) = (member.url(), ["x", "y"].map(|name| path(&member, name)));
    let restore = |file: &str| {
        let words =
            ["--endpoints", &url, "tenant", "restore", "a", "--force", "--from-snapshot", file];
        Process::spawn(program("quoratectl").args(words))
    };
    let outputs = files.map(|file| restore(&file)).map(|mut process| process.wait().text);
    let winners = ["x", "y"].into_iter().zip(&outputs);
    let mut winners = winners.filter(|(_, text)| text.contains("Tenant a restored"));
    let keys = Client(&member, "a").keys();
    assert!(winners.any(|(name, _)| Client(&member, name).keys() == keys), "{outputs:?}");
    assert_eq!(names(&member), ["a", "x", "y"]);
}

#[test]
fn a_restore_ends_all_logins() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "known to all members").unwrap();
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
    let member = start(&["a"], &[&tokens, "--bcrypt-cost=4"]);
    let file = path(&member, "a.db");
    for line in ["put k v", "user add root:pw", "user grant-role root root", "auth enable"] {
        ctl(&member, &format!("--tenant a {line}")).success();
    }
    ctl(&member, &format!("--tenant a snapshot save {file}")).success();
    let log_in = || {
        let login = json!({"name": "root", "password": "pw"});
        Client(&member, "a").call("auth/authenticate", &login)["token"].take()
    };
    let status = |token: &Value| {
        let headers = [("Host", "a.tenants.test"), ("Authorization", token.as_str().unwrap())];
        let body = br#"{"key":"aw=="}"#;
        http::open(member.client.number, "POST", "/v3/kv/put", &headers, body).unwrap().status
    };
    let earlier = log_in();
    assert_eq!(status(&earlier), 200);
    ctl(&member, &format!("tenant restore a --from-snapshot {file}")).success();
    assert_eq!((status(&earlier), status(&log_in())), (401, 200));
}

#[test]
fn a_suspended_tenant_is_restored_and_stays_suspended() {
    let member = start(&["a"], &[]);
    let (a, file) = (Client(&member, "a"), path(&member, "a.db"));
    a.put("k", "saved");
    ctl(&member, &format!("--tenant a snapshot save {file}")).success();
    a.put("k", "damaged");
    ctl(&member, "tenant set a --suspended").success();
    let restore = format!("tenant restore a --from-snapshot {file}");
    assert!(ctl(&member, &restore).success().contains("is still suspended"));
    ctl(&member, "--tenant a put other repaired").success();
    assert!(a.try_put("k", "v").is_err());
    ctl(&member, "tenant set a --suspended=false").success();
    assert_eq!(a.get("k").as_deref(), Some("saved"));
    assert_eq!(a.get("other").as_deref(), Some("repaired"));
}

#[test]
fn a_tenant_that_was_created_again_is_not_restored_to_no_keys() {
    let member = start(&["a"], &[]);
    let (a, list) = (Client(&member, "a"), path(&member, "tenants.txt"));
    let restore = format!("tenant restore a --from-backup {}", path(&member, "backup"));
    a.put("k", "v");
    let before_deletion = now();
    ctl(&member, "tenant delete a --force").success();
    std::fs::write(&list, "a --open").unwrap();
    ctl(&member, &format!("tenant apply {list}")).success();
    for then in [format!("{restore} --force"), "tenant delete a".to_owned()] {
        wait_for_backup(&member);
        assert_fails(ctl(&member, &restore), "delete the new tenant");
        ctl(&member, &then).success();
    }
    wait_for_backup(&member);
    assert_fails(ctl(&member, &restore), "has no keys");
    ctl(&member, &format!("{restore} --at={before_deletion}")).success();
    assert_eq!(a.get("k").as_deref(), Some("v"));
}

#[test]
fn the_holder_of_a_lock_notices_a_restore_without_waiting_for_its_ttl() {
    let member = start(&["a"], &[]);
    let (url, file) = (member.url(), path(&member, "a.db"));
    Client(&member, "a").put("k", "v");
    ctl(&member, &format!("--tenant a snapshot save {file}")).success();
    let words = ["--endpoints", &url, "--tenant=a", "lock", "--ttl=3600", "l"];
    let mut holder = Process::spawn(program("quoratectl").args(words));
    holder.wait_for_log("l/");
    ctl(&member, &format!("tenant restore a --from-snapshot {file}")).success();
    holder.wait().failure();
}
