//! The real object stores of a backup: a directory, S3, Google Cloud Storage and Azure.
//!
//! [`Location`] opens one as a [`quorate_backup::Repository`]. This crate sends the requests, and
//! adds checksums and encryption (BACKUP-1). It decides nothing about what is written.

mod buffer;
mod client;
pub mod compression;
mod earlier;
mod envelope;
mod key_check;
mod listing;
mod location;
mod provider;
mod scratch;
mod secrets;
mod unread;
mod wait;

pub use buffer::ReserveMemory;
pub use key_check::KeyCheck;
pub use location::Location;
pub use scratch::ScratchDisk;
pub use secrets::set_default_variables;
pub use wait::{await_target, wall_clock};

#[cfg(test)]
mod tests;
