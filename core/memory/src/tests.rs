//! Tests of the ledger's indexes and shared buffers. The simulator tests its other rules,
//! with clients.

mod cost;
mod plain;
mod random;
mod shared;
