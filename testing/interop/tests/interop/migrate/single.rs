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
            command.arg("--stall-timeout=90s");
        }
        command.args(flags.split_whitespace()).args(super::confirmations(flags));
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
fn a_prefix_of_an_etcd_is_copied_and_etcd_stays_writable() {
    let pair = Pair::start(&[], &[]);
    pair.old.put_leased("/part/leased", 7, 600);
    pair.old.put("key", "old");
    pair.migrate("--prefix=/part/ --cut-over").success();
    let keys = pair.new.ctl(&["get", "", "--prefix", "--keys-only"]);
    assert_eq!(keys.success().trim(), "/part/leased");
    assert!(is_writable(&pair.old) && is_writable(&pair.new));
}
