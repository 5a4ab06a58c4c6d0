//! `cargo xtask test`: runs suites one after the other, each in its own process.
//!
//! Defines their order, time limits, logs and the summary. A suite that exceeds its budget is reported. At three times
//! its budget it is killed with all its child processes, and fails.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::rust_checks::ServerArg;
use crate::suites::{SKIPPED, SUITES, Suite};
use crate::{member, suites, workspace};

/// Interval between progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(20);
/// A suite is killed at this multiple of its budget.
const KILL_AT_BUDGETS: u32 = 3;

/// Build the server, run each suite, and print a summary.
#[derive(clap::Args)]
pub(crate) struct Test {
    /// Run only these suites, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = suites::parser())]
    only: Vec<&'static Suite>,
    #[command(flatten)]
    server: ServerArg,
}

struct Report {
    suite: &'static Suite,
    /// [`PASSED`], [`FAILED`] or `skipped`.
    verdict: &'static str,
    took: Duration,
    note: String,
}

const PASSED: &str = "passed";
const FAILED: &str = "FAILED";

impl Test {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let mut suites = Vec::from_iter(SUITES);
        let is_named = |name| self.only.iter().any(|suite| suite.name == name);
        suites.retain(|suite| self.only.is_empty() || is_named(suite.name));
        let server = match suites.iter().any(|suite| suite.needs_server()) {
            true => self.server.or_build()?,
            false => workspace::release_server(),
        };
        let mut reports = Vec::new();
        for (at, suite) in suites.iter().enumerate() {
            let Suite { name, about, .. } = suite;
            println!("[{}/{}] {name}: {about}", at + 1, suites.len());
            let report = run_suite(suite, &server)?;
            let (verdict, took) = (report.verdict, report.took.as_secs_f64());
            println!("      {verdict} in {took:.1} s: {}", report.note);
            reports.push(report);
        }
        Ok(summarise(&reports))
    }
}

fn run_suite(suite: &'static Suite, server: &Path) -> Result<Report> {
    let log = workspace::scratch()?.join(format!("{}.log", suite.name));
    let out = File::create(&log)?;
    let started = Instant::now();
    let child = Command::new(std::env::current_exe()?)
        .args(["suite", suite.name, "--server"])
        .arg(server)
        .current_dir(workspace::root())
        .stdin(Stdio::null())
        .stdout(out.try_clone()?)
        .stderr(out)
        .process_group(0)
        .spawn()?;
    let exit = watch_over(suite.budget(), child, &log)?;
    let took = started.elapsed();
    let text = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    let mut note = last_line(&text);
    let verdict = match exit {
        Some(0) => PASSED,
        Some(code) if code == i32::from(SKIPPED) => "skipped",
        _ => FAILED,
    };
    if verdict == FAILED {
        println!("{}", member::tail(&text, 60));
        println!("      the whole output is in {}", log.display());
    }
    if exit.is_none() {
        note = format!("killed after {KILL_AT_BUDGETS} budgets; last: {note}");
    }
    Ok(Report {
        suite,
        verdict,
        took,
        note,
    })
}

/// Waits for a suite's process. `None` if it was killed.
fn watch_over(budget: Duration, mut child: Child, log: &Path) -> Result<Option<i32>> {
    let group = Pid::from_child(&child);
    let (started, mut printed) = (Instant::now(), Instant::now());
    let exit = loop {
        if let Some(status) = child.try_wait()? {
            break status.code();
        }
        if started.elapsed() > budget * KILL_AT_BUDGETS {
            break None;
        }
        if printed.elapsed() >= PROGRESS_EVERY {
            printed = Instant::now();
            let last = last_line(&String::from_utf8_lossy(&fs::read(log)?));
            println!("      {:>4} s: {last}", started.elapsed().as_secs());
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    // Kill remaining child processes. Fails if there are none.
    let _ = kill_process_group(group, Signal::KILL);
    child.wait()?;
    Ok(exit)
}

fn last_line(text: &str) -> String {
    let mut lines = text.lines().rev().map(str::trim);
    let line = lines.find(|line| !line.is_empty()).unwrap_or_default();
    line.chars().filter(|c| !c.is_control()).take(140).collect()
}

fn summarise(reports: &[Report]) -> ExitCode {
    println!("\nsuite            result   seconds  budget  note");
    for report in reports {
        let (name, budget) = (report.suite.name, report.suite.budget());
        let over = match report.took > budget {
            true => "OVER BUDGET; ",
            false => "",
        };
        let (verdict, took, budget) = (report.verdict, report.took, budget.as_secs());
        let took = took.as_secs_f64();
        println!(
            "{name:16} {verdict:8} {took:>7.1} {budget:>7}  {over}{}",
            report.note
        );
    }
    let count = |verdict| reports.iter().filter(|one| one.verdict == verdict).count();
    let (passed, failed) = (count(PASSED), count(FAILED));
    let skipped = reports.len() - passed - failed;
    println!("\nxtask: {passed} passed, {failed} failed, {skipped} skipped");
    match failed == 0 && passed > 0 {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::time::Duration;

    use super::{last_line, watch_over};

    /// Runs a script as a suite with a budget in seconds.
    fn exit(budget_s: u64, script: &str) -> Option<i32> {
        let log = std::env::temp_dir().join(format!("xtask-runner-{}", std::process::id()));
        File::create(&log).unwrap();
        let mut command = Command::new("sh");
        let child = command.args(["-c", script]).process_group(0).spawn();
        watch_over(Duration::from_secs(budget_s), child.unwrap(), &log).unwrap()
    }

    #[test]
    fn a_suite_far_over_its_budget_is_killed() {
        assert_eq!(exit(0, "sleep 1000 & sleep 1000"), None);
    }

    #[test]
    fn an_exit_is_passed_on_and_a_signal_is_a_failure() {
        assert_eq!(exit(100, "exit 77"), Some(77));
        assert_eq!(exit(100, "kill -9 $$"), None);
    }

    #[test]
    fn the_last_line_that_says_something_is_the_note() {
        assert_eq!(last_line("a\n  12 tests\n\n"), "12 tests");
        assert_eq!(last_line(""), "");
    }
}
