//! `cargo xtask pgo`: records the profile with which the packaged server is optimised.
//!
//! No two training runs count the same. So the profile is committed, and builds are reproducible.
//!
//! Decision: docs/decisions/012-packages.md.

use std::fs;
use std::process::Command;

use anyhow::Result;

use quorate_programs::needs::LLVM_TOOLS;
use quorate_programs::{cargo, workspace};

use crate::dist;

/// Builds an instrumented server, runs the training load, and writes [`dist::profile_archive`].
pub(crate) fn train() -> Result<()> {
    let profdata = LLVM_TOOLS.install()?.join("llvm-profdata");
    // zig cannot link the library that writes the counters.
    let flags = ["-Cprofile-generate", "-Clinker=cc"].map(String::from);
    quorate_programs::run(&mut dist::zigbuild(&flags, &dist::commit()?)?)?;
    let counts = workspace::empty_dir("pgo")?;
    // Later steps of a release must not mistake it for the packaged server.
    let server = counts.join("quorate");
    fs::rename(dist::programs()?.join("quorate"), &server)?;
    let mut train = bench()?;
    train.args(["train", "--server"]).arg(server);
    quorate_programs::run(train.env("LLVM_PROFILE_FILE", counts.join("%m.profraw")))?;
    let profile = dist::profile_archive(&quorate_programs::host()?)?.with_extension("");
    fs::create_dir_all(profile.with_file_name(""))?;
    let mut merge = Command::new(profdata);
    // Functions that never ran are most of the file. Without an entry, they are optimised as usual.
    merge.args(["merge", "--sparse", "-o"]).arg(&profile);
    quorate_programs::run(merge.args(workspace::files(&counts, "profraw")?))?;
    quorate_programs::run(Command::new("xz").args(["-9", "--force"]).arg(profile))
}

/// Builds the benchmark, and returns its command. Unoptimised, its load would use too much CPU
/// time.
pub(crate) fn bench() -> Result<Command> {
    quorate_programs::run(&mut cargo(&["build", "--release", "--package=quorate-bench"]))?;
    Ok(Command::new(workspace::target().join("release/quorate-bench")))
}
