//! One simulated member as a function: a [`Stimulus`] in, an [`Output`] out.
//!
//! The process holds the far ends of the member's sockets. Dials succeed at once, and background
//! jobs run until they wait, so that only frames, syncs and ticks are left to the schedule.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher as _};
use std::mem::take;

use quorate_driver::{Peer, Purpose};
use quorate_log::{Disk as _, EntryAt, segment_name};
use quorate_member::{Committed, EntryId, Halt, Input, Now, Quarantine};
use quorate_store::command::{FORMAT, Proposal, RequestId};
use quorate_store::{Command, MemberChange, Operation, Role, StorageId};
use siphasher::sip::SipHasher13;

use super::action::{Channel, Id, Request, Restart};
use super::message::{Message, MessageId, Messages, TransferId};
use super::scenario::Scenario;
use crate::disk::{Crash, SimDisk};
use crate::member::{MemberEvent, SimMember, StopReason, TICK_MS};
use crate::network::{Dial, Socket};
use crate::workload::simple_put;

/// The longest election timeout, in ticks.
const MAX_TIMEOUT_TICKS: usize = 20;

/// An input of a process.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Stimulus {
    /// A message from this member arrives.
    Receive(Id, MessageId),
    /// The first request to the log ends.
    Sync,
    Tick,
    Timeout,
    Request(Request),
    /// The connections with this member break, a dial fails, and the next one succeeds.
    Disconnect(Id),
    PauseApply,
    ResumeApply,
    Restart(Restart),
}

/// Everything that others can see of a step.
#[derive(Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Output {
    pub(super) sent: Vec<(Channel, MessageId)>,
    pub(super) events: Vec<Event>,
    pub(super) view: View,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Event {
    /// A client has sent a command.
    Proposed(RequestId),
    /// A command was not executed, and never will be.
    NotDone(RequestId),
    ReadBegan(RequestId),
    /// A client has read the state at this index.
    ReadEnded(RequestId, u64),
    Applied(AppliedEntry),
    /// Another member's state at this index has replaced this one's.
    Installed(u64),
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct AppliedEntry {
    pub(super) index: u64,
    /// A hash of its term and its data.
    pub(super) content: u64,
    /// `None` unless it has a client.
    pub(super) request: Option<RequestId>,
    pub(super) is_durable: bool,
    pub(super) changes_members: bool,
}

/// A member's status after a step.
#[derive(Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct View {
    pub(super) incarnation: u64,
    pub(super) term: u64,
    pub(super) leader: Option<Id>,
    /// Term and index of the last entry in its log.
    pub(super) last_entry: (u64, u64),
    pub(super) applied: u64,
    pub(super) digest: u64,
    pub(super) members: Vec<Id>,
    pub(super) voters: Vec<Id>,
    /// Requests to the log are in flight.
    pub(super) awaits_disk: bool,
    pub(super) is_apply_paused: bool,
    pub(super) is_quarantined: bool,
    /// It neither votes nor acknowledges (REPAIR-2).
    pub(super) has_lost_log: bool,
    /// It was removed, and its process has ended. The other fields are then empty.
    pub(super) is_stopped: bool,
}

/// The connection of a state transfer.
struct Transfer {
    id: TransferId,
    peer: Id,
    purpose: Purpose,
    socket: Socket,
}

pub(super) struct Process {
    scenario: &'static Scenario,
    id: Id,
    member: SimMember,
    /// A hash of the files from which it has started.
    pub(super) initial_files: u64,
    now: Now,
    /// Counts the requests since the start.
    counter: u64,
    links: BTreeMap<Id, Socket>,
    transfers: Vec<Transfer>,
    /// The location of the last applied entry that is durable.
    last_location: Option<EntryAt>,
    is_stopped: bool,
    /// The messages and events since the last output.
    sent: Vec<(Channel, Message)>,
    events: Vec<Event>,
}

impl Process {
    /// Starts a member from `disk`, and connects it to all others.
    pub(super) fn start(scenario: &'static Scenario, id: Id, disk: &SimDisk) -> Self {
        let names = disk.list().expect("the disk has power");
        let files: Vec<_> = names.iter().map(|name| (name, disk.content(name))).collect();
        let now = Now::default();
        let opened = SimMember::open(disk, &scenario.plan(id), now, &scenario.bootstrap(id));
        let (mut member, recovered) =
            opened.unwrap_or_else(|reason| panic!("{id} does not start: {reason}"));
        member.has_eager_clients = true;
        let peers = scenario.ids().filter(|peer| *peer != id);
        member.set_peers(peers.map(|peer| (peer.get(), vec![peer.to_string()])).collect());
        let mut process = Self {
            scenario,
            id,
            member,
            initial_files: hash(&files),
            now,
            counter: 0,
            links: BTreeMap::new(),
            transfers: Vec::new(),
            last_location: None,
            is_stopped: false,
            sent: Vec::new(),
            events: Vec::new(),
        };
        for entry in &recovered.entries {
            if entry.index <= recovered.applied {
                process.note_applied(entry);
            }
        }
        process.run(false);
        process
    }

    /// # Panics
    /// If the member panics, or stops although it was not removed.
    pub(super) fn step(&mut self, stimulus: Stimulus, messages: &Messages) {
        if self.is_stopped {
            return;
        }
        match stimulus {
            Stimulus::Receive(from, message) => self.receive(from, messages.get(message)),
            Stimulus::Sync => self.run_log(1),
            Stimulus::Tick => return self.tick(),
            Stimulus::Timeout => return self.time_out(),
            Stimulus::Request(request) => self.request(request),
            Stimulus::Disconnect(peer) => {
                let member = peer.get();
                self.member.input(Input::Unreachable { member });
                self.member.input(Input::Gone { member });
                self.member.input(Input::Reachable { member, format: FORMAT });
            }
            Stimulus::PauseApply => self.member.is_apply_paused = true,
            Stimulus::ResumeApply => self.member.is_apply_paused = false,
            Stimulus::Restart(restart) => return self.restart(restart),
        }
        self.run(false);
    }

    /// Takes everything that has happened since the last call.
    pub(super) fn output(&mut self, messages: &mut Messages) -> Output {
        let sent = self.sent.drain(..).map(|(channel, message)| (channel, messages.add(message)));
        Output { sent: sent.collect(), events: take(&mut self.events), view: self.view() }
    }

    fn view(&self) -> View {
        if self.is_stopped {
            return View { is_stopped: true, ..View::default() };
        }
        let consensus = self.member.consensus();
        let status = consensus.status();
        let EntryId { term, index } = consensus.last_entry();
        let voters = consensus.members().iter().filter(|member| member.role == Role::Voter);
        View {
            incarnation: self.member.incarnation(),
            term: status.term,
            leader: status.leader.map(Id::new),
            last_entry: (term, index),
            applied: self.member.state_machine.applied().0,
            digest: self.member.state_machine.state().digest(),
            members: consensus.members().iter().map(|member| Id::new(member.id)).collect(),
            voters: voters.map(|member| Id::new(member.id)).collect(),
            awaits_disk: !self.member.log_is_idle(),
            is_apply_paused: self.member.is_apply_paused,
            is_quarantined: self.member.is_quarantined(),
            has_lost_log: matches!(consensus.quarantine(), Some(Quarantine::Lost { .. })),
            is_stopped: false,
        }
    }

    fn receive(&mut self, from: Id, message: &Message) {
        match message {
            Message::Frame(frame) => {
                self.member.input(Input::Peer { from: from.get(), frame: frame.clone() });
            }
            Message::State(id, frames) => {
                let socket = Socket::default();
                socket.buffers().incoming.extend(frames.iter().cloned());
                let purpose = Purpose::ReceiveState;
                self.member.accept(socket.clone(), purpose, peer(from));
                self.transfers.push(Transfer { id: *id, peer: from, purpose, socket });
            }
            Message::StateResponse(id, frame) => {
                for transfer in &self.transfers {
                    if transfer.purpose == Purpose::SendState && transfer.id == *id {
                        transfer.socket.buffers().incoming.push_back(frame.clone());
                    }
                }
            }
        }
    }

    fn run_log(&mut self, max_requests: usize) {
        let result = self.member.run_log(max_requests);
        result.unwrap_or_else(|reason| panic!("{} stops: {reason}", self.id));
    }

    fn tick(&mut self) {
        self.now.monotonic.0 += TICK_MS;
        // Keepalives arrive on the links. A transfer whose message was lost stays silent, until the
        // driver gives it up (DRIVER-2).
        for socket in self.links.values() {
            socket.buffers().traffic.heard += 1;
        }
        self.run(true);
    }

    /// Ticks until the member gives up its leader, steps down, or campaigns.
    fn time_out(&mut self) {
        let leader = self.member.status().leader;
        for _ in 0..MAX_TIMEOUT_TICKS {
            // A leader's heartbeats would only make the schedule longer.
            self.sent.retain(|(channel, _)| !matches!(channel, Channel::Link(..)));
            self.tick();
            let campaigns = leader.is_none() && !self.sent.is_empty();
            if campaigns || self.is_stopped || self.member.status().leader != leader {
                return;
            }
        }
    }

    fn request(&mut self, request: Request) {
        let (id, change) = match request {
            Request::Write => return self.propose(&Operation::Put(simple_put())),
            Request::Read => {
                let id = self.next_request();
                self.events.push(Event::ReadBegan(id));
                return self.member.read(id.counter);
            }
            Request::MoveLeader(id) => {
                return self.member.input(Input::Transfer { member: id.get() });
            }
            Request::Add(id) => {
                let peer_urls = vec![format!("http://{id}:2380")];
                (id, MemberChange::Add { peer_urls, role: Role::Joining, max_learners: 1 })
            }
            Request::Publish => {
                let incarnation = self.member.incarnation();
                let storage = StorageId { directory: self.id.get().into(), incarnation };
                let name = self.id.to_string();
                (self.id, MemberChange::Publish { name, client_urls: Vec::new(), storage })
            }
            Request::Promote(id) => (id, MemberChange::Promote),
            Request::Remove(id) => (id, MemberChange::Remove),
        };
        self.propose(&Operation::Member { id: id.get(), change });
    }

    fn propose(&mut self, operation: &Operation) {
        let id = self.next_request();
        self.events.push(Event::Proposed(id));
        self.member.propose(Proposal::new(id, self.now.wall, operation));
    }

    fn next_request(&mut self) -> RequestId {
        self.counter += 1;
        self.request_id(self.counter)
    }

    fn request_id(&self, counter: u64) -> RequestId {
        RequestId { member: self.id.get(), incarnation: self.member.incarnation(), counter }
    }

    fn restart(&mut self, restart: Restart) {
        match restart {
            Restart::BeforeSync => {}
            Restart::AfterSync => {
                while !self.member.log_is_idle() {
                    self.run_log(usize::MAX);
                }
            }
            // Records the end of the log. Otherwise, the damage would look like a torn write.
            Restart::Damaged => self.run_log(0),
        }
        let disk = self.member.values.0.survivors(Crash::Lost);
        if restart == Restart::Damaged {
            let location = self.last_location.expect("the setup has logged an entry");
            let name = segment_name(location.segment);
            let mut content = disk.content(&name).expect("no segment was freed");
            content[location.offset as usize..].fill(0);
            disk.put_file(&name, content);
        }
        let old = std::mem::replace(self, Self::start(self.scenario, self.id, &disk));
        self.sent.splice(..0, old.sent);
        self.events.splice(..0, old.events);
    }

    /// Runs the member until it waits for the schedule.
    fn run(&mut self, mut is_tick: bool) {
        loop {
            let mut events = Vec::new();
            let result = self.member.turn(self.now, take(&mut is_tick), &mut events);
            self.member.run_clients(&mut events);
            let mut needs_turn = false;
            for event in events {
                needs_turn |= self.handle(event);
            }
            needs_turn |= self.run_jobs();
            self.collect_frames();
            match result {
                Ok(()) if needs_turn => {}
                Ok(()) => return,
                Err(StopReason::Halt(Halt::Removed)) => return self.end_after_removal(),
                Err(reason) => panic!("{} stops: {reason}", self.id),
            }
        }
    }

    fn end_after_removal(&mut self) {
        if self.scenario.restarts_removed {
            self.restart(Restart::BeforeSync);
        } else {
            self.is_stopped = true;
        }
    }

    /// Returns whether the event has caused an input for the next turn.
    fn handle(&mut self, event: MemberEvent) -> bool {
        match event {
            MemberEvent::Applied { entries, .. } => {
                for (entry, _) in &entries {
                    self.note_applied(entry);
                }
            }
            MemberEvent::Read(counter, index) => {
                self.events.push(Event::ReadEnded(self.request_id(counter), index));
            }
            MemberEvent::NotDone(counter) => {
                self.events.push(Event::NotDone(self.request_id(counter)));
            }
            MemberEvent::Installed(index) => self.events.push(Event::Installed(index)),
            MemberEvent::Diverged { members, index } => {
                panic!("the states of the members {members:?} differ at entry {index}");
            }
            MemberEvent::Dials(dial) => {
                self.connect(dial);
                return true;
            }
            MemberEvent::Proposes(operation) => {
                self.propose(&operation);
                return true;
            }
            MemberEvent::ReadsBack => return true,
            _ => {}
        }
        false
    }

    fn note_applied(&mut self, entry: &Committed) {
        self.last_location = entry.location.or(self.last_location);
        self.events.push(Event::Applied(AppliedEntry {
            index: entry.index,
            content: hash(&(entry.term, &entry.data)),
            // Counter 0 marks a command of the leader itself.
            request: Command::id_of(&entry.data).filter(|id| id.counter > 0),
            is_durable: entry.location.is_some(),
            changes_members: Command::changes_members(&entry.data),
        }));
    }

    /// Completes a dial, unless it is for a probe. Those only feed the reports on health.
    fn connect(&mut self, dial: Dial) {
        let Dial { member, purpose, socket, .. } = dial;
        let id = Id::new(member);
        if purpose == Purpose::Link {
            socket.buffers().connected = Some(peer(id));
            self.links.insert(id, socket);
        } else if purpose == Purpose::SendState {
            socket.buffers().connected = Some(peer(id));
            let incarnation = self.member.incarnation();
            let transfer_id = TransferId { incarnation, number: self.transfers.len() };
            self.transfers.push(Transfer { id: transfer_id, peer: id, purpose, socket });
        }
    }

    /// Runs the background jobs until all of them wait. Returns whether any has made progress.
    fn run_jobs(&mut self) -> bool {
        let mut has_progress = false;
        let mut states = vec![Vec::new(); self.transfers.len()];
        while self.member.step_jobs(|_| true) {
            has_progress = true;
            // A sender waits while its socket is full.
            for (transfer, frames) in self.transfers.iter().zip(&mut states) {
                if transfer.purpose == Purpose::SendState {
                    frames.extend(transfer.socket.take_outgoing());
                }
            }
        }
        for (transfer, frames) in self.transfers.iter().zip(states) {
            if !frames.is_empty() {
                let channel = Channel::Transfer(self.id, transfer.peer);
                self.sent.push((channel, Message::State(transfer.id, frames)));
            }
        }
        has_progress
    }

    /// Takes the frames from the sockets, except for keepalives and signs of progress.
    fn collect_frames(&mut self) {
        for (peer, socket) in &self.links {
            for frame in socket.take_outgoing() {
                if !frame.is_empty() {
                    self.sent.push((Channel::Link(self.id, *peer), Message::Frame(frame)));
                }
            }
        }
        for transfer in &self.transfers {
            for frame in transfer.socket.take_outgoing() {
                if frame.len() > 1 {
                    let channel = Channel::Transfer(self.id, transfer.peer);
                    self.sent.push((channel, Message::StateResponse(transfer.id, frame)));
                }
            }
        }
    }
}

/// What a peer says in its hello. The links never break, so its incarnation does not matter.
fn peer(id: Id) -> Peer {
    Peer { member: id.get(), incarnation: 1, format: FORMAT, is_duplex: false }
}

/// A hash that is the same in every run.
pub(super) fn hash(value: &impl Hash) -> u64 {
    let mut hasher = SipHasher13::new();
    value.hash(&mut hasher);
    hasher.finish()
}
