//! The commands that a member proposes at each start, before it is ready.
//!
//! It publishes its name, its client URLs, and the directory and incarnation by which its peers
//! will recognize it.

use quorate_log::Identity;
use quorate_store::{MemberChange, Operation};

use super::hello::storage_id;
use crate::state_machine::StateMachine;

/// The progress of one start.
#[derive(Clone, Debug)]
pub struct Startup {
    member: u64,
    /// The changes that are not applied yet; the last is next.
    changes: Vec<MemberChange>,
}

impl Startup {
    /// Begins a start of this member.
    pub fn new(identity: &Identity, name: String, client_urls: Vec<String>) -> Self {
        let publish = MemberChange::Publish { name, client_urls, storage: storage_id(identity) };
        Self { member: identity.member, changes: vec![publish] }
    }

    /// Finally announces the member's current peer URLs, as one with `--join` does.
    #[must_use]
    pub fn announcing(mut self, peer_urls: Vec<String>) -> Self {
        self.changes.insert(0, MemberChange::Announce { peer_urls });
        self
    }

    /// First makes the member a replica, before the leader could promote it.
    #[must_use]
    pub fn becoming_replica(mut self) -> Self {
        self.changes.push(MemberChange::BecomeReplica);
        self
    }

    /// Whether all commands are applied.
    pub fn is_done(&self) -> bool {
        self.changes.is_empty()
    }

    /// The command to propose until it is applied; if it is refused, the member must stop. `None`
    /// while the member waits for another one's state, because it joins or has lost its log.
    pub fn command(&self, state_machine: &StateMachine, is_quarantined: bool) -> Option<Operation> {
        let (id, change) = (self.member, self.changes.last()?.clone());
        (state_machine.applied().0 > 0 && !is_quarantined)
            .then_some(Operation::Member { id, change })
    }

    /// Notes that [`Self::command`] was applied.
    pub fn applied(&mut self) {
        self.changes.pop();
    }
}
