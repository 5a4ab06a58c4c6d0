//! `cargo xtask dist`: builds the packages that users install.
//!
//! `packaging/pack.sh` packs the programs. Decision: docs/decisions/012-packages.md.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use quorate_programs::needs::{CARGO_CYCLONEDX, PACKERS, ZIG};
use quorate_programs::{cargo, git, search_path, workspace};

/// The version of the workspace.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest glibc with which the programs run.
const GLIBC: &str = "2.28";

#[derive(clap::Args, Default)]
pub(crate) struct Dist {
    /// Pack the programs in this directory instead of building them. They may need a newer glibc.
    #[arg(long)]
    programs: Option<PathBuf>,
    /// Only build the programs. This does not need root.
    #[arg(long, conflicts_with = "programs")]
    no_pack: bool,
}

impl Dist {
    pub(crate) fn run(self) -> Result<()> {
        // Old packages must not be tested together with new programs.
        let dir = directory();
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        if self.no_pack {
            return build(&commit()?).map(drop);
        }
        PACKERS.install()?;
        let programs = match self.programs {
            Some(programs) => programs,
            None => build(&commit()?)?,
        };
        fs::create_dir_all(&dir)?;
        let mut pack = Command::new(workspace::root().join("packaging/pack.sh"));
        quorate_programs::run(pack.arg(programs).arg(VERSION).arg(&dir))?;
        list_components(&dir)?;
        println!("{}:", dir.display());
        let mut sums = Command::new("sh");
        sums.args(["-c", "sha256sum * > SHA256SUMS && ls -sh"]);
        quorate_programs::run(sums.current_dir(dir))
    }
}

/// The directory that gets the packages.
pub(crate) fn directory() -> PathBuf {
    workspace::target().join("packages")
}

/// Returns the directory that gets the programs of the packages.
pub(crate) fn programs() -> Result<PathBuf> {
    Ok(workspace::target().join(quorate_programs::host()?).join("dist"))
}

/// Fails unless the programs in a directory were built from `commit`.
pub(crate) fn check_commit(programs: &Path, commit: &str) -> Result<()> {
    let server = programs.join("quorate");
    let version = quorate_programs::output(Command::new(&server).arg("--version"));
    ensure!(
        version.is_ok_and(|text| text.contains(commit)),
        "{} was not built from commit {commit}",
        server.display()
    );
    Ok(())
}

/// Returns the current commit as `quorate --version` prints it.
pub(crate) fn commit() -> Result<String> {
    Ok(quorate_programs::output(&mut git(&["rev-parse", "HEAD"]))?[..8].to_owned())
}

/// Builds the programs with zig's linker, which can link with an old glibc. Returns their
/// directory. `commit` is what `--version` prints, and must have the same code as the working tree.
pub(crate) fn build(commit: &str) -> Result<PathBuf> {
    let remap = |mapping| format!("--remap-path-prefix={mapping}");
    let flags = path_mappings()?.into_iter().map(remap).chain(profile_flag()?);
    quorate_programs::run(&mut zigbuild(&flags.collect::<Vec<_>>(), commit)?)?;
    // As in the packages, so that tests of this directory run what users run.
    let dir = programs()?;
    let link = dir.join("quoratectl");
    // It may not exist yet. Any other error recurs in the next call.
    let _ = fs::remove_file(&link);
    std::os::unix::fs::symlink("quorate", link)?;
    Ok(dir)
}

/// The profile of `cargo xtask pgo`. It applies to one version, compiler and target, because the
/// names of symbols depend on all three.
pub(crate) fn profile_archive(target: &str) -> Result<PathBuf> {
    let compiler = quorate_programs::output(Command::new("rustc").arg("--version"))?;
    let compiler = compiler.split(' ').nth(1).context("rustc prints no version")?;
    let name = format!("packaging/pgo/{VERSION}-rust-{compiler}-{target}.profdata.xz");
    Ok(workspace::root().join(name))
}

/// Unpacks the profile, and returns the compiler flag that uses it; `None` if there is no profile.
fn profile_flag() -> Result<Option<String>> {
    let archive = profile_archive(&quorate_programs::host()?)?;
    if !archive.exists() {
        println!("building without a profile; `cargo xtask pgo` records one");
        return Ok(None);
    }
    let unpacked =
        Command::new("xz").arg("-dc").arg(&archive).output().context("cannot start xz")?;
    ensure!(unpacked.status.success(), "cannot unpack {}", archive.display());
    let profile = workspace::target().join("server.profdata");
    // A newer file would rebuild every crate.
    if !fs::read(&profile).is_ok_and(|bytes| bytes == unpacked.stdout) {
        fs::write(&profile, unpacked.stdout)?;
    }
    Ok(Some(format!("-Cprofile-use={}", profile.display())))
}

/// `FROM=TO` for each directory whose path would otherwise end up in panic messages.
fn path_mappings() -> Result<[String; 3]> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    Ok([
        format!("{}=/quorate", workspace::root().display()),
        format!("{}=/target", workspace::target().display()),
        format!("{}=/cargo", home.context("set CARGO_HOME")?.display()),
    ])
}

/// Builds a clone of this commit in another directory, and compares its programs with [`programs`].
pub(crate) fn reproduce() -> Result<()> {
    let clone = workspace::empty_dir("reproduce")?;
    quorate_programs::run(git(&["clone", "--quiet", "."]).arg(&clone))?;
    let mut build = cargo(&["xtask", "dist", "--no-pack"]);
    quorate_programs::run(build.current_dir(&clone).env_remove("CARGO_TARGET_DIR"))?;
    let rebuilt = clone.join("target").join(quorate_programs::host()?).join("dist");
    let (first, second) = (programs()?.join("quorate"), rebuilt.join("quorate"));
    ensure!(
        fs::read(&first)? == fs::read(&second)?,
        "{} differs from {}",
        first.display(),
        second.display()
    );
    println!("quorate is identical in both builds");
    Ok(fs::remove_dir_all(clone)?)
}

/// The command that builds the executable with these compiler flags.
pub(crate) fn zigbuild(flags: &[String], commit: &str) -> Result<Command> {
    let mut build = cargo(&["zigbuild", "--profile", "dist", "--target"]);
    build.arg(format!("{}.{GLIBC}", quorate_programs::host()?));
    build.args(["--package=quorate", "--bin=quorate"]);
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    let c_flags = path_mappings()?.map(|mapping| format!("-ffile-prefix-map={mapping}"));
    build.env("CFLAGS", c_flags.join(" "));
    // The packages are stripped anyway. C code could embed the date of the build.
    build.envs([
        ("CARGO_PROFILE_DIST_DEBUG", "false"),
        ("CARGO_INCREMENTAL", "0"),
        ("SOURCE_DATE_EPOCH", "0"),
    ]);
    build.env("QUORATE_GIT_SHA", commit);
    build.env("PATH", search_path(&[&ZIG.install()?]));
    Ok(build)
}

/// Writes the crates in the executable, with versions and licences, in CycloneDX's format.
fn list_components(dir: &Path) -> Result<()> {
    let bin = CARGO_CYCLONEDX.install()?;
    // It writes into the source directories.
    let copy = workspace::empty_dir("components")?;
    let mut copied = Command::new("cp");
    copied.args(["-r", "Cargo.toml", "Cargo.lock", "xtask"]).args(workspace::CRATE_FOLDERS);
    quorate_programs::run(copied.arg(&copy).current_dir(workspace::root()))?;
    let mut list = cargo(&["cyclonedx", "--quiet", "--format=json", "--spec-version=1.6"]);
    list.arg("--no-build-deps").current_dir(&copy);
    quorate_programs::run(list.env("PATH", search_path(&[&bin])))?;
    fs::copy(copy.join("tools/quorate/quorate.cdx.json"), dir.join("quorate.cdx.json"))?;
    Ok(fs::remove_dir_all(copy)?)
}
