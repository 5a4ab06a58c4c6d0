//! System calls that only Linux has, and their replacements on other Unix systems such as macOS.
//!
//! The modules `linux` and `portable` have the same functions, and this crate exports those of
//! one of them. On Linux, the tests run against both. No other product crate tests the target.
//!
//! Syncing needs no replacement. [`File::sync_all`](std::fs::File::sync_all) and `sync_data` use
//! `F_FULLFSYNC` on macOS, where `fsync` leaves data in the drive's cache. `clippy.toml` therefore
//! forbids the `fsync` and `fdatasync` of rustix and libc.

#[cfg(all(target_os = "linux", any(test, not(feature = "portable"))))]
mod linux;
mod parent;
mod pending_file;
#[cfg(any(test, feature = "portable", not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", allow(unreachable_pub))]
mod portable;
mod random;
mod shared;
#[cfg(test)]
mod tests;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
pub use parent::Parent;
pub use pending_file::PendingFile;
#[cfg(any(feature = "portable", not(target_os = "linux")))]
pub use portable::*;
pub use random::random;
pub use shared::{Usage, effective_user, ignores_signal, set_effective_user, sync_parents};
