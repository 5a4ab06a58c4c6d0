//! This member's view of the cluster: the term, the leader, and transfers of leadership.

use std::panic::{AssertUnwindSafe, RefUnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_member::{Input, Member, Now, Status, handshake};
use quorate_store::ClusterTime;

use crate::error::Unavailable;
use crate::inbox::Inbox;
use crate::leader::Leadership;
use crate::member::SharedMember;
use crate::process::Process;

/// For the rare waits of an election, a transfer or a stop, which the driver does not signal.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// The `Member`, and what it knows of the cluster.
pub struct Cluster {
    pub(crate) process: Arc<Process>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) member: SharedMember,
    pub(crate) leadership: Leadership,
}

impl Cluster {
    /// Runs `work` under the `Member`'s lock, with the current time. See [`crate::member`].
    pub(crate) fn with_member<T>(
        &self,
        work: impl FnOnce(&mut Member, Now) -> T + RefUnwindSafe,
    ) -> T {
        let process = AssertUnwindSafe(&self.process);
        // The clock is read under the lock, so that the `Member`'s time never goes back.
        self.member.with(|member| work(member, process.now()))
    }

    /// Records the current leader, and counts a new one.
    pub(crate) fn note_leader(&self) {
        let leadership = AssertUnwindSafe(&self.leadership);
        // Under the lock, so that two threads do not record their leaders in the wrong order.
        let is_new =
            self.member.with(|member| leadership.note(member.consensus().status(), Instant::now()));
        if is_new {
            self.process.metrics().leader_changes.increment();
        }
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.member.term()
    }

    /// Cluster time, by which leases and TTLs expire.
    pub fn cluster_time(&self) -> ClusterTime {
        self.with_member(|member, now| member.consensus().time(now))
    }

    /// This member's view of the cluster.
    pub fn status(&self) -> Status {
        self.member.with(|member| member.consensus().status())
    }

    /// Whether this member knows a leader. Takes no lock.
    pub fn has_leader(&self) -> bool {
        self.member.has_leader()
    }

    /// Waits for the end of an election, if there is one.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`] once [`Status::lacks_leader`] holds.
    pub async fn wait_for_election(&self) -> Result<(), Unavailable> {
        while !self.has_leader() {
            if self.status().lacks_leader() {
                return Err(Unavailable::NoLeader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits while [`Status::is_catching_up`].
    pub async fn wait_until_caught_up(&self) {
        poll_until(|| !self.status().is_catching_up()).await;
    }

    /// Refuses a request that would wait in vain, because this member is stalled.
    ///
    /// # Errors
    /// [`Unavailable::Stalled`].
    pub fn check_not_stalled(&self) -> Result<(), Unavailable> {
        if self.member.is_stalled() {
            return Err(Unavailable::Stalled);
        }
        Ok(())
    }

    /// Refuses a request that needs a leader, if this member has long had none (LEADERLESS-1).
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`].
    pub fn check_not_leaderless(&self) -> Result<(), Unavailable> {
        if self.member.is_leaderless() {
            return Err(Unavailable::NoLeader);
        }
        Ok(())
    }

    /// Refuses a write that would only time out on this member.
    ///
    /// # Errors
    /// [`Unavailable::Stalled`], [`Unavailable::NoLeader`].
    pub fn check_writable(&self) -> Result<(), Unavailable> {
        self.check_not_stalled()?;
        self.check_not_leaderless()
    }

    /// Waits until this member is stalled, or has had no leader for two election timeouts, and
    /// `error_for` returns an error for its status then.
    pub fn isolated<E, F>(self: &Arc<Self>, error_for: F) -> impl Future<Output = E> + use<E, F>
    where
        F: Fn(Status) -> Option<E>,
    {
        let cluster = self.clone();
        let mut is_lost = self.leadership.is_lost.subscribe();
        async move {
            loop {
                let is_isolated = *is_lost.borrow_and_update();
                // A leader may have been found since the last tick, so read the status again.
                if is_isolated && let Some(error) = error_for(cluster.status()) {
                    return error;
                }
                let changed = is_lost.changed().await;
                changed.expect("`cluster` has the sender");
            }
        }
    }

    /// How long the newest leader has been known; zero before the first one.
    pub fn leader_known_for(&self) -> Duration {
        self.leadership.known_for()
    }

    /// Whether this is an initial member of a cluster that has never had a leader, as far as it
    /// knows.
    pub fn has_never_had_leader(&self) -> bool {
        self.with_member(|member, _| handshake::has_never_had_leader(member.consensus()))
    }

    /// See [`Member::request_defrag`]. The status shows the request when this returns.
    pub fn request_defrag(&self, compacted: u64) {
        self.member.with(|member| member.request_defrag(compacted));
        self.inbox.wake();
    }

    /// Waits for the checkpoint of [`quorate_member::Member::prepare_restart`], if any. The caller
    /// limits the wait.
    pub async fn prepare_restart(&self) {
        if !self.with_member(|member, _| member.prepare_restart()) {
            return;
        }
        self.inbox.wake();
        poll_until(|| !self.member.with(|member| member.has_pending_checkpoint())).await;
    }

    /// Waits until the quorum does not need this member. The caller limits the wait.
    pub async fn wait_until_dispensable(&self) {
        self.inbox.step(Input::Stopping);
        poll_until(|| self.member.with(|member| member.consensus().may_stop())).await;
    }

    /// Waits until no write of this member's clients is in flight, for at most an election timeout.
    pub async fn finish_writes(&self) {
        let deadline = Instant::now() + self.process.config().election_timeout;
        poll_until(|| self.inbox.lock().waiters.len() == 0 || Instant::now() >= deadline).await;
    }

    /// Transfers leadership if this member is the leader and another one can take over, so that the
    /// cluster need not wait for an election timeout when this member stops.
    pub async fn hand_over(&self) {
        // With no successor, waiting would only delay the shutdown.
        if !self.with_member(|member, now| member.consensus().successors(now).is_empty()) {
            self.inbox.step(Input::HandOver);
            let local_id = self.process.member_id();
            let is_over = |leader| leader != Some(local_id);
            self.wait_for_leader(is_over, self.process.config().election_timeout).await;
        }
    }

    /// Transfers leadership from this member to another one. Returns whether that succeeded in
    /// time.
    pub async fn transfer(&self, member: u64, within: Duration) -> bool {
        self.inbox.step(Input::Transfer { member });
        self.wait_for_leader(|leader| leader == Some(member), within).await
    }

    async fn wait_for_leader(
        &self,
        is_expected: impl Fn(Option<u64>) -> bool,
        within: Duration,
    ) -> bool {
        let deadline = Instant::now() + within;
        while Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            if is_expected(self.status().leader) {
                // Count the change before the client learns of it, not at the next tick.
                self.note_leader();
                return true;
            }
        }
        false
    }
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
