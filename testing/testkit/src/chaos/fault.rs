//! The faults of a round. Details that are not fixed are drawn from the seed.
//!
//! [`Cluster::heal`] undoes a fault. Only the members can replace silent connections.

use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use quorate_model::history::Member;

use super::members::Cluster;
use crate::Signal;

/// The members that a fault affects.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Target {
    /// The current leader.
    Leader,
    /// A random follower.
    Follower,
    /// The largest minority, including the leader.
    Minority,
    /// Every member.
    All,
}

/// What happens to a cluster in a round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Fault {
    /// SIGKILL, and a later restart.
    Kill(Target),
    /// SIGTERM, and a later restart.
    Terminate(Target),
    /// SIGSTOP for several election timeouts, then SIGCONT.
    Pause(Target),
    /// Disk syncs do not complete.
    Stall(Target),
    /// Isolated from the others.
    CutOff(Target),
    /// As [`Fault::CutOff`], and connections are closed when it begins and when it ends.
    Reset(Target),
    /// Their connections stay open, but never carry data again. New connections work.
    Silence(Target),
    /// Messages from these are lost, messages to them arrive.
    LosesSent(Target),
    /// Messages to these are lost, messages from them arrive.
    LosesReceived(Target),
    /// Two halves, connected by one member.
    Bridge,
    /// Messages are delayed by up to a quarter of an election timeout.
    Delay,
    /// The leader is isolated and reconnected repeatedly.
    Flap,
    /// A follower is killed, and restarted after many writes.
    FallsBehind,
}

impl Fault {
    /// All faults that a soak draws from.
    pub const ALL: [Self; 27] = [
        Self::Kill(Target::Leader),
        Self::Kill(Target::Follower),
        Self::Kill(Target::Minority),
        Self::Kill(Target::All),
        Self::Terminate(Target::Leader),
        Self::Terminate(Target::Follower),
        Self::Pause(Target::Leader),
        Self::Pause(Target::Follower),
        Self::Pause(Target::Minority),
        Self::Stall(Target::Leader),
        Self::Stall(Target::Follower),
        Self::Stall(Target::All),
        Self::CutOff(Target::Leader),
        Self::CutOff(Target::Follower),
        Self::CutOff(Target::Minority),
        Self::Reset(Target::Leader),
        Self::Reset(Target::Follower),
        Self::Silence(Target::Leader),
        Self::Silence(Target::Follower),
        Self::LosesSent(Target::Leader),
        Self::LosesReceived(Target::Leader),
        Self::LosesSent(Target::Follower),
        Self::LosesReceived(Target::Follower),
        Self::Bridge,
        Self::Delay,
        Self::Flap,
        Self::FallsBehind,
    ];

    /// Injects the fault for two to five election timeouts.
    pub(super) async fn strike(self, cluster: &mut Cluster, rng: &mut Rng) -> Result<()> {
        let leader = cluster.leader().await?;
        let lasts = cluster.setup.election * rng.u32(20..50) / 10;
        let members = cluster.size();
        match self {
            Self::Kill(victims) => {
                let killed = victims.choose(leader, members, rng);
                killed.iter().for_each(|member| cluster.kill(*member));
                if rng.u8(..4) == 0 {
                    // Start them, and kill them again during the start.
                    killed.iter().for_each(|member| cluster.start_member(*member));
                    tokio::time::sleep(Duration::from_millis(rng.u64(..150))).await;
                    killed.iter().for_each(|member| cluster.kill(*member));
                }
            }
            Self::Terminate(victims) => {
                for member in victims.choose(leader, members, rng) {
                    cluster.stop(member)?;
                }
            }
            Self::Pause(victims) => {
                for member in victims.choose(leader, members, rng) {
                    cluster.servers[member].signal(Signal::STOP);
                }
            }
            Self::Stall(victims) => {
                for member in victims.choose(leader, members, rng) {
                    cluster.stall(member)?;
                }
            }
            Self::CutOff(victims) => {
                for (one, other) in across(&victims.choose(leader, members, rng), members) {
                    cluster.network.cut(one, other)?;
                }
            }
            Self::Reset(victims) => {
                return reset(cluster, victims.choose(leader, members, rng), lasts).await;
            }
            Self::Silence(victims) => {
                for (one, other) in across(&victims.choose(leader, members, rng), members) {
                    cluster.network.silence(one, other);
                }
            }
            Self::LosesSent(victims) => {
                for (one, other) in across(&victims.choose(leader, members, rng), members) {
                    cluster.network.shut(one, other)?;
                }
            }
            Self::LosesReceived(victims) => {
                for (one, other) in across(&victims.choose(leader, members, rng), members) {
                    cluster.network.shut(other, one)?;
                }
            }
            Self::Bridge => bridge(cluster, leader, rng)?,
            Self::Delay => delay(cluster, rng),
            // The round itself makes the writes.
            Self::FallsBehind => {
                let away = Target::Follower.choose(leader, members, rng);
                away.into_iter().for_each(|member| cluster.kill(member));
                return Ok(());
            }
            Self::Flap => return flap(cluster, leader, rng).await,
        }
        tokio::time::sleep(lasts).await;
        Ok(())
    }
}

impl Target {
    fn choose(self, leader: Member, members: usize, rng: &mut Rng) -> Vec<Member> {
        let mut followers: Vec<_> = (0..members).filter(|member| *member != leader).collect();
        rng.shuffle(&mut followers);
        match self {
            Self::Leader => vec![leader],
            Self::Follower => followers.into_iter().take(1).collect(),
            Self::Minority => {
                followers.insert(0, leader);
                followers.truncate(((members - 1) / 2).max(1));
                followers
            }
            Self::All => (0..members).collect(),
        }
    }
}

/// All pairs of these and the other members.
fn across(these: &[Member], members: usize) -> Vec<(Member, Member)> {
    let others = (0..members).filter(|member| !these.contains(member));
    let pairs = others.flat_map(|other| these.iter().map(move |one| (*one, other)));
    pairs.collect()
}

async fn reset(cluster: &Cluster, these: Vec<Member>, lasts: Duration) -> Result<()> {
    let pairs = across(&these, cluster.size());
    for (one, other) in &pairs {
        cluster.network.cut(*one, *other)?;
        cluster.network.reset(*one, *other);
    }
    tokio::time::sleep(lasts).await;
    for (one, other) in &pairs {
        cluster.network.reset(*one, *other);
    }
    Ok(())
}

/// Splits the members into two halves that are connected only by one follower.
fn bridge(cluster: &Cluster, leader: Member, rng: &mut Rng) -> Result<()> {
    let mut others: Vec<_> = (0..cluster.size()).collect();
    others.retain(|member| *member != leader);
    rng.shuffle(&mut others);
    others.pop();
    others.push(leader);
    let (one_half, other_half) = others.split_at(others.len() / 2);
    let mut pairs =
        one_half.iter().flat_map(|one| other_half.iter().map(move |other| (one, other)));
    pairs.try_for_each(|(one, other)| cluster.network.cut(*one, *other))
}

fn delay(cluster: &Cluster, rng: &mut Rng) {
    for from in 0..cluster.size() {
        for to in (0..cluster.size()).filter(|to| *to != from) {
            let delay = cluster.setup.election * rng.u32(..25) / 100;
            cluster.network.slow(from, to, delay);
        }
    }
}

async fn flap(cluster: &Cluster, leader: Member, rng: &mut Rng) -> Result<()> {
    for _ in 0..6 {
        let pairs = across(&[leader], cluster.size());
        for (one, other) in &pairs {
            cluster.network.cut(*one, *other)?;
        }
        tokio::time::sleep(cluster.setup.election * rng.u32(1..15) / 10).await;
        for (one, other) in &pairs {
            cluster.network.open(*one, *other);
        }
        tokio::time::sleep(cluster.setup.election * rng.u32(1..10) / 10).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Target, across};

    #[test]
    fn faulting_a_minority_leaves_a_quorum() {
        let mut rng = fastrand::Rng::with_seed(1);
        for (members, away) in [(3, 1), (5, 2), (1, 1)] {
            let chosen = Target::Minority.choose(0, members, &mut rng);
            assert_eq!(chosen.len(), away, "{members} members");
            assert!(chosen.contains(&0));
        }
    }

    #[test]
    fn a_partition_cuts_the_links_between_its_two_sides() {
        assert_eq!(across(&[0], 3), [(0, 1), (0, 2)]);
        assert_eq!(across(&[0, 2], 3), [(0, 1), (2, 1)]);
    }
}
