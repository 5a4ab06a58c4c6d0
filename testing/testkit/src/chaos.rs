//! Runs a cluster of real processes under load and faults, and checks every response.
//!
//! Members communicate through proxies, which block, delay and reset each direction of each link
//! separately. Clients of both APIs call all members, and watchers follow. `quorate_model::check`
//! checks the history of each round. docs/internals/chaos.md explains the method.

mod clients;
mod draw;
mod endpoints;
mod fault;
mod http;
mod leader;
mod members;
mod namespaces;
mod network;
mod proxy;
mod round;
mod shared;
mod stall;
mod v2;
mod v3;
mod watchers;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fastrand::Rng;

pub use clients::Load;
pub use fault::{Fault, Target};
pub use members::{Cluster, Setup};
pub use namespaces::Namespaces;
pub use network::NetworkKind;
pub use round::{Busy, check_history, same_hash};
pub use stall::delay_syncs;

/// Runs a test on a cluster, with random numbers from [`crate::seed`]. If the cluster is
/// healthy afterwards, it must return to rest.
pub fn with_cluster(
    setup: Setup,
    test: impl AsyncFnOnce(&mut Cluster, &mut Rng) -> Result<()>,
) -> Result<()> {
    let mut rng = Rng::with_seed(crate::seed());
    crate::grpc::runtime()?.block_on(async {
        let mut cluster = Cluster::start(setup).await?;
        test(&mut cluster, &mut rng).await?;
        let running = cluster.running();
        if running.iter().all(|member| crate::http::is_healthy(cluster.port(*member))) {
            crate::wait_for_rest(running.iter().map(|member| &cluster.servers[*member]))?;
        }
        Ok(())
    })
}

/// Runs one round for each fault on the same cluster, with the default load.
pub fn survive(setup: Setup, faults: &[Fault]) -> Result<()> {
    survive_under(setup, faults, Load::default())
}

/// As [`survive`], with this load.
pub fn survive_under(setup: Setup, faults: &[Fault], load: Load) -> Result<()> {
    with_cluster(setup, async |cluster, rng| {
        for fault in faults {
            round(cluster, *fault, load, rng).await?;
        }
        Ok(())
    })
}

/// Repeatedly kills a cluster of one under load. No other member has a copy.
pub fn survive_kills(rounds: u32) -> Result<()> {
    let setup = Setup {
        // Limits the downtime of a kill.
        election: Duration::from_millis(100),
        ..Setup::new(1)
    };
    with_cluster(setup, async |cluster, rng| {
        for _ in 0..rounds {
            let load = Load {
                v3_clients: 6,
                v2_clients: 6,
                calm: Duration::from_millis(rng.u64(10..500)),
                longest_pause_ms: 0,
                longest_value: 192 << 10,
                ..Load::default()
            };
            round(cluster, Fault::Kill(Target::Leader), load, rng).await?;
        }
        Ok(())
    })
}

/// Runs a load, injects a fault, heals it, and checks all responses and events.
pub async fn round(cluster: &mut Cluster, fault: Fault, load: Load, rng: &mut Rng) -> Result<()> {
    let started = Instant::now();
    let name = format!("{} members, {fault:?}", cluster.size());
    let counts = round::run(cluster, &fault, load, rng).await;
    let counts = counts.with_context(|| name.clone())?;
    println!("{name}: {:.1?}, {counts:?}", started.elapsed());
    Ok(())
}
