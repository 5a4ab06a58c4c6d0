//! Servers with `--join`: forming, healing, resizing and stopping, with real processes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quorate_testkit::damage::copy_data;
use quorate_testkit::{
    Member, Output, Port, Signal, cluster, http, program, run, server, wait_until,
};
use serde_json::json;

use crate::backup::timeline_folder;
use crate::rescue::restore;

pub(crate) const SECRET: &str = "this secret is only for tests, and long enough";

/// Servers `q-0`, `q-1`, ... with the same settings, not started yet.
pub(crate) fn servers<const N: usize>(flags: &[&str]) -> [Member; N] {
    let mut servers = std::array::from_fn(|index| Member::new(&server(), &format!("q-{index}")));
    configure(&mut servers, flags);
    servers
}

/// Gives the servers the settings of `--join` for their current ports.
fn configure(servers: &mut [Member], flags: &[&str]) {
    let address = |server: &Member| format!("127.0.0.1:{}", server.peer.number);
    let join = servers.iter().map(address).collect::<Vec<_>>().join(",");
    for server in servers {
        fs::write(server.path("secret"), SECRET).expect("a writable directory");
        server.flags = vec![
            format!("--join={join}"),
            format!("--join-secret-file={}", server.path("secret").display()),
            format!("--listen-peer-urls=https://{}", address(server)),
            format!("--initial-advertise-peer-urls=https://{}", address(server)),
        ];
        server.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }
}

/// Forms a cluster of the first three servers, and writes a key.
pub(crate) fn form<const N: usize>(flags: &[&str]) -> [Member; N] {
    let mut servers = servers(flags);
    servers[..3].iter_mut().for_each(Member::restart);
    wait_complete(&mut servers[..3]);
    servers[0].put("key", "value");
    servers
}

/// Waits until exactly these servers are the voters, and all are ready.
#[track_caller]
pub(crate) fn wait_complete(servers: &mut [Member]) {
    let expected = format!("voters: {0} of {0}", servers.len());
    for server in servers.iter_mut() {
        let port = server.client.number;
        server.wait_until("a ready voter", || http::is_ready(port));
    }
    wait_until(&expected, || {
        let output = servers[0].ctl(&["status"]);
        output.code == Some(0) && output.text.contains(&expected)
    });
}

/// Waits until a server is alive and not ready, with this reason.
#[track_caller]
pub(crate) fn wait_for_reason(server: &Member, reason: &str) {
    wait_until(reason, || {
        let response = http::open(server.client.number, "GET", "/readyz", &[], b"");
        response.is_ok_and(|response| response.status == 503 && response.text().contains(reason))
    });
    assert_eq!(server.http("GET", "/livez", &[], "").status, 200);
    wait_until("the reason in the log", || server.log().contains(reason));
}

#[track_caller]
pub(crate) fn wait_for_backup(location: &Path, revision: i64) {
    wait_until("a backup of the revision", || {
        let list = run(program("quorate").args(["restore", "--list", "--from"]).arg(location));
        list.code == Some(0) && list.text.contains(&format!("to revision {revision}"))
    });
}

pub(crate) fn wipe(server: &mut Member) {
    server.kill();
    fs::remove_dir_all(server.data_dir()).expect("a data directory");
}

fn recover(server: &Member) -> Output {
    run(program("quorate")
        .args(["util", "force-new-cluster"])
        .env("ETCD_DATA_DIR", server.data_dir()))
}

pub(crate) fn moved_directories(server: &Member) -> usize {
    let entries = fs::read_dir(server.data_dir()).expect("a data directory");
    let paths = entries.map(|entry| entry.expect("a readable directory").path());
    paths.filter(|path| path.join("identity").exists()).count()
}

#[test]
fn a_resize_before_scaling_needs_the_cluster_only_for_a_smaller_size() {
    let nobody = Port::reserve();
    let resize = |servers: Option<&str>| {
        let mut ctl = program("quoratectl");
        ctl.args(["--endpoints", &nobody.url(), "--dial-timeout=100ms"]);
        ctl.args(["cluster", "resize", "3", "--before-scaling"]);
        run(ctl.envs(servers.map(|count| ("ETCD_CLUSTER_SIZE", count))))
    };
    assert!(resize(None).success().contains("no servers yet"));
    for servers in ["1", "3"] {
        assert!(resize(Some(servers)).success().contains("could not set"));
    }
    resize(Some("5")).failure();
}

/// JOIN-7. `WIPES=100` runs the long version.
#[test]
fn a_wiped_server_replaces_its_member_and_no_write_is_lost() {
    let mut servers = form::<3>(&[]);
    let rounds = std::env::var("WIPES").map_or(2, |count| count.parse().unwrap());
    let mut ids = BTreeSet::new();
    for round in 0..rounds {
        let index = round % 3;
        servers[index].put(&format!("round {round}"), "acknowledged");
        assert!(ids.insert(servers[index].header_id("member_id")), "an id was used again");
        wipe(&mut servers[index]);
        let began = std::time::Instant::now();
        servers[index].restart();
        wait_complete(&mut servers);
        println!("round {round}: three voters after {:.1?}", began.elapsed());
    }
    for (server, round) in
        servers.iter().flat_map(|server| (0..rounds).map(move |round| (server, round)))
    {
        assert_eq!(server.get(&format!("round {round}")).as_deref(), Some("acknowledged"));
    }
}

/// JOIN-1.
#[test]
fn two_empty_servers_form_no_cluster_and_one_command_recovers_the_third() {
    let mut servers = form::<3>(&["--election-timeout=500"]);
    let old_id = servers[0].header_id("cluster_id");
    // During an election, the reason is that a majority has intact data.
    wait_until("the refusal", || recover(&servers[0]).failure().contains("has a leader"));
    wait_complete(&mut servers);
    assert_eq!(servers[0].header_id("cluster_id"), old_id);

    servers[2].kill();
    servers[..2].iter_mut().for_each(wipe);
    servers[..2].iter_mut().for_each(Member::restart);
    wait_for_reason(&servers[0], &format!("no response from 127.0.0.1:{}", servers[2].peer.number));
    servers[2].restart();
    wait_for_reason(&servers[1], "q-2's cluster has no quorum");
    wait_until("the reason in the status", || {
        let output = servers[1].ctl(&["--command-timeout=1s", "status"]);
        output.failure().contains("q-2's cluster has no quorum")
    });
    let command = "quorate rescue --data-dir=";
    wait_until("advice in the status", || {
        servers[2].ctl(&["status"]).text.contains("quorate rescue")
    });
    servers[2].process().wait_for_log(command);
    recover(&servers[2]).success();
    wait_complete(&mut servers);
    assert_ne!(servers[0].header_id("cluster_id"), old_id);

    // A second recovery works without a restart. A survivor that has missed it stops, and joins.
    servers[..2].iter_mut().for_each(Member::kill);
    wait_until("the loss of the leader", || recover(&servers[2]).code == Some(0));
    servers[0].restart();
    servers[0].process().wait_for_log("this member has stopped because a rescue on q-2");
    wipe(&mut servers[1]);
    servers[1].restart();
    wait_complete(&mut servers);
    assert_eq!(moved_directories(&servers[0]), 1);
    assert_eq!(servers[0].get("key").as_deref(), Some("value"));
}

/// HANDSHAKE-3.
#[test]
fn a_clone_stops_being_a_member_beside_its_original() {
    let mut servers = form::<4>(&[]);
    let id = servers[2].header_id("member_id");
    // The copy has all entries, so no leader can notice that it lacks some.
    wait_until("a write on all members", || servers[2].get("key").is_some());
    copy_data(&servers[2].data_dir(), &servers[3].data_dir()).unwrap();
    servers[3].restart();
    wait_for_reason(&servers[3], "quoratectl cluster resize 4");
    servers[2].restart();
    wait_complete(&mut servers[..3]);
    assert_eq!(servers[2].header_id("member_id"), id);
}

/// JOIN-8: the clone has the name and the advertised URL of `q-2`, but another port.
#[test]
fn a_clone_is_reported_and_does_not_replace_a_member_that_is_down() {
    let mut servers = form::<4>(&["--election-timeout=500"]);
    let [members @ .., clone] = &mut servers;
    let id = members[2].header_id("member_id");
    clone.name.clone_from(&members[2].name);
    clone.flags[3].clone_from(&members[2].flags[3]);
    clone.restart();
    wait_for_reason(clone, "another server named q-2 responds");
    for member in members.iter() {
        let finding = "a second server named q-2, at 127.0.0.1,";
        wait_until(finding, || member.ctl(&["doctor"]).text.contains(finding));
    }
    members[0].process().wait_for_log("rejected join request");

    members[2].kill();
    wait_for_reason(clone, "does not respond at its peer URL");
    members[2].restart();
    wait_complete(members);
    assert_eq!(members[2].header_id("member_id"), id);
}

/// JOIN-2, JOIN-4, MEMBERSHIP-4.
#[test]
fn removed_servers_wait_until_the_size_grows_and_then_keep_their_old_data() {
    let mut servers = form::<4>(&[]);
    servers[3].restart();
    wait_for_reason(&servers[3], "quoratectl cluster resize 4");
    servers[0].ctl(&["cluster", "resize", "4"]).success();
    wait_complete(&mut servers);

    // The one to be removed leads, and gets the command.
    let last = format!("{:x}", servers[3].header_id("member_id"));
    wait_until("another leader", || {
        let leader = servers.iter().find(|server| server.is_leader());
        leader.is_some_and(|leader| leader.ctl(&["move-leader", &last]).code == Some(0))
    });
    servers[3].ctl(&["cluster", "resize", "3"]).success();
    wait_for_reason(&servers[3], "the member with this name was removed");
    // `cluster resize` decides by this header.
    wait_until("the reason MEMBER_REMOVED", || {
        let response = servers[3].http("GET", "/readyz", &[], "");
        response.head.contains("MEMBER_REMOVED")
    });
    servers[3].restart();
    wait_for_reason(&servers[3], "the member with this name was removed");
    assert_eq!(moved_directories(&servers[3]), 0);

    servers[0].ctl(&["cluster", "resize", "4"]).success();
    wait_complete(&mut servers);
    assert_eq!(moved_directories(&servers[3]), 1);
    assert_eq!(servers[3].get("key").as_deref(), Some("value"));
    assert!(servers[0].ctl(&["cluster", "resize", "0"]).failure().contains("from 1 to 15"));
}

#[test]
fn members_find_each_other_when_all_addresses_have_changed() {
    let mut servers = form::<3>(&[]);
    for server in &mut servers {
        server.kill();
        server.peer = Port::reserve();
    }
    configure(&mut servers, &[]);
    servers.iter_mut().for_each(Member::restart);
    wait_complete(&mut servers);
    for port in servers.iter().map(|server| format!(":{}", server.peer.number)) {
        wait_until("the new peer URL", || servers[0].ctl(&["member", "list"]).text.contains(&port));
    }
    assert_eq!(servers[1].get("key").as_deref(), Some("value"));
}

#[test]
fn a_server_that_nobody_can_reach_joins_once_it_is_added_and_gets_the_state() {
    let mut servers = form::<3>(&[]);
    let unused = Port::reserve();
    let id = format!("{:x}", servers[2].header_id("member_id"));
    wipe(&mut servers[2]);
    // Its peer port is neither the advertised one, nor the one in --join.
    let (hidden, flags) = (Port::reserve(), &mut servers[2].flags);
    flags[2] = format!("--listen-peer-urls=https://127.0.0.1:{}", hidden.number);
    flags[3] = format!("--initial-advertise-peer-urls=https://127.0.0.1:{}", unused.number);
    servers[2].restart();
    wait_for_reason(&servers[2], "does not respond at its peer URL");
    wait_until("the removal", || servers[0].ctl(&["member", "remove", &id]).code == Some(0));
    let urls = format!("--peer-urls=https://127.0.0.1:{}", unused.number);
    servers[0].ctl(&["member", "add", "q-2", &urls]).success();
    wait_complete(&mut servers);
    servers[2].put("through", "the new member");
    assert_eq!(servers[2].get("key").as_deref(), Some("value"));
}

#[test]
fn a_server_with_another_secret_learns_nothing_and_joins_nothing() {
    let mut servers = form::<3>(&[]);
    wipe(&mut servers[2]);
    fs::write(servers[2].path("secret"), SECRET.to_uppercase()).unwrap();
    servers[2].restart();
    servers[2].process().wait_for_log("secret");
    wait_for_reason(&servers[2], "with the same join secret");
    assert_eq!(http::get(servers[0].peer.number, "/members").unwrap().status, 400);
    // The file is read again without a restart.
    fs::write(servers[2].path("secret"), SECRET).unwrap();
    wait_complete(&mut servers);
}

/// JOIN-5.
#[test]
fn a_member_that_the_quorum_needs_stops_when_the_other_is_back_or_at_a_second_signal() {
    let [mut first, mut second, mut third] = form(&["--shutdown-wait=1h"]);
    third.kill();
    second.signal(Signal::TERM);
    second.process().wait_for_log("delaying shutdown");
    wait_until("a write", || second.try_call("kv/put", json!({"key": "YQ=="})).is_ok());
    third.restart();
    assert_eq!(second.process().wait().code, Some(0));

    first.signal(Signal::TERM);
    first.process().wait_for_log("delaying shutdown");
    // Signals right after the first one count as its duplicates.
    wait_until("the end of the wait", || {
        first.signal(Signal::TERM);
        first.log().contains("no longer waiting")
    });
    let output = first.process().wait();
    // If this thread was delayed, its last signal has counted as a third one.
    let is_aborted = output.text.contains("received SIGTERM while stopping");
    assert!(output.code == Some(0) || is_aborted, "{}", output.text);
    // Without a quorum, there is nothing to wait for.
    assert_eq!(third.stop().code, Some(0));
}

#[test]
fn a_cluster_with_the_flags_of_etcd_changes_to_join_one_member_at_a_time() {
    let mut servers = cluster::<3>(&[]);
    servers[0].put("key", "value");
    assert!(servers[0].ctl(&["cluster", "resize", "5"]).failure().contains("without --join"));
    configure(&mut servers, &[]);
    for server in &mut servers {
        server.stop();
        server.restart();
        server.wait_ready();
    }
    wait_complete(&mut servers);
    wipe(&mut servers[0]);
    servers[0].restart();
    wait_complete(&mut servers);
    assert_eq!(servers[0].get("key").as_deref(), Some("value"));
}

#[test]
fn a_snapshot_is_restored_on_one_server_and_the_others_join() {
    let mut servers = form::<3>(&[]);
    let snapshot = servers[0].path("backup.db").display().to_string();
    servers[0].ctl(&["snapshot", "save", &snapshot]).success();
    servers.iter_mut().for_each(wipe);
    servers.iter_mut().for_each(Member::restart);
    wait_complete(&mut servers);
    restore(&servers[1], &["--from", &snapshot]);
    wait_complete(&mut servers);
    assert_eq!(servers[0].get("key").as_deref(), Some("value"));
}

/// JOIN-6.
#[test]
fn empty_servers_beside_a_backup_wait_unless_they_may_restore_it() {
    let location = tempfile::tempdir().unwrap();
    let mut servers = form::<3>(&[&format!("--backup-to={}", location.path().display())]);
    let revision = servers[0].revision();
    wait_for_backup(location.path(), revision);
    servers.iter_mut().for_each(wipe);
    let unmounted = servers[0].path("unmounted");
    fs::rename(location.path(), &unmounted).unwrap();
    servers.iter_mut().for_each(Member::restart);
    wait_for_reason(&servers[0], "Mount it");
    fs::rename(unmounted, location.path()).unwrap();
    wait_for_reason(&servers[0], "--restore-if-empty");
    for server in &mut servers {
        server.flags.push("--restore-if-empty".to_owned());
        server.restart();
    }
    wait_complete(&mut servers);
    assert_eq!(servers[1].get("key").as_deref(), Some("value"));
    assert!(servers[1].revision() > revision + 1_000);
}

#[test]
fn founders_give_up_a_corrupt_backup_when_they_get_an_empty_location() {
    let [location, empty] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let backup_to = |path: &Path| format!("--backup-to={}", path.display());
    let [mut server] =
        servers(&["--cluster-size=1", "--restore-if-empty", &backup_to(location.path())]);
    server.restart();
    server.wait_ready();
    wait_for_backup(location.path(), server.put("key", "value"));
    let timeline = timeline_folder(location.path());
    let files = |folder| fs::read_dir(timeline.join(folder)).into_iter().flatten();
    wait_until("a full copy", || {
        files("full").any(|file| !file.unwrap().path().to_string_lossy().contains('#'))
    });
    wipe(&mut server);
    files("parts").for_each(|part| fs::write(part.unwrap().path(), "corrupt").unwrap());
    server.restart();
    let error = server.process().wait().failure();
    assert!(error.contains("quorate restore --data-dir=DIR --list"), "{error}");
    *server.flags.last_mut().unwrap() = backup_to(empty.path());
    server.restart();
    wait_complete(&mut [server]);
}

/// MEMBERSHIP-5.
#[test]
fn a_replica_serves_all_requests_without_a_vote_and_ends_watches_when_it_is_cut_off() {
    let mut servers = servers::<4>(&["--election-timeout=500", "--heartbeat-interval=50"]);
    let [voters @ .., replica] = &mut servers;
    replica.flags.push("--replica".to_owned());
    replica.restart();
    wait_for_reason(replica, "a replica cannot form a cluster");
    voters.iter_mut().for_each(Member::restart);
    wait_complete(voters);
    for value in ["first", "after a wipe"] {
        wipe(replica);
        replica.restart();
        let port = replica.client.number;
        replica.wait_until("a ready replica", || http::is_ready(port));
        replica.put("forwarded", value);
        assert_eq!(voters[0].get("forwarded").as_deref(), Some(value));
        voters[1].put("read", value);
        assert_eq!(replica.get("read").as_deref(), Some(value));
    }
    wait_until("three voters and one replica", || {
        let Output { code, text } = voters[0].ctl(&["status"]);
        let replicas = text.matches("read replica").count();
        code == Some(0) && text.contains("voters: 3 of 3") && replicas == 1
    });
    let id = format!("{:x}", replica.header_id("member_id"));
    voters[0].ctl(&["member", "promote", &id]).failure();

    let create = json!({"create_request": {"key": "a2V5"}}).to_string();
    let mut v3 = replica.stream("watch", &create).expect("a watch");
    assert_eq!(v3.message().expect("a response")["result"]["created"], true);
    let mut v2 = replica.http("GET", "/v2/keys/key?wait=true", &[], "");
    voters.iter_mut().for_each(Member::kill);
    assert!(v3.text().contains("use another endpoint"));
    assert_eq!(v2.message(), None);

    // It is a survivor like any other.
    wait_until("the end of its last connection", || recover(replica).code == Some(0));
    replica.put("written", "alone");
    assert_eq!(replica.get("read").as_deref(), Some("after a wipe"));
}

/// MAINTENANCE-3, ADMISSION-6.
#[test]
fn only_the_quota_of_the_voters_stops_writes_through_a_replica() {
    let mut servers = servers::<4>(&["--quota-backend-bytes=200000"]);
    let [voters @ .., replica] = &mut servers;
    let flags = ["--replica", "--quota-backend-bytes=1000"];
    replica.flags.extend(flags.map(str::to_owned));
    voters.iter_mut().for_each(Member::restart);
    wait_complete(voters);
    replica.restart();
    replica.wait_ready();
    let value = "v".repeat(10_000);
    for number in 0..5 {
        replica.put(&format!("a{number}"), &value);
        voters[0].put(&format!("b{number}"), &value);
    }
    assert_eq!(voters[0].ctl(&["alarm", "list"]).success(), "");

    let mut keys = (0..).map(|number| format!("c{number}"));
    wait_until("a refusal", || {
        let put = replica.ctl(&["put", &keys.next().unwrap(), &value]);
        put.text.contains("database space exceeded")
    });
    let alarms = voters[0].ctl(&["alarm", "list"]).success();
    let id = replica.header_id("member_id").to_string();
    assert!(alarms.contains("NOSPACE") && !alarms.contains(&id), "{alarms}");
}

#[test]
fn a_removed_server_does_not_run_as_a_member_after_a_restart() {
    let mut servers = form::<3>(&[]);
    let [voters @ .., removed] = &mut servers;
    voters[0].ctl(&["cluster", "resize", "2"]).success();
    wait_for_reason(removed, "the member with this name was removed");
    voters.iter_mut().for_each(Member::kill);
    removed.restart();
    wait_for_reason(removed, "not a member");
    // It has the only copy that is left.
    recover(removed).success();
    assert_eq!(removed.get("key").as_deref(), Some("value"));
}

#[test]
fn a_cluster_that_is_restored_from_a_snapshot_continues_the_backup() {
    let location = tempfile::tempdir().unwrap();
    let backup_to = format!("--backup-to={}", location.path().display());
    let [mut server] = servers(&["--cluster-size=1", &backup_to]);
    let start = |server: &mut Member| {
        server.restart();
        server.wait_ready();
        wait_until("a backup", || server.ctl(&["backup", "status"]).code == Some(0));
    };
    start(&mut server);
    wait_for_backup(location.path(), server.put("key", "value"));
    let snapshot = server.path("snapshot").display().to_string();
    server.ctl(&["snapshot", "save", &snapshot]).success();
    wipe(&mut server);
    let mut command = program("quorate");
    command.args(["restore", "--from", &snapshot, "--apply"]);
    command.env("ETCD_DATA_DIR", server.data_dir()).env("ETCD_BACKUP_TO", location.path());
    for flag in &server.flags {
        let (name, value) = flag.split_once('=').unwrap();
        command.env(format!("ETCD{}", name[1..].replace('-', "_").to_uppercase()), value);
    }
    command.env("ETCD_NAME", &server.name);
    let refusal = run(&mut command).failure();
    assert!(refusal.contains("start the server, which creates it"), "{refusal}");
    server.restart();
    wait_for_reason(&server, "the backup location has data");
    let result = run(&mut command).success();
    assert!(result.contains("In the backup location, it replaces"), "{result}");
    start(&mut server);
}

#[test]
fn founders_restore_a_revision_of_another_cluster_only_once() {
    let location = tempfile::tempdir().unwrap();
    let path = location.path().display();
    let source = quorate_testkit::single(&server(), &[&format!("--backup-to={path}")]);
    source.put("restored", "early");
    source.put("restored", "late");
    wait_for_backup(location.path(), 3);

    let from = format!("--restore-from={path}");
    for (flag, error) in [
        ("--restore-at=latest", "requires --restore-at"),
        ("--restore-at=5m", "a different time for each member"),
        (&format!("--backup-to={path}"), "its own --backup-to"),
        ("--restore-at=2999-01-01T00:00:00Z", "in the future"),
    ] {
        let [mut server] = servers(&["--cluster-size=1", &from, flag]);
        server.restart();
        assert!(server.process().wait().failure().contains(error), "{flag}");
    }
    let now = quorate_proto::time::unix_ms(std::time::SystemTime::now());
    let requested_at = format!("--restore-requested-at={}", quorate_proto::time::rfc3339(now));
    let mut servers = form::<3>(&[&from, "--restore-at=2", &requested_at]);
    wipe(&mut servers[0]);
    servers[0].restart();
    wait_complete(&mut servers);
    assert_eq!(servers[0].get("restored").as_deref(), Some("early"));
    assert!(servers[0].revision() > 10_000_000_003);
    assert_eq!(servers[0].get("key").as_deref(), Some("value"));
}

/// JOIN-1: the founders used to form an empty cluster as soon as the replica missed one probe.
#[test]
fn wiped_founders_wait_while_the_last_replica_is_down_for_a_rescue() {
    let mut servers = form::<4>(&[]);
    let [founders @ .., replica] = &mut servers;
    replica.flags.push("--replica".to_owned());
    replica.restart();
    replica.wait_ready();
    wait_until("the key", || replica.ctl(&["get", "key"]).text.contains("value"));
    founders.iter_mut().for_each(wipe);
    for founder in founders.iter_mut() {
        founder.restart();
        wait_for_reason(founder, "has no quorum");
    }

    replica.stop();
    founders.iter().for_each(|founder| wait_for_reason(founder, "earlier cluster on q-3"));
    replica.restart();
    founders.iter().for_each(|founder| wait_for_reason(founder, "has no quorum"));
    recover(replica).success();
    wait_until("the rescued key on a founder", || {
        founders.iter().any(|founder| {
            http::is_ready(founder.client.number)
                && founder.ctl(&["get", "key"]).text.contains("value")
        })
    });
}
