//! Tests of fleet that are too long for `cargo test`, or need root. `cargo xtask e2e` runs them.

mod applications;
mod root;

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-fleet");
