//! The scenarios of clusters with all their seeds: `cargo test --test full`.

mod cluster;

const IS_FULL: bool = true;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
