//! The commands that a member proposes at each start, before it is ready.
//!
//! It publishes its name, its client URLs, and the directory and incarnation by which its peers
//! will recognize it. If it has moved, it then records its new peer URLs (ADDRESS-1).

use quorate_log::Identity;
use quorate_store::{MemberChange, MemberInfo, Operation, Role};

use super::Handshake;
use super::hello::storage_id;
use crate::state_machine::StateMachine;

/// The progress of one start.
#[derive(Clone, Debug)]
pub struct Announcement {
    member: u64,
    /// The changes that are not applied yet; the last is next.
    changes: Vec<MemberChange>,
}

impl Announcement {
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

    /// The command to propose until it is applied; if it is refused, call [`Self::refused`]. `None`
    /// while the member waits for another one's state, because it joins or has lost its log.
    pub fn command(&self, state_machine: &StateMachine, is_quarantined: bool) -> Option<Operation> {
        let id = self.member;
        let change = self.changes.last()?.clone();
        (state_machine.applied().0 > 0 && !is_quarantined)
            .then_some(Operation::Member { id, change })
    }

    /// Notes that [`Self::command`] has no result. It is not repeated if the state shows the
    /// result: on slow disks, each repetition would time out, too.
    pub fn timed_out(&mut self, state_machine: &StateMachine, handshake: &Handshake) {
        let membership = state_machine.membership();
        let shows_result = |member: &MemberInfo| match self.changes.last() {
            // If another member has the URL, the update is refused.
            Some(MemberChange::Update { peer_urls }) => {
                peer_urls.iter().any(|url| member.peer_urls.contains(url))
            }
            _ if member.id != self.member => false,
            Some(MemberChange::Publish { storage, .. }) => member.storage == *storage,
            Some(MemberChange::Announce { peer_urls }) => {
                member.peer_urls == *peer_urls && membership.cluster_size().is_some()
            }
            _ => matches!(member.role, Role::Replica | Role::Voter),
        };
        if membership.members().values().any(shows_result) {
            self.applied(handshake);
        }
    }

    /// Notes that [`Self::command`] was applied.
    pub fn applied(&mut self, handshake: &Handshake) {
        let is_published = matches!(self.changes.pop(), Some(MemberChange::Publish { .. }));
        // It has heard from the leader, so at least one peer has dialled it by now.
        if is_published && handshake.addresses.has_moved() {
            let peer_urls = handshake.addresses.advertised.clone();
            self.changes.push(MemberChange::Update { peer_urls });
        }
    }

    /// Notes that [`Self::command`] was refused. Returns whether the member must stop. It need not
    /// if another member still has its new URL on record: the hints keep working.
    pub fn refused(&mut self) -> bool {
        self.changes.pop_if(|change| matches!(change, MemberChange::Update { .. })).is_none()
    }
}
