//! `--growth`: the CPU time of requests while one database grows from 10,000 to 10,000,000 keys.

use std::path::Path;
use std::slice;
use std::time::Duration;

use anyhow::Result;
use quorate_load::{Keys, Template, Until, Work};
use quorate_testkit::grpc;

use super::cases::{HUNDRED, VALUE_BYTES, put_random, range};
use super::pair::{Side, fill, run};
use super::plot::Series;
use super::rounds::{Length, alternate};
use super::sizes::{count_cpu_ms, list_cpu_s};

const KEYS: [u32; 4] = [10_000, 100_000, 1_000_000, 10_000_000];
const LENGTH: Length = Length { rounds: 1, round: Duration::from_secs(3) };

/// Prints and returns the figures. Sizes are divided by `divisor`.
pub(super) fn measure(server: &Path, divisor: u32) -> Result<[Series; 4]> {
    let mut series = [
        "put, µs",
        "range of one key, µs",
        "list of all keys, µs for each",
        "count of all keys, µs",
    ]
    .map(|title| (title, Vec::new()));
    let (side, put) = (Side::start("quorate", server, 1)?, put_random(VALUE_BYTES));
    let (runtime, mut written) = (grpc::runtime()?, 0);
    for keys in KEYS.map(|keys| keys / divisor) {
        let mut new: Vec<_> = (written..keys).collect();
        fastrand::Rng::with_seed(1).shuffle(&mut new);
        fill(&side, put.clone(), new)?;
        written = keys;
        side.await_idle()?;
        let lists = (KEYS[2] / divisor / keys).max(1);
        let list = runtime.block_on(list_cpu_s(&side, side.member.revision(), keys, lists))?;
        let count = runtime.block_on(count_cpu_ms(&side, keys))?;
        let read = cpu_us(&side, range(false), keys)?;
        let write = cpu_us(&side, put.clone(), keys)?;
        let figures = [write, read, list * 1e6 / f64::from(keys), count * 1e3];
        println!("{keys} keys");
        for ((title, points), figure) in series.iter_mut().zip(figures) {
            println!("  {title:32} {figure:8.2}");
            points.push((keys, figure));
        }
    }
    Ok(series)
}

fn cpu_us(side: &Side, template: Template, keys: u32) -> Result<f64> {
    let mut generator = side.connect(HUNDRED, &template)?;
    let figures = alternate(slice::from_ref(side), LENGTH, |_, time| {
        let work = Work::closed(template.clone(), Keys::Any(keys), Until::Elapsed(time));
        run(side, &mut generator, &work)
    })?;
    Ok(figures[0]["cpu_us"])
}
