//! Builds the programs for arm64, and runs some quick end-to-end tests against them under QEMU.
//!
//! The tests themselves run natively. QEMU reproduces neither the memory ordering nor the kernel of
//! a real board; it only reports another page size.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_programs::needs::{ARM64, RUST_ARM64};
use quorate_programs::{cargo, run, workspace};

use crate::tiers;

const TARGET: &str = "aarch64-unknown-linux-gnu";

/// Tests of both APIs, the log, replication and restores.
///
/// Under QEMU, a put takes 25 ms: all quick tests would take hours, and heavy loads time out.
const TESTS: [&str; 7] = [
    "backup::a_backup_restores_the_state",
    "conformance::",
    "damage::",
    "etcdutl::restores_with_the_arguments_of_kops",
    "faults::three_members",
    "join::a_wiped_server",
    "small_site::",
];

/// Tests that allocate memory, and write and replay the log.
const PAGE_TESTS: [&str; 2] = ["conformance::v3", "damage::a_damaged_last_batch"];

/// Page sizes in bytes, with their tests. A Raspberry Pi 5 has 16 KiB, and some servers 64 KiB.
const RUNS: [(u32, &[&str]); 3] =
    [(64 << 10, &PAGE_TESTS), (16 << 10, &PAGE_TESTS), (4 << 10, &TESTS)];

pub(crate) fn test() -> Result<()> {
    let (qemu, server) = (ARM64.install()?, build()?);
    for (page_bytes, tests) in RUNS {
        let programs = write_wrappers(&qemu, &server, page_bytes)?;
        run(tiers::command("quick", &programs).arg("--test-threads=2").args(tests))?;
    }
    Ok(())
}

fn build() -> Result<PathBuf> {
    RUST_ARM64.install()?;
    let mut build = cargo(&["build", "--package=quorate", "--target", TARGET, "--target-dir"]);
    build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
    // In a directory of its own, it does not hold the lock that the other steps need.
    let dir = workspace::target().join("cross");
    run(build.arg(&dir))?;
    Ok(dir.join(TARGET).join("debug/quorate"))
}

/// Returns a directory with a script for each program.
fn write_wrappers(qemu: &Path, server: &Path, page_bytes: u32) -> Result<PathBuf> {
    let (dir, qemu, server) = (workspace::empty_dir("arm64")?, qemu.display(), server.display());
    for name in ["quorate", "quoratectl"] {
        let flags = format!("-L /usr/aarch64-linux-gnu -p {page_bytes} -0 \"$0\"");
        fs::write(dir.join(name), format!("#!/bin/sh\nexec {qemu} {flags} '{server}' \"$@\"\n"))?;
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755))?;
    }
    Ok(dir)
}
