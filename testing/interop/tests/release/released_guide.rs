//! Runs the commands in the guide of the last release against this build: on new systems, and on a
//! cluster that the release has created.
//!
//! They must print what that guide says. Only an upgrade step in the changelog may change one.
//!
//! The pages for Helm, Compose, kubeadm and Podman need a container runtime, and are left out.

use std::fs;

use anyhow::{Result, ensure};

use quorate_interop::{Installation, System, cluster, create_network};
use quorate_programs::released;
use quorate_programs::workspace::root;
use quorate_testkit::scratch;

use crate::guide::{
    FIRST_MEMBERS, Guide, INSTALL_CHECKS_AND_LOSS, JOURNEY_START, MEMBERS_AFTER_REPLACEMENT, Part,
    Step,
};
use crate::packages::{pack, repack};
use crate::upgrade::released_server;

/// What an upgrade step of the changelog changes on a page of the released guide.
struct UpgradeStep {
    /// The words of the changelog.
    quote: &'static str,
    page: &'static str,
    old_commands: &'static str,
    new_commands: &'static str,
}

/// The steps since the last release. A new release empties this list.
const UPGRADE_STEPS: &[UpgradeStep] = &[
    UpgradeStep {
        quote: "run [`quoratectl upgrade finish`]",
        page: "docs/guide/monitoring.md",
        old_commands: "m1$ quoratectl doctor",
        new_commands: "m1$ quoratectl upgrade finish\n…\nm1$ quoratectl doctor",
    },
    UpgradeStep {
        quote: "restore all static members with the `--bump-revision` that the first run prints",
        page: "docs/guide/static-cluster.md",
        old_commands: "all$ quorate restore --from backup.db --data-dir=/var/lib/quorate",
        new_commands: "\
m1$ quorate restore --from backup.db --data-dir=/var/lib/quorate 2>&1 | tee first-run
…
m1$ grep -o -e '--bump-revision=.*' first-run > bump
m1$ scp -q bump root@10.0.0.2: && scp -q bump root@10.0.0.3:
all$ quorate restore --from backup.db --data-dir=/var/lib/quorate $(cat bump)",
    },
];

/// The cluster is upgraded, as the released guide says.
const UPGRADE: [Step; 1] = [("upgrade", Part::All, NEW_PACKAGE)];

/// With today's guide, it goes back to the release, and forward again.
const ROLLBACK_AND_UPGRADE: [Step; 2] = [
    ("upgrade", Part::From("## Roll back"), ""),
    ("upgrade", Part::Between("## Upgrade each member", "## Finish the upgrade"), ""),
];

/// Its life continues in the old data format.
const AFTER_UPGRADE: [Step; 4] = [
    ("cluster", Part::From("## Replace a machine"), INSTALL_CHECKS_AND_LOSS),
    ("restore", Part::Cluster, ""),
    ("users", Part::From("## Grant access to a prefix"), ""),
    ("tls", Part::Cluster, ""),
];

/// In another upgraded cluster, `doctor` needs the consent to the new format. Then m3 is stolen.
const CONSENT_AND_THEFT: [Step; 2] =
    [("monitoring", Part::All, ""), ("stolen-machine", Part::All, THEFT)];

/// Each of the first three expects an empty store. The last one removes the package.
const SINGLE_SERVER: [Step; 4] = [
    ("tutorial", Part::All, EMPTY_SERVER),
    ("locks", Part::All, EMPTY_SERVER),
    ("undo", Part::All, EMPTY_SERVER),
    ("install", Part::SingleServerBefore("\n## Containers"), ""),
];

/// The page of the upgrade has left a folder whose name this page uses.
const THEFT: &str = "\
m1$ rm -r new
m3$ systemctl stop quorate";

const EMPTY_SERVER: &str = "\
$ apt install ./quorate_*.deb
…
$ systemctl stop quorate
$ rm -rf /var/lib/quorate
$ systemctl start quorate";

const NEW_PACKAGE: &str = "\
all$ mkdir previous && mv quorate_*.deb previous
all$ ln -s /packages/quorate_*.deb .";

#[test]
fn the_commands_of_the_released_guide_work_with_this_build() -> Result<()> {
    check_upgrade_steps()?;
    let mut installation = Installation::start();
    let scratch = scratch();
    let packages = pack(&scratch.path().join("packages"), &["--deb"])?;
    let old = repack(&packages, scratch.path(), "0.0.9", Some(&released_server()))?;
    let next = repack(&packages, scratch.path(), "9.9.9", None)?;
    installation.finish(&[(&old, "/old"), (&packages, "/packages"), (&next, "/next")]);
    create_network()?;

    let mut guide = Guide::new(read_with_upgrade_steps);
    guide.follow_on_new_systems(&installation)?;
    guide.follow(&cluster(&installation, 5)?, &[], &SINGLE_SERVER)?;
    let systems = upgraded_cluster(&mut guide, &installation)?;
    let mut todays_guide = Guide::new(|page| Ok(fs::read_to_string(root().join(page))?));
    todays_guide.follow(&systems, &FIRST_MEMBERS, &ROLLBACK_AND_UPGRADE)?;
    ensure!(todays_guide.differences == 0, "the rollback does not print what today's guide says");
    guide.follow(&systems, &MEMBERS_AFTER_REPLACEMENT, &AFTER_UPGRADE)?;
    drop(systems);
    let systems = upgraded_cluster(&mut guide, &installation)?;
    guide.follow(&systems, &["m1", "m2"], &CONSENT_AND_THEFT)?;

    let Guide { commands, differences, .. } = guide;
    let commit = released::newest().commit;
    ensure!(
        differences == 0,
        "{differences} of {commands} commands do not print what the guide of {commit} says. Make \
         them work again, or add an upgrade step to CHANGELOG.md and to `UPGRADE_STEPS`"
    );
    println!("{commands} commands print what the guide of {commit} says");
    Ok(())
}

/// Creates a cluster with the released server, and upgrades it.
fn upgraded_cluster(guide: &mut Guide, installation: &Installation) -> Result<Vec<System>> {
    installation.clear_shared_storage()?;
    let systems = cluster(installation, 5)?;
    for system in &systems[..FIRST_MEMBERS.len()] {
        system.run("rm /root/quorate_*.deb; ln -s /old/*.deb /root")?;
    }
    guide.follow(&systems, &FIRST_MEMBERS, &JOURNEY_START)?;
    guide.follow(&systems, &FIRST_MEMBERS, &UPGRADE)?;
    Ok(systems)
}

/// Checks that the changelog has each step, and that the step changes exactly one place.
fn check_upgrade_steps() -> Result<()> {
    let changelog = fs::read_to_string(root().join("CHANGELOG.md"))?;
    let changelog = changelog.split_whitespace().collect::<Vec<_>>().join(" ");
    for UpgradeStep { quote, page, old_commands, .. } in UPGRADE_STEPS {
        ensure!(changelog.contains(quote), "CHANGELOG.md has no upgrade step {quote:?}");
        let count = released::read(page)?.matches(old_commands).count();
        ensure!(count == 1, "the released {page} has {old_commands:?} {count} times");
    }
    Ok(())
}

fn read_with_upgrade_steps(page: &str) -> Result<String> {
    let mut text = released::read(page)?;
    for step in UPGRADE_STEPS.iter().filter(|step| step.page == page) {
        println!("{page} has this upgrade step applied: {}", step.quote);
        text = text.replace(step.old_commands, step.new_commands);
    }
    Ok(text)
}
