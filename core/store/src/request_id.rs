//! The identity of a request, by which a member finds the client of a command.

/// Identifies a request in the cluster.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct RequestId {
    /// The member that received the request.
    pub member: u64,
    /// The member's number of starts at that time.
    pub incarnation: u64,
    /// Number of the request since that start.
    pub counter: u64,
}
