//! Measures put latency at a steady rate, alone and beside other load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_load::{Keys, Pace, Report, Spread, Template, Until, Work};
use rustix::process::setpriority_process;

use super::cases::{KEYS, list, put};
use super::pair::{Side, run};
use super::results::Figures;
use super::rounds::Length;

const PUTS_PER_SECOND: u32 = 1_000;
/// Clients that put, and other clients. Each has its own connection.
pub(super) const TEN: Spread = Spread::single_clients(10);
/// How long the listing clients run before they check whether to stop.
const LISTING: Duration = Duration::from_millis(100);

/// The name of a figure, and the load that it counts: sends requests until the flag is set, and
/// returns how many per second were answered.
pub(super) type Other<'a> = (&'static str, &'a (dyn Fn(&AtomicBool) -> Result<f64> + Sync));

/// Measures puts beside clients that list without pause. They use all the CPU time that they get,
/// so each server is measured alone.
pub(super) fn measure(sides: &[Side], length: Length) -> Result<Vec<Figures>> {
    let time = length.round * length.rounds;
    let measure = |side| {
        let list = |stop: &AtomicBool| list_until(side, stop);
        puts(side, &put(), time, &[("lists_per_second", &list)])
    };
    sides.iter().map(measure).collect()
}

/// Measures puts for `time` alone, and for `time` beside `others`, each on its own thread.
pub(super) fn puts(
    side: &Side,
    put: &Template,
    time: Duration,
    others: &[Other<'_>],
) -> Result<Figures> {
    let work = Work {
        pace: Pace::Open(PUTS_PER_SECOND),
        ..Work::closed(put.clone(), Keys::Any(KEYS), Until::Elapsed(time))
    };
    let mut puts = side.connect(TEN, put)?;
    let quiet = run(side, &mut puts, &work)?;
    let stop = &AtomicBool::new(false);
    let (busy, rates) = thread::scope(|scope| {
        let others = others.iter().map(|&(name, other)| {
            scope.spawn(move || {
                // Only this thread's. It must not take CPU time from the putting clients, whose
                // latency is measured.
                setpriority_process(None, 19)?;
                Ok((name, other(stop)?))
            })
        });
        let others: Vec<_> = others.collect();
        let busy = run(side, &mut puts, &work);
        stop.store(true, Ordering::Relaxed);
        let rates = others.into_iter();
        let rates = rates.map(|other| other.join().expect("it does not panic"));
        (busy, rates.collect::<Result<Vec<_>>>())
    });
    let (busy, rates) = (busy?, rates?);
    let mut figures = latencies(&quiet, &busy);
    for (name, rate) in rates {
        *figures.entry(name).or_default() += rate;
    }
    Ok(figures)
}

/// The latencies of two runs.
pub(super) fn latencies(quiet: &Report, busy: &Report) -> Figures {
    let millis = |report: &Report, share| report.latencies.quantile(share) as f64 / 1e6;
    let figures = [
        ("quiet_p50_ms", millis(quiet, 0.5)),
        ("quiet_p99_ms", millis(quiet, 0.99)),
        ("busy_p50_ms", millis(busy, 0.5)),
        ("busy_p99_ms", millis(busy, 0.99)),
    ];
    figures.into()
}

fn list_until(side: &Side, stop: &AtomicBool) -> Result<f64> {
    let mut generator = side.connect(TEN, &list())?;
    let work = Work::closed(list(), Keys::Any(KEYS), Until::Elapsed(LISTING));
    let (start, mut done) = (Instant::now(), 0);
    while !stop.load(Ordering::Relaxed) {
        done += run(side, &mut generator, &work)?.done;
    }
    Ok(done as f64 / start.elapsed().as_secs_f64())
}
