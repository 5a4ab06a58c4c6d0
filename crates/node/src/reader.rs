//! Reads the state for clients, for other members and for snapshots.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use quorate_member::{Machine, Purged};
use quorate_store::auth::Refusal;
use quorate_store::{Revision, Store, Values};
use tokio::sync::oneshot;

use crate::auth::Identities;
use crate::cluster::Cluster;
use crate::error::{TIMED_OUT, Unavailable};
use crate::inbox::{Inbox, MAX_WAITING};
use crate::long_reads::LongReads;
use crate::process::Process;
use crate::repair::Repairer;
use crate::space::Space;
use crate::state::State;
use crate::values::Waits;

/// Reads the state.
pub struct Reader {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) space: Arc<Space>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) identities: Arc<Identities>,
    pub(crate) long_reads: Arc<LongReads>,
}

impl Reader {
    /// Waits until this member has applied everything that was committed when this was called.
    ///
    /// # Errors
    /// [`Unavailable::TimedOut`] if there is no leader, [`Unavailable::Stopped`], [`Unavailable::TooManyRequests`],
    /// [`Unavailable::Quarantined`].
    pub async fn read_index(&self) -> Result<(), Unavailable> {
        self.state.admit()?;
        if self.cluster.engine.reads_at_once() {
            return Ok(());
        }
        let (answer, confirmed) = oneshot::channel();
        let is_first = {
            let mut inbox = self.inbox.lock();
            if inbox.closed {
                return Err(Unavailable::Stopped);
            }
            if inbox.arrived.reads.len() >= MAX_WAITING {
                self.process.metrics().requests_refused.increment();
                return Err(Unavailable::TooManyRequests);
            }
            let is_first = !inbox.arrived.has_requests();
            inbox.arrived.reads.push(answer);
            is_first
        };
        let began = self.process.tracer().map(|tracer| (tracer, Instant::now()));
        if is_first {
            self.inbox.request_turn();
        }
        // If there is no leader, the driver drops the read at its deadline.
        let confirmed = confirmed.await;
        if let Some((tracer, began)) = began {
            tracer.step("quorum", began);
        }
        confirmed.map_err(|_| {
            self.process.metrics().reads_failed.increment();
            TIMED_OUT
        })
    }

    /// Checks a permission. If the local state refuses it, catches up with the cluster and checks again.
    ///
    /// # Errors
    /// [`Unavailable`] if the newest state cannot be determined.
    pub async fn permits(
        &self,
        may: impl Fn(&Store) -> Result<(), Refusal>,
    ) -> Result<Result<(), Refusal>, Unavailable> {
        if !self.identities.is_enabled() || may(self.state.machine().store()).is_ok() {
            return Ok(Ok(()));
        }
        self.read_index().await?;
        Ok(may(self.state.machine().store()))
    }

    /// Reads state and values from a connection's task.
    ///
    /// `attempt` runs under the machine's lock. If it fails because a value is not in memory, a blocking thread loads
    /// the value without any lock, and `attempt` runs again: a failed attempt must have no side effects. A corrupt
    /// value is repaired from other members first (P6). Waits while the state is quarantined.
    ///
    /// # Errors
    /// Those of `attempt`. A value that is not in memory is no error.
    pub async fn read<T, E>(
        &self,
        mut attempt: impl FnMut(&Machine, &dyn Values) -> Result<T, E>,
    ) -> Result<T, E> {
        let began = self.process.tracer().map(|tracer| (tracer, Instant::now()));
        let mut waits = Waits::default();
        let read = poll_fn(|context| self.poll_read(context, &mut waits, &mut attempt)).await;
        if let Some((tracer, began)) = began {
            tracer.step("read", began);
        }
        read
    }

    /// [`Self::read`] for a task that keeps its state between polls.
    pub fn poll_read<T, E>(
        &self,
        context: &mut Context<'_>,
        waits: &mut Waits,
        mut attempt: impl FnMut(&Machine, &dyn Values) -> Result<T, E>,
    ) -> Poll<Result<T, E>> {
        loop {
            let mut is_repaired = true;
            if let Some(repairing) = &mut waits.repairing {
                is_repaired = ready!(Pin::new(repairing).poll(context)).unwrap_or(false);
                waits.repairing = None;
            }
            if self.state.must_wait(context) {
                return Poll::Pending;
            }
            let hold = || self.state.machine();
            let read = waits.poll(context, &self.state.segments, hold, |machine, values| {
                attempt(machine, values)
            });
            match ready!(read) {
                (Err(_), Some(corrupt)) if is_repaired => {
                    let repairer = self.repairer.clone();
                    waits.repairing = Some(tokio::spawn(async move {
                        repairer.repair_value(&corrupt).await
                    }));
                }
                (result, _) => return Poll::Ready(result),
            }
        }
    }

    /// The value of a version for another member, if it is intact on this one.
    pub(super) async fn intact_value(&self, key: Bytes, revision: Revision) -> Option<Bytes> {
        let mut waits = Waits::default();
        let read = poll_fn(|context| {
            let hold = || self.state.machine();
            waits.poll(context, &self.state.segments, hold, |machine, values| {
                let version = machine.store().file_written_at(&key, revision);
                let value = version
                    .map(|version| version.read(&key, values))
                    .transpose();
                value.map(|value| value.map(|value| Bytes::copy_from_slice(&value)))
            })
        });
        read.await.0.ok().flatten()
    }

    /// Purges up to `max` compacted changes, unless reads still need them (LONGREADS-1).
    pub(super) fn purge(&self, machine: &mut Machine, max: usize) -> Purged {
        let (store, now) = (machine.store(), self.process.started.elapsed());
        // Only `State::purged` subscribes.
        let is_urgent = self.state.is_purged.receiver_count() > 0 || self.space.is_low(store);
        let must_wait = !is_urgent && {
            let mut schedule = self.long_reads.schedule();
            schedule.must_wait(store.oldest_unpurged(), store.oldest(), now)
        };
        // The driver tries again in each turn, so at least once per tick.
        let purged = if must_wait {
            Purged::Blocked
        } else {
            machine.purge(max)
        };
        if purged == Purged::All {
            self.long_reads.schedule().deadline = None;
        }
        purged
    }
}
