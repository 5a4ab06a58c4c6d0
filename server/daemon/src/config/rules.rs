//! Converts the settings to a [`Config`], and checks that they are consistent. Error texts are
//! etcd's if etcd has one.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_member::join::{JoinSettings, MAX_CLUSTER_SIZE};
use quorate_net::tls::{self, TlsVersion, Transport};
use quorate_net::{ListenUrl, Url, UrlError};
use quorate_node::config::AuditConfig;
use quorate_proto::duration;
use tracing::Level;

use super::cluster::{parse_addresses, parse_peer_urls};
use super::error::{SettingError, invalid};
use super::settings::Settings;
use super::syntax::{client_threads, log_level, tls_version, tokens};
use super::{
    AllowList, AutoCompaction, ClusterState, Config, Console, InitialCluster, Join, KeyRegistry,
    LogFormat, LogOutput, LoginConfig, PeerUrls, Traces, backup, security,
};

/// The longest election timeout, in milliseconds.
const MAX_ELECTION_MS: u64 = 50_000;
/// The quota for `--quota-backend-bytes=0`, in bytes.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// The largest `--max-request-bytes`: half of a log segment, since a request must fit one.
const MAX_REQUEST_BYTES_BOUND: u64 = 32 << 20;
const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(300);
const DEFAULT_BCRYPT_COST: u32 = 10;

/// Checks all settings together. Adds warnings to `settings`.
pub(super) fn config(settings: &mut Settings) -> Result<Config, SettingError> {
    for (name, value) in settings.values.iter().chain(&settings.defaults) {
        super::check_secret_url(name, value)?;
    }
    let proxy = settings.text("proxy");
    if proxy != "off" {
        return invalid(format!("--proxy={proxy}: Quorate has no v2 proxy"));
    }
    let name = settings.text("name").to_owned();
    if name.is_empty() {
        return invalid("--name must not be empty");
    }
    let recorded_variables = super::record::variables(settings);
    let (heartbeat_interval, election_timeout) = timing(settings)?;
    check_sizes(settings)?;
    let join_urls = parse_addresses(settings.text("join"))?;
    // This changes the defaults of the URL flags, so it must run before they are read.
    let join = join(settings, &join_urls)?;
    let initial_cluster = initial_cluster(settings)?;
    let auto_compaction = auto_compaction(settings)?;
    // As in etcd, this rule applies to flags and variables, but not to the config file.
    let is_set = |flag| settings.is_set(flag) && !settings.is_file;
    if is_set("listen-client-urls") && !is_set("advertise-client-urls") {
        return invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        );
    }
    let mut listen_client_urls = bindable(settings.urls("listen-client-urls"))?;
    listen_client_urls.extend(bindable(settings.urls("listen-client-http-urls"))?);
    let data_dir = settings.optional("data-dir");
    let traces = Traces::read(settings)?;
    let force_new_cluster: bool = settings.get("force-new-cluster");
    if !force_new_cluster {
        settings.warn_without("force-new-cluster", &["force-new-cluster-despite-leader"]);
    }
    let member = quorate_node::Config {
        data_dir: data_dir.unwrap_or_else(|| format!("{name}.etcd").into()),
        peer_hints: peer_hints(settings, &name)?,
        name,
        advertise_client_urls: settings.urls("advertise-client-urls"),
        advertise_peer_urls: settings.urls("initial-advertise-peer-urls"),
        network_listeners: Vec::new(),
        import_flags: String::new(),
        root_password_flaw: None,
        logins: LoginConfig {
            tokens: tokens(settings.text("auth-token"))?,
            simple_ttl: match settings.get("auth-token-ttl") {
                0 => DEFAULT_TOKEN_TTL,
                seconds => Duration::from_secs(seconds),
            },
            bcrypt_cost: bcrypt_cost(settings),
        },
        client_cert_auth: settings.get("client-cert-auth"),
        join_urls,
        force_new_cluster,
        force_despite_leader: settings.get("force-new-cluster-despite-leader"),
        strict_reconfig_check: settings.get("strict-reconfig-check"),
        max_learners: settings.get("max-learners"),
        is_replica: settings.get("replica"),
        leader_priority: settings.get("leader-priority"),
        initial_election_tick_advance: settings.get("initial-election-tick-advance"),
        heartbeat_interval,
        election_timeout,
        max_segment_bytes: quorate_log::Config::default().segment_bytes,
        unsafe_no_fsync: unsafe_no_fsync(settings),
        quota_bytes: match settings.get::<i64>("quota-backend-bytes") {
            0 => Some(DEFAULT_QUOTA_BYTES),
            // A negative value disables the quota.
            bytes => u64::try_from(bytes).ok(),
        },
        compacts_for_quota: settings.get("quota-compaction"),
        kubernetes_prefix: settings.get("kubernetes-prefix"),
        history_memory_bytes: settings.get("history-memory-bytes"),
        memory_limit_bytes: Some(settings.get("memory-limit-bytes")).filter(|bytes| *bytes > 0),
        auto_compaction,
        max_request_bytes: max_request_bytes(settings),
        max_txn_ops: settings.get("max-txn-ops"),
        max_concurrent_streams: settings.get("max-concurrent-streams"),
        slow_request: non_negative_duration(settings, "warning-unary-request-duration")?,
        slow_apply: non_negative_duration(settings, "warning-apply-duration")?,
        trace_requests: traces.is_some(),
        watch_progress_interval: progress_interval(settings)?,
        backup: backup::read(settings)?,
        audit: audit(settings)?,
    };
    let mut config = Config {
        member,
        listen_client_urls,
        listen_peer_urls: bindable(settings.urls("listen-peer-urls"))?,
        listen_metrics_urls: bindable(settings.urls("listen-metrics-urls"))?,
        join,
        initial_cluster,
        initial_cluster_state: match settings.text("initial-cluster-state") {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        },
        learner_if_full: settings.text("discovery-fallback") == "proxy",
        tls: tls::Settings {
            clients: security::transport(settings, ""),
            peers: security::transport(settings, "peer-"),
            cipher_suites: settings.list("cipher-suites"),
            min_version: tls_version(settings.text("tls-min-version"))?
                .unwrap_or(TlsVersion::Tls12),
            max_version: tls_version(settings.text("tls-max-version"))?
                .unwrap_or(TlsVersion::Tls13),
            join_secret_file: settings.optional("join-secret-file"),
            self_signed_years: settings.get("self-signed-cert-validity"),
        },
        initial_cluster_token: settings.text("initial-cluster-token").to_owned(),
        socket_reuse_port: settings.get("socket-reuse-port"),
        client_threads: client_threads(settings.text("client-threads"))?,
        enable_v2: may_serve_json(settings, "enable-v2") && settings.get("enable-v2"),
        enable_grpc_gateway: settings.get("enable-grpc-gateway"),
        console: match settings.text("console") {
            _ if !may_serve_json(settings, "console") => Console::Off,
            "off" => Console::Off,
            "read" => Console::Read,
            "write" => Console::Write,
            _ => Console::ReadLocally,
        },
        recorded_variables,
        restore_source: backup::read_source(settings)?,
        root_password_file: settings.optional("root-password-file"),
        allows_unauthenticated: settings.get("allow-unauthenticated"),
        etcd_wal_dir: settings.optional("wal-dir"),
        import_drops_history: settings.get("import-drop-history"),
        import_confirms_certificates: settings.get("import-confirm-certificates"),
        cors: AllowList::new(settings.list("cors")),
        host_whitelist: AllowList::new(settings.list("host-whitelist")),
        log_level: if settings.get("debug") {
            Level::DEBUG
        } else {
            log_level(settings.text("log-level"))?
        },
        log_format: match settings.text("log-format") {
            "console" => LogFormat::Console,
            _ => LogFormat::Json,
        },
        log_outputs: log_outputs(&settings.list::<Vec<_>>("log-outputs"))?,
        traces,
    };
    security::check(&mut config, settings)?;
    Ok(config)
}

/// Whether the API of this flag may be on. With `--enable-grpc-gateway=false`, etcd serves no JSON
/// unless it is asked to, so our other JSON APIs need their own flag then.
fn may_serve_json(settings: &Settings, flag: &str) -> bool {
    settings.get("enable-grpc-gateway") || settings.is_set(flag)
}

/// Reads the settings that belong to `--join`, and sets the defaults that it changes.
fn join(settings: &mut Settings, urls: &[Url]) -> Result<Option<Join>, SettingError> {
    if urls.is_empty() {
        if settings.is_set("join-secret-file") {
            return invalid("--join-secret-file requires --join");
        }
        settings.warn_without("join", &["cluster-size", "restore-if-empty", "shutdown-wait"]);
        return Ok(None);
    }
    if !settings.is_set("join-secret-file") {
        return invalid(
            "--join requires --join-secret-file. Create one with `quorate util secret FILE`, and \
             copy it to all servers",
        );
    }
    let size = settings.get::<u32>("cluster-size");
    let restore_if_empty = settings.get("restore-if-empty");
    let addresses: Vec<_> = urls.iter().map(Url::authority).collect();
    if !(1..=MAX_CLUSTER_SIZE).contains(&size) {
        return invalid(format!("--cluster-size must be between 1 and {MAX_CLUSTER_SIZE}"));
    }
    if urls.len() < size as usize && !JoinSettings::is_dns_name(&addresses) {
        return invalid(format!(
            "--cluster-size is {size}, but --join lists only {}: list an address for each server, \
             or one DNS name that resolves to all of them",
            urls.len()
        ));
    }
    if restore_if_empty && settings.text("backup-to").is_empty() {
        return invalid("--restore-if-empty requires --backup-to");
    }
    for flag in ["initial-cluster", "discovery", "discovery-srv", "discovery-token"] {
        if !settings.text(flag).is_empty() {
            settings.warn_once(format!("--{flag} has no effect with --join"));
        }
    }
    settings.values.entry("listen-peer-urls").or_insert_with(|| "https://0.0.0.0:2380".to_owned());
    // The server replaces 0.0.0.0 by its address when it starts.
    for (advertised, listened) in [
        ("initial-advertise-peer-urls", "listen-peer-urls"),
        ("advertise-client-urls", "listen-client-urls"),
    ] {
        let urls = settings.text(listened).to_owned();
        settings.values.entry(advertised).or_insert(urls);
    }
    Ok(Some(Join {
        size,
        restore_if_empty,
        shutdown_wait: non_negative_duration(settings, "shutdown-wait")?,
        uses_host_name: !settings.is_set("name"),
    }))
}

fn bindable(urls: Vec<Url>) -> Result<Vec<ListenUrl>, UrlError> {
    urls.into_iter().map(ListenUrl::from_url).collect()
}

/// Returns `None` if the audit log is disabled.
fn audit(settings: &mut Settings) -> Result<Option<AuditConfig>, SettingError> {
    let Some(path) = settings.optional("audit-log") else {
        settings.warn_without("audit-log", &["audit-log-prefixes", "audit-log-max-bytes"]);
        return Ok(None);
    };
    let max_bytes = match settings.get("audit-log-max-bytes") {
        0 => None,
        // Kubernetes' flag for this is in megabytes. Its values would keep only a few lines.
        1..1_048_576 => return invalid("--audit-log-max-bytes must be 0 or at least 1048576"),
        bytes => Some(bytes),
    };
    Ok(Some(AuditConfig { path, prefixes: settings.list("audit-log-prefixes"), max_bytes }))
}

/// The heartbeat interval and the election timeout.
fn timing(settings: &Settings) -> Result<(Duration, Duration), SettingError> {
    let heartbeat = settings.get::<u64>("heartbeat-interval");
    let election = settings.get::<u64>("election-timeout");
    for (flag, ms) in [("heartbeat-interval", heartbeat), ("election-timeout", election)] {
        if ms == 0 {
            return invalid(format!("--{flag} must be >0 (set to {ms}ms)"));
        }
    }
    if heartbeat.saturating_mul(5) > election {
        return invalid(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > MAX_ELECTION_MS {
        return invalid(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {MAX_ELECTION_MS}ms"
        ));
    }
    Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
}

/// The peer URLs that the flags have for each name, including the advertised ones of this member.
fn peer_hints(
    settings: &Settings,
    name: &str,
) -> Result<BTreeMap<String, Vec<String>>, SettingError> {
    let mut hints = parse_peer_urls(settings.text("initial-cluster"))?;
    let mut advertised = settings.urls("initial-advertise-peer-urls");
    // Operators may drop the flag after the first start, and its default leads to no other host.
    advertised.retain(|url| url.authority() != "localhost:2380");
    hints.insert(name.to_owned(), advertised);
    Ok(hints
        .into_iter()
        .map(|(name, urls)| (name, urls.iter().map(Url::to_string).collect()))
        .collect())
}

/// The source of the initial members: one of four flags, or only this member. `bootstrap` checks
/// later whether they can form a cluster, because this setting is ignored if there is data.
fn initial_cluster(settings: &Settings) -> Result<InitialCluster, SettingError> {
    let srv = settings.optional("discovery-srv");
    let service_suffix = settings.text("discovery-srv-name").to_owned();
    if srv.is_none() && !service_suffix.is_empty() {
        return invalid("--discovery-srv-name requires --discovery-srv");
    }
    let registry = key_registry(settings);
    if registry.token.is_empty() != registry.endpoints.is_empty() {
        return invalid("both --discovery-token and --discovery-endpoints must be set");
    }
    let members = parse_peer_urls(settings.text("initial-cluster"))?;
    if members.contains_key("") && settings.text("initial-cluster-state") != "existing" {
        return invalid("every member of a new cluster needs a name in --initial-cluster");
    }
    let sources = [
        (!members.is_empty()).then_some(InitialCluster::Static(members)),
        settings.optional("discovery").map(InitialCluster::Discovery),
        (!registry.token.is_empty()).then(|| InitialCluster::KeyDiscovery(Box::new(registry))),
        srv.map(|domain| InitialCluster::Srv { domain, service_suffix }),
    ];
    let mut sources = sources.into_iter().flatten();
    let Some(source) = sources.next() else {
        let name = settings.text("name").to_owned();
        let urls = settings.urls("initial-advertise-peer-urls");
        return Ok(InitialCluster::Static(PeerUrls::from([(name, urls)])));
    };
    if sources.next().is_some() {
        return invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \
             \"initial-cluster\", \"discovery\" or \"discovery-srv\"",
        );
    }
    Ok(source)
}

fn key_registry(settings: &Settings) -> KeyRegistry {
    let user = settings.text("discovery-user");
    let (user, password) = user.split_once(':').unwrap_or((user, ""));
    KeyRegistry {
        token: settings.text("discovery-token").to_owned(),
        endpoints: settings.list("discovery-endpoints"),
        is_secure: !settings.get::<bool>("discovery-insecure-transport"),
        tls: Transport {
            cert_file: settings.optional("discovery-cert"),
            key_file: settings.optional("discovery-key"),
            trusted_ca_file: settings.optional("discovery-cacert"),
            skip_verify: settings.get("discovery-insecure-skip-tls-verify"),
            ..Transport::default()
        },
        user: user.to_owned(),
        password: settings.optional("discovery-password").unwrap_or_else(|| password.to_owned()),
    }
}

fn auto_compaction(settings: &mut Settings) -> Result<AutoCompaction, SettingError> {
    let bad = |reason: String| {
        SettingError::Invalid(format!("error parsing CompactionRetention: {reason}"))
    };
    let mode = settings.text("auto-compaction-mode").to_ascii_lowercase();
    let text = settings.text("auto-compaction-retention").to_owned();
    let text = text.as_str();
    let compacts_early = settings.is_set("quota-compaction") && settings.get("quota-compaction");
    let zero_retention = if compacts_early { AutoCompaction::Off } else { AutoCompaction::Never };
    match (mode.as_str(), text) {
        // On by default, because v2 clients do not compact.
        ("periodic" | "", "") => Ok(AutoCompaction::Periodic {
            retention: Duration::from_secs(3_600),
            keeps_cheap_history: true,
        }),
        ("periodic" | "", _) => {
            // As in etcd, a bare number means hours.
            let retention = match text.parse::<u64>().map(|hours| hours.checked_mul(3_600)) {
                Ok(Some(seconds)) => Duration::from_secs(seconds),
                Ok(None) => return Err(bad(format!("{text} hours is out of range"))),
                Err(_) => duration::parse(text).map_err(|error| bad(error.to_string()))?,
            };
            Ok(if retention.is_zero() {
                zero_retention
            } else {
                AutoCompaction::Periodic { retention, keeps_cheap_history: false }
            })
        }
        ("revision", "") => Ok(AutoCompaction::Off),
        ("revision", _) => {
            let revisions = match (text.parse(), duration::parse(text)) {
                (Ok(revisions), _) => revisions,
                (_, Ok(time)) => {
                    // etcd reads the nanoseconds as revisions.
                    let revisions = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
                    settings.warn_once(format!(
                        "--auto-compaction-retention={text} is a duration, but \
                         --auto-compaction-mode=revision reads it as {revisions} revisions, as in \
                         etcd: use --auto-compaction-mode=periodic, or a number"
                    ));
                    revisions
                }
                _ => return Err(bad(format!("{text:?} is not a number of revisions"))),
            };
            Ok(match revisions {
                0 => zero_retention,
                retention => AutoCompaction::Revision { retention },
            })
        }
        (mode, _) => invalid(format!(
            "unknown auto-compaction-mode {mode:?} (must be one of: periodic, revision)"
        )),
    }
}

/// Catches a number that was meant as megabytes or gigabytes. etcd starts with any value of its
/// flags, so these only cause a warning.
fn check_sizes(settings: &mut Settings) -> Result<(), SettingError> {
    for (flag, min_bytes, is_from_etcd) in [
        ("memory-limit-bytes", 1 << 20, false),
        ("history-memory-bytes", 1 << 20, false),
        ("quota-backend-bytes", 1 << 20, true),
        ("max-request-bytes", 1 << 10, true),
    ] {
        let bytes: i128 = settings.get(flag);
        if !(1..min_bytes).contains(&bytes) {
            continue;
        }
        let problem = format!(
            "--{flag} is only {bytes} bytes, less than {min_bytes}: use a unit such as MiB or GiB"
        );
        if !is_from_etcd {
            return invalid(problem);
        }
        settings.warn_once(problem);
    }
    Ok(())
}

fn max_request_bytes(settings: &mut Settings) -> u64 {
    let bytes: u64 = settings.get("max-request-bytes");
    let bound = MAX_REQUEST_BYTES_BOUND;
    if bytes > bound {
        settings.warn_once(format!(
            "--max-request-bytes={bytes} is capped at {bound}: a request must fit in one log \
             segment"
        ));
    }
    bytes.min(bound)
}

/// A duration; negative values mean 0, as in etcd.
fn non_negative_duration(settings: &Settings, name: &str) -> Result<Duration, SettingError> {
    let ns = duration::parse_ns(settings.text(name))?;
    Ok(Duration::from_nanos(u64::try_from(ns).unwrap_or(0)))
}

fn progress_interval(settings: &Settings) -> Result<Duration, SettingError> {
    // As in etcd, 0 and negative values select the default.
    let interval = non_negative_duration(settings, "watch-progress-notify-interval")?;
    Ok(if interval.is_zero() {
        DEFAULT_PROGRESS_INTERVAL
    } else {
        interval.max(MIN_PROGRESS_INTERVAL)
    })
}

fn bcrypt_cost(settings: &mut Settings) -> u32 {
    let cost: u64 = settings.get("bcrypt-cost");
    match u32::try_from(cost) {
        Ok(cost @ 4..=31) => cost,
        _ => {
            settings.warn_once(format!(
                "--bcrypt-cost={cost} is not between 4 and 31; using {DEFAULT_BCRYPT_COST}"
            ));
            DEFAULT_BCRYPT_COST
        }
    }
}

fn log_outputs(names: &[String]) -> Result<Vec<LogOutput>, SettingError> {
    let mut outputs: Vec<LogOutput> = Vec::new();
    for name in names {
        let output = match name.as_str() {
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            file => LogOutput::File(file.into()),
        };
        // Several names mean stderr, which must not get each line twice.
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.is_empty() { invalid("no log output given") } else { Ok(outputs) }
}

/// Like a peer, a backup must not have entries that the member can lose and then replace.
fn unsafe_no_fsync(settings: &mut Settings) -> bool {
    let is_set: bool = settings.get("unsafe-no-fsync");
    if is_set && !settings.text("backup-to").is_empty() {
        settings.warn_once("--unsafe-no-fsync is ignored because --backup-to is set".to_owned());
        return false;
    }
    is_set
}
