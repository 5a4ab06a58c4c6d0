//! `--against`: compares each case with an earlier build.
//!
//! The builds take turns of half a second, so that a change in the machine's speed affects both.
//! The result is the median of the ratios of adjacent turns.

use std::time::Duration;

use anyhow::Result;

use super::pair::Side;
use super::results::Figures;
use super::rounds::Length;

const TURN: Length = Length { rounds: 1, round: Duration::from_millis(500) };
/// Number of turns of each build.
const PAIRS: u32 = 20;
/// Names of the two servers.
pub(super) const BEFORE: &str = "before";
pub(super) const NOW: &str = "now";
/// Compared if the case has them.
const FIGURES: &[(&str, &str)] = &[
    ("cpu_us", "CPU"),
    ("per_second", "operations/s"),
    ("p50_ms", "p50"),
    ("p99_ms", "p99"),
    ("quiet_p99_ms", "p99 alone"),
    ("busy_p99_ms", "p99 beside others"),
    ("lists_per_second", "lists/s"),
];

/// Prints the ratio of each figure, new to old, with its quartiles, and the new CPU times.
pub(super) fn compare(
    case: &str,
    sides: &mut [Side],
    measure: impl Fn(&[Side], Length) -> Result<Vec<Figures>>,
) -> Result<()> {
    let mut ratios = vec![Vec::new(); FIGURES.len()];
    let mut cpus = [const { Vec::new() }; 2];
    for _ in 0..PAIRS {
        let measured = measure(sides, TURN)?;
        let of = |name| sides.iter().position(|side| side.name == name);
        let [before, now] = [BEFORE, NOW].map(|name| &measured[of(name).expect("started")]);
        for ((figure, _), ratios) in FIGURES.iter().zip(&mut ratios) {
            ratios.extend(
                now.get(*figure).zip(before.get(*figure)).map(|(now, before)| now / before),
            );
        }
        for (figure, cpus) in ["cpu_us", "main_cpu_us"].iter().zip(&mut cpus) {
            cpus.extend(now.get(*figure));
        }
        // Neither build always comes first.
        sides.reverse();
    }
    let mut line = format!("  {case:14}");
    let measured = FIGURES.iter().zip(&mut ratios);
    for ((_, about), ratios) in measured.filter(|(_, ratios)| !ratios.is_empty()) {
        let [low, median, high] = quartiles(ratios);
        line += &format!("  {about} {median:.2} ({low:.2} to {high:.2})");
    }
    if let [Some(all), Some(main)] =
        cpus.map(|mut cpus| (!cpus.is_empty()).then(|| quartiles(&mut cpus)[1]))
    {
        line += &format!("  now {all:.1} µs, {main:.2} of them on the main thread");
    }
    println!("{line}");
    Ok(())
}

fn quartiles(values: &mut [f64]) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|part| values[(values.len() - 1) * part / 4])
}
