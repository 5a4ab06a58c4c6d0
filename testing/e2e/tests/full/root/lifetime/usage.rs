//! The resources that members use at rest: their limits, and their plots.

use std::fmt::{self, Write as _};

use anyhow::{Result, ensure};

/// The name of each resource, the growth that is always allowed, and for how many cycles in a row
/// more growth must last to count as a leak.
const RESOURCES: [(&str, f64, usize); 4] = [
    // Memory at rest varies by 10 MiB between cycles, but a leak is never given back.
    ("anonymous memory, MiB", 8.0, 3),
    // The log grows and shrinks by segments of 16 MiB, and a checkpoint has less than 1 MiB.
    ("disk, MiB", 17.0, 1),
    ("file descriptors", 0.0, 1),
    ("threads", 0.0, 1),
];
const COLOURS: [&str; 3] = ["#1f6f8b", "#c0392b", "#999"];
/// The size of a plot without its labels, in pixels.
const PLOT_PX: (f64, f64) = (170.0, 110.0);

/// One member's use of each of the [`RESOURCES`].
#[derive(Clone, Copy)]
pub(super) struct Usage(pub(super) [f64; 4]);

/// The minute of the run, and the usage of each member then.
type Sample = (f64, Vec<Usage>);

/// Checks that no member exceeds its highest usage in the first quarter by more than `tolerance`,
/// which is a fraction.
pub(super) fn check(samples: &[Sample], tolerance: f64) -> Result<()> {
    let (first, later) = samples.split_at(samples.len().div_ceil(4));
    let mut excesses = Vec::new();
    for seat in 0..COLOURS.len() {
        for (resource, (name, allowance, cycles)) in RESOURCES.iter().enumerate() {
            let cycles = later.len().min(*cycles);
            let [level, peak] = [first.windows(1), later.windows(cycles)].map(|windows| {
                let value = |(_, usage): &Sample| usage[seat].0[resource];
                let lowest = |window: &[Sample]| window.iter().map(value).fold(f64::MAX, f64::min);
                windows.map(lowest).fold(0.0, f64::max)
            });
            if peak > level + allowance.max(level * tolerance) {
                excesses.push(format!("q-{seat}, {name}: from {level:.0} to {peak:.0}"));
            }
        }
    }
    ensure!(excesses.is_empty(), "P10: {excesses:#?}");
    Ok(())
}

/// A plot for each resource, with a line for each member. The vertical axes begin at 0.
pub(super) fn svg(samples: &[Sample]) -> String {
    let mut svg = "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"880\" height=\"190\" \
                   font-family=\"sans-serif\" font-size=\"11\">\n\
                   <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
        .to_owned();
    for resource in 0..RESOURCES.len() {
        let left = 40 + 220 * resource;
        let plot = plot(samples, resource);
        let _ = writeln!(svg, "<g transform=\"translate({left} 30)\">\n{plot}</g>");
    }
    for (seat, colour) in COLOURS.iter().enumerate() {
        let x = 40 + 40 * seat;
        let _ = writeln!(svg, "<text x=\"{x}\" y=\"180\" fill=\"{colour}\">q-{seat}</text>");
    }
    svg + "</svg>\n"
}

fn plot(samples: &[Sample], resource: usize) -> String {
    let ((width, height), (title, ..)) = (PLOT_PX, RESOURCES[resource]);
    let values = samples.iter().flat_map(|(_, usage)| usage);
    let top = values.map(|usage| usage.0[resource]).fold(1.0, f64::max);
    let top = (top / 9.0).ceil() * 10.0;
    let end = samples.last().map_or(1.0, |(minute, _)| *minute);
    let mut plot = format!(
        "<text y=\"-12\" font-weight=\"bold\">{title}</text>\n\
         <path d=\"M0 0V{height}H{width}\" fill=\"none\" stroke=\"#888\"/>\n\
         <g text-anchor=\"end\"><text x=\"-4\" y=\"4\">{top}</text>\
         <text x=\"-4\" y=\"{height}\">0</text>\
         <text x=\"{width}\" y=\"{height}\" dy=\"14\">{end:.0} min</text></g>\n"
    );
    for (seat, colour) in COLOURS.iter().enumerate() {
        let point = |(minute, usage): &Sample| {
            let y = height * (1.0 - usage[seat].0[resource] / top);
            format!("{:.0},{y:.0} ", width * minute / end)
        };
        let points: String = samples.iter().map(point).collect();
        let _ = writeln!(plot, "<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\"/>");
    }
    plot
}

impl Usage {
    pub(super) fn lower_to(&mut self, other: Self) {
        for (value, other) in self.0.iter_mut().zip(other.0) {
            *value = value.min(other);
        }
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [memory, disk, descriptors, threads] = self.0;
        write!(
            f,
            "memory {memory:.1} MiB, disk {disk:.0} MiB, {descriptors} descriptors, {threads} threads"
        )
    }
}

#[test]
fn growth_after_the_first_quarter_is_refused() {
    let run = |last: [f64; 4]| {
        let (first, lasting) = ([40.0, 200.0, 30.0, 20.0], [last[0], 0.0, 0.0, 0.0]);
        let samples = [first, lasting, lasting, last];
        let samples = samples.map(|usage| (0.0, COLOURS.map(|_| Usage(usage)).into()));
        check(&samples, 0.1).is_ok()
    };
    assert!(run([48.0, 220.0, 33.0, 22.0]));
    assert!(!run([49.0, 0.0, 0.0, 0.0]) && !run([0.0, 221.0, 0.0, 0.0]));
    assert!(!run([0.0, 0.0, 34.0, 0.0]) && !run([0.0, 0.0, 0.0, 23.0]));
}

#[test]
fn memory_that_is_given_back_is_no_leak() {
    let run = |mib: [f64; 5]| {
        let sample = |mib| (0.0, COLOURS.map(|_| Usage([mib, 0.0, 0.0, 0.0])).into());
        check(&mib.map(sample), 0.1).is_ok()
    };
    assert!(run([29.0, 29.0, 38.0, 38.0, 28.0]));
    assert!(!run([29.0, 29.0, 38.0, 38.0, 38.0]));
}
