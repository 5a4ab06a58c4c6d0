//! Migrations between single members, without faults: users, leases, v2 keys, large revisions, and what `--back` refuses.

use std::path::Path;
use std::process::Command;
use std::slice::from_ref;

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest};
use rustix::process::{Pid, Signal, kill_process};

use super::{ETCD, FAST_ELECTIONS, LIMIT, QUORATE, command};
use crate::member::{self, Member};
use crate::snapshot::client::Client;
use crate::tools::{self, Process, wait_for};
use crate::{grpc, http, workspace};

pub(super) fn run(etcd: &Path, server: &Path) -> Result<()> {
    tools::ensure_etcdctl()?;
    for case in [
        users,
        expiring_lease,
        v2_and_v3_keys,
        only_v2_keys,
        hidden_v2_keys,
        v3_keys_after_v2_keys,
        wrong_source,
        failed_download,
        postponed,
        large_revisions,
        interrupted,
        diverged,
    ] {
        let dir = workspace::empty_dir("migrate-cases")?;
        let flags = [FAST_ELECTIONS[0], FAST_ELECTIONS[1], "--bcrypt-cost=4"];
        let start = |program, name| Member::start(program, &dir.join(name), &flags);
        let members = [start(etcd, "etcd")?, start(server, "quorate")?];
        case(&Pair { server, members })?;
    }
    Ok(())
}

struct Pair<'a> {
    server: &'a Path,
    members: [Member; 2],
}

impl Pair<'_> {
    fn command(&self, flags: &str) -> Command {
        let flags = Vec::from_iter(flags.split_whitespace());
        command(self.server, self.members.each_ref().map(from_ref), &flags)
    }

    fn migrate(&self, flags: &str, wanted: Result<&str, &str>) -> Result<()> {
        expect(&mut self.command(flags), wanted)
    }

    fn etcdctl_command(&self, cluster: usize, words: &str) -> Command {
        let url = member::url(self.members[cluster].client_port);
        let mut command = Command::new("etcdctl");
        command.args([
            "--dial-timeout=30s",
            "--command-timeout=30s",
            "--endpoints",
            &url,
        ]);
        command.env("ETCDCTL_API", "3").args(words.split(' '));
        command
    }

    fn etcdctl(&self, cluster: usize, words: &str, wanted: Result<&str, &str>) -> Result<()> {
        expect(&mut self.etcdctl_command(cluster, words), wanted)
    }

    fn await_output(&self, cluster: usize, words: &str, wanted: &str) -> Result<()> {
        wait_for(wanted, LIMIT, || {
            Ok(self.etcdctl(cluster, words, Ok(wanted)).ok())
        })
    }
}

/// The command must succeed or fail, and print the text.
fn expect(command: &mut Command, wanted: Result<&str, &str>) -> Result<()> {
    let output = command.output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let (Ok(part) | Err(part)) = wanted;
    let is_right = output.status.success() == wanted.is_ok() && text.contains(part);
    ensure!(
        is_right,
        "{command:?}: wanted {wanted:?}, found {}: {text}",
        output.status
    );
    Ok(())
}

fn users(pair: &Pair<'_>) -> Result<()> {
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
    let following = Process(pair.command("--from-user=root:r").spawn()?);
    pair.await_output(QUORATE, "--user=al:old get /a/1", "secret")?;
    pair.etcdctl(QUORATE, "get /a/1", Err("user name is empty"))?;
    drop(following);
    pair.etcdctl(ETCD, "--user=root:r user add bo:new", Ok(""))?;
    pair.etcdctl(ETCD, "--user=root:r user grant-role bo reader", Ok(""))?;
    pair.etcdctl(ETCD, "--user=root:r user delete al", Ok(""))?;
    pair.migrate("--from-user=root:r --cut-over", Ok("Switch now"))?;
    pair.etcdctl(
        QUORATE,
        "--user=al:old get /a/1",
        Err("authentication failed"),
    )?;
    pair.etcdctl(QUORATE, "--user=bo:new get /a/1", Ok("secret"))?;
    pair.etcdctl(
        QUORATE,
        "--user=bo:new put /a/1 x",
        Err("permission denied"),
    )?;
    pair.etcdctl(QUORATE, "--user=root:r put /a/1 later", Ok(""))?;
    pair.migrate("--from-user=root:r --back --cut-over", Ok("Switch now"))?;
    pair.etcdctl(ETCD, "--user=bo:new get /a/1", Ok("later"))
}

/// Only etcd ends a lease: the copy keeps its key for as long as it is renewed there.
fn expiring_lease(pair: &Pair<'_>) -> Result<()> {
    let (runtime, old) = (grpc::runtime()?, pair.members[ETCD].client_port);
    let _following = Process(pair.command("").spawn()?);
    pair.etcdctl(ETCD, "put ready yes", Ok(""))?;
    pair.await_output(QUORATE, "get ready", "yes")?;
    let grant = |ttl| runtime.block_on(async { anyhow::Ok(Client::new(old)?.grant(ttl).await?) });
    let renewed = grant(5)?;
    let mut keep_alive = pair.etcdctl_command(ETCD, &format!("lease keep-alive {renewed:x}"));
    let keep_alive = Process(keep_alive.spawn()?);
    pair.etcdctl(ETCD, &format!("put --lease={renewed:x} /renewed 1"), Ok(""))?;
    pair.etcdctl(
        ETCD,
        &format!("put --lease={:x} /expires 2", grant(6)?),
        Ok(""),
    )?;
    pair.await_output(QUORATE, "get --write-out=json ready", r#""revision":5"#)?;
    pair.etcdctl(
        QUORATE,
        "get --prefix / --write-out=fields",
        Ok("\"Count\" : 1"),
    )?;
    pair.etcdctl(QUORATE, "get /renewed", Ok("1"))?;
    drop(keep_alive);
    pair.await_output(
        QUORATE,
        "get --prefix / --write-out=fields",
        "\"Count\" : 0",
    )
}

/// A key expires in etcd while it is followed. etcd has a v2 user, so its writes cannot be stopped.
fn only_v2_keys(pair: &Pair<'_>) -> Result<()> {
    let [old, new] = pair.members.each_ref().map(|member| member.client_port);
    if http::form(old, "PUT", "/v2/keys/kept", "value=1")?.status == 404 {
        return pair.migrate("--with-v2", Err("does not serve the v2 API"));
    }
    let following = Process(pair.command("--with-v2").spawn()?);
    let await_status = |path, status| {
        wait_for(path, LIMIT, || {
            Ok((http::get(new, path)?.status == status).then_some(()))
        })
    };
    http::form(old, "PUT", "/v2/keys/timed", "value=2&ttl=5000")?;
    await_status("/v2/keys/timed", 200)?;
    http::form(old, "PUT", "/v2/keys/timed", "refresh=true&ttl=1")?;
    await_status("/v2/keys/timed", 404)?;
    drop(following);
    http::form(
        old,
        "PUT",
        "/v2/auth/users/al",
        r#"{"user": "al", "password": "a"}"#,
    )?;
    pair.migrate("--with-v2 --cut-over", Ok("still accepts v2 writes"))?;
    let [wanted, found] = [old, new].map(|port| http::read(port, "/v2/keys/kept"));
    ensure!(wanted? == found?, "/kept differs");
    pair.migrate("--with-v2 --cut-over", Ok("Switch now"))?;
    http::form(old, "DELETE", "/v2/keys/kept", "")?;
    pair.migrate("--with-v2 --cut-over", Err("the v2 key \"/kept\""))
}

/// A hidden directory is copied whole, and stays up to date although the cut-over does not name it.
fn hidden_v2_keys(pair: &Pair<'_>) -> Result<()> {
    let [old, new] = pair.members.each_ref().map(|member| member.client_port);
    if http::form(old, "PUT", "/v2/keys/_h", "dir=true&ttl=5000")?.status == 404 {
        return Ok(());
    }
    http::form(old, "PUT", "/v2/keys/_h/a", "value=old")?;
    let following = Process(pair.command("--with-v2 --v2-hidden=/_h/a").spawn()?);
    pair.await_output(QUORATE, "get /_h/a", "old")?;
    drop(following);
    http::form(old, "PUT", "/v2/keys/_h/a", "value=new")?;
    http::form(old, "PUT", "/v2/keys/%FF", "value=1")?;
    pair.migrate("--with-v2 --cut-over", Err("is not UTF-8"))?;
    http::form(old, "DELETE", "/v2/keys/%FF", "")?;
    pair.migrate("--with-v2 --cut-over", Ok("Switch now"))?;
    let found = http::read(new, "/v2/keys/_h")?;
    ensure!(
        found.contains("new") && found.contains("expiration"),
        "{found}"
    );
    pair.migrate("--back", Err("cannot be copied back"))?;
    pair.migrate("--abort", Ok("accepts writes again"))?;
    let written = http::form(old, "PUT", "/v2/keys/b", "value=1")?;
    ensure!(written.status == 201, "{written:?}");
    pair.migrate("--with-v2 --cut-over", Err("has accepted writes again"))
}

fn v3_keys_after_v2_keys(pair: &Pair<'_>) -> Result<()> {
    if http::form(
        pair.members[ETCD].client_port,
        "PUT",
        "/v2/keys/a",
        "value=old",
    )?
    .status
        == 404
    {
        return Ok(());
    }
    let following = Process(pair.command("--with-v2").spawn()?);
    pair.await_output(QUORATE, "get /a", "old")?;
    drop(following);
    (0..6).try_for_each(|_| pair.etcdctl(ETCD, "put b 1", Ok("")))?;
    pair.migrate("--with-v2 --cut-over", Err("cannot take the revisions"))?;
    pair.etcdctl(ETCD, "put b 2", Ok(""))
}

fn wrong_source(pair: &Pair<'_>) -> Result<()> {
    let quorate = from_ref(&pair.members[QUORATE]);
    let mut migrate = command(pair.server, [quorate, quorate], &[]);
    expect(&mut migrate, Err("--from is a cluster of Quorate"))?;
    pair.etcdctl(QUORATE, "put a 1", Ok(""))
}

/// The new cluster refuses clients before the snapshot has arrived, which here cannot be stored.
fn failed_download(pair: &Pair<'_>) -> Result<()> {
    pair.etcdctl(ETCD, "put a 1", Ok(""))?;
    expect(pair.command("").env("TMPDIR", "/missing"), Err("/missing"))?;
    pair.etcdctl(QUORATE, "get a", Err("is being copied"))?;
    pair.migrate("--cut-over", Ok("Switch now"))
}

/// Clients stay with etcd after the cut-over.
fn postponed(pair: &Pair<'_>) -> Result<()> {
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
        let channel = grpc::channel(pair.members[ETCD].client_port)?;
        anyhow::Ok(MaintenanceClient::new(channel).alarm(alarm).await?)
    })?;
    pair.migrate("--back --cut-over", Err("has the alarm NOSPACE"))
}

fn v2_and_v3_keys(pair: &Pair<'_>) -> Result<()> {
    let [old, new] = pair.members.each_ref().map(|member| member.client_port);
    if http::get(old, "/v2/keys")?.status == 404 {
        return Ok(());
    }
    let nodes = [
        ("/v2/keys/d/key", "value=one", r#""value":"one""#),
        ("/v2/keys/timed", "value=two&ttl=4900", r#""ttl":4"#),
        (
            "/v2/keys/empty",
            "dir=true&ttl=4900",
            r#""dir":true,"expiration""#,
        ),
        ("/v2/keys/_hidden/key", "value=three", r#""value":"three""#),
    ];
    for (path, form, _) in nodes {
        http::form(old, "PUT", path, form)?;
    }
    pair.etcdctl(ETCD, "put /timed v3", Ok(""))?;
    pair.migrate("--cut-over", Err("needs --with-v2 or --without-v2"))?;
    pair.migrate("--cut-over --with-v2", Err("conflicts with a v3 key"))?;
    pair.etcdctl(ETCD, "del /timed", Ok("1"))?;
    let write = || anyhow::Ok(http::form(old, "PUT", "/v2/keys/d/key", "value=one")?.status);
    ensure!(
        write()? == 200,
        "etcd refuses v2 writes after a failed cut-over"
    );
    pair.migrate(
        "--cut-over --with-v2 --v2-hidden=/_hidden",
        Ok("compared 6 keys"),
    )?;
    ensure!(write()? == 401, "etcd accepts v2 writes after the cut-over");
    for (path, _, wanted) in nodes {
        let found = http::get(new, path)?;
        ensure!(found.body.contains(wanted), "{path}: {}", found.body);
        ensure!(
            found.index > http::get(old, path)?.index,
            "the index went back"
        );
    }
    http::form(new, "PUT", "/v2/keys/d/key", "value=other")?;
    pair.migrate(
        "--cut-over --with-v2",
        Err("differ in the v2 key \"/d/key\""),
    )?;
    pair.migrate("--back", Err("directories or TTLs"))
}

/// A copy of several batches, and revisions with more writes than etcd allows in a transaction. Then a second migration.
fn large_revisions(pair: &Pair<'_>) -> Result<()> {
    let [old, new] = pair.members.each_ref().map(|member| member.client_port);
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
            grpc::kv(new)?
                .txn(grpc::txn(puts.map(Op::RequestPut)))
                .await?;
        }
        anyhow::Ok(lease)
    })?;
    pair.etcdctl(QUORATE, &format!("lease revoke {lease:x}"), Ok("revoked"))?;
    pair.etcdctl(QUORATE, "del --prefix many/", Ok("1200"))?;
    pair.migrate("--back --cut-over", Ok("Switch now"))?;
    pair.etcdctl(ETCD, "put a again", Ok(""))?;
    pair.migrate("--cut-over", Ok("Switch now"))?;
    runtime.block_on(async {
        let wanted = Client::new(old)?.look().await?;
        wanted.compare(&Client::new(new)?.look_at(wanted.revisions()).await?)
    })
}

fn interrupted(pair: &Pair<'_>) -> Result<()> {
    pair.migrate("--back", Err("was not migrated"))?;
    pair.migrate("--cut-over", Ok("Switch now"))?;
    let mut back = Process(pair.command("--back").spawn()?);
    pair.etcdctl(QUORATE, "put a first", Ok(""))?;
    pair.await_output(ETCD, "get a", "first")?;
    kill_process(Pid::from_child(&back.0), Signal::TERM)?;
    ensure!(back.0.wait()?.success(), "--back failed");
    pair.etcdctl(ETCD, "put a stray", Err("corrupt cluster"))?;
    http::form(
        pair.members[QUORATE].client_port,
        "PUT",
        "/v2/keys/d",
        "dir=true",
    )?;
    http::form(
        pair.members[QUORATE].client_port,
        "DELETE",
        "/v2/keys/d?dir=true",
        "",
    )?;
    pair.migrate("--back", Err("cannot repeat revision 3"))?;
    pair.etcdctl(QUORATE, "compact 4", Ok(""))?;
    pair.migrate("--back", Err("has compacted its history"))
}

fn diverged(pair: &Pair<'_>) -> Result<()> {
    pair.migrate("--cut-over", Ok("Switch now"))?;
    pair.etcdctl(ETCD, "alarm disarm", Ok("CORRUPT"))?;
    pair.etcdctl(ETCD, "put a stray", Ok(""))?;
    pair.migrate("--back", Err("a write of its own"))?;
    pair.etcdctl(QUORATE, "put a 1", Ok(""))?;
    pair.migrate("--back --cut-over", Err("the clusters differ"))?;
    pair.etcdctl(QUORATE, "put a 2", Ok(""))?;
    pair.etcdctl(ETCD, "put a 2", Err("corrupt cluster"))
}
