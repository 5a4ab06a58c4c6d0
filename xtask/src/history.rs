//! Clients write faster than the server purges old revisions. The history must stay within its memory limit.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use prost::Message;
use quorate_load::{DIGITS, Generator, Keys, Spread, Template, Until, Work};
use quorate_proto::etcdserverpb::request_op::Request;

use crate::member::Member;
use crate::{grpc, workspace};

/// Puts per txn: etcd's maximum.
const PUTS: u32 = 128;
/// Number of different keys.
const KEYS: u32 = 1_000;
const CLIENTS: Spread = Spread::single_clients(64);
const TIME: Duration = Duration::from_secs(40);
const BOUND: &str = "--history-memory-bytes=33554432";
/// Memory limit of the process: the history's limit, its growth between two checks, the index, and requests in flight.
const MEMORY_MIB: u64 = 256;

/// Runs the test, and returns a summary.
pub(crate) fn check(server: &Path) -> Result<String> {
    let dir = workspace::empty_dir("history")?;
    let mut member = Member::start(server, &dir, &[BOUND])?;
    let txn = txn();
    let mut clients = Generator::connect(member.client_port, CLIENTS, &txn)?;
    let report = clients.run(&Work::closed(txn, Keys::Any(KEYS), Until::Elapsed(TIME)))?;
    let most = member.anonymous_kib()? >> 10;
    let done = report.done * u64::from(PUTS);
    ensure!(report.failed == 0, "{} txns failed", report.failed);
    ensure!(
        most <= MEMORY_MIB,
        "{most} MiB of memory after {done} changes, more than {MEMORY_MIB}"
    );
    member.kill()?;
    std::fs::remove_dir_all(&dir)?;
    Ok(format!("{done} changes in txns of {PUTS}, {most} MiB"))
}

fn txn() -> Template {
    let put = |number| Request::RequestPut(grpc::put(format!("{number}/{DIGITS}"), ""));
    let txn = grpc::txn((0..PUTS).map(put));
    Template::grpc("/etcdserverpb.KV/Txn", &txn.encode_to_vec(), 0)
}
