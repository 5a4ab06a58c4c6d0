//! Runs a cluster of real processes under load and faults, and checks every response.
//!
//! Members communicate through proxies, which block, delay and reset each direction of each link separately. Clients of
//! both APIs call all members, and watchers follow. `quorate_model::check` checks the history of each round.

mod clients;
mod cutoff;
mod draw;
mod endpoints;
mod failover;
mod fault;
mod grow;
mod http;
mod leader;
mod members;
mod namespaces;
mod network;
mod owner;
mod proxy;
pub(crate) mod repair;
mod round;
mod stall;
mod standstill;
mod upgrade;
mod v2;
mod v3;
mod watchers;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fastrand::Rng;
use quorate_model::check::Counts;

use crate::tools::Skipped;
use crate::{grpc, released, workspace};
use clients::Load;
use failover::End;
use fault::{Fault, Target};
use grow::Absence;
pub(crate) use members::Program;
use members::{Cluster, Setup};
use network::Kind;

/// Faults of a short run with three members.
const WITH_THREE: [Fault; 11] = [
    Fault::Kill(Target::Leader),
    Fault::Kill(Target::Follower),
    Fault::Pause(Target::Leader),
    Fault::Stall(Target::Leader),
    Fault::CutOff(Target::Leader),
    Fault::Reset(Target::Follower),
    Fault::LosesSent(Target::Leader),
    Fault::LosesReceived(Target::Leader),
    Fault::Bridge,
    Fault::Flap,
    Fault::Delay,
];
/// Faults with three members in network namespaces, if this is root.
const IN_NAMESPACES: [Fault; 3] = [
    Fault::CutOff(Target::Leader),
    Fault::LosesSent(Target::Leader),
    Fault::LosesReceived(Target::Follower),
];
const WITH_FIVE: [Fault; 5] = [
    Fault::Kill(Target::Minority),
    Fault::Pause(Target::Minority),
    Fault::CutOff(Target::Minority),
    Fault::Bridge,
    Fault::Flap,
];
/// How often the leader is killed, and how often it is terminated.
const KILLS: u32 = 20;
const TERMINATIONS: u32 = 5;
/// Rounds per cluster in a soak.
const ROUNDS: usize = 20;

/// The suite `cluster`.
pub(crate) fn suite(server: &Path) -> Result<String> {
    soak(Program::Quorate, server, 0, fastrand::u64(..))
}

/// The suite `kill`.
pub(crate) fn kill_suite(server: &Path) -> Result<String> {
    kills(server, KILLS, fastrand::u64(..))
}

/// Runs a test with a seed, which it prints and adds to the error.
fn seeded<T>(seed: u64, test: impl Future<Output = Result<T>>) -> Result<T> {
    println!("seed {seed}");
    let done = grpc::runtime()?.block_on(test);
    done.with_context(|| format!("seed {seed}"))
}

/// Repeatedly kills a cluster of one under load. No other member has a copy.
pub(crate) fn kills(server: &Path, rounds: u32, seed: u64) -> Result<String> {
    let counts = seeded(seed, async {
        let mut rng = Rng::with_seed(seed);
        let setup = Setup {
            // Limits the downtime of a kill.
            election: Duration::from_millis(100),
            ..setup(Program::Quorate, server, 1, Kind::Proxies)?
        };
        let mut cluster = Cluster::start(setup).await?;
        let mut counts = Counts::default();
        for _ in 0..rounds {
            let load = Load {
                v3_clients: 6,
                v2_clients: 6,
                calm: Duration::from_millis(rng.u64(10..500)),
                longest_pause_ms: 0,
                longest_value: 192 << 10,
                ..Load::default()
            };
            counts += one(&mut cluster, Fault::Kill(Target::Leader), load, &mut rng).await?;
        }
        Ok(counts)
    })?;
    let (answered, revisions) = (counts.answered, counts.revisions);
    Ok(format!(
        "{answered} answers and {revisions} revisions while a server was killed {rounds} times"
    ))
}

/// The suite `members`.
pub(crate) fn members(server: &Path) -> Result<String> {
    let seed = fastrand::u64(..);
    seeded(seed, async {
        let counts = grow(Program::Quorate, server, Absence::Short, seed).await?;
        let setup = setup(Program::Quorate, server, 3, Kind::Proxies)?;
        let paused = standstill::check(&mut Cluster::start(setup).await?).await?;
        let answered = counts.answered;
        Ok(format!(
            "{answered} answers while members changed; {paused}"
        ))
    })
}

/// The suite `upgrade`.
pub(crate) fn upgrade(server: &Path) -> Result<String> {
    let Some(old) = released::server()? else {
        let missing = "the release's source is not in this clone: git fetch --unshallow";
        return Err(Skipped(missing.to_owned()).into());
    };
    let seed = fastrand::u64(..);
    let counts = seeded(seed, async {
        let cluster = Cluster::start(setup(Program::Quorate, &old, 3, Kind::Proxies)?).await?;
        upgrade::run(cluster, (&old, server), &mut Rng::with_seed(seed)).await
    })?;
    let answered = counts.answered;
    Ok(format!(
        "{answered} answers while members were upgraded and rolled back"
    ))
}

async fn grow(program: Program, server: &Path, absence: Absence, seed: u64) -> Result<Counts> {
    let setup = setup(program, server, grow::PLACES, Kind::Proxies)?;
    grow::run(setup, absence, &mut Rng::with_seed(seed)).await
}

/// All checks once, within three minutes.
async fn short(program: Program, server: &Path, seed: u64) -> Result<String> {
    let mut rng = Rng::with_seed(seed);
    let mut counts = Counts::default();
    let mut cluster = Cluster::start(setup(program, server, 3, Kind::Proxies)?).await?;
    for fault in WITH_THREE {
        counts += one(&mut cluster, fault, Load::default(), &mut rng).await?;
    }
    let figures = failovers(&mut cluster).await?;
    let asked = cut_off(&mut cluster).await?;
    let stalled = match program {
        Program::Quorate => stall::check(&mut cluster).await?,
        Program::Etcd => "no disk of an etcd was stalled".to_owned(),
    };
    drop(cluster);
    let mut cluster = Cluster::start(setup(program, server, 5, Kind::Proxies)?).await?;
    for fault in WITH_FIVE {
        counts += one(&mut cluster, fault, Load::default(), &mut rng).await?;
    }
    drop(cluster);
    let mut faults = WITH_THREE.len() + WITH_FIVE.len();
    if kinds().contains(&Kind::Namespaces) {
        let mut cluster = Cluster::start(setup(program, server, 3, Kind::Namespaces)?).await?;
        for fault in IN_NAMESPACES {
            counts += one(&mut cluster, fault, Load::default(), &mut rng).await?;
        }
        faults += IN_NAMESPACES.len();
    }
    Ok(format!(
        "{} answers under {faults} faults; {asked}; {stalled}; {figures}",
        counts.answered
    ))
}

/// Isolates the leader, then a follower, and checks their responses.
async fn cut_off(cluster: &mut Cluster) -> Result<String> {
    let leader = cluster.leader().await?;
    let checked = cutoff::check(cluster, leader).await;
    checked.context("a leader that is cut off")?;
    let follower = (cluster.leader().await? + 1) % cluster.len();
    let checked = cutoff::check(cluster, follower).await;
    checked.context("a follower that is cut off")
}

/// Stops the leader repeatedly, and returns how long no write was accepted.
async fn failovers(cluster: &mut Cluster) -> Result<String> {
    let election = cluster.setup.election;
    let killed = failover::measure(cluster, End::Kill, KILLS).await?;
    println!("no writes after SIGKILL: {killed:?}");
    let terminated = failover::measure(cluster, End::Terminate, TERMINATIONS).await?;
    println!("no writes after SIGTERM: {terminated:?}");
    Ok(format!(
        "no writes for {:.0?} after a leader's SIGKILL (median of {KILLS}; 2 election timeouts are \
         {:.0?}), for {:.0?} after SIGTERM",
        failover::median(&killed),
        election * 2,
        failover::median(&terminated),
    ))
}

/// Injects random faults into clusters of three and five members in turn, for `minutes`. If that is 0, runs the suite
/// once. Returns a summary.
pub(crate) fn soak(program: Program, server: &Path, minutes: u64, seed: u64) -> Result<String> {
    seeded(seed, async {
        if minutes == 0 {
            return short(program, server, seed).await;
        }
        println!("{:?}", grow(program, server, Absence::Long, seed).await?);
        let until = Instant::now() + Duration::from_secs(minutes * 60);
        let mut rng = Rng::with_seed(seed);
        let mut counts = Counts::default();
        let kinds = kinds();
        for turn in 0.. {
            let (members, kind) = (3 + turn % 2 * 2, kinds[turn / 2 % kinds.len()]);
            let mut cluster = Cluster::start(setup(program, server, members, kind)?).await?;
            for _ in 0..ROUNDS {
                if Instant::now() >= until {
                    return Ok(format!("{counts:?}"));
                }
                let fault = Fault::ALL[rng.usize(..Fault::ALL.len())];
                counts += one(&mut cluster, fault, Load::default(), &mut rng).await?;
            }
        }
        unreachable!("the turns do not end by themselves")
    })
}

async fn one(cluster: &mut Cluster, fault: Fault, load: Load, rng: &mut Rng) -> Result<Counts> {
    let since = Instant::now();
    let name = format!("{} members, {fault:?}", cluster.len());
    let counts = round::run(cluster, &fault, load, rng).await;
    let counts = counts.with_context(|| name.clone())?;
    println!("{name}: {:.1?}, {counts:?}", since.elapsed());
    Ok(counts)
}

/// The networks available here.
fn kinds() -> Vec<Kind> {
    let mut kinds = vec![Kind::Proxies];
    match rustix::process::geteuid().is_root() {
        true => kinds.push(Kind::Namespaces),
        false => println!("not root: no namespaces"),
    }
    kinds
}

fn setup(program: Program, server: &Path, members: usize, network: Kind) -> Result<Setup> {
    Ok(Setup {
        program,
        server: server.to_owned(),
        network,
        dir: workspace::empty_dir(&format!("cluster-{members}"))?,
        members,
        election: Duration::from_millis(500),
    })
}
