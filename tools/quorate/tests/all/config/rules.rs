//! The effects of settings, and the rules between them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use quorate::Invocation;
use quorate_daemon::bootstrap;
use quorate_daemon::config::{
    self, AllowList, AutoCompaction, ClusterState, Config, InitialCluster, LogFormat, LogOutput,
};
use tracing::Level;

fn parse(line: &str) -> Result<Config, String> {
    let args = line.split_whitespace().map(OsString::from);
    match quorate::parse(args, [], |path| panic!("nothing asked for {}", path.display())) {
        Ok(Invocation::Serve(config, _)) => Ok(*config),
        Ok(other) => panic!("{line}: {other:?}"),
        Err(error) => Err(error.to_string()),
    }
}

fn served(line: &str) -> Config {
    parse(line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn assert_refused(line: &str, part: &str) {
    match parse(line) {
        Err(text) => assert!(text.contains(part), "{line}: {text}"),
        Ok(config) => panic!("{line} is served: {config:?}"),
    }
}

fn texts<T>(items: &[T], text: impl Fn(&T) -> String) -> Vec<String> {
    items.iter().map(text).collect()
}

#[test]
fn the_default_is_one_member_on_localhost() {
    let config = served("");
    assert_eq!(config, Config::default());
    assert_eq!(config.member.data_dir.to_str(), Some("default.etcd"));
    assert_eq!(texts(&config.listen_client_urls, |l| l.address.to_string()), ["127.0.0.1:2379"]);
    assert_eq!(texts(&config.listen_peer_urls, |l| l.address.to_string()), ["127.0.0.1:2380"]);
    let plan = bootstrap::plan_offline(&config).unwrap();
    assert_eq!(plan.member_id, 0x8e9e_05c5_2164_694d);
    assert_eq!(plan.cluster_id, 0xcdf8_1819_4e3a_8c32);
    assert_eq!(config.member.quota_bytes, Some(2_147_483_648));
    assert_eq!(config.member.history_memory_bytes, 268_435_456);
    assert_eq!(config.member.memory_limit_bytes, None);
    assert!(config.enable_v2);
}

#[test]
fn the_audit_log_is_off_by_default_and_its_size_is_in_bytes() {
    assert_eq!(served("").member.audit, None);
    let audit = |flags: &str| served(&format!("--audit-log=a {flags}")).member.audit;
    let filtered = audit("--audit-log-prefixes=/b/,/a/").unwrap();
    assert_eq!(filtered.prefixes, ["/b/", "/a/"]);
    assert_eq!(filtered.max_bytes, Some(100 << 20));
    assert_eq!(audit("--audit-log-max-bytes=0").unwrap().max_bytes, None);
    assert_refused("--audit-log=a --audit-log-max-bytes=100", "at least");
}

#[test]
fn the_usual_flags_for_one_member_are_accepted() {
    let config = served(
        "--name m1 --listen-client-urls http://127.0.0.1:21379,http://[::1]:21379 \
         --advertise-client-urls http://m1.example:21379 --listen-peer-urls http://127.0.0.1:21380 \
         --initial-advertise-peer-urls http://127.0.0.1:21380 \
         --initial-cluster m1=http://127.0.0.1:21380 --initial-cluster-token tok",
    );
    assert_eq!(config.member.data_dir.to_str(), Some("m1.etcd"));
    assert_eq!(
        texts(&config.listen_client_urls, |l| l.address.to_string()),
        ["127.0.0.1:21379", "[::1]:21379"]
    );
    assert_eq!(
        texts(&config.member.advertise_client_urls, ToString::to_string),
        ["http://m1.example:21379"]
    );
    let plan = bootstrap::plan_offline(&config).unwrap();
    assert_eq!(plan.member_id, 10_798_702_569_113_003_990);
    assert_eq!(plan.cluster_id, 9_296_732_719_946_741_756);
}

#[test]
fn the_initial_cluster_has_one_source() {
    let named = |line: &str| match served(line).initial_cluster {
        InitialCluster::Static(members) => config::peer_urls_text(&members),
        other => panic!("{line}: {other:?}"),
    };
    let two = "--name x --initial-advertise-peer-urls http://b:2,http://a:1";
    assert_eq!(named(two), "x=http://a:1,x=http://b:2");
    assert_eq!(
        named("--initial-cluster y=http://c:3,x=http://b:2,y=http://a:1"),
        "x=http://b:2,y=http://a:1,y=http://c:3",
        "who this member is, is judged when a cluster begins"
    );
    assert_refused("--initial-cluster default", "\"default\" does not have the form name=URL");
    assert_refused("--initial-cluster =http://a:1", "needs a name");
    assert_refused("--name=", "--name must not be empty");
    assert_eq!(
        served("--discovery http://d:1/t/").initial_cluster,
        InitialCluster::Discovery("http://d:1/t/".to_owned())
    );
    assert_eq!(
        served("--discovery-srv example.com --discovery-srv-name x").initial_cluster,
        InitialCluster::Srv { domain: "example.com".to_owned(), service_suffix: "x".to_owned() }
    );
    for (one, other) in [
        ("--initial-cluster a=http://b:1", "--discovery http://d/t"),
        ("--initial-cluster a=http://b:1", "--discovery-srv d"),
        ("--discovery http://d/t", "--discovery-srv d"),
    ] {
        let text = "error verifying flags, multiple discovery or bootstrap flags are set. Choose one \
                    of \"initial-cluster\", \"discovery\" or \"discovery-srv\". See";
        assert_refused(&format!("{one} {other}"), text);
    }
    assert_refused("--discovery d/t", "discovery: invalid URL \"d/t\"");
    assert_refused("--discovery-srv-name x", "--discovery-srv-name requires --discovery-srv");
    let existing = served("--initial-cluster-state existing").initial_cluster_state;
    assert_eq!(existing, ClusterState::Existing);
}

#[test]
fn unsupported_settings_are_refused() {
    for (line, part) in [
        ("--discovery-token t", "both --discovery-token and --discovery-endpoints must be set"),
        (
            "--discovery-endpoints http://d:1",
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (
            "--discovery-token t --discovery-endpoints d:1 --discovery http://d:1/t",
            "multiple discovery or bootstrap flags are set",
        ),
        ("--proxy on", "--proxy=on: Quorate has no v2 proxy"),
    ] {
        assert_refused(line, part);
    }
    for bytes in [33_554_432_u64, 33_554_433, u64::MAX] {
        let config = served(&format!("--max-request-bytes {bytes}"));
        assert_eq!(config.member.max_request_bytes, 33_554_432, "of {bytes}");
    }
}

#[test]
fn listening_for_clients_needs_an_advertised_url() {
    assert_refused(
        "--listen-client-urls http://127.0.0.1:22379",
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    );
    served("--advertise-client-urls https://behind.a.proxy.example:443");
    assert_refused("--listen-peer-urls http://foo.bar:23", "expected IP in URL for binding");
    assert_refused("--listen-peer-urls=,", "no valid URLs given");
    assert_eq!(
        served("--listen-client-urls=HTTP://127.0.0.1:1 --advertise-client-urls=HTTP://a:1"),
        served("--listen-client-urls=http://127.0.0.1:1 --advertise-client-urls=http://a:1")
    );
    let config = served("--listen-metrics-urls http://0.0.0.0:9100");
    assert_eq!(texts(&config.listen_metrics_urls, |l| l.address.to_string()), ["0.0.0.0:9100"]);
}

#[test]
fn flags_that_have_a_unit_in_etcd_also_take_a_duration() {
    assert_eq!(
        served("--heartbeat-interval 0.2s --election-timeout 2s --auth-token-ttl 10m"),
        served("--heartbeat-interval 200 --election-timeout 2000 --auth-token-ttl 600")
    );
}

#[test]
fn the_election_timeout_is_between_five_heartbeats_and_fifty_seconds() {
    let config = served("--heartbeat-interval 200 --election-timeout 1000");
    assert_eq!(config.member.heartbeat_interval, Duration::from_millis(200));
    assert_eq!(config.member.election_timeout, Duration::from_secs(1));
    served("--election-timeout 50000");
    for (line, part) in [
        (
            "--heartbeat-interval 500",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[500ms]",
        ),
        ("--heartbeat-interval 18446744073709551615", "should be at least as 5 times"),
        (
            "--election-timeout 50001",
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        ("--heartbeat-interval 0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout 0", "--election-timeout must be >0 (set to 0ms)"),
    ] {
        assert_refused(line, part);
    }
}

#[test]
fn the_default_compaction_differs_from_disabled_compaction() {
    let hours = |hours: u64, keeps_cheap_history| AutoCompaction::Periodic {
        retention: Duration::from_secs(hours * 3_600),
        keeps_cheap_history,
    };
    for (line, expected) in [
        ("", hours(1, true)),
        ("--auto-compaction-mode periodic", hours(1, true)),
        ("--auto-compaction-mode=", hours(1, true)),
        ("--auto-compaction-retention=", hours(1, true)),
        ("--auto-compaction-retention 0", AutoCompaction::Never),
        ("--auto-compaction-retention 0s", AutoCompaction::Never),
        ("--auto-compaction-retention 0 --quota-compaction=true", AutoCompaction::Off),
        ("--auto-compaction-retention 1", hours(1, false)),
        ("--auto-compaction-mode=periodic --auto-compaction-retention=72h", hours(72, false)),
        (
            "--auto-compaction-retention 10m",
            AutoCompaction::Periodic {
                retention: Duration::from_secs(600),
                keeps_cheap_history: false,
            },
        ),
        ("--auto-compaction-mode revision", AutoCompaction::Off),
        ("--auto-compaction-mode revision --auto-compaction-retention 0", AutoCompaction::Never),
        (
            "--auto-compaction-retention 1000 --auto-compaction-mode revision",
            AutoCompaction::Revision { retention: 1_000 },
        ),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 5m",
            AutoCompaction::Revision { retention: 300_000_000_000 },
        ),
    ] {
        assert_eq!(served(line).member.auto_compaction, expected, "{line}");
    }
    for (line, part) in [
        (
            "--auto-compaction-retention xx",
            "error parsing CompactionRetention: time: invalid duration \"xx\"",
        ),
        ("--auto-compaction-retention -1h", "time: negative duration \"-1h\""),
        ("--auto-compaction-retention 18446744073709551615", "hours is out of range"),
        ("--auto-compaction-mode foo", "unknown auto-compaction-mode \"foo\""),
        (
            "--auto-compaction-mode revision --auto-compaction-retention many",
            "\"many\" is not a number of revisions",
        ),
    ] {
        assert_refused(line, part);
    }
}

#[test]
fn zero_selects_the_default_quota_and_a_negative_value_disables_it() {
    for (value, bytes) in [("0", Some(2 << 30)), ("-1", None), ("4096", Some(4_096))] {
        assert_eq!(served(&format!("--quota-backend-bytes={value}")).member.quota_bytes, bytes);
    }
}

#[test]
fn integers_have_gos_syntax() {
    for (text, value) in [
        ("0x100000", 1 << 20),
        ("0X10", 16),
        ("8_000_000", 8_000_000),
        ("0o17", 15),
        ("017", 15),
        ("0b101", 5),
        ("+5", 5),
        ("1.5e3", 1_500),
    ] {
        let config = served(&format!("--max-txn-ops={text}"));
        assert_eq!(config.member.max_txn_ops, value, "{text}");
    }
    for text in ["", "1.5", "1e-1", "1e99", "0x", "--5", "inf", "NaN", "5s"] {
        assert_refused(&format!("--max-txn-ops={text}"), "parse error");
    }
}

#[test]
fn a_wildcard_allows_everything() {
    for value in ["*", "http://a,*"] {
        assert_eq!(served(&format!("--cors={value}")).cors, AllowList::All);
    }
    let config = served("--cors=http://a:1 --host-whitelist=b,c");
    let only = |items: &[&str]| {
        AllowList::Only(items.iter().map(|item| (*item).to_owned()).collect::<BTreeSet<_>>())
    };
    assert_eq!(served("--cors=").cors, only(&[]));
    assert_eq!(
        (&config.cors, &config.host_whitelist),
        (&only(&["http://a:1"]), &only(&["b", "c"]))
    );
    assert!(config.host_whitelist.allows("c") && !config.host_whitelist.allows("d"));
    assert!(AllowList::All.allows("d"));
}

#[test]
fn log_outputs_are_files_or_standard_streams() {
    use LogOutput::{File, Stderr, Stdout};
    for (value, outputs) in [
        ("default", vec![Stderr]),
        ("systemd/journal", vec![Stderr]),
        ("stderr,stdout,/tmp/x.log,default", vec![Stderr, Stdout, File("/tmp/x.log".into())]),
    ] {
        assert_eq!(served(&format!("--log-outputs={value}")).log_outputs, outputs);
        assert_eq!(served(&format!("--log-output={value}")).log_outputs, outputs);
    }
    for (word, level) in [
        ("debug", Level::DEBUG),
        ("DEBUG", Level::DEBUG),
        ("info", Level::INFO),
        ("", Level::INFO),
        ("warn", Level::WARN),
        ("error", Level::ERROR),
        ("panic", Level::ERROR),
        ("fatal", Level::ERROR),
    ] {
        assert_eq!(served(&format!("--log-level={word}")).log_level, level);
    }
    assert_eq!(served("--debug").log_level, Level::DEBUG);
    assert_eq!(served("--debug=false").log_level, Level::INFO);
    assert_eq!(served("--log-format console").log_format, LogFormat::Console);
    assert_refused("--log-level foo", "unknown level \"foo\"");
    assert_refused("--log-outputs=,", "no log output given");
    assert_refused("--logger foo", "invalid value");
}

#[test]
fn progress_intervals_have_a_minimum_and_a_default() {
    let interval = |value: &str| {
        let config = served(&format!("--watch-progress-notify-interval={value}"));
        config.member.watch_progress_interval
    };
    assert_eq!(interval("3s"), Duration::from_secs(3));
    assert_eq!(interval("1ms"), Duration::from_millis(100));
    for unset in ["0s", "-1s", "10m"] {
        assert_eq!(interval(unset), Duration::from_secs(600), "{unset}");
    }
}

#[test]
fn traces_need_a_collector_and_a_rate() {
    let traces = served("--enable-distributed-tracing").traces;
    let traces = traces.expect("they are enabled");
    assert_eq!(traces.collector.to_string(), "http://localhost:4317");
    assert_eq!((traces.sampling_rate, traces.instance_id), (0, None));
    assert_eq!(traces.service_name, "etcd");
    for (option, part) in [
        ("address=a.example", "expected HOST:PORT"),
        ("address=http://a.example:1", "expected HOST:PORT"),
        ("sampling-rate=-1", "tracing sampling rate must be positive"),
        ("sampling-rate=1000001", "tracing sampling rate must be less than 1000000"),
    ] {
        let option = format!("--distributed-tracing-{option}");
        assert_refused(&format!("--enable-distributed-tracing {option}"), part);
        assert_eq!(served(&option).traces, None, "it has no effect alone");
    }
}

#[test]
fn join_takes_addresses_in_order_and_changes_the_default_urls() {
    let config = served("--join=c,10.0.0.2:7,http://a:9,fd00::1 --join-secret-file=s");
    let expected =
        ["https://c:2380", "https://10.0.0.2:7", "https://a:9", "https://[fd00::1]:2380"];
    assert_eq!(texts(&config.member.join_urls, ToString::to_string), expected);
    let member = &config.member;
    assert_eq!(texts(&member.advertise_peer_urls, ToString::to_string), ["https://0.0.0.0:2380"]);
    assert_eq!(
        texts(&member.advertise_client_urls, ToString::to_string),
        ["http://localhost:2379"]
    );
    for (line, part) in [
        ("--join=a", "requires --join-secret-file"),
        ("--join-secret-file=s", "requires --join"),
        ("--join=a,b --join-secret-file=s", "lists only 2"),
        ("--join=10.0.0.1 --join-secret-file=s", "lists only 1"),
        ("--join=a,b,a:2380 --join-secret-file=s", "listed twice"),
        ("--join=m1=http://a:1 --join-secret-file=s", "HOST:PORT"),
        ("--join=a --join-secret-file=s --cluster-size=0", "between 1 and 15"),
        ("--join=a --join-secret-file=s --restore-if-empty", "requires --backup-to"),
    ] {
        assert_refused(line, part);
    }
}
