//! Installs the packages in clean Debian systems, and runs the commands of the guide there.
//!
//! The first package that is installed has an older server, which is then upgraded.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::dist::{self, VERSION};
use crate::examples::type_all;
use crate::golden::Shell;
use crate::rust_checks::build_clients;
use crate::systems::{self, Installation, System};
use crate::{guide, released, tools, workspace};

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
$ systemd-analyze verify --man=no quorate.service
$ systemd-analyze verify --man=no quorate-fleet-agent.service quorate-fleet-engine.service
$ systemd-analyze security --threshold=20 quorate.service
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

/// Packs the server, and checks the packages.
pub(crate) fn suite(server: &Path) -> Result<String> {
    let installation = Installation::start()?;
    let dir = workspace::empty_dir("packages")?;
    let [programs, packages] = ["programs", "packages"].map(|name| dir.join(name));
    fs::create_dir(&programs)?;
    fs::create_dir(&packages)?;
    fs::copy(server, programs.join("quorate"))?;
    let clients = build_clients()?;
    for client in ["quoratectl", "quorate-fleet"] {
        fs::copy(clients.join(client), programs.join(client))?;
    }
    let mut pack = dist::packer(&programs, VERSION, &packages)?;
    tools::run(pack.env("DPKG_DEB_COMPRESSOR_TYPE", "none"))?;
    let summary = check(&packages, installation)?;
    fs::remove_dir_all(dir)?;
    Ok(summary)
}

/// Installs, upgrades and removes the packages in a directory.
pub(crate) fn check(packages: &Path, mut installation: Installation) -> Result<String> {
    tools::ensure_debian("runc", "runc")?;
    let dir = workspace::empty_dir("clean-system")?;
    // With the server of the newest release, if its source is available.
    let server = released::server()?;
    let old = repack(packages, &dir, "0.0.9", server.as_deref())?;
    let page = fs::read_to_string(workspace::root().join(PAGE))?;
    let page = page.replace("quorate:0.1.0", &format!("quorate:{VERSION}"));
    let (page, containers) = page.split_once("\n## Containers").context(PAGE)?;
    let (first, later) = page.split_once("\n## Upgrade").context(PAGE)?;
    let (upgrade, later) = later.split_once("\n## ").context(PAGE)?;

    let next = repack(packages, &dir, "9.9.9", None)?;
    installation.finish(&[(&old, "/old"), (packages, "/packages"), (&next, "/next")])?;
    systems::create_network()?;
    let system = systems::cluster(&installation, 1)?.remove(0);
    let run = |dir, text| system.with_shell(dir, |shell| type_all(PAGE, text, shell));
    let mut runs = vec![
        run("/old", first)?,
        run("/packages", upgrade)?,
        run("/packages", UPGRADED)?,
        run("/packages", later)?,
        run("/packages", RPM)?,
        run_podman(&system, &dir, packages, containers)?,
    ];
    drop(system);
    runs.push(guide::run(&installation)?);
    let commands: usize = runs.iter().map(|(commands, _)| commands).sum();
    let differences: usize = runs.iter().map(|(_, differences)| differences).sum();
    ensure!(
        differences == 0,
        "{differences} of {commands} commands do not print what their page says"
    );
    installation.remove()?;
    fs::remove_dir_all(dir)?;
    Ok(format!("{commands} commands"))
}

/// Makes a directory with a package of another version, and of another server if there is one.
fn repack(packages: &Path, dir: &Path, version: &str, server: Option<&Path>) -> Result<PathBuf> {
    let script = "\
        set -e
        dpkg-deb --raw-extract $1/quorate_*.deb tree
        sed -i \"s/^Version: .*/Version: $2/\" tree/DEBIAN/control
        [ -z \"$3\" ] || strip -o tree/usr/bin/quorate $3
        dpkg-deb -Znone --root-owner-group --build tree .
        rm -r tree";
    let dir = dir.join(version);
    fs::create_dir(&dir)?;
    let mut pack = Command::new("sh");
    pack.args(["-c", script, "sh"]).arg(packages).arg(version);
    tools::run(pack.args(server).current_dir(&dir))?;
    Ok(dir)
}

/// Runs the commands for containers on the host, but in the system's network, where all ports are free.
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
    // With the defaults, podman needs cgroups v2 and the right to raise limits, which CI does not have.
    let settings = write(
        "containers.conf",
        "[containers]\ndefault_ulimits = [\"nofile=1024:1024\", \"nproc=1024:1024\"]\n\
         [engine]\nruntime = \"runc\"\n"
            .to_owned(),
    )?;
    let shell = Shell {
        dir: packages,
        env: &[
            ("CONTAINERS_CONF", &settings),
            ("CONTAINERS_STORAGE_CONF", &storage),
        ],
        enter: &["nsenter", "--net", "--target", &system.init],
    };
    let done = type_all(PAGE, text, &shell);
    let remove = "```console\n$ podman rm --force quorate\n…\n```";
    type_all(PAGE, remove, &shell)?;
    done
}
