//! A machine with one address, its data directory, and the process that may run on it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_log::{Disk as _, Identity};
use quorate_member::handshake::{
    Announcement, Dial, Handshake, Hello, MemberView, PeerUrls, RescueProof,
};
use quorate_member::join::{Application, Joiner, Probe, ServerStatus};
use quorate_member::startup::{Intent, Obstacle, Plan, Startup};
use quorate_store::{Outcome, ReplicatedState};

use crate::disk::SimDisk;
use crate::member::SimMember;
use crate::network;
use crate::node::SimNode;
use crate::space::WaitingWrite;

/// The start time of a host that stays down.
pub(super) const NEVER: u64 = u64::MAX;

/// The peer URL of the host at this index.
pub(super) fn url(index: usize) -> String {
    format!("http://m{}:2380", index + 1)
}

/// The inverse of [`url`]. There are fewer than ten hosts.
pub(super) fn address(url: &str) -> usize {
    usize::from(url.as_bytes()["http://m".len()] - b'1')
}

/// Whether the member on a host may stop by itself.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum Fate {
    #[default]
    Runs,
    MayStop,
    MustStop,
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) node: SimNode,
    /// The truth that members cannot see: hosts with different numbers must not exchange frames.
    pub(super) history: u64,
    pub(super) fate: Fate,
    /// The other members according to its flags.
    pub(super) initial_peers: PeerUrls,
    /// Its advertised peer URL, if that is not [`url`], and `--initial-cluster` by name.
    pub(super) advertised: Option<String>,
    pub(super) initial_cluster: BTreeMap<String, Vec<String>>,
    /// Set while its server runs, with or without a member.
    pub(super) startup: Option<Startup>,
    /// When it asks the peers of this plan again.
    pub(super) asks: Option<(u64, Plan)>,
    /// The URLs of the peers that have responded to this process, and really had data.
    pub(super) witnesses: BTreeSet<String>,
    pub(super) process: Option<Process>,
    /// Set if it runs with `--join`.
    pub(super) server: Option<Server>,
    /// Set while its process runs, but its own member must not.
    pub(super) obstacle: Option<Obstacle>,
    /// The directories that it has moved aside.
    pub(super) moved: Vec<SimDisk>,
    /// The operator runs `move-aside --new-cluster` right after its next start.
    pub(super) gets_permission: bool,
    /// It has `--force-new-cluster`; the value is `--force-new-cluster-despite-leader`.
    pub(super) force: Option<bool>,
    /// It was fenced, and restarts its member at this time.
    pub(super) restarts_ms: Option<u64>,
    /// It accepts connections, but all its handshakes fail.
    pub(super) has_expired_certificate: bool,
}

/// The settings of a server with `--join`, and what its process has beside a member.
#[derive(Default)]
pub(super) struct Server {
    pub(super) name: String,
    /// Its position in `--join`.
    pub(super) seat: usize,
    pub(super) is_replica: bool,
    /// Set while it is not a member.
    pub(super) joiner: Option<Joiner>,
    pub(super) exchange: Exchange,
    /// The exchange ends, or the next one begins, at this time.
    pub(super) due_ms: u64,
}

/// The entry of `--join`, the host, and the time of arrival.
pub(super) type StatusRequest = (Option<usize>, usize, u64);

/// The requests of a server that are in flight.
#[derive(Default)]
pub(super) enum Exchange {
    #[default]
    None,
    /// Its status, the open requests, and the responses.
    Round(ServerStatus, Vec<StatusRequest>, Vec<Probe>),
    /// The member runs the linearizable read with this id.
    Reading(Endpoint, Application, u64),
    /// The member has proposed the write with this ticket.
    Proposing(Endpoint, Application, u64),
}

/// What `node` has in memory beside the `Member`.
pub(super) struct Process {
    pub(super) identity: Identity,
    pub(super) handshake: Handshake,
    pub(super) announcement: Announcement,
    /// The write with the current command of `announcement`, and the earliest time for the next
    /// one.
    pub(super) startup_ticket: Option<u64>,
    pub(super) startup_ms: u64,
    /// The dials in progress.
    pub(super) calls: Vec<Call>,
    /// The peers that the driver knows; they are compared with the handshake's if they are stale.
    pub(super) peers: PeerUrls,
    pub(super) are_links_stale: bool,
    pub(super) writes: Vec<Write>,
    /// By request counter.
    pub(super) proposals: BTreeMap<u64, AdmittedWrite>,
    pub(super) confirmed_reads: BTreeSet<u64>,
}

/// One process on a host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Endpoint {
    pub(super) host: usize,
    pub(super) life: u64,
}

/// A dial whose handshake is in progress.
pub(super) struct Call {
    pub(super) dial: network::Dial,
    pub(super) to: Endpoint,
    pub(super) hello: Dial,
    pub(super) stage: CallStage,
    /// The stage lasts at least until this time.
    pub(super) due_ms: u64,
}

pub(super) enum CallStage {
    /// The hello is in flight.
    Dialing,
    /// The peer's hello is in flight.
    Admitted(Hello),
    /// A refusal with this status is in flight.
    Refused(u16),
    /// A refusal with the proof of a rescue is in flight.
    Rescued(RescueProof),
    /// After a refusal with this status, the peer runs the linearizable read with this id.
    Probing(u16, u64),
}

/// A write that is not admitted yet.
pub(super) struct Write {
    pub(super) ticket: u64,
    pub(super) waiting: WaitingWrite,
    /// The highest index that any client had seen when it was sent.
    pub(super) min_index: u64,
}

/// An admitted write that is not applied yet.
pub(super) struct AdmittedWrite {
    pub(super) ticket: u64,
    pub(super) bytes: usize,
    pub(super) deadline_ms: u64,
}

/// What a client receives.
#[derive(Clone, Debug)]
pub(super) enum Response {
    Applied(Outcome),
    NoSpace,
    Unavailable,
}

impl Host {
    pub(super) fn member(&self) -> &SimMember {
        self.node.running()
    }

    pub(super) fn member_mut(&mut self) -> &mut SimMember {
        self.node.running_mut()
    }

    pub(super) fn state(&self) -> &ReplicatedState {
        self.member().state_machine.state()
    }

    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().expect("the host is up")
    }

    pub(super) fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the host is up")
    }

    pub(super) fn identity(&self) -> Identity {
        let identity = Identity::load(&self.node.disk).expect("an intact disk");
        identity.expect("the host has a directory")
    }

    /// The peer URL in its settings. `index` is its own.
    pub(super) fn advertised_url(&self, index: usize) -> String {
        self.advertised.clone().unwrap_or(url(index))
    }

    /// Whether it has published its start, and so serves clients.
    pub(super) fn is_ready(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.announcement.is_done())
    }

    /// Whether its server runs, with or without a member.
    pub(super) fn is_up(&self) -> bool {
        self.startup.is_some()
    }

    /// Keeps its files, and continues with this directory.
    pub(super) fn move_aside(&mut self, disk: SimDisk) {
        let old = std::mem::replace(&mut self.node.disk, disk);
        self.moved.extend(old.list().is_ok_and(|names| !names.is_empty()).then_some(old));
    }

    /// Whether the operator has allowed its process to form an empty cluster.
    pub(super) fn may_create(&self) -> bool {
        self.startup.as_ref().is_some_and(|startup| startup.intent() == Intent::NewCluster)
    }

    /// Whether it runs or will start.
    pub(super) fn is_enabled(&self) -> bool {
        self.node.starts_ms != NEVER
    }

    pub(super) fn handshake(&mut self, now_ms: u64) -> (&mut Handshake, MemberView<'_>) {
        let member = self.node.running();
        let view = MemberView {
            state_machine: &member.state_machine,
            consensus: member.consensus(),
            now: self.node.now(now_ms),
        };
        let process = self.process.as_mut().expect("the host is up");
        (&mut process.handshake, view)
    }

    /// Starts a linearizable read, and returns its id.
    pub(super) fn read(&mut self) -> u64 {
        self.node.read().2
    }
}
