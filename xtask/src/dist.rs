//! `cargo xtask dist`: builds the packages that users install.
//!
//! `packaging/pack.sh` packs the programs. Decision: docs/decisions/012-packages.md.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use quorate_tools::needs::{CARGO_CYCLONEDX, PACKERS, ZIG};
use quorate_tools::{self as tools, cargo, git, search_path, workspace};

use crate::pgo;

/// The version of the workspace.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest glibc with which the programs run.
const GLIBC: &str = "2.28";
/// The packages of the programs, and their sources.
const PROGRAMS: [(&str, &str); 3] = [
    ("quorate", "crates/server"),
    ("quorate-ctl", "crates/ctl"),
    ("quorate-fleet", "apps/fleet"),
];

#[derive(clap::Args, Default)]
pub(crate) struct Dist {
    /// Pack the programs in this directory instead of building them. They may need a newer glibc.
    #[arg(long)]
    programs: Option<PathBuf>,
}

impl Dist {
    pub(crate) fn run(self) -> Result<()> {
        PACKERS.install()?;
        let programs = self.programs.map_or_else(build, Ok)?;
        let dir = directory();
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        let mut pack = Command::new(workspace::root().join("packaging/pack.sh"));
        tools::run(pack.arg(programs).arg(VERSION).arg(&dir))?;
        list_components(&dir)?;
        println!("{}:", dir.display());
        let mut sums = Command::new("sh");
        sums.args(["-c", "sha256sum * > SHA256SUMS && ls -sh"]);
        tools::run(sums.current_dir(dir))
    }
}

/// The directory that gets the packages.
pub(crate) fn directory() -> PathBuf {
    workspace::target().join("packages")
}

/// Returns the directory that gets the programs of the packages.
pub(crate) fn programs() -> Result<PathBuf> {
    Ok(workspace::target().join(tools::host()?).join("dist"))
}

/// Builds the programs with zig's linker, which can link with an old glibc. Returns their
/// directory.
fn build() -> Result<PathBuf> {
    let [server, clients @ ..] = PROGRAMS.map(|(package, _)| format!("--package={package}"));
    pgo::build(zigbuild()?.arg(server), &programs()?.join("quorate"))?;
    tools::run(zigbuild()?.args(clients))?;
    programs()
}

fn zigbuild() -> Result<Command> {
    let mut build = cargo(&["zigbuild", "--profile", "dist", "--target"]);
    build.arg(format!("{}.{GLIBC}", tools::host()?));
    let commit = tools::output(&mut git(&["rev-parse", "--short", "HEAD"]))?;
    build.env("QUORATE_GIT_SHA", commit.trim());
    build.env("PATH", search_path(&[&ZIG.install()?]));
    Ok(build)
}

/// Writes the crates in each program, with versions and licences, in CycloneDX's format.
fn list_components(dir: &Path) -> Result<()> {
    let bin = CARGO_CYCLONEDX.install()?;
    // It writes into the source directories.
    let copy = workspace::empty_dir("components")?;
    let mut copied = Command::new("cp");
    copied.args([
        "-r",
        "Cargo.toml",
        "Cargo.lock",
        "crates",
        "apps",
        "testing",
        "xtask",
    ]);
    tools::run(copied.arg(&copy).current_dir(workspace::root()))?;
    let mut list = cargo(&[
        "cyclonedx",
        "--quiet",
        "--format=json",
        "--spec-version=1.6",
    ]);
    list.arg("--no-build-deps").current_dir(&copy);
    tools::run(list.env("PATH", search_path(&[&bin])))?;
    for (package, source) in PROGRAMS {
        let file = format!("{package}.cdx.json");
        fs::copy(copy.join(source).join(&file), dir.join(&file))?;
    }
    Ok(fs::remove_dir_all(copy)?)
}
