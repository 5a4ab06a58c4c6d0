//! The random id of a data directory.

use core::fmt;

/// The random id of a data directory.
///
/// Every file in the directory contains it, so that a file from another directory is detected. It
/// is a secret that authenticates the member to its peers: never show it to clients.
#[derive(Clone, Copy, Eq, Hash, PartialEq)]
pub struct DirectoryId(pub [u8; 16]);

impl fmt::Debug for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
