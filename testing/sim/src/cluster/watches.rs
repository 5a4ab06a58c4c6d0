//! Clients that watch a cluster. If their member fails, they resume at another one. A lagging
//! member delays events but never changes them (P4).

use quorate_planted::planted;
use quorate_store::KeyRange;

use super::Cluster;
use crate::compare::everything;
use crate::member::SimMember;
use crate::node::SimNode;
use crate::watchers::{TreeWatcher, Watcher};

#[derive(Debug)]
pub(super) struct Watching {
    kind: Kind,
    /// The member to which it is connected, and that member's incarnation.
    at: Option<(u64, u64)>,
}

#[derive(Debug)]
enum Kind {
    Keys(Watcher),
    Tree(TreeWatcher),
}

/// The watchers of a run.
pub(super) fn watches() -> Vec<Watching> {
    let below = KeyRange::from_parts(b"k".as_slice().into(), b"l".as_slice().into());
    let keys = [everything(), below].map(|range| Kind::Keys(Watcher::new(range, 1)));
    let trees = ["/t", "/t/d"].map(|path| Kind::Tree(TreeWatcher::new(path, 1)));
    let kinds = keys.into_iter().chain(trees);
    kinds.map(|kind| Watching { kind, at: None }).collect()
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
        let model = &self.ledger.model;
        let stays = watching.at.filter(|(id, start)| {
            let member = self.nodes.get(id).and_then(|node| node.member.as_ref());
            shows.contains(id) && member.is_some_and(|member| member.incarnation() == *start)
        });
        let (id, _) = match stays.filter(|_| !self.rng.one_in(40)) {
            Some(at) => at,
            None => {
                let id = *self.rng.pick(&shows);
                let member = visible_member(&self.nodes[&id]);
                let skip = u64::from(planted!(SkipsRevision));
                match &mut watching.kind {
                    Kind::Keys(watcher) => watcher.next += skip,
                    Kind::Tree(watcher) => watcher.skip = skip,
                }
                *watching.at.insert((id, member.incarnation()))
            }
        };
        let member = visible_member(&self.nodes[&id]);
        let (store, values) = (member.state_machine.default_store(), &member.values);
        let max_events = 1 + self.rng.below(40) as usize;
        let count = match &mut watching.kind {
            Kind::Keys(watcher) => watcher.poll(store, values, model, max_events),
            Kind::Tree(watcher) => watcher.poll(store, values, model, max_events),
        };
        self.stats.watched += count as u64;
    }
}

/// Whether a member can serve watchers: its state and all its values are correct.
fn can_serve(node: &SimNode) -> bool {
    let has_state = |member: &SimMember| {
        !member.is_quarantined() && !member.state_machine.membership().members().is_empty()
    };
    !node.may_diverge() && !node.is_corrupt && node.member.as_ref().is_some_and(has_state)
}

fn visible_member(node: &SimNode) -> &SimMember {
    node.member.as_ref().expect("it shows its state")
}
