//! Chooses the members that this one connects to.

use std::sync::atomic::Ordering;

use quorate_store::Role;

use super::Driver;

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
        let own = self.process.member_id();
        let machine = self.state.machine();
        let store = machine.store();
        let others = store.members().values().filter(|member| member.id != own);
        let mut others: Vec<_> = others
            .map(|member| (member.id, member.peer_urls.clone()))
            .collect();
        let (members, removed) = (store.members(), store.removed());
        let unknown = &mut self.turns.unknown_peers.0;
        unknown.retain(|(id, _)| !members.contains_key(id) && !removed.contains(id));
        let is_joining = members.is_empty();
        let own = members.get(&own);
        let is_learner = own.is_some_and(|own| own.role == Role::Learner);
        self.state.is_learner.store(is_learner, Ordering::Relaxed);
        drop(machine);
        self.inbox.lock().others = others.len();
        if is_joining {
            others.clone_from(&self.peers.admission.first);
        }
        for (id, urls) in unknown {
            if others.iter().all(|(other, _)| other != id) {
                others.push((*id, urls.clone()));
            }
        }
        self.peers.link(&others);
    }

    /// Closes the links to peers that were accepted without a leader, and that the new leader does not know.
    pub(super) fn drop_unknown_peers(&mut self) {
        let before = self.turns.unknown_peers.0.len();
        let machine = self.state.machine();
        let may_be_new = |id: &u64| self.peers.admission.may_be_new(machine.store(), *id);
        self.turns.unknown_peers.0.retain(|(id, _)| may_be_new(id));
        drop(machine);
        if self.turns.unknown_peers.0.len() < before {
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
