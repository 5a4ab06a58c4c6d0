//! Lets `cargo run` and `cargo test` share their compiled crates. It has no code.
//!
//! Cargo compiles a crate again, and everything above it, if tests enable more of its features. So
//! this crate's manifest enables those features for every build of the default members. Builds with
//! `--package quorate`, such as those for the packages, do not get them.
//!
//! The test `the_demo_and_the_tests_share_their_dependencies` says when a line is missing.

// Tells cargo that these dependencies are intended.
use {nix as _, protox as _, tonic as _};
