//! Dials between hosts. The driver decides when to dial, and the [`Handshake`] who may connect.
//!
//! [`Handshake`]: quorate_member::handshake::Handshake

use quorate_driver::Purpose;
use quorate_member::handshake::{Hello, PeerRefusal, Reaction, RescueProof};
use quorate_member::startup::{Event, Obstacle};

use super::host::{Call, CallStage, Endpoint, address};
use super::site::Site;
use crate::network::Dial;

/// How long a member waits for a leader before it reports that it has none, in milliseconds.
const PROBE_TIMEOUT_MS: u64 = 4_000;
/// The delay of each hello of [`Site::slow_host`], in milliseconds.
const SLOW_HELLO_MS: u64 = 250;

impl Site {
    /// Breaks the connections that are cut, and delivers frames on the others.
    pub(super) fn run_network(&mut self) {
        for connection in &mut self.network.connections {
            let (from, to) = (connection.pair.0 as usize, connection.pair.1 as usize);
            if self.cuts.contains(&(from.min(to), from.max(to))) {
                connection.reset(&mut self.rng);
            }
            let caller = &self.hosts[from];
            if connection.purpose == Purpose::Link
                && connection.is_open()
                && caller.node.is_awake(self.now_ms)
            {
                // The server does this for each ping and its response.
                let caller = caller.member().id;
                let (handshake, view) = self.hosts[to].handshake(self.now_ms);
                handshake.note_alive(caller, Some(view.now.monotonic));
                handshake.note_pong(caller, view.now.monotonic);
            }
        }
        self.network.run(self.now_ms, &mut self.rng);
    }

    pub(super) fn run_links(&mut self, index: usize) {
        self.update_peers(index);
        self.hosts[index].member_mut().is_muted = self.muted == Some(index);
        let mut calls = std::mem::take(&mut self.hosts[index].process_mut().calls);
        calls.retain_mut(|call| {
            // A refusal may stop the member, which closes all its sockets.
            !call.dial.socket.is_closed()
                && (call.due_ms > self.now_ms || self.advance(index, call))
        });
        if let Some(process) = &mut self.hosts[index].process {
            process.calls = calls;
        }
    }

    /// Tells the driver which peers the handshake names.
    fn update_peers(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let process = host.process_mut();
        if !std::mem::take(&mut process.are_links_stale) && !process.handshake.has_unknown_peers() {
            return;
        }
        let (handshake, view) = host.handshake(self.now_ms);
        let peers = handshake.peers(view);
        if peers != host.process().peers {
            host.process_mut().peers.clone_from(&peers);
            host.member_mut().set_peers(peers);
        }
    }

    /// The process on host `to`, if host `from` can reach it.
    pub(super) fn reach(&self, from: usize, to: usize) -> Option<Endpoint> {
        let is_cut = self.is_cut(from, to);
        let (host, life) = (to, self.hosts[to].node.life);
        (self.hosts[to].process.is_some() && !is_cut && from != to)
            .then_some(Endpoint { host, life })
    }

    /// The hosts to which this one has dialled a link that is up.
    pub(super) fn linked_hosts(&self, index: usize) -> impl Iterator<Item = usize> {
        let links = self.network.connections.iter().filter(move |connection| {
            connection.pair.0 == index as u64
                && connection.purpose == Purpose::Link
                && connection.is_open()
        });
        let is_up = move |to: &usize| {
            let peer = self.hosts[*to].member().id;
            !self.hosts[index].member().consensus().is_down(peer)
        };
        links.map(|link| link.pair.1 as usize).filter(is_up)
    }

    pub(super) fn dial(&mut self, index: usize, dial: Dial) {
        let url = Some(&dial.url).filter(|url| !url.is_empty());
        let route = |url: &String| {
            if self.routes.is_empty() { Some(address(url)) } else { self.routes.get(url).copied() }
        };
        let Some(to) = url.and_then(route).and_then(|to| self.reach(index, to)) else {
            return dial.socket.fail("connection refused");
        };
        let (handshake, view) = self.hosts[index].handshake(self.now_ms);
        let hello = handshake.dial(view, dial.member, &dial.url);
        let due_ms = self.now_ms + self.hello_delay_ms(to.host, dial.purpose);
        let call = Call { hello, dial, to, stage: CallStage::Dialing, due_ms };
        self.hosts[index].process_mut().calls.push(call);
    }

    /// The states of both sides may change while a hello is in flight.
    fn hello_delay_ms(&mut self, to: usize, purpose: Purpose) -> u64 {
        if purpose == Purpose::Probe {
            return 0;
        }
        if let Some(slow) = self.slow_host {
            return if slow == to { SLOW_HELLO_MS } else { 0 };
        }
        let max_ms = if self.rng.one_in(8) { 1_500 } else { self.max_delay_ms };
        self.rng.below(max_ms + 1)
    }

    /// Moves a call to its next stage. Returns whether it has one.
    fn advance(&mut self, index: usize, call: &mut Call) -> bool {
        let to = call.to;
        let is_open = self.reach(index, to.host) == Some(to);
        let next = match call.stage {
            CallStage::Dialing | CallStage::Probing(..) if !is_open => None,
            // A paused process reads the hello when it resumes.
            CallStage::Dialing if !self.is_awake(to.host) => return true,
            CallStage::Dialing => Some(self.accept(index, call)),
            // A response may arrive after its sender has stopped.
            CallStage::Admitted(ref hello) if self.check_response(index, call, hello) => {
                call.dial.socket.buffers().connected = Some(hello.into());
                return false;
            }
            CallStage::Admitted(_) => None,
            CallStage::Rescued(proof) => {
                self.check_rescue_proof(index, call, &proof);
                None
            }
            CallStage::Refused(_) if call.dial.purpose != Purpose::Link => None,
            CallStage::Refused(status) => self.react(index, call, status, None),
            CallStage::Probing(status, read) => {
                let has_leader = self.hosts[to.host].process().confirmed_reads.contains(&read);
                self.react(index, call, status, Some(has_leader))
            }
        };
        let Some(next) = next else {
            call.dial.socket.fail("the handshake has failed");
            return false;
        };
        let delay_ms = match next {
            CallStage::Probing(..) => self.rng.below(PROBE_TIMEOUT_MS),
            _ => self.hello_delay_ms(to.host, call.dial.purpose),
        };
        (call.stage, call.due_ms) = (next, self.now_ms + delay_ms);
        true
    }

    fn accept(&mut self, caller: usize, call: &Call) -> CallStage {
        let (to, theirs) = (call.to.host, &call.hello.hello);
        self.stats.tally.operations += 1;
        let urls = vec![self.hosts[caller].advertised_url(caller)];
        let host = &mut self.hosts[to];
        let is_unknown = !host.state().members().contains_key(&theirs.member);
        let has_state = !host.state().members().is_empty();
        let (handshake, view) = host.handshake(self.now_ms);
        let result = handshake.accept(view, theirs, urls, call.dial.purpose.into());
        host.process_mut().are_links_stale = true;
        match result {
            Ok(hello) => {
                self.update_peers(to);
                let socket = self.network.connect((caller as u64, to as u64), &call.dial);
                let member = self.hosts[to].member_mut();
                member.accept(socket, call.dial.remote_purpose(), theirs.into());
                if is_unknown && has_state {
                    self.count("admits an unknown peer");
                }
                CallStage::Admitted(hello)
            }
            Err(refusal) => {
                let name = name(&refusal);
                self.count(name);
                self.note(format_args!("host {to} to host {caller}: {name}"));
                match refusal {
                    PeerRefusal::Rescued(proof) => CallStage::Rescued(proof),
                    _ => CallStage::Refused(refusal.status()),
                }
            }
        }
    }

    fn check_rescue_proof(&mut self, index: usize, call: &Call, proof: &RescueProof) {
        let (handshake, view) = self.hosts[index].handshake(self.now_ms);
        let Some(fence) = handshake.check_rescue(view, &call.hello, proof) else { return };
        let host = &self.hosts[index];
        assert!(!host.member().leads(), "HANDSHAKE-5: host {index} leads, and stops");
        let is_related = self.is_bystander(index) == self.is_bystander(call.to.host)
            && self.replaced.contains(&host.history);
        assert!(is_related, "HANDSHAKE-5: host {index} stops for another cluster's rescue");
        self.count("learns of a rescue");
        self.notify(index, Event::Blocked(Obstacle::Fence(fence)));
    }

    /// Returns whether the caller accepts the response.
    fn check_response(&mut self, index: usize, call: &Call, hello: &Hello) -> bool {
        let (handshake, view) = self.hosts[index].handshake(self.now_ms);
        if handshake.check_response(view, &call.hello, hello).is_err() {
            self.count("refuses a response");
            return false;
        }
        // An open connection is enough: the next frame could be a vote.
        let (ours, theirs) = (self.hosts[index].history, self.hosts[call.to.host].history);
        assert!(
            ours == theirs
                || self.promise.is_some()
                || self.reach(index, call.to.host) != Some(call.to),
            "HANDSHAKE-1: host {index} of history {ours} is connected to host {} of {theirs}",
            call.to.host
        );
        true
    }

    fn react(
        &mut self,
        index: usize,
        call: &Call,
        status: u16,
        probe: Option<bool>,
    ) -> Option<CallStage> {
        let to = call.to;
        let (handshake, view) = self.hosts[index].handshake(self.now_ms);
        match handshake.refused(view, &call.hello, status, probe) {
            Reaction::Retry => None,
            Reaction::Stop => {
                self.count(probe.map_or("stops", |_| "stops after a probe"));
                self.stop(index, format_args!("host {} refuses it with {status}", to.host));
                None
            }
            Reaction::ProbeLeader if self.reach(index, to.host) == Some(to) => {
                self.count("probes for a leader");
                Some(CallStage::Probing(status, self.hosts[to.host].read()))
            }
            Reaction::ProbeLeader | Reaction::ProbeEtcd => {
                self.react(index, call, status, Some(false))
            }
        }
    }
}

fn name(refusal: &PeerRefusal) -> &'static str {
    match refusal {
        PeerRefusal::InvalidHello | PeerRefusal::NoUpgrade => "refuses an invalid hello",
        PeerRefusal::Cluster { .. } => "refuses another cluster",
        PeerRefusal::Lineage { .. } => "refuses another lineage",
        PeerRefusal::Timeline { .. } => "refuses another timeline",
        PeerRefusal::Rescued(_) => "proves a rescue",
        PeerRefusal::WrongMember { .. } => "refuses a call for another member",
        PeerRefusal::Unknown { .. } => "refuses an unknown member",
        PeerRefusal::Removed { .. } => "refuses a removed member",
        PeerRefusal::OtherDirectory => "refuses another directory",
        PeerRefusal::UnrecordedUrl => "refuses a first call to an unrecorded address",
        PeerRefusal::Duplicate => "refuses a second process",
        PeerRefusal::RunningCopy => "refuses a copy beside its original",
        PeerRefusal::Outdated => "refuses an old copy",
        PeerRefusal::LogTruncated { .. } => "refuses a truncated log",
    }
}
