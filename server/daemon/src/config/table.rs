//! The flags. A row is a name, the type of the value, the default, and the help text.
//!
//! FLAG-1: names are unique.
//! FLAG-2: a default that is not empty is a valid value of its flag.

use super::cluster::{parse_addresses, parse_peer_urls};
use super::flags::{Flag, Kind};
use super::syntax::{client_threads, discovery_url, log_level, tls_version, tokens};
use Kind::{
    Bool, Choice, Duration, File, Format, Int, Legacy, List, SignedSize, Size, StrictDuration,
    Text, Uint, Uint32, Urls,
};

const MILLISECONDS: Kind = Kind::Units(1_000_000);
const SECONDS: Kind = Kind::Units(1_000_000_000);

/// A flag that has an effect.
pub(super) const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    doc: &'static str,
) -> Flag {
    Flag { name, older_name: None, kind, default, doc, has_effect: true }
}

const fn inert(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag { has_effect: false, ..flag(name, kind, default, reason) }
}

impl Flag {
    /// Whether a canonical value is the default in a release of etcd.
    pub(super) fn is_default(&self, value: &str) -> bool {
        let others = OTHER_DEFAULTS.iter().filter(|(name, _)| *name == self.name);
        let mut defaults = others.map(|(_, default)| *default).chain([self.default]);
        defaults.any(|default| self.kind.canonical(default).is_ok_and(|default| default == value))
    }

    const fn renamed_from(self, older_name: &'static str) -> Self {
        Self { older_name: Some(older_name), ..self }
    }
}

/// All flags: first those that have an effect, in the order of the help text.
pub fn flags() -> impl Iterator<Item = &'static Flag> {
    let groups = GROUPS.iter().flat_map(|(_, flags)| *flags);
    groups.chain(INERT)
}

/// The flag with this name or older name.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    flags().find(|flag| flag.name == name || flag.older_name == Some(name))
}

/// Returns `; did you mean --FLAG?` if a flag has a name similar to this unknown one, else an empty
/// text. `written` formats the flag.
pub(super) fn suggestion(name: &str, written: impl Fn(&str) -> String) -> String {
    let distance = |flag: &&str| strsim::osa_distance(name, flag);
    let closest = flags().map(|flag| flag.name).min_by_key(distance);
    // Allow one typo per four characters, so that short flags do not match everything.
    let closest = closest.filter(|flag| distance(flag) <= flag.len() / 4);
    closest.map_or_else(String::new, |flag| format!("; did you mean {}?", written(flag)))
}

const AUTH_TOKEN: Kind = Format(|text| tokens(text).map(drop));
const CLIENT_THREADS: Kind = Format(|text| client_threads(text).map(drop));
const INITIAL_CLUSTER: Kind = Format(|text| parse_peer_urls(text).map(drop));
const JOIN: Kind = Format(|text| parse_addresses(text).map(drop));
const LOG_LEVEL: Kind = Format(|text| log_level(text).map(drop));
const TLS_VERSION: Kind = Format(|text| tls_version(text).map(drop));

/// The flags that have an effect, in the groups and the order of the help text: the most used ones
/// first, and last those that only a setup from etcd needs.
#[rustfmt::skip]
pub const GROUPS: [(&str, &[Flag]); 12] = [
    ("Member", &[
        flag("name", Text, "default", "Member name."),
        flag("data-dir", File, "",
            "Data directory. Default: <name>.etcd in the current directory."),
        flag("config-file", File, "",
            "Read all settings from this YAML or JSON file. Other flags and ETCD_* variables are \
             ignored."),
        flag("listen-client-urls", Urls, "http://localhost:2379",
            "URLs to listen on for client traffic. Each needs an IP address or localhost, and a \
             port."),
        flag("advertise-client-urls", Urls, "http://localhost:2379",
            "URLs that clients use to reach this member. Required with --listen-client-urls."),
        flag("listen-peer-urls", Urls, "http://localhost:2380",
            "URLs to listen on for peer traffic."),
        flag("initial-advertise-peer-urls", Urls, "http://localhost:2380",
            "URLs that peers use to reach this member."),
    ]),
    ("Automatic clustering", &[
        flag("join", JOIN, "",
            "Form or join a cluster with these servers: a list of peer addresses (HOST or \
             HOST:PORT), or one DNS name that resolves to all of them. With this flag, --name \
             defaults to the host name, --listen-peer-urls to https://0.0.0.0:2380, and the \
             advertised URLs to the listen URLs, using this machine's address as the host."),
        flag("cluster-size", Uint32, "3",
            "Number of servers that form a new cluster: the first ones listed in --join or, with \
             a DNS name, those whose names end in 0, 1, 2 and so on. To resize an existing \
             cluster, use `quoratectl cluster resize`."),
        flag("join-secret-file", File, "",
            "File containing the secret shared by all servers (at least 32 characters), used to \
             encrypt and authenticate peer traffic. To rotate it, add the new secret on a second \
             line, and remove the old one once every server has both."),
        flag("restore-if-empty", Bool, "false",
            "Restore from --backup-to automatically if all servers are empty and no cluster is \
             still writing to the backup."),
        flag("restore-from", Text, "",
            "Create a new cluster from another cluster's continuous backup, without modifying \
             that backup. Ignored if there is already data on any server or at the --backup-to \
             location."),
        flag("restore-at", Text, "",
            "Revision or time to restore to when using --restore-from, such as 2026-12-24T18:30:00Z."),
        flag("restore-timeline", Text, "",
            "Timeline to restore when using --restore-from, by the name that the restore command \
             lists. Defaults to the latest."),
        flag("restore-leased-keys", Choice(&["keep", "omit"]), "",
            "Whether --restore-from keeps the keys with a lease or TTL, whose holders may have \
             changed: keep or omit. Required if there are any."),
        flag("restore-requested-at", Text, "",
            "The time at which you set --restore-from, from which the first revision is derived. \
             Required if there are several founders, and valid for a day."),
        flag("shutdown-wait", StrictDuration, "20s",
            "How long to delay shutdown while this member is needed for quorum. A second signal \
             skips the wait."),
    ]),
    ("Backups", &[
        flag("backup-to", Text, "",
            "Back up continuously to a directory shared by all members, or to s3://BUCKET/PATH, \
             gs://BUCKET/PATH or az://CONTAINER/PATH. Credentials are read from the provider's \
             environment variables, such as AWS_ACCESS_KEY_ID. A relative path needs a leading \
             ./, as in ./backup."),
        flag("backup-key-file", File, "",
            "Encrypt backups with the key in this file (at least 32 random bytes)."),
        flag("backup-interval", StrictDuration, "6h",
            "Time between full copies. Writes are uploaded every second."),
        flag("backup-retention", StrictDuration, "168h",
            "How far back you can restore. Older backups are deleted. 0 keeps everything."),
    ]),
    ("Client APIs and authentication", &[
        flag("enable-v2", Bool, "true", "Serve the v2 API."),
        flag("enable-grpc-gateway", Bool, "true", 
            "Serve the v3 API as JSON under /v3/. If false, the v2 API and the console are off by \
             default, too."),
        flag("console", Choice(&["off", "read", "write"]), "",
            "Access to the web console at /ui/: read (read-only) or write (read-write) for all \
             clients, or off. Default: read-only, for local clients only."),
        flag("watch-progress-notify-interval", Duration, "10m",
            "Time between progress notifications, for watchers that request them.")
            .renamed_from("experimental-watch-progress-notify-interval"),
        flag("cors", List, "", "Allowed CORS origins; * allows all."),
        flag("host-whitelist", List, "",
            "Allowed Host headers in HTTP requests; * allows all. If empty, loopback listeners \
             accept only loopback names."),
        flag("auth-token", AUTH_TOKEN, "simple",
            "Auth token type: simple, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m."),
        flag("auth-token-ttl", SECONDS, "300",
            "How long a simple token stays valid after its last use. A bare number means seconds."),
        flag("root-password-file", File, "",
            "If the cluster has no users, create the root user with the password in this file and \
             enable authentication before serving clients. To reset root's password to the one in \
             this file, run `quorate util reset-root-password`."),
        flag("allow-unauthenticated", Bool, "true",
            "Allow a new cluster to accept clients from other machines without \
             --root-password-file or client certificates. The standalone container image changes \
             the default to false."),
        flag("bcrypt-cost", Uint, "10",
            "bcrypt cost for new passwords, 4 to 31. Each increment doubles the hashing time."),
    ]),
    ("Client TLS", &[
        flag("cert-file", File, "",
            "Certificate chain for https client URLs (PEM). Reloaded when it changes."),
        flag("key-file", File, "", "Private key for --cert-file (PEM)."),
        flag("client-cert-auth", Bool, "false",
            "Require client certificates. Implied by --trusted-ca-file."),
        flag("client-crl-file", File, "",
            "Revocation list for client certificates (PEM or DER). Reloaded when it changes."),
        flag("client-cert-allowed-hostname", List, "",
            "Accept only client certificates with one of these host names."),
        flag("client-cert-allowed-cn", List, "",
            "Accept only client certificates with one of these common names. etcd supports this \
             only in its config file."),
        flag("trusted-ca-file", File, "",
            "CA certificates for verifying clients. Default: the system CAs. Reloaded when it \
             changes.")
            .renamed_from("ca-file"),
        flag("auto-tls", Bool, "false",
            "Generate a self-signed certificate for https client URLs, in \
             <data-dir>/fixtures/client."),
        flag("self-signed-cert-validity", Uint, "1",
            "Validity of certificates from --auto-tls and --peer-auto-tls, in years."),
        flag("cipher-suites", List, "",
            "TLS 1.2 cipher suites, by IANA name. TLS 1.3 suites are always enabled."),
        flag("tls-min-version", TLS_VERSION, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
        flag("tls-max-version", TLS_VERSION, "", "Maximum TLS version: TLS1.2 or TLS1.3."),
    ]),
    ("Peer TLS", &[
        flag("peer-cert-file", File, "",
            "Certificate chain for https peer URLs (PEM). Also used as the client certificate \
             when connecting to peers."),
        flag("peer-key-file", File, "", "Private key for --peer-cert-file."),
        flag("peer-client-cert-file", File, "",
            "Client certificate for connecting to peers. Default: --peer-cert-file."),
        flag("peer-client-key-file", File, "", "Private key for --peer-client-cert-file."),
        flag("peer-client-cert-auth", Bool, "false",
            "Require client certificates from peers. Implied by --peer-trusted-ca-file."),
        flag("peer-crl-file", File, "",
            "Revocation list for peer certificates (PEM or DER). Reloaded when it changes."),
        flag("peer-trusted-ca-file", File, "",
            "CA certificates for verifying peers. Default: the system CAs.")
            .renamed_from("peer-ca-file"),
        flag("peer-cert-allowed-cn", List, "",
            "Accept only peer certificates with one of these common names."),
        flag("peer-cert-allowed-hostname", List, "",
            "Accept only peer certificates with one of these host names."),
        flag("peer-auto-tls", Bool, "false",
            "Generate a self-signed certificate for https peer URLs, in <data-dir>/fixtures/peer, \
             and accept any peer certificate."),
        flag("peer-skip-client-san-verification", Bool, "false",
            "Do not check a connecting peer's address against its certificate's SANs.")
            .renamed_from("experimental-peer-skip-client-san-verification"),
    ]),
    ("Limits and history", &[
        flag("quota-backend-bytes", SignedSize, "0",
            "Reject writes once the data exceeds this many bytes. 0 means 2 GiB; a negative value \
             disables the quota. Recent history and most writes of Kubernetes may use up to a \
             quarter more."),
        flag("quota-compaction", Bool, "true",
            "When the quota is full, compact history that is older than a minute instead of \
             rejecting writes."),
        flag("kubernetes-prefix", Text, "/registry",
            "Same as kube-apiserver's --etcd-prefix. When the quota is full, only the kind of \
             objects under it that keeps growing is rejected."),
        flag("max-request-bytes", Size, "1572864",
            "Maximum request size in bytes, up to 33554432."),
        flag("max-txn-ops", Uint, "128", "Maximum number of operations in a transaction."),
        flag("max-concurrent-streams", Uint32, "4294967295",
            "Maximum number of concurrent requests per connection."),
        flag("client-threads", CLIENT_THREADS, "auto",
            "Number of threads serving clients, in addition to the Raft thread. With 0, the Raft \
             thread serves clients too. auto is the number of cores minus one, or 0 on one or two \
             cores."),
        flag("history-memory-bytes", Size, "268435456",
            "Memory budget for old key versions, in bytes. History is compacted early to stay \
             within it."),
        flag("memory-limit-bytes", Size, "0",
            "Memory limit for keys, history, requests and queues, in bytes. History is compacted \
             early to fit; if the keys do not fit, the NOSPACE alarm is raised. 0 uses the \
             container's limit or the machine's memory."),
        flag("auto-compaction-mode", Text, "periodic",
            "Whether --auto-compaction-retention is a duration (periodic) or a number of \
             revisions (revision)."),
        flag("auto-compaction-retention", Text, "",
            "How much history to keep: hours, a duration, or a number of revisions. 0 keeps all \
             of it, also if that fills the quota, unless you set --quota-compaction=true. \
             Default: 1h, but older history stays while it fits into a 32nd of the quota and a \
             16th of --history-memory-bytes, or has at most 1000 revisions."),
        flag("import-drop-history", Bool, "false",
            "Import etcd's data directory in place even if that drops history, because etcd has v2 \
             keys or its history exceeds the memory limit."),
        flag("import-confirm-certificates", Bool, "false",
            "Import etcd's data directory in place even if the TLS files for clients have \
             certificates that Quorate cannot verify."),
    ]),
    ("Logging, metrics and traces", &[
        flag("log-level", LOG_LEVEL, "info",
            "Log level: debug, info, warn or error (panic and fatal mean error)."),
        flag("log-outputs", List, "default",
            "Where to log: default or systemd/journal (both are stderr), stdout, or file names.")
            .renamed_from("log-output"),
        flag("log-format", Choice(&["json", "console"]), "json",
            "Log format: json, or console for tab-separated text."),
        flag("audit-log", File, "",
            "Audit log file. Records every write and administrative call to this member, as JSON \
             lines."),
        flag("audit-log-prefixes", List, "",
            "Comma-separated key prefixes whose writes are audited. Default: all writes."),
        flag("audit-log-max-bytes", Size, "104857600",
            "Rotate the audit log at this size (at least 1048576), keeping nine old files. 0 \
             disables rotation."),
        flag("listen-metrics-urls", Urls, "", "Additional URLs for /metrics and /health."),
        flag("warning-unary-request-duration", Duration, "300ms",
            "Log requests that take at least this long, and report which step was slow.")
            .renamed_from("experimental-warning-unary-request-duration"),
        flag("warning-apply-duration", Duration, "100ms",
            "Log a warning when applying a batch of log entries takes longer than this.")
            .renamed_from("experimental-warning-apply-duration"),
        flag("enable-distributed-tracing", Bool, "false",
            "Send request traces to an OpenTelemetry collector.")
            .renamed_from("experimental-enable-distributed-tracing"),
        flag("distributed-tracing-address", Text, "localhost:4317",
            "Collector host and port (OTLP over gRPC, without TLS).")
            .renamed_from("experimental-distributed-tracing-address"),
        flag("distributed-tracing-service-name", Text, "etcd",
            "The service.name attribute for traces. Use the same value on all members.")
            .renamed_from("experimental-distributed-tracing-service-name"),
        flag("distributed-tracing-instance-id", Text, "",
            "The service.instance.id attribute for traces. Use a different value on each member.")
            .renamed_from("experimental-distributed-tracing-instance-id"),
        flag("distributed-tracing-sampling-rate", Int, "0",
            "Number of requests to trace per million. Requests with a trace context follow the \
             client's sampling decision.")
            .renamed_from("experimental-distributed-tracing-sampling-rate"),
    ]),
    ("Advanced", &[
        flag("heartbeat-interval", MILLISECONDS, "100",
            "Time between heartbeats. A bare number means milliseconds."),
        flag("election-timeout", MILLISECONDS, "1000",
            "How long to wait for the leader before starting an election: at least 5 heartbeat \
             intervals, at most 50s. A bare number means milliseconds."),
        flag("initial-election-tick-advance", Bool, "true",
            "Hold the first election shortly after startup instead of waiting a full election \
             timeout."),
        flag("leader-priority", Uint32, "1",
            "Prefer members with a higher number as the leader (preview). A member with 0 hands \
             over as soon as a higher one has its log, but at most once a minute to each."),
        flag("replica", Bool, "false",
            "Run as a read replica, which serves all requests but never votes. The server must \
             use --join or be added as a learner. An existing voter remains a voter."),
        flag("max-learners", Uint, "1", "Maximum number of learners.")
            .renamed_from("experimental-max-learners"),
        flag("strict-reconfig-check", Bool, "true",
            "Reject membership changes that would cause quorum loss."),
        flag("socket-reuse-port", Bool, "false",
            "Allow other processes to listen on the same ports."),
        flag("force-new-cluster", Bool, "false",
            "Start a new single-member cluster, as quorate rescue --apply does. Fails if the \
             cluster can recover by itself. Takes effect only once, even if left set."),
        flag("force-new-cluster-despite-leader", Bool, "false",
            "Allow --force-new-cluster even if the other members have a leader. They keep running \
             as a separate cluster (split brain)."),
        flag("unsafe-no-fsync", Bool, "false",
            "Skip fsync in a single-member cluster. For testing only: a power failure can destroy \
             all data."),
    ]),
    ("Compatibility with etcd: static clusters", &[
        flag("initial-cluster", INITIAL_CLUSTER, "",
            "Comma-separated list of all members, as name=peer-URL. Default: only this member, \
             with its advertised peer URLs. Once the member has data, it only dials these URLs if \
             the recorded ones fail, and ignores the other --initial-cluster* flags."),
        flag("initial-cluster-state", Choice(&["new", "existing"]), "new",
            "Create a cluster (new), or join one that this member was added to (existing)."),
        flag("initial-cluster-token", Text, "etcd-cluster",
            "Token that keeps cluster and member IDs unique among clusters with the same URLs."),
    ]),
    ("Compatibility with etcd: discovery", &[
        flag("discovery", Format(discovery_url), "",
            "Discovery URL (a discovery service token or a v2 directory) that members of a new \
             cluster use to find each other. Replaces --initial-cluster."),
        flag("discovery-fallback", Choice(&["proxy", "exit"]), "proxy",
            "What to do if the discovered cluster is full: exit, or join as a learner (proxy) and \
             serve v2 as etcd's proxy did."),
        flag("discovery-srv", Text, "",
            "Domain whose _etcd-server-ssl._tcp and _etcd-server._tcp SRV records list the \
             members. Replaces --initial-cluster."),
        flag("discovery-srv-name", Text, "",
            "Suffix for the SRV records: _etcd-server-ssl-NAME._tcp and _etcd-server-NAME._tcp."),
        flag("discovery-token", Text, "",
            "Token for v3 discovery through --discovery-endpoints. The cluster size must be \
             stored in /_etcd/registry/TOKEN/_config/size."),
        flag("discovery-endpoints", List, "",
            "Client endpoints of the etcd cluster used for v3 discovery."),
        flag("discovery-insecure-transport", Bool, "true",
            "Disable TLS for --discovery-endpoints that have no URL scheme."),
        flag("discovery-insecure-skip-tls-verify", Bool, "false",
            "Skip certificate verification for --discovery-endpoints. For testing only."),
        flag("discovery-cert", File, "", "Client certificate for --discovery-endpoints."),
        flag("discovery-key", File, "", "Private key for --discovery-cert."),
        flag("discovery-cacert", File, "", "CA certificates for --discovery-endpoints."),
        flag("discovery-user", Text, "", "User for --discovery-endpoints: NAME or NAME:PASSWORD."),
        flag("discovery-password", Text, "", "Password for --discovery-user."),
    ]),
    ("Compatibility with etcd: other flags", &[
        flag("listen-client-http-urls", Urls, "",
            "Additional URLs to listen on for client traffic. All client URLs serve both gRPC and \
             HTTP."),
        flag("client-cert-file", File, "",
            "Validated as in etcd, but unused: the server never connects to its own client port."),
        flag("client-key-file", File, "", "Private key for --client-cert-file."),
        flag("debug", Bool, "false", "Same as --log-level=debug."),
        flag("logger", Choice(&["zap", "capnslog"]), "zap",
            "Accepted for compatibility; both values select the same logger."),
        // An error instead of a warning: otherwise a configured proxy would run as a member.
        flag("proxy", Choice(&["off", "readonly", "on"]), "off",
            "Not supported; any value but off is an error."),
    ]),
];

const PEERS: &str = "heartbeats detect unresponsive members";
const BEHIND: &str = "the log kept for slow members is limited by size, not entry count";
const DOWNGRADE: &str = "Quorate does not use etcd's downgrade procedure";
const LEASES: &str = "a new leader always knows each lease's remaining TTL";
const SAN: &str = "like etcd, Quorate never checks a client's address against its certificate";
const DISCOVERY: &str = "discovery retries until it succeeds";
const KEEPALIVE: &str =
    "idle connections are checked by TCP keepalive, and clients may ping at any rate";
const PROXY: &str = "Quorate has no v2 proxy";
const BBOLT: &str = "Quorate does not use bbolt";
const SNAPSHOTS: &str =
    "Quorate takes checkpoints based on bytes written and purges old files itself";
const CHECKS: &str = "Quorate verifies all reads and compares members continuously";
const DEFRAG: &str = "Quorate needs no defragmentation";
const COMPACTION: &str = "compaction never blocks";
const ANCIENT: &str = "this is an etcd 0.4 flag that etcd ignores too";

/// The flags of etcd 3.4 to 3.7 without an effect, each with the reason, in the order of etcd's
/// help.
///
/// They are accepted so that unit files and scripts for etcd start Quorate unchanged. Each one that
/// is set causes the warning "--FLAG has no effect: REASON". To give a flag an effect,
/// move its row to [`GROUPS`].
#[rustfmt::skip]
pub const INERT: &[Flag] = &[
    inert("wal-dir", Text, "",
        "Quorate keeps its log in the data directory; when it replaces etcd in place, it only \
         checks that --wal-dir has no etcd log, and leaves a marker there to lock etcd out"),
    inert("snapshot-count", Uint, "10000",
        "Quorate takes checkpoints based on bytes written, not request count"),
    inert("max-snapshots", Uint, "5", SNAPSHOTS),
    inert("max-wals", Uint, "5", SNAPSHOTS),
    inert("backend-bbolt-freelist-type", Text, "map", BBOLT).renamed_from("experimental-backend-bbolt-freelist-type"),
    inert("backend-batch-interval", Duration, "0s", BBOLT),
    inert("backend-batch-limit", Int, "0", BBOLT),
    inert("grpc-keepalive-min-time", Duration, "5s", KEEPALIVE),
    inert("grpc-keepalive-interval", Duration, "2h", KEEPALIVE),
    inert("grpc-keepalive-timeout", Duration, "20s", KEEPALIVE),
    inert("socket-reuse-address", Bool, "false", "SO_REUSEADDR is always set"),
    inert("raft-read-timeout", Duration, "5s", PEERS),
    inert("raft-write-timeout", Duration, "5s", PEERS),
    inert("memory-mlock", Bool, "false", BBOLT).renamed_from("experimental-memory-mlock"),
    inert("feature-gates", Text, "", "Quorate has no feature gates"),
    inert("discovery-proxy", Text, "", "Quorate connects to the discovery service directly"),
    inert("discovery-dial-timeout", Duration, "2s", DISCOVERY),
    inert("discovery-request-timeout", Duration, "5s", DISCOVERY),
    inert("discovery-keepalive-time", Duration, "2s", DISCOVERY),
    inert("discovery-keepalive-timeout", Duration, "6s", DISCOVERY),
    inert("pre-vote", Bool, "true", "pre-vote is always on"),
    inert("v2-deprecation", Text, "", "the v2 API remains supported; see --enable-v2"),
    inert("snapshot-catchup-entries", Uint, "5000", BEHIND).renamed_from("experimental-snapshot-catchup-entries"),
    inert("downgrade-check-time", Duration, "5s", DOWNGRADE).renamed_from("experimental-downgrade-check-time"),
    inert("next-cluster-version-compatible", Bool, "false", DOWNGRADE),
    inert("client-skip-client-san-verification", Bool, "false", SAN),
    inert("enable-pprof", Bool, "false", "Quorate does not serve Go profiles"),
    inert("metrics", Text, "basic", "Quorate always serves all metrics"),
    inert("enable-log-rotation", Bool, "false", "use logrotate or journald"),
    inert("log-rotation-config-json", Text, "", "use logrotate or journald"),
    inert("log-package-levels", Text, "", "Quorate has a single log level; see --log-level"),
    inert("corrupt-check-time", Duration, "0s", CHECKS).renamed_from("experimental-corrupt-check-time"),
    inert("compact-hash-check-time", Duration, "1m", CHECKS).renamed_from("experimental-compact-hash-check-time"),
    inert("compaction-batch-limit", Int, "1000", COMPACTION).renamed_from("experimental-compaction-batch-limit"),
    inert("compaction-sleep-interval", Duration, "10ms", COMPACTION)
        .renamed_from("experimental-compaction-sleep-interval"),
    inert("bootstrap-defrag-threshold-megabytes", Uint, "0", DEFRAG)
        .renamed_from("experimental-bootstrap-defrag-threshold-megabytes"),
    inert("proxy-failure-wait", Uint, "5000", PROXY),
    inert("proxy-refresh-interval", Uint, "30000", PROXY),
    inert("proxy-dial-timeout", Uint, "1000", PROXY),
    inert("proxy-write-timeout", Uint, "5000", PROXY),
    inert("proxy-read-timeout", Uint, "0", PROXY),
    inert("experimental-initial-corrupt-check", Bool, "false", CHECKS),
    inert("experimental-compact-hash-check-enabled", Bool, "false", CHECKS),
    inert("experimental-enable-v2v3", Text, "", "v2 and v3 always share one keyspace"),
    inert("experimental-enable-lease-checkpoint", Bool, "false", LEASES),
    inert("experimental-enable-lease-checkpoint-persist", Bool, "false", LEASES),
    inert("experimental-txn-mode-write-with-shared-buffer", Bool, "true", BBOLT),
    inert("experimental-stop-grpc-service-on-defrag", Bool, "false", DEFRAG),
    inert("experimental-wait-cluster-ready-timeout", Duration, "5s", "the timeout is fixed at 5 s"),
    inert("experimental-set-member-localaddr", Bool, "false",
        "the operating system chooses the source address"),
    inert("cluster-active-size", Legacy, "", ANCIENT),
    inert("cluster-remove-delay", Legacy, "", ANCIENT),
    inert("cluster-sync-interval", Legacy, "", ANCIENT),
    inert("config", Legacy, "", ANCIENT),
    inert("force", Legacy, "", ANCIENT),
    inert("max-result-buffer", Legacy, "", ANCIENT),
    inert("max-retry-attempts", Legacy, "", ANCIENT),
    inert("peer-heartbeat-interval", Legacy, "", ANCIENT),
    inert("peer-election-timeout", Legacy, "", ANCIENT),
    inert("retry-interval", Legacy, "", ANCIENT),
    inert("snapshot", Legacy, "", ANCIENT),
    inert("v", Legacy, "", ANCIENT),
    inert("vv", Legacy, "", ANCIENT),
];

/// Defaults of other releases of etcd, which cause no warning either.
pub(super) const OTHER_DEFAULTS: [(&str, &str); 6] = [
    ("snapshot-count", "100000"),
    ("backend-bbolt-freelist-type", "array"),
    ("pre-vote", "false"),
    ("v2-deprecation", "not-yet"),
    ("v2-deprecation", "write-only"),
    (
        "log-rotation-config-json",
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
    ),
];
