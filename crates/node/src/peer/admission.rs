//! Identity, admission and incoming frames of other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_member::transfer::Sending;
use quorate_member::{Input, Machine};
use quorate_store::codec::{Read, Write as _};
use quorate_store::command::FORMAT;
use quorate_store::{Refusal, StorageId, Store, UnixMs};
use tokio::sync::{Notify, oneshot};

use super::lineage::{self, Lineage};
use super::requests::PeerRequests;
use super::{Hello, Links, PeerRefusal, proof};
use crate::data_dir::WipeAdvice;
use crate::{Node, wall_clock};
use quorate_net::RecentErrors;
use quorate_net::tls::Tls;

/// Limit on frames that wait for the driver, in bytes; beyond it, connections block.
const MAX_FRAME_BYTES: usize = 64 << 20;

/// Largest accepted difference between members' wall clocks. As in etcd.
const MAX_DRIFT: Duration = Duration::from_secs(1);

/// How long a refusal of the same peer for the same reason is not logged again.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(600);

/// Sends the result once a received state is installed or discarded.
pub(crate) type Installed = oneshot::Sender<Result<(), String>>;

/// Ids and peer URLs of members.
pub(crate) type PeerUrls = Vec<(u64, Vec<String>)>;

/// Input for the driver from or about other members.
pub(crate) enum PeerInput {
    /// For the engine.
    Step(Input),
    /// A peer that the state does not contain, and its peer URLs.
    UnknownPeer(u64, Vec<String>),
    /// Replace this member's state with the received one, and report the result.
    Install(Box<Machine>, Installed),
}

/// Connections to other members, and what is known of them.
pub(crate) struct Peers {
    tls: Arc<Tls>,
    pub links: Links,
    /// Peer URLs of the others, for a member without a state.
    pub(crate) first: PeerUrls,
    pub(crate) requests: PeerRequests,
    known: Mutex<Known>,
    /// Notified when the driver has taken frames.
    pub room: Notify,
}

#[derive(Default)]
struct Known {
    /// The newest data directory and incarnation of each member that has sent a hello.
    storage_ids: BTreeMap<u64, StorageId>,
    /// Each member's newest connection, the only one that is read. Dropping the sender ends it.
    connections: BTreeMap<u64, oneshot::Sender<()>>,
    /// Members whose wall clocks differ from this one's.
    drifted: BTreeSet<u64>,
    is_receiving: bool,
    /// Peers that were refused, and why.
    logged: RecentErrors<(Option<u64>, PeerRefusal)>,
    /// Another member has said that the cluster has removed this one.
    is_removed: bool,
}

impl crate::Shared {
    /// Whether a state is being received: values already logged for it must not be freed.
    pub(crate) fn is_receiving(&self) -> bool {
        self.peers.known().is_receiving
    }
}

impl Peers {
    /// `first`: peer URLs of the others, for a member without a state.
    pub(crate) fn new(tls: Arc<Tls>, first: PeerUrls) -> Self {
        Self {
            tls,
            links: Links::default(),
            first,
            requests: PeerRequests::default(),
            known: Mutex::default(),
            room: Notify::new(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// The connections to the other members.
    pub fn links(&self) -> &Links {
        &self.0.peers.links
    }

    /// TLS for connections between members.
    pub fn tls(&self) -> &Arc<Tls> {
        &self.0.peers.tls
    }

    /// The hello that this member sends to `peer`. The id of its directory is a secret that authenticates it, so a peer
    /// that may not be a member gets only a proof of it.
    pub(crate) fn hello(&self, peer: u64) -> Hello {
        let mut storage = self.storage_id();
        let in_state = self
            .machine()
            .store()
            .members()
            .get(&peer)
            .map(|one| one.storage);
        let said = self.0.peers.known().storage_ids.get(&peer).copied();
        let verifier = in_state.filter(|storage| storage.directory != 0).or(said);
        let proof = proof(storage.directory, verifier.unwrap_or_default().directory);
        if !self.accepts_refusal_from(peer) {
            storage.directory = 0;
        }
        let lineage = Lineage::of(self.machine().store().members().values());
        let (last_index, term) = {
            let engine = self.0.engine();
            let replica = engine.replica();
            (replica.last_index(), replica.status().term)
        };
        Hello {
            cluster: self.0.cluster_id,
            member: self.0.member_id,
            storage,
            proof,
            last_index,
            term,
            wanted: 0,
            format: FORMAT,
            lineage,
        }
    }

    /// Checks whether the sender of this hello may connect to this member (P7).
    pub(crate) fn check_hello(&self, theirs: &Hello) -> Result<(), PeerRefusal> {
        self.check_cluster(theirs)?;
        if theirs.wanted != self.0.member_id {
            let ours = self.0.member_id;
            return Err(PeerRefusal::WrongMember { ours });
        }
        let storage = self.check(theirs)?;
        let member = theirs.member;
        let (progress, term) = {
            let engine = self.0.engine();
            (engine.replica().progress(), engine.replica().status().term)
        };
        let known = progress.iter().find(|peer| peer.member == member);
        let acknowledged = known.map_or(0, |peer| peer.matched);
        theirs.check_log(term, acknowledged)?;
        let mut known = self.0.peers.known();
        let newest = known.storage_ids.entry(member).or_insert(storage);
        newest.check(&storage).map_err(refused)?;
        *newest = storage;
        Ok(())
    }

    /// Checks that the member that answers is the one that was called.
    pub(crate) fn check_answer(&self, member: u64, theirs: &Hello) -> Result<(), PeerRefusal> {
        self.check_cluster(theirs)?;
        if theirs.member != member {
            let ours = theirs.member;
            return Err(PeerRefusal::WrongMember { ours });
        }
        self.check(theirs).map(drop)
    }

    /// LINEAGE-1: refuses a member of another cluster. This comes before all other checks, whose
    /// refusals would stop that member.
    fn check_cluster(&self, theirs: &Hello) -> Result<(), PeerRefusal> {
        if theirs.cluster != self.0.cluster_id {
            let (ours, theirs) = (self.0.cluster_id, theirs.cluster);
            return Err(PeerRefusal::Cluster { ours, theirs });
        }
        let mut ours = Lineage::of(self.machine().store().members().values());
        if self.is_newly_restored() {
            // Otherwise it would record the directory of a member of an earlier restore.
            ours.insert(self.0.member_id, self.storage_id().directory);
        }
        let conflict = ours.conflict(&theirs.lineage);
        conflict.map_or(Ok(()), |member| Err(PeerRefusal::Lineage { member }))
    }

    /// Checks a hello. Returns the sender's storage id. If the hello has only a proof of the directory, its id is
    /// filled in.
    fn check(&self, theirs: &Hello) -> Result<StorageId, PeerRefusal> {
        let member = theirs.member;
        let machine = self.machine();
        let store = machine.store();
        if store.removed().contains(&member) {
            return Err(PeerRefusal::Removed { member });
        }
        if let Some(known) = store.members().get(&member) {
            let mut storage = theirs.storage;
            let directory = known.storage.directory;
            if storage.directory == 0
                && theirs.proof == proof(directory, self.storage_id().directory)
            {
                storage.directory = directory;
            }
            known.storage.check(&storage).map_err(refused)?;
            return Ok(storage);
        }
        // The others learn this member's directory when it has started. Until then, they cannot create a proof for it.
        let own = store.members().get(&self.0.member_id);
        let is_known = own.is_some_and(|own| own.storage.directory != 0);
        let proof = proof(theirs.storage.directory, self.storage_id().directory);
        if self.may_be_new(store, member) && (!is_known || theirs.proof == proof) {
            return Ok(theirs.storage);
        }
        Err(PeerRefusal::Unknown { member })
    }

    /// Whether a peer that the state does not know may still be a member.
    pub(crate) fn may_be_new(&self, store: &Store, member: u64) -> bool {
        // This member may not know all members if it has no state, an old one, or was offline. Only the leader can
        // update it, and the leader may be the unknown peer.
        let is_behind = store.members().is_empty() || self.quarantine().is_some();
        let engine = self.0.engine();
        let replica = engine.replica();
        // A learner keeps its last leader until another leader contacts it.
        let is_there = |id: &u64| *id == self.0.member_id || replica.heard_from(self.0.now(), *id);
        let leader = replica.status().leader.filter(is_there);
        is_behind || leader.is_none_or(|leader| leader == member)
    }

    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let machine = self.machine();
        match machine.store().members().get(&self.0.member_id) {
            Some(own) => own.peer_urls.clone(),
            None => {
                let urls = self.config().advertise_peer_urls.iter();
                urls.map(ToString::to_string).collect()
            }
        }
    }

    /// Called when a member has connected. One that the state does not contain needs a link for answers.
    pub(crate) fn add_unknown_peer(&self, member: u64, urls: Vec<String>) {
        let is_known = self.machine().store().members().contains_key(&member);
        if !is_known {
            self.peer_input(PeerInput::UnknownPeer(member, urls));
        }
    }

    pub(crate) fn step(&self, input: Input) {
        self.peer_input(PeerInput::Step(input));
    }

    pub(crate) fn peer_input(&self, input: PeerInput) {
        self.0.inbox().arrived.peers.push(input);
        self.0.wake.notify_one();
    }

    /// Handles a frame from a member. Waits while too many frames are queued.
    pub(crate) async fn peer_frame(&self, member: u64, frame: Bytes) {
        let Some(channel) = frame.first().copied() else {
            return;
        };
        let frame = frame.slice(1..);
        match channel {
            super::REPLICA => {}
            super::REQUEST => {
                // Reading a value may block, which must not delay the next frames.
                let node = self.clone();
                tokio::spawn(async move { node.answer_request(member, frame).await });
                return;
            }
            super::RESPONSE => return self.0.peers.requests.complete(frame),
            super::PING => {
                let mut answer = frame.to_vec();
                answer.u64(wall_clock().0);
                return self.links().send(member, super::PONG, answer.into());
            }
            super::PONG => return self.handle_pong(member, frame),
            // Ignore frames that only a later version knows.
            _ => return,
        }
        loop {
            {
                let mut inbox = self.0.inbox();
                if inbox.closed {
                    return;
                }
                if inbox.arrived.frame_bytes < MAX_FRAME_BYTES {
                    inbox.arrived.frame_bytes += frame.len();
                    inbox.arrived.peers.push(PeerInput::Step(Input::Peer {
                        from: member,
                        frame,
                    }));
                    break;
                }
            }
            let room = self.0.peers.room.notified();
            tokio::select! {
                () = room => {}
                () = tokio::time::sleep(self.config().heartbeat_interval) => {}
            }
        }
        self.0.wake.notify_one();
    }

    /// Payload of a ping: nanoseconds since this member started.
    pub fn ping(&self) -> Bytes {
        let since_start = u64::try_from(self.started().1.as_nanos()).unwrap_or(u64::MAX);
        Bytes::copy_from_slice(&since_start.to_le_bytes())
    }

    fn handle_pong(&self, member: u64, frame: Bytes) {
        let mut read = Read::new(frame);
        let Ok(sent) = read.u64() else {
            return;
        };
        let Some(took) = self.started().1.checked_sub(Duration::from_nanos(sent)) else {
            return;
        };
        self.metrics().peers.round_trip(member, took);
        // The first versions did not send their time.
        if let Ok(theirs) = read.u64() {
            self.compare_clocks(member, UnixMs(theirs), wall_clock(), took);
        }
    }

    /// Warns once if the wall clocks of this member and another one differ, until they agree again.
    fn compare_clocks(&self, member: u64, theirs: UnixMs, ours: UnixMs, took: Duration) {
        let drift = clock_drift(theirs, ours, took);
        let ahead_ms = drift.unwrap_or_default();
        self.metrics().peers.clock_ahead(member, ahead_ms);
        let is_new = {
            let mut known = self.0.peers.known();
            match drift {
                Some(_) => known.drifted.insert(member),
                None => {
                    known.drifted.remove(&member);
                    false
                }
            }
        };
        if let Some(drift_ms) = drift.filter(|_| is_new) {
            tracing::warn!(
                peer = format!("{member:x}"),
                drift_ms,
                "prober found high clock drift: the clocks of this member and a peer differ by \
                more than 1 s; check their time synchronization"
            );
        }
    }

    /// Whether to log that a peer was refused: it calls again several times a second.
    pub(super) fn is_new_refusal(&self, peer: Option<u64>, why: &PeerRefusal) -> bool {
        let mut known = self.0.peers.known();
        let refusal = (peer, why.clone());
        known
            .logged
            .is_new(refusal, REFUSAL_INTERVAL, Instant::now())
    }

    /// Registers a member's newest connection. It must end when the returned receiver is ready.
    pub(crate) fn begin_connection(&self, member: u64) -> oneshot::Receiver<()> {
        let (open, ended) = oneshot::channel();
        self.0.peers.known().connections.insert(member, open);
        ended
    }

    /// Keeps only the connections of these members. A removed member that missed its removal learns of it when it
    /// reconnects.
    pub(crate) fn retain_connections(&self, members: &[(u64, Vec<String>)]) {
        let is_one = |id: &u64| members.iter().any(|(member, _)| member == id);
        let mut known = self.0.peers.known();
        known.storage_ids.retain(|id, _| is_one(id));
        known.connections.retain(|id, _| is_one(id));
    }

    /// Whether the cluster has removed this member, as far as it knows.
    pub fn is_removed(&self) -> bool {
        let was_told = self.0.peers.known().is_removed;
        was_told || self.machine().store().removed().contains(&self.0.member_id)
    }

    /// Whether a member may tell this one to stop: only if the state or the initial configuration contains it.
    pub(crate) fn accepts_refusal_from(&self, member: u64) -> bool {
        let is_first = self.0.peers.first.iter().any(|(first, _)| *first == member);
        is_first || self.machine().store().members().contains_key(&member)
    }

    /// Whether this is an initial member of a cluster that has never had a leader, as far as it knows.
    pub fn has_never_had_leader(&self) -> bool {
        let first = Machine::genesis([]).applied();
        let engine = self.0.engine();
        let replica = engine.replica();
        let status = replica.status();
        status.leader.is_none() && (replica.last_index(), status.term) == first
    }

    /// Whether this member's state has data, but no record of its first start, as after a restore.
    pub(crate) fn is_newly_restored(&self) -> bool {
        let machine = self.machine();
        let own = machine.store().members().get(&self.0.member_id);
        own.is_some_and(|own| !own.has_started())
            && machine.applied() != Machine::genesis([]).applied()
    }

    /// Whether this member must stop, because `member` has refused it with this HTTP status.
    pub(crate) fn is_final_refusal(&self, member: u64, status: u16) -> bool {
        let is_credible = || lineage::may_report_removal(self.machine().store().members(), member);
        PeerRefusal::is_final(status) && (status != PeerRefusal::REMOVED || is_credible())
    }

    /// Stops this member after a final refusal with this HTTP status and text.
    pub(crate) fn stop_after_refusal(&self, status: u16, text: &str) {
        self.0.peers.known().is_removed |= status == PeerRefusal::REMOVED;
        let advice = WipeAdvice::new(&self.config().data_dir);
        self.stop_because(format!("{text}. {advice}"));
    }

    /// Stops this member from outside the driver.
    pub(crate) fn stop_because(&self, reason: String) {
        self.0.halt(reason);
        self.0.wake.notify_one();
    }

    /// Starts sending the current state.
    pub(crate) fn begin_state(&self) -> (Sending, StateReadGuard) {
        let mut machine = self.0.machine_mut();
        let guard = self.guard_state();
        (Sending::begin(&mut machine), guard)
    }

    /// Call this under the lock of the state machine under which the walk starts.
    pub(crate) fn guard_state(&self) -> StateReadGuard {
        StateReadGuard {
            node: self.clone(),
            state: self.state_number(),
        }
    }

    /// Reserves the right to receive a state until the result is dropped. Returns `None` while another state is
    /// received.
    pub(crate) fn begin_receiving(&self) -> Option<ReceivingTurn<'_>> {
        let was_receiving = std::mem::replace(&mut self.0.peers.known().is_receiving, true);
        // Not `then_some`: dropping an unused turn would end the current one.
        (!was_receiving).then(|| ReceivingTurn(self))
    }

    /// Whether a state is being received.
    pub fn is_receiving(&self) -> bool {
        self.0.is_receiving()
    }
}

/// A walk over the state: nothing is purged until it is dropped.
pub(crate) struct StateReadGuard {
    pub node: Node,
    state: u64,
}

impl StateReadGuard {
    /// Whether the state was replaced during the walk.
    pub(crate) fn is_over(&self) -> bool {
        self.node.state_number() != self.state
    }
}

impl Drop for StateReadGuard {
    fn drop(&mut self) {
        let mut machine = self.node.0.machine_mut();
        // The new state does not know of this walk.
        if !self.is_over() {
            machine.end_walk();
        }
        drop(machine);
        self.node.0.wake.notify_one();
    }
}

pub(crate) struct ReceivingTurn<'a>(&'a Node);

impl Drop for ReceivingTurn<'_> {
    fn drop(&mut self) {
        self.0.0.peers.known().is_receiving = false;
    }
}

/// By how many milliseconds another member's clock is ahead, if it differs by more than [`MAX_DRIFT`]. That clock was
/// read at some point of the round trip that just ended.
fn clock_drift(theirs: UnixMs, ours: UnixMs, took: Duration) -> Option<i64> {
    let took_ms = i64::try_from(took.as_millis()).ok()?;
    let ahead_ms = theirs.0.wrapping_sub(ours.0) as i64;
    let is_high = |drift_ms: i64| drift_ms.unsigned_abs() > MAX_DRIFT.as_millis() as u64;
    let (least, most) = (ahead_ms, ahead_ms.saturating_add(took_ms));
    let is_sure = is_high(least) && is_high(most) && (least > 0) == (most > 0);
    is_sure.then_some(ahead_ms.saturating_add(took_ms / 2))
}

fn refused(refusal: Refusal) -> PeerRefusal {
    match refusal {
        Refusal::MemberOtherDirectory => PeerRefusal::OtherDirectory,
        _ => PeerRefusal::Outdated,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_differ_by_more_than_a_second_are_noticed_whatever_the_way_took() {
        let drift = |theirs, took_ms| {
            clock_drift(
                UnixMs(theirs),
                UnixMs(100_000),
                Duration::from_millis(took_ms),
            )
        };
        assert_eq!(drift(102_000, 10), Some(2_005));
        assert_eq!(drift(98_000, 10), Some(-1_995));
        for (theirs, took_ms) in [
            (100_900, 10),
            (99_100, 10),
            (95_000, 9_000),
            (95_000, 5_000),
        ] {
            assert_eq!(drift(theirs, took_ms), None, "{theirs} {took_ms}");
        }
    }
}
