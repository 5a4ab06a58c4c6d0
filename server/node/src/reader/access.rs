//! Reads the state for clients, for other members and for snapshots.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use quorate_member::{Purged, StateMachine};
use quorate_net::backpressure::{response_room, while_room};
use quorate_net::memory::CallMemory;
use quorate_net::turns::thread_turn;
use quorate_planted::test_assert;
use quorate_store::auth::Refusal;
use quorate_store::{
    Alarm, CostLimits, MemoryRefusal, ReadError, Revision, Store, ValueError, Values,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::linearized::Linearized;
use super::values::Waits;
use crate::base::Base;
use crate::error::{TIMED_OUT, Unavailable};
use crate::repair::Repairer;
use crate::unlocked::Unlocked;

/// Reads the store. Each `attempt` or `look` blocks writes while it runs, so it does bounded work.
pub struct Reader {
    pub(crate) base: Arc<Base>,
    pub(crate) repairer: Arc<Repairer>,
}

impl Reader {
    /// The latest revision. It is set before watchers are woken, so a watcher that was registered
    /// before this call learns of all later changes, but perhaps not yet of this one.
    pub fn revision(&self) -> Revision {
        self.base.published.revision()
    }

    /// The limits on the work that one request does under the state's lock.
    pub fn cost_limits(&self) -> CostLimits {
        let mut limits = CostLimits::DEFAULT;
        // A value that could be written must also be readable.
        let value_bytes = 2 * self.base.process.config().max_request_bytes;
        limits.response_bytes = limits.response_bytes.max(value_bytes);
        limits
    }

    /// Refuses new requests that read keys during a quarantine, while this member needs a state
    /// (LAG-4), and while some keys are missing, because another cluster is still being copied.
    ///
    /// # Errors
    /// [`Unavailable::Quarantined`], [`Unavailable::Stalled`], [`Unavailable::Incomplete`].
    pub fn admit_reader(&self) -> Result<(), Unavailable> {
        self.base.state.admit()?;
        if self.base.cluster.member.needs_state() {
            return Err(Unavailable::Stalled);
        }
        if self.base.published.is_incomplete() { Err(Unavailable::Incomplete) } else { Ok(()) }
    }

    /// Looks at the store, without its values. Does not wait, not even during a quarantine, so the
    /// state may be old. For a linearizable view, see [`Self::read_index`].
    pub async fn view<T>(&self, look: impl FnOnce(&Store) -> T) -> T {
        self.base.state.view(|state_machine| look(state_machine.store())).await
    }

    /// [`Self::view`] for a `poll` function.
    pub fn view_in_poll<T>(&self, context: &mut Context<'_>, look: impl FnOnce(&Store) -> T) -> T {
        look(self.base.state.read(Unlocked::of(context)).store())
    }

    /// The raised alarms, in order.
    pub async fn alarms(&self) -> BTreeSet<Alarm> {
        self.view(|store| store.alarms().keys().copied().collect()).await
    }

    /// The newest format of the commands that were applied.
    pub async fn format(&self) -> u8 {
        self.base.state.view(StateMachine::format).await
    }

    /// Waits until this member has applied everything that was committed when this was called.
    ///
    /// # Errors
    /// [`Unavailable::TimedOut`] or [`Unavailable::NoLeader`] if there is no leader,
    /// [`Unavailable::Stopped`], [`Unavailable::TooManyRequests`], [`Unavailable::Quarantined`],
    /// [`Unavailable::Stalled`].
    pub async fn read_index(&self) -> Result<Linearized<'_>, Unavailable> {
        self.base.state.admit()?;
        self.base.cluster.check_not_leaderless()?;
        self.wait_for_read_index().await?;
        Ok(Linearized { state: &self.base.state })
    }

    /// [`Self::read_index`] for a caller that has no other member to turn to. It waits for a leader
    /// even if there has long been none.
    pub async fn wait_for_read_index(&self) -> Result<(), Unavailable> {
        self.base.state.admit()?;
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
        })
    }

    /// Checks a permission. If the local state refuses it, catches up with the cluster and checks
    /// again.
    ///
    /// # Errors
    /// [`Unavailable`] if the newest state cannot be determined.
    pub async fn permits(
        &self,
        check: impl Fn(&Store) -> Result<(), Refusal>,
    ) -> Result<Result<(), Refusal>, Unavailable> {
        if !self.base.published.identities.is_enabled() || self.view(&check).await.is_ok() {
            return Ok(Ok(()));
        }
        // The permission may have just been granted through another member.
        self.read_index().await?.view(&check).await
    }

    /// Reads the store and its values. Waits while the state is quarantined.
    ///
    /// If `attempt` fails because a value is not in memory, a blocking thread loads the value, and
    /// `attempt` runs again: a failed attempt must have no side effects. A corrupt value is
    /// repaired from other members first (P6). If `attempt` fails with the [`MemoryRefusal::Busy`]
    /// of [`CallMemory::cover`], it runs again once that memory is reserved.
    ///
    /// # Errors
    /// Those of `attempt`; [`ValueError::NoMemory`]. A value that is not in memory is no error.
    pub async fn read<T>(
        &self,
        memory: &CallMemory<'_>,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let began = self.base.process.tracer().map(|tracer| (tracer, Instant::now()));
        let mut waits = Waits::default();
        let mut lacks_memory = false;
        let read = poll_fn(|context| {
            loop {
                if lacks_memory {
                    ready!(memory.poll_room(context)).map_err(ValueError::NoMemory)?;
                    lacks_memory = false;
                }
                let polled = self.poll_read(context, memory, &mut waits, &mut attempt);
                let Poll::Ready(Err(ReadError::Value(ValueError::NoMemory(MemoryRefusal::Busy)))) =
                    polled
                else {
                    return polled;
                };
                // Without memory to wait for, this loop would never yield.
                test_assert!(memory.lacks_room(), "only `cover` makes a read busy");
                lacks_memory = true;
            }
        });
        let read = read.await;
        if let Some((tracer, began)) = began {
            tracer.step("read", began);
        }
        read
    }

    /// [`Self::read`], after the other long reads of this thread have had a turn.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_in_turn<T>(
        &self,
        memory: &CallMemory<'_>,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        thread_turn().await;
        loop {
            response_room(memory).await;
            if let Some(result) = while_room(memory, self.read(memory, &mut attempt)).await {
                return result;
            }
        }
    }

    /// [`Self::read`] of the whole state, for a blocking thread that has entered the runtime. What
    /// it loads is not counted: a call that starts such a thread reserves its memory beforehand.
    pub(crate) fn read_blocking<T, E: From<ValueError>>(
        &self,
        _thread: &mut Unlocked,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, E>,
    ) -> Result<T, E> {
        let memory = CallMemory::for_member();
        let mut waits = Waits::blocking();
        let read = poll_fn(|context| self.poll_machine(context, &memory, &mut waits, &mut attempt));
        Handle::current().block_on(read)
    }

    /// [`Self::read`] for a task that keeps its state between polls. It does not wait for memory:
    /// after [`MemoryRefusal::Busy`], the task calls [`CallMemory::poll_room`], and reads again.
    pub fn poll_read<T, E: From<ValueError>>(
        &self,
        context: &mut Context<'_>,
        memory: &CallMemory<'_>,
        waits: &mut Waits,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, E>,
    ) -> Poll<Result<T, E>> {
        self.poll_machine(context, memory, waits, |state_machine, values| {
            attempt(state_machine.store(), values)
        })
    }

    fn poll_machine<T, E: From<ValueError>>(
        &self,
        context: &mut Context<'_>,
        memory: &CallMemory<'_>,
        waits: &mut Waits,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, E>,
    ) -> Poll<Result<T, E>> {
        loop {
            if let Some(repairing) = &mut waits.repairing {
                // The next attempt shows whether the repair has helped.
                let _ = ready!(Pin::new(repairing).poll(context));
                waits.repairing = None;
            }
            if self.base.state.gate.must_wait(context) {
                return Poll::Pending;
            }
            let polled = waits.poll(context, memory, &self.base.state, |state_machine, values| {
                // Again under the lock: an older state may have replaced this member's since (P2).
                if self.base.state.gate.is_shut() {
                    return Ok(None);
                }
                attempt(state_machine, values).map(Some)
            });
            let (result, corrupt) = ready!(polled);
            let Some(result) = result.transpose() else { continue };
            if result.is_err()
                && let Some(corrupt) = corrupt
                && waits.repairs.insert((corrupt.key.clone(), corrupt.revision))
            {
                let repairer = self.repairer.clone();
                waits.repairing =
                    Some(tokio::spawn(async move { repairer.repair_value(&corrupt).await }));
                continue;
            }
            waits.repairs.clear();
            return Poll::Ready(result);
        }
    }

    /// The value of a version for another member, if it is intact on this one.
    pub(crate) async fn intact_value(&self, key: Bytes, revision: Revision) -> Option<Bytes> {
        // Bypass `poll_machine`, which repairs: two members with the same corrupt value would wait
        // for each other.
        let memory = CallMemory::for_member();
        let mut waits = Waits::default();
        let read = poll_fn(|context| {
            waits.poll(context, &memory, &self.base.state, |state_machine, values| {
                let version = state_machine.store().version_written_at(&key, revision);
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
        let now = self.base.process.started.elapsed();
        let long_reads = &self.base.state.long_reads;
        // The driver tries again in each turn, so at least once per tick.
        let purged = state_machine.purge_unless(max, |store| {
            let is_urgent = is_awaited || self.base.space.is_low(store);
            !is_urgent && long_reads.delays_purge(store, now)
        });
        // The next compaction gets a fresh grace period.
        if state_machine.store().is_purged() {
            long_reads.purged();
        }
        purged
    }
}
