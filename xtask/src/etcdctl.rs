//! Replays golden scripts with Debian's etcdctl 3.4.23, in both API versions, and with `quoratectl`.
//!
//! The scripts in `testdata/clients/etcdctl/{v2,v3,cluster}` were recorded from etcd and etcdctl 3.4.23. Each runs on a
//! new server, those of `cluster` (v3) on three members. Scripts for features that only `quoratectl` has are in `ours`, and in
//! `ours/cluster` for three members.
//!
//! `quoratectl` follows etcdctl 3.7.1. Where the releases differ, a command has the comment
//! `# Only etcdctl 3.4.` or `# Only etcdctl 3.7.`. The latter, and the scripts in `v3.7`, were
//! recorded from etcdctl 3.7.1 with Quorate as the server.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::golden::{Script, Shell, Step, print_difference};
use crate::member::{Member, three};
use crate::normalise::Normaliser;
use crate::rust_checks::build_clients;
use crate::{http, tools, workspace};

const SCRIPTS: &str = "testdata/clients/etcdctl";
/// Scripts that run in parallel.
const AT_ONCE: usize = 4;

/// The release of etcdctl whose output is expected.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Release {
    #[value(name = "3.4")]
    V3_4,
    #[value(name = "3.7")]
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

/// Record the outputs of the etcdctl scripts from the etcdctl in `PATH`, in place.
#[derive(clap::Args)]
pub(crate) struct Record {
    /// The server to record from.
    #[arg(long, default_value = "/usr/bin/etcd")]
    server: PathBuf,
    /// The release of etcdctl. With 3.7, steps that 3.4 runs, too, are only compared.
    #[arg(long, default_value = "3.4")]
    release: Release,
    /// Record only scripts whose path contains this.
    #[arg(default_value = "")]
    only: String,
}

impl Record {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let search = std::env::var("PATH")?;
        let mut paths = scripts(&match self.release {
            Release::V3_4 => ["v2", "v3", "cluster"],
            Release::V3_7 => ["v3.7", "v3", "cluster"],
        })?;
        paths.retain(|path| path.to_string_lossy().contains(&self.only));
        for path in paths {
            let mut script = read(&path)?;
            let outputs = play(&path, &script, &self.server, &search, self.release)?;
            let is_own = self.release == Release::V3_4 || name(&path).starts_with("v3.7/");
            for (step, output) in script.steps.iter_mut().zip(outputs) {
                if is_own || Release::V3_4.skips(step) {
                    step.expected = output;
                } else if step.expected != output {
                    print_difference(&name(&path), step, &output);
                }
            }
            fs::write(&path, script.render())?;
            println!("recorded {}", name(&path));
        }
        Ok(ExitCode::SUCCESS)
    }
}

pub(crate) fn suite(server: &Path) -> Result<String> {
    tools::ensure_etcdctl()?;
    let scripts = scripts(&["v2", "v3", "cluster"])?;
    replay(&scripts, server, &std::env::var("PATH")?, Release::V3_4)
}

/// Replays the v3 scripts with `quoratectl` under the name `etcdctl`.
pub(crate) fn ours(server: &Path) -> Result<String> {
    let dir = workspace::empty_dir("quoratectl")?;
    fs::hard_link(build_clients()?.join("quoratectl"), dir.join("etcdctl"))?;
    // `quoratectl` runs the server program for snapshot files.
    symlink(server, dir.join("quorate"))?;
    let search = format!("{}:{}", dir.display(), std::env::var("PATH")?);
    // This suite uses the first etcdctl in `PATH`.
    let mut tls = Command::new(std::env::current_exe()?);
    tls.args(["suite", "tls", "--server"]).arg(server);
    tools::run(tls.env("PATH", &search))?;
    doctor_on_etcd(&dir)?;
    doctor_without_quorum(server, &dir)?;
    separate_clusters(server, &dir)?;
    let scripts = scripts(&["v3", "v3.7", "cluster", "ours", "ours/cluster"])?;
    replay(&scripts, server, &search, Release::V3_7)
}

/// `doctor` checks what an etcd reports, and names the other checks.
fn doctor_on_etcd(dir: &Path) -> Result<()> {
    let etcd = tools::ensure_debian("etcd", "etcd-server")?;
    let etcd = Member::start(&etcd, &dir.join("etcd"), &[])?;
    let mut doctor = Command::new(dir.join("etcdctl"));
    doctor.arg(format!("--endpoints=127.0.0.1:{}", etcd.client_port));
    let text = tools::output(doctor.arg("doctor"))?;
    ensure!(
        text.starts_with("not checked: clocks, ") && text.ends_with("no problems found\n"),
        "doctor on an etcd: {text}"
    );
    Ok(())
}

/// `doctor` must work when most members are down.
fn doctor_without_quorum(server: &Path, dir: &Path) -> Result<()> {
    let mut members = Member::start_cluster(server, &dir.join("three"), &three(), &[])?;
    let port = members[0].client_port;
    members[1..].iter_mut().try_for_each(Member::kill)?;
    let mut doctor = Command::new(dir.join("etcdctl"));
    doctor.args([&format!("--endpoints=127.0.0.1:{port}"), "doctor"]);
    // The remaining member notices after an election timeout.
    tools::wait_for(
        "doctor that finds no leader",
        Duration::from_secs(60),
        || {
            let output = doctor.output()?;
            let text = String::from_utf8_lossy(&output.stdout);
            ensure!(output.status.code() == Some(1), "doctor: {output:?}");
            ensure!(text.matches(" does not respond: ").count() == 2, "{text}");
            Ok(text.contains("there is no leader").then_some(()))
        },
    )
}

/// Servers that ran before they were configured are healthy clusters of one.
fn separate_clusters(server: &Path, dir: &Path) -> Result<()> {
    let start = |name: &str| Member::start(server, &dir.join(name), &[]);
    let members = [start("one")?, start("two")?];
    let endpoints = members
        .each_ref()
        .map(|member| format!("127.0.0.1:{}", member.client_port));
    for command in [
        &["endpoint", "health"][..],
        &["endpoint", "status"],
        &["doctor"],
    ] {
        let mut etcdctl = Command::new(dir.join("etcdctl"));
        etcdctl.arg(format!("--endpoints={}", endpoints.join(",")));
        let output = etcdctl.args(command).output()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        ensure!(
            !output.status.success() && text.contains("belong to 2 different clusters"),
            "{command:?}: {text}"
        );
    }
    Ok(())
}

/// Runs scripts with the first `etcdctl` in `search`.
fn replay(scripts: &[PathBuf], server: &Path, search: &str, release: Release) -> Result<String> {
    let play = |path: &PathBuf| -> Result<_> {
        let mut script = read(path)?;
        script.steps.retain(|step| !release.skips(step));
        let outputs = play(path, &script, server, search, release)?;
        // Some hundred megabytes each. Directories of failed scripts are kept.
        fs::remove_dir_all(directory(path)?)?;
        Ok((path.clone(), script, outputs))
    };
    // The scripts mostly wait, so run them in parallel.
    let played: Vec<_> = std::thread::scope(|scope| {
        let every = |first| scripts.iter().skip(first).step_by(AT_ONCE).map(play);
        let threads = (0..AT_ONCE).map(|first| scope.spawn(move || Vec::from_iter(every(first))));
        let threads: Vec<_> = threads.collect();
        let ended = threads.into_iter().map(|thread| thread.join());
        ended
            .flat_map(|played| played.expect("a script fails, and does not panic"))
            .collect()
    });
    let (mut commands, mut differences) = (0, 0);
    for played in played {
        let (path, script, outputs) = played?;
        let mut bad = 0;
        for (step, output) in script.steps.iter().zip(&outputs) {
            if step.expected != *output {
                bad += 1;
                print_difference(&name(&path), step, output);
            }
        }
        let (name, count) = (name(&path), outputs.len());
        println!("{name}: {count} commands, {bad} differences");
        commands += outputs.len();
        differences += bad;
    }
    if differences > 0 {
        bail!("{differences} of {commands} commands differ from their recordings");
    }
    Ok(format!("{} scripts, {commands} commands", scripts.len()))
}

fn scripts(kinds: &[&str]) -> Result<Vec<PathBuf>> {
    let dir = workspace::root().join(SCRIPTS);
    let mut paths = Vec::new();
    for kind in kinds {
        paths.extend(workspace::files(&dir.join(kind), "txt")?);
    }
    Ok(paths)
}

fn read(path: &Path) -> Result<Script> {
    Script::parse(&fs::read_to_string(path)?).with_context(|| name(path))
}

/// Creates an empty directory for the script.
fn directory(path: &Path) -> Result<PathBuf> {
    workspace::empty_dir(&format!("etcdctl/{}", name(path)))
}

/// Runs the script on one or three new members, and returns each command's normalised output.
fn play(
    path: &Path,
    script: &Script,
    server: &Path,
    search: &str,
    release: Release,
) -> Result<Vec<String>> {
    let is_in = |kind| path.parent().is_some_and(|dir| dir.ends_with(kind));
    let (dir, is_v2) = (directory(path)?, is_in("v2"));
    let members = match is_in("cluster") {
        true => Member::start_cluster(server, &dir, &three(), &[])?,
        false => vec![Member::start(server, &dir, &[])?],
    };
    // Default endpoint format of each API version.
    let (api, scheme) = if is_v2 { ("2", "http://") } else { ("3", "") };
    let ports = members.iter().map(|member| member.client_port);
    let endpoints: Vec<_> = ports
        .map(|port| format!("{scheme}127.0.0.1:{port}"))
        .collect();
    let all = endpoints.join(",");
    let mut env = vec![
        ("PATH", search),
        ("ETCDCTL_API", api),
        ("ETCDCTL_ENDPOINTS", &all),
    ];
    env.extend(
        ["EP1", "EP2", "EP3"]
            .into_iter()
            .zip(endpoints.iter().map(String::as_str)),
    );
    let shell = Shell {
        dir: &dir,
        env: &env,
        enter: &[],
    };
    // v2's indexes are relative to that at the start.
    let index = || http::get(members[0].client_port, "/v2/keys/").map(|answer| answer.index);
    let mut normaliser = Normaliser::new(is_v2.then(index).transpose()?);
    let steps = script.steps.iter();
    steps
        .map(|step| match release.skips(step) {
            true => Ok(step.expected.clone()),
            false => shell.run(&step.command, &mut normaliser),
        })
        .collect()
}

/// Such as `v3/get.txt`.
fn name(path: &Path) -> String {
    let parts: Vec<_> = path.iter().map(|part| part.to_string_lossy()).collect();
    parts[parts.len().saturating_sub(2)..].join("/")
}
