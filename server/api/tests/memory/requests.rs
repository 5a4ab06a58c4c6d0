//! No call allocates more than it has reserved, whatever its request.
//!
//! This counts the threads of the clients' connections. Raft, apply and the log have other threads
//! and fixed shares.

use quorate_embedded::{Member, block_on};
use quorate_net::Counters;
use quorate_net::memory::Purpose;
use quorate_testkit::sweep::{self, Case, Client, Fixture};
use quorate_testkit::{grpc, wait_until};

use crate::{allocator, gateway_path};

/// What a call may allocate beyond its reservation: the buffers of its connection and its thread,
/// and what one step needs for a moment.
const UNRESERVED_BYTES: i64 = 1 << 20;
/// The cache of events has a fixed size. It may have one more event before it is cleared.
const EVENT_CACHE_BYTES: i64 = (4 + 3) << 20;

/// Whether all calls have ended, and at most `max_resident_bytes` are left.
fn is_idle(network: &Counters, max_resident_bytes: u64) -> bool {
    let resident_bytes = network.memory.usage().bytes[Purpose::Resident as usize];
    let reserved_bytes = network.memory.reserved_bytes();
    network.connections.count() == 0 && reserved_bytes <= resident_bytes.min(max_resident_bytes)
}

/// Sends a case. Returns what is wrong with it.
fn check(client: &Client, case: &Case, network: &Counters) -> Option<String> {
    // Only the plan of an undo may stay. The task of a lock ends a little after its connection.
    let may_keep_plan = case.path.to_lowercase().contains("inspect/");
    let max_resident_bytes = if may_keep_plan { u64::MAX } else { network.memory.reserved_bytes() };
    let (outcome, cost) = allocator::measure(|| {
        let outcome = grpc::runtime().expect("a runtime").block_on(client.send(case));
        wait_until("the end of the call", || is_idle(network, max_resident_bytes));
        outcome
    });
    let excess_bytes = cost.client_peak_bytes;
    let is_watch = case.path.ends_with("Watch/Watch") || case.path == "/v3/watch";
    // A command stays in Raft's cache, which has a fixed share. The WebSocket library allocates the
    // length that a frame announces, but touches only what arrives.
    let mut copy_bytes = case.body.len() as i64;
    if case.path.to_lowercase().ends_with("resign") {
        // Its command has the key twice: in the comparison, and in the deletion.
        copy_bytes *= 2;
    }
    let allowed_bytes =
        UNRESERVED_BYTES + copy_bytes + if is_watch { EVENT_CACHE_BYTES } else { 0 };
    if excess_bytes > allowed_bytes {
        return Some(format!("{case}: {} KiB beyond its reservation", excess_bytes >> 10));
    }
    match outcome {
        Ok(_) if case.min_bytes == 0 => None,
        Ok(outcome) if outcome.bytes >= case.min_bytes && outcome.error.is_none() => None,
        outcome => Some(format!("{case}: {outcome:?}")),
    }
}

fn sweep(port: u16, network: &Counters) {
    let fixture =
        grpc::runtime().expect("a runtime").block_on(Fixture::write(port)).expect("the keys");
    let cases = sweep::cases(&fixture, gateway_path);
    wait_until("the end of the call", || is_idle(network, 0));
    let client = Client { port, ..Client::default() };
    let faults: Vec<_> = cases.iter().filter_map(|case| check(&client, case, network)).collect();
    println!("{} calls", cases.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn no_call_allocates_more_than_it_has_reserved() {
    let _turn = allocator::begin_test();
    block_on(async {
        let member = Member::start_with(|config| {
            config.member.memory_limit_bytes = Some(128 << 20);
            config.member.unsafe_no_fsync = true;
        });
        let member = member.await;
        let network = member.node.metrics().network.clone();
        allocator::count_reservations(&network);
        let port = member.client.address.port();
        tokio::task::spawn_blocking(move || sweep(port, &network)).await.unwrap();
        member.stop().await;
    });
}
