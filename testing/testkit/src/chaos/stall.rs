//! Simulates a disk that hangs, with an unmodified server: a preloaded library blocks its syncs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::Member;

const LIBRARY: &str = "stall.so";

pub(super) fn build_library(dir: &Path) -> Result<()> {
    std::fs::write(dir.join("stall.c"), include_str!("stall.c"))?;
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-o", LIBRARY, "stall.c"]);
    quorate_tools::run(cc.current_dir(dir))
}

/// Makes a member load the library in `dir` at each start.
pub(super) fn preload(dir: &Path, member: &mut Member) {
    let paths = [
        ("LD_PRELOAD", dir.join(LIBRARY)),
        ("STALL_FILE", file(member)),
    ];
    member
        .variables
        .extend(paths.map(|(name, path)| (name, path.display().to_string())));
}

/// While this file exists, the syncs of a member do not complete.
pub(super) fn file(member: &Member) -> PathBuf {
    member.path("stall")
}
