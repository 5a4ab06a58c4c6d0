//! The commands with which the Helm chart replaces pods. [`super::pods`] decides.
//!
//! They ask only Kubernetes, so they need neither a quorum nor a login.

use std::time::{Duration, Instant};

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_proto::duration;

use super::kube_api::{KubeApi, StatefulSet};
use super::pods::{Pod, Repair, Role, Step, next_step};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Replace the pods of a Helm release (used by the chart).
#[derive(clap::Subcommand)]
pub(crate) enum Rollout {
    /// Keep replacing outdated pods, one at a time, while the quorum allows it.
    Run(Target),
    /// Wait until all pods are ready and up to date.
    Status {
        /// StatefulSet name.
        name: String,
        /// How long to wait.
        #[arg(long, default_value = "5m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Delete the unready pods that have an outdated template and a persistent volume.
    Repair {
        #[command(flatten)]
        target: Target,
        /// How long to wait.
        #[arg(long, value_parser = duration::parse)]
        timeout: Duration,
    },
}

#[derive(clap::Args)]
pub(crate) struct Target {
    /// StatefulSet name.
    name: String,
    /// Number of voters.
    size: u64,
}

impl Rollout {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let api = KubeApi::in_cluster()?;
        match self {
            Self::Run(target) => loop {
                retry(Duration::MAX, async || advance(&api, &target).await).await?;
                tokio::time::sleep(POLL_INTERVAL).await;
            },
            Self::Status { name, timeout } => {
                retry(timeout, async || check_rolled_out(&api, &name).await).await
            }
            Self::Repair { target, timeout } => {
                let mut state = Repair::default();
                retry(timeout, async || repair(&api, &target, &mut state).await).await
            }
        }
    }
}

async fn voters(api: &KubeApi, name: &str) -> Result<StatefulSet, Failure> {
    let set = api.stateful_set(name).await?;
    set.ok_or_else(|| Failure::error(format!("StatefulSet {name} does not exist")))
}

async fn replicas(api: &KubeApi, name: &str) -> Result<Option<StatefulSet>, Failure> {
    api.stateful_set(&format!("{name}-replica")).await
}

async fn check_rolled_out(api: &KubeApi, name: &str) -> Result<(), Failure> {
    let sets = [Some(voters(api, name).await?), replicas(api, name).await?];
    match sets.into_iter().flatten().find(|set| !set.is_rolled_out) {
        Some(set) => Err(Failure::error(format!(
            "{} has unready or outdated pods: see `kubectl logs deployment/{name}-rollout`",
            set.name
        ))),
        None => Ok(()),
    }
}

/// Replaces at most one pod. The error says what the rollout waits for.
async fn advance(api: &KubeApi, target: &Target) -> Result<(), Failure> {
    let set = voters(api, &target.name).await?;
    // The chart's size counts: after `kubectl scale`, the missing pods are still voters.
    if !set.is_rolled_out || set.size != target.size {
        replace_next(api, &api.pods(&set, target.size).await?, Role::Voter).await?;
    }
    match replicas(api, &target.name).await? {
        Some(set) if !set.is_rolled_out => {
            replace_next(api, &api.pods(&set, set.size).await?, Role::Replica).await
        }
        _ => Ok(()),
    }
}

/// Succeeds only if all these pods are ready and up to date.
async fn replace_next(api: &KubeApi, pods: &[Pod], role: Role) -> Result<(), Failure> {
    let reason = match next_step(pods, role) {
        Step::Done => return Ok(()),
        Step::Replace(pod) => {
            api.delete(pod).await?;
            format!("replacing the outdated pod {}", pod.name)
        }
        Step::WaitFor(pod) => format!("{} is not ready", pod.name),
        Step::WaitForQuorum => "too few pods are ready for a quorum: check their logs".to_owned(),
        Step::Keep(pod) => format!(
            "{} is outdated, but has no persistent volume, and the cluster would not survive the \
             loss of its data. Raise replicaCount to 3, and the rollout continues",
            pod.name
        ),
    };
    Err(Failure::error(reason))
}

async fn repair(api: &KubeApi, target: &Target, state: &mut Repair) -> Result<(), Failure> {
    let pods = api.pods(&voters(api, &target.name).await?, target.size).await?;
    let Some(broken) = state.observe(pods) else {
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
