//! Damages the log of a killed server, and checks that the next start detects it.
//!
//! Damage in a synced batch must be reported as corruption, with file and offset. The last batch
//! may not have been synced, so a damaged one is discarded and logged.

use std::fs::File;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use quorate_testkit::damage::{BATCH_HEAD, Batch, batches, copy_data, flip};
use quorate_testkit::{
    Member, Output, cluster, http, program, run, seed, server, single, size, wait_until,
};

const SEGMENT: &str = "0000000001.segment";
/// Number of keys, each written in its own batch.
const KEYS: usize = 12;

#[test]
fn a_flipped_bit_in_a_synced_batch_is_refused() -> Result<()> {
    let mut rng = Rng::with_seed(seed());
    let (original, batches) = killed_while_busy()?;
    for _ in 0..size(8, 400) {
        let batch = &batches[rng.usize(..batches.len() - 1)];
        let (at, bit) = (rng.u64(..batch.bytes()), rng.u8(..8));
        println!("flipping bit {bit} at {at} of the batch at {}", batch.offset);
        let damaged = copy(&original, |segment| flip(segment, batch.offset + at, bit))?;
        is_refused(&damaged, Some(batch.offset))?;
    }
    Ok(())
}

/// A member of a larger cluster can open such a log, because the others repair it.
#[test]
fn an_export_of_a_damaged_log_saves_what_it_can_and_fails() -> Result<()> {
    let [mut member, _second, _third] = cluster(&[]);
    (0..KEYS).for_each(|number| _ = member.put("key", &number.to_string()));
    member.stop();
    let batches = batches(&member.data_dir().join(SEGMENT))?;
    let at = batches[batches.len() - KEYS / 2].offset + BATCH_HEAD;
    let damaged = copy(&member, |segment| flip(segment, at, 0))?;
    let paths = [damaged.data_dir(), damaged.path("exported")];
    let text = run(program("quorate").args(["util", "export"]).args(paths)).failure();
    ensure!(text.contains("may be missing later writes"), "{text}");
    ensure!(damaged.path("exported").exists());
    names(&text, None)
}

#[test]
fn a_shortened_segment_is_refused() -> Result<()> {
    let (original, batches) = killed_while_busy()?;
    let length = original.data_dir().join(SEGMENT).metadata()?.len();
    for shorter in [batches[(batches.len() - 1) / 2].offset + 4, length - 4096] {
        println!("shortening the segment to {shorter} bytes");
        is_refused(&copy(&original, |segment| Ok(segment.set_len(shorter)?))?, None)?;
    }
    Ok(())
}

#[test]
fn a_damaged_last_batch_is_discarded_and_logged() -> Result<()> {
    let mut rng = Rng::with_seed(seed());
    for _ in 0..size(1, 50) {
        let (original, batches) = killed_while_busy()?;
        let last = &batches[batches.len() - 1];
        let (at, bit) = (BATCH_HEAD + rng.u64(..last.records), rng.u8(..8));
        println!("flipping bit {bit} at {at} of the batch at {}", last.offset);
        let damaged = copy(&original, |segment| flip(segment, last.offset + at, bit))?;
        is_dropped(damaged, last, last_index(&original)? - 1)?;
    }
    Ok(())
}

/// Returns a member whose last batch contains the last key: it was killed before it wrote an empty
/// batch.
fn killed_while_busy() -> Result<(Member, Vec<Batch>)> {
    for _ in 0..10 {
        let mut member = single(&server(), &[]);
        for key in 0..KEYS {
            let path = format!("/v2/keys/key-{key}");
            let response = http::form(member.client.number, "PUT", &path, "value=x")?;
            ensure!(response.status == 201, "{response:?}");
        }
        member.kill();
        let batches = batches(&member.data_dir().join(SEGMENT))?;
        ensure!(batches.len() > KEYS, "{} batches for {KEYS} keys", batches.len());
        if batches.last().is_some_and(|batch| batch.records > 0) {
            return Ok((member, batches));
        }
    }
    bail!("ten servers in a row wrote an empty batch before they could be killed");
}

/// Returns a member with a copy of the data, after `damage` to its first segment.
fn copy(original: &Member, damage: impl FnOnce(&File) -> Result<()>) -> Result<Member> {
    let [copy] = Member::named(&server(), ["default"]);
    copy_data(&original.data_dir(), &copy.data_dir())?;
    let segment = copy.data_dir().join(SEGMENT);
    damage(&File::options().read(true).write(true).open(segment)?)?;
    Ok(copy)
}

/// The server must exit, and like `util verify` report the segment and offset.
fn is_refused(member: &Member, offset: Option<u64>) -> Result<()> {
    names(&verify(member).failure(), offset)?;
    names(&run(&mut member.command(&[])).failure(), offset)
}

fn names(text: &str, offset: Option<u64>) -> Result<()> {
    ensure!(text.contains(SEGMENT), "{SEGMENT} is not named:\n{text}");
    let position = offset.map_or("offset ".into(), |offset| format!("offset {offset}"));
    ensure!(text.contains(&position), "{position:?} is not named:\n{text}");
    Ok(())
}

/// The server must start without the last key, and like `util verify` report this.
fn is_dropped(mut member: Member, batch: &Batch, last_index: u64) -> Result<()> {
    let report = verify(&member).success();
    names(&report, Some(batch.offset))?;
    let last = format!("the last entry is {last_index}");
    ensure!(report.contains(&last), "no index:\n{report}");
    member.start(&[]);
    member.wait_ready();
    // A thread of its own writes the log, and may be behind.
    wait_until("the log of the start", || member.log().contains("ready to serve"));
    let log = member.log();
    let (offset, index) = (batch.offset.to_string(), last_index.to_string());
    let parts = [SEGMENT, &offset, &index];
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    ensure!(log.lines().any(has_all), "{parts:?} are not in the log:\n{log}");
    for key in 0..KEYS {
        let body = http::read(member.client.number, &format!("/v2/keys/key-{key}"))?;
        let is_there = body.contains("\"value\":\"x\"");
        ensure!(is_there == (key + 1 < KEYS), "key {key} of {KEYS}: {body}");
    }
    Ok(())
}

/// The index of the last entry of an undamaged directory.
fn last_index(member: &Member) -> Result<u64> {
    let report = verify(member).success();
    let mut lines = report.lines();
    let index = lines.find_map(|line| line.strip_prefix("last entry: "));
    Ok(index.context("no last entry")?.parse()?)
}

fn verify(member: &Member) -> Output {
    run(program("quorate").args(["util", "verify"]).arg(member.data_dir()))
}
