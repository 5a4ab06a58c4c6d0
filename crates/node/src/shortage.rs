//! Tells `Upkeep` what the machine offers, and logs and counts what it does about a shortage.

use std::time::{Duration, Instant};

use quorate_member::{DiskSize, EarlyCompaction, Member, Now, Resources, Shortage, Upkeep};
use quorate_metrics::Counter;
use quorate_store::{Operation, Store, StoreId};
use tokio::sync::watch;

use crate::mutex::Mutex;

/// Minimum time between two warnings about early compactions.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The shortages of a member since its start.
#[derive(Debug)]
pub struct Shortages {
    /// Compactions that this member has proposed because its disk is too small for the history.
    pub disk_compactions: Counter,
    disk_size: watch::Receiver<Option<DiskSize>>,
    last_warning: Mutex<Option<Instant>>,
}

impl Shortages {
    pub(crate) fn new(disk_size: watch::Receiver<Option<DiskSize>>) -> Self {
        Self {
            disk_compactions: Counter::default(),
            disk_size,
            last_warning: Mutex::default(),
        }
    }

    /// Runs [`Upkeep::check_resources`], and returns the commands to propose.
    pub(crate) fn check(
        &self,
        upkeep: &mut Upkeep,
        now: Now,
        default: &Store,
        member: &Member,
    ) -> Vec<(StoreId, Operation)> {
        let resources = Resources {
            disk: *self.disk_size.borrow(),
        };
        let compactions = upkeep.check_resources(now, default, member, resources);
        let commands = compactions.iter().map(|compaction| {
            self.report(compaction);
            (compaction.store, compaction.operation())
        });
        commands.collect()
    }

    fn report(&self, compaction: &EarlyCompaction) {
        let (counter, cause) = match compaction.shortage {
            Shortage::Disk => (&self.disk_compactions, "the disk is too small for it"),
        };
        counter.increment();
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            let (store, revision) = (compaction.store.0, compaction.revision.get());
            tracing::warn!(store, revision, "compacting the history early: {cause}");
        }
    }
}
