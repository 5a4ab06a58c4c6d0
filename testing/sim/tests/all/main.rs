//! Tests the log, a single member and clusters in the simulator.

mod backup;
mod cluster;
mod disk;
mod explore;
mod lifecycle;
mod limits;
mod log;
mod member;
mod migration;
mod seeds;
mod streams;
mod sweep;

/// Whether tests have their long form, as in `full.rs`.
const IS_FULL: bool = false;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
