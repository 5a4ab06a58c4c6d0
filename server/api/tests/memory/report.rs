//! Compares the runs of a dimension at n and at 10 n, and prints what they have measured.

use std::fmt::Write as _;
use std::time::Duration;

use quorate_testkit::sweep::Dimension;

use crate::allocator::Cost;

/// The account and the allocator may differ by this part of the allocator's figure.
const TOLERANCE: f64 = 0.2;
/// A smaller difference may be a buffer of fixed size, or the last batch of calls, in bytes.
const NOISE_BYTES: i64 = 512 << 10;
/// For ten times the items, a step may allocate this many times the bytes, plus the slack. Linear
/// work needs up to 16 times, because buffers double, and quadratic work 100 times.
const MAX_WORK_RATIO: i64 = 20;
const WORK_SLACK_BYTES: i64 = 1 << 20;
/// Steps that are faster at 10 n are not printed.
const MIN_PRINTED_TIME: Duration = Duration::from_millis(10);

/// What was measured on one state.
#[derive(Default)]
pub(crate) struct Run {
    /// The number of items.
    pub(crate) len: usize,
    /// What the items have added to the account, in bytes.
    pub(crate) counted_bytes: i64,
    /// What they have added to the allocator's figure.
    pub(crate) real_bytes: i64,
    /// The first one builds the state.
    pub(crate) steps: Vec<Step>,
    pub(crate) faults: Vec<String>,
}

/// A call, or a job of the member.
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) cost: Cost,
    /// The peak of all threads beyond the account, in bytes.
    pub(crate) excess_bytes: i64,
}

impl Step {
    /// The step has added `state_bytes` to the account.
    pub(crate) fn new(name: &str, cost: Cost, state_bytes: i64) -> Self {
        Self { name: name.to_owned(), cost, excess_bytes: cost.peak_bytes - state_bytes }
    }
}

/// The results of all dimensions.
#[derive(Default)]
pub(crate) struct Report {
    table: String,
    faults: Vec<String>,
}

impl Report {
    /// Adds the runs at n and at 10 n, and prints their slow steps.
    pub(crate) fn add(&mut self, dimension: Dimension, small: &Run, large: &Run) {
        self.add_run(dimension, small);
        self.add_run(dimension, large);
        println!(
            "\n{dimension}: CPU ms at n, at 10 n, their ratio; KiB beyond the account at 10 n"
        );
        // With authentication, each waiter checks its rights once a second, during any step.
        let has_timers = matches!(dimension, Dimension::LockWaiters | Dimension::ElectionWaiters);
        for step in &large.steps {
            let base = small.steps.iter().find(|other| other.name == step.name);
            if step.cost.cpu_time >= MIN_PRINTED_TIME {
                print_step(step, base);
            }
            let Some(base) = base else { continue };
            let base_bytes = base.cost.total_bytes;
            let bytes = step.cost.total_bytes;
            if !has_timers && bytes > MAX_WORK_RATIO * base_bytes + WORK_SLACK_BYTES {
                let name = &step.name;
                self.faults.push(format!(
                    "{dimension}: {name} allocates {base_bytes} bytes at n, and {bytes} at 10 n"
                ));
            }
        }
    }

    fn add_run(&mut self, dimension: Dimension, run: &Run) {
        let Run { len, counted_bytes, real_bytes, .. } = *run;
        let ratio = counted_bytes as f64 / real_bytes as f64;
        let counted_kib = counted_bytes >> 10;
        let real_kib = real_bytes >> 10;
        let ms = milliseconds(&run.steps[0]);
        let row =
            format!("{dimension:16} {len:7} {counted_kib:11} {real_kib:8} {ratio:6.2} {ms:7.0}");
        writeln!(self.table, "{row}").expect("a string has room");
        let mut faults = run.faults.clone();
        if (ratio - 1.0).abs() > TOLERANCE && (counted_bytes - real_bytes).abs() > NOISE_BYTES {
            faults.push(format!("{counted_kib} KiB are counted, but {real_kib} KiB allocated"));
        }
        self.faults.extend(faults.iter().map(|fault| format!("{dimension} at {len}: {fault}")));
    }

    /// Prints the table, and fails if any dimension has a fault.
    pub(crate) fn finish(self) {
        println!("\ndimension          items counted KiB real KiB  ratio  CPU ms\n{}", self.table);
        assert!(self.faults.is_empty(), "{}", self.faults.join("\n"));
    }
}

fn print_step(step: &Step, base: Option<&Step>) {
    let ms = milliseconds(step);
    let times = match base.map(milliseconds) {
        Some(base_ms) => format!("{base_ms:8.1} {ms:8.1} {:6.1}", ms / base_ms),
        None => format!("{:>8} {ms:8.1} {:>6}", "-", "-"),
    };
    println!("{times} {:7}  {}", step.excess_bytes >> 10, step.name);
}

fn milliseconds(step: &Step) -> f64 {
    step.cost.cpu_time.as_secs_f64() * 1e3
}
