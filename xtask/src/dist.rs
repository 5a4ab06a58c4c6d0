//! `cargo xtask dist`: builds the packages that users install.
//!
//! `packaging/pack.sh` packs the programs. Decision: docs/decisions/012-packages.md.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};

use crate::tools::{self, cargo};
use crate::{pgo, workspace};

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

/// Build a tarball, a .deb, an .rpm and a container image, with checksums and a list of their components.
#[derive(clap::Args, Default)]
pub(crate) struct Dist {
    /// Pack the programs in this directory instead of building them. They may need a newer glibc.
    #[arg(long)]
    programs: Option<PathBuf>,
}

impl Dist {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let programs = self.programs.map_or_else(build, Ok)?;
        let dir = directory();
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        tools::run(&mut packer(&programs, VERSION, &dir)?)?;
        list_components(&dir)?;
        println!("{}:", dir.display());
        let mut sums = Command::new("sh");
        sums.args(["-c", "sha256sum * > SHA256SUMS && ls -sh"]);
        tools::run(sums.current_dir(dir))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// The directory that gets the packages.
pub(crate) fn directory() -> PathBuf {
    workspace::target().join("packages")
}

/// The command that packs the programs in a directory. `dir` gets the packages.
pub(crate) fn packer(programs: &Path, version: &str, dir: &Path) -> Result<Command> {
    tools::ensure_debian("rpmbuild", "rpm")?;
    tools::ensure_debian("mmdebstrap", "mmdebstrap")?;
    tools::ensure_debian("podman", "podman")?;
    tools::ensure_debian("jq", "jq")?;
    let mut pack = Command::new(workspace::root().join("packaging/pack.sh"));
    pack.arg(programs).arg(version).arg(dir);
    Ok(pack)
}

/// Builds the programs with zig's linker, which can link with an old glibc. Returns their directory.
fn build() -> Result<PathBuf> {
    let server = build_server()?;
    let [_server, clients @ ..] = PROGRAMS.map(|(package, _)| format!("--package={package}"));
    tools::run(zigbuild()?.args(clients))?;
    Ok(server.with_file_name(""))
}

/// Builds the server as it is packaged, and returns its path. This takes half an hour on 2 cores.
pub(crate) fn build_server() -> Result<PathBuf> {
    let server = workspace::target()
        .join(tools::host()?)
        .join("dist/quorate");
    pgo::build(zigbuild()?.arg("--package=quorate"), &server)?;
    Ok(server)
}

fn zigbuild() -> Result<Command> {
    let python = tools::venv_of("packaging", &workspace::root().join("packaging"))?;
    let mut build = cargo(&["zigbuild", "--profile", "dist", "--target"]);
    build.arg(format!("{}.{GLIBC}", tools::host()?));
    let mut commit = Command::new("git");
    commit.args(["rev-parse", "--short", "HEAD"]);
    let commit = tools::output(commit.current_dir(workspace::root()))?;
    build.env("QUORATE_GIT_SHA", commit.trim());
    tools::with_path(
        &mut build,
        python.parent().context("Python has a directory")?,
    )?;
    Ok(build)
}

/// Writes the crates in each program, with versions and licences, in CycloneDX's format.
fn list_components(dir: &Path) -> Result<()> {
    let bin = tools::ensure_crate("cargo-cyclonedx", "0.5.10")?;
    // It writes into the source directories.
    let copy = workspace::empty_dir("components")?;
    let mut copied = Command::new("cp");
    copied.args(["-r", "Cargo.toml", "Cargo.lock", "crates"]);
    tools::run(copied.arg(&copy).current_dir(workspace::root()))?;
    let mut list = cargo(&[
        "cyclonedx",
        "--quiet",
        "--format=json",
        "--spec-version=1.6",
    ]);
    list.arg("--no-build-deps").current_dir(&copy);
    tools::run(tools::with_path(&mut list, &bin)?)?;
    for (package, source) in PROGRAMS {
        let file = format!("{package}.cdx.json");
        fs::copy(copy.join(source).join(&file), dir.join(&file))?;
    }
    Ok(fs::remove_dir_all(copy)?)
}
