//! What is fixed for one run of a member: its identity, settings, clocks and counters.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorate_audit::AuditLog;
use quorate_log::Identity;
use quorate_member::{Monotonic, Now};
use quorate_store::{StorageId, UnixMs};

use crate::config::Config;
use crate::metrics::{DiskTimes, Metrics};
use crate::trace::Tracer;

/// One run of a member. It takes none of the locks of LOCKS-1.
pub struct Process {
    config: Config,
    identity: Identity,
    pub(crate) started: Instant,
    started_wall: UnixMs,
    metrics: Arc<Metrics>,
    disk_times: DiskTimes,
    tracer: Option<Tracer>,
    audit_log: Option<Arc<AuditLog>>,
}

impl Process {
    pub(crate) fn new(
        config: Config,
        identity: Identity,
        disk_times: DiskTimes,
        audit_log: Option<Arc<AuditLog>>,
    ) -> Self {
        Self {
            identity,
            started: Instant::now(),
            started_wall: wall_clock(),
            metrics: Arc::default(),
            disk_times,
            tracer: config.trace_requests.then(Tracer::new),
            audit_log,
            config,
        }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.identity.incarnation
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.identity.cluster
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.identity.member
    }

    /// This member's directory and incarnation.
    pub(crate) fn storage_id(&self) -> StorageId {
        StorageId {
            directory: u128::from_be_bytes(self.identity.directory.0),
            incarnation: self.identity.incarnation,
        }
    }

    /// The configuration with which this member was started.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The counters of this run.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Creates the spans of requests, if they are traced.
    pub fn tracer(&self) -> Option<&Tracer> {
        self.tracer.as_ref()
    }

    /// The audit log, if it is enabled.
    pub fn audit_log(&self) -> Option<&Arc<AuditLog>> {
        self.audit_log.as_ref()
    }

    /// Durations of disk syncs.
    pub fn disk_times(&self) -> &DiskTimes {
        &self.disk_times
    }

    /// When this run began (wall clock), and how long it has lasted.
    pub fn started(&self) -> (UnixMs, Duration) {
        (self.started_wall, self.started.elapsed())
    }

    pub(crate) fn now(&self) -> Now {
        let monotonic = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        Now { monotonic: Monotonic(monotonic), wall: wall_clock() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.request_timeout()
    }

    /// See [`quorate_member::request_timeout_ms`].
    pub(crate) fn request_timeout(&self) -> Duration {
        let election_ms = self.config.election_timeout.as_millis() as u64;
        Duration::from_millis(quorate_member::request_timeout_ms(election_ms))
    }
}

pub(crate) fn wall_clock() -> UnixMs {
    UnixMs(quorate_proto::time::unix_ms(SystemTime::now()))
}
