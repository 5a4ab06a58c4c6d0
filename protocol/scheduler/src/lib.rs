//! Shares a member's threads and memory among its tenants, and among long reads.
//!
//! One thread serves many connections, and its runtime polls their tasks in the order of their
//! wake-ups. A tenant with a thousand connections, or with one expensive read after the other,
//! would delay all other clients. `quorate_accounts` decides who waits or gives way, but has no
//! clocks or tasks. This crate takes the measurements for it, and enforces its decisions:
//!
//! | what is shared | call | effect |
//! |---|---|---|
//! | a thread, by connections | [`in_slices`] | each poll is measured; a busy tenant waits |
//! | a thread, by long reads | [`long_read_turn`] | other tasks run between two steps of a read |
//! | other threads | [`charged`] | their CPU time counts for the tenant |
//! | buffers | [`MemoryCharge`] | a request is refused, or the largest connections are closed |
//!
//! A member has one [`Ledger`], in which it opens the [`Account`]s of its tenants. Each connection
//! has a [`ConnectionAccount`], which joins one of them once a request selects a tenant.
//!
//! Handlers pass none of this along. The connection's task runs in [`ConnectionAccount::scope`],
//! where the functions above find its account. The queue of long reads and the current slice belong
//! to the thread, so the tasks of connections need a runtime that keeps them on one thread.
//!
//! A cluster without tenants measures and charges nothing, and only its long reads take turns.
//! This crate knows no sockets, protocols or keys.

mod charge;
mod connection;
mod ledger;
mod turns;

pub use charge::{MemoryCharge, charged};
pub use connection::ConnectionAccount;
pub use ledger::{Account, Ledger};
pub use turns::{
    Waiter, await_rest, has_response_room, in_slices, is_paused, is_slice_over, long_read_turn,
    response_room, serves_tenants, share_thread, thread_turn, turn_of, while_room,
    without_long_reads,
};
