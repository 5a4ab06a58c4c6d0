//! The disk's reserve and the limits on writes, for [`quorate_member::admission`].

use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_log::{Config, ReserveState};
use quorate_member::StateLimits;
use quorate_member::admission::QueueLimits;
use quorate_store::{AlarmKind, Store};
use tokio::sync::watch;

use crate::disk::FsDisk;
use crate::inbox::MAX_WAITING;
use crate::mutex::Mutex;

/// Available space, and the writes that were refused since [`Space::take`].
#[derive(Debug)]
pub(super) struct Space {
    disk: FsDisk,
    pub(super) limits: StateLimits,
    pub(super) queue: QueueLimits,
    /// Length of the longest entry that fits into a segment.
    pub(super) longest_entry: usize,
    /// The disk's reserve, once it is known.
    pub(super) reserve: watch::Receiver<Option<ReserveState>>,
    refusals: Mutex<quorate_member::Space>,
    /// Number of writes that had to wait for purging since the start.
    pub(super) delayed_writes: AtomicU64,
    /// Whether the state had a NOSPACE alarm when it last changed.
    pub(super) has_alarm: watch::Sender<bool>,
}

impl Space {
    pub(super) fn new(
        disk: FsDisk,
        limits: StateLimits,
        log: Config,
        reserve: watch::Receiver<Option<ReserveState>>,
    ) -> Self {
        Self {
            disk,
            limits,
            queue: QueueLimits::new(MAX_WAITING, log.segment_bytes as usize),
            longest_entry: log.longest_entry(),
            reserve,
            refusals: Mutex::default(),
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

    /// Total size of the files in the data directory, in bytes.
    pub(crate) fn directory_bytes(&self) -> Option<u64> {
        self.disk.used_bytes().ok()
    }

    /// Free space of the file system with the data directory, in bytes.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes().ok().flatten()
    }

    /// Whether the disk ran out of space and has not recovered since.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.reserve()
            .is_some_and(|reserve| reserve.is_low_on_space)
    }

    /// Whether the disk is short of space, or more than half of the quota is used.
    pub(super) fn is_low(&self, store: &Store) -> bool {
        self.is_low_on_space() || self.limits.is_over_quota(store, store.live_bytes())
    }

    pub(super) fn delayed_writes(&self) -> u64 {
        self.delayed_writes.load(Relaxed)
    }

    /// The writes that were refused since the last [`Self::take`].
    pub(super) fn refusals(&self) -> MutexGuard<'_, quorate_member::Space> {
        self.refusals.lock()
    }

    /// The space for the next decision about the alarm; `None` before the disk's reserve is known.
    pub(super) fn take(&self) -> Option<quorate_member::Space> {
        self.reserve().map(|reserve| quorate_member::Space {
            is_low_on_space: reserve.is_low_on_space,
            ..std::mem::take(&mut *self.refusals())
        })
    }
}
