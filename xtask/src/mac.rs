//! What Linux can check of the build for a Mac: that it links, and that its code works.

use std::fs;

use anyhow::Result;
use quorate_programs::needs::{RUST_MAC, ZIG};
use quorate_programs::{cargo, run, search_path, workspace};

use crate::tiers;

const TARGET: &str = "aarch64-apple-darwin";
/// It needs a server that can measure its own memory.
const LINUX_ONLY_TEST: &str = "a_search_that_does_not_fit_the_memory";

/// Links the executable for Apple silicon, and the tests that the release workflow runs on a Mac.
///
/// zig knows the symbols of macOS's C library. `packaging/mac` lists those of two frameworks.
pub(crate) fn link() -> Result<()> {
    RUST_MAC.install()?;
    let mut build = cargo(&["zigbuild", "--target", TARGET, "--target-dir"]);
    build.arg(workspace::target().join("cross")).env("PATH", search_path(&[&ZIG.install()?]));
    let stubs = workspace::root().join("packaging/mac");
    build.env("CARGO_ENCODED_RUSTFLAGS", format!("-Lframework={}", stubs.display()));
    run(build.args(["--bin=quorate", "--test=quick"]))
}

/// Runs the quick end-to-end tests with a server that uses no system call that only Linux has.
pub(crate) fn test_portable() -> Result<()> {
    run(&mut cargo(&["build", "--bin=quorate", "--features=quorate-os/portable"]))?;
    // The next build replaces the executable.
    let programs = workspace::empty_dir("portable")?;
    fs::copy(workspace::target().join("debug/quorate"), programs.join("quorate"))?;
    std::os::unix::fs::symlink("quorate", programs.join("quoratectl"))?;
    run(tiers::command("quick", &programs).args(["--skip", LINUX_ONLY_TEST]))
}
