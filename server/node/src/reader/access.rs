//! Reads the state for clients, for other members and for snapshots.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_auth::Identities;
use quorate_member::{Purged, StateMachine};
use quorate_scheduler::{long_read_turn, response_room, thread_turn, while_room};
use quorate_store::auth::Refusal;
use quorate_store::tenant::Tenant;
use quorate_store::{Cost, CostLimits, ReplicatedState, Revision, Store, StoreId, Values};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};

use super::values::Waits;
use crate::base::Base;
use crate::error::{StoreClosed, TIMED_OUT, Unavailable};
use crate::repair::Repairer;
use crate::scope::Scope;
use crate::unlocked::Unlocked;

/// How often a request in a cluster with tenants checks whether its store is purged.
pub(super) const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Reads one store. Each `attempt` or `look` blocks writes while it runs, so it does bounded work.
#[derive(Clone)]
pub struct Reader {
    pub(crate) base: Arc<Base>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) identities: Arc<Identities>,
    pub(crate) scope: Arc<Scope>,
    /// Whether it also reads a tenant that is not active.
    pub(crate) is_operator: bool,
    /// See [`Self::cost_limits`].
    pub(crate) limits: CostLimits,
    /// A permit for each blocking thread on which it may scan.
    pub(crate) scans: Arc<Semaphore>,
}

/// Refuses a command whose cost exceeds the limits with which it was computed.
pub(super) fn check_cost(cost: &Cost, limits: &CostLimits) -> Result<(), Unavailable> {
    if cost.is_too_much_work {
        Err(Unavailable::TooMuchWork)
    } else if cost.response_bytes > limits.response_bytes {
        Err(Unavailable::ResponseTooLong(limits.response_bytes))
    } else {
        Ok(())
    }
}

impl Reader {
    /// The latest revision. It is set before watchers are woken, so a watcher that was registered
    /// before this call learns of all later changes, but perhaps not yet of this one.
    pub fn revision(&self) -> Revision {
        self.scope.revision()
    }

    /// This reader's store, unless that is closed.
    #[inline]
    pub(crate) fn store_in<'a>(&self, state_machine: &'a StateMachine) -> Option<&'a Store> {
        let store = self.scope.find(state_machine.state())?;
        let is_active = store.tenant().is_none_or(Tenant::is_served);
        (is_active || self.is_operator).then_some(store)
    }

    /// Whether it serves the clients of a tenant, and not the operator.
    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.scope.tenant_id().is_some() && !self.is_operator
    }

    /// The limits on the work that one request does under the state's lock.
    pub fn cost_limits(&self) -> CostLimits {
        let mut limits = self.limits;
        // A value that could be written must also be readable.
        let max_bytes = limits.response_bytes.max(2 * self.base.process.config().max_request_bytes);
        limits.response_bytes = max_bytes.min(self.base.space.shortages.budget.unread_bytes());
        limits
    }

    /// Refuses new requests during a quarantine, and for a store that is closed.
    ///
    /// # Errors
    /// [`Unavailable::Quarantined`], [`Unavailable::TenantClosed`].
    pub fn admit(&self) -> Result<(), Unavailable> {
        self.base.state.admit()?;
        self.check_open()
    }

    fn check_open(&self) -> Result<(), Unavailable> {
        let is_open = self.scope.is_active() || self.is_operator && !self.scope.is_deleted();
        is_open.then_some(()).ok_or(Unavailable::TenantClosed)
    }

    /// The same for requests that read keys, which are also refused while some are missing, because
    /// another cluster is still being copied.
    ///
    /// # Errors
    /// [`Unavailable::Incomplete`], and those of [`Self::admit`].
    pub fn admit_reader(&self) -> Result<(), Unavailable> {
        self.admit()?;
        if self.scope.is_incomplete() { Err(Unavailable::Incomplete) } else { Ok(()) }
    }

    /// Looks at the store, without its values. Does not wait, not even during a quarantine.
    ///
    /// # Errors
    /// [`StoreClosed`].
    pub async fn view<T>(&self, look: impl FnOnce(&Store) -> T) -> Result<T, StoreClosed> {
        let seen = self.base.state.view(|state_machine| self.store_in(state_machine).map(look));
        seen.await.ok_or(StoreClosed)
    }

    /// Looks at the members, the jobs and all stores. Not public (HANDLE-1).
    pub(crate) async fn view_cluster<T>(&self, look: impl FnOnce(&ReplicatedState) -> T) -> T {
        self.base.state.view(|state_machine| look(state_machine.state())).await
    }

    /// [`Self::view`] for a `poll` function; `None` if the store is closed.
    pub fn view_in_poll<T>(
        &self,
        context: &mut Context<'_>,
        look: impl FnOnce(&Store) -> T,
    ) -> Option<T> {
        self.store_in(&self.base.state.read(Unlocked::of(context))).map(look)
    }

    /// The same, also while its tenant is suspended or has moved. Nothing of its keys may reach a
    /// client then.
    pub fn view_inactive_in_poll(&self, context: &mut Context<'_>, look: impl FnOnce(&Store)) {
        let state_machine = self.base.state.read(Unlocked::of(context));
        if let Some(store) = self.scope.find(state_machine.state()) {
            look(store);
        }
    }

    /// Waits until the compacted versions of the store are purged. Long reads that need them fail.
    ///
    /// # Errors
    /// [`StoreClosed`].
    pub async fn purged(&self) -> Result<(), StoreClosed> {
        // The global flag covers all stores. With tenants, poll this store instead, so that another
        // tenant's snapshot cannot delay the response.
        if !self.view_cluster(ReplicatedState::has_had_tenants).await {
            self.base.state.purged().await;
            return Ok(());
        }
        let _awaited = self.scope.long_reads.await_purge();
        while !self.view(Store::is_purged).await? {
            tokio::time::sleep(PURGE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// [`Self::view`], after the other long reads of this thread have had a turn.
    ///
    /// # Errors
    /// [`StoreClosed`].
    pub async fn view_in_turn<T>(&self, look: impl FnOnce(&Store) -> T) -> Result<T, StoreClosed> {
        long_read_turn().await;
        self.view(look).await
    }

    /// The newest format of the commands that were applied.
    pub async fn format(&self) -> u8 {
        self.base.state.view(StateMachine::format).await
    }

    /// Waits until this member has applied everything that was committed when this was called.
    ///
    /// # Errors
    /// [`Unavailable::TimedOut`] if there is no leader, [`Unavailable::Stopped`],
    /// [`Unavailable::TooManyRequests`], [`Unavailable::Quarantined`], [`Unavailable::Stalled`].
    pub async fn read_index(&self) -> Result<(), Unavailable> {
        self.admit()?;
        if self.base.cluster.member.reads_at_once() {
            return Ok(());
        }
        self.base.cluster.check_not_stalled()?;
        let (sender, confirmed) = oneshot::channel();
        let is_first = {
            let mut inbox = self.base.inbox.lock();
            if inbox.closed {
                return Err(Unavailable::Stopped);
            }
            if inbox.arrived.reads.len() >= self.base.space.queue.max_requests {
                self.base.process.metrics().requests_refused.increment();
                return Err(Unavailable::TooManyRequests);
            }
            let is_first = !inbox.arrived.has_requests();
            inbox.arrived.reads.push(sender);
            is_first
        };
        let began = self.base.process.tracer().map(|tracer| (tracer, Instant::now()));
        if is_first {
            self.base.inbox.request_turn();
        }
        // If there is no leader, the driver drops the read at its deadline.
        let confirmed = confirmed.await;
        if let Some((tracer, began)) = began {
            tracer.step("quorum", began);
        }
        confirmed.map_err(|_| {
            self.base.process.metrics().reads_failed.increment();
            TIMED_OUT
        })?;
        // The entries that it has waited for may have closed the store.
        self.check_open()
    }

    /// Checks a permission. If the local state refuses it, catches up with the cluster and checks
    /// again.
    ///
    /// # Errors
    /// [`Unavailable`] if the newest state cannot be determined.
    pub async fn permits(
        &self,
        may: impl Fn(&Store) -> Result<(), Refusal>,
    ) -> Result<Result<(), Refusal>, Unavailable> {
        if !self.identities.is_enabled() || self.view(&may).await?.is_ok() {
            return Ok(Ok(()));
        }
        // The permission may have just been granted through another member.
        self.read_index().await?;
        Ok(self.view(&may).await?)
    }

    /// Reads the store and its values. Waits while the state is quarantined.
    ///
    /// If `attempt` fails because a value is not in memory, a blocking thread loads the value, and
    /// `attempt` runs again: a failed attempt must have no side effects. A corrupt value is
    /// repaired from other members first (P6).
    ///
    /// # Errors
    /// [`StoreClosed`], and those of `attempt`. A value that is not in memory is no error.
    pub async fn read<T, E: From<StoreClosed>>(
        &self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, E>,
    ) -> Result<T, E> {
        let began = self.base.process.tracer().map(|tracer| (tracer, Instant::now()));
        let mut waits = Waits::default();
        let read = poll_fn(|context| self.poll_read(context, &mut waits, &mut attempt)).await;
        if let Some((tracer, began)) = began {
            tracer.step("read", began);
        }
        read
    }

    /// [`Self::read`], after the other long reads of this thread have had a turn.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_in_turn<T, E: From<StoreClosed>>(
        &self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, E>,
    ) -> Result<T, E> {
        thread_turn().await;
        loop {
            response_room().await;
            if let Some(result) = while_room(self.read(&mut attempt)).await {
                return result;
            }
        }
    }

    /// [`Self::read`] for a blocking thread that has entered the runtime.
    pub(crate) fn read_blocking<T, E>(
        &self,
        _thread: &mut Unlocked,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut waits = Waits::blocking();
        Handle::current()
            .block_on(poll_fn(|context| self.poll_machine(context, &mut waits, &mut attempt)))
    }

    /// [`Self::read`] for a task that keeps its state between polls.
    pub fn poll_read<T, E: From<StoreClosed>>(
        &self,
        context: &mut Context<'_>,
        waits: &mut Waits,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, E>,
    ) -> Poll<Result<T, E>> {
        self.poll_machine(context, waits, |state_machine, values| {
            attempt(self.store_in(state_machine).ok_or(StoreClosed)?, values)
        })
    }

    fn poll_machine<T, E>(
        &self,
        context: &mut Context<'_>,
        waits: &mut Waits,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, E>,
    ) -> Poll<Result<T, E>> {
        loop {
            let mut is_repaired = true;
            if let Some(repairing) = &mut waits.repairing {
                is_repaired = ready!(Pin::new(repairing).poll(context)).unwrap_or(false);
                waits.repairing = None;
            }
            if self.base.state.gate.keeps(context) {
                return Poll::Pending;
            }
            match ready!(waits.poll(context, &self.base.state, &mut attempt)) {
                // After a failed repair, read once more and return that result instead of looping.
                (Err(_), Some(corrupt)) if is_repaired => {
                    let repairer = self.repairer.clone();
                    waits.repairing =
                        Some(tokio::spawn(async move { repairer.repair_value(&corrupt).await }));
                }
                (result, _) => return Poll::Ready(result),
            }
        }
    }

    /// The value of a version for another member, if it is intact on this one.
    pub(crate) async fn intact_value(
        &self,
        store: StoreId,
        key: Bytes,
        revision: Revision,
    ) -> Option<Bytes> {
        // Bypass `poll_machine`, which repairs: two members with the same corrupt value would wait
        // for each other.
        let mut waits = Waits::default();
        let read = poll_fn(|context| {
            waits.poll(context, &self.base.state, |state_machine, values| {
                let store = state_machine.state().get(store);
                let version = store.and_then(|store| store.version_written_at(&key, revision));
                let value = version.map(|version| version.read(&key, values)).transpose();
                value.map(|value| value.map(|value| Bytes::copy_from_slice(&value)))
            })
        });
        read.await.0.ok().flatten()
    }

    /// Purges up to `max` compacted changes, unless reads still need them (LONGREADS-1).
    pub(crate) fn purge(&self, unlocked: &mut Unlocked, max: usize) -> Purged {
        let mut state_machine = self.base.state.write(unlocked);
        // Only `State::purged` subscribes.
        let is_awaited = self.base.state.is_purged.receiver_count() > 0;
        let (now, mut scopes) = (self.base.process.started.elapsed(), Vec::new());
        // The driver tries again in each turn, so at least once per tick.
        let purged = state_machine.purge_unless(max, |id, store| {
            let is_urgent = is_awaited && id == StoreId::DEFAULT || self.base.space.is_low(store);
            scopes.extend(self.base.state.scopes.get(id));
            let scope = scopes.last().filter(|scope| scope.store() == id);
            !is_urgent && scope.is_some_and(|scope| scope.long_reads.delays_purge(store, now))
        });
        // The store's next compaction gets a fresh grace period.
        for scope in scopes {
            if scope.find(state_machine.state()).is_some_and(Store::is_purged) {
                scope.long_reads.purged();
            }
        }
        purged
    }
}
