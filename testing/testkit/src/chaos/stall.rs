//! Simulates a disk that hangs, with an unmodified server: a preloaded library blocks its syncs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::Member;

const LIBRARY: &str = "stall.so";

pub(super) fn build_library(dir: &Path) -> Result<()> {
    std::fs::write(dir.join("stall.c"), include_str!("stall.c"))?;
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-o", LIBRARY, "stall.c"]);
    quorate_programs::run(cc.current_dir(dir))
}

/// Makes a member load the library in `dir` at each start.
pub(super) fn preload(dir: &Path, member: &mut Member) {
    let paths = [("LD_PRELOAD", dir.join(LIBRARY)), ("STALL_FILE", file(member))];
    member.variables.extend(paths.map(|(name, path)| (name, path.display().to_string())));
}

/// Makes each sync of a member take `delay` longer, from its next start on. `dir` must outlive it.
///
/// # Errors
/// If the library cannot be compiled.
pub fn delay_syncs(dir: &Path, member: &mut Member, delay: Duration) -> Result<()> {
    if !dir.join(LIBRARY).exists() {
        build_library(dir)?;
    }
    preload(dir, member);
    member.variables.insert("STALL_US", delay.as_micros().to_string());
    Ok(())
}

/// While this file exists, the syncs of a member do not complete.
pub(super) fn file(member: &Member) -> PathBuf {
    member.path("stall")
}
