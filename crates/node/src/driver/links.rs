//! Chooses the members that this one connects to.

use std::sync::atomic::Ordering;

use quorate_store::Role;

use super::Driver;
use crate::Node;

/// Maximum number of connected peers that the state does not contain. A newer one replaces the oldest.
const MAX_UNKNOWN_PEERS: usize = 8;

/// Peers that connected before the state contained them, and their peer URLs.
#[derive(Default)]
pub(super) struct UnknownPeers(Vec<(u64, Vec<String>)>);

impl UnknownPeers {
    pub(super) fn add(&mut self, member: u64, urls: Vec<String>) {
        self.0.retain(|(id, _)| *id != member);
        self.0.push((member, urls));
        if self.0.len() > MAX_UNKNOWN_PEERS {
            self.0.remove(0);
        }
    }
}

impl Driver {
    /// Updates the links to match the current members.
    pub(super) fn link(&mut self) {
        let node = Node(self.shared.clone());
        let own = self.shared.member_id;
        let machine = self.shared.machine();
        let store = machine.store();
        let others = store.members().values().filter(|member| member.id != own);
        let mut others: Vec<_> = others
            .map(|member| (member.id, member.peer_urls.clone()))
            .collect();
        let (members, removed) = (store.members(), store.removed());
        let unknown = &mut self.unknown_peers.0;
        unknown.retain(|(id, _)| !members.contains_key(id) && !removed.contains(id));
        let is_joining = members.is_empty();
        let own = members.get(&own);
        let is_learner = own.is_some_and(|own| own.role == Role::Learner);
        self.shared.is_learner.store(is_learner, Ordering::Relaxed);
        drop(machine);
        self.shared.inbox().others = others.len();
        if is_joining {
            others.clone_from(&self.shared.peers.first);
        }
        for (id, urls) in unknown {
            if others.iter().all(|(other, _)| other != id) {
                others.push((*id, urls.clone()));
            }
        }
        node.links().set(&node, &others);
        node.retain_connections(&others);
    }

    /// Closes the links to peers that were accepted without a leader, and that the new leader does not know.
    pub(super) fn drop_unknown_peers(&mut self) {
        let node = Node(self.shared.clone());
        let before = self.unknown_peers.0.len();
        let machine = self.shared.machine();
        let may_be_new = |id: &u64| node.may_be_new(machine.store(), *id);
        self.unknown_peers.0.retain(|(id, _)| may_be_new(id));
        drop(machine);
        if self.unknown_peers.0.len() < before {
            self.link();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_unknown_peers_replace_the_oldest() {
        let (mut peers, max) = (UnknownPeers::default(), MAX_UNKNOWN_PEERS as u64);
        (0..100 * max).for_each(|member| peers.add(member, Vec::new()));
        assert!(peers.0.iter().map(|(id, _)| *id).eq(99 * max..100 * max));
    }
}
