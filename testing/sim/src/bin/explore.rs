//! Checks every schedule of small clusters within a bound. See docs/internals/exploration.md.

use std::process::ExitCode;

use clap::Parser;
use quorate_planted::{Bug, plant};
use quorate_sim::explore::{Failure, Options, SCENARIOS, Scenario, explore, replay, scenario_for};
use quorate_sim::{Trace, parse_bug};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run the consensus code through every schedule within a bound, until a check fails.
#[derive(Parser)]
struct Arguments {
    /// Explore only these scenarios.
    #[arg(value_parser = parse_scenario)]
    scenarios: Vec<&'static Scenario>,
    /// Allow this many deviations from the fair schedule [default: the bound of each scenario].
    #[arg(long)]
    deviations: Option<usize>,
    /// Run each schedule to its end, even if it reaches a known state.
    #[arg(long)]
    no_pruning: bool,
    /// Run only this schedule, and print its steps. The empty text is the fair schedule.
    #[arg(long, requires = "scenarios")]
    schedule: Option<String>,
    /// Plant this bug.
    #[arg(long, value_parser = parse_bug)]
    bug: Option<Bug>,
    /// Plant each bug of the consensus code in turn, and print the schedule that detects it.
    #[arg(long, conflicts_with_all = ["scenarios", "bug"])]
    bugs: bool,
}

impl Arguments {
    fn options(&self, scenario: &Scenario) -> Options {
        let max_deviations = self.deviations.unwrap_or(scenario.max_deviations);
        Options { max_deviations, prunes: !self.no_pruning }
    }
}

fn parse_scenario(name: &str) -> Result<&'static Scenario, String> {
    let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
    Scenario::named(name).ok_or_else(|| format!("the scenarios are {}", names.join(", ")))
}

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.scenarios.is_empty() {
        arguments.scenarios.extend(&SCENARIOS);
    }
    plant(arguments.bug);
    let has_passed = match &arguments.schedule {
        Some(schedule) => arguments.scenarios.iter().all(|scenario| print_run(scenario, schedule)),
        None if arguments.bugs => find_bugs(&arguments),
        None => explore_all(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns whether all checks have passed.
fn explore_all(arguments: &Arguments) -> bool {
    println!("| scenario | deviations | schedules | states | final states | outcomes | CPU time |");
    println!("|---|---:|---:|---:|---:|---:|---:|");
    let mut states = 0;
    for scenario in &arguments.scenarios {
        let options = arguments.options(scenario);
        let (result, cpu_time) = with_cpu_time(|| explore(scenario, options));
        let report = match result {
            Ok(report) => report,
            Err(failure) => {
                print_failure(scenario, &failure, arguments.bug);
                return false;
            }
        };
        println!(
            "| `{}` | {} | {} | {} | {} | {} | {cpu_time} |",
            scenario.name,
            options.max_deviations,
            report.schedules,
            report.states,
            report.final_states,
            report.outcomes.len(),
        );
        states += report.states;
    }
    for (name, count) in
        [("scenarios", arguments.scenarios.len() as f64), ("states", states as f64)]
    {
        quorate_programs::record_figure(name, count).expect("the figures can be written");
    }
    true
}

fn print_failure(scenario: &'static Scenario, failure: &Failure, bug: Option<Bug>) {
    println!();
    print_run(scenario, &failure.schedule);
    let bug_option = bug.map_or(String::new(), |bug| format!(" --bug {bug:?}"));
    println!(
        "\n{failure}\nto repeat it:\n  cargo xtask explore {}{bug_option} --schedule '{}'",
        scenario.name, failure.schedule
    );
    println!("then add a test that replays it to testing/sim/tests/all/explore.rs");
}

/// Prints the steps of one schedule. Returns whether all checks have passed.
fn print_run(scenario: &'static Scenario, schedule: &str) -> bool {
    replay(scenario, schedule, &mut Trace::Printed).is_ok()
}

/// Returns whether all bugs were found.
fn find_bugs(arguments: &Arguments) -> bool {
    // The table has the message of each panic.
    std::panic::set_hook(Box::new(|_| {}));
    println!("| bug | scenario | schedule | message | CPU time |\n|---|---|---|---|---:|");
    let mut has_found_all = true;
    for bug in Bug::ALL {
        let Some(scenario) = scenario_for(*bug) else {
            continue;
        };
        let name = scenario.name;
        plant(Some(*bug));
        let (result, cpu_time) = with_cpu_time(|| explore(scenario, arguments.options(scenario)));
        match result {
            Ok(_) => {
                has_found_all = false;
                println!("| `{bug:?}` | `{name}` | **none** | | {cpu_time} |");
            }
            Err(Failure { schedule, message }) => {
                println!("| `{bug:?}` | `{name}` | {schedule} | {message} | {cpu_time} |");
            }
        }
    }
    has_found_all
}

/// Returns the result of `work`, and its CPU time as text. Only Linux reports that.
fn with_cpu_time<T>(work: impl FnOnce() -> T) -> (T, String) {
    let before = cpu_seconds();
    let result = work();
    let seconds = cpu_seconds().zip(before).map(|(after, before)| after - before);
    (result, seconds.map_or("unknown".into(), |seconds| format!("{seconds:.1} s")))
}

fn cpu_seconds() -> Option<f64> {
    // After the program's name, the fields 12 and 13 are `utime` and `stime`, in units of 10 ms.
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    let ticks: Option<f64> = fields.map(|field| field.parse::<f64>().ok()).sum();
    Some(ticks? / 100.0)
}
