//! Runs the [`Handshake`], which decides who may connect and whether a refusal stops this member.

use std::panic::RefUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use quorate_member::handshake::{CallKind, Handshake, Hello, MemberView, PeerRefusal};
use quorate_member::startup::Obstacle;
use quorate_member::{Advice, Fence};
use quorate_net::RecentErrors;

use crate::base::Base;
use crate::data_dir::advise;
use crate::inbox::PeerInput;
use crate::unlocked::{Unlocked, unlocked};

/// How long a refusal of the same peer for the same reason is not logged again.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(600);

/// The handshake, and the parts whose state it needs.
pub(crate) struct Admission {
    pub(crate) base: Arc<Base>,
    /// Nothing is locked under it.
    handshake: Mutex<Handshake>,
    /// See [`Self::expel`].
    pub(crate) is_expelled: AtomicBool,
    /// Set before the member halts.
    pub(crate) obstacle: OnceLock<Option<Obstacle>>,
    logged: Mutex<RecentErrors<(Option<u64>, PeerRefusal)>>,
}

impl Admission {
    pub(crate) fn new(base: &Arc<Base>, handshake: Handshake) -> Arc<Self> {
        Arc::new(Self {
            base: base.clone(),
            handshake: Mutex::new(handshake),
            is_expelled: false.into(),
            obstacle: OnceLock::new(),
            logged: Mutex::default(),
        })
    }

    pub(crate) fn handshake(&self) -> MutexGuard<'_, Handshake> {
        self.handshake.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the handshake make one decision, while the state and the `Member` do not change.
    pub(crate) async fn decide<T>(
        &self,
        decide: impl FnOnce(&mut Handshake, MemberView<'_>) -> T + RefUnwindSafe,
    ) -> T {
        unlocked(|unlocked| self.decide_with(unlocked, decide)).await
    }

    /// [`Self::decide`] for the driver.
    pub(crate) fn decide_with<T>(
        &self,
        unlocked: &mut Unlocked,
        decide: impl FnOnce(&mut Handshake, MemberView<'_>) -> T + RefUnwindSafe,
    ) -> T {
        let state_machine = &*self.base.state.read(unlocked);
        let handshake = &self.handshake;
        self.base.cluster.with_member(|member, now| {
            let view = MemberView { state_machine, consensus: member.consensus(), now };
            decide(&mut handshake.lock().unwrap_or_else(PoisonError::into_inner), view)
        })
    }

    /// Admits a caller, and returns the hello for the response. An invalid hello is `None`.
    pub(super) async fn accept(
        &self,
        theirs: Option<&Hello>,
        peer_urls: Vec<String>,
        kind: CallKind,
    ) -> Result<Hello, PeerRefusal> {
        let result = match theirs {
            Some(theirs) => {
                self.decide(|handshake, view| handshake.accept(view, theirs, peer_urls, kind)).await
            }
            None => Err(PeerRefusal::InvalidHello),
        };
        match &result {
            // The caller may be new, or may have moved.
            Ok(_) | Err(PeerRefusal::UnrecordedUrl) => {
                self.base.inbox.peer_input(PeerInput::Relink)
            }
            Err(refusal) => self.log(theirs.map(|theirs| theirs.member), refusal),
        }
        result
    }

    /// Logs a refusal, unless it is recent: the peer calls again several times a second.
    pub(super) fn log(&self, peer: Option<u64>, refusal: &PeerRefusal) {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.is_new((peer, refusal.clone()), REFUSAL_INTERVAL, Instant::now()) {
            let peer = peer.map(|peer| format!("{peer:x}"));
            tracing::warn!(reason = %refusal, peer, "rejected peer connection");
        }
    }

    pub(crate) async fn peer_urls(&self) -> Vec<String> {
        let id = self.base.process.member_id();
        let local_member = self
            .base
            .state
            .view(|state_machine| state_machine.membership().members().get(&id).cloned());
        // With --join, addresses can change between starts, so the flags override the recorded
        // URLs.
        match local_member.await {
            Some(member) if self.base.process.config().join_urls.is_empty() => {
                self.handshake().local_urls(&member.peer_urls)
            }
            Some(_) | None => {
                let urls = self.base.process.config().advertise_peer_urls.iter();
                urls.map(ToString::to_string).collect()
            }
        }
    }

    /// Stops this member, because its cluster will never accept its data directory again.
    pub(crate) fn expel(&self, reason: String) {
        let config = self.base.process.config();
        // Set before halting, so that a task that sees the halt also sees its cause.
        self.is_expelled.store(true, Relaxed);
        self.base.inbox.halt(if config.join_urls.is_empty() {
            format!("{reason}. {}", advise(Advice::Rejoin, &config.data_dir))
        } else {
            "this member was removed from the cluster or its data is outdated; the server will \
                 wait until it can rejoin, then move the old data aside"
                .to_owned()
        });
    }

    /// Stops this member, because a peer has proved that a rescue has replaced its cluster.
    pub(crate) fn retire(&self, fence: Fence) {
        let obstacle = Obstacle::Fence(fence);
        let reason = obstacle.to_string();
        let _ = self.obstacle.set(Some(obstacle));
        self.base.inbox.halt(reason);
    }

    /// Whether the cluster has removed this member, as far as it knows.
    pub(crate) async fn is_removed(&self) -> bool {
        let is_removed = self
            .base
            .state
            .view(|state_machine| self.handshake().is_removed(state_machine.membership()));
        is_removed.await
    }
}
