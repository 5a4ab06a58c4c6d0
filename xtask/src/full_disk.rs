//! Fills the disk of a server, kills and restarts the server while the disk is full, and checks that it resumes by
//! itself once there is space. No acknowledged write may be lost.
//!
//! The disk is a tmpfs in a mount namespace, so this needs root.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::member::{self, Member, free_ports, three};
use crate::tools::wait_for;
use crate::{grpc, http, tools, workspace};

/// Initial and later size of the disk, in MiB.
const SIZE_MIB: u32 = 480;
const LARGER_MIB: u32 = 800;
/// Size of the small disk, in MiB, and the number of values that must fit on it: a third of its space.
const SMALL_MIB: u32 = 150;
const SMALL_VALUES: u32 = 250;
const VALUE_BYTES: usize = 200_000;
const WRITERS: u32 = 4;
const FLAGS: &[&str] = &["--auto-compaction-retention=0"];
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// Time limit for the server to notice free space.
const LIMIT: Duration = Duration::from_secs(60);

/// A disk that stays full for this long has nothing left to reclaim.
const SETTLED: Duration = Duration::from_secs(2);

/// Every written key, and whether it must exist; `None` if there was no response.
type Ledger = Arc<Mutex<BTreeMap<String, Option<bool>>>>;

pub(crate) fn suite(server: &Path) -> Result<String> {
    tools::use_own_mounts()?;
    let dir = workspace::empty_dir("full-disk")?;
    refuses_to_begin(server, &dir.join("tiny"))?;
    grpc::runtime()?.block_on(async {
        let small = small(server, &dir.join("small")).await;
        let small = small.context("on a small disk")?;
        let filled = run(server, &dir).await?;
        let sparse = dir.join("sparse");
        let reclaimed = reclaims(server, &sparse).await.context("reclaiming")?;
        let followed = follower(server, &dir.join("three")).await;
        let followed = followed.context("one of three")?;
        Ok(format!("{small}; {filled}; {reclaimed}; {followed}"))
    })
}

/// Starts a server on a disk of this size.
fn start(server: &Path, dir: &Path, mib: u32) -> Result<(Member, Full)> {
    mount(&member::data_dir(dir), mib)?;
    let member = Member::start(server, dir, FLAGS)?;
    let full = Full {
        port: member.client_port,
        ledger: Ledger::default(),
    };
    Ok((member, full))
}

async fn run(server: &Path, dir: &Path) -> Result<String> {
    let data = member::data_dir(dir);
    let (mut member, full) = start(server, dir, SIZE_MIB)?;
    let filled = full.fill("a").await.context("filling")?;
    full.check_full().await.context("on the full disk")?;

    // Use up the reserve too, and kill the server during deletes.
    let ballast = data.join("ballast");
    take_all(&ballast)?;
    let deletes = tokio::spawn(full.clone().delete_each());
    tokio::time::sleep(Duration::from_millis(30)).await;
    member.kill()?;
    deletes.await?;
    full.restart(&mut member).await?;

    full.delete_all().await.context("making room")?;
    full.await_room("deleted").await?;
    fs::remove_file(&ballast)?;
    let again = full.fill("b").await.context("filling again")?;
    let is_full = full.check_full().await;
    is_full.context("on the disk that is full again")?;
    remount(&data, &format!("remount,size={LARGER_MIB}m"))?;
    full.await_room("larger").await?;
    full.check_all().await?;
    member.kill()?;
    remount(&data, "remount,ro")?;
    let mut verify = Command::new(server);
    tools::run(verify.args(["util", "verify"]).arg(&data)).context("cannot be written")?;
    Ok(format!(
        "full after {filled} and again after {again} puts, killed and started while full"
    ))
}

/// A disk for two normal segments must accept values until it is full.
async fn small(server: &Path, dir: &Path) -> Result<String> {
    let (_member, full) = start(server, dir, SMALL_MIB)?;
    let mut client = grpc::kv(full.port)?;
    for number in 0..SMALL_VALUES {
        let key = format!("/full/{number}");
        put(&mut client, &key).await.context(key.clone())?;
        full.note(key, Some(true));
    }
    full.check_all().await?;
    Ok(format!("{SMALL_VALUES} values on {SMALL_MIB} MiB"))
}

/// Fills a disk with segments in which a third of the values is live, then only compacts. The server must copy the live
/// values and free the segments.
async fn reclaims(server: &Path, dir: &Path) -> Result<String> {
    let (mut member, full) = start(server, dir, SIZE_MIB)?;
    let mut client = grpc::kv(full.port)?;
    let mut revision = 0;
    for number in 0.. {
        let key = match number % 3 {
            0 => format!("/full/live{number:05}"),
            _ => "/full/overwritten".to_owned(),
        };
        match put(&mut client, &key).await {
            Ok(at) => revision = at,
            Err(status) if is_no_space(&status) => break,
            Err(status) => return Err(status.into()),
        }
        full.note(key, Some(true));
    }
    full.check_all().await.context("on the full disk")?;
    client.compact(grpc::compaction(revision)).await?;
    full.await_room("compacted").await?;
    // The second checkpoint after the copies frees the last segment.
    wait_for("copy of a live value", LIMIT, || {
        let copied = http::metric(full.port, "quorate_reclaim_copied_bytes_total")?;
        Ok((copied > 0.0).then_some(()))
    })?;
    full.check_all().await.context("copied")?;
    let live = full.keys().len();
    member.restart()?;
    member.await_ready()?;
    full.check_all().await.context("started again")?;
    Ok(format!("{live} live values copied out of sparse segments"))
}

/// One of three members has a small disk, and all accept writes. Acknowledged writes must fit there, and the member
/// must resume, also after a crash.
async fn follower(server: &Path, dir: &Path) -> Result<String> {
    mount(&member::data_dir(&dir.join("m3")), SIZE_MIB)?;
    let mut members = Member::start_cluster(server, dir, &three(), FLAGS)?;
    while http::metric(members[2].client_port, "etcd_server_is_leader")? == 1.0 {
        members[2].restart()?;
        members[2].await_ready()?;
    }
    let ledger = Ledger::default();
    let [first, second, full] = [0, 1, 2].map(|at| Full {
        port: members[at].client_port,
        ledger: ledger.clone(),
    });
    let filled = tokio::try_join!(first.fill("a"), second.fill("b"), full.fill("c"));
    let (a, b, c) = filled.context("filling")?;
    full.check_full().await.context("on the full disk")?;
    full.restart(&mut members[2]).await?;
    first.delete_all().await.context("making room")?;
    full.await_room("deleted").await?;
    full.check_all().await?;
    Ok(format!("a follower full after {} puts", a + b + c))
}

/// A new data directory is refused if there is too little space.
fn refuses_to_begin(server: &Path, dir: &Path) -> Result<()> {
    mount(dir, 16)?;
    let mut member = Member::spawn(server, dir, free_ports(), &[])?;
    let Some(status) = member.await_end(LIMIT)? else {
        bail!("a server started where there is no room");
    };
    let log = member.log_tail();
    let says = log.contains("not enough disk space for a new data directory in");
    ensure!(!status.success() && says, "{status}: {log}");
    Ok(())
}

/// A member with a full disk, and the keys of all members.
#[derive(Clone)]
struct Full {
    port: u16,
    ledger: Ledger,
}

impl Full {
    /// Writes until the disk is full and nothing more can be reclaimed. Returns the number of acknowledged puts.
    async fn fill(&self, name: &str) -> Result<usize> {
        let (mut puts, mut client) = (0, grpc::kv(self.port)?);
        for round in 0.. {
            puts += self.fill_once(&format!("{name}{round}-")).await?;
            let refused = Instant::now();
            let mut stays_full = true;
            while stays_full && refused.elapsed() < SETTLED {
                tokio::time::sleep(Duration::from_millis(50)).await;
                let key = format!("/full/{name}{round}-probe");
                stays_full = put(&mut client, &key).await.is_err();
                if !stays_full {
                    self.note(key, Some(true));
                }
            }
            if stays_full {
                break;
            }
        }
        Ok(puts)
    }

    async fn fill_once(&self, name: &str) -> Result<usize> {
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let (full, mut client) = (self.clone(), grpc::kv(self.port)?);
            let name = format!("/full/{name}{writer}");
            writers.spawn(async move {
                for number in 0.. {
                    let key = format!("{name}/{number:05}");
                    match put(&mut client, &key).await {
                        Ok(_) => full.note(key, Some(true)),
                        Err(status) if is_no_space(&status) => return Ok(number),
                        Err(status) => return Err(status),
                    }
                }
                Ok(0)
            });
        }
        let mut puts = 0;
        while let Some(ended) = writers.join_next().await {
            puts += ended??;
        }
        Ok(puts)
    }

    /// Reads and deletes work, puts are refused, and the server reports why.
    async fn check_full(&self) -> Result<()> {
        let body = http::read(self.port, "/health")?;
        ensure!(body.contains("ALARM NOSPACE"), "health: {body}");
        ensure!(self.is_short()?, "the disk is not short");
        let refused = put(&mut grpc::kv(self.port)?, "/full/more").await;
        ensure!(refused.as_ref().is_err_and(is_no_space), "{refused:?}");
        let refused = http::form(self.port, "PUT", "/v2/keys/full/more", "value=x")?;
        let is_right = refused.status == 500 && refused.body.contains(NO_SPACE);
        ensure!(is_right, "{refused:?}");
        self.check_all().await?;
        let mut keys = self.keys().into_iter();
        let key = keys.find_map(|(key, exists)| (exists == Some(true)).then_some(key));
        let key = key.context("no write was acknowledged")?;
        let deleted = http::form(self.port, "DELETE", &format!("/v2/keys{key}"), "")?;
        ensure!(deleted.status == 200, "{deleted:?}");
        self.note(key, Some(false));
        Ok(())
    }

    fn is_short(&self) -> Result<bool> {
        Ok(http::metric(self.port, "quorate_disk_short")? == 1.0)
    }

    /// Checks that every acknowledged write is still there.
    async fn check_all(&self) -> Result<()> {
        let mut client = grpc::kv(self.port)?;
        for (key, exists) in self.keys() {
            let found = client.range(grpc::range(key.clone())).await?;
            let found = found.into_inner().kvs;
            let is_whole = found.first().is_some_and(|kv| kv.value == value(&key));
            match exists {
                Some(true) => ensure!(is_whole, "{key} is lost"),
                Some(false) => ensure!(found.is_empty(), "{key} is back"),
                None => ensure!(found.is_empty() || is_whole, "{key} is not whole"),
            }
        }
        Ok(())
    }

    /// Deletes one key after another until the server is killed.
    async fn delete_each(self) {
        let Ok(mut client) = grpc::kv(self.port) else {
            return;
        };
        for key in self.keys().into_keys() {
            self.note(key.clone(), None);
            if client
                .delete_range(grpc::delete(key.clone()))
                .await
                .is_err()
            {
                return;
            }
            self.note(key, Some(false));
        }
    }

    async fn delete_all(&self) -> Result<()> {
        let mut client = grpc::kv(self.port)?;
        let all = DeleteRangeRequest {
            range_end: "/full0".into(),
            ..grpc::delete("/full/")
        };
        let deleted = client.delete_range(all).await?.into_inner();
        let revision = deleted.header.context("a header")?.revision;
        self.ledger.lock().expect("no panic").clear();
        client.compact(grpc::compaction(revision)).await?;
        Ok(())
    }

    /// Waits until writes are accepted again, without clearing the alarm.
    async fn await_room(&self, name: &str) -> Result<()> {
        let mut client = grpc::kv(self.port)?;
        let key = format!("/full/{name}");
        let started = Instant::now();
        while let Err(status) = put(&mut client, &key).await {
            let goes_on = is_no_space(&status) && started.elapsed() < LIMIT;
            ensure!(goes_on, "{name}: no room after {LIMIT:?}: {status}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        println!("{name}: writes work again after {:?}", started.elapsed());
        self.note(key, Some(true));
        let body = http::read(self.port, "/health")?;
        ensure!(body.contains("\"true\""), "health: {body}");
        Ok(())
    }

    /// Kills and restarts the member, and checks that its disk is still full.
    async fn restart(&self, member: &mut Member) -> Result<()> {
        member.restart()?;
        // Do not wait for the member to be healthy: the alarm prevents that. Wait for the metric instead, because free
        // space is measured only after the start.
        member.await_answer(|| self.is_short().unwrap_or(false))?;
        let is_full = self.check_full().await;
        is_full.context("started on the full disk")
    }

    fn keys(&self) -> BTreeMap<String, Option<bool>> {
        self.ledger.lock().expect("no panic").clone()
    }

    fn note(&self, key: String, exists: Option<bool>) {
        self.ledger.lock().expect("no panic").insert(key, exists);
    }
}

/// Puts a key, and returns the revision.
async fn put(client: &mut KvClient<Channel>, key: &str) -> Result<i64, Status> {
    let request = grpc::put(key.to_owned(), value(key));
    let answer = client.put(request).await?.into_inner();
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// A different value for each key.
fn value(key: &str) -> bytes::Bytes {
    key.bytes().cycle().take(VALUE_BYTES).collect()
}

fn is_no_space(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message() == NO_SPACE
}

/// Fills the disk completely.
fn take_all(ballast: &Path) -> Result<()> {
    let mut file = File::create(ballast)?;
    for piece in [1 << 20, 1 << 12] {
        while file.write_all(&vec![1; piece]).is_ok() {}
    }
    Ok(())
}

/// Mounts an empty tmpfs on a directory.
pub(crate) fn mount(dir: &Path, mib: u32) -> Result<()> {
    fs::create_dir_all(dir)?;
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"]);
    tools::run(mount.arg(dir))
}

fn remount(dir: &Path, options: &str) -> Result<()> {
    tools::run(Command::new("mount").args(["-o", options]).arg(dir))
}
