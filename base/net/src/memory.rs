//! Reserves memory before it is allocated. [`quorate_memory`] decides who gets it, and explains
//! how.
//!
//! A connection passes a [`CallMemory`] to the handler of each call, and the handler passes it on
//! to everything that reads the store or proposes a write.
//!
//! | a handler that | calls |
//! |---|---|
//! | knows what its next step needs | [`CallMemory::reserve`] |
//! | finds that out while it has the store locked | [`CallMemory::cover`]; the reader repeats it |
//! | returns a body that reserves memory | [`CallMemory::share`] |
//! | keeps memory for longer | [`Client::reservation`] |
//! | sends a buffer that other calls send, too | [`Client::try_share`] |
//! | starts a thread that finds out what it needs | [`Client::blocking_reserve`] |
//!
//! What a call has reserved ends with the next piece of its response. A long piece then takes a
//! reservation of its own length along, until it is sent or dropped. Short ones count for their
//! connection, as do the calls themselves.
//!
//! Every [`Reservation`] belongs to a [`Client`]. Work that has no connection must say so, with
//! [`CallMemory::for_member`].

mod call;
mod connection;
mod reservation;

pub use crate::pool::Usage;
pub use call::{CallMemory, json_bytes};
pub(crate) use connection::{ConnectionCharge, ConnectionUsage};
pub use quorate_memory::{Purpose, Refusal};
pub use reservation::{Client, Reservation, Room};

/// The memory of a member that its state leaves to the requests.
pub type Pool = crate::pool::Pool<crate::open::OpenConnection>;

/// A step of a call may allocate this many bytes without a reservation. It is on its thread alone,
/// and what it leaves counts for its connection.
pub const ALLOWANCE_BYTES: u64 = 64 << 10;

#[cfg(test)]
pub(crate) mod tests;
