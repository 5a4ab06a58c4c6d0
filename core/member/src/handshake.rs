//! Admission of peers: which members may exchange messages, and what a refused member does (P7).
//!
//! Raft is safe only if all members share one timeline, and each remembers its votes and entries.
//! Operators can break both: they wipe, copy and roll back data directories, restore snapshots and
//! force new clusters. So every connection begins with an exchange of [`Hello`]s:
//!
//! ```text
//! caller                                        recipient
//! dial            ------------ Hello ---------> accept
//! check_response  <----------- Hello ----------   the caller is admitted
//! refused         <-- status of PeerRefusal ---   the caller retries, probes or stops
//! ```
//!
//! The order of the checks matters. The first question is whether both belong to the same cluster:
//! by its id, and by its timeline and its [`Lineage`] if a cluster was created twice with one id.
//! If they do not, neither knows which of them the operator wants, so both keep running, unless one
//! proves that a rescue has replaced the other's cluster (`rescued`). Only within a cluster does
//! the recipient compare the caller with its records: removed members, the id of each directory,
//! the number of its starts, and the entries that it has acknowledged. These refusals stop the
//! caller.
//!
//! [`Handshake`] makes these decisions, and chooses the peers to connect to. Its owner has the
//! sockets. [`Announcement`] creates the records, and [`restored_cluster_id`] gives a cluster that
//! is restored a new id.
//!
//! HANDSHAKE-1: members with different timelines exchange no messages. A wiped directory is another
//!     timeline, and so is a copy that is at least two starts behind the recorded one.
//! HANDSHAKE-2: a refusal by a stale member or an unrelated cluster never stops a legitimate
//!     member. Nor does a copy of its directory, while the member is connected to all others.
//! HANDSHAKE-3: a removed, wiped or outdated member stops once it reaches its cluster, and so does
//!     a copy beside its connected original.
//! HANDSHAKE-4: a legitimate member is admitted eventually, also by one that missed its addition.
//! HANDSHAKE-7: servers with different protocols refuse each other. Neither changes its data, and
//!     an empty one that has met the other forms no cluster.
//!
//! Limits: a record protects only once the recipient has applied it. And each start of a copy
//! counts, so a copy that is started often enough without reaching a peer catches up with the
//! recorded number. Then only its missing entries give it away ([`PeerRefusal::LogTruncated`],
//! [`crate::Halt::LostEntries`]). Once refused, it stays so ([`mark_outdated`]).

mod addresses;
mod announcement;
mod hello;
mod ids;
mod lineage;
mod outdated;
mod rescued;

use std::collections::{BTreeMap, BTreeSet};

use quorate_log::Identity;
use quorate_planted::{planted, test_assert};
use quorate_store::command::FORMAT;
use quorate_store::{
    Ancestry, Comparison, MemberInfo, Membership, Refusal, Role, StorageId, Timeline,
};

use self::addresses::{Addresses, with_hints};
pub use self::announcement::Announcement;
use self::hello::proof;
pub use self::hello::{Hello, OtherProtocol, PROTOCOL, PeerRefusal, RescueProof};
pub use self::ids::{cluster_id, member_id, restored_cluster_id};
pub use self::lineage::Lineage;
pub(crate) use self::outdated::set_marker;
pub use self::outdated::{OUTDATED_MARKER, is_outdated, mark_outdated};
use crate::RescuedDirectory;
use crate::clocks::{Monotonic, Now};
use crate::consensus::Consensus;
use crate::progress::quorum;
use crate::state_machine::StateMachine;

/// How long a peer counts as connected after [`Handshake::note_alive`], in milliseconds.
const ALIVE_MS: u64 = 2_500;

/// Ids and peer URLs of members.
pub type PeerUrls = Vec<(u64, Vec<String>)>;

/// This member at the moment of a decision.
#[derive(Clone, Copy)]
pub struct MemberView<'a> {
    /// Its applied state.
    pub state_machine: &'a StateMachine,
    /// Its Raft state.
    pub consensus: &'a Consensus,
    /// Its clocks.
    pub now: Now,
}

/// One attempt to connect to a peer.
#[derive(Clone, Debug)]
pub struct Dial {
    /// The hello to send.
    pub hello: Hello,
    url: String,
    // These follow from the same state as the hello, which may change before the response arrives.
    is_trusted: bool,
    /// The state records this very directory.
    is_recorded: bool,
    if_outdated: Reaction,
    if_removed: Reaction,
}

/// What a peer opens a connection for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CallKind {
    /// Raft's messages.
    Link,
    /// A probe or a state, while its link stays open.
    BesideLink,
}

/// What a refused member does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Reaction {
    /// Dial again later.
    Retry,
    /// Stop, and report the refusal.
    Stop,
    /// Ask the peer whether a quorum confirms its leader, then call [`Handshake::refused`] again.
    ProbeLeader,
    /// Find out whether the peer runs etcd, then call [`Handshake::refused`] again.
    ProbeEtcd,
}

/// One start of a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct PeerProcess {
    storage: StorageId,
    /// See [`Hello::process`].
    id: u64,
}

/// A process that has called while another one of its member was connected.
#[derive(Clone, Copy, Debug)]
struct Duplicate {
    process: PeerProcess,
    first_call: Monotonic,
    /// The connected process has run after that call. A directory is locked, so there are two.
    is_copy: bool,
}

/// Decides about the connections of one process of a member.
#[derive(Debug)]
pub struct Handshake {
    cluster: u64,
    member: u64,
    storage: StorageId,
    /// See [`Hello::process`].
    process: u64,
    /// The other members according to the flags, for a member without a state.
    initial_peers: PeerUrls,
    /// Admitted peers that the state does not contain, oldest first.
    unknown_peers: PeerUrls,
    max_unknown_peers: usize,
    /// The sender of each peer's last admitted hello. It may be newer than the state's record.
    last_seen: BTreeMap<u64, PeerProcess>,
    /// The last process of each peer that was refused for another one.
    duplicates: BTreeMap<u64, Duplicate>,
    /// When each connected peer was last heard from.
    alive: BTreeMap<u64, Monotonic>,
    /// A peer has reported that the cluster has removed this member.
    is_removed: bool,
    /// A peer has reported that it knows newer data of this directory.
    is_outdated: bool,
    /// See [`Hello::is_duplex`].
    is_duplex: bool,
    /// Where peers with `--join` were last seen. Without a quorum, the state cannot record that.
    locations: BTreeMap<u64, Vec<String>>,
    addresses: Addresses,
    rescued: BTreeSet<RescuedDirectory>,
}

impl Handshake {
    /// `process` must be random. Beyond `max_unknown_peers` peers that the state does not contain,
    /// the oldest is dropped.
    pub fn new(
        identity: &Identity,
        process: u64,
        initial_peers: PeerUrls,
        max_unknown_peers: usize,
    ) -> Self {
        Self {
            cluster: identity.cluster,
            member: identity.member,
            storage: hello::storage_id(identity),
            process,
            initial_peers,
            unknown_peers: Vec::new(),
            max_unknown_peers,
            last_seen: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            alive: BTreeMap::new(),
            is_removed: false,
            is_outdated: false,
            is_duplex: false,
            locations: BTreeMap::new(),
            addresses: Addresses::default(),
            rescued: BTreeSet::new(),
        }
    }

    /// The handshake of a member with `--join`: see [`Hello::is_duplex`].
    #[must_use]
    pub fn duplex(self) -> Self {
        Self { is_duplex: true, ..self }
    }

    /// The handshake of a member whose cluster has replaced those of these earlier directories.
    #[must_use]
    pub fn after_rescues(self, rescued: BTreeSet<RescuedDirectory>) -> Self {
        Self { rescued, ..self }
    }

    /// The handshake of a member without `--join`, which has these peer URLs in its flags: its
    /// `advertised` ones, and those of `--initial-cluster` by name.
    #[must_use]
    pub fn with_flags(
        mut self,
        advertised: Vec<String>,
        initial_cluster: BTreeMap<String, Vec<String>>,
    ) -> Self {
        self.addresses.advertised = advertised;
        self.addresses.flags = initial_cluster;
        self
    }

    /// The peer URLs that a member without `--join` sends in its calls.
    pub fn local_urls(&self, recorded: &[String]) -> Vec<String> {
        with_hints(recorded, &self.addresses.advertised)
    }

    /// Notes that an admitted peer is still connected. Call it at least once a second, and with
    /// `None` when the connection ends.
    pub fn note_alive(&mut self, peer: u64, at: Option<Monotonic>) {
        match at {
            Some(at) => self.alive.insert(peer, at),
            None => self.alive.remove(&peer),
        };
    }

    /// Notes that an admitted peer has responded to a ping that was `sent` at this time.
    pub fn note_pong(&mut self, peer: u64, sent: Monotonic) {
        if planted!(CopyKeepsCalling) {
            return;
        }
        if let Some(duplicate) = self.duplicates.get_mut(&peer)
            && duplicate.first_call < sent
        {
            duplicate.is_copy = true;
        }
    }

    /// The ids of the cluster and of this member.
    pub(crate) fn ids(&self) -> (u64, u64) {
        (self.cluster, self.member)
    }

    /// Makes [`Self::peers`] list these URLs of a peer before the recorded ones.
    pub(crate) fn locate(&mut self, peer: u64, urls: Vec<String>) {
        self.locations.insert(peer, urls);
    }

    /// The peers to connect to; all other connections must be closed. Call it when the members
    /// change, and regularly while [`Self::has_unknown_peers`].
    pub fn peers(&mut self, view: MemberView<'_>) -> PeerUrls {
        let local_id = self.member;
        let membership = view.membership();
        let members = membership.members();
        // A peer that was admitted while there was no leader is dropped if the next leader does not
        // know it either.
        self.unknown_peers.retain(|(id, _)| {
            let is_recorded = members.contains_key(id) || membership.removed().contains(id);
            !is_recorded && view.may_be_new(local_id, *id)
        });
        let others = members.values().filter(|member| member.id != local_id);
        let mut peers: PeerUrls = others.map(|peer| (peer.id, self.addresses.of(peer))).collect();
        if members.is_empty() {
            peers.clone_from(&self.initial_peers);
        }
        for peer in &self.unknown_peers {
            if !contains(&peers, peer.0) {
                peers.push(peer.clone());
            }
        }
        self.last_seen.retain(|id, _| contains(&peers, *id));
        self.duplicates.retain(|id, _| contains(&peers, *id));
        self.alive.retain(|id, _| contains(&peers, *id));
        self.locations.retain(|id, _| contains(&peers, *id));
        for (id, urls) in &mut peers {
            if let Some(seen) = self.locations.get(id) {
                urls.retain(|url| !seen.contains(url));
                urls.splice(..0, seen.iter().cloned());
            }
        }
        peers
    }

    /// Whether a peer was admitted that the state does not contain.
    pub fn has_unknown_peers(&self) -> bool {
        !self.unknown_peers.is_empty()
    }

    /// Whether the cluster has removed this member, as far as it knows.
    pub fn is_removed(&self, membership: &Membership) -> bool {
        self.is_removed || membership.removed().contains(&self.member)
    }

    /// Whether a member that its cluster has refused must call [`mark_outdated`].
    pub fn is_refused_for_good(&self, membership: &Membership) -> bool {
        if self.is_removed(membership) {
            // With `--join`, it would be treated as a survivor after a restart, whose stale state
            // is served and may be recovered. Without, voters that do not know of its removal yet
            // may need its vote.
            return self.is_duplex;
        }
        if planted!(ForgetsRefusal) {
            return false;
        }
        // A directory that neither side records may be a restored one, which a cluster has refused
        // that the operator is about to stop.
        self.is_recorded(membership) || self.is_outdated
    }

    fn is_recorded(&self, membership: &Membership) -> bool {
        let local_member = membership.members().get(&self.member);
        local_member.is_some_and(|member| member.storage.directory == self.storage.directory)
    }

    /// Begins an attempt to connect to `peer` at `url`.
    pub fn dial(&self, view: MemberView<'_>, peer: u64, url: &str) -> Dial {
        // To a member that is left from an earlier restore of the same data, a newly restored one
        // looks wiped. That member has no leader, unless the earlier cluster still works.
        let if_outdated = if view.is_newly_restored(self.member) {
            Reaction::ProbeLeader
        } else {
            Reaction::Stop
        };
        // A cluster forgets the directories of removed members, so the lineages of two clusters may
        // show no conflict. Only a peer whose start is recorded here is surely of this cluster.
        let recorded = view.membership().members().get(&peer);
        let mut if_removed = if recorded.is_some_and(MemberInfo::has_started) {
            if_outdated
        } else if view.has_started_quorum() {
            // After a real removal, the members of that quorum report it, too.
            Reaction::Retry
        } else {
            Reaction::ProbeLeader
        };
        if planted!(TrustsStaleRemoval) && if_removed == Reaction::ProbeLeader {
            if_removed = if_outdated;
        }
        let mut is_recorded = self.is_recorded(view.membership());
        if planted!(IgnoresLineage) {
            is_recorded = false;
        }
        let is_hint = recorded.is_some_and(|peer| self.addresses.is_hint(peer, url));
        let hint = (is_hint && !self.is_duplex).then(|| url.to_owned());
        Dial {
            hello: Hello { recipient: peer, hint, ..self.hello(view, peer) },
            url: url.to_owned(),
            is_trusted: self.trusts(view.membership(), peer),
            is_recorded,
            if_outdated,
            if_removed,
        }
    }

    /// Admits a caller that has these peer URLs, and returns the hello for the response.
    ///
    /// # Errors
    /// [`PeerRefusal`], for the caller.
    pub fn accept(
        &mut self,
        view: MemberView<'_>,
        theirs: &Hello,
        peer_urls: Vec<String>,
        kind: CallKind,
    ) -> Result<Hello, PeerRefusal> {
        if let Err(refusal) = self.check_cluster(view, theirs) {
            return Err(self.prove_rescue(view, theirs).unwrap_or(refusal));
        }
        if theirs.recipient != self.member {
            return Err(PeerRefusal::WrongMember { ours: self.member });
        }
        let peer = theirs.member;
        let storage = self.check_member(view, theirs)?;
        self.admit_sender(view, theirs, storage, kind)?;
        let members = view.membership().members();
        if theirs.is_duplex {
            self.locate(peer, peer_urls.clone());
        } else if theirs.lineage.excludes(self.member, self.storage.directory) {
            // HANDSHAKE-2: this caller will refuse the response. Its cluster may have moved away
            // from this address, so it must not be taken for the real peer.
            self.last_seen.remove(&peer);
        } else if members.contains_key(&peer) {
            let recorded = members.get(&self.member).map_or(&[][..], |local| &local.peer_urls);
            self.addresses.note_call(theirs, peer_urls.clone(), recorded)?;
        }
        // Frames are sent through a link, so responses need one.
        if !members.contains_key(&peer) {
            self.unknown_peers.retain(|(id, _)| *id != peer);
            self.unknown_peers.push((peer, peer_urls));
            if self.unknown_peers.len() > self.max_unknown_peers {
                self.unknown_peers.remove(0);
            }
        }
        test_assert!(
            self.unknown_peers.len() <= self.max_unknown_peers,
            "the number of unknown peers is bounded"
        );
        Ok(self.hello(view, peer))
    }

    /// Checks the hello with which a peer has admitted this member.
    ///
    /// # Errors
    /// [`PeerRefusal`]: close the connection, and dial again later.
    pub fn check_response(
        &mut self,
        view: MemberView<'_>,
        dial: &Dial,
        theirs: &Hello,
    ) -> Result<(), PeerRefusal> {
        self.check_cluster(view, theirs)?;
        if theirs.member != dial.hello.recipient {
            return Err(PeerRefusal::WrongMember { ours: theirs.member });
        }
        let storage = self.check_member(view, theirs)?;
        if self.is_duplex {
            self.admit_sender(view, theirs, storage, CallKind::Link)
        } else {
            Ok(())
        }
    }

    /// The last checks before this member reads a peer's frames.
    fn admit_sender(
        &mut self,
        view: MemberView<'_>,
        theirs: &Hello,
        storage: StorageId,
        kind: CallKind,
    ) -> Result<(), PeerRefusal> {
        let peer = theirs.member;
        test_assert!(theirs.cluster == self.cluster, "HANDSHAKE-1: the cluster is checked first");
        test_assert!(
            !view.membership().removed().contains(&peer),
            "HANDSHAKE-3: a removed member is not admitted"
        );
        let process = PeerProcess { storage, id: theirs.process };
        // While its hello is in flight, a known process may acknowledge entries on another
        // connection: on the one that this member has dialled, or on the link beside a probe.
        let has_other_connection =
            self.is_duplex || theirs.is_duplex || kind == CallKind::BesideLink;
        let mut is_known = has_other_connection && self.last_seen.get(&peer) == Some(&process);
        if planted!(ChecksLogOfKnownProcess) {
            is_known = false;
        }
        if !is_known {
            let progress = view.consensus.progress();
            let progress = progress.iter().find(|progress| progress.member == peer);
            let acknowledged = progress.map_or(0, |progress| progress.matched);
            theirs.check_log(view.consensus.status().term, acknowledged)?;
        }
        let last_seen = *self.last_seen.entry(peer).or_insert(process);
        check_storage(&last_seen.storage, &storage)?;
        if last_seen != process {
            self.check_duplicate(view.now.monotonic, peer, process)?;
            // A response of this process says nothing about those that called before it.
            self.duplicates.retain(|id, duplicate| *id != peer || duplicate.is_copy);
        }
        self.last_seen.insert(peer, process);
        Ok(())
    }

    /// HANDSHAKE-2: a copy looks like the next start. Once admitted, it would make this member
    /// refuse the original. HANDSHAKE-3: if it kept calling, it would get in at the original's next
    /// restart.
    fn check_duplicate(
        &mut self,
        now: Monotonic,
        peer: u64,
        process: PeerProcess,
    ) -> Result<(), PeerRefusal> {
        let known = self.duplicates.get(&peer).filter(|duplicate| duplicate.process == process);
        if known.is_some_and(|known| known.is_copy) {
            return Err(PeerRefusal::RunningCopy);
        }
        if planted!(CopyDisplacesOriginal) {
            return Ok(());
        }
        let is_alive = self.alive.get(&peer).is_some_and(|at| now.0 < at.0 + ALIVE_MS);
        if !is_alive {
            return Ok(());
        }
        if known.is_none() {
            let duplicate = Duplicate { process, first_call: now, is_copy: false };
            self.duplicates.insert(peer, duplicate);
        }
        Err(PeerRefusal::Duplicate)
    }

    /// Decides what to do after a response with this HTTP status. `probe` is the result of the
    /// probe that the previous call has requested; with it, no further probe is requested.
    pub fn refused(
        &mut self,
        view: MemberView<'_>,
        dial: &Dial,
        status: u16,
        probe: Option<bool>,
    ) -> Reaction {
        let reaction = match status {
            _ if !dial.is_trusted => Reaction::Retry,
            // Its own cluster knows its directory. This is a new one with the same ids.
            PeerRefusal::OTHER_DIRECTORY if dial.is_recorded => Reaction::Retry,
            PeerRefusal::OTHER_DIRECTORY | PeerRefusal::OUTDATED => dial.if_outdated,
            PeerRefusal::REMOVED => dial.if_removed,
            // etcd responds so, too. A new member would wait for it, and serve an empty store.
            PeerRefusal::UNKNOWN if has_never_had_leader(view.consensus) => Reaction::ProbeEtcd,
            _ => Reaction::Retry,
        };
        let reaction = match (reaction, probe) {
            (Reaction::ProbeLeader | Reaction::ProbeEtcd, Some(true)) => Reaction::Stop,
            (Reaction::ProbeLeader | Reaction::ProbeEtcd, Some(false)) => Reaction::Retry,
            (reaction, _) => reaction,
        };
        if reaction == Reaction::Stop {
            test_assert!(dial.is_trusted, "HANDSHAKE-2: an unknown peer cannot stop this member");
            self.is_removed |= status == PeerRefusal::REMOVED;
            self.is_outdated |= status == PeerRefusal::OUTDATED;
        }
        reaction
    }

    fn hello(&self, view: MemberView<'_>, peer: u64) -> Hello {
        let members = view.membership().members();
        let recorded = members.get(&peer).map(|member| member.storage);
        let recorded = recorded.filter(|storage| storage.directory != 0);
        let verifier = recorded.or(self.last_seen.get(&peer).map(|seen| seen.storage));
        // The directory's id is the secret that authenticates this member, so a peer that may not
        // be a member gets only a proof of it.
        let mut storage = self.storage;
        if !self.trusts(view.membership(), peer) {
            storage.directory = 0;
        }
        Hello {
            cluster: self.cluster,
            member: self.member,
            storage,
            process: self.process,
            proof: proof(self.storage, verifier.unwrap_or_default()),
            last_index: view.consensus.last_index(),
            term: view.consensus.status().term,
            recipient: 0,
            hint: None,
            format: FORMAT,
            lineage: Lineage::of(members.values()),
            timeline: view.timeline().map(|timeline| (timeline.id, timeline.root)),
            is_duplex: self.is_duplex,
            has_leader: view.active_leader(self.member).is_some(),
        }
    }

    /// Whether `peer` may learn this member's secret, and may stop it.
    fn trusts(&self, membership: &Membership, peer: u64) -> bool {
        contains(&self.initial_peers, peer) || membership.members().contains_key(&peer)
    }

    /// HANDSHAKE-2: this comes before all other checks, whose refusals would stop the peer.
    fn check_cluster(&self, view: MemberView<'_>, theirs: &Hello) -> Result<(), PeerRefusal> {
        if theirs.cluster != self.cluster {
            return Err(PeerRefusal::Cluster { ours: self.cluster, theirs: theirs.cluster });
        }
        if planted!(IgnoresLineage) {
            return Ok(());
        }
        let mut ours = Lineage::of(view.membership().members().values());
        if view.is_newly_restored(self.member) {
            // Otherwise it would record the directory of a member of an earlier restore.
            ours.insert(self.member, self.storage.directory);
        }
        if let Some(member) = ours.conflict(&theirs.lineage) {
            return Err(PeerRefusal::Lineage { member });
        }
        let Some(ours) = view.timeline() else { return Ok(()) };
        let Some((id, root)) = theirs.timeline else { return Ok(()) };
        // A hello has no epochs, so it shows no fork. A member that has diverged is admitted,
        // learns that from the leader's log or state, and stops (FORK-1).
        let timeline = Some(Timeline { root, ..Timeline::new(id) });
        let past = Ancestry { timeline, ..Ancestry::default() };
        if past.compare(view.state_machine.ancestry()) == Comparison::Separate {
            return Err(PeerRefusal::Timeline { ours: ours.id, theirs: id });
        }
        Ok(())
    }

    /// Compares the sender with the state's record of it. Returns its directory and incarnation.
    fn check_member(&self, view: MemberView<'_>, theirs: &Hello) -> Result<StorageId, PeerRefusal> {
        let member = theirs.member;
        let membership = view.membership();
        if membership.removed().contains(&member) {
            return Err(PeerRefusal::Removed { member });
        }
        let is_proven = |storage| theirs.proof == proof(storage, self.storage);
        if let Some(recorded) = membership.members().get(&member) {
            let mut storage = theirs.storage;
            // A sender that has missed this member's addition sends only the proof.
            if storage.directory == 0 && is_proven(recorded.storage) {
                storage.directory = recorded.storage.directory;
            }
            check_storage(&recorded.storage, &storage)?;
            return Ok(storage);
        }
        // A real member knows this one's directory from its state, once this one has started.
        let local_member = membership.members().get(&self.member);
        let needs_proof = local_member.is_some_and(|member| member.storage.directory != 0);
        if view.may_be_new(self.member, member) && (!needs_proof || is_proven(theirs.storage)) {
            return Ok(theirs.storage);
        }
        Err(PeerRefusal::Unknown { member })
    }
}

impl MemberView<'_> {
    fn membership(&self) -> &Membership {
        self.state_machine.membership()
    }

    fn timeline(&self) -> Option<&Timeline> {
        self.state_machine.ancestry().timeline.as_ref()
    }

    /// Whether the state has data but no record of `local_id` starting, as after a restore.
    fn is_newly_restored(&self, local_id: u64) -> bool {
        let local_member = self.membership().members().get(&local_id);
        local_member.is_some_and(|member| !member.has_started())
            && self.state_machine.applied() != StateMachine::genesis([]).applied()
    }

    fn has_started_quorum(&self) -> bool {
        let members = self.membership().members().values();
        let voters = members.filter(|member| member.role == Role::Voter);
        let started = voters.clone().filter(|voter| voter.has_started());
        started.count() >= quorum(voters.count())
    }

    /// HANDSHAKE-4: whether a peer that the state does not contain may still be a member. Only the
    /// leader can update an old state, and the leader may be that peer.
    fn may_be_new(&self, local_id: u64, peer: u64) -> bool {
        let is_behind =
            self.membership().members().is_empty() || self.consensus.quarantine().is_some();
        if is_behind {
            return true;
        }
        if planted!(RefusesNewLeader) {
            return false;
        }
        self.active_leader(local_id).is_none_or(|leader| leader == peer)
    }

    /// A learner remembers its last leader until another leader contacts it, so that is not enough.
    fn active_leader(&self, local_id: u64) -> Option<u64> {
        let is_active = |id: &u64| *id == local_id || self.consensus.heard_from(self.now, *id);
        self.consensus.status().leader.filter(is_active)
    }
}

/// Whether this is an initial member of a cluster that has never had a leader, as far as it knows.
pub fn has_never_had_leader(consensus: &Consensus) -> bool {
    let status = consensus.status();
    let genesis = StateMachine::genesis([]).applied();
    status.leader.is_none() && (consensus.last_index(), status.term) == genesis
}

fn contains(peers: &PeerUrls, member: u64) -> bool {
    peers.iter().any(|(id, _)| *id == member)
}

fn check_storage(recorded: &StorageId, claimed: &StorageId) -> Result<(), PeerRefusal> {
    match recorded.check(claimed) {
        Ok(()) => Ok(()),
        Err(Refusal::MemberOtherDirectory) => Err(PeerRefusal::OtherDirectory),
        Err(_) => {
            if planted!(AdmitsOldCopy) {
                return Ok(());
            }
            Err(PeerRefusal::Outdated)
        }
    }
}
