//! Measures a migration, beside the time that etcd needs to send the same keys to a client that
//! discards them.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use prost::Message as _;

use super::cases::{VALUE_BYTES, put_random};
use super::pair::{self, Side};
use quorate_testkit::{Process, grpc};

const KEYS: u32 = 1_000_000;
const ROUNDS: usize = 5;

/// Prints the figures of each round.
pub(super) fn measure(server: &Path, etcd: &Path) -> Result<()> {
    println!("writing {KEYS} keys to etcd, in random order");
    let etcd = Side::start("etcd", etcd, 1)?;
    pair::fill_shuffled(&etcd, put_random(VALUE_BYTES), KEYS)?;
    let all = grpc::range_between("\0", "\0");
    for _ in 0..ROUNDS {
        let range = etcd.discard("KV/Range", &all.encode_to_vec())?;
        let snapshot = etcd.discard("Maintenance/Snapshot", &[])?;
        let copy = copy(&etcd, &Side::start("quorate", server, 1)?);
        println!(
            "  copy {copy:.2?}: {:.2} times etcd's range ({range:.2?}), {:.2} times its snapshot ({snapshot:.2?})",
            copy.div_duration_f64(range),
            copy.div_duration_f64(snapshot)
        );
    }
    Ok(())
}

/// The time until `quorate migrate` says that the copy is complete.
fn copy(etcd: &Side, quorate: &Side) -> Duration {
    let began = Instant::now();
    Process::spawn(&mut pair::migration(etcd, quorate)).wait_for_log("the copy is complete");
    began.elapsed()
}
