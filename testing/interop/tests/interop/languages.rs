//! Builds the programs in `examples`, each with the tools of its language, and without edits.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail};
use quorate_programs::needs::{ETCD_CLIENT, GO, NODE, needs};
use quorate_programs::workspace::{files, root};
use quorate_programs::{cargo, output};

/// Returns the words of the command that runs a file below `examples`. `python` is the directory of
/// a virtual environment's programs, and `dir` is for temporary files.
pub(crate) fn prepare(file: &str, python: &Path, dir: &Path) -> Result<Vec<OsString>> {
    let source = root().join("examples").join(file);
    Ok(match source.extension().and_then(|ending| ending.to_str()) {
        // Print each line at once, also to a file.
        Some("py") => vec![python.join("python").into(), "-uB".into(), source.into()],
        Some("sh") => vec![source.into()],
        Some("mjs") => {
            // Node.js looks for packages beside the program.
            let [node_modules] = needs([NODE]);
            symlink(node_modules, dir.join("node_modules"))?;
            fs::copy(source, dir.join("main.mjs"))?;
            vec!["node".into(), dir.join("main.mjs").into()]
        }
        Some("go") => vec![build_go(&source, dir)?.into()],
        Some("rs") => vec![build_rust(&source)?.into()],
        _ => bail!("{file} is in an unknown language"),
    })
}

/// Turns the result of [`prepare`] into a command.
pub(crate) fn command(words: &[OsString]) -> Command {
    // A shell starts its background jobs with SIGINT ignored, and the program would inherit that.
    let mut command = Command::new("env");
    command.arg("--default-signal=INT").args(words);
    // The Python package requests prefers these variables to the CA that a program names.
    command.env_remove("REQUESTS_CA_BUNDLE").env_remove("CURL_CA_BUNDLE");
    command
}

/// Builds a Go program with Debian's compiler and packages.
fn build_go(source: &Path, dir: &Path) -> Result<PathBuf> {
    // The builds share a directory and a cache, so only the first compiles the packages.
    static BUILD: Mutex<()> = Mutex::new(());
    let _guard = BUILD.lock().unwrap_or_else(PoisonError::into_inner);
    let [installed] = needs([GO]);
    let (packages, renamed) = (installed.join("usr/share/gocode"), installed.join("renamed"));
    // Debian has etcd 3.4, whose client had another import path.
    for package in ["", "concurrency"] {
        let copy = renamed.join("src/go.etcd.io/etcd/client/v3").join(package);
        fs::create_dir_all(&copy)?;
        for file in files(&packages.join("src/go.etcd.io/etcd/clientv3").join(package), "go")? {
            let text = fs::read_to_string(&file)?.replace("etcd/clientv3\"", "etcd/client/v3\"");
            fs::write(copy.join(file.file_name().context("a file name")?), text)?;
        }
    }
    let (go_root, program) = (installed.join("usr/lib/go-1.19"), dir.join("main"));
    let mut build = Command::new(go_root.join("bin/go"));
    build.args(["build", "-o"]).arg(&program).arg(source);
    build.env("GO111MODULE", "off").env("GOROOT", go_root);
    build.env("GOCACHE", installed.join("cache"));
    output(build.env("GOPATH", std::env::join_paths([renamed, packages])?))?;
    Ok(program)
}

/// Builds a program that uses the crate etcd-client, in the package that has the crate's tests.
fn build_rust(source: &Path) -> Result<PathBuf> {
    let [package] = needs([ETCD_CLIENT]);
    let name = source.file_stem().context("a file name")?;
    fs::create_dir_all(package.join("examples"))?;
    fs::copy(source, package.join("examples").join(name).with_extension("rs"))?;
    let mut build = cargo(&["build", "--locked", "--target-dir=target", "--example"]);
    output(build.arg(name).current_dir(&package))?;
    Ok(package.join("target/debug/examples").join(name))
}
