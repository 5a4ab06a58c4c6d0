//! A member with room on its disk postpones the checkpoints of a large store. A clean stop must
//! take the postponed one, so that the next start need not replay a long log.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use prost::Message;
use quorate_load::{DIGITS, Generator, Keys, Spread, Template, Until, Work};
use quorate_programs::workspace;
use quorate_testkit::{Member, grpc, server, single};

const CLIENTS: Spread = Spread::single_clients(16);
/// The keys are long, so that few of them make a checkpoint of 40 MB.
const KEYS: u32 = 10_000;
const KEY_BYTES: usize = 4_000;
/// The values of one round are 1 MB together.
const VALUE_BYTES: usize = 10_000;
const VALUES_PER_ROUND: u32 = 100;

#[test]
fn a_clean_stop_takes_the_postponed_checkpoint() -> Result<()> {
    let mut member = single(&server(), &[]);
    put(&member, &format!("{DIGITS}{}", "k".repeat(KEY_BYTES)), 0, KEYS)?;
    let put_megabyte = || put(&member, DIGITS, VALUE_BYTES, VALUES_PER_ROUND);
    let checkpoint_bytes = || member.metric("quorate_checkpoint_bytes").unwrap_or(0.0) as usize;
    let mut megabytes = 0;
    while checkpoint_bytes() < KEYS as usize * KEY_BYTES {
        ensure!(megabytes < 1_000, "no checkpoint has all keys");
        put_megabyte()?;
        megabytes += 1;
    }

    // The next checkpoint is postponed once the log has grown by the length of the last one, and is
    // due at four times that length.
    let before = newest_checkpoint(&member)?;
    for _ in 0..2 * checkpoint_bytes() / 1_000_000 {
        put_megabyte()?;
    }
    ensure!(newest_checkpoint(&member)? == before, "the checkpoint was not postponed");
    member.stop();
    ensure!(newest_checkpoint(&member)? > before, "the stop has taken no checkpoint");
    Ok(())
}

fn put(member: &Member, key: &str, value_bytes: usize, count: u32) -> Result<()> {
    let request = grpc::put(key, vec![b'v'; value_bytes]);
    let template = Template::grpc("/etcdserverpb.KV/Put", &request.encode_to_vec(), 0);
    let mut clients = Generator::connect(member.client.number, CLIENTS, &template)?;
    let keys = Keys::Each((0..count).collect());
    let report = clients.run(&Work::closed(template, keys, Until::Count(count.into())))?;
    ensure!(report.failed == 0, "{} puts failed", report.failed);
    Ok(())
}

/// The names of checkpoints sort by their index.
fn newest_checkpoint(member: &Member) -> Result<PathBuf> {
    workspace::files(&member.data_dir(), "checkpoint")?.pop().context("no checkpoint")
}
