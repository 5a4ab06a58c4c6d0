//! Measures the simulator's coverage of the crates that it tests.

use std::process::Command;

use anyhow::Result;

use quorate_programs::needs::LLVM_TOOLS;
use quorate_programs::workspace;

const CRATES: [&str; 3] = ["log", "member", "store"];
/// More seeds increase the coverage only slightly.
const SEEDS: &str = "0..400";

/// Prints the coverage of each file, and writes the source with the counts of its lines as HTML.
pub(super) fn run(mut build: Command) -> Result<()> {
    let tools = LLVM_TOOLS.install()?;
    let cov = tools.join("llvm-cov");
    let dir = workspace::target().join("coverage");
    build.arg("--target-dir").arg(&dir);
    build.env("RUSTFLAGS", "-C instrument-coverage");
    // Build scripts would write their profiles next to the sources.
    quorate_programs::run(build.env("LLVM_PROFILE_FILE", dir.join("of-the-build")))?;
    let (sim, raw, merged) = (dir.join("release/sim"), dir.join("raw"), dir.join("merged"));
    let mut simulate = Command::new(&sim);
    simulate.args(["--seeds", SEEDS]);
    quorate_programs::run(simulate.env("LLVM_PROFILE_FILE", &raw))?;
    let mut merge = Command::new(tools.join("llvm-profdata"));
    quorate_programs::run(merge.args(["merge", "-sparse", "-o"]).args([&merged, &raw]))?;
    let sources = CRATES.map(|name| workspace::root().join("core").join(name).join("src"));
    for source in &sources {
        let mut report = Command::new(&cov);
        report.args(["report", "--instr-profile"]);
        quorate_programs::run(report.args([&merged, &sim, source]))?;
    }
    let pages = dir.join("html");
    let mut show = Command::new(cov);
    show.args(["show", "--format=html", "--output-dir"]);
    show.arg(&pages).arg("--instr-profile").args([&merged, &sim]);
    quorate_programs::run(show.args(sources))?;
    println!("the lines: {}", pages.join("index.html").display());
    Ok(())
}
