//! The commands of the Helm chart's Jobs around a rollout. [`super::pods`] decides.
//!
//! They ask only Kubernetes, so they need neither a quorum nor a login.

use std::time::{Duration, Instant};

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_proto::duration;

use super::kube_api::KubeApi;
use super::pods::{Repair, find_conflict};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Guard or repair a rollout (used by the Helm chart's Jobs).
#[derive(clap::Subcommand)]
pub(crate) enum Rollout {
    /// Wait until a rollout can proceed without stopping a ready pod while another is down.
    Guard {
        #[command(flatten)]
        target: Target,
        /// The checksum of the new pod template.
        #[arg(long)]
        checksum: String,
    },
    /// Delete the unready pods that have an outdated template and a persistent volume.
    Repair(Target),
}

#[derive(clap::Args)]
pub(crate) struct Target {
    /// StatefulSet name.
    name: String,
    /// New number of pods.
    size: u32,
    /// How long to wait.
    #[arg(long, value_parser = duration::parse)]
    timeout: Duration,
}

impl Rollout {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let api = KubeApi::in_cluster()?;
        match self {
            Self::Guard { target, checksum } => {
                retry(target.timeout, async || guard(&api, &target, &checksum).await).await
            }
            Self::Repair(target) => {
                let mut state = Repair::default();
                retry(target.timeout, async || repair(&api, &target, &mut state).await).await
            }
        }
    }
}

async fn guard(api: &KubeApi, target: &Target, checksum: &str) -> Result<(), Failure> {
    let pods = api.pods(&target.name, target.size).await?;
    let Some((unready, stopped)) = find_conflict(&pods, checksum) else {
        return Ok(());
    };
    let unready = &unready.name;
    let stopped = &stopped.name;
    Err(Failure::error(format!(
        "{unready} is not ready, and the rollout would also stop {stopped}. Repair {unready} \
         first. If this upgrade is the repair, set updateStrategy.type=OnDelete to replace only \
         unready pods, and set it back to RollingUpdate afterwards"
    )))
}

async fn repair(api: &KubeApi, target: &Target, state: &mut Repair) -> Result<(), Failure> {
    let revision = api.update_revision(&target.name).await?;
    let pods = api.pods(&target.name, target.size).await?;
    let Some(broken) = state.observe(pods, &revision) else {
        return Ok(());
    };
    if broken.is_empty() {
        return Err(Failure::error("outdated pods may still become ready"));
    }
    for pod in broken {
        api.delete(pod).await?;
        note!("deleted {}, which was unready and outdated", pod.name);
    }
    Ok(())
}

/// Repeats an attempt until it succeeds, and prints each new reason why it has not.
async fn retry(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut reason = String::new();
    while let Err(failure) = attempt().await {
        if began.elapsed() >= timeout {
            return Err(failure);
        }
        if failure.text != reason {
            reason = failure.text;
            note!("waiting: {reason}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
