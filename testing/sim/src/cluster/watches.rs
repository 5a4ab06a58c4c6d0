//! Clients that watch a cluster. If their member fails, they resume at another one. A lagging
//! member delays events but never changes them (P4).

use quorate_store::KeyRange;

use super::Cluster;
use crate::compare::everything;
use crate::node::SimNode;
use crate::watchers::Watcher;

#[derive(Debug)]
pub(super) struct Watching {
    watcher: Watcher,
    /// The member to which it is connected, and that member's incarnation.
    at: Option<(u64, u64)>,
}

/// The watchers of a run.
pub(super) fn watches() -> Vec<Watching> {
    let below = KeyRange::from_parts(b"k".as_slice().into(), b"l".as_slice().into());
    let keys = [everything(), below].map(|range| Watcher::of_keys(range, 1));
    let trees = ["/t", "/t/d"].map(|path| Watcher::of_tree(path, 1));
    keys.into_iter().chain(trees).map(|watcher| Watching { watcher, at: None }).collect()
}

impl Cluster {
    /// Delivers some of the new events to one of the watchers.
    pub(super) fn send_to_watcher(&mut self) {
        let mut shows = self.awake();
        shows.retain(|id| can_serve(&self.nodes[id]));
        if shows.is_empty() {
            return;
        }
        let nth = self.rng.below(self.watching.len() as u64) as usize;
        let watching = &mut self.watching[nth];
        let stays = watching.at.filter(|(id, start)| {
            shows.contains(id) && self.nodes[id].running().incarnation() == *start
        });
        let (id, _) = match stays.filter(|_| !self.rng.one_in(40)) {
            Some(at) => at,
            None => {
                let id = *self.rng.pick(&shows);
                watching.watcher.reconnect();
                *watching.at.insert((id, self.nodes[&id].running().incarnation()))
            }
        };
        let member = self.nodes[&id].running();
        let (store, values) = (member.state_machine.store(), &member.values);
        let max_events = 1 + self.rng.below(40) as usize;
        let count = watching.watcher.poll(store, values, &self.ledger.model, max_events);
        self.stats.watched += count as u64;
    }
}

/// Whether a member can serve watchers: it has a state, and that is correct.
fn can_serve(node: &SimNode) -> bool {
    node.is_sound() && !node.running().state_machine.membership().members().is_empty()
}
