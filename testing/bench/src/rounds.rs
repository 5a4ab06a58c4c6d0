//! Measures a case in rounds, alternately on etcd and Quorate, so that noise affects both.

use std::time::Duration;

use anyhow::Result;
use quorate_load::{Histogram, Keys, Pace, Report, Until, Work};

use super::cases::{Case, KEYS};
use super::pair::{Side, run};
use super::results::Figures;

/// Number and duration of the rounds on each server.
#[derive(Clone, Copy)]
pub(super) struct Length {
    pub(super) rounds: u32,
    pub(super) round: Duration,
}

/// Totals of all rounds.
#[derive(Default)]
struct Sums {
    done: u64,
    elapsed: Duration,
    server_cpu: Duration,
    main_cpu: Duration,
    generator_cpu: Duration,
    latencies: Histogram,
}

impl Sums {
    /// Runs `load` on a server, and adds its report.
    fn measure(&mut self, side: &Side, load: impl FnOnce() -> Result<Report>) -> Result<()> {
        let before = (side.cpu()?, side.main_cpu()?);
        let report = load()?;
        let server_cpu = side.cpu()? - before.0;
        self.main_cpu += side.main_cpu()? - before.1;
        self.done += report.done;
        self.elapsed += report.elapsed;
        self.server_cpu += server_cpu;
        self.generator_cpu += report.generator_cpu;
        self.latencies.add(&report.latencies);
        Ok(())
    }

    fn figures(&self) -> Figures {
        let done = self.done as f64;
        let millis = |nanos: u64| nanos as f64 / 1e6;
        let figures = [
            ("per_second", done / self.elapsed.as_secs_f64()),
            ("p50_ms", millis(self.latencies.quantile(0.5))),
            ("p99_ms", millis(self.latencies.quantile(0.99))),
            ("max_ms", millis(self.latencies.max())),
            ("cpu_us", micros(self.server_cpu) / done),
            ("main_cpu_us", micros(self.main_cpu) / done),
            ("load_cpu_us", micros(self.generator_cpu) / done),
        ];
        figures.into()
    }
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// Measures a case. The figures are in the order of `sides`.
pub(super) fn measure(sides: &[Side], case: &Case, length: Length) -> Result<Vec<Figures>> {
    let templates = (case.templates)();
    let connect = |side: &Side| side.connect(case.spread, &templates[0].1);
    let mut generators = sides.iter().map(connect).collect::<Result<Vec<_>>>()?;
    alternate(sides, length, |at, time| {
        let work = Work {
            templates: templates.clone(),
            keys: Keys::Any(KEYS),
            pace: Pace::Closed,
            until: Until::Elapsed(time),
        };
        run(&sides[at], &mut generators[at], &work)
    })
}

/// Measures a load, which runs on the side with this number for this time. Each round follows an
/// unmeasured load.
pub(super) fn alternate(
    sides: &[Side],
    length: Length,
    mut load: impl FnMut(usize, Duration) -> Result<Report>,
) -> Result<Vec<Figures>> {
    let mut sums: Vec<_> = sides.iter().map(|_| Sums::default()).collect();
    for _ in 0..length.rounds {
        for (at, (side, sums)) in sides.iter().zip(&mut sums).enumerate() {
            // A checkpoint of one server must not take the cores of the other.
            sides.iter().try_for_each(Side::await_idle)?;
            load(at, length.round / 4)?;
            sums.measure(side, || load(at, length.round))?;
        }
    }
    Ok(sums.iter().map(Sums::figures).collect())
}
