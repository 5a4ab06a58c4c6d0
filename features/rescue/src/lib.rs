//! Starts a new cluster from the data that is left of an old one.

mod directory;

pub use directory::{ClusterId, FirstState, NewCluster, NewMember, WriteError};
