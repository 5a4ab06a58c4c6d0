//! Tests the APIs, with members in this process.

mod fast_path;
mod metrics;
mod panic_check;
mod reference;
mod reflection;
mod v2_golden;
mod v3;

/// Whether tests have their long form, as in `full.rs`.
const IS_FULL: bool = false;
