//! Replays golden scripts with Debian's etcdctl 3.4.23, in both API versions, and with
//! `quoratectl`.
//!
//! The scripts in `testdata/clients/etcdctl/{v2,v3,cluster}` were recorded from etcd and etcdctl
//! 3.4.23. Each runs on a new server, those of `cluster` (v3) on three members. Scripts for
//! features that only `quoratectl` has are in `ours`, and in `ours/cluster` for three members.
//!
//! `quoratectl` follows etcdctl 3.7.1. Where the releases differ, a command has the comment
//! `# Only etcdctl 3.4.` or `# Only etcdctl 3.7.`. The latter, and the scripts in `v3.7`, were
//! recorded from etcdctl 3.7.1 with Quorate as the server.
//!
//! With `UPDATE=1`, a test records its script in place instead, from the `etcdctl` in `PATH`: the
//! tests `etcdctl_*` with etcd as the server, and the tests `quoratectl_*` with Quorate.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_programs::needs::{CURL, ETCD, needs};
use quorate_programs::search_path;
use quorate_programs::workspace::{self, root};
use quorate_testkit::golden::{Normaliser, Script, Shell, Step, print_difference};
use quorate_testkit::{Member, ProcessGroup, http, program_path, scratch, server, single, three};
use tempfile::TempDir;

/// Defines a module with one test for each script of a directory.
macro_rules! scripts {
    ($module:ident, $dir:literal, $release:ident: $($script:ident),*) => {
        mod $module {
            $(#[test]
            fn $script() -> anyhow::Result<()> {
                super::replay($dir, stringify!($script), super::Release::$release)
            })*

            #[test]
            fn every_script_has_a_test() -> anyhow::Result<()> {
                super::compare_names($dir, &[$(stringify!($script)),*])
            }
        }
    };
}

scripts!(etcdctl_v2, "v2", V3_4: dirs, expiry, get, members, mk, rm, set, update, users, watch);
scripts!(etcdctl_v3, "v3", V3_4: command_lines, compaction, del, endpoint, formats, get, get_revision, get_sorted, lease, lease_expiry, member, member_add, put, recipes, txn, txn_limits, user_and_role_commands, users, watch, watch_live);
scripts!(etcdctl_cluster, "cluster", V3_4: one_view, three, users);
scripts!(quoratectl_v3, "v3", V3_7: command_lines, compaction, del, endpoint, formats, get, get_revision, get_sorted, lease, lease_expiry, member, member_add, put, recipes, txn, txn_limits, user_and_role_commands, users, watch, watch_live);
scripts!(quoratectl_v3_7, "v3.7", V3_7: arguments, formats);
scripts!(quoratectl_cluster, "cluster", V3_7: one_view, three, users);
scripts!(quoratectl_ours, "ours", V3_7:
    endpoints, inspect, leftover_input, lost_lock, paused_holder, reboot_lock, undo
);
scripts!(quoratectl_ours_cluster, "ours/cluster", V3_7: doctor);

fn name_of(script: &Path) -> String {
    script.file_stem().unwrap_or_default().to_string_lossy().into()
}

/// The release of etcdctl whose output is expected.
#[derive(Clone, Copy, PartialEq)]
enum Release {
    /// Played by Debian's etcdctl.
    V3_4,
    /// Played by `quoratectl`.
    V3_7,
}

impl Release {
    /// Whether the step's comments leave it to another release.
    fn skips(self, step: &Step) -> bool {
        let other = match self {
            Self::V3_4 => "# Only etcdctl 3.7.",
            Self::V3_7 => "# Only etcdctl 3.4.",
        };
        step.remarks.iter().any(|remark| remark.starts_with(other))
    }
}

fn directory(kind: &str) -> PathBuf {
    root().join("testdata/clients/etcdctl").join(kind)
}

fn compare_names(kind: &str, tests: &[&str]) -> Result<()> {
    let files = workspace::files(&directory(kind), "txt")?;
    let mut names: Vec<_> = files.iter().map(|file| name_of(file)).collect();
    names.sort_unstable();
    ensure!(names == tests, "the scripts in {kind} are {names:?}");
    Ok(())
}

/// Returns a directory in which `quoratectl` is called `etcdctl`.
pub(crate) fn quoratectl_as_etcdctl() -> TempDir {
    let dir = scratch();
    symlink(program_path("quoratectl"), dir.path().join("etcdctl")).expect("a link");
    // `quoratectl` runs the server program for snapshot files.
    symlink(server(), dir.path().join("quorate")).expect("a link");
    dir
}

fn replay(kind: &str, name: &str, release: Release) -> Result<()> {
    let path = directory(kind).join(name).with_extension("txt");
    let mut script = Script::parse(&fs::read_to_string(&path)?)?;
    let is_recording = std::env::var_os("UPDATE").is_some() && !kind.starts_with("ours");
    let (mut server, mut programs) = (server(), scratch());
    needs([CURL]);
    match (release, is_recording) {
        (Release::V3_4, false) => drop(needs([ETCD])),
        (Release::V3_4, true) => [server] = needs([ETCD]),
        (Release::V3_7, false) => programs = quoratectl_as_etcdctl(),
        (Release::V3_7, true) => {
            let version = quorate_programs::output(Command::new("etcdctl").arg("version"))?;
            ensure!(
                version.contains("version: 3.7."),
                "this records from etcdctl 3.7, not {version}"
            );
        }
    }
    let members: Vec<Member> = if kind.ends_with("cluster") {
        three(&server, &[]).into()
    } else {
        vec![single(&server, &[])]
    };
    let search = search_path(&[programs.path()]);
    let mut steps: Vec<_> = script.steps.iter_mut().filter(|step| !release.skips(step)).collect();
    let outputs = play(&steps, &members, &search, kind == "v2")?;

    let mut differences = 0;
    for (step, output) in steps.iter_mut().zip(outputs) {
        // Steps that both releases run are recorded from 3.4.
        let owns_recording =
            release == Release::V3_4 || kind == "v3.7" || Release::V3_4.skips(step);
        if is_recording && owns_recording {
            step.expected = output;
        } else if step.expected != output {
            differences += 1;
            print_difference(name, step, &output);
        }
    }
    if is_recording {
        fs::write(&path, script.render())?;
    }
    ensure!(differences == 0, "{differences} commands differ from {path:?}");
    Ok(())
}

/// Runs commands with the first `etcdctl` in `search`, and returns their normalised outputs.
fn play(steps: &[&mut Step], members: &[Member], search: &str, is_v2: bool) -> Result<Vec<String>> {
    // Default endpoint format of each API version.
    let (api, scheme) = if is_v2 { ("2", "http://") } else { ("3", "") };
    let ports = members.iter().map(|member| member.client.number);
    let endpoints: Vec<_> = ports.map(|port| format!("{scheme}127.0.0.1:{port}")).collect();
    let all = endpoints.join(",");
    let mut env = vec![
        ("PATH", search),
        // For servers that a script starts.
        ("ETCD_CLIENT_THREADS", "2"),
        ("ETCDCTL_API", api),
        ("ETCDCTL_ENDPOINTS", &all),
    ];
    env.extend(["EP1", "EP2", "EP3"].into_iter().zip(endpoints.iter().map(String::as_str)));
    let dir = scratch();
    let shell = Shell { group: &ProcessGroup::default(), dir: dir.path(), env: &env, enter: &[] };
    // v2's indexes are relative to that at the start.
    let index = || http::get(members[0].client.number, "/v2/keys/").map(|response| response.index);
    let mut normaliser = Normaliser::new(is_v2.then(index).transpose()?);
    let outputs = steps.iter().map(|step| shell.run(&step.command, &mut normaliser));
    Ok(outputs.collect())
}

/// `doctor` checks what an etcd reports, and names the other checks.
#[test]
fn doctor_checks_an_etcd() {
    let [etcd] = needs([ETCD]);
    let text = single(&etcd, &[]).ctl(&["doctor"]).success();
    assert!(text.starts_with("not checked: clocks, "), "{text}");
    assert!(text.ends_with("no problems found\n"), "{text}");
}
