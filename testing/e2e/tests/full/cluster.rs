//! Clusters under load and faults. Every response and every event is checked.

mod cutoff;
mod failover;
mod grow;
pub(crate) mod repair;
mod stall;
mod standstill;

use std::time::Instant;

use anyhow::Result;
use quorate_testkit::chaos::Target::{Follower, Leader, Minority};
use quorate_testkit::chaos::{self, Fault, Load, NetworkKind, Setup, survive, with_cluster};
use quorate_testkit::{size, soak_time};

/// Rounds on one cluster in a soak.
const ROUNDS: usize = 20;

/// Members whose disks can stall, if the system allows it.
fn setup(members: usize) -> Setup {
    Setup { can_stall: cfg!(target_os = "linux"), ..Setup::new(members) }
}

#[test]
fn a_single_member_loses_nothing_when_it_is_killed_repeatedly() -> Result<()> {
    chaos::survive_kills(size(20, 1000))
}

#[test]
fn three_members_keep_their_promises_under_each_kind_of_fault() -> Result<()> {
    let faults = [
        Fault::Kill(Leader),
        Fault::Kill(Follower),
        Fault::Pause(Leader),
        Fault::Stall(Leader),
        Fault::Stall(Follower),
        Fault::CutOff(Leader),
        Fault::Reset(Follower),
        Fault::Silence(Leader),
        Fault::LosesSent(Leader),
        Fault::LosesReceived(Leader),
        Fault::Bridge,
        Fault::Flap,
        Fault::Delay,
    ];
    survive(setup(3), &faults)
}

#[test]
fn five_members_keep_their_promises_while_two_fail() -> Result<()> {
    let faults = [
        Fault::Kill(Minority),
        Fault::Pause(Minority),
        Fault::CutOff(Minority),
        Fault::Bridge,
        Fault::Flap,
    ];
    survive(setup(5), &faults)
}

#[test]
fn eight_replicas_keep_the_promises_of_their_three_voters() -> Result<()> {
    let faults = [
        Fault::Kill(Leader),
        Fault::Kill(Follower),
        Fault::Pause(Follower),
        Fault::CutOff(Leader),
        Fault::CutOff(Follower),
        Fault::Delay,
    ];
    let setup = Setup { replicas: 8, ..setup(11) };
    let load = Load { v3_clients: 1, v2_clients: 1, ..Load::default() };
    chaos::survive_under(setup, &faults, load)
}

#[test]
fn clusters_keep_their_promises_under_random_faults() -> Result<()> {
    random_faults(NetworkKind::Proxies)
}

/// Injects one random fault. A soak continues, with clusters of three and five members in turn.
pub(crate) fn random_faults(network: NetworkKind) -> Result<()> {
    let deadline = Instant::now() + soak_time().unwrap_or_default();
    for members in [3, 5].into_iter().cycle() {
        with_cluster(Setup { network, ..setup(members) }, async |cluster, rng| {
            for _ in 0..ROUNDS {
                let fault = Fault::ALL[rng.usize(..Fault::ALL.len())];
                chaos::round(cluster, fault, Load::default(), rng).await?;
                if Instant::now() >= deadline {
                    break;
                }
            }
            Ok(())
        })?;
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(())
}
