//! Finds, installs and runs the programs that suites use.
//!
//! Suites install their dependencies: Debian packages if this is root on a machine with apt, Python packages in
//! `target/venv`, and programs from crates.io in `target/tools`. If a dependency is not available, the suite is skipped.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, unshare};

use crate::workspace;

/// The error of a suite that cannot run here, with the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Skipped(pub(crate) String);

/// Finds a program in `PATH`, or checks that an absolute path exists.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(program))
        .find(|file| file.is_file())
}

/// The cargo that runs this, in the repository's root.
pub(crate) fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command
        .args(args)
        .current_dir(workspace::root())
        .env("CARGO_TERM_COLOR", "never");
    command
}

/// Runs a command to its end, with inherited output.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command
        .stdin(Stdio::null())
        .status()
        .with_context(|| format!("cannot start {}", name(command)))?;
    if !status.success() {
        bail!("{} ended with {status}", name(command));
    }
    Ok(())
}

/// The program and its first arguments, for messages.
fn name(command: &Command) -> String {
    let program = Path::new(command.get_program())
        .file_name()
        .unwrap_or_default();
    let words = std::iter::once(program).chain(command.get_args().take(3));
    words
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Runs a command to its end, and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {}", name(command)))?;
    if !output.status.success() {
        bail!("{} ended with {}", name(command), output.status);
    }
    String::from_utf8(output.stdout).with_context(|| format!("{} printed no UTF-8", name(command)))
}

/// Finds `program`, and installs the Debian `package` if it is missing.
///
/// # Errors
/// [`Skipped`] if it cannot be installed.
pub(crate) fn ensure_debian(program: &str, package: &str) -> Result<PathBuf> {
    if let Some(path) = find(program) {
        return Ok(path);
    }
    let missing =
        |why: String| Skipped(format!("{program} of Debian's {package} is missing: {why}"));
    let apt_get = |args: &[&str]| {
        // Otherwise apt would start etcd-server, which takes port 2379.
        let mut command = Command::new("apt-get");
        let quiet = [("DEBIAN_FRONTEND", "noninteractive"), ("RUNLEVEL", "1")];
        run(command.args(args).envs(quiet)).map_err(|error| missing(format!("{error:#}")))
    };
    apt_get(&["update", "-q"])?;
    apt_get(&["install", "-q", "-y", "--no-install-recommends", package])?;
    Ok(find(program).ok_or_else(|| missing("the package does not have it".to_owned()))?)
}

/// Unpacks Debian packages into a directory, without their dependencies, unless this has been done.
///
/// # Errors
/// [`Skipped`] if they cannot be downloaded.
pub(crate) fn unpack_debian(packages: &[&str], dir: &Path) -> Result<()> {
    // Created last: all are unpacked.
    let done = dir.join("done");
    if done.is_file() {
        return Ok(());
    }
    std::fs::create_dir_all(dir)?;
    let download = || {
        let mut command = Command::new("apt-get");
        run(command
            .args(["download", "-q"])
            .args(packages)
            .current_dir(dir))
    };
    let updated = || run(Command::new("apt-get").args(["update", "-q"])).and_then(|()| download());
    let downloaded = download().or_else(|_| updated());
    downloaded.map_err(|error| Skipped(format!("no packages of Debian: {error:#}")))?;
    for package in workspace::files(dir, "deb")? {
        run(Command::new("dpkg-deb")
            .arg("--extract")
            .arg(&package)
            .arg(dir))?;
        std::fs::remove_file(package)?;
    }
    std::fs::write(done, "")?;
    Ok(())
}

/// Ensures that `etcdctl` is Debian's etcdctl 3.4.23, which other programs are compared with.
pub(crate) fn ensure_etcdctl() -> Result<()> {
    let program = ensure_debian("etcdctl", "etcd-client")?;
    let version = output(Command::new(program).arg("version").env("ETCDCTL_API", "3"))?;
    let is_right = version.contains("etcdctl version: 3.4.23");
    ensure!(
        is_right,
        Skipped(format!("needs etcdctl 3.4.23, found {version:?}"))
    );
    Ok(())
}

/// Installs a version of a program from crates.io, and returns the directory of such programs.
pub(crate) fn ensure_crate(name: &str, version: &str) -> Result<PathBuf> {
    let root = workspace::target().join("tools");
    let mut install = cargo(&["install", "--quiet", "--locked", "--root"]);
    install.arg(&root).args(["--version", version, name]);
    run(&mut install)?;
    Ok(root.join("bin"))
}

/// Installs programs from conda-forge, such as `mdbook=0.5.2`, in a directory with this name, and returns their path.
pub(crate) fn ensure_conda(name: &str, programs: &[&str]) -> Result<PathBuf> {
    let root = workspace::target().join("tools").join(name);
    let installed = root.join("installed.txt");
    let wanted = programs.join("\n");
    if std::fs::read_to_string(&installed).is_ok_and(|found| found == wanted) {
        return Ok(root.join("bin"));
    }
    let micromamba = find("micromamba");
    let micromamba = micromamba.ok_or_else(|| Skipped("micromamba is missing".to_owned()))?;
    let mut install = Command::new(micromamba);
    install.args(["create", "--yes", "--quiet", "--channel=conda-forge"]);
    run(install.arg("--prefix").arg(&root).args(programs))?;
    std::fs::write(installed, wanted)?;
    Ok(root.join("bin"))
}

/// Makes the cargo commands in `dir` available.
pub(crate) fn with_path<'a>(command: &'a mut Command, dir: &Path) -> Result<&'a mut Command> {
    let path = format!("{}:{}", dir.display(), std::env::var("PATH")?);
    Ok(command.env("PATH", path))
}

/// The compiler's host triple.
pub(crate) fn host() -> Result<String> {
    let text = output(Command::new("rustc").arg("-vV"))?;
    let host = text.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc names no host")?.to_owned())
}

/// The Python of a suite's virtual environment, with exactly the packages of its `requirements.txt`.
pub(crate) fn venv(suite: &str) -> Result<PathBuf> {
    venv_of(
        suite,
        &workspace::root().join("testdata/clients").join(suite),
    )
}

/// The Python of a virtual environment with exactly the packages of the `requirements.txt` in `dir`.
pub(crate) fn venv_of(name: &str, dir: &Path) -> Result<PathBuf> {
    ensure!(
        find("python3").is_some(),
        Skipped("python3 is missing".into())
    );
    let requirements = dir.join("requirements.txt");
    let dir = workspace::target().join("venv").join(name);
    let (python, installed) = (dir.join("bin/python"), dir.join("installed.txt"));
    let wanted = std::fs::read_to_string(&requirements)?;
    if python.is_file() && std::fs::read_to_string(&installed).is_ok_and(|found| found == wanted) {
        return Ok(python);
    }
    let mut make = Command::new("python3");
    run(make.args(["-m", "venv", "--clear"]).arg(&dir))?;
    let mut install = Command::new(&python);
    install.args(["-m", "pip", "install", "-q", "--disable-pip-version-check"]);
    run(install.args(["--no-deps", "-r"]).arg(requirements))?;
    std::fs::write(&installed, wanted)?;
    Ok(python)
}

/// The unpacked source package of a Python client, downloaded on first use. `python` must have its build dependencies.
pub(crate) fn source_package(python: &Path, name: &str, version: &str) -> Result<PathBuf> {
    let dir = workspace::target().join(name);
    let unpacked = dir.join(format!("{name}-{version}"));
    // Created last: the unpacking is complete.
    let done = dir.join(format!("{name}-{version}.done"));
    if done.is_file() {
        return Ok(unpacked);
    }
    std::fs::create_dir_all(&dir)?;
    let mut download = Command::new(python);
    download.args(["-m", "pip", "download", "-q", "--disable-pip-version-check"]);
    download.args(["--no-deps", "--no-build-isolation", "--no-binary=:all:"]);
    run(download
        .arg(format!("{name}=={version}"))
        .arg("--dest")
        .arg(&dir))?;
    let archive = format!("{name}-{version}.tar.gz");
    run(Command::new("tar")
        .arg("-xzf")
        .arg(archive)
        .current_dir(&dir))?;
    std::fs::write(done, "")?;
    Ok(unpacked)
}

/// Moves this thread, and all that it starts, to a network in which every port is free. Without root, it stays in the
/// system's network, and a suite with fixed ports fails if one is taken.
pub(crate) fn use_own_network() -> Result<()> {
    if unshare(CloneFlags::CLONE_NEWNET).is_err() {
        return Ok(());
    }
    run(Command::new("ip").args(["link", "set", "lo", "up"]))
}

/// Lets this thread, and all that it starts, mount file systems that nobody else sees.
///
/// # Errors
/// [`Skipped`] unless this is root.
pub(crate) fn use_own_mounts() -> Result<()> {
    let is_root = unshare(CloneFlags::CLONE_NEWNS).is_ok();
    ensure!(is_root, Skipped("only root may mount".to_owned()));
    run(Command::new("mount").args(["--make-rprivate", "/"]))
}

/// Calls `look` until it returns a value.
///
/// # Errors
/// If it fails, or finds nothing within `limit`.
pub(crate) fn wait_for<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(found) = look()? {
            return Ok(found);
        }
        ensure!(started.elapsed() < limit, "no {what} within {limit:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Killed when dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Fails if it has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
