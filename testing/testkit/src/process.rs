//! Our programs as child processes.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::{wait_for, wait_until};

/// Returns a command for `quorate`, `quoratectl` or `quorate-fleet`.
///
/// They are taken from the directory in `QUORATE_PROGRAMS`, or else built from the sources.
pub fn program(name: &str) -> Command {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    let directory = DIRECTORY
        .get_or_init(|| std::env::var_os("QUORATE_PROGRAMS").map_or_else(build, PathBuf::from));
    Command::new(directory.join(name))
}

/// Builds the programs, which cargo does only for the tests of their own crates.
fn build() -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--quiet", "--workspace"]);
    cargo.args(["--bin=quorate", "--bin=quoratectl", "--bin=quorate-fleet"]);
    // With a test among the targets, cargo selects the features of `cargo test --workspace`.
    cargo.arg("--test=e2e");
    // Build scripts would see these as changed, and run again.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.contains("_MANIFEST_");
    for (name, _) in std::env::vars().filter(|(name, _)| is_of_package(name)) {
        cargo.env_remove(name);
    }
    let status = cargo.status().expect("cargo runs");
    assert!(status.success(), "the programs do not build");
    // This program is TARGET/PROFILE/deps/NAME.
    let test = std::env::current_exe().expect("the test's path");
    let target = test.ancestors().nth(3).expect("the target directory");
    target.join("debug")
}

/// The result of a program that has ended.
#[derive(Debug)]
pub struct Output {
    /// The exit code; `None` after a signal.
    pub code: Option<i32>,
    /// Standard output and standard error, in the order of their writes.
    pub text: String,
}

impl Output {
    /// Asserts that the exit code is 0, and returns the text.
    #[track_caller]
    pub fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{}", self.text);
        self.text
    }

    /// Asserts that the exit code is not 0, and returns the text.
    #[track_caller]
    pub fn failure(self) -> String {
        assert_ne!(self.code, Some(0), "{}", self.text);
        self.text
    }
}

/// Runs a command to its end, without input.
#[track_caller]
pub fn run(command: &mut Command) -> Output {
    Process::spawn(command).wait()
}

/// A running program whose output is logged to a file.
pub struct Process {
    child: Child,
    log: NamedTempFile,
}

impl Process {
    /// Starts a command.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        let log = NamedTempFile::new().expect("a log file");
        let file = || log.as_file().try_clone().expect("a descriptor");
        command.stdin(Stdio::piped()).stdout(file()).stderr(file());
        match command.spawn() {
            Ok(child) => Self { child, log },
            Err(error) => panic!("cannot start {:?}: {error}", command.get_program()),
        }
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns all output so far.
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log.path()).expect("the log");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until the output contains `text`.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.log().contains(text));
    }

    /// Writes to the standard input.
    pub fn write(&mut self, text: &str) {
        let input = self.child.stdin.as_mut().expect("an open input");
        input.write_all(text.as_bytes()).expect("the program reads");
    }

    /// Whether the program has not ended yet.
    pub fn is_running(&mut self) -> bool {
        self.status().is_none()
    }

    /// Sends a signal, unless the program has ended.
    pub fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            kill_process(Pid::from_child(&self.child), signal).expect("a child takes signals");
        }
    }

    /// Closes the standard input, and waits for the end.
    #[track_caller]
    pub fn wait(&mut self) -> Output {
        self.child.stdin = None;
        let code = wait_for("the end of a program", || self.status()).code();
        let text = self.log();
        Output { code, text }
    }

    fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the status of a child")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.wait();
        let log = self.log();
        if std::thread::panicking() {
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(15)..].join("\n");
            eprintln!("--- last output of process {} ---\n{tail}", self.pid());
        } else {
            assert!(!log.contains("panicked"), "a program panicked:\n{log}");
        }
    }
}
