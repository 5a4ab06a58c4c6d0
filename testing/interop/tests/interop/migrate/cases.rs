//! Migrations between single members, without faults: users, leases, v2 keys, large revisions, and
//! what `--back` refuses.

use std::process::Command;
use std::slice::from_ref;

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest};
use quorate_testkit::{Member, Process, Signal, grpc, http, run, server, single, try_wait_for};

use super::{ETCD, FAST_ELECTIONS, LIMIT, QUORATE, command, etcd};
use crate::snapshot::client::Client;

/// An etcd, and the member to migrate it to.
struct Pair {
    members: [Member; 2],
}

impl Pair {
    fn start() -> Self {
        let flags = [FAST_ELECTIONS[0], FAST_ELECTIONS[1], "--bcrypt-cost=4"];
        let members = [etcd(), server()].map(|server| single(&server, &flags));
        Self { members }
    }

    fn command(&self, flags: &str) -> Command {
        let flags: Vec<_> = flags.split_whitespace().collect();
        command(self.members.each_ref().map(from_ref), &flags)
    }

    fn migrate(&self, flags: &str, expected: Result<&str, &str>) -> Result<()> {
        expect(&mut self.command(flags), expected)
    }

    /// Runs the command with only these flags.
    fn refuses_unconfirmed(&self, flags: &str, error: &str) -> Result<()> {
        let [from, to] = self.members.each_ref().map(Member::url);
        let mut command = quorate_testkit::program("quorate");
        command.args(["migrate", "--from", &from, "--to", &to]).args(flags.split(' '));
        expect(&mut command, Err(error))
    }

    fn etcdctl_command(&self, cluster: usize, words: &str) -> Command {
        let url = self.members[cluster].url();
        let mut command = Command::new("etcdctl");
        command.args(["--dial-timeout=30s", "--command-timeout=30s", "--endpoints", &url]);
        command.env("ETCDCTL_API", "3").args(words.split(' '));
        command
    }

    fn etcdctl(&self, cluster: usize, words: &str, expected: Result<&str, &str>) -> Result<()> {
        expect(&mut self.etcdctl_command(cluster, words), expected)
    }

    fn await_output(&self, cluster: usize, words: &str, expected: &str) -> Result<()> {
        try_wait_for(expected, LIMIT, || Ok(self.etcdctl(cluster, words, Ok(expected)).ok()))
    }
}

/// The command must succeed or fail, and print the text.
fn expect(command: &mut Command, expected: Result<&str, &str>) -> Result<()> {
    let output = run(command);
    let (Ok(part) | Err(part)) = expected;
    let is_right = (output.code == Some(0)) == expected.is_ok() && output.text.contains(part);
    ensure!(is_right, "{command:?}: expected {expected:?}, found {output:?}");
    Ok(())
}

#[test]
fn users_and_their_later_changes_are_migrated() -> Result<()> {
    let pair = Pair::start();
    for words in [
        "put /a/1 secret",
        "user add root:r",
        "user add al:old",
        "role add reader",
        "role grant-permission --prefix reader read /a/",
        "user grant-role al reader",
        "auth enable",
    ] {
        pair.etcdctl(ETCD, words, Ok(""))?;
    }
    let following = Process::spawn(&mut pair.command("--from-user=root:r"));
    pair.await_output(QUORATE, "--user=al:old get /a/1", "secret")?;
    pair.etcdctl(QUORATE, "get /a/1", Err("user name is empty"))?;
    drop(following);
    pair.etcdctl(ETCD, "--user=root:r user add bo:new", Ok(""))?;
    pair.etcdctl(ETCD, "--user=root:r user grant-role bo reader", Ok(""))?;
    pair.etcdctl(ETCD, "--user=root:r user delete al", Ok(""))?;
    pair.migrate("--from-user=root:r --cut-over", Ok("Switch now"))?;
    pair.etcdctl(QUORATE, "--user=al:old get /a/1", Err("authentication failed"))?;
    pair.etcdctl(QUORATE, "--user=bo:new get /a/1", Ok("secret"))?;
    pair.etcdctl(QUORATE, "--user=bo:new put /a/1 x", Err("permission denied"))?;
    pair.etcdctl(QUORATE, "--user=root:r put /a/1 later", Ok(""))?;
    // BACK-3: etcd must not get the new value while it has a user that was deleted.
    pair.etcdctl(QUORATE, "--user=root:r role add writer", Ok(""))?;
    pair.migrate("--from-user=root:r --back --cut-over", Err("only the new cluster has role"))?;
    pair.etcdctl(ETCD, "--user=root:r role add writer", Ok(""))?;
    pair.etcdctl(ETCD, "--user=root:r user add cy:old", Ok(""))?;
    pair.migrate("--from-user=root:r --back", Err("only etcd has user \"cy\""))?;
    pair.etcdctl(ETCD, "--user=root:r user delete cy", Ok(""))?;
    pair.migrate("--from-user=root:r --back --cut-over", Ok("Switch now"))?;
    pair.etcdctl(ETCD, "--user=bo:new get /a/1", Ok("later"))
}

/// Only etcd ends a lease: the copy keeps its key for as long as it is renewed there.
#[test]
fn only_etcd_ends_a_copied_lease() -> Result<()> {
    let pair = Pair::start();
    let (runtime, old) = (grpc::runtime()?, pair.members[ETCD].client.number);
    let _following = Process::spawn(&mut pair.command(""));
    pair.etcdctl(ETCD, "put ready yes", Ok(""))?;
    pair.await_output(QUORATE, "get ready", "yes")?;
    let grant = |ttl| runtime.block_on(async { anyhow::Ok(Client::new(old)?.grant(ttl).await?) });
    let renewed = grant(5)?;
    let mut keep_alive = pair.etcdctl_command(ETCD, &format!("lease keep-alive {renewed:x}"));
    let keep_alive = Process::spawn(&mut keep_alive);
    pair.etcdctl(ETCD, &format!("put --lease={renewed:x} /renewed 1"), Ok(""))?;
    pair.etcdctl(ETCD, &format!("put --lease={:x} /expires 2", grant(6)?), Ok(""))?;
    pair.await_output(QUORATE, "get --write-out=json ready", r#""revision":5"#)?;
    pair.etcdctl(QUORATE, "get --prefix / --write-out=fields", Ok("\"Count\" : 1"))?;
    pair.etcdctl(QUORATE, "get /renewed", Ok("1"))?;
    drop(keep_alive);
    pair.await_output(QUORATE, "get --prefix / --write-out=fields", "\"Count\" : 0")
}

/// A key expires in etcd while it is followed. etcd has a v2 user, so its writes cannot be stopped.
#[test]
fn v2_keys_are_followed_until_they_expire() -> Result<()> {
    let pair = Pair::start();
    let [old, new] = pair.members.each_ref().map(|member| member.client.number);
    http::form(old, "PUT", "/v2/keys/kept", "value=1")?;
    let following = Process::spawn(&mut pair.command("--with-v2"));
    let await_status = |path, status| {
        try_wait_for(path, LIMIT, || Ok((http::get(new, path)?.status == status).then_some(())))
    };
    http::form(old, "PUT", "/v2/keys/timed", "value=2&ttl=5000")?;
    await_status("/v2/keys/timed", 200)?;
    http::form(old, "PUT", "/v2/keys/timed", "refresh=true&ttl=1")?;
    await_status("/v2/keys/timed", 404)?;
    drop(following);
    http::form(old, "PUT", "/v2/auth/users/al", r#"{"user": "al", "password": "a"}"#)?;
    pair.migrate("--with-v2 --cut-over", Err("add --v2-writers-stopped"))?;
    pair.migrate("--with-v2 --cut-over --v2-writers-stopped", Ok("Switch now"))?;
    let [expected, found] = [old, new].map(|port| http::read(port, "/v2/keys/kept"));
    ensure!(expected? == found?, "/kept differs");
    pair.migrate("--with-v2 --cut-over", Ok("Switch now"))?;
    http::form(old, "DELETE", "/v2/keys/kept", "")?;
    pair.migrate("--with-v2 --cut-over", Err("the v2 key \"/kept\""))
}

/// A hidden directory is copied whole, and stays up to date although the cut-over does not name it.
#[test]
fn a_hidden_v2_directory_is_copied() -> Result<()> {
    let pair = Pair::start();
    let [old, new] = pair.members.each_ref().map(|member| member.client.number);
    http::form(old, "PUT", "/v2/keys/_h", "dir=true&ttl=5000")?;
    http::form(old, "PUT", "/v2/keys/_h/a", "value=old")?;
    pair.refuses_unconfirmed("--cut-over", "may have hidden v2 keys")?;
    pair.refuses_unconfirmed("--cut-over --with-v2", "--v2-hidden=PATHS or --without-v2-hidden")?;
    let following = Process::spawn(&mut pair.command("--with-v2 --v2-hidden=/_h/a"));
    pair.await_output(QUORATE, "get /_h/a", "old")?;
    drop(following);
    http::form(old, "PUT", "/v2/keys/_h/a", "value=new")?;
    http::form(old, "PUT", "/v2/keys/%FF", "value=1")?;
    pair.migrate("--with-v2 --cut-over", Err("is not UTF-8"))?;
    http::form(old, "DELETE", "/v2/keys/%FF", "")?;
    pair.migrate("--with-v2 --cut-over", Ok("Switch now"))?;
    let found = http::read(new, "/v2/keys/_h")?;
    ensure!(found.contains("new") && found.contains("expiration"), "{found}");
    pair.migrate("--back", Err("cannot be copied back"))?;
    pair.migrate("--abort", Ok("accepts writes again"))?;
    let written = http::form(old, "PUT", "/v2/keys/b", "value=1")?;
    ensure!(written.status == 201, "{written:?}");
    pair.migrate("--with-v2 --cut-over", Err("has accepted writes again"))
}

#[test]
fn v3_writes_after_a_copy_of_v2_keys_are_refused() -> Result<()> {
    let pair = Pair::start();
    http::form(pair.members[ETCD].client.number, "PUT", "/v2/keys/a", "value=old")?;
    let following = Process::spawn(&mut pair.command("--with-v2"));
    pair.await_output(QUORATE, "get /a", "old")?;
    drop(following);
    (0..6).try_for_each(|_| pair.etcdctl(ETCD, "put b 1", Ok("")))?;
    pair.migrate("--with-v2 --cut-over", Err("cannot preserve v3 revisions"))?;
    pair.etcdctl(ETCD, "put b 2", Ok(""))
}

#[test]
fn a_quorate_cluster_is_refused_as_the_source() -> Result<()> {
    let pair = Pair::start();
    let quorate = from_ref(&pair.members[QUORATE]);
    let mut migrate = command([quorate, quorate], &[]);
    expect(&mut migrate, Err("--from is a cluster of Quorate"))?;
    pair.etcdctl(QUORATE, "put a 1", Ok(""))
}

/// The new cluster refuses clients before the snapshot has arrived, which here cannot be stored.
#[test]
fn a_failed_download_leaves_the_new_cluster_closed() -> Result<()> {
    let pair = Pair::start();
    pair.etcdctl(ETCD, "put a 1", Ok(""))?;
    expect(pair.command("").env("TMPDIR", "/missing"), Err("/missing"))?;
    pair.etcdctl(QUORATE, "get a", Err("does not have all keys yet"))?;
    pair.migrate("--cut-over", Ok("Switch now"))
}

/// Clients stay with etcd after the cut-over.
#[test]
fn an_aborted_cut_over_is_not_repeated() -> Result<()> {
    let pair = Pair::start();
    pair.migrate("--cut-over", Ok("Switch now"))?;
    pair.migrate("--cut-over", Ok("Switch now"))?;
    pair.migrate("", Ok("nothing to follow"))?;
    pair.migrate("--abort", Ok("accepts writes again"))?;
    pair.etcdctl(ETCD, "put a 1", Ok(""))?;
    pair.migrate("--cut-over", Err("has accepted writes again"))?;
    pair.migrate("--back", Err("a write of its own"))?;
    pair.etcdctl(ETCD, "put a 2", Ok(""))?;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 5,
        alarm: AlarmType::Nospace.into(),
    };
    grpc::runtime()?.block_on(async {
        let channel = grpc::channel(pair.members[ETCD].client.number)?;
        anyhow::Ok(MaintenanceClient::new(channel).alarm(alarm).await?)
    })?;
    pair.migrate("--back --cut-over", Err("has a NOSPACE alarm"))
}

#[test]
fn v2_and_v3_keys_are_migrated_together() -> Result<()> {
    let pair = Pair::start();
    let [old, new] = pair.members.each_ref().map(|member| member.client.number);
    let nodes = [
        ("/v2/keys/d/key", "value=one", r#""value":"one""#),
        ("/v2/keys/timed", "value=two&ttl=4900", r#""ttl":4"#),
        ("/v2/keys/empty", "dir=true&ttl=4900", r#""dir":true,"expiration""#),
        ("/v2/keys/_hidden/key", "value=three", r#""value":"three""#),
    ];
    for (path, form, _) in nodes {
        http::form(old, "PUT", path, form)?;
    }
    pair.etcdctl(ETCD, "put /timed v3", Ok(""))?;
    pair.refuses_unconfirmed("--cut-over", "has v2 keys: --cut-over needs --with-v2")?;
    pair.migrate("--cut-over --with-v2", Err("conflicts with a v3 key"))?;
    pair.etcdctl(ETCD, "del /timed", Ok("1"))?;
    let write = || anyhow::Ok(http::form(old, "PUT", "/v2/keys/d/key", "value=one")?.status);
    ensure!(write()? == 200, "etcd refuses v2 writes after a failed cut-over");
    pair.migrate("--cut-over --with-v2 --v2-hidden=/_hidden", Ok("compared 6 v2 keys"))?;
    ensure!(write()? == 401, "etcd accepts v2 writes after the cut-over");
    for (path, _, expected) in nodes {
        let found = http::get(new, path)?;
        ensure!(found.body.contains(expected), "{path}: {}", found.body);
        ensure!(found.index > http::get(old, path)?.index, "the index went back");
    }
    http::form(new, "PUT", "/v2/keys/d/key", "value=other")?;
    pair.migrate("--cut-over --with-v2", Err("differ in the v2 key \"/d/key\""))?;
    pair.migrate("--back", Err("directories or TTLs"))
}

/// A copy of several batches, and revisions with more writes than etcd allows in a transaction.
/// Then a second migration.
#[test]
fn large_revisions_move_in_both_directions() -> Result<()> {
    let pair = Pair::start();
    let [old, new] = pair.members.each_ref().map(|member| member.client.number);
    let runtime = grpc::runtime()?;
    runtime.block_on(async { Client::new(old)?.write(1, 800).await })?;
    pair.migrate("--cut-over", Ok("Switch now"))?;
    let lease = runtime.block_on(async {
        let lease = Client::new(new)?.grant(5_000).await?;
        for group in 0..24 {
            let puts = (0..100).map(|number| PutRequest {
                lease: lease * (number % 2),
                ..grpc::put(format!("many/{group}/{number}"), "")
            });
            grpc::kv(new)?.txn(grpc::txn(puts.map(Op::RequestPut))).await?;
        }
        anyhow::Ok(lease)
    })?;
    pair.etcdctl(QUORATE, &format!("lease revoke {lease:x}"), Ok("revoked"))?;
    pair.etcdctl(QUORATE, "del --prefix many/", Ok("1200"))?;
    pair.migrate("--back --cut-over", Ok("Switch now"))?;
    pair.etcdctl(ETCD, "put a again", Ok(""))?;
    pair.migrate("--cut-over", Ok("Switch now"))?;
    runtime.block_on(async {
        let expected = Client::new(old)?.read_state().await?;
        expected.compare(&Client::new(new)?.read_state_at(expected.revisions()).await?)
    })
}

#[test]
fn an_interrupted_return_keeps_etcd_read_only() -> Result<()> {
    let pair = Pair::start();
    pair.migrate("--back", Err("was not migrated"))?;
    pair.migrate("--cut-over", Ok("Switch now"))?;
    let mut back = Process::spawn(&mut pair.command("--back"));
    pair.etcdctl(QUORATE, "put a first", Ok(""))?;
    pair.await_output(ETCD, "get a", "first")?;
    back.signal(Signal::TERM);
    back.wait().success();
    pair.etcdctl(ETCD, "put a stray", Err("corrupt cluster"))?;
    http::form(pair.members[QUORATE].client.number, "PUT", "/v2/keys/d", "dir=true")?;
    http::form(pair.members[QUORATE].client.number, "DELETE", "/v2/keys/d?dir=true", "")?;
    pair.migrate("--back", Err("cannot replay revision 3"))?;
    pair.etcdctl(QUORATE, "compact 4", Ok(""))?;
    pair.migrate("--back", Err("has compacted its history"))
}

#[test]
fn clusters_that_have_diverged_are_refused() -> Result<()> {
    let pair = Pair::start();
    pair.migrate("--cut-over", Ok("Switch now"))?;
    pair.etcdctl(ETCD, "alarm disarm", Ok("CORRUPT"))?;
    pair.etcdctl(ETCD, "put a stray", Ok(""))?;
    pair.migrate("--back", Err("a write of its own"))?;
    pair.etcdctl(QUORATE, "put a 1", Ok(""))?;
    pair.migrate("--back --cut-over", Err("the clusters differ"))?;
    pair.etcdctl(QUORATE, "put a 2", Ok(""))?;
    pair.etcdctl(ETCD, "put a 2", Err("corrupt cluster"))
}

#[test]
fn v2_keys_are_refused_from_an_etcd_that_does_not_serve_them() -> Result<()> {
    let mut pair = Pair::start();
    pair.members[ETCD].variables.clear();
    pair.members[ETCD].restart();
    pair.members[ETCD].wait_ready();
    pair.migrate("--with-v2", Err("does not serve the v2 API"))
}
