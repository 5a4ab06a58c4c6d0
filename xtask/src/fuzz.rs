//! Fuzzes every decoder of untrusted input with libFuzzer: the targets in `fuzz/`.
//!
//! The pinned compiler builds them with the flags of cargo-fuzz, but without a sanitizer, which it
//! lacks and which safe code hardly needs. `fuzz/corpus` keeps the inputs of earlier runs on this
//! machine, and failing inputs are written to `fuzz/artifacts`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use quorate_programs::{cargo, workspace};

/// Coverage for libFuzzer, overflow checks, and `cfg(fuzzing)`.
const FLAGS: &str = "--cfg fuzzing -Cpasses=sancov-module -Cdebug-assertions -Ccodegen-units=1 \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// A separate workspace.
pub(crate) fn root() -> PathBuf {
    workspace::root().join("fuzz")
}

/// Runs clippy on the targets, which nothing else compiles.
fn clippy() -> Result<()> {
    let check = ["clippy", "--target-dir"];
    quorate_programs::run(
        cargo(&check)
            .arg(workspace::target().join("fuzz"))
            .args(["--", "-D", "warnings"])
            .env("RUSTFLAGS", "--cfg fuzzing")
            .current_dir(root()),
    )
}

/// Runs the targets in turn, for `minutes` together, and stops at the first failure. With 0
/// minutes, it only checks that they compile without warnings.
pub(crate) fn run(minutes: u64) -> Result<()> {
    clippy()?;
    if minutes == 0 {
        return Ok(());
    }
    let root = root();
    let target = workspace::target().join("fuzz");
    // Keeps the flags from build scripts.
    let host = quorate_programs::host()?;
    let build = ["build", "--release", "--target", &host, "--manifest-path"];
    quorate_programs::run(
        cargo(&build)
            .arg(root.join("Cargo.toml"))
            .arg("--target-dir")
            .arg(&target)
            .env("RUSTFLAGS", FLAGS),
    )?;
    let sources = workspace::files(&root.join("fuzz_targets"), "rs")?;
    let seconds = (minutes * 60).div_ceil(sources.len() as u64);
    for source in sources {
        let name = source.file_stem().context("a file has a name")?;
        let program = target.join(&host).join("release").join(name);
        println!("fuzzing {} for {seconds} s", name.display());
        target_run(&program, &root, name.as_ref(), seconds)?;
    }
    Ok(())
}

fn target_run(program: &Path, root: &Path, name: &Path, seconds: u64) -> Result<()> {
    let (corpus, artifacts) = (root.join("corpus").join(name), root.join("artifacts").join(name));
    std::fs::create_dir_all(&corpus)?;
    std::fs::create_dir_all(&artifacts)?;
    quorate_programs::run(
        Command::new(program)
            .arg(format!("-max_total_time={seconds}"))
            .args("-rss_limit_mb=1024 -malloc_limit_mb=512 -timeout=5 -verbosity=0".split(' '))
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .arg(format!("-dict={}", root.join("extremes.dict").display()))
            .arg(&corpus),
    )
}
