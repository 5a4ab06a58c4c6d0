//! `quorate migrate` and `quorate util import` with a real etcd.

mod copy;
mod cut_over;
mod history;
mod verify;

use std::process::Command;

use quorate_programs::needs::{ETCD, needs};
use quorate_testkit::{Member, Output, Process, base64, cluster, etcd_cluster, int, program, run};
use serde_json::{Value, json};

/// The member id of the alarm with which a cut-over stops the writes of etcd.
const ALARM_OWNER: u64 = u64::from_be_bytes(*b"\0quorate");

/// An etcd, and the cluster to migrate it to.
struct Pair {
    old: Member,
    new: Member,
}

impl Pair {
    fn start(old_flags: &[&str], new_flags: &[&str]) -> Self {
        needs([ETCD]);
        let ([old], [new]) = (etcd_cluster(old_flags), cluster(new_flags));
        Self { old, new }
    }

    fn command(&self, flags: &str) -> Command {
        let mut command = program("quorate");
        command.args(["migrate", "--from", &self.old.url(), "--to", &self.new.url()]);
        if !flags.contains("--stall-timeout") {
            // The machine may be busy.
            command.arg("--stall-timeout=90");
        }
        command.args(flags.split_whitespace());
        command
    }

    fn migrate(&self, flags: &str) -> Output {
        run(&mut self.command(flags))
    }

    /// Starts a migration, and waits until it has printed `text`.
    fn spawn(&self, flags: &str, text: &str) -> Process {
        let process = Process::spawn(&mut self.command(flags));
        process.wait_for_log(text);
        process
    }

    /// Copies etcd, and stops.
    fn copy(&self, flags: &str) {
        self.spawn(flags, "the copy is complete");
    }
}

fn is_writable(member: &Member) -> bool {
    member.try_call("kv/put", json!({"key": base64("probe")})).is_ok()
}

fn put_op(key: &str, value: &str) -> Value {
    json!({"request_put": {"key": base64(key), "value": base64(value)}})
}

fn delete_op(key: &str, range_end: &str) -> Value {
    json!({"request_delete_range": {"key": base64(key), "range_end": base64(range_end)}})
}

fn compact(member: &Member) {
    member.call("kv/compaction", json!({"revision": member.revision(), "physical": true}));
}

fn set_alarm(member: &Member, action: &str, alarm: &str) {
    let id = ALARM_OWNER.to_string();
    member.call("maintenance/alarm", json!({"action": action, "memberID": id, "alarm": alarm}));
}

/// The latest revision, and all keys at `revision`; 0 for the latest.
fn keys(member: &Member, revision: i64) -> (i64, Value) {
    let all = json!({"key": base64("\0"), "range_end": base64("\0"), "revision": revision});
    let mut response = member.call("kv/range", all);
    (int(&response["header"]["revision"]), response["kvs"].take())
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[test]
fn an_etcd_moves_into_a_tenant_and_back() {
    let pair = Pair::start(&[], &[]);
    let in_tenant = |args: &[&str]| pair.new.ctl(&[&["--tenant=a"], args].concat()).success();
    for name in ["a", "part"] {
        pair.new.ctl(&["tenant", "create", name]).success();
    }
    pair.old.put_leased("/part/leased", 7, 600);
    pair.old.put("key", "old");
    pair.migrate("--to-tenant=part --prefix=/part/ --cut-over").success();
    let keys = pair.new.ctl(&["--tenant=part", "get", "", "--prefix", "--keys-only"]);
    assert_eq!(keys.success().trim(), "/part/leased");

    pair.migrate("--to-tenant=a --cut-over").success();
    assert!(in_tenant(&["get", "key"]).contains("old"));
    assert!(!is_writable(&pair.old) && pair.new.revision() == 1);
    pair.migrate("--to-tenant=a --confirm-switch").success();
    in_tenant(&["put", "key", "new"]);
    pair.migrate("--to-tenant=a --back --cut-over").success();
    assert_eq!(pair.old.get("key").as_deref(), Some("new"));
}

#[test]
fn a_return_of_the_default_store_says_that_tenants_stay() {
    let pair = Pair::start(&[], &[]);
    pair.migrate("--cut-over").success();
    pair.new.ctl(&["tenant", "create", "a"]).success();
    let output = pair.migrate("--back --cut-over").success();
    assert!(output.contains("still serves 1 tenant:"), "{output}");
}
