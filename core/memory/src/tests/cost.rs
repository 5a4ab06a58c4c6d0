//! Crowds that wait for the pool (MEMORY-5).

use alloc::format;
use alloc::vec::Vec;

use crate::steps::STEPS;
use crate::{Claim, Event, HoldId, Ledger, Owner, Purpose, STALL_MS, SharedBuffer, TURN_MS};

const MIB: u64 = 1 << 20;
const CAPACITY: u64 = 64 * MIB;

fn one_owner(_: u64) -> Owner {
    Owner::Anyone
}

/// Later users have lower names, which must not put them first.
fn one_user_each(number: u64) -> Owner {
    Owner::User(format!("{:06}", 100_000 - number).into())
}

fn claim(ledger: &mut Ledger, owner: Owner, client: u64, bytes: u64, now_ms: u64) -> HoldId {
    let id = ledger.open(owner, client, Purpose::Work);
    ledger.claim(id, Claim { bytes, held_bytes: 1, deadline_ms: u64::MAX }, now_ms);
    id
}

/// Returns a ledger in which `count` calls wait for 40 MiB each, in the order of their arrival, and
/// the hold that they wait for.
fn crowd(count: u64, owner: fn(u64) -> Owner) -> (Ledger, Vec<HoldId>, HoldId) {
    let mut ledger = Ledger::new(CAPACITY);
    let first = claim(&mut ledger, Owner::Anyone, count, 40 * MIB, 0);
    assert_eq!(ledger.take_events(), [Event::Granted(first)]);
    let waiters = (0..count).map(|client| claim(&mut ledger, owner(client), client, 40 * MIB, 0));
    let waiters = waiters.collect();
    (ledger, waiters, first)
}

/// The steps of one operation of each kind, while a crowd waits.
fn steps_beside_a_crowd(count: u64, owner: fn(u64) -> Owner) -> u64 {
    let (mut ledger, waiters, first) = crowd(count, owner);
    let now_ms = TURN_MS;
    ledger.tick(now_ms);
    STEPS.set(0);
    let small = claim(&mut ledger, owner(count), count, MIB, now_ms);
    assert_eq!(ledger.take_events(), [Event::Granted(small)]);
    assert_eq!(ledger.try_resize(small, 2 * MIB, now_ms), Ok(()));
    ledger.charge(small, MIB, now_ms);
    ledger.await_client(small, Some(now_ms));
    ledger.set_capacity(CAPACITY - MIB, now_ms);
    assert!(ledger.needs_ticks(now_ms));
    ledger.tick(now_ms + 2 * STALL_MS);
    assert_eq!(ledger.take_events(), [Event::Revoked(count)]);
    for id in [small, waiters[waiters.len() / 2], first] {
        ledger.close(id, now_ms + 2 * STALL_MS);
    }
    assert_eq!(ledger.take_events(), [Event::Granted(waiters[0])]);
    STEPS.get()
}

#[test]
fn memory_5_an_operation_costs_about_the_same_beside_a_hundred_times_the_waiters() {
    for owner in [one_owner, one_user_each] {
        let few_steps = steps_beside_a_crowd(100, owner);
        let many_steps = steps_beside_a_crowd(10_000, owner);
        assert!(many_steps <= 2 * few_steps, "{few_steps} and {many_steps} steps");
    }
}

/// The steps in which a crowd arrives, and each of its calls gets the memory in turn.
fn steps_to_serve_a_crowd(count: u64, owner: fn(u64) -> Owner) -> u64 {
    STEPS.set(0);
    let (mut ledger, waiters, mut holder) = crowd(count, owner);
    for (now_ms, waiter) in (TURN_MS..).zip(waiters) {
        ledger.tick(now_ms);
        ledger.close(holder, now_ms);
        assert_eq!(ledger.take_events(), [Event::Granted(waiter)]);
        holder = waiter;
    }
    STEPS.get()
}

#[test]
fn memory_5_a_crowd_is_served_in_order_and_in_nearly_linear_time() {
    for owner in [one_owner, one_user_each] {
        let few_steps = steps_to_serve_a_crowd(500, owner);
        let many_steps = steps_to_serve_a_crowd(5_000, owner);
        assert!(many_steps <= 20 * few_steps, "{few_steps} and {many_steps} steps");
    }
}

#[test]
fn a_shared_buffer_counts_once_until_its_last_client_is_disconnected() {
    let mut ledger = Ledger::new(CAPACITY);
    let buffer = SharedBuffer { address: 1, bytes: 40 * MIB };
    let mut holds = Vec::new();
    for client in 0..1_000 {
        let id = ledger.open(one_user_each(client % 10), client, Purpose::Output);
        assert_eq!(ledger.try_share(id, buffer, 0), Ok(()));
        ledger.await_client(id, Some(0));
        holds.push(id);
    }
    // All but one client read it, including the first.
    let stalled = holds.remove(500);
    holds.into_iter().for_each(|id| ledger.close(id, 0));
    assert_eq!(ledger.total_bytes(), 40 * MIB);

    let waiter = claim(&mut ledger, Owner::Anyone, 1_000, 40 * MIB, 0);
    ledger.tick(2 * STALL_MS);
    assert_eq!(ledger.take_events(), [Event::Revoked(500)], "MEMORY-3");
    ledger.close(stalled, 2 * STALL_MS);
    assert_eq!(ledger.take_events(), [Event::Granted(waiter)]);
}
