//! Tests that precede a release: the packages, the guide's commands, and an upgrade.
//!
//! `cargo xtask packages` runs them, and `cargo xtask release` does so with the programs and
//! packages that are published.

mod guide;
mod packages;
mod upgrade;
