//! Notices restore points that vanish before the end of their retention, for example because of a
//! lifecycle rule. The leader repairs the end of the backup by itself, but not its past.
//!
//! BACKUP-18: a leader reports that its oldest full copy, or the way from its newest one to its
//!     last upload, has vanished, and says since when the backup is restorable.

use std::time::Duration;

use quorate_store::{UnixMs, wire};

use crate::point::Point;

/// How far back a folder should reach. The record passes it on to the next leader.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct RestoreWindow {
    /// The log index of the oldest full copy at the last check; 0 if there was none.
    oldest_copy: u64,
    /// The retention at that check, by which copies may have expired since.
    retention_ms: Option<u64>,
    pub(crate) loss: Option<Loss>,
}

/// The last loss of objects. `gaps` decides whether it is still reported.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Loss {
    pub(crate) noticed_ms: u64,
    /// The backup is complete from the first full copy with at least this log index on.
    pub(crate) first_index: u64,
}

wire! { struct RestoreWindow { oldest_copy, retention_ms, loss } }
wire! { struct Loss { noticed_ms, first_index } }

impl RestoreWindow {
    /// Takes the full copies that a check has listed, oldest first.
    pub(crate) fn check(&mut self, copies: &[Point], wall: UnixMs, retention: Option<Duration>) {
        let oldest = copies.first();
        let has_vanished = oldest.is_none_or(|copy| copy.index > self.oldest_copy);
        // An expiry always keeps one copy from before the retention period (BACKUP-5).
        let retentions = [retention, self.retention_ms.map(Duration::from_millis)];
        let shortest = retentions.into_iter().flatten().min().unwrap_or(Duration::MAX);
        let has_expired = oldest.is_some_and(|copy| age(copy.time.0, wall) >= shortest);
        if self.oldest_copy > 0 && has_vanished && !has_expired {
            self.note_loss(0, wall);
        }
        self.oldest_copy = oldest.map_or(0, |copy| copy.index);
        self.retention_ms = retention.map(|retention| retention.as_millis() as u64);
    }

    /// Continues from the record, which may lack a loss that this process has noticed since.
    pub(crate) fn adopt(&mut self, recorded: Self) {
        let losses = self.loss.into_iter().chain(recorded.loss);
        let loss = losses.max_by_key(|loss| (loss.first_index, loss.noticed_ms));
        *self = Self { loss, ..recorded };
    }

    /// Whether the next leader would miss a loss if it had only the `recorded` window. An oldest
    /// copy that has expired since is harmless.
    pub(crate) fn has_unrecorded_change(&self, recorded: &Self) -> bool {
        self.loss != recorded.loss || (recorded.oldest_copy == 0 && self.oldest_copy > 0)
    }

    /// Notes that points before the full copy at or after `first_index` are gone.
    pub(crate) fn note_loss(&mut self, first_index: u64, wall: UnixMs) {
        let first_index = first_index.max(self.loss.map_or(0, |loss| loss.first_index));
        self.loss = Some(Loss { noticed_ms: wall.0, first_index });
    }

    /// As [`Self::note_loss`] for corrupt objects, which are found again and again.
    pub(crate) fn note_damage(&mut self, first_index: u64, wall: UnixMs) {
        if self.loss.is_none_or(|loss| loss.first_index < first_index) {
            self.note_loss(first_index, wall);
        }
    }
}

fn age(time_ms: u64, wall: UnixMs) -> Duration {
    Duration::from_millis(wall.0.abs_diff(time_ms))
}
