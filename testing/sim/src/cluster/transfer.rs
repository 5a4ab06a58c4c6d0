//! Snapshot transfer between members.

use quorate_member::Input;

use super::Cluster;
use super::streams::{Stage, Stream};

impl Cluster {
    pub(super) fn send_state(&mut self, from: u64, to: u64) {
        let is_connected =
            self.network.is_connected((from, to)) && self.network.is_connected((to, from));
        // Only one transfer per pair of members at a time.
        let is_free = !self.streams.0.contains_key(&(from, to));
        let Some(lives) = self.lives((from, to)).filter(|_| is_connected && is_free) else {
            let (member, ok) = (to, false);
            self.input(from, Input::StateSent { member, ok });
            return;
        };
        let head = self.running(from).begin_sending(to);
        let stream = Stream::new(lives, head, self.now_ms + self.rng.below(20));
        self.streams.0.insert((from, to), stream);
        self.stats.sent += 1;
        self.note(format_args!("{from} sends {to} its state"));
    }

    /// Advances all snapshot transfers.
    pub(super) fn move_states(&mut self) {
        for pair in self.streams.0.keys().copied().collect::<Vec<_>>() {
            let (from, to) = pair;
            let holds = self.network.holds(pair) && self.network.holds((to, from));
            // A sender that has diverged recently would spread its wrong state.
            let holds = holds && !self.nodes[&from].is_diverging();
            if self.lives(pair) != Some(self.streams.0[&pair].lives) || !holds {
                self.break_stream(pair);
                continue;
            }
            self.send_frame(pair);
            self.receive_frame(pair);
        }
    }

    fn send_frame(&mut self, pair: (u64, u64)) {
        let (from, to) = pair;
        let node = self.nodes.get_mut(&from).expect("it sends");
        let stream = self.streams.0.get_mut(&pair).expect("it goes");
        if !node.is_awake(self.now_ms) || !stream.has_room() || !self.rng.one_in(3) {
            return;
        }
        let member = node.member.as_mut().expect("it is awake");
        match member.send_more(to, 64 * node.plan.chunk_keys) {
            Some((frame, is_last)) => {
                stream.push(frame, self.now_ms, &mut self.rng);
                stream.is_sent = is_last;
            }
            // The sender has installed another state meanwhile, or has lost power.
            None => self.break_stream(pair),
        }
    }

    fn receive_frame(&mut self, pair: (u64, u64)) {
        let (from, to) = pair;
        let node = self.nodes.get_mut(&to).expect("it receives");
        let Some(stream) = self.streams.0.get_mut(&pair) else {
            return;
        };
        if !node.is_awake(self.now_ms) || !self.network.is_connected(pair) {
            return;
        }
        let member = node.member.as_mut().expect("it is awake");
        if stream.stage == Stage::Streaming && member.incoming.is_none() {
            return self.end_stream(from, to, true);
        }
        let Some(frame) = stream.pop(self.now_ms) else {
            return;
        };
        match stream.stage {
            Stage::Begins => match member.begin_receiving(frame) {
                Some(true) => stream.stage = Stage::Streaming,
                Some(false) => self.end_stream(from, to, true),
                None => self.end_stream(from, to, false),
            },
            Stage::Streaming => member.incoming.frame(frame),
        }
    }

    fn end_stream(&mut self, from: u64, to: u64, ok: bool) {
        self.streams.0.remove(&(from, to));
        if self.member(from).is_some() {
            self.running(from).end_sending(to);
            self.input(from, Input::StateSent { member: to, ok });
        }
        self.note(format_args!("{from} sent {to}: {ok}"));
    }

    /// Breaks the connection and informs the ends that are still running.
    fn break_stream(&mut self, pair: (u64, u64)) {
        let Some(stream) = self.streams.0.remove(&pair) else {
            return;
        };
        let (from, to) = pair;
        if let Some(node) = self.nodes.get_mut(&from)
            && node.life == stream.lives.0
            && let Some(sender) = &mut node.member
        {
            sender.end_sending(to);
            let (member, ok) = (to, false);
            sender.input(Input::StateSent { member, ok });
        }
        if let Some(node) = self.nodes.get_mut(&to)
            && node.life == stream.lives.1
            && stream.stage == Stage::Streaming
            && let Some(receiver) = &mut node.member
        {
            receiver.give_up_receiving();
        }
    }
}
