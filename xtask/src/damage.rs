//! Damages the log of a killed server, and checks that the next start detects it.
//!
//! Damage in a synced batch must be reported as corruption, with file and offset. The last batch may not have been
//! synced, so a damaged one is discarded and logged.
//!
//! Uses only the batch boundaries from `docs/formats/log.md`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::member::{self, Member};
use crate::{http, tools, workspace};

const SEGMENT: &str = "0000000001.segment";
/// Length of the segment header.
const SEGMENT_HEAD: u64 = 64;
/// Length of the batch header. A whole batch is padded to a multiple of [`BATCH_ALIGN`].
const BATCH_HEAD: u64 = 32;
const BATCH_ALIGN: u64 = 8;
/// Offset of the length of the records in the batch header.
const LENGTH_AT: u64 = 12;
/// Number of keys, each written in its own batch.
const KEYS: usize = 12;
/// Number of flipped bits, each in a separate copy.
const FLIPS: usize = 8;
/// Time limit for a server to reject a directory.
const REFUSAL: Duration = Duration::from_secs(30);

/// Position of a batch.
pub(crate) struct Batch {
    pub(crate) offset: u64,
    records: u64,
}

impl Batch {
    fn bytes(&self) -> u64 {
        (BATCH_HEAD + self.records).next_multiple_of(BATCH_ALIGN)
    }
}

/// Tries every kind of damage on a server's directory, and returns a summary.
pub(crate) fn check(server: &Path) -> Result<String> {
    let (original, batches) = killed_while_busy(server)?;
    let (last, synced) = batches.split_last().context("a log without batches")?;
    ensure!(
        synced.len() >= KEYS,
        "{} batches for {KEYS} keys",
        batches.len()
    );
    for _ in 0..FLIPS {
        let batch = &synced[fastrand::usize(..synced.len())];
        let (at, bit) = (fastrand::u64(..batch.bytes()), fastrand::u8(..8));
        println!(
            "flipping bit {bit} at {at} of the synced batch at {}",
            batch.offset
        );
        let damaged = copy(&original, |segment| flip(segment, batch.offset + at, bit))?;
        is_refused(server, &damaged, Some(batch.offset))?;
    }
    let length = fs::metadata(member::data_dir(&original).join(SEGMENT))?.len();
    for shorter in [synced[synced.len() / 2].offset + 4, length - 4096] {
        println!("shortening the segment to {shorter} bytes");
        let damaged = copy(&original, |segment| Ok(segment.set_len(shorter)?))?;
        is_refused(server, &damaged, None)?;
    }
    let (at, bit) = (
        BATCH_HEAD + fastrand::u64(..last.records),
        fastrand::u8(..8),
    );
    println!(
        "flipping bit {bit} at {at} of the last batch at {}",
        last.offset
    );
    let damaged = copy(&original, |segment| flip(segment, last.offset + at, bit))?;
    is_dropped(server, &damaged, last, last_index(server, &original)? - 1)?;
    Ok(format!(
        "{FLIPS} flipped bits and 2 short segments refused, an incomplete batch discarded"
    ))
}

/// Returns a directory whose last batch contains the last key: the server was killed before it wrote an empty batch.
fn killed_while_busy(server: &Path) -> Result<(PathBuf, Vec<Batch>)> {
    for _ in 0..10 {
        let dir = workspace::empty_dir("damage")?;
        let mut member = Member::start(server, &dir, &[])?;
        for key in 0..KEYS {
            let path = format!("/v2/keys/key-{key}");
            let answer = http::form(member.client_port, "PUT", &path, "value=x")?;
            ensure!(answer.status == 201, "{answer:?}");
        }
        member.kill()?;
        let batches = batches(&member::data_dir(&dir).join(SEGMENT))?;
        if batches.last().is_some_and(|batch| batch.records > 0) {
            return Ok((dir, batches));
        }
    }
    bail!("ten servers in a row wrote an empty batch before they could be killed");
}

/// The batches of a segment. All start with a magic number.
pub(crate) fn batches(segment: &Path) -> Result<Vec<Batch>> {
    let file = File::open(segment)?;
    let word = |at: u64| -> Result<[u8; 4]> {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    };
    let mark = word(SEGMENT_HEAD)?;
    let (mut batches, mut offset) = (Vec::new(), SEGMENT_HEAD);
    while word(offset)? == mark {
        let records = u32::from_le_bytes(word(offset + LENGTH_AT)?).into();
        let batch = Batch { offset, records };
        offset += batch.bytes();
        batches.push(batch);
    }
    Ok(batches)
}

pub(crate) fn flip(segment: &File, at: u64, bit: u8) -> Result<()> {
    let mut byte = [0];
    segment.read_exact_at(&mut byte, at)?;
    segment.write_all_at(&[byte[0] ^ (1 << bit)], at)?;
    Ok(())
}

/// Copies the directory, and applies `damage` to its first segment.
fn copy(original: &Path, damage: impl FnOnce(&File) -> Result<()>) -> Result<PathBuf> {
    let dir = workspace::empty_dir("damaged")?;
    let from = member::data_dir(original);
    let mut copy = Command::new("cp");
    tools::run(copy.args(["-r", "--sparse=always"]).arg(from).arg(&dir))?;
    let segment = member::data_dir(&dir).join(SEGMENT);
    damage(&File::options().read(true).write(true).open(segment)?)?;
    Ok(dir)
}

/// The server must exit, and like `util verify` report the segment and offset.
fn is_refused(server: &Path, dir: &Path, offset: Option<u64>) -> Result<()> {
    let (is_sound, report) = verify(server, dir)?;
    ensure!(!is_sound, "util verify calls it sound:\n{report}");
    names(&report, offset)?;
    let mut member = Member::spawn(server, dir, member::free_ports(), &[])?;
    let Some(status) = member.await_end(REFUSAL)? else {
        bail!("the server started:\n{}", member.log_tail());
    };
    ensure!(!status.success(), "the server ended with {status}");
    names(&member.log_tail(), offset)
}

fn names(text: &str, offset: Option<u64>) -> Result<()> {
    ensure!(text.contains(SEGMENT), "{SEGMENT} is not named:\n{text}");
    let wanted = offset.map_or("offset ".into(), |offset| format!("offset {offset}"));
    ensure!(text.contains(&wanted), "{wanted:?} is not named:\n{text}");
    Ok(())
}

/// The server must start without the last key, and like `util verify` report this.
fn is_dropped(server: &Path, dir: &Path, batch: &Batch, last_index: u64) -> Result<()> {
    let (is_sound, report) = verify(server, dir)?;
    ensure!(is_sound, "util verify calls it not sound:\n{report}");
    names(&report, Some(batch.offset))?;
    let last = format!("the last entry is {last_index}");
    ensure!(report.contains(&last), "no index:\n{report}");
    let member = Member::start(server, dir, &[])?;
    let log = member.log();
    let (offset, index) = (batch.offset.to_string(), last_index.to_string());
    let parts = [SEGMENT, &offset, &index];
    let says = |line: &str| parts.iter().all(|part| line.contains(part));
    ensure!(
        log.lines().any(says),
        "{parts:?} are not in the log:\n{log}"
    );
    for key in 0..KEYS {
        let body = http::read(member.client_port, &format!("/v2/keys/key-{key}"))?;
        let is_there = body.contains("\"value\":\"x\"");
        ensure!(is_there == (key + 1 < KEYS), "key {key} of {KEYS}: {body}");
    }
    Ok(())
}

/// The index of the last entry of an undamaged directory.
fn last_index(server: &Path, dir: &Path) -> Result<u64> {
    let (is_sound, report) = verify(server, dir)?;
    ensure!(is_sound, "not sound before it was damaged:\n{report}");
    let mut lines = report.lines();
    let index = lines.find_map(|line| line.strip_prefix("last entry: "));
    Ok(index.context("no last entry")?.parse()?)
}

/// Whether `util verify` succeeds, and its output.
fn verify(server: &Path, dir: &Path) -> Result<(bool, String)> {
    let mut verify = Command::new(server);
    verify.args(["util", "verify"]).arg(member::data_dir(dir));
    let output = verify.output()?;
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    Ok((output.status.success(), printed))
}
