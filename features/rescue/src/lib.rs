//! Starts a new cluster from the data that is left of an old one.

mod directory;
mod restoration;

pub use directory::{ClusterId, FirstState, NewCluster, NewMember, WriteError};
pub use restoration::{Restoration, RestoreSettings};
