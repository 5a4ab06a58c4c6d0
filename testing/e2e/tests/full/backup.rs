//! A backup whose status is fine can be restored, does not affect clients, and reveals no secrets.

mod s3;

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use quorate_testkit::{
    Member, Process, base64, bytes, cluster, int, program, run, wait_for, wait_until,
};
use serde_json::{Value, json};

use s3::{Bucket, S3};

const LOCATION: &str = "s3://bucket/path";

fn start(member: &mut Member, store: &S3, variables: &[(&str, &str)], flags: &[&str]) {
    let mut command = member.command(flags);
    command.arg(format!("--backup-to={LOCATION}"));
    member.spawn(command.envs(store.variables()).envs(variables.to_vec()));
    member.wait_ready();
}

fn status(member: &Member) -> Value {
    member.call("inspect/members", json!({}))["members"][0]["status"]["backup"].take()
}

fn wait_for_backup(member: &Member) {
    let revision = member.revision();
    wait_until("a complete backup", || {
        let status = status(member);
        int(&status["revision"]) >= revision && status["error"].is_null()
    });
}

fn wait_for_error(member: &Member) -> String {
    wait_for("an error", || Some(status(member)["error"].as_str()?.to_owned()))
}

/// Restores the end of the backup, and starts a member with it.
fn restore(store: &S3, flags: &[&str]) -> Member {
    let [mut member] = Member::group();
    let mut command = program("quorate");
    command.args(["restore", "--from", LOCATION]).args(flags);
    run(command.args(member.identity_flags()).envs(store.variables())).success();
    member.start(&[]);
    member.wait_ready();
    member
}

/// Writes 20 MB, which is more than all queues and socket buffers hold.
fn fill(member: &Member) -> String {
    let value = "v".repeat(500_000);
    for key in 0..40 {
        member.put(&key.to_string(), &value);
    }
    value
}

/// Deletes what [`fill`] wrote, and waits until it is purged.
fn purge_all(member: &Member) {
    let all = json!({"key": base64("\0"), "range_end": base64("\0")});
    member.call("kv/deleterange", all);
    let revision = member.put("last", "write");
    let compaction = json!({"revision": revision, "physical": true});
    member.call("kv/compaction", compaction);
}

#[test]
fn a_replaced_key_file_is_reported_and_the_old_key_restores() {
    let ([mut member], store) = (Member::group(), S3::start(Bucket::default()));
    let key = member.path("key");
    let flag = format!("--backup-key-file={}", key.display());
    std::fs::write(&key, "a".repeat(32)).unwrap();
    start(&mut member, &store, &[], &[&flag, "--backup-interval=1s"]);
    wait_for_backup(&member);
    std::fs::write(&key, "b".repeat(32)).unwrap();
    assert!(wait_for_error(&member).contains("has changed"));
    member.put("key", "value");
    let copies = || member.log().matches("backed up a full copy").count();
    let before = copies();
    wait_until("more copies", || copies() > before + 1);
    std::fs::write(&key, "a".repeat(32)).unwrap();
    wait_for_backup(&member);
    member.stop();
    assert_eq!(restore(&store, &[&flag]).get("key").unwrap(), "value");
}

#[test]
fn a_new_backup_under_writes_has_one_period_and_one_copy() {
    let ([mut member], store) = (Member::group(), S3::start(Bucket::default()));
    // Writes happen between the first chunk and the first copy.
    store.bucket().stalls = Some("/log/");
    start(&mut member, &store, &[], &[]);
    wait_until("the first upload", || store.bucket().has_stalled);
    member.put("key", "1");
    store.bucket().stalls = None;
    member.process().wait_for_log("backed up a full copy");
    member.put("key", "2");
    member.put("key", "3");
    wait_for_backup(&member);
    let backup = member.call("inspect/backups", json!({}));
    let count = |name: &str| backup[name].as_array().unwrap().len();
    assert_eq!((count("copies"), count("periods")), (1, 1), "{backup}");
    assert!(store.bucket().objects.keys().any(|name| name.contains("/log/")));
}

/// The followers keep the log that the backup lacks, also across a restart (MEMBER-4).
#[test]
fn an_outage_of_many_short_segments_leaves_no_gap_even_if_all_members_die() {
    let mut members = Member::group::<3>();
    let store = S3::start(Bucket::default());
    let start_all = |members: &mut [Member]| {
        for member in &mut *members {
            let mut command = member.command(&["--backup-to", LOCATION]);
            member.spawn(command.envs(store.variables()));
        }
        members.iter_mut().for_each(Member::wait_ready);
    };
    start_all(&mut members);
    let await_upload = |members: &[Member]| {
        let revision = Some(members[0].revision() as f64);
        let has_all = |member: &Member| member.metric("quorate_backup_revision") >= revision;
        wait_until("a complete backup", || members.iter().any(has_all));
    };
    members.sort_by_key(Member::is_leader);
    // Without an outage, every member frees its short segments.
    wait_until("freed segments", || {
        fill(&members[2]);
        purge_all(&members[2]);
        await_upload(&members);
        members.iter().all(|member| !member.data_dir().join("0000000001.segment").exists())
    });
    store.bucket().stalls = Some("/log/");
    let value = fill(&members[2]);
    let revision = members[2].revision();
    purge_all(&members[2]);
    fill(&members[2]);
    purge_all(&members[2]);
    members.iter_mut().for_each(Member::kill);
    store.bucket().stalls = None;
    // Only the followers return.
    start_all(&mut members[..2]);
    await_upload(&members[..2]);
    let restored = restore(&store, &[&format!("--at={revision}")]);
    assert!(restored.get("39") == Some(value));
}

mod root {
    use quorate_testkit::os::{Mount, use_own_mounts};

    use super::*;

    /// The segments of such a volume grow to only 16 MiB (MEMBER-4).
    #[test]
    fn an_outage_of_80_mb_leaves_no_gap_on_a_volume_of_400_mib() -> anyhow::Result<()> {
        use_own_mounts();
        let [mut member] = Member::group();
        let _volume = Mount::tmpfs(&member.data_dir(), 400)?;
        let store = S3::start(Bucket::default());
        start(&mut member, &store, &[], &[]);
        member.put("key", "value");
        wait_for_backup(&member);
        store.bucket().stalls = Some("/log/");
        let value = fill(&member);
        let revision = member.revision();
        for _ in 0..3 {
            purge_all(&member);
            fill(&member);
        }
        member.kill();
        store.bucket().stalls = None;
        start(&mut member, &store, &[], &[]);
        wait_for_backup(&member);
        let restored = restore(&store, &[&format!("--at={revision}")]);
        assert!(restored.get("39") == Some(value));
        Ok(())
    }
}

#[test]
fn a_stalled_store_does_not_block_purging() {
    let ([mut member], store) = (cluster(&[]), S3::start(Bucket::default()));
    let (value, revision) = (fill(&member), member.revision());
    store.bucket().stalls = Some("/parts/");
    start(&mut member, &store, &[], &[]);
    wait_until("the first part", || store.bucket().has_stalled);
    purge_all(&member);
    store.bucket().stalls = None;
    wait_for_backup(&member);
    let restored = restore(&store, &[&format!("--at={revision}")]);
    assert!(restored.get("9") == Some(value));
}

#[test]
fn a_stalled_snapshot_client_does_not_block_purging() {
    let [member] = cluster(&[]);
    let value = fill(&member);
    let mut stream = member.stream("maintenance/snapshot", "{}").unwrap();
    let mut blob = || Some(bytes(&stream.message()?["result"]["blob"]));
    let mut file = blob().unwrap();
    purge_all(&member);
    file.extend(std::iter::from_fn(blob).flatten());
    let [mut restored] = Member::group();
    std::fs::write(restored.path("snapshot"), file).unwrap();
    let mut command = program("quorate");
    command.args(["restore", "--from"]).arg(restored.path("snapshot"));
    run(command.args(restored.identity_flags())).success();
    restored.start(&[]);
    restored.wait_ready();
    assert!(restored.get("9") == Some(value));
}

/// Forwards connections to a port, and returns its URL. After 1 MB, a connection sets `is_stalled`,
/// and waits until it is unset.
fn stalling_proxy(port: u16, is_stalled: Arc<AtomicBool>) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    let forward = move |mut client: TcpStream| {
        let mut server = TcpStream::connect(("127.0.0.1", port))?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
        if io::copy(&mut (&client).take(1_000_000), &mut server)? == 1_000_000 {
            is_stalled.store(true, Relaxed);
            wait_until("the end of the stall", || !is_stalled.load(Relaxed));
        }
        io::copy(&mut client, &mut server)
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = forward.clone();
            std::thread::spawn(move || forward(client));
        }
    });
    Ok(url)
}

#[test]
fn a_stalled_state_transfer_does_not_block_purging() {
    let ([mut source], store) = (cluster(&[]), S3::start(Bucket::default()));
    fill(&source);
    start(&mut source, &store, &[], &[]);
    wait_for_backup(&source);
    // A restored member has no log from which another one could catch up.
    let (leader, [mut learner]) = (restore(&store, &[]), Member::group());
    let is_stalled = Arc::new(AtomicBool::new(false));
    let url = stalling_proxy(learner.peer.number, is_stalled.clone()).unwrap();
    leader.add_learner(&url);
    learner.start(&[
        "--name=learner",
        "--initial-cluster-state=existing",
        &format!("--initial-advertise-peer-urls={url}"),
        &format!("--initial-cluster={},learner={url}", leader.initial_cluster),
    ]);
    wait_until("a stalled transfer", || is_stalled.load(Relaxed));
    purge_all(&leader);
    is_stalled.store(false, Relaxed);
    wait_until("the state", || leader.log().contains("sent the state"));
    // It did not take a timeout and a second attempt.
    let log = leader.log();
    assert!(!log.contains("neither read nor sent"), "{log}");
}

#[test]
fn checksums_are_sent_unless_they_are_disabled() {
    let ([mut member], store) = (Member::group(), S3::start(Bucket::default()));
    store.bucket().needs_checksums = true;
    start(&mut member, &store, &[("AWS_CHECKSUM_ALGORITHM", "disabled")], &[]);
    assert!(wait_for_error(&member).contains("400"));
    start(&mut member, &store, &[], &[]);
    wait_for_backup(&member);
}

#[test]
fn a_malformed_variable_is_named_at_the_start() {
    let [member] = Member::group();
    let mut command = member.command(&["--backup-to", LOCATION]);
    let text = run(command.env("AWS_CONDITIONAL_PUT", "off")).failure();
    assert!(text.contains("variable AWS_CONDITIONAL_PUT"), "{text}");
}

#[test]
fn logs_and_status_do_not_reveal_the_endpoint_password() {
    let ([mut member], store) = (Member::group(), S3::start(Bucket::default()));
    // An empty server forms no cluster while it cannot read its backup location.
    start(&mut member, &store, &[], &[]);
    member.stop();
    let url = "http://user:hunter2@127.0.0.1:1";
    let variables = [("AWS_ENDPOINT", url), ("AWS_PROXY_URL", url)];
    let proxy = format!("--discovery-proxy={url}");
    let flags = [&proxy, "--discovery-password", "hunter2", "--log-level=debug"];
    start(&mut member, &store, &variables, &flags);
    let error = wait_for_error(&member);
    member.process().wait_for_log("cannot write backup");
    let listing = member.try_call("inspect/backups", json!({})).unwrap_err();
    let arguments = member.http("GET", "/debug/vars", &[], "").text();
    assert!(arguments.contains("--discovery-password"), "{arguments}");
    for text in [error, listing, arguments, member.log()] {
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[test]
fn flag_errors_do_not_reveal_secrets_in_urls() {
    let url = "http://user:hunter2@127.0.0.1:1/path?signature=hunter2";
    for arguments in [
        format!("--discovery={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--initial-cluster=default={url}"),
        "--enable-distributed-tracing --distributed-tracing-address=user:hunter2@host:1".to_owned(),
        format!("restore --from={url}"),
        format!("restore --from=backup {url}"),
        format!("migrate --from={url} --to={url}"),
    ] {
        let process = Process::spawn(program("quorate").args(arguments.split(' ')));
        // Not all of them exit.
        let text = wait_for("an error", || Some(process.log()).filter(|log| log.ends_with('\n')));
        assert!(!text.contains("hunter2"), "{text}");
    }
}

/// Crosses the size of a chunk of the log, and the number of versions in a frame.
#[test]
fn a_backup_catches_up_with_3_200_entries_and_copies_51_200_versions() {
    let ([mut member], store) = (Member::group(), S3::start(Bucket::default()));
    start(&mut member, &store, &[], &[]);
    wait_for_backup(&member);
    store.bucket().stalls = Some("/log/");
    fill(&member);
    let put = |key: String| json!({"request_put": {"key": base64(key), "value": base64("v")}});
    std::thread::scope(|scope| {
        for writer in 0..32 {
            let member = &member;
            scope.spawn(move || {
                for number in 0..100 {
                    let puts = (0..16).map(|key| put(format!("{writer}/{number}/{key}")));
                    member.call("kv/txn", json!({"success": puts.collect::<Vec<_>>()}));
                }
            });
        }
    });
    store.bucket().stalls = None;
    wait_for_backup(&member);
    let hash = |member: &Member| member.call("maintenance/hashkv", json!({}))["hash"].take();
    assert_eq!(hash(&restore(&store, &[])), hash(&member));
    // The member notices the loss, and takes a new copy.
    store.bucket().objects.clear();
    let has_copy = || store.bucket().objects.keys().any(|name| name.contains("/full/"));
    start(&mut member, &store, &[], &[]);
    wait_until("a new copy", has_copy);
    assert_eq!(hash(&restore(&store, &[])), hash(&member));
}
