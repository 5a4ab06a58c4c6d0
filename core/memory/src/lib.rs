//! The one account of a member's memory: who may allocate how much, who waits, and who is
//! disconnected. It has no clock and no I/O. The server (`net::memory`) and the simulator pass in
//! the time, and perform its [`Event`]s.
//!
//! # How it works
//!
//! The *capacity* is the memory limit minus the state. Before a call allocates a large buffer, it
//! takes a *hold* of that size, and closes the hold when the buffer is freed. Small calls draw on
//! an allowance of their connection, and so never wait: probes, logins and renewals are among them.
//! Raft, apply and the log do not use the [`Ledger`] at all.
//!
//! 1. **Shares.** Each [`Owner`] may hold a part of the capacity. What exceeds that part is refused
//!    at once.
//! 2. **Turns.** Work that does not fit waits. The owner that holds least goes first, and its calls
//!    go in the order of their arrival. A call keeps later ones back for [`TURN_MS`]. After that,
//!    smaller ones may pass it, so that one long search does not stop all lists.
//! 3. **Deadlocks.** A call may wait while it holds memory, for example its request. If only
//!    waiting calls could free enough, the newest of them is refused.
//! 4. **Slow clients.** A hold can wait for its client, to send or to read. If that takes too long
//!    while others lack the memory, the client is disconnected. Otherwise it may take its time.
//! 5. **Shared buffers.** Many watchers send the same event from one [`SharedBuffer`]. It counts
//!    once for the pool and once for each owner, until the last of their holds is closed. Each
//!    client that keeps it alive can be disconnected for it.
//!
//! MEMORY-1: no hold is granted beyond the capacity or its owner's share. Only input, renewals
//!     and resident memory may exceed these, by a sixteenth each. Shared buffers may use the first
//!     half of the margin for resident memory.
//! MEMORY-2: a call that waits is granted or refused by its deadline, and never waits for calls
//!     that wait for it.
//! MEMORY-3: a client is disconnected only if it is overdue while others lack memory, or if the
//!     memory that could not be refused is far beyond a limit.
//! MEMORY-4: no user can keep the memory from another one, whether by taking all of it, or by not
//!     reading.
//! MEMORY-5: an operation takes logarithmic time for each hold whose state it changes, however many
//!     others wait, and however many owners there are. A new capacity also visits the owners that
//!     have reached their share.
//!
//! Source: docs/decisions/030-memory-account.md.
//!
//! # Example
//!
//! ```
//! use quorate_memory::{Claim, Event, Ledger, Owner, Purpose};
//!
//! let mut ledger = Ledger::new(100 << 20);
//! let claim = Claim { bytes: 60 << 20, held_bytes: 0, deadline_ms: 7_000 };
//! let first = ledger.open(Owner::Anyone, 1, Purpose::Work);
//! let second = ledger.open(Owner::Anyone, 2, Purpose::Work);
//! ledger.claim(first, claim, 0);
//! ledger.claim(second, claim, 0);
//! assert_eq!(ledger.take_events(), [Event::Granted(first)]);
//! ledger.close(first, 10);
//! assert_eq!(ledger.take_events(), [Event::Granted(second)]);
//! ```

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod account;
mod clients;
mod hold;
mod ledger;
mod owners;
mod queue;
mod size_tree;
mod steps;
#[cfg(test)]
mod tests;
mod timers;
mod totals;

pub use account::{Owner, Purpose, Refusal};
pub use hold::{Claim, HoldId, STALL_MS, SharedBuffer};
pub use ledger::{Event, Ledger, TURN_MS};
