//! The lowest parts of a member, which all the others share.

use std::sync::Arc;
use std::time::Instant;

use quorate_member::Member;
use quorate_net::tls::Tls;

use crate::cluster::Cluster;
use crate::inbox::Inbox;
use crate::leader::Leadership;
use crate::links::Links;
use crate::member::SharedMember;
use crate::mutex::Mutex;
use crate::process::Process;
use crate::published::Published;
use crate::space::Space;
use crate::state::State;
use crate::unrepaired::Unrepaired;

/// The shared parts. None of these refers to a part that has a `Base`.
///
/// Every request reads these pointers. Each part therefore has an allocation of its own, where its
/// locks cannot share a cache line with them.
pub(crate) struct Base {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) published: Arc<Published>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) space: Arc<Space>,
    pub(crate) links: Arc<Links>,
    pub(crate) tls: Arc<Tls>,
    pub(crate) unrepaired: Arc<Unrepaired>,
    /// When a corrupt value was last repaired.
    pub(crate) last_repair: Arc<Mutex<Option<Instant>>>,
}

impl Base {
    /// Call this on the driver's thread.
    pub(crate) fn new(
        process: Process,
        state: State,
        published: Published,
        space: Space,
        member: Member,
        tls: Arc<Tls>,
    ) -> Arc<Self> {
        let inbox = Arc::new(Inbox::new(space.shortages.budget.queue_bytes()));
        let process = Arc::new(process);
        let state = Arc::new(state);
        let space = Arc::new(space);
        let cluster = Arc::new(Cluster {
            process: process.clone(),
            inbox: inbox.clone(),
            member: SharedMember::new(member),
            leadership: Leadership::default(),
        });
        Arc::new(Self {
            process,
            state,
            published: Arc::new(published),
            cluster,
            inbox,
            space,
            links: Arc::default(),
            tls,
            unrepaired: Arc::default(),
            last_repair: Arc::default(),
        })
    }

    /// Gives the requests the memory that a state of `state_bytes` leaves.
    pub(crate) fn resize_pool(&self, state_bytes: u64) {
        let network = &self.process.metrics().network;
        let grant_bytes = self.process.metrics().lease_grants.memory_bytes();
        let used_bytes = state_bytes + grant_bytes + network.connections.idle_bytes();
        let capacity_bytes = self.space.shortages.budget.current().pool_bytes(used_bytes);
        network.memory.configure(capacity_bytes, self.process.request_timeout());
        network.memory.set_requires_login(self.published.identities.is_enabled());
    }
}
