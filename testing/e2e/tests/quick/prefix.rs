//! `quorate migrate --prefix`, from a shared Quorate cluster.

use quorate_testkit::{Process, base64, cluster, program, run, wait_until};
use serde_json::json;

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[test]
fn a_prefix_gets_its_revisions_and_only_its_leases() {
    let [old] = cluster(&[]);
    let [new] = cluster(&[]);
    let migrate = |prefix: &str| {
        let mut command = program("quorate");
        command.args(["migrate", "--from", &old.url(), "--to", &new.url(), "--prefix", prefix]);
        // The machine may be busy.
        command.arg("--stall-timeout=90s");
        command
    };
    old.put_leased("/a/leased", 1, 600);
    old.put_leased("/b/leased", 2, 600);
    old.ctl(&["role", "add", "of-b"]).success();
    (0..1_000).for_each(|_| _ = old.put("/b/k", "v"));
    assert_contains(&run(&mut migrate("/A/")).failure(), "no key in etcd starts with --prefix");

    let follower = Process::spawn(&mut migrate("/a/"));
    follower.wait_for_log("the copy is complete");
    assert_contains(&follower.log(), "etcd was never compacted");
    old.put("/a/k", "v");
    let revision = old.put("/b/k", "v");
    wait_until("the revision", || new.revision() == revision);
    drop(follower);
    old.put_leased("/a/late", 3, 600);
    old.put_leased("/a0", 4, 600);
    assert_contains(&run(&mut migrate("/b/")).failure(), "already a copy of");

    assert_contains(&run(migrate("/a/").arg("--cut-over")).failure(), "--confirm-retention");
    let cut_over = || run(migrate("/a/").args(["--cut-over", "--confirm-retention"]));
    cut_over().success();
    let everything = json!({"key": base64("\0"), "range_end": base64("\0")});
    let prefix = json!({"key": base64("/a/"), "range_end": base64("/a0")});
    assert_eq!(new.call("kv/range", everything)["kvs"], old.call("kv/range", prefix)["kvs"]);
    assert_eq!(new.call("lease/leases", json!({}))["leases"], json!([{"ID": "1"}, {"ID": "3"}]));
    assert!(!new.ctl(&["role", "list"]).success().contains("of-b"));
    assert_eq!(new.put("/a/k", "new"), old.put("/b/k", "others continue"));

    // The leases of the stopped clients end, but any other deletion is a lost write.
    old.ctl(&["lease", "revoke", "3"]).success();
    cut_over().success();
    old.ctl(&["del", "/a/k"]).success();
    assert_contains(&cut_over().failure(), "a client deleted \"/a/k\"");
    old.put("/a/k", "stray");
    assert_contains(&cut_over().failure(), "a client wrote \"/a/k\"");
}
