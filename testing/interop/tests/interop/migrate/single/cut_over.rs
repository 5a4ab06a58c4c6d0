//! Cut-overs in both directions: locks, failures and writes of stray clients.

use quorate_testkit::{Member, Process, Signal, base64, cluster, int, program, run, wait_until};
use serde_json::json;

use super::{Pair, assert_contains, is_writable, set_alarm};

/// Waits until a new lease and a new v2 key with this TTL have expired.
fn wait_for_expiry(member: &Member, ttl_s: i64) {
    member.put_leased("clock", 99, ttl_s);
    assert_eq!(member.v2("PUT", "keys/clock", &format!("value=1&ttl={ttl_s}")).status, 201);
    wait_until("expiry", || member.get("clock").is_none() && member.get("/clock").is_none());
}

/// Returns clusters whose cut-over cannot finish, because the last writes exceed the quota.
fn beyond_the_quota() -> Pair {
    let pair = Pair::start(&[], &["--quota-backend-bytes=1000000"]);
    pair.old.put("a", "1");
    pair.copy("");
    for key in ["b", "c", "d", "e"] {
        pair.old.put(key, &"x".repeat(600_000));
    }
    pair
}

/// Renews short leases in etcd until the command has succeeded, and returns its output.
fn migrate_with_leases(pair: &Pair, flags: &str, leases: &[u64]) -> String {
    let mut migration = Process::spawn(&mut pair.command(flags));
    wait_until("the end of the migration", || {
        for id in leases {
            pair.old.call("lease/keepalive", json!({"ID": id}));
        }
        !migration.is_running()
    });
    migration.wait().success()
}

#[test]
fn copied_leases_and_ttls_expire_only_after_a_renewal_or_the_confirmation() {
    let mut pair = Pair::start(&["--enable-v2"], &[]);
    pair.old.v2("PUT", "keys/lock", "value=1&ttl=600");
    assert_contains(&pair.migrate("--confirm-switch").success(), "0 copied leases");
    pair.old.put_leased("stays", 1, 8);
    pair.old.put_leased("switches", 2, 8);
    let output = migrate_with_leases(&pair, "--cut-over --with-v2", &[1, 2]);
    assert_contains(&output, "--confirm-switch");
    pair.new.call("lease/keepalive", json!({"ID": 2}));
    wait_until("the end of the renewed lease", || pair.new.get("switches").is_none());
    pair.new.stop();
    pair.new.start(&[]);
    pair.new.wait_ready();
    wait_for_expiry(&pair.new, 2);
    assert!(pair.new.get("stays").is_some());
    let report = pair.new.ctl(&["doctor"]).failure();
    assert_contains(&report, "1 leases from etcd are paused and will not expire: 0000000000000001");
    assert_contains(&report, "1 v2 TTLs from etcd are paused and will not expire");

    pair.migrate("--confirm-switch").success();
    wait_until("the end of the idle lease", || pair.new.get("stays").is_none());
    assert!(!pair.new.ctl(&["doctor"]).text.contains("migration:"));
}

// BACK-2.
#[test]
fn after_a_return_only_etcd_renews_leases() {
    let pair = Pair::start(&[], &[]);
    pair.old.put_leased("lock", 1, 600);
    pair.migrate("--cut-over").success();
    let renewals = || pair.old.metric("etcd_debugging_lease_renewed_total");
    let before = renewals();
    pair.migrate("--back --cut-over").success();
    assert!(renewals() > before);
    let renewal = pair.new.stream("lease/keepalive", r#"{"ID": 1}"#).unwrap();
    assert_contains(&renewal.text(), "read-only");
}

// BACK-1.
#[test]
fn back_stops_after_a_foreign_write_at_the_same_revision() {
    let pair = Pair::start(&[], &[]);
    pair.old.put("a", "1");
    pair.migrate("--cut-over").success();
    let mut back = pair.spawn("--back", "were equal");
    back.signal(Signal::STOP);
    assert_eq!(pair.new.put("order", "paid"), pair.old.put("stray", "1"));
    back.signal(Signal::CONT);
    assert_contains(&back.wait().failure(), "a write of its own");
    assert!(is_writable(&pair.new) && !is_writable(&pair.old));
}

#[test]
fn a_cut_over_without_progress_releases_etcd() {
    let pair = beyond_the_quota();
    let error = pair.migrate("--cut-over --stall-timeout=5s").failure();
    assert_contains(&error, "no progress for 5 s");
    assert_contains(&error, "etcd accepts writes again");
    assert!(is_writable(&pair.old) && !is_writable(&pair.new));

    // CUTOVER-2: this may be the alarm of a cut-over to another cluster.
    set_alarm(&pair.old, "ACTIVATE", "CORRUPT");
    let error = pair.migrate("--cut-over --stall-timeout=5s").failure();
    assert_contains(&error, "because of an earlier cut-over");
    assert!(!is_writable(&pair.old));
}

// CUTOVER-2.
#[test]
fn without_the_new_cluster_etcd_is_released_only_by_the_process_that_stopped_it() {
    let mut pair = beyond_the_quota();
    let mut cut_over = pair.spawn("--cut-over", "etcd now rejects v3 writes");
    pair.new.kill();
    cut_over.signal(Signal::TERM);
    assert_contains(&cut_over.wait().failure(), "etcd accepts writes again");
    assert!(is_writable(&pair.old));

    set_alarm(&pair.old, "ACTIVATE", "CORRUPT");
    let error = pair.migrate("--cut-over --stall-timeout=5s").failure();
    assert_contains(&error, "etcd is still read-only");
    let flags = "--without-v2 --confirm-retention --abort --force";
    assert_contains(&error, &format!("--to {} {flags}", pair.new.url()));
    assert_contains(&pair.migrate("--abort").failure(), "add --force");
    assert!(!is_writable(&pair.old));
    pair.migrate("--abort --force").success();
    assert!(is_writable(&pair.old));
}

#[test]
fn a_return_without_progress_leaves_the_new_cluster_writable() {
    let pair = Pair::start(&[], &[]);
    pair.old.put_leased("lock", 1, 8);
    migrate_with_leases(&pair, "--cut-over", &[1]);
    // A single member of etcd cannot restart a lease that has expired during the alarm.
    let ttl = || int(&pair.old.call("lease/timetolive", json!({"ID": 1}))["TTL"]);
    wait_until("an expired lease", || ttl() < 0);
    let mut back = Process::spawn(&mut pair.command("--back --cut-over --stall-timeout=5s"));
    assert_contains(&back.wait().failure(), "no progress");
    assert!(is_writable(&pair.new) && !is_writable(&pair.old));
}

#[test]
fn abort_never_leaves_both_clusters_writable() {
    let unused = Pair::start(&[], &[]);
    unused.old.put("a", "1");
    unused.migrate("--cut-over").success();
    unused.migrate("--abort").success();
    assert!(is_writable(&unused.old) && !is_writable(&unused.new));

    let used = Pair::start(&[], &[]);
    used.migrate("--cut-over").success();
    used.new.put("a", "1");
    assert_contains(&used.migrate("--abort").failure(), "--back --cut-over");
    assert!(!is_writable(&used.old) && is_writable(&used.new));
}

#[test]
fn abort_releases_etcd_only_for_the_right_cluster() {
    let pair = Pair::start(&[], &[]);
    let [unrelated] = cluster(&[]);
    let [rehearsal] = cluster(&[]);
    let migrate_to = |target: &Member, flag: &str| {
        let mut command = program("quorate");
        command.args(["migrate", "--from", &pair.old.url(), "--to", &target.url(), flag]);
        command
    };
    pair.old.put_leased("lock", 1, 600);
    Process::spawn(&mut migrate_to(&rehearsal, "--without-v2")).wait_for_log("copy is complete");
    pair.migrate("--cut-over").success();
    pair.new.put("k", "new");

    for target in [&unrelated, &rehearsal] {
        let error = run(&mut migrate_to(target, "--abort")).failure();
        assert_contains(&error, "no cut-over from that etcd");
    }
    unrelated.put("k", "its own");
    assert_contains(&run(&mut migrate_to(&unrelated, "--cut-over")).failure(), "check --to.");
    // The copy would lack the write to the first target.
    let error = run(migrate_to(&rehearsal, "--cut-over").arg("--without-v2")).failure();
    assert_contains(&error, "may be missing the writes of clients that have switched");
    assert!(!is_writable(&rehearsal));
    assert_contains(&pair.migrate("--abort").failure(), "To discard them, permanently shut down");
    assert!(!is_writable(&pair.old));
}

#[test]
fn a_repeated_cut_over_reports_deleted_v2_keys() {
    let pair = Pair::start(&["--enable-v2"], &[]);
    pair.old.put("/d/v3", "1");
    for (path, form) in [("a/key", ""), ("b", ""), ("d/key", ""), ("d/lock", "&ttl=600")] {
        pair.old.v2("PUT", &format!("keys/{path}"), &format!("value=1{form}"));
    }
    pair.migrate("--cut-over --with-v2").success();
    pair.new.put("/d/later", "1");
    pair.migrate("--cut-over --with-v2").success();
    let root = format!("Basic {}", base64("root:quorate-migrate"));
    // The error names the first difference.
    for path in ["/d/lock", "/d/key", "/b", "/a"] {
        let url = format!("/v2/keys{path}?recursive=true");
        assert_eq!(pair.old.http("DELETE", &url, &[("Authorization", &root)], "").status, 200);
        let error = pair.migrate("--cut-over --with-v2").failure();
        assert_contains(&error, &format!("differ in the v2 key {path:?}"));
    }
    assert!(!is_writable(&pair.old));
}

#[test]
fn abort_fails_if_the_new_cluster_refuses_its_login() {
    let pair = Pair::start(&[], &["--bcrypt-cost=4"]);
    pair.migrate("--cut-over").success();
    pair.new.ctl(&["user", "add", "root:secret"]).success();
    pair.new.ctl(&["auth", "enable"]).success();
    assert_contains(&pair.migrate("--abort").failure(), "nothing was changed");
    assert!(!is_writable(&pair.old));
    pair.migrate("--abort --to-user=root:secret").success();
    assert!(is_writable(&pair.old));
}

#[test]
fn later_commands_know_that_v2_keys_were_copied_beside_v3_keys() {
    let pair = Pair::start(&["--enable-v2"], &[]);
    pair.old.put("a", "1");
    pair.old.v2("PUT", "keys/d/key", "value=1");
    pair.migrate("--cut-over --with-v2").success();
    assert_contains(&pair.migrate("--cut-over --without-v2").failure(), "add --with-v2");
    // Clients are back at etcd, so a return that cannot work must not take it from them.
    pair.migrate("--abort").success();
    let error = pair.migrate("--back --cut-over").failure();
    assert_contains(&error, "cannot be copied back");
    assert!(is_writable(&pair.old) && !is_writable(&pair.new));
}

#[test]
fn a_return_that_loses_the_new_cluster_stops_the_writes_of_etcd() {
    let mut pair = Pair::start(&["--quota-backend-bytes=500000"], &[]);
    pair.migrate("--cut-over").success();
    // The return cannot finish, because this exceeds the quota of etcd.
    pair.new.put("a", &"x".repeat(600_000));
    let mut back = pair.spawn("--back --cut-over", "database space exceeded");
    pair.new.kill();
    back.signal(Signal::TERM);
    assert_contains(&back.wait().failure(), "--abort");
    let alarms = pair.old.call("maintenance/alarm", json!({}));
    assert_contains(&alarms.to_string(), "CORRUPT");
}

#[test]
fn the_prompt_for_a_password_is_not_a_stall() {
    let pair = Pair::start(&[], &[]);
    let flags = "--cut-over --stall-timeout=5s --without-auth --from-user=root";
    let mut cut_over = pair.spawn(flags, "Password:");
    std::thread::sleep(std::time::Duration::from_secs(6));
    cut_over.write("secret\n");
    // Later steps may stall on a busy machine.
    let text = cut_over.wait().text;
    assert!(!text.contains("Nothing was changed"), "{text}");
}
