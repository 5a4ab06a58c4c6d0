//! Installs the packages in clean Debian systems, and runs the commands of the guide there.
//!
//! The first package that is installed has the released server, which is then upgraded.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use quorate_interop::{Installation, System, cluster, create_network};
use quorate_programs::needs::{PACKERS, needs};
use quorate_programs::output;
use quorate_programs::workspace::root;
use quorate_testkit::golden::Shell;
use quorate_testkit::golden::pages::run_all;
use quorate_testkit::{ProcessGroup, scratch, server};

use crate::guide::Guide;
use crate::upgrade::released_server;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PAGE: &str = "docs/guide/install.md";

/// Runs after the upgrade: the server that runs is the one in the new package.
const UPGRADED: &str = "\
```console
$ readlink /proc/$(pidof quorate)/exe
/usr/bin/quorate
```
";

/// Runs after the commands on the page. `rpm` does not know which libraries Debian has.
const RPM: &str = "\
```console
$ systemd-analyze verify --man=no quorate.service quorate@shop.service
$ systemd-analyze security --threshold=20 quorate.service
…
$ systemd-analyze security --threshold=20 quorate@shop.service
…
$ systemctl disable --now quorate
…
$ rm -r /usr/local/bin /usr/local/lib
$ rpm --install --nodeps --force-debian quorate-[0-9]*.rpm
…
$ systemctl enable --now quorate
…
$ quoratectl get greeting --print-value-only
hello
$ rpm --erase quorate
…
$ systemctl is-active quorate
inactive
[exit 3]
$ ls /var/lib/quorate/identity
/var/lib/quorate/identity
```
";

/// Uses the packages in the directory `QUORATE_PACKAGES`, or else packs the programs under test.
#[test]
fn the_packages_are_installed_upgraded_and_removed_as_the_guide_says() -> Result<()> {
    needs([PACKERS]);
    let (mut installation, scratch) = (Installation::start(), scratch());
    let dir = scratch.path();
    let packages = &match std::env::var_os("QUORATE_PACKAGES") {
        Some(packages) => root().join(packages),
        None => pack(&dir.join("packages"), &[])?,
    };
    let old = repack(packages, dir, "0.0.9", Some(&released_server()))?;
    let page = fs::read_to_string(root().join(PAGE))?;
    let (page, containers) = page.split_once("\n## Containers").context(PAGE)?;
    let (first, later) = page.split_once("\n## Upgrade").context(PAGE)?;
    let (upgrade, later) = later.split_once("\n## ").context(PAGE)?;

    let next = repack(packages, dir, "9.9.9", None)?;
    installation.finish(&[(&old, "/old"), (packages, "/packages"), (&next, "/next")]);
    create_network()?;
    let system = cluster(&installation, 1)?.remove(0);
    let run = |dir, text| system.with_shell(dir, |shell| run_all(PAGE, text, shell));
    let mut runs = vec![
        run("/old", first)?,
        run("/packages", upgrade)?,
        run("/packages", UPGRADED)?,
        run("/packages", later)?,
        run("/packages", RPM)?,
        run_podman(&system, dir, packages, containers)?,
    ];
    drop(system);
    let mut guide = Guide::new(|page| Ok(fs::read_to_string(root().join(page))?));
    guide.follow_on_new_systems(&installation)?;
    runs.push((guide.commands, guide.differences));
    let commands: usize = runs.iter().map(|(commands, _)| commands).sum();
    let differences: usize = runs.iter().map(|(_, differences)| differences).sum();
    ensure!(
        differences == 0,
        "{differences} of {commands} commands do not print what their page says"
    );
    Ok(())
}

/// Packs the programs under test into a new directory. `flags` are for `pack.sh`.
pub(crate) fn pack(dir: &Path, flags: &[&str]) -> Result<PathBuf> {
    fs::create_dir(dir)?;
    let mut pack = Command::new(root().join("packaging/pack.sh"));
    pack.args(flags).arg(server().with_file_name("")).arg(VERSION).arg(dir);
    output(pack.env("DPKG_DEB_COMPRESSOR_TYPE", "none"))?;
    Ok(dir.to_owned())
}

/// Makes a directory with a package of another version, and of another server if there is one.
pub(crate) fn repack(
    packages: &Path,
    dir: &Path,
    version: &str,
    server: Option<&Path>,
) -> Result<PathBuf> {
    let script = "\
        set -e
        dpkg-deb --raw-extract $1/quorate_*.deb tree
        sed -i \"s/^Version: .*/Version: $2/\" tree/DEBIAN/control
        if [ -n \"$3\" ]; then
            strip -o tree/usr/bin/quorate $3
        fi
        dpkg-deb -Znone --root-owner-group --build tree .
        rm -r tree";
    let dir = dir.join(version);
    fs::create_dir(&dir)?;
    let mut pack = Command::new("sh");
    pack.args(["-c", script, "sh"]).arg(packages).arg(version);
    output(pack.args(server).current_dir(&dir))?;
    Ok(dir)
}

/// Runs the commands for containers on the host, but in the system's network, where all ports are
/// free.
fn run_podman(system: &System, dir: &Path, packages: &Path, text: &str) -> Result<(usize, usize)> {
    let write = |name, text: String| -> Result<String> {
        let path: PathBuf = dir.join(name);
        fs::write(&path, text)?;
        Ok(path.to_string_lossy().into_owned())
    };
    let storage = dir.join("storage").display().to_string();
    let storage = write(
        "storage.conf",
        format!(
            "[storage]\ndriver = \"overlay\"\ngraphroot = \"{storage}\"\nrunroot = \"{storage}-run\"\n"
        ),
    )?;
    // With the defaults, podman needs cgroups v2 and the right to raise limits, which CI does not
    // have.
    let settings = write(
        "containers.conf",
        "[containers]\ndefault_ulimits = [\"nofile=1024:1024\", \"nproc=1024:1024\"]\n\
         [engine]\nruntime = \"runc\"\n"
            .to_owned(),
    )?;
    let shell = Shell {
        group: &ProcessGroup::default(),
        dir: packages,
        env: &[("CONTAINERS_CONF", &settings), ("CONTAINERS_STORAGE_CONF", &storage)],
        enter: &["nsenter", "--net", "--target", &system.init],
    };
    let done = run_all(PAGE, text, &shell);
    let remove = "```console\n$ podman rm --force quorate\n…\n```";
    run_all(PAGE, remove, &shell)?;
    done
}
