//! A member without consensus: the real inbox, state and hubs, and stubs for its other parts.
//!
//! The methods that build.rs cuts out of the product belong to these types, and import this module.

pub(crate) use std::pin::Pin;
pub(crate) use std::sync::{Arc, Weak};
pub(crate) use std::task::{Context, Poll, Waker, ready};

use quorate_store::command::{Blob, Put};
pub(crate) use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, Command, CorruptValue, LogPosition, UnixMs};
pub(crate) use quorate_store::{Requester, Store, ValueError, Values};
pub(crate) use tokio::sync::oneshot;

pub(crate) use crate::error::{TIMED_OUT, Unavailable};
use crate::fs::FsDisk;
use crate::inbox::Inbox;
pub(crate) use crate::inbox::Queue;
pub(crate) use crate::model::std::time::Instant;
use crate::published::Published;
pub(crate) use crate::quarantine::describe;
use crate::segments::Segments;
use crate::state::State;
use crate::stubs::crates::quorate_auth::Identities;
pub(crate) use crate::stubs::crates::quorate_member::{Quarantine, StateMachine};
pub(crate) use crate::stubs::crates::quorate_net::memory::CallMemory;
use crate::stubs::disk::LogQueue;
use crate::unlocked::Unlocked;
pub(crate) use crate::values::Waits;
use crate::waiters::ProposalResult;
pub(crate) use crate::waiters::{ReplyMemory, Responder};

/// The key of all writes. It is also a path of v2.
pub(crate) const KEY: &str = "/key";
pub(crate) const QUARANTINED: &str = "quarantined";

pub(crate) struct Base {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) state: State,
    pub(crate) published: Published,
    pub(crate) cluster: Cluster,
    pub(crate) process: Process,
    pub(crate) space: Space,
}

impl Base {
    /// Call this on the driver's thread.
    pub(crate) fn new(disk: &FsDisk) -> Arc<Self> {
        let state_machine = StateMachine::default();
        let segments = Segments::open(disk).expect("the disk lists its files");
        Arc::new(Self {
            inbox: Arc::new(Inbox::new(usize::MAX)),
            published: Published::new(state_machine.store(), Identities),
            state: State::new(state_machine, LogQueue, segments),
            cluster: Cluster { member: Member },
            process: Process::default(),
            space: Space { longest_entry: usize::MAX, queue: Limits { max_requests: usize::MAX } },
        })
    }

    /// Applies a put, and publishes it before it unlocks the state, as the driver does (DRIVER-1).
    /// `segment` begins with the [`entry`].
    pub(crate) fn apply(&self, value: &'static str, segment: u32) {
        let entry = entry(value);
        let command = Command::decode(&entry).expect("the entry is valid");
        let mut unlocked = Unlocked;
        let (mut state_machine, values) = self.state.write_with_values(&mut unlocked);
        let store = &mut state_machine.0;
        let position = LogPosition { segment, offset: 0 };
        store.apply(command, position, &values).expect("a put reads no value");
        self.published.hubs.publish(store, self.published.follow(store), false);
    }

    pub(crate) fn reader(self: &Arc<Self>) -> Reader {
        Reader { base: self.clone(), repairer: Repairer }
    }
}

pub(crate) fn put(value: &'static str) -> Operation {
    Operation::Put(Put {
        key: KEY.into(),
        value: Blob::new(value.into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

/// The bytes of a [`put`] in the log.
pub(crate) fn entry(value: &'static str) -> bytes::Bytes {
    let id = RequestId { member: 1, incarnation: 1, counter: 1 };
    Proposal::new(id, UnixMs(0), &put(value)).stamp(ClusterTime(0))
}

pub(crate) struct EventLoop {
    pub(crate) base: Arc<Base>,
}

pub(crate) struct Proposer {
    pub(crate) base: Arc<Base>,
}

pub(crate) struct Reader {
    pub(crate) base: Arc<Base>,
    pub(crate) repairer: Repairer,
}

#[derive(Clone)]
pub(crate) struct Repairer;

impl Repairer {
    pub(crate) async fn repair_value(&self, _: &CorruptValue) -> bool {
        panic!("a read found a corrupt value, which only a reused segment can have")
    }
}

pub(crate) struct Write<'a> {
    pub(crate) requester: &'a Requester,
    pub(crate) operation: &'a Operation,
}

pub(crate) struct UnadmittedWrite<'a> {
    pub(crate) reply_bytes: u64,
    pub(crate) memory: &'a CallMemory<'a>,
}

impl UnadmittedWrite<'_> {
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now()
    }
}

pub(crate) enum Submitted {
    Queued(oneshot::Receiver<ProposalResult>, #[allow(dead_code)] Instant),
}

pub(crate) struct Space {
    pub(crate) longest_entry: usize,
    pub(crate) queue: Limits,
}

pub(crate) struct Limits {
    pub(crate) max_requests: usize,
}

pub(crate) struct Admission;

impl Admission {
    pub(crate) fn may_join(&self, _: &Limits, _: &Operation) -> bool {
        true
    }
}

pub(crate) fn queue_of<'a>(base: &'a Base, _: &Queue) -> &'a Limits {
    &base.space.queue
}

pub(crate) fn wall_clock() -> UnixMs {
    UnixMs(0)
}

pub(crate) struct Cluster {
    pub(crate) member: Member,
}

impl Cluster {
    pub(crate) fn check_not_stalled(&self) -> Result<(), Unavailable> {
        Ok(())
    }
}

pub(crate) struct Member;

impl Member {
    pub(crate) fn reads_at_once(&self) -> bool {
        false
    }
}

/// Also serves as its metrics and its tracer.
#[derive(Default)]
pub(crate) struct Process {
    pub(crate) reads_failed: Metric,
    pub(crate) requests_refused: Metric,
    pub(crate) states_rebuilt: Metric,
}

impl Process {
    pub(crate) fn member_id(&self) -> u64 {
        1
    }

    pub(crate) fn incarnation(&self) -> u64 {
        1
    }

    pub(crate) fn metrics(&self) -> &Self {
        self
    }

    pub(crate) fn tracer(&self) -> Option<&Self> {
        None
    }

    pub(crate) fn step(&self, _name: &str, _began: Instant) {}
}

#[derive(Default)]
pub(crate) struct Metric;

impl Metric {
    pub(crate) fn increment(&self) {}
}
