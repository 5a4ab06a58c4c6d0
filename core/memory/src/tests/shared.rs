//! Short buffers that many watchers share must not keep memory from other calls.

use alloc::vec::Vec;

use crate::{Claim, Event, Ledger, Owner, Purpose, STALL_MS, SharedBuffer};

const CAPACITY: u64 = 16 << 20;

/// Lets each client stall on another buffer, until no more fit. Returns the number of clients.
fn fill_with_stalled_clients(ledger: &mut Ledger) -> u64 {
    let mut client = 0;
    loop {
        let id = ledger.open(Owner::Anyone, client, Purpose::Output);
        if ledger.try_share(id, SharedBuffer { address: client, bytes: 60_000 }, 0).is_err() {
            ledger.close(id, 0);
            return client;
        }
        ledger.await_client(id, Some(0));
        client += 1;
    }
}

/// Clients that do not read cannot keep the pool from other calls (MEMORY-4).
#[test]
fn clients_that_stall_on_short_buffers_are_disconnected() {
    let mut ledger = Ledger::new(CAPACITY);
    let clients = fill_with_stalled_clients(&mut ledger);
    let work = ledger.open(Owner::Anyone, clients, Purpose::Work);
    ledger.claim(work, Claim { bytes: 1 << 20, held_bytes: 0, deadline_ms: 2 * STALL_MS }, 0);
    ledger.tick(STALL_MS - 1);
    assert_eq!(ledger.take_events(), []);
    ledger.tick(STALL_MS + 100);
    let revoked: Vec<_> = (0..clients).map(Event::Revoked).collect();
    assert_eq!(ledger.take_events(), revoked);
}

/// Shared buffers use only half of the margin for resident memory (MEMORY-1).
#[test]
fn shared_buffers_leave_a_margin_for_new_calls() {
    let mut ledger = Ledger::new(CAPACITY);
    // Output alone never exceeds the capacity.
    let work = ledger.open(Owner::Anyone, u64::MAX, Purpose::Work);
    ledger.try_resize(work, CAPACITY / 2, 0).unwrap();
    let clients = fill_with_stalled_clients(&mut ledger);
    assert!(ledger.total_bytes() > CAPACITY);
    let calls = ledger.open(Owner::Anyone, clients, Purpose::Resident);
    assert_eq!(ledger.try_resize(calls, CAPACITY / 32, 0), Ok(()));
}
