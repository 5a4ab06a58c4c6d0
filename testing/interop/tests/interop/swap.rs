//! Quorate and Debian's etcd take turns on one data directory (docs/formats/swap.md).
//!
//! To test another version, set `QUORATE_OTHER_ETCD` to its program.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use quorate_programs::needs::{ETCD, STRACE, needs};
use quorate_testkit::os::MemoryLimit;
use quorate_testkit::{Member, Output, base64, grpc, http, program, run, server, wait_until};
use serde_json::{Value, json};

use crate::snapshot::client::Client;

const FAST: [&str; 2] = ["--heartbeat-interval=10", "--election-timeout=100"];

/// A member whose program changes. Each start checks all earlier writes, and adds one.
struct Host {
    member: Member,
    etcd: PathBuf,
    /// Quorate under the name `etcd`.
    link: PathBuf,
    writes: usize,
    /// Each start also writes a key through the v2 API.
    has_v2: bool,
}

impl Host {
    fn new() -> Self {
        let [etcd] = needs([ETCD]);
        let etcd = std::env::var_os("QUORATE_OTHER_ETCD").map_or(etcd, PathBuf::from);
        let [member] = Member::named(&etcd, ["default"]);
        let link = member.path("etcd");
        std::os::unix::fs::symlink(server(), &link).expect("a link");
        Self { member, etcd, link, writes: 0, has_v2: false }
    }

    fn with_v2() -> Self {
        Self { has_v2: true, ..Self::new() }
    }

    /// Kills the server, and starts `program`. Returns false if that exits instead of serving.
    fn serves(&mut self, program: PathBuf, flags: &[&str]) -> bool {
        let member = &mut self.member;
        member.server = program;
        if self.has_v2 {
            // etcd ignores this variable.
            member.variables.insert("ETCD_IMPORT_DROP_HISTORY", "true".to_owned());
        }
        member.start(&[&FAST, flags].concat());
        wait_until("a healthy server, or its exit", || {
            !member.process().is_running() || http::is_healthy(member.client.number)
        });
        if !member.process().is_running() {
            return false;
        }
        for number in 0..self.writes {
            let value = member.get(&format!("turn{number}"));
            assert!(value.is_some(), "write {number} is lost: {}", member.log());
            // A revert turns v2 keys into v3 keys.
            let path = format!("/v2-turn{number}");
            let has_file = || member.v2("GET", &format!("keys{path}"), "").status == 200;
            assert!(!self.has_v2 || member.get(&path).is_some() || has_file(), "{path} is lost");
        }
        if self.has_v2 {
            let path = format!("keys/v2-turn{}", self.writes);
            assert_eq!(member.v2("PUT", &path, "value=written").status, 201);
        }
        member.put(&format!("turn{}", self.writes), "written");
        self.writes += 1;
        true
    }

    fn etcd_serves(&mut self) -> bool {
        self.serves(self.etcd.clone(), &[])
    }

    #[track_caller]
    fn start_etcd(&mut self) {
        assert!(self.etcd_serves(), "{}", self.member.log());
    }

    #[track_caller]
    fn start_quorate(&mut self) {
        assert!(self.serves(self.link.clone(), &[]), "{}", self.member.log());
    }

    #[track_caller]
    fn assert_refusal(&mut self, flags: &[&str], reason: &str) {
        assert!(!self.serves(self.link.clone(), flags));
        assert_failure(self.member.process().wait(), reason);
    }

    fn util(&self, args: &[&str]) -> Output {
        run(program("quorate").arg("util").args(args).arg(self.path("")))
    }

    fn revert(&mut self) -> Output {
        self.member.kill();
        self.util(&["revert", "--data-dir"])
    }

    fn path(&self, name: &str) -> PathBuf {
        self.member.data_dir().join(name)
    }

    fn cluster(&self) -> Value {
        let list = self.member.call("cluster/member/list", json!({}));
        let users = self.member.call("auth/user/list", json!({}));
        json!([list["header"]["cluster_id"], list["members"], users["users"]])
    }

    fn term(&self) -> Result<u64> {
        let status = self.member.call("maintenance/status", json!({}));
        Ok(status["raftTerm"].as_str().unwrap_or_default().parse()?)
    }

    fn add_learner(&self) -> Value {
        json!({"ID": self.member.add_learner("http://127.0.0.1:1")["member"]["ID"]})
    }

    /// A command that kills its program at this sync of a directory. Every step ends with one.
    fn killer(&self, sync: usize) -> Vec<String> {
        needs([STRACE]);
        let inject = format!("--inject=fsync:signal=KILL:when={sync}");
        let words = ["strace", "-D", "--trace=fsync", &inject].map(str::to_owned);
        let dirs = ["member", "member/snap", "member/quorate.moving"];
        let dirs = dirs.map(|dir| format!("--trace-path={}", self.path(dir).display()));
        words.into_iter().chain(dirs).collect()
    }

    /// Deletes what earlier turns have moved aside.
    fn clean(&self) {
        for name in ["etcd-1", "etcd-2", "quorate-1", "quorate-2"] {
            let _ = fs::remove_dir_all(self.path("member").join(name));
        }
    }
}

#[track_caller]
fn assert_failure(output: Output, reason: &str) {
    let text = output.failure();
    assert!(text.contains(reason), "{text}");
}

fn remove(path: &Path) -> std::io::Result<()> {
    fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))
}

#[test]
fn short_round_trips_keep_history_leases_users_and_ids() -> Result<()> {
    let (mut host, runtime) = (Host::new(), grpc::runtime()?);
    host.start_etcd();
    let user = json!({"name": "alice", "password": "secret"});
    host.member.call("auth/user/add", user);
    let (cluster, port) = (host.cluster(), host.member.client.number);
    for turn in 1..=4 {
        let expected = runtime.block_on(async {
            let mut client = Client::new(port)?;
            client.write(turn, 500).await?;
            client.read_state().await
        })?;
        let term = host.term()?;
        host.member.server = if turn % 2 == 1 {
            host.link.clone()
        } else {
            assert!(!host.etcd_serves());
            host.revert().success();
            host.etcd.clone()
        };
        host.member.restart();
        host.member.wait_ready();
        let reading = async { Client::new(port)?.read_state_at(expected.revisions()).await };
        expected.compare(&runtime.block_on(reading)?)?;
        assert_eq!(host.cluster(), cluster);
        assert!(host.term()? > term, "turn {turn}");
    }
    // The original is still a data directory of etcd.
    let original = format!("--data-dir={}", host.path("member/etcd-1").display());
    assert!(host.serves(host.etcd.clone(), &[&original]));
    Ok(())
}

/// SWAP-1, SWAP-2
#[test]
fn short_failed_starts_leave_the_directory_to_etcd() {
    let mut host = Host::new();
    host.start_etcd();
    let data_dir = format!("--data-dir={}", host.path("").display());
    let [other] = Member::named(&host.link, ["default"]);
    assert_failure(run(&mut other.command(&[&data_dir])), "etcd is running");
    let learner = host.add_learner();
    host.assert_refusal(&[], "quorate migrate");
    host.assert_refusal(&["--force-new-cluster"], "of 2 members");
    host.start_etcd();
    host.member.call("cluster/member/remove", learner);
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/certificates");
    let short_key = format!("--trusted-ca-file={folder}/rsa-1024-root.crt");
    host.assert_refusal(&[&short_key], "--import-confirm-certificates");
    let missing_key = "--auth-token=jwt,priv-key=/missing,sign-method=HS256";
    host.assert_refusal(&[missing_key], "imported etcd's data directory");
    assert!(!host.path("member/quorate").exists());
    host.start_etcd();
    host.start_quorate();
    assert!(!host.etcd_serves());
    host.start_quorate();
    assert!(!host.path("member/snap/db").exists());
    assert_failure(host.util(&["revert", "--data-dir"]), "is in use");
    host.add_learner();
    assert_failure(host.revert(), "remove the other members");
    assert!(host.serves(host.link.clone(), &["--force-new-cluster"]));
    host.revert().success();
    host.start_etcd();
}

/// etcd does not count v2 keys toward its quota, but Quorate does (SWAP-4).
#[test]
fn short_v2_keys_that_exceed_the_quota_leave_the_directory_to_etcd() {
    let mut host = Host::with_v2();
    let quota = "--quota-backend-bytes=1000000";
    assert!(host.serves(host.etcd.clone(), &[quota]));
    for number in 0..3 {
        let path = format!("/v2/keys/{number}");
        let body = format!("value={}", "v".repeat(400_000));
        http::form(host.member.client.number, "PUT", &path, &body).expect("a response");
    }
    host.assert_refusal(&[quota], "Raise --quota-backend-bytes");
    host.start_etcd();
    host.start_quorate();
}

/// SWAP-4: each database is switched with its live keys, or refused for its memory, which the
/// kernel limits.
#[test]
fn random_databases_that_accept_writes_in_etcd_do_so_after_the_switch() {
    let mut state = 89_u64;
    let mut pick = |choices: &[usize]| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        choices[(state >> 33) as usize % choices.len()]
    };
    for _ in 0..24 {
        let key_bytes = pick(&[8, 62, 300]);
        let value_bytes = pick(&[0, 10, 100, 2_000, 100_000]);
        let versions = (20_000_000 / (100 + key_bytes + value_bytes)).min(pick(&[20_000, 150_000]));
        let keys = (versions / pick(&[1, 3, 1_000])).max(1);
        let memory_mib = pick(&[64, 96, 1_024]) as u64;
        let memory = MemoryLimit::new(memory_mib).expect("a control group");
        let mut host = Host::new();
        assert!(host.serves(host.etcd.clone(), &["--max-txn-ops=1000"]));
        let key = |number: usize| format!("{:0key_bytes$}", number % keys);
        let value = base64("v".repeat(value_bytes));
        let batch = (1_000_000 / (100 + key_bytes + value_bytes)).min(1_000).min(keys);
        for first in (0..versions).step_by(batch) {
            let put = |number| json!({"request_put": {"key": base64(key(number)), "value": value}});
            let puts: Vec<_> = (first..versions.min(first + batch)).map(put).collect();
            host.member.call("kv/txn", json!({"success": puts}));
        }
        host.member.call("maintenance/defragment", json!({}));
        let size = |host: &Host| {
            let status = host.member.call("maintenance/status", json!({}));
            status["dbSize"].as_str().expect("a size").parse::<u64>().expect("a number")
        };
        let etcd_bytes = size(&host);
        // etcd's file has just enough room for the next write.
        let quota = format!("--quota-backend-bytes={}", etcd_bytes + (64 << 10));
        host.member.wrapper = memory.wrapper();
        let flags = [&quota, "--import-drop-history", "--auto-compaction-retention=1h"];
        let is_switched = host.serves(host.link.clone(), &flags);
        host.member.wrapper.clear();
        let values = format!("{versions} values of {value_bytes} B");
        println!("{keys} keys of {key_bytes} B, {values}, {memory_mib} MiB");
        if !is_switched {
            assert_failure(host.member.process().wait(), "Raise --memory-limit-bytes");
            println!("  refused for its memory");
            host.start_etcd();
            continue;
        }
        println!("  etcd used {etcd_bytes} B, Quorate {} B", size(&host));
        assert!(size(&host) <= etcd_bytes);
        let range = json!({"key": base64("0"), "range_end": base64(":"), "count_only": true});
        assert_eq!(host.member.call("kv/range", range)["count"], keys.to_string());
    }
}

#[test]
fn short_a_start_does_not_choose_between_two_stores_with_keys() -> Result<()> {
    let mut host = Host::new();
    host.start_quorate();
    assert!(!host.etcd_serves());
    remove(&host.path("member/wal"))?;
    host.member.restart();
    host.member.wait_ready();
    host.member.put("only in etcd", "value");
    host.assert_refusal(&[], "an etcd store that may have other writes");
    assert_failure(host.revert(), "an etcd store that may have other writes");
    remove(&host.path("member/wal"))?;
    remove(&host.path("member/snap"))?;
    host.start_quorate();
    Ok(())
}

#[test]
fn short_v2_keys_compact_the_v3_history_only_if_that_is_accepted() {
    let mut host = Host::new();
    host.start_etcd();
    assert_eq!(host.member.v2("PUT", "keys/a", "value=1").status, 201);
    host.assert_refusal(&[], "set --import-drop-history");
    host.start_etcd();
    assert!(host.serves(host.link.clone(), &["--import-drop-history"]));
}

/// SWAP-3
#[test]
fn short_both_layouts_survive_an_etcd_beside_them() -> Result<()> {
    for (is_nested, marker) in [(true, "member/wal"), (false, "member")] {
        let mut host = Host::new();
        let mut names = [server(), host.link.clone()];
        names.rotate_left(is_nested.into());
        let [first, second] = names;
        assert!(host.serves(first, &[]));
        assert_eq!(host.path("member/wal/README.wal").exists(), is_nested);
        assert!(!host.path("member/snap/db").exists());
        assert!(!host.etcd_serves());
        remove(&host.path(marker))?;
        host.member.restart();
        host.member.wait_ready();
        host.member.kill();
        host.util(&["verify"]).success();
        assert_failure(host.util(&["import"]), "already a Quorate");
        assert!(host.serves(second, &[]));
        assert_eq!(host.path("identity").exists(), !is_nested);
        assert!(host.path("member/etcd-1/member/snap/db").exists());
        assert!(!host.etcd_serves());
        host.revert().success();
        host.start_etcd();
        host.start_quorate();
        host.member.kill();
        remove(&host.path("member"))?;
        assert_eq!(host.path("").read_dir()?.count(), 0);
    }
    Ok(())
}

#[test]
fn short_revert_returns_the_files_to_the_user_of_etcd() -> Result<()> {
    let mut host = Host::new();
    host.start_etcd();
    // Only root can give files away. For other users, the owner stays the same throughout.
    let _ = chown(host.path("member"), Some(1234), None);
    let owner = host.path("member").metadata()?.uid();
    host.start_quorate();
    host.revert().success();
    for dir in ["member/snap", "member/wal"].map(|name| host.path(name)) {
        assert_eq!(dir.metadata()?.uid(), owner);
        for file in dir.read_dir()? {
            assert_eq!(file?.metadata()?.uid(), owner);
        }
    }
    Ok(())
}

#[test]
fn short_an_etcd_with_a_wal_dir_is_locked_out() -> Result<()> {
    let mut host = Host::new();
    let wal_dir = host.member.path("wal");
    let flag = format!("--wal-dir={}", wal_dir.display());
    assert!(host.serves(host.etcd.clone(), &[&flag]));
    host.assert_refusal(&[&flag], "move that directory");
    run(Command::new("cp").arg("-r").args([&wal_dir, &host.path("member/wal")])).success();
    host.assert_refusal(&[&flag], "--wal-dir contains an etcd log");
    remove(&wal_dir)?;
    for _ in 0..2 {
        assert!(host.serves(host.link.clone(), &[&flag]));
        assert!(!host.serves(host.etcd.clone(), &[&flag]));
    }
    host.revert().success();
    assert!(!host.serves(host.etcd.clone(), &[&flag]));
    host.start_etcd();
    Ok(())
}

#[test]
fn a_restored_snapshot_of_several_members_is_imported_as_a_new_cluster() -> Result<()> {
    let mut host = Host::new();
    host.start_etcd();
    let cluster = host.cluster();
    host.add_learner();
    let etcdctl = |verb: &str, host: &Host| {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &host.member.url(), "snapshot", verb]);
        command.arg(host.member.path("snapshot"));
        command
    };
    run(&mut etcdctl("save", &host)).success();
    host.member.kill();
    remove(&host.path(""))?;
    run(etcdctl("restore", &host).args(host.member.identity_flags())).success();
    host.start_quorate();
    assert_ne!(host.cluster()[0], cluster[0]);
    assert_eq!(host.cluster()[1], cluster[1]);
    Ok(())
}

#[test]
fn an_import_survives_a_kill_after_every_step() {
    kill_imports(Host::new());
}

#[test]
fn an_import_with_v2_keys_survives_a_kill_after_every_step() {
    kill_imports(Host::with_v2());
}

fn kill_imports(mut host: Host) {
    let mut etcd_served = Vec::new();
    for sync in 1..100 {
        host.start_etcd();
        host.member.wrapper = host.killer(sync);
        if host.serves(host.link.clone(), &[]) {
            break;
        }
        assert_eq!(host.member.process().wait().code, None, "not killed");
        host.member.wrapper.clear();
        etcd_served.push(host.etcd_serves());
        host.start_quorate();
        assert!(!host.etcd_serves());
        assert!(host.path("member/etcd-1/member/snap/db").exists());
        host.revert().success();
        host.clean();
    }
    println!("etcd served: {etcd_served:?}");
    etcd_served.dedup();
    assert_eq!(etcd_served, [true, false]);
}

#[test]
fn a_killed_revert_can_be_repeated() {
    kill_reverts(Host::new, |_| server(), repeat_revert);
}

#[test]
fn a_killed_revert_with_v2_keys_can_be_repeated() {
    kill_reverts(Host::with_v2, |host| host.link.clone(), repeat_revert);
}

fn repeat_revert(host: &mut Host) {
    host.revert().success();
    host.start_etcd();
}

#[test]
fn quorate_starts_after_a_killed_revert() {
    kill_reverts(
        Host::new,
        |host| host.link.clone(),
        |host| {
            host.start_quorate();
            assert!(!host.path("member/exporting").exists());
            assert!(!host.etcd_serves());
        },
    );
}

/// Kills a revert after every step, in a directory that `creator` has made. Then tries etcd, and
/// calls `resume`.
fn kill_reverts(new_host: fn() -> Host, creator: fn(&Host) -> PathBuf, resume: fn(&mut Host)) {
    let mut etcd_served = Vec::new();
    for sync in 1..100 {
        let mut host = new_host();
        assert!(host.serves(creator(&host), &[]));
        host.member.kill();
        let killer = host.killer(sync);
        let mut revert = Command::new(&killer[0]);
        revert.args(&killer[1..]).arg(server());
        let output = run(revert.args(["util", "revert", "--data-dir"]).arg(host.path("")));
        if output.code.is_some() {
            output.success();
            break;
        }
        etcd_served.push(host.etcd_serves());
        resume(&mut host);
    }
    println!("etcd served: {etcd_served:?}");
    etcd_served.dedup();
    assert_eq!(etcd_served, [false, true]);
}
