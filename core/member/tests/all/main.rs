//! Tests one member's state machines through their inputs and effects.

#[path = "../../../store/tests/all/allocator.rs"]
mod allocator;
mod auth_memory;
mod cold;
mod common;
mod expiry;
mod forged;
mod handshake;
mod join;
mod leader;
mod log_writer;
mod mirror;
mod purge;
mod repair;
mod slices;
mod startup;
