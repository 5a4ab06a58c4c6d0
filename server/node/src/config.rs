//! The settings of a member.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

pub use quorate_audit::AuditConfig;
pub use quorate_auth::{JwtKeys, LoginConfig, TokenKind};
use quorate_backup::LocationUse;
use quorate_backup_io::Location;
use quorate_member::{AutoCompaction, KindPolicy};
use quorate_net::Url;
use quorate_proto::inspect::Listener;

/// The settings of a member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Config {
    /// The name of this member; not empty.
    pub name: String,
    /// The data directory, possibly relative to the current directory.
    pub data_dir: PathBuf,
    /// URLs at which clients reach this member; sorted as text, not empty.
    pub advertise_client_urls: Vec<Url>,
    /// URLs at which other members reach this one; sorted as text, not empty.
    pub advertise_peer_urls: Vec<Url>,
    /// Peer URLs by name, from `--initial-cluster`; for this member, its advertised ones. Defaults
    /// are left out.
    pub peer_hints: BTreeMap<String, Vec<String>>,
    /// The listeners that other machines can connect to. Used only in the status.
    pub network_listeners: Vec<Listener>,
    /// Flags for `quorate util import` that match these settings, each preceded by a space. Used
    /// only in error messages.
    pub import_flags: String,
    /// The flaw that `--root-password-file` had when the server started.
    pub root_password_flaw: Option<quorate_secret::Flaw>,
    /// Authentication of users.
    pub logins: LoginConfig,
    /// Whether clients without a token are identified by the common name of their certificate.
    pub client_cert_auth: bool,
    /// The peer URLs of `--join`; empty without it. With it, this member admits empty servers,
    /// and finds its peers under new addresses.
    pub join_urls: Vec<Url>,
    /// Turn this member with its data into a cluster of one.
    pub force_new_cluster: bool,
    /// Do so even if the other members have a leader.
    pub force_despite_leader: bool,
    /// Refuse membership changes after which the cluster would have no quorum.
    pub strict_reconfig_check: bool,
    /// Maximum number of learners.
    pub max_learners: u64,
    /// Become a replica, unless this member votes.
    pub is_replica: bool,
    /// Members with a higher priority are preferred as the leader.
    pub leader_priority: u32,
    /// Start the first election soon, instead of after a full election timeout.
    pub initial_election_tick_advance: bool,
    /// Time between heartbeats; not zero.
    pub heartbeat_interval: Duration,
    /// Time without a leader before an election: 5 heartbeats to 50 s.
    pub election_timeout: Duration,
    /// Maximum length of new log segments. It is raised to 4 MiB, or to fit the longest request.
    pub max_segment_bytes: u32,
    /// Skip syncs while this is the only member.
    pub unsafe_no_fsync: bool,
    /// Size of the data above which writes are refused; `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// Whether history that is older than a minute gives way when the quota is full.
    pub compacts_for_quota: bool,
    /// The `--etcd-prefix` of kube-apiserver.
    pub kubernetes_prefix: String,
    /// Memory for older versions of keys, in bytes.
    pub history_memory_bytes: u64,
    /// The limit on anonymous memory, in bytes. `None`: that of the control group or the machine.
    pub memory_limit_bytes: Option<u64>,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// Maximum size of an encoded request, at most half of a log segment.
    pub max_request_bytes: u64,
    /// Maximum number of operations in a transaction.
    pub max_txn_ops: u64,
    /// Maximum number of concurrent HTTP/2 streams on a connection.
    pub max_concurrent_streams: u32,
    /// Requests that take at least this long are logged.
    pub slow_request: Duration,
    /// Applying a batch of log entries is logged if it takes longer.
    pub slow_apply: Duration,
    /// Trace requests with the OpenTelemetry provider of this process.
    pub trace_requests: bool,
    /// Interval of progress notifications for watchers that request them; at least 100 ms.
    pub watch_progress_interval: Duration,
    /// Continuous backups; `None`: disabled.
    pub backup: Option<BackupConfig>,
    /// The audit log; `None`: disabled.
    pub audit: Option<AuditConfig>,
}

impl Config {
    /// The flags that should be the same on all members, and that have no field in the status.
    pub(crate) fn cluster_settings(&self) -> Vec<(&'static str, String)> {
        let retention = match self.auto_compaction {
            AutoCompaction::Off | AutoCompaction::Never => "off".to_owned(),
            AutoCompaction::Periodic { retention, .. } => format!("{retention:?}"),
            AutoCompaction::Revision { retention } => format!("{retention} revisions"),
        };
        let mut settings = vec![
            ("auto-compaction-retention", retention),
            ("client-cert-auth", self.client_cert_auth.to_string()),
            ("kubernetes-prefix", self.kubernetes_prefix.trim_matches('/').to_owned()),
            ("max-request-bytes", self.max_request_bytes.to_string()),
            ("max-txn-ops", self.max_txn_ops.to_string()),
        ];
        if let Some(BackupConfig { interval, retention, .. }) = &self.backup {
            let retention = retention.map_or("unlimited".to_owned(), |time| format!("{time:?}"));
            settings.push(("backup-interval", format!("{interval:?}")));
            settings.push(("backup-retention", retention));
        }
        settings
    }

    /// Leases, those of the API servers, Nodes, and the compactor's key are refused last.
    pub(crate) fn kind_policy(&self) -> KindPolicy {
        // kube-apiserver adds the slashes if they are missing.
        let prefix = format!("/{}/", self.kubernetes_prefix.trim_matches('/')).replace("//", "/");
        let kinds = ["leases", "masterleases", "minions"].map(|kind| format!("{prefix}{kind}/"));
        let vital = kinds.into_iter().chain(["compact_rev_key".to_owned()]);
        KindPolicy { prefix: prefix.into(), vital: vital.map(Into::into).collect() }
    }
}

/// The settings of continuous backups.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BackupConfig {
    /// Where to write them.
    pub location: Location,
    /// As [`quorate_backup::WriterConfig::may_share_location`]. No flag sets it.
    pub may_share_location: bool,
    /// What the data directory says about the location. No flag sets it.
    pub location_use: LocationUse,
    /// Time between full copies; at least 1 s.
    pub interval: Duration,
    /// How far back a restore must be possible. `None`: nothing expires.
    pub retention: Option<Duration>,
}
