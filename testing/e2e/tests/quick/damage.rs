//! Damages the files of a server, and checks that the next start detects it.
//!
//! Damage in a synced batch must be reported as corruption, with file and offset. The last batch of
//! a busy server may not have been synced, so a damaged one is discarded and logged.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;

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

/// Without the end record, this damage looks like a torn write (END-1).
#[test]
fn a_bad_last_block_after_a_clean_stop_is_refused() -> Result<()> {
    let [mut member] = cluster(&[]);
    (0..KEYS).for_each(|number| _ = member.put("key", &number.to_string()));
    member.stop();
    erase_last_block(&member)?;
    names(&verify(&member).failure(), None)?;
    let text = run(&mut member.command(&[])).failure();
    ensure!(text.contains("quorate rescue"), "{text}");
    let directory = format!("--data-dir={}", member.data_dir().display());
    let plan = run(program("quorate").args(["rescue", &directory])).text;
    ensure!(plan.contains("any writes in the damaged part"), "{plan}");
    names(&text, None)
}

/// The member gets the lost entries from the leader (REPAIR-2).
#[test]
fn a_member_whose_last_block_is_bad_is_repaired() -> Result<()> {
    let [first, _second, mut third] = cluster(&[]);
    // Several blocks, so that some entries stay readable.
    (0..KEYS).for_each(|number| _ = third.put("key", &format!("{number:2000}")));
    third.stop();
    erase_last_block(&third)?;
    third.restart();
    third.wait_ready();
    third.process().wait_for_log("found corrupt data");
    ensure!(third.get("key") == first.get("key"));
    Ok(())
}

/// The copy leaves files from two different moments (LOG-9).
#[test]
fn a_saved_directory_that_is_copied_over_a_later_one_is_refused() -> Result<()> {
    let [mut member] = cluster(&[]);
    member.stop();
    let saved = member.path("saved");
    copy_data(&member.data_dir(), &saved)?;
    member.restart();
    member.wait_ready();
    // A segment that is a quarter full gets a successor, which the copy does not replace.
    while !member.data_dir().join("0000000002.segment").exists() {
        member.put("key", &"x".repeat(500_000));
    }
    member.stop();
    run(Command::new("cp").arg("-a").arg(saved.join(".")).arg(member.data_dir())).success();

    let identity = fs::read(member.data_dir().join("identity"))?;
    for output in [verify(&member), run(&mut member.command(&[]))] {
        let text = output.failure();
        ensure!(text.contains("restore that copy into an empty directory"), "{text}");
    }
    ensure!(fs::read(member.data_dir().join("identity"))? == identity);
    Ok(())
}

/// Overwrites the batches in the last used block with zeros.
fn erase_last_block(member: &Member) -> Result<()> {
    let segment = member.data_dir().join(SEGMENT);
    let batches = batches(&segment)?;
    let last = batches.last().context("no batch")?;
    let block = (last.offset + last.bytes() - 1) / 4096 * 4096;
    let start = block.max(batches[0].offset);
    let zeros = vec![0; (block + 4096 - start) as usize];
    Ok(File::options().write(true).open(segment)?.write_all_at(&zeros, start)?)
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
    ensure!(text.contains("may be missing writes"), "{text}");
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

/// Returns a member whose last batch contains the last key: it was killed before it recorded the
/// log's end.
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
        // The offset in the end record, by docs/formats/log.md.
        let record = fs::read(member.data_dir().join("log-end"))?;
        let recorded = u32::from_le_bytes(record[40..44].try_into()?);
        if batches.last().is_some_and(|batch| batch.offset >= recorded.into()) {
            return Ok((member, batches));
        }
    }
    bail!("ten servers in a row recorded the log's end before they could be killed");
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
