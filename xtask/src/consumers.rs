//! Runs Kubernetes, Patroni and other systems that use etcd. Installs their programs for the scripts in `testdata/systems`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::{tools, workspace};

/// A scenario of `testdata/systems/run.py`.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Consumer {
    #[value(skip)]
    KubernetesShort,
    Kubernetes,
    KubernetesScale,
    KubernetesMigration,
    PatroniV2,
    PatroniV3,
    Coredns,
    Traefik,
    Vault,
    Seaweedfs,
    Tooz,
    Milvus,
    Apscheduler,
}

pub(crate) fn suite(server: &Path) -> Result<String> {
    Consumer::KubernetesShort.run(&[server.to_owned()], None)?;
    Ok("all built-in kinds; nothing is lost when members are killed".to_owned())
}

/// Runs these systems, or all, on Quorate and on etcd. `kubernetes` is a directory with its programs.
pub(crate) fn soak(
    servers: &[PathBuf],
    only: &[Consumer],
    kubernetes: Option<&Path>,
) -> Result<()> {
    let chosen = if only.is_empty() {
        Consumer::value_variants()
    } else {
        only
    };
    chosen
        .iter()
        .try_for_each(|one| one.run(servers, kubernetes))
}

impl Consumer {
    fn run(self, servers: &[PathBuf], kubernetes: Option<&Path>) -> Result<()> {
        let value = self.to_possible_value();
        let name = value
            .as_ref()
            .map_or("kubernetes-short", |value| value.get_name());
        let scripts = workspace::root().join("testdata/systems");
        let python = tools::venv_of("systems", &scripts)?;
        tools::ensure_etcdctl()?;
        let path = std::env::join_paths(
            self.install(kubernetes)?
                .into_iter()
                .chain([python.with_file_name("")]),
        )?;
        let dir = workspace::empty_dir(name)?;
        let mut command = Command::new(python);
        command.arg("-uB").arg(scripts.join("run.py")).arg(name);
        tools::with_path(command.args(servers).current_dir(&dir), path.as_ref())?;
        // On another thread, because this one needs the machine's network for the next installation.
        let script = std::thread::spawn(move || {
            tools::use_own_network().and_then(|()| tools::run(&mut command))
        });
        let ran = script.join().expect("running a command does not panic");
        ran.with_context(|| format!("the logs are in {}", dir.display()))?;
        Ok(std::fs::remove_dir_all(dir)?)
    }

    /// Returns the directory of the programs that are not in the scripts' own virtual environment.
    fn install(self, kubernetes: Option<&Path>) -> Result<Option<PathBuf>> {
        let directory = match self {
            Self::KubernetesShort
            | Self::Kubernetes
            | Self::KubernetesScale
            | Self::KubernetesMigration => {
                tools::ensure_debian("openssl", "openssl")?;
                let packages = ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3"];
                match kubernetes {
                    Some(directory) => std::path::absolute(directory)?,
                    None => tools::ensure_conda("kubernetes", &packages)?,
                }
            }
            Self::PatroniV2 | Self::PatroniV3 => {
                tools::ensure_debian("strace", "strace")?;
                tools::ensure_debian("/usr/lib/postgresql/15/bin/postgres", "postgresql-15")?
                    .with_file_name("")
            }
            Self::Coredns => tools::ensure_conda("coredns", &["coredns=1.8.4"])?,
            Self::Traefik => tools::ensure_conda("traefik", &["traefik=3.7.1"])?,
            Self::Vault => tools::ensure_conda("vault", &["vault=2.0.1"])?,
            Self::Seaweedfs => tools::ensure_conda("seaweedfs", &["seaweedfs=4.18"])?,
            Self::Tooz => return Ok(None),
            Self::Milvus => own_venv("milvus")?,
            Self::Apscheduler => own_venv("apscheduler")?,
        };
        Ok(Some(directory))
    }
}

/// Installs Python packages that are too large for the short suite, and returns the directory of their programs.
fn own_venv(name: &str) -> Result<PathBuf> {
    let dir = workspace::root().join("testdata/systems").join(name);
    Ok(tools::venv_of(name, &dir)?.with_file_name(""))
}
