//! Builds the server with profile-guided optimisation: first with counters, then with the counts of
//! a training run.
//!
//! Decision: docs/decisions/012-packages.md.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use quorate_tools::needs::LLVM_PROFDATA;
use quorate_tools::{self as tools, cargo, workspace};

/// Runs `build` twice, which writes `server`. The counts apply only to the same command: cargo
/// derives the names of symbols from it.
pub(crate) fn build(build: &mut Command, server: &Path) -> Result<()> {
    let profdata = profdata()?;
    let mut run =
        |flags: &[&str]| tools::run(build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f")));
    println!("building the server with counters");
    // zig cannot link the library that writes the counters.
    run(&["-Cprofile-generate", "-Clinker=cc"])?;
    let counts = workspace::empty_dir("pgo")?;
    let mut train = bench()?;
    train.args(["--train", "--server"]).arg(server);
    tools::run(train.env("LLVM_PROFILE_FILE", counts.join("%m.profraw")))?;
    let profile = counts.join("server.profdata");
    let mut merge = Command::new(profdata);
    merge.arg("merge").arg("-o").arg(&profile);
    tools::run(merge.args(workspace::files(&counts, "profraw")?))?;
    println!("building the server with their counts");
    run(&[&format!("-Cprofile-use={}", profile.display())])
}

/// Builds the benchmark, and returns its command. Unoptimised, its load would use too much CPU
/// time.
pub(crate) fn bench() -> Result<Command> {
    // Unlike `--package`, this reuses the dependencies of the README's build.
    tools::run(&mut cargo(&[
        "build",
        "--release",
        "--workspace",
        "--bin=quorate-bench",
    ]))?;
    Ok(Command::new(
        workspace::target().join("release/quorate-bench"),
    ))
}

/// Finds or installs the `llvm-profdata` of the compiler's version of LLVM.
fn profdata() -> Result<PathBuf> {
    let libraries = tools::output(Command::new("rustc").arg("--print=target-libdir"))?;
    let component = Path::new(libraries.trim()).with_file_name("bin/llvm-profdata");
    if component.exists() {
        return Ok(component);
    }
    let bin = LLVM_PROFDATA.install();
    let bin = bin.context("llvm-profdata is needed: run `rustup component add llvm-tools`")?;
    Ok(bin.join("llvm-profdata"))
}
