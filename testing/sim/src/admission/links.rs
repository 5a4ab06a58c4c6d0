//! Connections between hosts: the sockets of `node::peer`. [`Handshake`] makes every decision.
//!
//! [`Handshake`]: quorate_member::handshake::Handshake

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_member::Input;
use quorate_member::handshake::{Dial, Hello, PeerRefusal, Reaction};
use quorate_store::command::FORMAT;

use super::host::{Endpoint, Link, LinkState, address, url};
use super::site::Site;

/// How long a member waits for a leader before it reports that it has none, in milliseconds.
pub(super) const PROBE_TIMEOUT_MS: u64 = 4_000;

impl Site {
    pub(super) fn run_links(&mut self, index: usize) {
        self.update_links(index);
        self.finish_transfers(index);
        let mut links = std::mem::take(&mut self.hosts[index].process_mut().links);
        for (peer, link) in &mut links {
            if link.due_ms <= self.now_ms {
                self.advance_link(index, *peer, link);
            }
            if self.hosts[index].process.is_none() {
                return;
            }
        }
        self.hosts[index].process_mut().links = links;
        self.deliver_reverse(index);
    }

    /// Delivers the frames that this host has written to the connections of duplex peers.
    fn deliver_reverse(&mut self, index: usize) {
        let from = self.hosts[index].member().id;
        for (member, (to, number, mut frames)) in
            std::mem::take(&mut self.hosts[index].process_mut().reverse)
        {
            let is_open = self.reach(index, to.host) == Some(to)
                && self.hosts[index].process().inbound.get(&member) == Some(&number);
            let theirs = is_open
                .then(|| self.hosts[to.host].process().links.get(&from))
                .flatten();
            match theirs.map(|link| &link.state) {
                Some(LinkState::Admitted(.., current)) if *current == number => {}
                Some(LinkState::Up(_, current, _)) if *current == number => {
                    while let Some((_, frame)) =
                        frames.pop_front_if(|(at_ms, _)| *at_ms <= self.now_ms)
                    {
                        self.hosts[to.host]
                            .member_mut()
                            .input(Input::Peer { from, frame });
                    }
                }
                _ => {
                    let link = self.hosts[index].process().links.get(&member);
                    if link.is_some_and(|link| !matches!(link.state, LinkState::Up(..))) {
                        self.hosts[index]
                            .member_mut()
                            .input(Input::Unreachable { member });
                    }
                    continue;
                }
            }
            let host = &mut self.hosts[index];
            if host.member().consensus().is_down(member) {
                host.member_mut().input(Input::Reachable {
                    member,
                    format: FORMAT,
                });
            }
            host.process_mut()
                .reverse
                .insert(member, (to, number, frames));
        }
    }

    /// Opens and closes links, so that they match the peers that the handshake names.
    fn update_links(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let process = host.process_mut();
        if !std::mem::take(&mut process.are_links_stale) && !process.handshake.has_unknown_peers() {
            return;
        }
        let (handshake, view) = host.handshake(self.now_ms);
        let peers = handshake.peers(view);
        let is_peer = |id: &u64| peers.iter().any(|(peer, _)| peer == id);
        host.process_mut().links.retain(|id, _| is_peer(id));
        host.process_mut().inbound.retain(|id, _| is_peer(id));
        for (member, urls) in peers {
            if !host.process().links.contains_key(&member) {
                let link = Link {
                    host: urls.first().map_or(index, |url| address(url)),
                    candidates: VecDeque::new(),
                    state: LinkState::Down,
                    due_ms: self.now_ms,
                };
                host.process_mut().links.insert(member, link);
                host.member_mut().input(Input::Unreachable { member });
            }
            let has_server = host.server.is_some();
            let link = host
                .process_mut()
                .links
                .get_mut(&member)
                .expect("it was inserted");
            let hosts = VecDeque::from_iter(urls.iter().map(|url| address(url)));
            let is_same = hosts.len() == link.candidates.len()
                && hosts.iter().all(|one| link.candidates.contains(one));
            if has_server && !is_same {
                link.candidates = hosts;
            }
        }
    }

    /// The process on host `to`, if host `from` can reach it.
    pub(super) fn reach(&self, from: usize, to: usize) -> Option<Endpoint> {
        let is_cut = self.cuts.contains(&(from.min(to), from.max(to)));
        let (host, life) = (to, self.hosts[to].node.life);
        (self.hosts[to].process.is_some() && !is_cut && from != to)
            .then_some(Endpoint { host, life })
    }

    fn advance_link(&mut self, index: usize, peer: u64, link: &mut Link) {
        if matches!(link.state, LinkState::Down)
            && let Some(next) = link.candidates.pop_front()
        {
            link.host = next;
            link.candidates.push_back(next);
        }
        let target = self.reach(index, link.host);
        let is_open = |endpoint| target == Some(endpoint);
        let was_up = matches!(link.state, LinkState::Up(..));
        let state = std::mem::replace(&mut link.state, LinkState::Down);
        link.state = match state {
            LinkState::Down => target.map_or(LinkState::Down, |endpoint| {
                let (handshake, view) = self.hosts[index].handshake(self.now_ms);
                LinkState::Dialing(endpoint, handshake.dial(view, peer))
            }),
            // A paused process reads the hello when it resumes.
            LinkState::Dialing(to, dial) if is_open(to) => match self.is_awake(to.host) {
                true => self.accept(index, to, dial),
                false => LinkState::Dialing(to, dial),
            },
            // A response may arrive after its sender has stopped.
            LinkState::Admitted(to, dial, hello, number) => {
                self.check_response(index, to, &dial, &hello, number)
            }
            LinkState::Refused(to, dial, status) => self.react(index, to, dial, status, None),
            LinkState::Probing(to, dial, status, read) if is_open(to) => {
                return self.advance_probe(index, link, (to, dial, status, read));
            }
            LinkState::Up(to, number, frames) if is_open(to) => {
                self.deliver(index, to, number, frames)
            }
            LinkState::Dialing(..) | LinkState::Probing(..) | LinkState::Up(..) => LinkState::Down,
        };
        if was_up && matches!(link.state, LinkState::Down) {
            let input = Input::Unreachable { member: peer };
            self.hosts[index].member_mut().input(input);
        }
        link.due_ms = self.now_ms + self.duration_ms(&link.state);
    }

    fn duration_ms(&mut self, state: &LinkState) -> u64 {
        match state {
            LinkState::Down => 50 + self.rng.below(450),
            LinkState::Up(..) => 0,
            LinkState::Probing(..) => self.rng.below(PROBE_TIMEOUT_MS),
            // The states of both sides may change while a hello is in flight.
            _ if self.rng.one_in(8) => self.rng.below(1_500),
            _ => self.rng.below(self.max_delay_ms + 1),
        }
    }

    fn accept(&mut self, caller: usize, to: Endpoint, dial: Dial) -> LinkState {
        let (number, member) = (self.next_number(), dial.hello.member);
        self.stats.tally.operations += 1;
        let back = Endpoint {
            host: caller,
            life: self.hosts[caller].node.life,
        };
        let host = &mut self.hosts[to.host];
        let is_unknown = !host.store().members().contains_key(&member);
        let has_state = !host.store().members().is_empty();
        let (handshake, view) = host.handshake(self.now_ms);
        match handshake.accept(view, &dial.hello, vec![url(caller)]) {
            Ok(hello) => {
                host.process_mut().inbound.insert(member, number);
                if dial.hello.is_duplex {
                    host.process_mut()
                        .reverse
                        .insert(member, (back, number, VecDeque::new()));
                    host.process_mut().are_links_stale = true;
                }
                if is_unknown && has_state {
                    self.count("admits an unknown peer");
                }
                LinkState::Admitted(to, dial, hello, number)
            }
            Err(refusal) => {
                let name = name(&refusal);
                self.count(name);
                self.note(format_args!("host {} to host {caller}: {name}", to.host));
                LinkState::Refused(to, dial, refusal.status())
            }
        }
    }

    fn check_response(
        &mut self,
        index: usize,
        to: Endpoint,
        dial: &Dial,
        hello: &Hello,
        number: u64,
    ) -> LinkState {
        let host = &mut self.hosts[index];
        let (handshake, view) = host.handshake(self.now_ms);
        if handshake.check_response(view, dial, hello).is_err() {
            self.count("refuses a response");
            return LinkState::Down;
        }
        let (member, format) = (hello.member, FORMAT);
        host.member_mut().input(Input::Reachable { member, format });
        LinkState::Up(to, number, VecDeque::new())
    }

    fn react(
        &mut self,
        index: usize,
        to: Endpoint,
        dial: Dial,
        status: u16,
        probe: Option<bool>,
    ) -> LinkState {
        let (handshake, view) = self.hosts[index].handshake(self.now_ms);
        match handshake.refused(view, &dial, status, probe) {
            Reaction::Retry => LinkState::Down,
            Reaction::Stop => {
                self.count(if probe.is_some() {
                    "stops after a probe"
                } else {
                    "stops"
                });
                self.stop(
                    index,
                    format_args!("host {} refuses it with {status}", to.host),
                );
                LinkState::Down
            }
            Reaction::ProbeLeader if self.reach(index, to.host) == Some(to) => {
                self.count("probes for a leader");
                LinkState::Probing(to, dial, status, self.hosts[to.host].read())
            }
            Reaction::ProbeLeader | Reaction::ProbeEtcd => {
                self.react(index, to, dial, status, Some(false))
            }
        }
    }

    fn advance_probe(&mut self, index: usize, link: &mut Link, probe: (Endpoint, Dial, u16, u64)) {
        let (to, dial, status, read) = probe;
        let has_leader = self.hosts[to.host]
            .process()
            .confirmed_reads
            .contains(&read);
        link.state = self.react(index, to, dial, status, Some(has_leader));
    }

    fn deliver(
        &mut self,
        index: usize,
        to: Endpoint,
        number: u64,
        mut frames: VecDeque<(u64, Bytes)>,
    ) -> LinkState {
        let from = self.hosts[index].member().id;
        if self.hosts[to.host].process().inbound.get(&from) != Some(&number) {
            return LinkState::Down;
        }
        // An open connection is enough: the next frame could be a vote.
        let (ours, theirs) = (self.hosts[index].history, self.hosts[to.host].history);
        assert!(
            ours == theirs,
            "HANDSHAKE-1: host {index} of history {ours} is connected to host {} of {theirs}",
            to.host
        );
        let (handshake, view) = self.hosts[to.host].handshake(self.now_ms);
        handshake.note_alive(from, Some(view.now.monotonic));
        handshake.note_pong(from, view.now.monotonic);
        while let Some((_, frame)) = frames.pop_front_if(|(at_ms, _)| *at_ms <= self.now_ms) {
            self.hosts[to.host]
                .member_mut()
                .input(Input::Peer { from, frame });
        }
        LinkState::Up(to, number, frames)
    }

    /// Sends a frame. Without a connection, it is lost.
    pub(super) fn send(&mut self, index: usize, peer: u64, frame: Bytes) {
        if self.muted == Some(index) {
            return;
        }
        let at_ms = self.now_ms + self.rng.below(self.max_delay_ms + 1);
        let process = self.hosts[index].process_mut();
        let link = process.links.get_mut(&peer);
        if let Some(LinkState::Up(_, _, frames)) = link.map(|link| &mut link.state) {
            frames.push_back((at_ms, frame));
        } else if let Some((_, _, frames)) = process.reverse.get_mut(&peer) {
            frames.push_back((at_ms, frame));
        }
    }

    /// Sends the state at once, if the link is up. `cluster::transfer` has the faults of transfers.
    pub(super) fn send_state(&mut self, index: usize, member: u64) {
        let process = self.hosts[index].process();
        let to = match process.links.get(&member).map(|link| &link.state) {
            Some(LinkState::Up(to, ..)) => Some(*to),
            _ => process.reverse.get(&member).map(|(to, ..)| *to),
        };
        let Some(to) = to.filter(|to| self.reach(index, to.host) == Some(*to)) else {
            return self.report_transfer(index, member, false);
        };
        let hosts = self.hosts.get_disjoint_mut([index, to.host]);
        let [sender, receiver] = hosts.expect("two hosts").map(|host| host.member_mut());
        let is_useful = receiver.begin_receiving(sender.begin_sending(member));
        if is_useful != Some(true) {
            sender.end_sending(member);
            return self.report_transfer(index, member, is_useful.is_some());
        }
        while let Some((frame, _)) = sender.send_more(member, 64) {
            receiver.incoming.frame(frame);
        }
        self.hosts[index].process_mut().transfers.insert(member, to);
    }

    fn finish_transfers(&mut self, index: usize) {
        for (member, to) in std::mem::take(&mut self.hosts[index].process_mut().transfers) {
            let is_open = self.reach(index, to.host) == Some(to);
            if is_open && !self.hosts[to.host].member().incoming.is_none() {
                self.hosts[index].process_mut().transfers.insert(member, to);
            } else {
                self.report_transfer(index, member, is_open);
            }
        }
    }

    fn report_transfer(&mut self, index: usize, member: u64, ok: bool) {
        self.hosts[index]
            .member_mut()
            .input(Input::StateSent { member, ok });
    }
}

fn name(refusal: &PeerRefusal) -> &'static str {
    match refusal {
        PeerRefusal::InvalidHello | PeerRefusal::NoUpgrade => "refuses an invalid hello",
        PeerRefusal::Cluster { .. } => "refuses another cluster",
        PeerRefusal::Lineage { .. } => "refuses another lineage",
        PeerRefusal::WrongMember { .. } => "refuses a call for another member",
        PeerRefusal::Unknown { .. } => "refuses an unknown member",
        PeerRefusal::Removed { .. } => "refuses a removed member",
        PeerRefusal::OtherDirectory => "refuses another directory",
        PeerRefusal::Duplicate => "refuses a second process",
        PeerRefusal::RunningCopy => "refuses a copy beside its original",
        PeerRefusal::Outdated => "refuses an old copy",
        PeerRefusal::LogTruncated { .. } => "refuses a truncated log",
    }
}
