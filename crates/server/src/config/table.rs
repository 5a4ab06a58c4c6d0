//! The flags. A row is a name, the type of the value, the default, and the help text.
//!
//! FLAG-1: names are unique.
//! FLAG-2: a default that is not empty is a valid value of its flag.

use super::cluster::{parse_addresses, parse_peer_urls};
use super::flags::{Flag, Kind};
use super::syntax::{client_threads, discovery_url, log_level, tls_version, tokens};
use Kind::{Bool, Choice, Duration, File, Format, Int, Legacy, List, Text, Uint, Uint32, Urls};

/// A flag that has an effect.
pub(super) const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    doc: &'static str,
) -> Flag {
    Flag {
        name,
        older_name: None,
        kind,
        default,
        doc,
        has_effect: true,
    }
}

const fn inert(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag {
        has_effect: false,
        ..flag(name, kind, default, reason)
    }
}

impl Flag {
    /// Whether a canonical value is the default in a release of etcd.
    pub(super) fn is_default(&self, value: &str) -> bool {
        let others = OTHER_DEFAULTS.iter().filter(|(name, _)| *name == self.name);
        let mut defaults = others.map(|(_, default)| *default).chain([self.default]);
        defaults.any(|default| {
            self.kind
                .canonical(default)
                .is_ok_and(|default| default == value)
        })
    }

    const fn renamed_from(self, older_name: &'static str) -> Self {
        Self {
            older_name: Some(older_name),
            ..self
        }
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
    let closest = closest.filter(|flag| distance(flag) <= flag.len() / 4);
    closest.map_or_else(String::new, |flag| {
        format!("; did you mean {}?", written(flag))
    })
}

const AUTH_TOKEN: Kind = Format(|text| tokens(text).map(drop));
const CLIENT_THREADS: Kind = Format(|text| client_threads(text).map(drop));
const INITIAL_CLUSTER: Kind = Format(|text| parse_peer_urls(text).map(drop));
const JOIN: Kind = Format(|text| parse_addresses(text).map(drop));
const LOG_LEVEL: Kind = Format(|text| log_level(text).map(drop));
const TLS_VERSION: Kind = Format(|text| tls_version(text).map(drop));

/// The flags that have an effect, in the groups and the order of the help text.
#[rustfmt::skip]
pub(super) const GROUPS: [(&str, &[Flag]); 9] = [
    ("Member", &[
        flag("name", Text, "default", "The name of this member."),
        flag("data-dir", File, "", "The data directory. Default: <name>.etcd in the current directory."),
        flag("config-file", File, "",
            "A YAML or JSON file with all settings. Other flags and ETCD_* variables are then ignored."),
        flag("listen-client-urls", Urls, "http://localhost:2379",
            "URLs to listen on for clients, with an IP address or localhost, and a port."),
        flag("listen-client-http-urls", Urls, "",
            "Additional URLs to listen on for clients. All client URLs serve gRPC and HTTP."),
        flag("advertise-client-urls", Urls, "http://localhost:2379",
            "URLs at which clients reach this member. Required with --listen-client-urls."),
        flag("listen-peer-urls", Urls, "http://localhost:2380", "URLs to listen on for other members."),
        flag("socket-reuse-port", Bool, "false", "Allow other processes to listen on the same ports."),
        flag("heartbeat-interval", Uint, "100", "Time between heartbeats, in milliseconds."),
        flag("election-timeout", Uint, "1000",
            "Time without a leader before an election, in milliseconds: at least 5 heartbeats, at most 50000."),
        flag("initial-election-tick-advance", Bool, "true",
            "Start the first election soon after the start, instead of after a full election timeout."),
    ]),
    ("A cluster that manages itself", &[
        flag("join", JOIN, "",
            "The peer addresses of the servers, as HOST or HOST:PORT, or one DNS name for all. They form a cluster, and an \
             empty server joins it. Changes these defaults: the name is the host name, peers are served on \
             https://0.0.0.0:2380, and the advertised URLs are the listen URLs with this machine's address."),
        flag("cluster-size", Uint32, "3",
            "The number of servers that form a new cluster: those at the first addresses of --join or, with a DNS name, \
             those whose names end in the ordinals from 0. Later, use `quoratectl cluster resize`."),
        flag("join-secret-file", File, "",
            "A file with the secret that all servers share, of at least 32 characters. It encrypts and authenticates their \
             connections. To rotate it, add a line with a new one, and later remove the old one."),
        flag("restore-if-empty", Bool, "false",
            "If all servers are empty, and no cluster writes to --backup-to any more, restore the backup."),
        flag("restore-from", Text, "",
            "Form a new cluster from this backup of another one, which is only read. Ignored if a server or --backup-to has data."),
        flag("restore-at", Text, "", "The revision or time for --restore-from, such as 2026-12-24T18:30:00Z."),
        flag("restore-generation", Uint, "0", "The generation for --restore-from. 0: the newest."),
        flag("shutdown-wait", Duration, "20s",
            "How long a member that is asked to stop keeps serving if the quorum needs it. A second signal ends the wait."),
    ]),
    ("Clustering", &[
        flag("initial-advertise-peer-urls", Urls, "http://localhost:2380",
            "URLs at which other members reach this one."),
        flag("initial-cluster", INITIAL_CLUSTER, "",
            "All members as name=peer-URL, separated by commas. Default: only this member, with its \
             advertised peer URLs. All --initial-cluster* flags are ignored if there is data."),
        flag("initial-cluster-state", Choice(&["new", "existing"]), "new",
            "Create a cluster (new), or join one to which this member was added (existing)."),
        flag("initial-cluster-token", Text, "etcd-cluster",
            "Makes the ids of the cluster and its members unique if other clusters use the same URLs."),
        flag("force-new-cluster", Bool, "false",
            "Turn this member with its data into a new cluster of one. Refused while the other \
             members have a leader. If left set, it acts only at the first start."),
        flag("force-new-cluster-despite-leader", Bool, "false",
            "Let --force-new-cluster act although the other members have a leader. They continue \
             as a separate cluster."),
        flag("unsafe-no-fsync", Bool, "false",
            "For tests: do not sync writes while the cluster has one member. A power failure can \
             destroy all data."),
        flag("strict-reconfig-check", Bool, "true",
            "Refuse to add or remove members if the cluster would lose its quorum."),
        flag("max-learners", Uint, "1", "Maximum number of learners.").renamed_from("experimental-max-learners"),
        flag("replica", Bool, "false",
            "Run as a read replica: serve all requests, but never vote. It needs --join, or to be \
             added as a learner. A member that votes already keeps its vote."),
        flag("discovery", Format(discovery_url), "",
            "URL of a token of a discovery service, or of a directory of v2 keys, through which the members \
             of a new cluster find each other. Replaces --initial-cluster."),
        flag("discovery-fallback", Choice(&["proxy", "exit"]), "proxy",
            "What to do if the discovered cluster is full: exit, or join it as a learner (proxy), which \
             serves v2 as etcd's proxy did."),
        flag("discovery-srv", Text, "",
            "Domain with the members in its SRV records _etcd-server-ssl._tcp and _etcd-server._tcp. \
             Replaces --initial-cluster."),
        flag("discovery-srv-name", Text, "", "Use the SRV records _etcd-server-ssl-NAME._tcp and _etcd-server-NAME._tcp."),
        flag("discovery-token", Text, "",
            "Token through which the members of a new cluster find each other in the v3 keys of \
             --discovery-endpoints. The key /_etcd/registry/TOKEN/_config/size must have the cluster size."),
        flag("discovery-endpoints", List, "", "Client endpoints of the etcd for --discovery-token."),
        flag("discovery-insecure-transport", Bool, "true",
            "Connect to --discovery-endpoints without a scheme without TLS."),
        flag("discovery-insecure-skip-tls-verify", Bool, "false",
            "Accept any certificate of --discovery-endpoints. Only for tests."),
        flag("discovery-cert", File, "", "Client certificate for --discovery-endpoints."),
        flag("discovery-key", File, "", "Private key of --discovery-cert."),
        flag("discovery-cacert", File, "", "CA certificates for --discovery-endpoints."),
        flag("discovery-user", Text, "", "User for --discovery-endpoints: NAME or NAME:PASSWORD."),
        flag("discovery-password", Text, "", "Password of --discovery-user."),
        // An error instead of a warning: otherwise a configured proxy would run as a member.
        flag("proxy", Choice(&["off", "readonly", "on"]), "off", "Not supported; any value but off is an error."),
    ]),
    ("Limits and history", &[
        flag("quota-backend-bytes", Int, "0",
            "Size of the data in bytes above which writes are refused. 0: 2 GiB; negative: no quota."),
        flag("max-request-bytes", Uint, "1572864", "Maximum size of a request in bytes, up to 33554432."),
        flag("max-txn-ops", Uint, "128", "Maximum number of operations in a transaction."),
        flag("max-concurrent-streams", Uint32, "4294967295", "Maximum number of concurrent requests on a connection."),
        flag("client-threads", CLIENT_THREADS, "auto",
            "Threads that serve clients, besides the one that runs Raft. 0: that one also serves clients. auto: one \
             less than there are cores, or 0 on up to two cores."),
        flag("history-memory-bytes", Uint, "268435456",
            "Memory for older versions of keys, in bytes. When it is full, history is compacted early."),
        flag("memory-limit-bytes", Uint, "0",
            "Memory for keys, history and queues, in bytes. History that does not fit is compacted early, and keys \
             that do not fit raise NOSPACE. 0: the limit of the container, or the memory of the machine."),
        flag("auto-compaction-mode", Text, "periodic",
            "How to read --auto-compaction-retention: as a time (periodic) or as a number of revisions (revision)."),
        flag("auto-compaction-retention", Text, "",
            "History to keep: hours, a duration, or a number of revisions. 0 disables compaction. \
             Default: 1h, and always the last 1000 revisions."),
    ]),
    ("Backups", &[
        flag("backup-to", Text, "",
            "Back up continuously to a directory that all members share, or to s3://BUCKET/PATH, gs://BUCKET/PATH or \
             az://CONTAINER/PATH. Credentials are read from the provider's variables, such as AWS_ACCESS_KEY_ID."),
        flag("backup-key-file", File, "", "Encrypt backups with the secret in this file: at least 32 random bytes."),
        flag("backup-interval", Duration, "6h", "Time between full copies. Writes are uploaded every second."),
        flag("backup-retention", Duration, "168h", "How far back a restore must be possible. Older backups are deleted. 0: keep all."),
    ]),
    ("Client APIs", &[
        flag("enable-v2", Bool, "true", "Serve the v2 API."),
        flag("enable-grpc-gateway", Bool, "true", "Serve the v3 API as JSON under /v3/."),
        flag("console", Choice(&["off", "read", "write"]), "",
            "The web console at /ui/: read or write lets all clients use it, for reading only or also for changes; off \
             disables it. Default: read, only for clients on this machine."),
        flag("watch-progress-notify-interval", Duration, "10m",
            "Interval of progress notifications for watchers that request them.")
            .renamed_from("experimental-watch-progress-notify-interval"),
        flag("cors", List, "", "Allowed origins of web pages; * allows all."),
        flag("host-whitelist", List, "",
            "Allowed host names of HTTP requests; * allows all. If empty, ports on loopback addresses allow \
             loopback names only."),
        flag("tenant-domain", Text, "",
            "Domain below which a host name selects a tenant: NAME.DOMAIN or NAME.MEMBER.DOMAIN."),
        flag("auth-token", AUTH_TOKEN, "simple",
            "Kind of token that a login returns: simple, or \
             jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m."),
        flag("auth-token-ttl", Uint, "300",
            "Time for which a simple token is valid after its last use, in seconds."),
        flag("root-password-file", File, "",
            "If the cluster has no users, create root with the password in this file and enable authentication, \
             before serving clients. Only `quorate util reset-root-password` changes an existing password."),
        flag("bcrypt-cost", Uint, "10", "bcrypt cost of new passwords, 4 to 31. Each step doubles the time."),
    ]),
    ("TLS for clients", &[
        flag("cert-file", File, "", "Certificate chain for https client URLs, in PEM. Reloaded when it changes."),
        flag("key-file", File, "", "Private key of --cert-file, in PEM."),
        flag("client-cert-file", File, "",
            "Checked as in etcd, but not used: the server never connects to its own client port."),
        flag("client-key-file", File, "", "Private key of --client-cert-file."),
        flag("client-cert-auth", Bool, "false", "Require client certificates. --trusted-ca-file implies it."),
        flag("client-crl-file", File, "", "Revoked client certificates, in PEM or DER. Reloaded when it changes."),
        flag("client-cert-allowed-hostname", List, "", "Host names, one of which a client certificate must have."),
        flag("client-cert-allowed-cn", List, "",
            "Common names, one of which a client certificate must have. In etcd, only in the config file."),
        flag("trusted-ca-file", File, "",
            "CA certificates for clients. Default: those of the system. Reloaded when it changes.")
            .renamed_from("ca-file"),
        flag("auto-tls", Bool, "false",
            "Generate a certificate for https client URLs, in fixtures/client of the data directory."),
        flag("self-signed-cert-validity", Uint, "1",
            "Validity of certificates from --auto-tls and --peer-auto-tls, in years."),
        flag("cipher-suites", List, "",
            "Cipher suites for TLS 1.2, by IANA name. Those of TLS 1.3 are always enabled."),
        flag("tls-min-version", TLS_VERSION, "TLS1.2", "Lowest TLS version: TLS1.2 or TLS1.3."),
        flag("tls-max-version", TLS_VERSION, "", "Highest TLS version: TLS1.2 or TLS1.3."),
    ]),
    ("TLS between members", &[
        flag("peer-cert-file", File, "",
            "Certificate chain for https peer URLs, in PEM. Also used as client certificate for other members."),
        flag("peer-key-file", File, "", "Private key of --peer-cert-file."),
        flag("peer-client-cert-file", File, "", "Client certificate for other members, instead of --peer-cert-file."),
        flag("peer-client-key-file", File, "", "Private key of --peer-client-cert-file."),
        flag("peer-client-cert-auth", Bool, "false",
            "Require certificates of other members. --peer-trusted-ca-file implies it."),
        flag("peer-crl-file", File, "", "Revoked member certificates, in PEM or DER. Reloaded when it changes."),
        flag("peer-trusted-ca-file", File, "", "CA certificates for members. Default: those of the system.")
            .renamed_from("peer-ca-file"),
        flag("peer-cert-allowed-cn", List, "", "Common names, one of which a member certificate must have."),
        flag("peer-cert-allowed-hostname", List, "", "Host names, one of which a member certificate must have."),
        flag("peer-auto-tls", Bool, "false",
            "Generate a certificate for https peer URLs, in fixtures/peer, and accept any member certificate."),
        flag("peer-skip-client-san-verification", Bool, "false",
            "Accept member certificates from addresses that they do not contain.")
            .renamed_from("experimental-peer-skip-client-san-verification"),
    ]),
    ("Logging, metrics and traces", &[
        flag("log-level", LOG_LEVEL, "info", "Lowest level to log: debug, info, warn or error (panic and fatal mean error)."),
        flag("debug", Bool, "false", "Older form of --log-level=debug."),
        flag("log-outputs", List, "default",
            "Where to log: default or systemd/journal (both are stderr), stdout, or file names.")
            .renamed_from("log-output"),
        flag("log-format", Choice(&["json", "console"]), "json", "json, or console for lines with tabs."),
        flag("logger", Choice(&["zap", "capnslog"]), "zap",
            "Accepted for compatibility; both values select the same logger."),
        flag("audit-log", File, "",
            "A file for one line of JSON about each write and each administrative call that this member receives."),
        flag("audit-log-prefixes", List, "",
            "Add only writes to keys with these prefixes to the audit log, separated by commas. Default: all writes."),
        flag("audit-log-max-bytes", Uint, "104857600",
            "Size at which the audit log is rotated: at least 1048576, or 0 for never. Nine older files are kept."),
        flag("listen-metrics-urls", Urls, "", "Additional URLs for /metrics and /health."),
        flag("metrics-tenant-names", Bool, "false",
            "Name the largest and busiest tenants at --listen-metrics-urls, which require no login."),
        flag("warning-unary-request-duration", Duration, "300ms",
            "Log requests that take at least this long, with the step that delayed them.")
            .renamed_from("experimental-warning-unary-request-duration"),
        flag("warning-apply-duration", Duration, "100ms", "Log when applying a batch of log entries takes longer.")
            .renamed_from("experimental-warning-apply-duration"),
        flag("enable-distributed-tracing", Bool, "false", "Send traces of requests to an OpenTelemetry collector.")
            .renamed_from("experimental-enable-distributed-tracing"),
        flag("distributed-tracing-address", Text, "localhost:4317",
            "Host and port at which the collector receives OTLP over gRPC, without TLS.")
            .renamed_from("experimental-distributed-tracing-address"),
        flag("distributed-tracing-service-name", Text, "etcd",
            "The attribute service.name of the traces. Use the same one for all members.")
            .renamed_from("experimental-distributed-tracing-service-name"),
        flag("distributed-tracing-instance-id", Text, "",
            "The attribute service.instance.id of the traces, different for each member.")
            .renamed_from("experimental-distributed-tracing-instance-id"),
        flag("distributed-tracing-sampling-rate", Int, "0",
            "Requests to trace, per million. Requests whose clients are traced follow their client's decision.")
            .renamed_from("experimental-distributed-tracing-sampling-rate"),
    ]),
];

const PEERS: &str = "heartbeats detect members that do not respond";
const BEHIND: &str = "the log kept for slow members is limited in bytes, not entries";
const DOWNGRADE: &str = "it cannot be downgraded";
const LEASES: &str = "a new leader always knows the remaining time of leases";
const SAN: &str = "a client's address is never compared with its certificate, as in etcd";
const DISCOVERY: &str = "discovery retries until it succeeds";
const KEEPALIVE: &str =
    "idle connections are checked by TCP keepalive, and clients may ping at any rate";
const PROXY: &str = "it has no v2 proxy";
const BBOLT: &str = "it does not use bbolt";
const SNAPSHOTS: &str = "it takes checkpoints by bytes written, and deletes old files itself";
const CHECKS: &str = "it always verifies what it reads, and compares members continuously";
const DEFRAG: &str = "it needs no defragmentation";
const COMPACTION: &str = "compaction never blocks";
const ANCIENT: &str = "it is a flag of etcd 0.4, which etcd ignores too";

/// The flags of etcd 3.4 to 3.7 without an effect, each with the reason, in the order of etcd's
/// help.
///
/// They are accepted so that unit files and scripts for etcd start Quorate unchanged. Each one that
/// is set causes the warning "--FLAG has no effect: REASON". To give a flag an effect,
/// move its row to [`GROUPS`].
#[rustfmt::skip]
pub(super) const INERT: &[Flag] = &[
    inert("wal-dir", Text, "",
        "Quorate keeps its log in the data directory; when it replaces etcd in place, it only \
         checks that --wal-dir has no etcd log, and leaves a marker there to lock etcd out"),
    inert("snapshot-count", Uint, "10000", "it takes checkpoints by bytes written, not by a number of requests"),
    inert("max-snapshots", Uint, "5", SNAPSHOTS),
    inert("max-wals", Uint, "5", SNAPSHOTS),
    inert("backend-bbolt-freelist-type", Text, "map", BBOLT).renamed_from("experimental-backend-bbolt-freelist-type"),
    inert("backend-batch-interval", Duration, "0s", BBOLT),
    inert("backend-batch-limit", Int, "0", BBOLT),
    inert("grpc-keepalive-min-time", Duration, "5s", KEEPALIVE),
    inert("grpc-keepalive-interval", Duration, "2h", KEEPALIVE),
    inert("grpc-keepalive-timeout", Duration, "20s", KEEPALIVE),
    inert("socket-reuse-address", Bool, "false", "it always does so"),
    inert("raft-read-timeout", Duration, "5s", PEERS),
    inert("raft-write-timeout", Duration, "5s", PEERS),
    inert("memory-mlock", Bool, "false", BBOLT).renamed_from("experimental-memory-mlock"),
    inert("feature-gates", Text, "", "it has none of the features of etcd's gates"),
    inert("discovery-proxy", Text, "", "it connects to the discovery service directly"),
    inert("discovery-dial-timeout", Duration, "2s", DISCOVERY),
    inert("discovery-request-timeout", Duration, "5s", DISCOVERY),
    inert("discovery-keepalive-time", Duration, "2s", DISCOVERY),
    inert("discovery-keepalive-timeout", Duration, "6s", DISCOVERY),
    inert("pre-vote", Bool, "true", "it is always on"),
    inert("v2-deprecation", Text, "", "it does not deprecate v2; see --enable-v2"),
    inert("snapshot-catchup-entries", Uint, "5000", BEHIND).renamed_from("experimental-snapshot-catchup-entries"),
    inert("downgrade-check-time", Duration, "5s", DOWNGRADE).renamed_from("experimental-downgrade-check-time"),
    inert("next-cluster-version-compatible", Bool, "false", DOWNGRADE),
    inert("client-skip-client-san-verification", Bool, "false", SAN),
    inert("enable-pprof", Bool, "false", "it has no Go profiles"),
    inert("metrics", Text, "basic", "it has one set of metrics"),
    inert("enable-log-rotation", Bool, "false", "use logrotate or journald"),
    inert("log-rotation-config-json", Text, "", "use logrotate or journald"),
    inert("log-package-levels", Text, "", "it has one level; see --log-level"),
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
    inert("experimental-enable-v2v3", Text, "", "v2 and v3 always share their keys"),
    inert("experimental-enable-lease-checkpoint", Bool, "false", LEASES),
    inert("experimental-enable-lease-checkpoint-persist", Bool, "false", LEASES),
    inert("experimental-txn-mode-write-with-shared-buffer", Bool, "true", BBOLT),
    inert("experimental-stop-grpc-service-on-defrag", Bool, "false", DEFRAG),
    inert("experimental-wait-cluster-ready-timeout", Duration, "5s", "it waits 5 s"),
    inert("experimental-set-member-localaddr", Bool, "false", "the system chooses from which address it connects"),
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
    inert("replication-delay", Uint, "0", "the leader sends every write at once, and Quorate no longer has this setting"),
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
