//! Replication progress of the other members, and quorums.

/// Replication progress of another member, as known to the leader.
#[derive(Clone, Copy, Debug)]
pub struct PeerProgress {
    /// Its id.
    pub member: u64,
    /// Last index that it is known to have.
    pub matched: u64,
    /// Index of the next entry that it will be sent. Always above `matched`.
    pub next: u64,
    /// It was heard from within about one election timeout.
    pub is_active: bool,
    /// It is being sent the state.
    pub gets_state: bool,
}

pub(crate) fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// Whether the voters are a quorum without the member `local_id`, and so can send it their state.
pub(crate) fn others_are_quorum(voters: impl Iterator<Item = u64>, local_id: u64) -> bool {
    let (local, others): (Vec<u64>, Vec<u64>) = voters.partition(|id| *id == local_id);
    others.len() >= quorum(local.len() + others.len())
}
