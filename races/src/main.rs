//! Runs the server's hand-offs between threads under loom: see docs/internals/threads.md.
//!
//! Without arguments, it runs every check, and then again with each race that is planted for it.
//! `CHECK` or `CHECK RACE` runs only that. Each run has a process of its own, because a failure
//! ends the process: destructors that lock one of loom's mutexes would panic again.

// First, so that the product's modules get its `thread_local!`.
#[macro_use]
mod model;

mod checks;
mod fs;
mod node;
mod planted;
mod stubs;

// These keep the real atomics: loom's cannot be static, and the system is not part of its model.
#[path = "../../server/node/src/disk/residency.rs"]
mod residency;
#[path = "../../server/node/src/disk/sigbus.rs"]
mod sigbus;

include!(concat!(env!("OUT_DIR"), "/product.rs"));

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use checks::{CHECKS, Check};
// The product's modules import these from the root of their crate.
use fs::FsDisk;
use planted::{RACES, Race};
use stubs::{disk, error, line, long_reads, trace, unlocked};

/// Maximum number of steps in one schedule. More mean that a thread spins.
const MAX_STEPS: usize = 2_000;

/// The number of schedules that this process has begun.
static SCHEDULES: AtomicU64 = AtomicU64::new(0);

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let Some(name) = arguments.next() else {
        return run_all();
    };
    let check = CHECKS.iter().find(|check| check.name == name).expect("no check has this name");
    if let Some(name) = arguments.next() {
        assert!(RACES.iter().any(|race| race.name == name), "no race has this name");
        model::PLANTED.get_or_init(|| name);
    }
    explore(check);
    ExitCode::SUCCESS
}

fn run_all() -> ExitCode {
    for race in RACES {
        let has_check = CHECKS.iter().any(|check| check.name == race.check);
        assert!(has_check, "{} has no check", race.name);
    }
    let mut failures = Vec::new();
    for check in CHECKS {
        let (has_passed, output) = run_process(&[check.name]);
        println!("{}: {output}", check.name);
        if !has_passed {
            failures.push(check.name);
        }
        let races: Vec<_> = RACES.iter().filter(|race| race.check == check.name).collect();
        assert!(!races.is_empty(), "{} has no planted race", check.name);
        for race in races {
            if !is_found(race) {
                failures.push(race.name);
            }
        }
    }
    if failures.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("failed: {}", failures.join(", "));
    ExitCode::FAILURE
}

/// Whether the race makes its check fail in the expected way.
fn is_found(race: &Race) -> bool {
    let (has_passed, output) = run_process(&[race.check, race.name]);
    let is_found = !has_passed && output.contains(race.failure);
    if is_found {
        let (schedule, _) = output.split_once(':').unwrap_or_default();
        println!("    {}: found in {schedule}", race.name);
    } else {
        println!("    {}: NOT FOUND: {output}", race.name);
    }
    is_found
}

/// Runs this program again. Returns whether it has succeeded, and what it has printed.
fn run_process(arguments: &[&str]) -> (bool, String) {
    let program = std::env::current_exe().expect("this program has a path");
    // A failed check leaves its files behind.
    let directory = tempfile::tempdir().expect("there is a directory for temporary files");
    let output = Command::new(program).args(arguments).env("TMPDIR", directory.path()).output();
    let output = output.expect("this program can start");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text.trim().to_owned())
}

/// Runs all schedules within the check's bound. A failure ends the process.
fn explore(check: &'static Check) {
    std::panic::set_hook(Box::new(|panic| {
        println!("schedule {}: {panic}", SCHEDULES.load(Relaxed));
        std::process::exit(1);
    }));
    // It never runs. `Inbox::request_turn` only asks whether there is one.
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.expect("a runtime without I/O needs no resources");
    let _context = runtime.enter();

    let began = Instant::now();
    let mut builder = loom::model::Builder::new();
    builder.max_branches = MAX_STEPS;
    // LOOM_MAX_PREEMPTIONS overrides the bound.
    builder.preemption_bound = builder.preemption_bound.or(check.max_preemptions);
    builder.check(|| {
        SCHEDULES.fetch_add(1, Relaxed);
        model::reset();
        // Loom's first thread has a small stack.
        model::spawn(check.run);
    });
    let bound = match builder.preemption_bound {
        Some(count) => format!("at most {count} preemptions"),
        None => "any preemptions".to_owned(),
    };
    println!("{} schedules with {bound}, {:.1?}", SCHEDULES.load(Relaxed), began.elapsed());
}
