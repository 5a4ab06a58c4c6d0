//! Shows that a cluster still uses a location, although it has nothing to upload.
//!
//! The leaders of all generations replace the same object. A reader only notices that its content
//! changes, so no clocks need to agree (BACKUP-6).
//!
//! GENERATION-3: while a cluster has a leader that reaches the store, [`crate::Survey::activity`]
//!     changes within each [`WriterConfig::heartbeat_interval`].

use std::time::Duration;

use crate::config::WriterConfig;
use crate::effect::{MemberRole, MemberView};
use crate::object::{Request, StoreResult};

pub(crate) const NAME: &str = "heartbeat";

/// Decides when a leader writes the heartbeat.
#[derive(Default)]
pub(crate) struct Heartbeat {
    due: Duration,
    is_failing: bool,
}

impl Heartbeat {
    /// The request to the whole location, if one is due.
    pub(crate) fn request(&self, member: &MemberView<'_>) -> Option<Request> {
        // The monotonic clock makes the content differ even if the wall clock has stopped.
        let wall = member.applied.time.0;
        let uptime = member.now.as_micros() as u64;
        let content = [member.cluster_id, wall, uptime].map(u64::to_le_bytes);
        let is_due = member.role == MemberRole::Leader && member.now >= self.due;
        is_due.then(|| Request::Put(NAME.into(), content.concat()))
    }

    /// Takes the outcome of that request. A failure must not stop the backup, because a store with
    /// a retention policy may refuse to replace any object.
    pub(crate) fn record(&mut self, response: &StoreResult, now: Duration, config: &WriterConfig) {
        // The next one waits for a round, and perhaps for a check.
        let margin = config.upload_interval * 3 / 2;
        let pause = config.heartbeat_interval.saturating_sub(margin);
        self.due = now + pause.max(config.upload_interval);
        if let Err(error) = response
            && !self.is_failing
        {
            tracing::warn!(%error, "cannot write backup heartbeat");
        }
        self.is_failing = response.is_err();
    }
}
