//! Connects the writer to its [`Host`], and keeps its view of the member current.
//!
//! Any call may take minutes, during which the member applies entries or loses its role. So each
//! call borrows the whole [`Session`], and no reference to an old view survives an `await`.

use std::time::Duration;

use quorate_store::ClusterTime;

use crate::config::WriterConfig;
use crate::host::{Host, MemberView};
use crate::object::{AsyncStore, Request, StoreResult};
use crate::schedule::Schedule;
use crate::status::Progress;

/// A host, and the part of the writer's state that each call reads or updates.
pub(crate) struct Session<H> {
    pub(crate) host: H,
    /// The member's state after the last call.
    pub(crate) member: MemberView,
    pub(crate) progress: Progress,
    pub(crate) schedule: Schedule,
    /// When the member's cluster time last changed.
    cluster_time_since: Duration,
}

impl<H: Host> Session<H> {
    pub(crate) async fn new(config: WriterConfig, mut host: H) -> Self {
        let member = host.view().await;
        Self {
            host,
            cluster_time_since: member.now,
            member,
            progress: Progress::default(),
            schedule: Schedule::new(config),
        }
    }

    /// Calls the host. The progress is published first, because the call may hang.
    pub(crate) async fn call<T>(&mut self, call: impl AsyncFnOnce(&mut H) -> T) -> T {
        self.host.publish(&self.progress).await;
        let result = call(&mut self.host).await;
        let member = self.host.view().await;
        if member.cluster_time != self.member.cluster_time {
            self.cluster_time_since = member.now;
        }
        self.schedule.watch(member.now);
        member.backlog.forget_uploaded(member.backed_up);
        self.member = member;
        result
    }

    /// Cluster time never runs faster than real time (BACKUP-6). An idle cluster does not log it,
    /// so the monotonic clock continues it.
    pub(crate) fn cluster_time(&self) -> ClusterTime {
        let idle = self.member.now - self.cluster_time_since;
        ClusterTime(self.member.cluster_time.0 + idle.as_millis() as u64)
    }
}

impl<H: Host> AsyncStore for Session<H> {
    async fn execute(&mut self, request: Request) -> StoreResult {
        self.call(async |host| host.execute(request).await).await
    }
}
