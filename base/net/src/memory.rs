//! Reserves memory before it is allocated. [`quorate_memory`] decides who gets it, and explains
//! how.
//!
//! Each call has a [`Scope`], which its connection enters whenever it polls the handler or the
//! body. So a handler needs no argument to reserve memory, and a new route is counted without any
//! code of its own:
//!
//! | a handler that | calls |
//! |---|---|
//! | knows what its next step needs | [`reserve`] |
//! | finds that out while it has the store locked | [`cover`]; the reader waits, and repeats it |
//! | keeps memory for longer | [`Reservation`] |
//! | starts a thread that finds out what it needs | [`Client`] |
//!
//! What a call has reserved ends with the next piece of its response. A long piece then takes a
//! reservation of its own length along, until it is sent or dropped. Short ones count for their
//! connection, as do the calls themselves.
//!
//! A task without a connection, such as one of the member itself, never waits and is never refused.

mod connection;
mod reservation;
mod scope;

pub use crate::pool::Usage;
pub(crate) use connection::ConnectionCharge;
pub use quorate_memory::{Purpose, Refusal};
pub use reservation::{Client, Reservation, Room};
pub(crate) use scope::{Scope, note_held};
pub use scope::{
    adopt, charge, conversion_bytes, cover, cover_loaded, expect_conversion, is_short, keep,
    last_refusal, make_resident, poll_cover, reserve, reserve_apart, scoped, share_bytes,
    try_reserve,
};

/// The memory of a member that its state leaves to the requests.
pub type Pool = crate::pool::Pool<crate::open::OpenConnection>;

/// A step of a call may allocate this many bytes without a reservation. It is on its thread alone,
/// and what it leaves counts for its connection.
pub const ALLOWANCE_BYTES: u64 = 64 << 10;

#[cfg(test)]
pub(crate) mod tests;
