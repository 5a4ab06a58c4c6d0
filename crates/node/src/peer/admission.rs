//! Decides which members may connect to this one, and whether a refusal stops it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_member::Machine;
use quorate_net::RecentErrors;
use quorate_store::command::FORMAT;
use quorate_store::{Refusal, StorageId, Store};

use super::hello::{Hello, PeerRefusal, proof};
use super::lineage::{self, Lineage};
use crate::cluster::Cluster;
use crate::data_dir::WipeAdvice;
use crate::inbox::{Inbox, PeerInput};
use crate::process::Process;
use crate::state::State;

/// How long a refusal of the same peer for the same reason is not logged again.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(600);

/// Ids and peer URLs of members.
pub(crate) type PeerUrls = Vec<(u64, Vec<String>)>;

/// Exchanges and checks the identities of members (P7).
pub(crate) struct Admission {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inbox: Arc<Inbox>,
    /// Peer URLs of the others, for a member without a state.
    pub(crate) first: PeerUrls,
    pub(crate) known: Mutex<Known>,
}

#[derive(Default)]
pub(crate) struct Known {
    /// The newest data directory and incarnation of each member that has sent a hello.
    storage_ids: BTreeMap<u64, StorageId>,
    /// Peers that were refused, and why.
    logged: RecentErrors<(Option<u64>, PeerRefusal)>,
    /// Another member has said that the cluster has removed this one.
    is_removed: bool,
}

impl Admission {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the peers for which `is_member` is false.
    pub(super) fn retain(&self, is_member: impl Fn(&u64) -> bool) {
        self.known().storage_ids.retain(|id, _| is_member(id));
    }

    /// The hello that this member sends to `peer`. The id of its directory is a secret that authenticates it, so a peer
    /// that may not be a member gets only a proof of it.
    pub(crate) fn hello(&self, peer: u64) -> Hello {
        let mut storage = self.process.storage_id();
        let in_state = self
            .state
            .machine()
            .store()
            .members()
            .get(&peer)
            .map(|one| one.storage);
        let said = self.known().storage_ids.get(&peer).copied();
        let verifier = in_state.filter(|storage| storage.directory != 0).or(said);
        let proof = proof(storage.directory, verifier.unwrap_or_default().directory);
        if !self.accepts_refusal_from(peer) {
            storage.directory = 0;
        }
        let lineage = Lineage::of(self.state.machine().store().members().values());
        let (last_index, term) = {
            let engine = self.cluster.engine();
            let replica = engine.replica();
            (replica.last_index(), replica.status().term)
        };
        Hello {
            cluster: self.process.cluster_id(),
            member: self.process.member_id(),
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
        if theirs.wanted != self.process.member_id() {
            let ours = self.process.member_id();
            return Err(PeerRefusal::WrongMember { ours });
        }
        let storage = self.check(theirs)?;
        let member = theirs.member;
        let (progress, term) = {
            let engine = self.cluster.engine();
            (engine.replica().progress(), engine.replica().status().term)
        };
        let known = progress.iter().find(|peer| peer.member == member);
        let acknowledged = known.map_or(0, |peer| peer.matched);
        theirs.check_log(term, acknowledged)?;
        let mut known = self.known();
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
        if theirs.cluster != self.process.cluster_id() {
            let (ours, theirs) = (self.process.cluster_id(), theirs.cluster);
            return Err(PeerRefusal::Cluster { ours, theirs });
        }
        let mut ours = Lineage::of(self.state.machine().store().members().values());
        if self.is_newly_restored() {
            // Otherwise it would record the directory of a member of an earlier restore.
            ours.insert(
                self.process.member_id(),
                self.process.storage_id().directory,
            );
        }
        let conflict = ours.conflict(&theirs.lineage);
        conflict.map_or(Ok(()), |member| Err(PeerRefusal::Lineage { member }))
    }

    /// Checks a hello. Returns the sender's storage id. If the hello has only a proof of the directory, its id is
    /// filled in.
    fn check(&self, theirs: &Hello) -> Result<StorageId, PeerRefusal> {
        let member = theirs.member;
        let machine = self.state.machine();
        let store = machine.store();
        if store.removed().contains(&member) {
            return Err(PeerRefusal::Removed { member });
        }
        if let Some(known) = store.members().get(&member) {
            let mut storage = theirs.storage;
            let directory = known.storage.directory;
            if storage.directory == 0
                && theirs.proof == proof(directory, self.process.storage_id().directory)
            {
                storage.directory = directory;
            }
            known.storage.check(&storage).map_err(refused)?;
            return Ok(storage);
        }
        // The others learn this member's directory when it has started. Until then, they cannot create a proof for it.
        let own = store.members().get(&self.process.member_id());
        let is_known = own.is_some_and(|own| own.storage.directory != 0);
        let proof = proof(
            theirs.storage.directory,
            self.process.storage_id().directory,
        );
        if self.may_be_new(store, member) && (!is_known || theirs.proof == proof) {
            return Ok(theirs.storage);
        }
        Err(PeerRefusal::Unknown { member })
    }

    /// Whether a peer that the state does not know may still be a member.
    pub(crate) fn may_be_new(&self, store: &Store, member: u64) -> bool {
        // This member may not know all members if it has no state, an old one, or was offline. Only the leader can
        // update it, and the leader may be the unknown peer.
        let is_behind = store.members().is_empty() || self.state.quarantine().is_some();
        let engine = self.cluster.engine();
        let replica = engine.replica();
        // A learner keeps its last leader until another leader contacts it.
        let is_there = |id: &u64| {
            *id == self.process.member_id() || replica.heard_from(self.process.now(), *id)
        };
        let leader = replica.status().leader.filter(is_there);
        is_behind || leader.is_none_or(|leader| leader == member)
    }

    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let machine = self.state.machine();
        match machine.store().members().get(&self.process.member_id()) {
            Some(own) => own.peer_urls.clone(),
            None => {
                let urls = self.process.config().advertise_peer_urls.iter();
                urls.map(ToString::to_string).collect()
            }
        }
    }

    /// Called when a member has connected. One that the state does not contain needs a link for answers.
    pub(crate) fn add_unknown_peer(&self, member: u64, urls: Vec<String>) {
        let is_known = self.state.machine().store().members().contains_key(&member);
        if !is_known {
            self.inbox.peer_input(PeerInput::UnknownPeer(member, urls));
        }
    }

    /// Whether to log that a peer was refused: it calls again several times a second.
    pub(super) fn is_new_refusal(&self, peer: Option<u64>, why: &PeerRefusal) -> bool {
        let mut known = self.known();
        let refusal = (peer, why.clone());
        known
            .logged
            .is_new(refusal, REFUSAL_INTERVAL, Instant::now())
    }

    /// Whether the cluster has removed this member, as far as it knows.
    pub(crate) fn is_removed(&self) -> bool {
        let was_told = self.known().is_removed;
        was_told
            || self
                .state
                .machine()
                .store()
                .removed()
                .contains(&self.process.member_id())
    }

    /// Whether a member may tell this one to stop: only if the state or the initial configuration contains it.
    pub(crate) fn accepts_refusal_from(&self, member: u64) -> bool {
        let is_first = self.first.iter().any(|(first, _)| *first == member);
        is_first || self.state.machine().store().members().contains_key(&member)
    }

    /// Whether this member's state has data, but no record of its first start, as after a restore.
    pub(crate) fn is_newly_restored(&self) -> bool {
        let machine = self.state.machine();
        let own = machine.store().members().get(&self.process.member_id());
        own.is_some_and(|own| !own.has_started())
            && machine.applied() != Machine::genesis([]).applied()
    }

    /// Whether this member must stop, because `member` has refused it with this HTTP status.
    pub(crate) fn is_final_refusal(&self, member: u64, status: u16) -> bool {
        let is_credible =
            || lineage::may_report_removal(self.state.machine().store().members(), member);
        PeerRefusal::is_final(status) && (status != PeerRefusal::REMOVED || is_credible())
    }

    /// Stops this member after a final refusal with this HTTP status and text.
    pub(crate) fn stop_after_refusal(&self, status: u16, text: &str) {
        self.known().is_removed |= status == PeerRefusal::REMOVED;
        let advice = WipeAdvice::new(&self.process.config().data_dir);
        self.inbox.halt(format!("{text}. {advice}"));
    }
}

fn refused(refusal: Refusal) -> PeerRefusal {
    match refusal {
        Refusal::MemberOtherDirectory => PeerRefusal::OtherDirectory,
        _ => PeerRefusal::Outdated,
    }
}
