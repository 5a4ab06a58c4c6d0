//! `cargo xtask evidence`: runs the benchmarks and the long tests on one commit, and writes the
//! results file and the tables that show it ([`quorate_evidence`]).
//!
//! The file is saved around each group of steps, so a second call resumes an interrupted one. The
//! results stay valid until something other than the documentation or an unrelated test changes.

mod steps;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::builder::PossibleValuesParser;
use quorate_evidence::{Figures, Results, Source, Status, medians, update_pages};
use quorate_programs::{FIGURES_VARIABLE, git, output, workspace};

use self::steps::{GROUPS, Step, Subject};
use crate::dist;

/// All files that could change a result, as pathspecs of git. Of the integration tests, the steps
/// run only those in `testing/interop`.
const CODE: &[&str] = &[
    ".",
    ":!*.md",
    ":!docs",
    ":!testing/evidence",
    ":!testing/e2e/tests",
    ":(exclude,glob)base/*/tests/**",
    ":(exclude,glob)core/*/tests/**",
    ":(exclude,glob)operations/*/tests/**",
    ":(exclude,glob)server/*/tests/**",
    ":(exclude,glob)tools/*/tests/**",
];
/// The exit code of `timeout` if the time is up.
const TIMED_OUT: i32 = 124;

#[derive(clap::Args)]
pub(crate) struct Evidence {
    /// The etcd to compare with. Its etcdctl and etcdutl must be in the same directory.
    #[arg(long, value_name = "BINARY")]
    pub(crate) etcd: Option<PathBuf>,
    /// Run only these steps, even if they have passed.
    #[arg(value_parser = PossibleValuesParser::new(steps::names()))]
    pub(crate) steps: Vec<String>,
}

impl Evidence {
    pub(crate) fn run(self) -> Result<()> {
        check_committed()?;
        let previous = Results::load()?.filter(is_current);
        if let Some(results) = &previous
            && !steps::names().any(|step| self.selects(step, results))
        {
            println!("all steps have passed with commit {}", results.source.commit);
            return update_pages(results);
        }
        let etcd =
            self.etcd.as_ref().context("steps remain to be run: name an etcd with --etcd")?;
        let etcd = etcd.canonicalize().with_context(|| format!("no {}", etcd.display()))?;
        let mut results = continue_or_begin(previous, describe_source(&etcd)?)?;
        let subject = Subject::new(etcd, results.source.commit.clone());
        for group in GROUPS {
            let steps: Vec<_> =
                group.iter().filter(|step| self.selects(step.name, &results)).collect();
            save_as_interrupted(&steps, results.clone())?;
            run_group(&steps, &subject, &mut results);
            // The steps build their programs from the working tree.
            check_committed()?;
            ensure!(is_current(&results), "the code has changed during the run");
            results.save()?;
        }
        update_pages(&results)?;
        let is_named = |step: &&str| self.steps.is_empty() || self.selects(step, &results);
        let open_steps: Vec<_> =
            steps::names().filter(is_named).filter(|step| !results.has_passed(step)).collect();
        ensure!(open_steps.is_empty(), "these steps have not passed: {}", open_steps.join(" "));
        println!("Read the pages against their new tables, and commit them with the results.");
        Ok(())
    }

    fn selects(&self, step: &str, results: &Results) -> bool {
        if self.steps.is_empty() {
            return !results.has_passed(step);
        }
        self.steps.iter().any(|name| name == step)
    }
}

/// Leaves a record in case this process ends during the steps. One that has passed before keeps
/// its figures.
fn save_as_interrupted(steps: &[&Step], mut results: Results) -> Result<()> {
    for step in steps {
        if !results.has_passed(step.name) {
            results.insert(step.name, Status::Failed("interrupted".into()), Figures::new());
        }
    }
    results.save()
}

fn check_committed() -> Result<()> {
    let changes = output(git(&["status", "--porcelain", "--"]).args(CODE))?;
    ensure!(changes.is_empty(), "the results name a commit, so commit these first:\n{changes}");
    Ok(())
}

/// Whether the results are of the current code. They are not if git does not know their commit.
fn is_current(results: &Results) -> bool {
    output(git(&["diff", "--quiet", &results.source.commit, "HEAD", "--"]).args(CODE)).is_ok()
}

fn continue_or_begin(previous: Option<Results>, source: Source) -> Result<Results> {
    if let Some(results) = previous
        && results.source.machine == source.machine
        && results.source.etcd == source.etcd
    {
        return Ok(results);
    }
    ensure!(
        output(&mut git(&["status", "--porcelain", "--", quorate_evidence::FILE]))?.is_empty(),
        "{} is of another commit, machine or etcd, and would be replaced: commit or restore it",
        quorate_evidence::FILE
    );
    println!("there are no results of this code, machine and etcd: beginning a new file");
    let mut results = Results { source, steps: [].into() };
    for step in steps::names() {
        results.insert(step, Status::NotRun("not started".into()), Figures::new());
    }
    Ok(results)
}

fn describe_source(etcd: &Path) -> Result<Source> {
    let version = output(Command::new(etcd).arg("--version"))?;
    let version = version.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(Source {
        commit: dist::commit()?,
        date: output(Command::new("date").arg("+%F"))?.trim().to_owned(),
        machine: describe_machine()?,
        etcd: version.context("--etcd does not print etcd's version")?.to_owned(),
    })
}

fn describe_machine() -> Result<String> {
    let cores = std::thread::available_parallelism()?;
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name\t: "));
    let memory = fs::read_to_string("/proc/meminfo")?;
    let memory_kib: u64 = memory.split_whitespace().nth(1).context("no MemTotal")?.parse()?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let file_system = output(Command::new("df").arg("--output=fstype").arg(workspace::target()))?;
    Ok(format!(
        "{cores} cores of {}, {} GiB, Linux {}, {}",
        model.unwrap_or(std::env::consts::ARCH),
        memory_kib.div_ceil(1 << 20),
        kernel.split(['-', '\n']).next().unwrap_or_default(),
        file_system.lines().last().unwrap_or_default().trim(),
    ))
}

/// Builds what the steps need, and then runs them side by side.
fn run_group(steps: &[&Step], subject: &Subject, results: &mut Results) {
    let commands: Vec<_> = steps.iter().map(|step| (step.prepare)(subject)).collect();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (step, command) in steps.iter().zip(commands) {
            match command {
                Ok(command) => threads.push((step, scope.spawn(move || run_step(step, &command)))),
                Err(error) => {
                    println!("{}: not run: {error:#}", step.name);
                    results.insert(step.name, Status::NotRun(error.to_string()), Figures::new());
                }
            }
        }
        for (step, thread) in threads {
            match thread.join().expect("it does not panic") {
                Ok(figures) => results.insert(step.name, Status::Passed, figures),
                Err(error) => {
                    println!("{}: failed: {error:#}", step.name);
                    results.insert(step.name, Status::Failed(error.to_string()), Figures::new());
                }
            }
        }
    });
}

fn run_step(step: &Step, command: &Command) -> Result<Figures> {
    let dir = workspace::empty_dir(&format!("evidence/{}", step.name))?;
    let figures_path = dir.join("figures");
    let log_path = dir.join("log");
    println!("{}: at most {} minutes; see {}", step.name, step.minutes, log_path.display());
    File::create(&figures_path)?;
    let log = File::create(log_path)?;
    let began = Instant::now();
    for _ in 0..step.runs {
        let time_left = Duration::from_mins(step.minutes).saturating_sub(began.elapsed());
        let mut command = with_timeout(command, time_left);
        command.env(FIGURES_VARIABLE, &figures_path).stdin(Stdio::null());
        let status = command.stdout(log.try_clone()?).stderr(log.try_clone()?).status()?;
        ensure!(status.code() != Some(TIMED_OUT), "timed out after {} minutes", step.minutes);
        ensure!(status.success(), "ended with {status}");
    }
    println!("{}: passed in {} s", step.name, began.elapsed().as_secs());
    medians(&fs::read_to_string(figures_path)?)
}

/// The command and its children end when the time is up, or when this process ends.
fn with_timeout(command: &Command, time: Duration) -> Command {
    let mut wrapper = Command::new("setpriv");
    wrapper.args(["--pdeathsig=TERM", "timeout", "--kill-after=30"]);
    // For `timeout`, zero means no limit.
    wrapper.arg(time.as_secs().max(1).to_string());
    wrapper.arg(command.get_program()).args(command.get_args()).current_dir(workspace::root());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    wrapper
}
