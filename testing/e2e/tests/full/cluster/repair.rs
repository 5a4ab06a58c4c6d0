//! Damages files of running clusters: members must detect and repair it by themselves, while the
//! history checker judges everything that clients see.
//!
//! Bits are flipped in segments, and a checkpoint gets a wrong value with a correct checksum:
//! docs/formats/log.md.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_model::history::Member;
use tonic::Code;

use quorate_programs::workspace;
use quorate_testkit::chaos::{self, Busy, Cluster, Load, Setup, with_cluster};
use quorate_testkit::{damage, grpc, http, server, single, try_wait_for};

/// Time limit for a repair.
const LIMIT: Duration = Duration::from_secs(60);
/// A key and its value, short enough to be stored in the index and thus in checkpoints.
const INLINE: (&str, &str) = ("/repair/short", "the right value");
const WRONG: &str = "the wrong value";
/// A key whose values are stored in the log.
const LONG: &str = "/repair/long";

#[test]
fn corrupt_values_records_and_states_are_repaired_under_load() -> Result<()> {
    with_cluster(Setup::new(3), async |cluster, rng| {
        let busy = Busy::start(cluster, Instant::now(), Load::default(), rng).await?;
        let written = values(cluster).await.context("a corrupt value")?;
        for member in [(cluster.leader().await? + 1) % 3, cluster.leader().await?] {
            let context = |what| format!("{what} at member {member}");
            let repaired = corrupt_record(cluster, member).await;
            repaired.with_context(|| context("a corrupt record"))?;
            let repaired = change_state(cluster, member).await;
            repaired.with_context(|| context("another state"))?;
        }
        let mut history = busy.finish(cluster, rng).await?;
        history.elsewhere = written;
        chaos::check_history(&history, cluster).map(drop)
    })
}

/// The step of the hash that meets the corrupt value must not add the versions before it twice.
#[test]
fn hash_that_repairs_a_value_equals_that_of_other_members() -> Result<()> {
    with_cluster(Setup::new(3), async |cluster, _| {
        let (port, value) = (cluster.port(0), long_value(0));
        put(port, INLINE.0, INLINE.1).await?;
        let revision = put(port, LONG, &value).await?;
        for member in 0..cluster.size() {
            ensure!(get(cluster.port(member), LONG).await? == value);
        }
        corrupt(&cluster.servers[0].data_dir(), value.as_bytes())?;
        chaos::same_hash(cluster, revision).await?;
        let repaired = http::metric(port, "quorate_values_repaired_total")?;
        ensure!(repaired == 1.0, "{repaired} values were repaired");
        Ok(())
    })
}

/// A single member cannot repair a value: the error names the key, the file and the offset, and
/// other keys work.
#[test]
fn a_single_member_names_a_corrupt_value_and_serves_the_others() -> Result<()> {
    let member = single(&server(), &[]);
    grpc::runtime()?.block_on(async {
        let port = member.client.number;
        let value = long_value(0);
        put(port, LONG, &value).await?;
        put(port, INLINE.0, INLINE.1).await?;
        let (file, offset) = corrupt(&member.data_dir(), value.as_bytes())?;
        let response = grpc::kv(port)?.range(grpc::range(LONG)).await;
        let status = response.err().context("a corrupt value was served")?;
        let says = [LONG, &file, &offset.to_string()];
        let says = says.iter().all(|part| status.message().contains(part));
        ensure!(status.code() == Code::DataLoss && says, "{status:?}");
        let other = get(port, INLINE.0).await?;
        ensure!(other == INLINE.1, "another key is not served");
        put(port, LONG, "again").await?;
        let again = get(port, LONG).await?;
        ensure!(again == "again", "the key cannot be written again");
        Ok(())
    })
}

/// Damages a value on each member and reads it there. Returns the revisions of its own writes.
async fn values(cluster: &Cluster) -> Result<HashSet<u64>> {
    let mut written = HashSet::new();
    for member in 0..cluster.size() {
        let port = cluster.port(member);
        let value = long_value(member);
        written.insert(put(port, LONG, &value).await?);
        corrupt(&cluster.servers[member].data_dir(), value.as_bytes())?;
        let found = get(port, LONG).await?;
        ensure!(found == value, "another value is served");
        let repaired = http::metric(port, "quorate_values_repaired_total")?;
        ensure!(repaired == 1.0, "{repaired} values were repaired");
    }
    written.insert(put(cluster.port(0), INLINE.0, INLINE.1).await?);
    Ok(written)
}

/// Damages a record that a start needs, in the middle of a stopped member's log.
async fn corrupt_record(cluster: &mut Cluster, member: Member) -> Result<()> {
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.kill(member);
    let segment = newest(&cluster.servers[member].data_dir(), "segment", is_used)?;
    let batches = damage::batches(&segment)?;
    // Keep the last batches intact: the repair needs the member's term, vote and last entry.
    let batch = &batches[batches.len() * 3 / 4];
    let file = File::options().read(true).write(true).open(&segment)?;
    damage::flip(&file, batch.offset + 40, 3)?;
    cluster.start_member(member);
    is_repaired(cluster, member, "its log is corrupt, so replay cannot").await
}

/// Changes a value in a stopped member's newest checkpoint.
async fn change_state(cluster: &mut Cluster, member: Member) -> Result<()> {
    cluster.stop(member)?;
    let right = INLINE.1.as_bytes();
    let checkpoint = newest(&cluster.servers[member].data_dir(), "checkpoint", |path| {
        Ok(find(&fs::read(path)?, right).is_some())
    })?;
    let mut bytes = fs::read(&checkpoint)?;
    rewrite(&mut bytes, right, WRONG.as_bytes()).context("no block has the value")?;
    fs::write(&checkpoint, bytes)?;
    cluster.start_member(member);
    is_repaired(cluster, member, "its state at entry").await
}

/// Waits until a member has logged the damage, and has the same state as the others.
async fn is_repaired(cluster: &mut Cluster, member: Member, says: &str) -> Result<()> {
    let began = Instant::now();
    let port = cluster.port(member);
    try_wait_for("log message and end of the quarantine", LIMIT, || {
        let is_logged = cluster.servers[member].log().contains(says);
        let is_over = http::metric(port, "quorate_quarantined").is_ok_and(|is| is == 0.0);
        Ok((is_logged && is_over).then_some(()))
    })?;
    cluster.wait_ready();
    let rebuilt = http::metric(port, "quorate_states_rebuilt_total")?;
    ensure!(rebuilt == 1.0, "{rebuilt} states were rebuilt");
    ensure!(get(port, INLINE.0).await? == INLINE.1, "a wrong value");
    let took = began.elapsed();
    println!("member {member}: {says}: repaired after {took:.1?}");
    Ok(())
}

/// Puts a key, and returns the revision.
async fn put(port: u16, key: &'static str, value: &str) -> Result<u64> {
    let request = grpc::put(key, value);
    let response = grpc::kv(port)?.put(request).await?.into_inner();
    let header = response.header.context("a header")?;
    Ok(header.revision.cast_unsigned())
}

async fn get(port: u16, key: &'static str) -> Result<String> {
    let response = grpc::kv(port)?.range(grpc::range(key)).await?;
    let found = response.into_inner().kvs.pop().unwrap_or_default();
    Ok(String::from_utf8_lossy(&found.value).into_owned())
}

/// A value that is not in the log yet.
fn long_value(number: usize) -> String {
    let random = fastrand::u64(..);
    format!("a value of some length, number {number}, for the log {random}")
}

/// Flips a bit of a value in a running member's log, and returns the segment and the offset.
pub(crate) fn corrupt(data: &Path, value: &[u8]) -> Result<(String, usize)> {
    let segment = newest(data, "segment", |path| {
        Ok(is_used(path)? && find(&fs::read(path)?, value).is_some())
    })?;
    let offset = find(&fs::read(&segment)?, value).context("just seen")?;
    let file = File::options().read(true).write(true).open(&segment)?;
    damage::flip(&file, offset as u64 + 5, 2)?;
    let name = segment.file_stem().unwrap_or_default();
    Ok((name.to_string_lossy().into_owned(), offset))
}

/// Whether a segment contains a batch. The last one may be preallocated.
fn is_used(segment: &Path) -> Result<bool> {
    let mut head = [0; 68];
    File::open(segment)?.read_exact(&mut head)?;
    Ok(head[64..] != [0; 4])
}

/// The last matching file, by name, with this ending.
fn newest(data: &Path, ending: &str, is_match: impl Fn(&Path) -> Result<bool>) -> Result<PathBuf> {
    for path in workspace::files(data, ending)?.into_iter().rev() {
        if is_match(&path)? {
            return Ok(path);
        }
    }
    bail!("no {ending} in {} fits", data.display())
}

fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes.windows(needle.len()).position(|here| here == needle)
}

/// Replaces bytes by as many others, and corrects the checksum.
fn rewrite(checkpoint: &mut [u8], right: &[u8], wrong: &[u8]) -> Option<()> {
    const HEAD: usize = 40;
    const BLOCK_HEAD: usize = 12;
    let seed = [&checkpoint[20..36], &checkpoint[12..20]].concat();
    let mut start = HEAD;
    for number in 0_u64.. {
        let length = checkpoint.get(start + 4..start + 8)?;
        let length = u32::from_le_bytes(length.try_into().ok()?) as usize;
        let block = &mut checkpoint[start..start + BLOCK_HEAD + length];
        if let Some(at) = find(block, right) {
            block[at..at + wrong.len()].copy_from_slice(wrong);
            let covered = [&seed[..], &number.to_le_bytes(), &block[4..]].concat();
            block[..4].copy_from_slice(&crc_fast::crc32_iscsi(&covered).to_le_bytes());
            return Some(());
        }
        start += BLOCK_HEAD + length;
    }
    None
}
