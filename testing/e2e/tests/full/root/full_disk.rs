//! Fills the disk of a server, kills and restarts it while the disk is full, and checks that it
//! resumes by itself once there is space. No acknowledged write may be lost.
//!
//! The disk is a tmpfs in a mount namespace, so this needs root.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

use quorate_testkit::os::{Mount, use_own_mounts};
use quorate_testkit::{Member, grpc, http, program, run, start_all, try_wait_for};

/// Initial and later size of the disk, in MiB.
const SIZE_MIB: u32 = 480;
const LARGER_MIB: u32 = 800;
/// Size of the small disk, in MiB, and the number of values that must fit on it: a third of its
/// space.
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

/// Starts a server on a disk of this size, and runs a test on it.
fn on_disk(
    mib: u32,
    test: impl AsyncFnOnce(&mut Member, &Mount, Full) -> Result<()>,
) -> Result<()> {
    use_own_mounts();
    let [mut member] = Member::group();
    let disk = Mount::tmpfs(&member.data_dir(), mib)?;
    member.start(FLAGS);
    member.wait_ready();
    let full = Full { port: member.client.number, ledger: Ledger::default() };
    grpc::runtime()?.block_on(test(&mut member, &disk, full))
}

#[test]
fn a_member_that_is_killed_on_a_full_disk_loses_nothing_and_resumes() -> Result<()> {
    on_disk(SIZE_MIB, fill_twice)
}

#[test]
fn a_small_disk_accepts_values() -> Result<()> {
    on_disk(SMALL_MIB, async |_, _, full| small(full).await)
}

#[test]
fn a_compaction_frees_sparse_segments_on_a_full_disk() -> Result<()> {
    on_disk(SIZE_MIB, async |member, _, full| reclaims(member, full).await)
}

#[test]
fn history_that_exceeds_the_disk_is_compacted_early() -> Result<()> {
    on_disk(SMALL_MIB, async |_, _, full| overwrite(full).await)
}

#[test]
fn a_follower_with_a_full_disk_stops_writes_and_resumes() -> Result<()> {
    use_own_mounts();
    let mut members = Member::group::<3>();
    let _disk = Mount::tmpfs(&members[2].data_dir(), SIZE_MIB)?;
    grpc::runtime()?.block_on(follower(start_all(&mut members[..], FLAGS)))
}

#[test]
fn a_new_data_directory_is_refused_on_a_tiny_disk() -> Result<()> {
    use_own_mounts();
    let [member] = Member::group();
    let _disk = Mount::tmpfs(&member.path(""), 16)?;
    let log = run(&mut member.command(&[])).failure();
    ensure!(log.contains("not enough disk space for a new data directory in"), "{log}");
    Ok(())
}

async fn fill_twice(member: &mut Member, disk: &Mount, full: Full) -> Result<()> {
    let data = member.data_dir();
    let filled = full.fill("a").await.context("filling")?;
    full.check_full().await.context("on the full disk")?;

    // Use up the reserve too, and kill the server during deletes.
    let ballast = data.join("ballast");
    take_all(&ballast)?;
    let deletes = tokio::spawn(full.clone().delete_each());
    tokio::time::sleep(Duration::from_millis(30)).await;
    member.kill();
    deletes.await?;
    full.restart(member).await?;

    full.delete_all().await.context("making room")?;
    full.await_room("deleted").await?;
    fs::remove_file(&ballast)?;
    let again = full.fill("b").await.context("filling again")?;
    let is_full = full.check_full().await;
    is_full.context("on the disk that is full again")?;
    disk.remount(&format!("size={LARGER_MIB}m"))?;
    full.await_room("larger").await?;
    full.check_all().await?;
    member.kill();
    disk.remount("ro")?;
    run(program("quorate").args(["util", "verify"]).arg(&data)).success();
    println!("full after {filled} puts, and again after {again}");
    Ok(())
}

/// A disk for two normal segments must accept values until it is full.
async fn small(full: Full) -> Result<()> {
    let mut client = grpc::kv(full.port)?;
    for number in 0..SMALL_VALUES {
        let key = format!("/full/{number}");
        put(&mut client, &key).await.context(key.clone())?;
        full.note(key, Some(true));
    }
    full.check_all().await
}

/// Writes three times the size of the disk to one key. The newest versions must stay readable.
async fn overwrite(full: Full) -> Result<()> {
    let mut client = grpc::kv(full.port)?;
    let mut revision = 0;
    for _ in 0..3 * (SMALL_MIB << 20) / VALUE_BYTES as u32 {
        match put(&mut client, "/full/overwritten").await {
            Ok(at) => revision = at,
            // The client may be faster than the checkpoints.
            Err(status) if is_no_space(&status) => full.await_room("overwritten").await?,
            Err(status) => return Err(status.into()),
        }
    }
    let mut range = grpc::range("/full/overwritten");
    range.revision = revision - i64::from(SMALL_VALUES);
    client.range(range).await.context("recent history")?;
    Ok(())
}

/// Fills a disk, and then deletes two of three values in each segment. The server must copy the
/// live values and free the segments.
async fn reclaims(member: &mut Member, full: Full) -> Result<()> {
    let mut client = grpc::kv(full.port)?;
    for number in 0.. {
        let is_live = number % 3 == 0;
        let key = format!("/full/{}/{number:05}", if is_live { "live" } else { "dead" });
        match put(&mut client, &key).await {
            Ok(_) => full.note(key, is_live.then_some(true)),
            Err(status) if is_no_space(&status) => break,
            Err(status) => return Err(status.into()),
        }
    }
    full.check_all().await.context("on the full disk")?;
    let dead = grpc::delete_between("/full/dead/", "/full/dead0");
    let deleted = client.delete_range(dead).await?.into_inner();
    let revision = deleted.header.context("a header")?.revision;
    client.compact(grpc::compaction(revision)).await?;
    full.await_room("compacted").await?;
    // The second checkpoint after the copies frees the last segment.
    try_wait_for("copy of a live value", LIMIT, || {
        let copied = http::metric(full.port, "quorate_reclaim_copied_bytes_total")?;
        Ok((copied > 0.0).then_some(()))
    })?;
    full.check_all().await.context("copied")?;
    member.restart();
    member.wait_ready();
    full.check_all().await.context("started again")
}

/// One of three members has a small disk, and all accept writes. Acknowledged writes must fit
/// there, and the member must resume, also after a crash.
async fn follower(members: &mut [Member]) -> Result<()> {
    while http::metric(members[2].client.number, "etcd_server_is_leader")? == 1.0 {
        members[2].restart();
        members[2].wait_ready();
    }
    let ledger = Ledger::default();
    let [first, second, full] =
        [0, 1, 2].map(|at| Full { port: members[at].client.number, ledger: ledger.clone() });
    let filled = tokio::try_join!(first.fill("a"), second.fill("b"), full.fill("c"));
    filled.context("filling")?;
    full.check_full().await.context("on the full disk")?;
    let cause = "alarms: NOSPACE alarm on m2: the disk is full";
    await_doctor(&members[0], &[cause, "1 problem found"])?;
    full.restart(&mut members[2]).await?;
    first.delete_all().await.context("making room")?;
    full.await_room("deleted").await?;
    await_doctor(&members[0], &["no problems found"])?;
    full.check_all().await
}

/// Waits until the report of `doctor` has all these texts.
fn await_doctor(member: &Member, texts: &[&str]) -> Result<()> {
    try_wait_for(&format!("the report {texts:?}"), LIMIT, || {
        // The disks of a busy test machine may really be slow.
        let report = member.ctl(&["doctor", "--skip=disk latency"]).text;
        println!("{report}");
        Ok(texts.iter().all(|text| report.contains(text)).then_some(()))
    })
}

/// A member with a full disk, and the keys of all members.
#[derive(Clone)]
struct Full {
    port: u16,
    ledger: Ledger,
}

impl Full {
    /// Writes until the disk is full and nothing more can be reclaimed. Returns the number of
    /// acknowledged puts.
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
        ensure!(self.is_low_on_space()?, "the disk is not short");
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

    fn is_low_on_space(&self) -> Result<bool> {
        Ok(http::metric(self.port, "quorate_disk_short")? == 1.0)
    }

    /// Checks that every acknowledged write is still there.
    async fn check_all(&self) -> Result<()> {
        let mut client = grpc::kv(self.port)?;
        for (key, exists) in self.keys() {
            let found = client.range(grpc::range(&key)).await?;
            let found = found.into_inner().kvs;
            let is_intact = found.first().is_some_and(|kv| kv.value == value(&key));
            match exists {
                Some(true) => ensure!(is_intact, "{key} is lost"),
                Some(false) => ensure!(found.is_empty(), "{key} is back"),
                None => ensure!(found.is_empty() || is_intact, "{key} is not whole"),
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
            if client.delete_range(grpc::delete(&key)).await.is_err() {
                return;
            }
            self.note(key, Some(false));
        }
    }

    async fn delete_all(&self) -> Result<()> {
        let mut client = grpc::kv(self.port)?;
        let all = grpc::delete_between("/full/", "/full0");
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
            let may_retry = is_no_space(&status) && started.elapsed() < LIMIT;
            ensure!(may_retry, "{name}: no room after {LIMIT:?}: {status}");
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
        member.restart();
        // Do not wait for the member to be healthy: the alarm prevents that. Wait for the metric
        // instead, because free space is measured only after the start.
        member.wait_until("a full disk", || self.is_low_on_space().unwrap_or(false));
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
    let request = grpc::put(key, value(key));
    let response = client.put(request).await?.into_inner();
    Ok(response.header.map_or(0, |header| header.revision))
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
