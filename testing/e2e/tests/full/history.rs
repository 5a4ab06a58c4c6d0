//! Clients write faster than the server purges old revisions. The history must stay within its
//! memory limit.

use std::time::Duration;

use anyhow::{Result, ensure};
use prost::Message;
use quorate_load::{DIGITS, Generator, Keys, Spread, Template, Until, Work};
use quorate_proto::etcdserverpb::request_op::Request;

use quorate_testkit::{grpc, os, server, single, size};

/// Puts per txn: etcd's maximum.
const PUTS: u32 = 128;
/// Number of different keys.
const KEYS: u32 = 1_000;
const CLIENTS: Spread = Spread::single_clients(64);
const BOUND: &str = "--history-memory-bytes=33554432";
/// Memory limit of the process: the history's limit, its growth between two checks, the index, and
/// requests in flight.
const MEMORY_MIB: u64 = 256;

#[test]
fn the_history_stays_within_its_memory_limit() -> Result<()> {
    let member = single(&server(), &[BOUND]);
    let time = Duration::from_secs(size(5, 40));
    let txn = txn();
    let mut clients = Generator::connect(member.client.number, CLIENTS, &txn)?;
    let report = clients.run(&Work::closed(txn, Keys::Any(KEYS), Until::Elapsed(time)))?;
    let mib = os::anonymous_kib(member.pid())? >> 10;
    let done = report.done * u64::from(PUTS);
    ensure!(report.failed == 0, "{} txns failed", report.failed);
    ensure!(mib <= MEMORY_MIB, "{mib} MiB of memory after {done} changes, more than {MEMORY_MIB}");
    Ok(())
}

fn txn() -> Template {
    let put = |number| Request::RequestPut(grpc::put(format!("{number}/{DIGITS}"), ""));
    let txn = grpc::txn((0..PUTS).map(put));
    Template::grpc("/etcdserverpb.KV/Txn", &txn.encode_to_vec(), 0)
}
