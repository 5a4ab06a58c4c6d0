//! `quorate migrate` moves a tenant, or copies a prefix into one.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use quorate_testkit::{Member, Process, Signal, base64, int, program, run, wait_until};
use serde_json::{Value, json};

use super::{Client, assert_fails, ctl, now, path, start, wait_for_backup};

pub(super) fn migrate([from, to]: [&Member; 2], flags: &str) -> Command {
    let mut command = program("quorate");
    command.args(["migrate", "--from", &from.url(), "--to", &to.url(), "--stall-timeout=90"]);
    command.args(flags.split_whitespace());
    command
}

fn revisions(message: &Value) -> Vec<i64> {
    let events = message["result"]["events"].as_array().into_iter().flatten();
    events.map(|event| int(&event["kv"]["mod_revision"])).collect()
}

/// MOVE-1, MOVE-2
#[test]
fn a_tenant_moves_under_load_and_its_watch_resumes() {
    let [old, new, third] = [&["a", "b"][..], &[], &[]].map(|tenants| start(tenants, &[]));
    let clients = [Client(&old, "a"), Client(&new, "a")];
    let [source, target] = clients;
    ctl(&old, "tenant set a --max-keys=7777").success();
    source.put_leased("leased", 7, 600);
    let (id, first) = (source.id(), source.revision() + 1);
    let watch = source.watch(first);
    let (is_done, last) = (AtomicBool::new(false), AtomicI64::new(0));
    std::thread::scope(|scope| {
        // Like a proxy that tries both clusters. No acknowledged revision may come twice.
        scope.spawn(|| {
            for client in clients.iter().cycle().take(20_000).take_while(|_| !is_done.load(Relaxed))
            {
                match client.try_put("k", "v") {
                    Ok(revision) => assert!(last.swap(revision, Relaxed) < revision),
                    Err(_) => std::thread::sleep(std::time::Duration::from_millis(5)),
                }
            }
        });
        let follower = Process::spawn(&mut migrate([&old, &new], "--from-tenant=a"));
        follower.wait_for_log("the copy is complete");
        assert!(target.try_call("kv/range", &json!({"key": base64("k")})).is_err());
        drop(follower);
        let resumed = ctl(&new, "tenant set a --suspended=false");
        assert_fails(resumed, "not found");
        ctl(&new, "tenant clone a rescued").success();
        assert!(Client(&new, "rescued").try_put("k", "anonymous").is_err());
        let onto_itself = run(&mut migrate([&old, &old], "--from-tenant=a --cut-over"));
        assert_fails(onto_itself, "the same cluster");
        ctl(&old, "--tenant a role add late").success();
        println!("{}", run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success());
        let moved_at = target.revision();
        wait_until("a write to the target", || last.load(Relaxed) > moved_at);
        is_done.store(true, Relaxed);
    });

    // The source has closed the watch, perhaps within a message.
    let text = watch.text();
    let messages = text.lines().filter_map(|line| serde_json::from_str(line).ok());
    let mut seen: Vec<_> = messages.flat_map(|message| revisions(&message)).collect();
    let (mut watch, last) =
        (target.watch(seen.last().map_or(first, |revision| revision + 1)), target.revision());
    while seen.last() < Some(&last) {
        let message = watch.message().unwrap();
        assert!(message["result"]["canceled"].is_null(), "{message}");
        seen.extend(revisions(&message));
    }
    assert_eq!(seen, (first..=last).collect::<Vec<_>>());
    assert_eq!(target.id(), id);
    assert!(ctl(&new, "tenant show a").success().contains("7777"));
    assert!(ctl(&new, "--tenant a role list").success().contains("late"));
    assert_eq!(int(&target.call("lease/timetolive", &json!({"ID": 7}))["grantedTTL"]), 600);

    assert!(source.try_put("k", "v").is_err());
    Client(&old, "b").put("k", "v");
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    assert_fails(run(&mut migrate([&old, &new], "--from-tenant=a --abort")), "will never serve");
    assert_fails(
        run(&mut migrate([&old, &third], "--from-tenant=a --cut-over")),
        "to a third cluster",
    );
    assert_fails(run(&mut migrate([&new, &old], "--from-tenant=a --cut-over")), "delete it there");
    ctl(&old, "tenant delete a").success();
    run(&mut migrate([&new, &old], "--from-tenant=a --cut-over")).success();
    assert_eq!(source.put("k", "back"), last + 1);

    let file = path(&old, "a.db");
    ctl(&old, &format!("--tenant a snapshot save {file}")).success();
    ctl(&old, &format!("tenant restore a --from-snapshot {file}")).success();
    let repeated = run(&mut migrate([&new, &old], "--from-tenant=a --cut-over"));
    assert_fails(repeated, "has already moved");
}

#[test]
fn a_move_keeps_v2_nodes_and_users_and_lets_leases_expire() {
    let (old, new) = (start(&["a", "users"], &[]), start(&[], &[]));
    let (source, target) = (Client(&old, "a"), Client(&new, "a"));
    source.v2("PUT", "/dir/k", "value=v&ttl=600");
    run(&mut migrate([&old, &new], "--from-tenant=a")).success();
    source.put_leased("leased", 7, 3);
    source.v2("PUT", "/empty", "dir=true");
    ctl(&old, "tenant set a --suspended").success();
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    assert!(target.try_put("k", "suspended").is_err());
    ctl(&new, "tenant set a --suspended=false").success();
    assert_eq!(target.v2("GET", "/empty", "")["node"]["dir"], true);
    assert!(target.v2("GET", "/dir/k", "")["node"]["ttl"].as_u64() > Some(400));
    wait_until("the expiry", || target.get("leased").is_none());

    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(&old, &format!("--tenant users {line}")).success();
    }
    run(&mut migrate([&old, &new], "--from-tenant=users --cut-over")).success();
    let users = Client(&new, "users");
    assert!(users.try_put("k", "v").is_err());
    users.call("auth/authenticate", &json!({"name": "root", "password": "secret"}));
}

#[test]
fn a_nearly_full_tenant_with_v2_ttls_is_restored_cloned_and_moved() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    ctl(&old, "tenant set a --quota-bytes=300000").success();
    let form = format!("ttl=600&value={}", "x".repeat(10_000));
    for key in 0..24 {
        Client(&old, "a").v2("PUT", &format!("/dir/{key}"), &form);
    }
    let file = path(&old, "a.db");
    ctl(&old, &format!("--tenant a snapshot save {file}")).success();
    ctl(&old, &format!("tenant restore a --from-snapshot {file}")).success();
    ctl(&old, "tenant clone a b").success();
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    for client in [Client(&old, "b"), Client(&new, "a")] {
        assert!(client.v2("GET", "/dir/23", "")["node"]["ttl"].is_u64());
        client.put("small", "fits");
        let refusal = client.try_put("large", &"x".repeat(100_000)).unwrap_err();
        assert!(refusal.contains("space exceeded"), "{refusal}");
    }
}

// MIRROR-3
#[test]
fn a_tenant_moves_only_when_its_copied_leases_can_expire() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    old.put_leased("lock", 7, 600);
    let migrate = |members, flags| run(&mut migrate(members, flags));
    migrate([&old, &old], "--prefix=l --to-tenant=a --cut-over").success();
    let early = migrate([&old, &new], "--from-tenant=a --cut-over");
    assert_fails(early, "--confirm-switch");
    migrate([&old, &old], "--to-tenant=a --confirm-switch").success();
    migrate([&old, &new], "--from-tenant=a --cut-over").success();
}

/// MOVE-1
#[test]
fn a_source_that_has_lost_a_move_does_not_move_again() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    let id = Client(&old, "a").id();
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    // As after a recovery from a member that has missed the move.
    ctl(&old, "tenant delete a").success();
    old.call("inspect/tenant/change", json!({"name": "a", "id": id}));
    for flags in ["--from-tenant=a --cut-over", "--from-tenant=a --abort"] {
        assert_fails(run(&mut migrate([&old, &new], flags)), "clients used last");
    }
}

#[test]
fn a_move_does_not_replace_a_tenant_and_an_abort_does_not_end_a_suspension() {
    let (old, new) = (start(&["a"], &[]), start(&["a"], &[]));
    let cut_over = run(&mut migrate([&old, &new], "--from-tenant=a --cut-over"));
    assert_fails(cut_over, "exists");
    ctl(&old, "tenant set a --suspended").success();
    run(&mut migrate([&old, &new], "--from-tenant=a --abort")).success();
    assert!(Client(&old, "a").try_put("k", "v").is_err());
    assert_eq!(Client(&new, "a").put("k", "v"), 2);
}

#[test]
fn a_prefix_gets_its_revisions_and_only_its_leases() {
    let (old, new) = (start(&[], &[]), start(&["a"], &[]));
    let (target, flags) = (Client(&new, "a"), "--prefix=/a/ --to-tenant=a");
    old.put_leased("/a/leased", 1, 600);
    old.put_leased("/b/leased", 2, 600);
    ctl(&old, "role add of-b").success();
    (0..1_000).for_each(|_| _ = old.put("/b/k", "v"));
    let mistyped = run(&mut migrate([&old, &new], "--prefix=/A/ --to-tenant=a"));
    assert_fails(mistyped, "no key in etcd starts with --prefix");
    ctl(&new, "tenant set a --max-keys=1").success();
    let limited = run(&mut migrate([&old, &new], flags));
    assert!(limited.text.contains("warning: etcd was never compacted"), "{}", limited.text);
    assert_fails(limited, "set a --max-keys` with a value above 1");
    assert_fails(ctl(&new, "doctor"), "a is an unfinished migration target");
    ctl(&new, "tenant set a --max-keys=100").success();
    let follower = Process::spawn(&mut migrate([&old, &new], flags));
    follower.wait_for_log("the copy is complete");
    old.put("/a/k", "v");
    let revision = old.put("/b/k", "v");
    wait_until("the revision", || target.revision() == revision);
    drop(follower);
    old.put_leased("/a/late", 3, 600);
    old.put_leased("/a0", 4, 600);
    assert_fails(
        run(&mut migrate([&old, &new], "--prefix=/b/ --to-tenant=a")),
        "already a copy of",
    );

    let cut_over = || run(migrate([&old, &new], flags).arg("--cut-over"));
    cut_over().success();
    let range = json!({"key": base64("/a/"), "range_end": base64("/a0")});
    assert_eq!(target.keys(), old.call("kv/range", range)["kvs"]);
    let leases = target.call("lease/leases", &json!({}))["leases"].take();
    assert_eq!(leases, json!([{"ID": "1"}, {"ID": "3"}]));
    assert!(!ctl(&new, "--tenant a role list").success().contains("of-b"));
    assert_eq!(target.put("/a/k", "new"), old.put("/b/k", "others go on"));
    assert!(!cut_over().success().contains("deleted"));
    ctl(&old, "del /a/late").success();
    let warning = "1 keys under the prefix were deleted";
    assert!(cut_over().success().contains(warning));
    old.put("/a/k", "stray");
    assert_fails(cut_over(), "a client wrote \"/a/k\"");
}

/// MOVE-1
#[test]
fn no_moment_of_a_moved_tenant_is_restored_in_the_old_cluster() {
    let [old, new] = [&["a"][..], &[]].map(|tenants| start(tenants, &[]));
    let (revision, before_move) = (Client(&old, "a").put("k", "v"), now());
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    assert_fails(ctl(&old, "doctor"), "a has moved to another cluster");
    ctl(&old, "tenant delete a --force").success();
    wait_for_backup(&old);
    let restore = format!("tenant restore a --from-backup {}", path(&old, "backup"));
    for at in [String::new(), format!("--at={revision}")] {
        assert_fails(ctl(&old, &format!("{restore} {at}")), "has moved");
    }
    // A later tenant of that name does not hide the move.
    ctl(&old, "tenant create a").success();
    ctl(&old, "tenant delete a").success();
    wait_for_backup(&old);
    let forced = format!("{restore} --at={before_move} --force");
    assert_fails(ctl(&old, &forced), "has moved");
    wait_for_backup(&new);
    let restore = format!("tenant restore a --from-backup {}", path(&new, "backup"));
    assert_fails(ctl(&old, &restore), "the backup belongs to another cluster");
    ctl(&old, &format!("{restore} --force")).success();
}

#[test]
fn a_time_when_the_tenant_was_elsewhere_is_restored_only_by_force() {
    let [old, new] = [&["a"][..], &[]].map(|tenants| start(tenants, &[]));
    Client(&old, "a").put("k", "v");
    ctl(&old, "tenant set a --suspended").success();
    let move_tenant = |clusters| run(&mut migrate(clusters, "--from-tenant=a --cut-over"));
    let text = move_tenant([&old, &new]).success();
    assert!(text.contains("stays suspended"), "{text}");
    let (away, backup) = (now(), path(&old, "backup"));
    ctl(&old, "tenant delete a").success();
    move_tenant([&new, &old]).success();
    wait_for_backup(&old);
    let restore = format!("tenant restore a --from-backup {backup} --at={away}");
    assert_fails(ctl(&old, &restore), "was served by another cluster");
    ctl(&old, &format!("{restore} --force")).success();
}

#[test]
fn a_migration_does_not_continue_in_a_later_tenant_of_the_same_name() {
    let [old, new] = [&[][..], &["a"]].map(|tenants| start(tenants, &[]));
    old.put("secret", "1");
    let mut follower = Process::spawn(&mut migrate([&old, &new], "--prefix=s --to-tenant=a"));
    follower.wait_for_log("the copy is complete");
    follower.signal(Signal::STOP);
    ctl(&new, "tenant delete a --force").success();
    ctl(&new, "tenant create a --open").success();
    old.put("secret", "2");
    follower.signal(Signal::CONT);
    follower.wait().failure();
    assert_eq!(Client(&new, "a").put("k", "own"), 2);
}
