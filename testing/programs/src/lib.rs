//! Runs programs, and finds and installs the software that tests, benchmarks and `xtask` need.
//!
//! It has almost no dependencies, so that `cargo xtask` starts quickly.

pub mod needs;
pub mod released;
pub mod workspace;

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The variable that names the file of [`record_figure`].
pub const FIGURES_VARIABLE: &str = "QUORATE_FIGURES";

/// If this variable is set, tests run their servers under the system call filter of the units.
pub const SANDBOX_VARIABLE: &str = "QUORATE_SANDBOX";

/// Appends the line `NAME VALUE` to the file that `cargo xtask evidence` reads. Does nothing if
/// that task has not started this program.
///
/// # Errors
/// If the file cannot be written.
pub fn record_figure(name: &str, value: f64) -> Result<()> {
    let Some(path) = std::env::var_os(FIGURES_VARIABLE) else {
        return Ok(());
    };
    let mut file = File::options().create(true).append(true).open(path)?;
    Ok(writeln!(file, "{name} {value}")?)
}

/// Finds a program in `PATH`, or checks that an absolute path exists.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut files = std::env::split_paths(&path).map(|dir| dir.join(program));
    files.find(|file| file.is_file())
}

/// Returns a cargo command that runs in the repository's root.
pub fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.args(args).current_dir(workspace::root());
    // Cargo has set these for this program. Build scripts would see them as changed, and run again.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.contains("_MANIFEST_");
    for (name, _) in std::env::vars().filter(|(name, _)| is_of_package(name)) {
        command.env_remove(name);
    }
    command
}

/// Returns a git command that runs in the repository's root.
pub fn git(args: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.args(args).current_dir(workspace::root());
    command
}

/// Runs a command to its end, with inherited output.
///
/// # Errors
/// If it cannot be started, or its exit code is not 0.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot start {}", name(command)))?;
    ensure!(status.success(), "{} ended with {status}", name(command));
    Ok(())
}

/// Runs a command to its end, and returns its standard output.
///
/// # Errors
/// As [`run`], with all that it has printed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output();
    let output = output.with_context(|| format!("cannot start {}", name(command)))?;
    let [text, errors] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    let (name, status) = (name(command), output.status);
    ensure!(status.success(), "{name} ended with {status}:\n{text}{errors}");
    Ok(text.into_owned())
}

/// Returns the program and its first arguments, for messages.
fn name(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name();
    let words = program.into_iter().chain(command.get_args().take(3));
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Returns the value of `PATH` with these directories in front.
pub fn search_path(dirs: &[&Path]) -> String {
    let dirs = dirs.iter().map(|dir| dir.display().to_string());
    dirs.chain(std::env::var("PATH")).collect::<Vec<_>>().join(":")
}

/// A program or a test that cargo has built.
pub struct Executable {
    /// The absolute path of the file.
    pub path: PathBuf,
    /// The absolute path of its package's `Cargo.toml`.
    pub manifest: PathBuf,
    /// Whether it runs tests.
    pub is_test: bool,
}

/// Runs a cargo command that builds something, and returns the executables that it reports. The
/// layout of the build directory is not a stable interface of cargo.
///
/// # Errors
/// If the build fails.
pub fn build_executables(mut build: Command) -> Result<Vec<Executable>> {
    let mut executables = Vec::new();
    for line in output(build.arg("--message-format=json-render-diagnostics"))?.lines() {
        let message: serde_json::Value = serde_json::from_str(line)?;
        if let Some(path) = message["executable"].as_str() {
            let manifest = message["manifest_path"].as_str().context("cargo names no manifest")?;
            let is_test = message["profile"]["test"] == true;
            executables.push(Executable { path: path.into(), manifest: manifest.into(), is_test });
        }
    }
    Ok(executables)
}

/// Returns the compiler's host triple.
pub fn host() -> Result<String> {
    let text = output(Command::new("rustc").arg("-vV"))?;
    let host = text.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc names no host")?.to_owned())
}

/// Builds the optimised server and clients, and returns their directory. Builds nothing if
/// `QUORATE_PROGRAMS` names a directory, such as that of the packaged programs.
pub fn build_release() -> Result<PathBuf> {
    if let Some(directory) = std::env::var_os("QUORATE_PROGRAMS") {
        return Ok(workspace::root().join(directory));
    }
    run(&mut cargo(&["build", "--release", "--package=quorate"]))?;
    Ok(workspace::target().join("release"))
}
