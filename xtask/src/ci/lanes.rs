//! Runs steps side by side, each in a child process with a log file of its own.
//!
//! Children write to files, not to pipes, so a process that a step leaves behind cannot block the
//! run. They stay in the process group of this program, so Ctrl-C ends all of them.

use std::fmt;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Interval between two reads of a log.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Lines of a failed step's log that are repeated at the end.
const FAILURE_LINES: usize = 150;
/// Starts the line in which a step reports its CPU time.
pub(super) const CPU_TIME: &str = "CPU time of the step: ";

/// Steps that run one after the other.
pub(super) struct Lane {
    pub(super) steps: &'static [&'static str],
    /// Whether they get only the CPU time that no other process wants, so that they delay no test.
    is_background: bool,
}

impl Lane {
    pub(super) const fn foreground(steps: &'static [&'static str]) -> Self {
        Self { steps, is_background: false }
    }

    pub(super) const fn background(steps: &'static [&'static str]) -> Self {
        Self { steps, is_background: true }
    }
}

/// Starts the child processes.
pub(super) struct Runner<'a> {
    /// This program.
    pub(super) xtask: PathBuf,
    /// Passed on to each child.
    pub(super) test_command: &'a [String],
    /// The directory of the logs.
    pub(super) logs: PathBuf,
}

/// A step that has ended. Displays as its lines of the summary.
pub(super) struct Report {
    pub(super) step: &'static str,
    pub(super) result: Result<()>,
    time: Duration,
    log: PathBuf,
}

impl Runner<'_> {
    /// Runs all steps of all lanes, also after one has failed.
    pub(super) fn run(&self, lanes: &[Lane]) -> Vec<Report> {
        let run_lane = |lane: &Lane| -> Vec<Report> {
            let steps = lane.steps.iter();
            steps.map(|step| self.run_step(step, lane)).collect()
        };
        thread::scope(|scope| {
            let threads = lanes.iter().map(|lane| scope.spawn(|| run_lane(lane)));
            let threads: Vec<_> = threads.collect();
            let reports = threads.into_iter().map(|thread| thread.join());
            reports.flat_map(|lane| lane.expect("no panic")).collect()
        })
    }

    fn run_step(&self, step: &'static str, lane: &Lane) -> Report {
        let mut command = Command::new(&self.xtask);
        if lane.is_background {
            // Unlike a process with `nice`, it is preempted as soon as another one wakes up.
            command = Command::new("chrt");
            command.args(["--idle", "0"]).arg(&self.xtask);
        }
        command.args(["ci", step, "--"]).args(self.test_command);
        let (log, started) = (self.logs.join(format!("{step}.log")), Instant::now());
        let result = run_logged(&mut command, step, &log);
        let time = started.elapsed();
        println!("=== {step}: {} after {} s", verdict(&result), time.as_secs());
        Report { step, result, time, log }
    }
}

/// Runs a command to its end, and prints the lines of its log as they appear.
fn run_logged(command: &mut Command, step: &str, log: &Path) -> Result<()> {
    let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
    let (mut reader, mut line) = (BufReader::new(File::open(log)?), Vec::new());
    command.stdin(Stdio::null());
    let child = command.stdout(file.try_clone()?).stderr(file).spawn();
    let mut child = child.with_context(|| format!("cannot start {command:?}"))?;
    loop {
        // First, so that the last lines are printed.
        let status = child.try_wait()?;
        while reader.read_until(b'\n', &mut line).is_ok() && line.ends_with(b"\n") {
            print!("{step:>11} | {}", String::from_utf8_lossy(&line));
            line.clear();
        }
        if let Some(status) = status {
            ensure!(status.success(), "{status}");
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn verdict(result: &Result<()>) -> String {
    match result {
        Ok(()) => "ok".to_owned(),
        Err(error) => format!("FAILED ({error:#})"),
    }
}

impl Report {
    /// Prints the end of the log, without progress and backtraces.
    pub(super) fn print_failure(&self) {
        let text = self.read_log();
        let lines: Vec<_> = text.lines().filter(|line| !is_noise(line)).collect();
        let last = lines[lines.len().saturating_sub(FAILURE_LINES)..].join("\n");
        let (step, log) = (self.step, self.log.display());
        println!("\n=== {step} has failed. The end of {log}:\n{last}");
    }

    fn read_log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.read_log();
        let cpu = text.lines().rev().find_map(|line| Some(line.split_once(CPU_TIME)?.1));
        let (step, seconds, cpu) = (self.step, self.time.as_secs(), cpu.unwrap_or("?"));
        let verdict = verdict(&self.result);
        writeln!(f, "{step:11} {seconds:5} s, CPU {cpu:>6}  {verdict}")?;
        let mut program = "";
        for line in text.lines().map(str::trim) {
            if line.starts_with("Running ") || line.starts_with("Doc-tests ") {
                program = line.trim_start_matches("Running ");
            } else if let Some((_, time)) = line.split_once(" target(s) in ") {
                writeln!(f, "{time:>19}  cargo")?;
            } else if let Some((result, time)) = test_result(line) {
                writeln!(f, "{time:>19}  {program}: {result}")?;
            } else if line.starts_with("test ") && line.ends_with(" ... FAILED") {
                writeln!(f, "{:>19}  {line}", "")?;
            }
        }
        Ok(())
    }
}

/// Parses the last line of a test program that had tests, such as `test result: ok. 5 passed; …;
/// finished in 1.25s`, into `ok. 5 passed` and `1.25s`.
fn test_result(line: &str) -> Option<(&str, &str)> {
    let (result, rest) = line.strip_prefix("test result: ")?.split_once(';')?;
    let (_, time) = rest.split_once("finished in ")?;
    (result != "ok. 0 passed").then_some((result, time))
}

/// Whether a line only reports progress, or is a frame of a backtrace.
fn is_noise(line: &str) -> bool {
    const WORDS: [&str; 6] = ["", "at", "Checking", "Compiling", "Documenting", "Downloaded"];
    let first = line.split_whitespace().next().unwrap_or_default();
    let is_numbered = first.trim_end_matches(':').parse::<u8>().is_ok();
    WORDS.contains(&first) || line.ends_with(" ... ok") || (is_numbered && line.contains("::"))
}
