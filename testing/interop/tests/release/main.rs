//! Tests that precede a release: the packages, the guide's commands, and an upgrade.
//!
//! `cargo xtask release` runs them with the programs and packages that are published.

mod guide;
mod packages;
mod upgrade;
