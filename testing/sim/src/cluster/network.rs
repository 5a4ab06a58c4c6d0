//! The network: one link for each ordered pair of members, with one connection at a time.
//!
//! A connection delivers frames in order. When it breaks, frames in flight are lost or delivered
//! late, perhaps after those of the next connection. No connection survives a restart of either
//! process: a restarted member never receives frames sent to its previous process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::rng::Rng;

/// Sender and receiver.
pub(crate) type Pair = (u64, u64);

/// An event for a member at either end of a link.
#[derive(Debug)]
pub(crate) enum NetworkEvent {
    Frame {
        from: u64,
        to: u64,
        frame: Bytes,
    },
    /// The sender's connection attempt succeeded.
    Reached(u64, u64),
    /// The sender's connection attempt failed, or the connection broke.
    Unreached(u64, u64),
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    links: BTreeMap<Pair, Link>,
    /// Links on which no connection is possible.
    cut: BTreeSet<Pair>,
    /// Links that deliver nothing without reporting an error.
    stalled: BTreeSet<Pair>,
    /// Late frames from broken connections.
    stray: Vec<(u64, Pair, u64, Bytes)>,
    longest_delay_ms: u64,
}

#[derive(Debug, Default)]
struct Link {
    /// The process numbers of both ends while they are connected.
    lives: Option<(u64, u64)>,
    /// The process numbers at the last attempt. A process connects as soon as it has started.
    tried: Option<(u64, u64)>,
    retry_ms: u64,
    queue: VecDeque<(u64, Bytes)>,
    last_ms: u64,
}

impl Network {
    pub(crate) fn new(longest_delay_ms: u64) -> Self {
        Self {
            longest_delay_ms,
            ..Self::default()
        }
    }

    /// Sends a frame. Without a connection, it is lost.
    pub(crate) fn send(&mut self, pair: Pair, frame: Bytes, now_ms: u64, rng: &mut Rng) {
        let delay = rng.below(self.longest_delay_ms + 1);
        let link = self.links.entry(pair).or_default();
        if link.lives.is_some() {
            link.last_ms = link.last_ms.max(now_ms + delay);
            link.queue.push_back((link.last_ms, frame));
        }
    }

    /// Cuts a link in one direction. If `silent`, neither end notices.
    pub(crate) fn cut(&mut self, pair: Pair, silent: bool) {
        if silent {
            self.stalled.insert(pair);
        } else {
            self.cut.insert(pair);
        }
    }

    /// Cuts both directions. Both ends notice.
    pub(crate) fn cut_both(&mut self, (from, to): Pair) {
        self.cut.extend([(from, to), (to, from)]);
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.stalled.clear();
    }

    pub(crate) fn is_connected(&self, pair: Pair) -> bool {
        !self.cut.contains(&pair) && !self.stalled.contains(&pair)
    }

    /// Whether connections survive on this link.
    pub(crate) fn holds(&self, pair: Pair) -> bool {
        !self.cut.contains(&pair)
    }

    pub(crate) fn break_one(&mut self, pair: Pair, now_ms: u64, rng: &mut Rng) {
        let Some(link) = self.links.get_mut(&pair) else {
            return;
        };
        let Some((_, life)) = link.lives.take() else {
            return;
        };
        link.retry_ms = now_ms + rng.below(300);
        // Frames that the receiver's kernel already has may still be read.
        let strays = rng.below(link.queue.len() as u64 + 1);
        for (_, frame) in link.queue.drain(..).take(strays as usize) {
            let at = now_ms + rng.below(200);
            self.stray.push((at, pair, life, frame));
        }
        self.stray.sort_by_key(|(at, ..)| *at);
    }

    /// Advances the network to `now_ms`. `lives` has the process numbers of the running members.
    pub(crate) fn run(
        &mut self,
        now_ms: u64,
        lives: &BTreeMap<u64, u64>,
        rng: &mut Rng,
    ) -> Vec<NetworkEvent> {
        let mut events = Vec::new();
        for from in lives.keys() {
            for to in lives.keys().filter(|to| *to != from) {
                self.links.entry((*from, *to)).or_default();
            }
        }
        for pair in self.links.keys().copied().collect::<Vec<_>>() {
            let (from, to) = pair;
            let current = lives.get(&from).copied().zip(lives.get(&to).copied());
            let was = self.links[&pair].lives;
            if was.is_some() && (was != current || self.cut.contains(&pair)) {
                self.break_one(pair, now_ms, rng);
            }
            let cut = self.cut.contains(&pair) || self.stalled.contains(&pair);
            let link = self.links.get_mut(&pair).expect("just seen");
            if was.is_some() && link.lives.is_none() {
                events.push(NetworkEvent::Unreached(from, to));
            }
            let is_fresh = current.is_some() && link.tried != current;
            if link.lives.is_none() && (link.retry_ms <= now_ms || is_fresh) {
                link.tried = current;
                if current.is_some() && !cut {
                    link.lives = current;
                    link.last_ms = now_ms;
                    events.push(NetworkEvent::Reached(from, to));
                } else {
                    link.retry_ms = now_ms + 50 + rng.below(200);
                    events.push(NetworkEvent::Unreached(from, to));
                }
            }
            if cut {
                continue;
            }
            while let Some((_, frame)) = link.queue.pop_front_if(|(at, _)| *at <= now_ms) {
                events.push(NetworkEvent::Frame { from, to, frame });
            }
        }
        while self.stray.first().is_some_and(|(at, ..)| *at <= now_ms) {
            let (_, (from, to), life, frame) = self.stray.remove(0);
            if lives.get(&to) == Some(&life) {
                events.push(NetworkEvent::Frame { from, to, frame });
            }
        }
        events
    }
}
