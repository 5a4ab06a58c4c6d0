//! The step of an upload in which the leader writes the `record` of its timeline (FOLDER-4).

use std::time::Duration;

use quorate_store::Timeline;

use crate::catalog::UploadEnd;
use crate::config::WriterConfig;
use crate::host::{Host, MemberRole};
use crate::object::{RECORD, Request};
use crate::point::Point;
use crate::prefix::execute_in;
use crate::record::{Record, Trailing};
use crate::session::Session;
use crate::window::RestoreWindow;

/// Decides when a leader writes the record.
#[derive(Default)]
pub(crate) struct Heartbeat {
    due: Duration,
    /// The number of clients' writes in the last one.
    client_writes: u64,
    /// See [`Record::confirmed`].
    confirmed: Option<Point>,
    /// Why the last one has failed.
    error: Option<String>,
}

impl Heartbeat {
    /// Runs before and after each chunk. A failure must not stop the backup, because a store with a
    /// retention policy may refuse to replace any object.
    pub(crate) async fn write_if_due(
        &mut self,
        session: &mut Session<impl Host>,
        config: &WriterConfig,
        timeline: &Timeline,
        last_upload: Option<UploadEnd>,
        window: RestoreWindow,
    ) {
        let member = &session.member;
        let client_writes = last_upload.map_or(0, |upload| upload.client_writes);
        let is_due = member.role == MemberRole::Leader && member.now >= self.due;
        if !is_due && client_writes <= self.client_writes {
            return;
        }
        self.client_writes = client_writes;
        let record = Record {
            cluster_id: member.cluster_id,
            timeline: timeline.clone(),
            last_upload,
            window,
            wall_ms: member.applied.time.0,
            uptime_us: member.now.as_micros() as u64,
            confirmed: Trailing(self.confirmed),
        };
        let request = Request::put(RECORD, record.to_bytes());
        let response = execute_in(session, timeline.id, request).await;

        // The next one waits for a round, and perhaps for a check.
        let margin = config.upload_interval * 3 / 2;
        let pause = config.heartbeat_interval.saturating_sub(margin);
        self.due = session.member.now + pause.max(config.upload_interval);
        if let Err(error) = &response
            && self.error.is_none()
        {
            tracing::warn!(%error, "cannot write backup heartbeat");
        }
        self.error = response.err().map(|error| error.to_string());
    }

    /// Notes that the log is uploaded up to a state that was the latest at its time. Only a later
    /// round records that, so a leader that was replaced meanwhile has had time to notice.
    pub(crate) fn confirm(&mut self, point: Option<Point>) {
        self.confirmed = self.confirmed.max(point);
    }

    /// The last failure, unless it may be the policy of an object store. It is the only sign that
    /// an idle leader cannot write to its directory.
    pub(crate) fn error(&self, config: &WriterConfig) -> Option<String> {
        if config.is_directory { self.error.clone() } else { None }
    }
}
