//! Compacts history early, as far as the scarcest resource needs.
//!
//! The disk, the memory and the quota each state the oldest revision that they can afford. Only
//! the [`Compactor`] acts on that, so each early compaction is reported with its cause.

use quorate_store::{Revision, Store};

use super::shortage::{EarlyCompaction, can_compact};
use crate::clocks::Monotonic;

/// Time for a compaction to be applied, in milliseconds. One that is proposed twice is refused the
/// second time.
const APPLY_MS: u64 = 200;
/// Time that a follower gives the leader to compact, in milliseconds. Their limits may differ.
const FOLLOWER_WAIT_MS: u64 = 3_000;

/// The compaction that one resource needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) compaction: EarlyCompaction,
    /// A follower must not wait for the leader.
    pub(super) is_urgent: bool,
}

#[derive(Debug, Default)]
pub(super) struct Compactor {
    /// When it last proposed a compaction, and the store's oldest revision at that time.
    last_proposal: Option<(Monotonic, Revision)>,
    /// Since when there has been a demand.
    needed_since: Option<Monotonic>,
}

impl Compactor {
    /// Whether a compaction can be proposed now. Otherwise, the resources need not be asked.
    pub(super) fn is_ready(&self, now: Monotonic, store: &Store) -> bool {
        // Fast writes can fill the memory again before the time for a compaction is over.
        let is_pending = self.last_proposal.is_some_and(|(proposed, oldest)| {
            now.0 < proposed.0 + APPLY_MS && store.oldest() == oldest
        });
        !is_pending && can_compact(store)
    }

    /// The compaction that meets all demands, if it is due.
    pub(super) fn decide(
        &mut self,
        now: Monotonic,
        store: &Store,
        leads: bool,
        demands: &[Demand],
    ) -> Option<EarlyCompaction> {
        assert!(self.is_ready(now, store), "the caller has checked that");
        let needed_since = self.needed_since.take().unwrap_or(now);
        let compactions = demands.iter().map(|demand| demand.compaction);
        let compaction = compactions.max_by_key(|compaction| compaction.revision)?;
        assert!(compaction.revision > store.oldest(), "a compaction frees history");
        let is_urgent = demands.iter().any(|demand| demand.is_urgent);
        if !leads && !is_urgent && now.0 < needed_since.0 + FOLLOWER_WAIT_MS {
            self.needed_since = Some(needed_since);
            return None;
        }
        self.last_proposal = Some((now, store.oldest()));
        Some(compaction)
    }
}
