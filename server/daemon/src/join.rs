//! `--join`: the sockets, clocks and files around [`quorate_member::join`], which decides.
//!
//! [`wait()`] runs a server until it is a member. While it is one, [`search`] looks for peers whose
//! addresses have changed.

mod address;
pub(crate) mod probe;
mod wait;

use std::time::{Duration, Instant};

use quorate_member::Advice;
use quorate_node::{Node, data_dir};

pub(crate) use address::fill_defaults;
pub(crate) use wait::{JoinError, WaitingServer, blocking, create, wait};

/// Pause between two searches; it doubles up to [`LONGEST_PAUSE`] while peers stay away.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Time without a leader after which the log says what to do, in election timeouts.
const ADVICE_AFTER_ELECTIONS: u32 = 10;

/// Asks the addresses of `--join` for the peers that this member cannot reach.
pub(crate) async fn search(node: &Node) -> ! {
    let members = node.members();
    let config = node.config();
    let mut pause = FIRST_PAUSE;
    let mut had_leader = Instant::now();
    let mut has_advised = false;
    loop {
        if members.is_searching().await {
            // The exchange works both ways: it also tells an empty server that this cluster exists.
            let local_status = members.server_status(None).await;
            let mut round = probe::Round::begin(
                node.peers().tls(),
                &config.join_urls,
                Vec::new(),
                &local_status,
            );
            while let Some(probe) = round.next().await {
                members.note_status(&probe.status, Some(&probe.url)).await;
            }
            pause = (pause * 2).min(LONGEST_PAUSE);
        } else {
            pause = FIRST_PAUSE;
        }
        if node.cluster().status().leader.is_some() {
            // Reset the flag too, so that the advice is logged once per outage.
            had_leader = Instant::now();
            has_advised = false;
        } else if !has_advised
            && had_leader.elapsed() > ADVICE_AFTER_ELECTIONS * config.election_timeout
        {
            has_advised = true;
            let advice = data_dir::advise(Advice::Rescue, &config.data_dir);
            tracing::error!("this member has no leader: `quoratectl doctor` shows why. {advice}");
        }
        tokio::time::sleep(pause).await;
    }
}
