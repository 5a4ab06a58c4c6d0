//! Runs seeds on all cores until one breaks a promise, then finds out which injected faults the
//! failure needs.

use std::cell::RefCell;
use std::num::NonZero;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum as _};
use quorate_planted::{Bug, plant};
use quorate_sim::explore::needs_explorer;
use quorate_sim::{Fault, Scenario, Sweep, Tally, Trace, parse_bug, regression_seeds, seeds_for};

/// Interval between progress lines.
const PROGRESS: Duration = Duration::from_secs(10);
/// Time limit for finding one planted bug.
const BUG_TIME: Duration = Duration::from_secs(600);

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulate members on all cores, until a seed breaks a promise.
#[derive(Parser)]
struct Arguments {
    /// Run these seeds.
    #[arg(long, value_name = "FROM..TO", default_value = "0..200", value_parser = seeds)]
    seeds: Range<u64>,
    /// Run one seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run only these scenarios.
    #[arg(long, value_delimiter = ',')]
    scenario: Vec<Scenario>,
    /// Continue with later seeds for this long.
    #[arg(long)]
    minutes: Option<u64>,
    /// Inject no faults of these kinds.
    #[arg(long, value_delimiter = ',')]
    without: Vec<Fault>,
    /// Plant this bug.
    #[arg(long, value_parser = parse_bug)]
    bug: Option<Bug>,
    /// Print each step.
    #[arg(long)]
    steps: bool,
    /// Plant each bug in turn, and print which seed detects it.
    #[arg(long)]
    bugs: bool,
    /// Run the first CASES cases of the sweep, or all, and print their outcomes.
    #[arg(long, value_name = "CASES")]
    sweep: Option<Option<usize>>,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let range = text.split_once("..").and_then(|(from, to)| {
        let range = from.parse().ok()?..to.parse().ok()?;
        (!range.is_empty()).then_some(range)
    });
    range.ok_or_else(|| "not a range of numbers".to_owned())
}

/// A seed that broke a promise, and its panic message.
struct Failure {
    scenario: Scenario,
    seed: u64,
    message: String,
}

thread_local! {
    /// Message and location of this thread's last panic.
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    std::panic::set_hook(Box::new(|info| PANIC.set(info.to_string())));
    if (arguments.bugs || arguments.bug.is_some()) && !has_bugs() {
        eprintln!("sim: there are no bugs in this program; build it with --features planted");
        return ExitCode::from(2);
    }
    if arguments.bugs {
        return find_bugs();
    }
    if let Some(max_cases) = arguments.sweep {
        return sweep(max_cases.unwrap_or(usize::MAX), arguments.bug);
    }
    let (without, bug) = (&arguments.without, arguments.bug);
    let mut seeds = match arguments.seed {
        Some(seed) => seed..seed + 1,
        None => arguments.seeds,
    };
    let scenarios = match (&arguments.scenario[..], bug) {
        ([], None) => Scenario::all(),
        ([], Some(bug)) => &[seeds_for(bug).0],
        (scenarios, _) => scenarios,
    };
    if arguments.steps {
        for scenario in scenarios {
            match run(*scenario, seeds.start, without, bug, Trace::Printed) {
                Ok(tally) => print_faults(&tally),
                Err(failure) => {
                    println!("{}", failure.message);
                    return ExitCode::FAILURE;
                }
            }
        }
        return ExitCode::SUCCESS;
    }
    let start = Instant::now();
    let time = arguments.minutes.map(|count| Duration::from_secs(60 * count));
    if time.is_some() {
        seeds.end = u64::MAX;
    }
    let known = match arguments.seed {
        Some(_) => Vec::new(),
        None => regression_seeds(),
    };
    let seeds = known.into_iter().chain(seeds);
    let runs = seeds.flat_map(|seed| scenarios.iter().map(move |scenario| (*scenario, seed)));
    let (tally, failure) = run_all(runs, time, without, bug, true);
    println!("{}", line(&tally, start.elapsed()));
    print_faults(&tally);
    record("runs", tally.runs);
    record("simulated_hours", tally.ms / 3_600_000);
    record("operations", tally.operations);
    record("faults", tally.faults().map(|(_, count)| count).sum());
    let Some(failure) = failure else {
        return ExitCode::SUCCESS;
    };
    let (scenario, seed) = (failure.scenario, failure.seed);
    println!("\nseed {seed} broke a promise:\n{}", failure.message);
    let needless = shrink(&failure, without, bug);
    let names: Vec<String> = needless.iter().map(ToString::to_string).collect();
    let mut options = bug.map_or(String::new(), |bug| format!(" --bug {bug:?}"));
    if !names.is_empty() {
        options += &format!(" --without {}", names.join(","));
    }
    println!(
        "\nto see how:\n  cargo xtask sim --scenario {scenario} --seed {seed}{options} --steps"
    );
    println!("then add it to testing/sim/seeds.txt");
    ExitCode::FAILURE
}

/// Runs cases of the sweep on one core, also after a failure.
fn sweep(max_cases: usize, bug: Option<Bug>) -> ExitCode {
    plant(bug);
    let Ok(sweep) = catch_unwind(Sweep::record) else {
        println!("{}", PANIC.take());
        return ExitCode::FAILURE;
    };
    let count = max_cases.min(sweep.case_count());
    println!("{count} of {} cases, in {} groups", sweep.case_count(), sweep.group_count());
    let stats = sweep.run(0..count);
    println!("{stats}");
    record("cases", count as u64);
    if stats.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn record(name: &str, count: u64) {
    quorate_programs::record_figure(name, count as f64).expect("the figures can be written");
}

/// Whether this program contains the planted bugs. The builds of `cargo test` do, too.
fn has_bugs() -> bool {
    plant(Some(Bug::LyingDisk));
    let is_planted = quorate_planted::planted!(LyingDisk);
    plant(None);
    is_planted
}

fn run(
    scenario: Scenario,
    seed: u64,
    without: &[Fault],
    bug: Option<Bug>,
    trace: Trace,
) -> Result<Tally, Failure> {
    plant(bug);
    let run = || scenario.run(seed, without, trace);
    catch_unwind(AssertUnwindSafe(run)).map_err(|_| Failure {
        scenario,
        seed,
        message: PANIC.take(),
    })
}

/// Runs seeds on all cores until all are done, the time is up, or one breaks a promise. Of several
/// failures, returns the one with the lowest seed.
fn run_all(
    seeds: impl Iterator<Item = (Scenario, u64)> + Send,
    time: Option<Duration>,
    without: &[Fault],
    bug: Option<Bug>,
    prints_progress: bool,
) -> (Tally, Option<Failure>) {
    let (seeds, start) = (Mutex::new(seeds), Instant::now());
    let has_failed = AtomicBool::new(false);
    let is_over = || has_failed.load(Relaxed) || time.is_some_and(|time| start.elapsed() >= time);
    let work = |results: mpsc::Sender<Result<Tally, Failure>>| {
        while !is_over() {
            let Some((scenario, seed)) = seeds.lock().expect("nobody panics with it").next() else {
                return;
            };
            let result = run(scenario, seed, without, bug, Trace::Silent);
            has_failed.fetch_or(result.is_err(), Relaxed);
            results.send(result).expect("the receiver waits for all");
        }
    };
    let (mut tally, mut failure) = (Tally::default(), None::<Failure>);
    thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            let sender = sender.clone();
            scope.spawn(|| work(sender));
        }
        drop(sender);
        let mut printed = Instant::now();
        for result in results {
            match result {
                Ok(one) => tally += one,
                Err(new) if failure.as_ref().is_none_or(|old| new.seed < old.seed) => {
                    failure = Some(new);
                }
                Err(_) => {}
            }
            if prints_progress && printed.elapsed() >= PROGRESS {
                printed = Instant::now();
                println!("{}", line(&tally, start.elapsed()));
            }
        }
    });
    (tally, failure)
}

fn line(tally: &Tally, took: Duration) -> String {
    let faults: u64 = tally.faults().map(|(_, count)| count).sum();
    let hours = tally.ms as f64 / 3.6e6;
    let (took, times) = (took.as_secs(), tally.ms as f64 / took.as_millis() as f64);
    format!(
        "{took:5} s: {} runs, {hours:.1} simulated hours ({times:.0} times as fast as time), {} \
         operations checked, {faults} faults",
        tally.runs, tally.operations,
    )
}

fn print_faults(tally: &Tally) {
    let faults = tally.faults().filter(|(_, count)| *count > 0);
    let faults: Vec<_> = faults.map(|(kind, count)| format!("{kind} {count}")).collect();
    println!("faults: {}", faults.join(", "));
}

/// Returns the kinds of faults that the failing run does not need: it still fails without them.
fn shrink(failure: &Failure, without: &[Fault], bug: Option<Bug>) -> Vec<Fault> {
    let mut needless = without.to_vec();
    if !matches!(failure.scenario, Scenario::Members | Scenario::Limits) {
        // Only these scenarios can leave out faults.
        return needless;
    }
    for fault in Fault::value_variants() {
        if needless.contains(fault) {
            continue;
        }
        needless.push(*fault);
        let again = run(failure.scenario, failure.seed, &needless, bug, Trace::Silent);
        if !again.is_err_and(|again| again.promise() == failure.promise()) {
            needless.pop();
        }
    }
    needless
}

impl Failure {
    /// The message without its location.
    fn text(&self) -> &str {
        self.message.lines().nth(1).unwrap_or(&self.message)
    }

    /// The message without the numbers that differ between runs.
    fn promise(&self) -> String {
        let text = self.text().chars().filter(|char| !char.is_ascii_digit());
        text.take(40).collect()
    }
}

/// Plants each bug in turn and runs seeds until one detects it, first the seeds whose kind of run
/// suits the bug.
fn find_bugs() -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    println!("| bug | detected by seed | after | message |\n|---|---:|---:|---|");
    for bug in Bug::ALL {
        if needs_explorer(*bug) {
            println!("| {bug:?} | | | see `cargo xtask explore --bugs` |");
            continue;
        }
        let start = Instant::now();
        let (scenario, seeds) = seeds_for(*bug);
        let runs = seeds.map(|seed| (scenario, seed));
        let (_, failure) = run_all(runs, Some(BUG_TIME), &[], Some(*bug), false);
        let took = start.elapsed().as_secs_f64();
        if let Some(failure) = failure {
            let text: String = failure.text().chars().take(90).collect();
            println!("| {bug:?} | {} | {took:.1} s | {text} |", failure.seed);
        } else {
            code = ExitCode::FAILURE;
            println!("| {bug:?} | **none** | {took:.1} s | |");
        }
    }
    code
}
