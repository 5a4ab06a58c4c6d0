//! `undo` and `changes`, from the cluster's history and from its backup.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod busy;
mod conflicts;
mod memory;
mod objects;
mod revert;
mod v2;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use fastrand::Rng;
use quorate_programs::workspace::walk;
use quorate_testkit::{
    Member, Output, base64, bytes, cluster, grpc, int, program, run, seed, wait_until,
};
use serde_json::{Value, json};

use crate::backup::{timeline_folder, wait_for_backup, wait_for_output};

/// All keys with their values.
type Keys = BTreeMap<String, String>;

/// A member, and a reference store that never forgets.
struct World {
    member: Member,
    rng: Rng,
    /// The keys after each revision that has led to the current state.
    states: BTreeMap<i64, Keys>,
    /// The revisions that a restore has discarded.
    discarded: Vec<i64>,
    /// The first revision of the current cluster, and that of its last compaction.
    first: i64,
    compacted: i64,
}

fn ctl(member: &Member, line: &str) -> Output {
    member.ctl(&line.split(' ').collect::<Vec<_>>())
}

fn start_with_backup(flag: &str) -> Member {
    let [mut member] = Member::group();
    member.start(&[&format!("--backup-to={}", member.path("backup").display()), flag]);
    member.wait_ready();
    wait_for_output(&member, "status", "verified by a trial restore");
    member
}

/// The files in a folder of the backup, except one that is still being written.
fn objects(member: &Member, folder: &str) -> Vec<PathBuf> {
    let mut files = walk(&timeline_folder(&member.path("backup")).join(folder)).unwrap();
    let is_final = |name: &str| name.split('-').all(|part| part.parse::<u64>().is_ok());
    files.retain(|file| is_final(&file.file_name().unwrap().to_string_lossy()));
    files
}

fn compact(member: &Member) {
    member.call("kv/compaction", json!({"revision": member.revision(), "physical": true}));
}

fn delete_prefix(member: &Member, prefix: &str) -> i64 {
    let range = json!({"key": base64(prefix), "range_end": base64(format!("{prefix}~"))});
    int(&member.call("kv/deleterange", range)["header"]["revision"])
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Reads all keys at a revision; 0 is the latest.
fn keys_at(member: &Member, revision: i64) -> Keys {
    let range = json!({"key": "AA==", "range_end": "AA==", "revision": revision});
    let all = member.call("kv/range", range);
    let pairs = all["kvs"].as_array().into_iter().flatten();
    pairs.map(|pair| (text(&bytes(&pair["key"])), text(&bytes(&pair["value"])))).collect()
}

fn differing(one: &Keys, other: &Keys) -> BTreeSet<String> {
    one.keys().chain(other.keys()).filter(|key| one.get(*key) != other.get(*key)).cloned().collect()
}

impl World {
    fn keys(&self) -> Keys {
        self.states.values().last().unwrap().clone()
    }

    fn before(&self, revision: i64) -> &Keys {
        self.states.range(..revision).last().unwrap().1
    }

    /// Checks that the member has these keys, and records them if they have changed. An undo of
    /// v2's keys takes several revisions, whose states only the member knows.
    #[track_caller]
    fn expect(&mut self, keys: Keys) {
        assert_eq!(keys_at(&self.member, 0), keys);
        let last_state = *self.states.keys().last().unwrap();
        for revision in last_state.max(self.compacted) + 1..=self.member.revision() {
            let state = keys_at(&self.member, revision);
            if state != self.keys() {
                self.states.insert(revision, state);
            }
        }
    }

    fn write(&mut self) {
        let mut keys = self.keys();
        let folder = format!("/{}/", self.rng.char('a'..='c'));
        let key = format!("{folder}{}", self.rng.u8(..5));
        // Some values are in the index, and some in the log.
        let value = self.rng.u64(..).to_string().repeat(self.rng.usize(1..4));
        let choice = self.rng.u8(..10);
        match choice {
            0 => _ = delete_prefix(&self.member, &folder),
            1 => _ = self.member.v2("DELETE", &format!("keys{folder}?recursive=true"), ""),
            2..5 => _ = self.member.v2("PUT", &format!("keys{key}"), &format!("value={value}")),
            _ => _ = self.member.put(&key, &value),
        }
        if choice < 2 {
            keys.retain(|key, _| !key.starts_with(&folder));
        } else {
            keys.insert(key, value);
        }
        self.expect(keys);
    }

    /// Undoes a random revision, or rolls a prefix back to one, from the revisions in `choices`.
    fn undo(&mut self, choices: impl std::ops::RangeBounds<i64>) {
        let revisions = self.states.range(choices).map(|(revision, _)| *revision);
        let revisions: Vec<_> = revisions.filter(|revision| *revision > 1).collect();
        let Some(revision) = self.rng.choice(revisions) else { return };
        let prefix = self.rng.choice(["/", "/", "/a/", "/b/"]).unwrap();
        let mut keys = self.keys();
        let is_rollback = self.rng.bool();
        let after = &self.states[&revision];
        let target = if is_rollback { after } else { self.before(revision) };
        let mut selected = differing(target, if is_rollback { &keys } else { after });
        selected.retain(|key| key.starts_with(prefix) && keys.get(key) != target.get(key));

        let flag = if is_rollback { "--to" } else { "--overwrite --revision" };
        let command = format!("undo --yes --in-steps --prefix {prefix} {flag} {revision}");
        if !is_rollback && selected.iter().any(|key| keys.get(key) != after.get(key)) {
            let text = ctl(&self.member, &command.replace("--overwrite ", "")).failure();
            assert!(text.contains("or --overwrite"), "{command}: {text}");
        }
        let text = ctl(&self.member, &command).success();
        let is_compacted = revision - i64::from(!is_rollback) < self.compacted;
        let uses_backup = is_compacted && !selected.is_empty();
        assert_eq!(text.contains("source: the backup"), uses_backup, "{command}: {text}");
        keys.retain(|key, _| !selected.contains(key));
        keys.extend(target.clone().into_iter().filter(|(key, _)| selected.contains(key)));
        self.expect(keys);
    }

    fn compact(&mut self) {
        if self.member.revision() > self.compacted {
            wait_for_backup(&self.member);
            self.compacted = self.rng.i64(self.compacted + 1..=self.member.revision());
            self.member.call("kv/compaction", json!({"revision": self.compacted}));
        }
    }

    /// Replaces the cluster by one that lacks its last writes.
    fn restore(&mut self) {
        wait_for_backup(&self.member);
        self.member.kill();
        let recent = self.states.range(self.first..).rev().skip(1).take(8);
        let at = *self.rng.choice(recent.collect::<Vec<_>>()).unwrap().0;
        self.discarded.extend(self.states.split_off(&(at + 1)).keys());
        fs::remove_dir_all(self.member.data_dir()).unwrap();
        let mut restore = program("quorate");
        restore.args(["restore", "--continue-backup", &format!("--at={at}"), "--backup-to"]);
        run(restore.arg(self.member.path("backup")).args(self.member.identity_flags())).success();
        self.restart();
        wait_for_output(&self.member, "status", "verified by a trial restore");
        self.first = self.member.revision();
        self.compacted = self.first;
        let revision = *self.rng.choice(&self.discarded).unwrap();
        let text = ctl(&self.member, &format!("undo --yes --revision {revision}")).failure();
        assert!(text.contains("from which this cluster was restored"), "{text}");
        self.expect(self.keys());
    }

    fn restart(&mut self) {
        self.member.restart();
        self.member.wait_ready();
    }

    /// Compares the pages of the list with the revisions and their numbers of keys.
    fn check_list(&mut self) {
        let mut request = json!({"with_backup": true, "limit": self.rng.u8(3..20)});
        let mut rows = Vec::new();
        loop {
            let page = self.member.call("inspect/revisions", request.clone());
            assert!(page["gaps"].is_null(), "{page}");
            for row in page["revisions"].as_array().into_iter().flatten() {
                let counts = ["created", "updated", "deleted"].map(|name| row.get(name).map(int));
                rows.push((int(&row["revision"]), counts.iter().flatten().sum::<i64>()));
            }
            let Some(next) = page.get("next_revision") else { break };
            request["next_revision"] = next.clone();
        }
        let expected = self.states.range(2..).rev().map(|(revision, keys)| {
            (*revision, differing(self.before(*revision), keys).len() as i64)
        });
        assert_eq!(rows, expected.collect::<Vec<_>>());
    }
}

/// The list is complete (REVISIONS-1), and has no write that a restore discarded (FOLDER-6).
#[test]
fn random_undos_equal_the_reference_across_compactions_kills_and_restores() {
    let mut world = World {
        member: start_with_backup("--backup-interval=2s"),
        rng: Rng::with_seed(seed()),
        states: BTreeMap::from([(1, Keys::new())]),
        discarded: Vec::new(),
        first: 1,
        compacted: 1,
    };
    for round in 0..6 {
        if round > 0 && round % 2 == 0 {
            world.restore();
        }
        for _ in 0..5 {
            (0..5).for_each(|_| world.write());
            world.undo(..);
        }
        world.compact();
        world.write();
        if world.rng.bool() {
            world.restart();
        }
        world.undo(world.compacted + 1..);
        world.undo(world.first..=world.compacted);
        world.undo(..world.first);
    }
    world.check_list();
}

/// A gap in the backup is an error, and nothing is written (UNDO-5).
#[test]
fn a_compacted_deletion_is_undone_from_the_backup_unless_that_has_a_gap() {
    let member = start_with_backup("--backup-interval=1h");
    (0..42).for_each(|number| _ = member.put(&format!("/config/staging/{number}"), "old"));
    let time = ctl(&member, "changes").success().split(' ').next().unwrap().to_owned();
    let mistake = delete_prefix(&member, "/config/");
    wait_for_backup(&member);
    compact(&member);
    let row = format!("{mistake}  deleted 42 keys under /config/staging/\n");
    for command in ["changes", "changes --deleted", "history --prefix /config/", "undo --yes"] {
        let text = ctl(&member, command).text;
        assert!(text.contains(&row), "{command}: {text}");
    }
    assert_eq!(member.revision(), mistake, "undo never chooses by itself");
    let text = ctl(&member, "changes --prefix /other/").success();
    assert!(text.contains("no changes under /other/ since") && text.contains("backup"), "{text}");

    let undo = format!("undo --yes --prefix /config/ --to {time}");
    let chunks = objects(&member, "log");
    let contents: Vec<_> = chunks.iter().map(|chunk| fs::read(chunk).unwrap()).collect();
    chunks.iter().for_each(|chunk| fs::write(chunk, "damaged").unwrap());
    for command in [&undo, &format!("undo --yes --revision {mistake}")] {
        let text = ctl(&member, command).failure();
        assert!(text.contains("could not be read from the backup"), "{text}");
    }
    assert!(ctl(&member, "changes").failure().contains("may be incomplete"));
    assert_eq!(member.revision(), mistake);

    chunks.iter().zip(contents).for_each(|(chunk, content)| fs::write(chunk, content).unwrap());
    let text = ctl(&member, &undo).success();
    assert!(text.contains("42 keys to restore\nsource: the backup"), "{text}");
    assert_eq!(member.get("/config/staging/41").as_deref(), Some("old"));
}

#[test]
fn an_earlier_full_copy_replaces_a_corrupt_one() {
    let mut member = start_with_backup("--backup-interval=1s");
    let revision = member.put("key", "old");
    wait_for_output(&member, "list", &format!("Z  {revision} "));
    member.flags.pop();
    member.restart();
    member.wait_ready();
    let mistake = delete_prefix(&member, "key");
    compact(&member);
    wait_for_backup(&member);
    let copies = objects(&member, "full");
    fs::write(copies.iter().max().unwrap(), "damaged").unwrap();
    ctl(&member, &format!("undo --yes --revision {mistake}")).success();
    assert_eq!(member.get("key").as_deref(), Some("old"));
}

/// Rows have only readable keys (REVISIONS-2), and today's permissions count (UNDO-6).
#[test]
fn a_user_sees_and_undoes_only_own_keys_and_never_reads_the_backup() {
    let mut member = start_with_backup("--bcrypt-cost=4");
    for key in ["/a/Bill", "/a/z", "/b/bill", "/c/bills", "/d/bill"] {
        member.put(key, "1");
    }
    for line in [
        "user add root:r",
        "user add ann:a",
        "role add app",
        "role grant-permission app --prefix readwrite /a/",
        "role grant-permission app --prefix read /c/",
        "user grant-role ann app",
        "auth enable",
    ] {
        ctl(&member, line).success();
    }
    member.log_in("ann", "a");
    let page = member.call("inspect/names", json!({"contains": "BILL", "limit": 1}));
    assert_eq!(page["names"], json!([base64("/a/Bill")]));
    let page = member.call("inspect/names", json!({"contains": "BILL", "from": page["next"]}));
    assert_eq!((&page["names"], &page["next"]), (&json!([base64("/c/bills")]), &Value::Null));
    let page = member.call("inspect/names", json!({"contains": "1", "search_values": true}));
    assert_eq!(page["names"], json!(["/a/Bill", "/a/z", "/c/bills"].map(base64)));
    member.put("/a/z", "2");
    member.log_in("root", "r");
    let mistake = delete_prefix(&member, "/");

    let as_ann = |line: &str| ctl(&member, &format!("--user=ann:a {line}"));
    for command in ["changes", "changes --deleted", "history --prefix /"] {
        let text = as_ann(command).success();
        let row = "deleted 3 keys under /  (and keys that you may not read)\n";
        assert!(text.contains(row) && !text.contains("/b/"), "{text}");
    }
    let undo = format!("undo --dry-run --revision {mistake}");
    for keys in ["", " --prefix /b/", " --prefix /c/"] {
        assert!(as_ann(&format!("{undo}{keys}")).failure().contains("permission denied"));
    }
    as_ann(&format!("{undo} --prefix /a/")).success();
    let rows = ctl(&member, "--user=root:r changes").success();
    assert!(rows.contains("5 keys under /  by root\n") && rows.contains("'2'  by ann\n"), "{rows}");

    compact(&member);
    wait_until("the same rows from the backup", || {
        ctl(&member, "--user=root:r changes").text == rows
    });
    assert!(as_ann(&format!("{undo} --prefix /a/")).failure().contains("the root role can undo"));
    assert!(!as_ann("changes").success().contains("/a/"));
    for command in [format!("get /a/Bill --rev {}", mistake - 1), "history /a/Bill".to_owned()] {
        assert!(ctl(&member, &format!("--user=root:r {command}")).success().contains("1\n"));
        let text = as_ann(&command).text;
        assert!(text.contains("compacted") && !text.contains("1\n"), "{text}");
    }
}

#[test]
fn a_large_undo_needs_consent_and_quota_and_resumes_after_a_kill() {
    let [mut member] = cluster(&["--quota-backend-bytes=30000000"]);
    let value = "x".repeat(100_000);
    let runtime = grpc::runtime().unwrap();
    runtime.block_on(async {
        let mut kv = grpc::kv(member.client.number).unwrap();
        for number in 0..200 {
            kv.put(grpc::put(format!("k/{number:03}"), &value)).await.unwrap();
        }
    });
    let time = ctl(&member, "changes --limit 1").success().split(' ').next().unwrap().to_owned();
    let mistake = delete_prefix(&member, "k/");
    let undo = format!("undo --yes --prefix k/ --to {time}");
    assert!(
        ctl(&member, &undo).failure().contains("not be atomic: to accept that, use --in-steps")
    );
    let text = ctl(&member, &format!("{undo} --in-steps")).failure();
    let resume = format!("undo --to {} --in-steps --keep-newer={mistake} --prefix k/", mistake - 1);
    assert!(text.contains("of the quota is free") && text.contains(&resume), "{text}");
    assert_eq!(member.revision(), mistake);

    // Each restart loses the plan, as a switch to another member does.
    let mut request = json!({"revision": mistake, "shown_revision": mistake, "in_steps": true});
    for _ in 0..2 {
        member.kill();
        member.start(&[]);
        member.wait_ready();
        request["next_key"] = member.call("inspect/undo", request.clone())["next_key"].clone();
    }
    member.put("k/new", "1");
    let text = ctl(&member, &format!("{resume} --yes")).success();
    assert!(text.contains(": 190 keys restored, 1 key left at the newer value"), "{text}");
    assert_eq!(member.get("k/new").as_deref(), Some("1"));
    assert_eq!(ctl(&member, &format!("undo --revision {mistake}")).success(), "nothing to undo\n");
    assert_eq!(member.get("k/199"), Some(value));
}

#[test]
fn a_bulk_write_skips_locks_and_kubernetes_objects() {
    let [member] = cluster(&[]);
    member.put("/a/plain", "1");
    member.put("/a/object", "k8s:enc:aescbc:v1:key:");
    member.put_leased("/a/lock", 7, 600);
    member.v2("PUT", "keys/a/ttl", "value=1&ttl=600");
    let keys = ["/a/lock", "/a/new", "/a/object", "/a/plain", "/a/ttl"];
    let puts = keys.map(|key| json!({"key": base64(key), "value": base64("2")}));
    let mut expected = keys.map(|key| member.get(key));
    for (mut request, value) in
        [(json!({"puts": puts}), Some("2")), (json!({"delete_prefix": base64("/a/")}), None)]
    {
        let preview = member.call("inspect/bulk-write", request.clone());
        assert_eq!(int(&preview["left_out"]), 3);
        assert_eq!(keys.map(|key| member.get(key)), expected);
        request["shown_revision"] = preview["header"]["revision"].clone();
        member.call("inspect/bulk-write", request);
        expected[1] = value.map(str::to_owned);
        expected[3] = value.map(str::to_owned);
        assert_eq!(keys.map(|key| member.get(key)), expected);
    }
}
