//! Refuses writes for which there is no space. [`Upkeep`] then raises the NOSPACE alarm.
//!
//! Each member checks its own quota and disk before it logs a write. Deletes, compaction and lease expiry continue.
//!
//! [`Upkeep`]: quorate_member::Upkeep

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate_log::ReserveState;
use quorate_member::StateLimits;
use quorate_store::command::Body;
use quorate_store::{AlarmKind, Outcome, Refusal, Requester, Store};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Node, Unavailable};

/// How long a refused write waits for its alarm. A member proposes at most one alarm per second.
const ALARM_TIMEOUT: Duration = Duration::from_secs(3);
/// A write that exceeds the quota waits this long for compacted versions to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Available space, and the writes that were refused since [`Space::take`].
#[derive(Debug)]
pub(super) struct Space {
    pub(super) limits: StateLimits,
    /// Length of the longest entry that fits into a segment.
    pub(super) longest_entry: usize,
    /// The disk's reserve, once it is known.
    pub(super) reserve: watch::Receiver<Option<ReserveState>>,
    refused_for_quota: AtomicU64,
    refused_for_disk: AtomicBool,
    /// Number of writes that had to wait for purging since the start.
    delayed_writes: AtomicU64,
    /// Whether the state had a NOSPACE alarm when it last changed.
    has_alarm: watch::Sender<bool>,
}

impl Space {
    pub(super) fn new(
        limits: StateLimits,
        longest_entry: usize,
        reserve: watch::Receiver<Option<ReserveState>>,
    ) -> Self {
        Self {
            limits,
            longest_entry,
            reserve,
            refused_for_quota: AtomicU64::new(0),
            refused_for_disk: AtomicBool::new(false),
            delayed_writes: AtomicU64::new(0),
            has_alarm: watch::Sender::new(false),
        }
    }

    /// Wakes the requests that wait for the alarm.
    pub(super) fn follow(&self, store: &Store) {
        let has_alarm = store.is_raised(AlarmKind::NoSpace);
        if *self.has_alarm.borrow() != has_alarm {
            self.has_alarm.send_replace(has_alarm);
        }
    }

    /// The state of the reserve for a full disk; `None` before it is known.
    pub(super) fn reserve(&self) -> Option<ReserveState> {
        *self.reserve.borrow()
    }

    /// Whether the disk ran out of space and has not recovered since.
    fn is_short(&self) -> bool {
        self.reserve().is_some_and(|reserve| reserve.is_short)
    }

    /// Whether the disk is short of space, or more than half of the quota is used.
    pub(super) fn is_low(&self, store: &Store) -> bool {
        self.is_short() || self.limits.is_over_quota(store, store.live_bytes())
    }

    pub(super) fn delayed_writes(&self) -> u64 {
        self.delayed_writes.load(Relaxed)
    }

    /// Whether writes were refused since the last [`Self::take`].
    pub(super) fn has_refused(&self) -> bool {
        self.refused_for_disk.load(Relaxed) || self.refused_for_quota.load(Relaxed) > 0
    }

    /// The space for the next decision about the alarm; `None` before the disk's reserve is known.
    pub(super) fn take(&self) -> Option<quorate_member::Space> {
        self.reserve().map(|reserve| quorate_member::Space {
            is_short: reserve.is_short,
            refused_for_disk: self.refused_for_disk.swap(false, Relaxed),
            refused_for_quota: self.refused_for_quota.swap(0, Relaxed),
        })
    }
}

impl Node {
    /// Refuses a write for which there is no space. As in etcd, the alarm is raised before the
    /// client gets the error.
    pub(super) async fn refuse_for_space(
        &self,
        body: &Body,
    ) -> Result<Option<Outcome>, Unavailable> {
        let Some(bytes) = body.growth_bytes() else {
            return Ok(None);
        };
        let space = &self.0.space;
        let check = |store: &Store| {
            // If the CORRUPT alarm is raised too, the write is refused for that reason when it is applied.
            let is_raised =
                store.is_raised(AlarmKind::NoSpace) && !store.is_raised(AlarmKind::Corrupt);
            (
                space.limits.is_over_quota(store, bytes),
                is_raised,
                space.is_short(),
            )
        };
        if check(self.machine().store()) == (false, false, false) {
            return Ok(None);
        }
        // Another member may have told a client that there is space again.
        self.read_index().await?;
        if check(self.machine().store()) == (true, false, false) {
            // Compacted versions count until they are purged, which a walk of the state delays.
            space.delayed_writes.fetch_add(1, Relaxed);
            let _ = timeout(PURGE_TIMEOUT, self.purged()).await;
        }
        let mut has_alarm = space.has_alarm.subscribe();
        let (is_over, is_raised, is_short) = check(self.machine().store());
        if !is_over && !is_raised && !is_short {
            return Ok(None);
        }
        if !is_raised && (is_short || space.limits.fits_quota(bytes)) {
            let over = if is_over { bytes } else { 0 };
            space.refused_for_quota.fetch_max(over, Relaxed);
            space.refused_for_disk.fetch_or(is_short, Relaxed);
            self.0.wake.notify_one();
            // The write is refused even if the alarm cannot be logged.
            let raised = async { has_alarm.wait_for(|has_alarm| *has_alarm).await.is_ok() };
            let _ = timeout(ALARM_TIMEOUT, raised).await;
        }
        Ok(Some(Outcome {
            revision: self.machine().store().revision(),
            result: Err(Refusal::NoSpace),
        }))
    }

    /// Proposes a command that this member has decided on.
    pub(super) fn propose_own(self, body: Body) {
        tokio::spawn(async move {
            let outcome = self.propose(&Requester::Member, body.clone()).await;
            match (&body, outcome.map(|outcome| outcome.result)) {
                (Body::Tick, Ok(_)) | (_, Err(Unavailable::Stopped)) => {}
                (
                    Body::Alarm {
                        alarm, raise: true, ..
                    },
                    Ok(Ok(_)),
                ) => {
                    tracing::warn!(kind = ?alarm.kind, "raised an alarm");
                }
                (_, Ok(Ok(_))) => tracing::info!(command = ?body, "applied an automatic command"),
                (_, Ok(Err(refusal))) => {
                    tracing::warn!(command = ?body, %refusal, "an automatic command was refused");
                }
                (_, Err(error)) => {
                    tracing::warn!(command = ?body, %error, "an automatic command failed; retrying");
                }
            }
        });
    }
}
