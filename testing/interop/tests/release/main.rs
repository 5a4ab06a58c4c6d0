//! Tests that precede a release: the packages, the guide's commands, and an upgrade.
//!
//! `cargo xtask packages` runs them, and `cargo xtask release` does so with the programs and
//! packages that are published. `cargo xtask nightly` runs those that start from the last release.

mod guide;
mod packages;
mod released_guide;
mod upgrade;
