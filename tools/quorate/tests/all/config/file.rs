//! The configuration file, in YAML and JSON.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::time::Duration;

use quorate::Invocation;
use quorate_daemon::config::{AutoCompaction, Config, LogOutput, UsageError};
use quorate_net::tls::Transport;

fn parse(args: &[&str], env: &[(&str, &str)], file: &str) -> Result<Invocation, UsageError> {
    let env = env.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    quorate::parse(args.iter().map(OsString::from), env, |path| {
        assert_eq!(path, Path::new("q.yaml"));
        Ok(file.into())
    })
}

fn served(file: &str) -> (Config, Vec<String>) {
    match parse(&["--config-file", "q.yaml"], &[], file) {
        Ok(Invocation::Serve(config, warnings)) => {
            (*config, warnings.iter().map(ToString::to_string).collect())
        }
        other => panic!("{file}: {other:?}"),
    }
}

fn assert_refused(file: &str, part: &str) {
    match parse(&["--config-file=q.yaml"], &[], file) {
        Err(error) => {
            assert!(error.to_string().contains(part), "{file}: {error}");
            assert_eq!(error.exit_code(), 1);
        }
        Ok(invocation) => panic!("{file}: {invocation:?}"),
    }
}

const SETTINGS: &str = "
# As in etcd's sample file.
name: 'm1'
data-dir: /var/lib/quorate
heartbeat-interval: 50
listen-client-urls: http://localhost:2379,http://127.0.0.1:7001
advertise-client-urls: http://a.example:2379
listen-peer-urls:
  - http://localhost:2380
quota-backend-bytes: 0
cors:
auto-compaction-mode: periodic
auto-compaction-retention: \"1\"
log-outputs: [stderr, /tmp/q.log]
enable-v2: yes
grpc-keepalive-min-time: 6s
client-transport-security:
  cert-file:
  client-cert-auth: false
peer-transport-security:
  allowed-cn: [a, b]
discovery-config:
";

fn check_settings(config: &Config, warnings: &[String]) {
    assert_eq!(config.member.name, "m1");
    assert_eq!(config.member.data_dir, Path::new("/var/lib/quorate"));
    assert_eq!(config.member.heartbeat_interval, Duration::from_millis(50));
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.log_outputs, [LogOutput::Stderr, LogOutput::File("/tmp/q.log".into())]);
    assert!(config.enable_v2);
    assert_eq!(
        config.member.auto_compaction,
        AutoCompaction::Periodic {
            retention: Duration::from_secs(3_600),
            keeps_cheap_history: false
        }
    );
    assert!(config.tls.clients.cert_file.is_none() && !config.tls.clients.client_cert_auth);
    assert_eq!(config.tls.peers.allowed_cns, ["a", "b"]);
    let named: Vec<_> = warnings.iter().filter_map(|text| text.split(' ').next()).collect();
    assert_eq!(named, ["--grpc-keepalive-min-time"]);
}

#[test]
fn keys_are_flags_and_some_are_in_sections() {
    let (config, warnings) = served(SETTINGS);
    check_settings(&config, &warnings);
}

#[test]
fn keys_are_matched_in_any_case() {
    let (config, warnings) = served(
        "Data-Dir: d\nLISTEN-CLIENT-URLS: https://127.0.0.1:1\nClient-Transport-Security:\n  \
         Cert-File: c\n  KEY-FILE: k\n  Client-Cert-Auth: true\n  Trusted-CA-File: ca\n",
    );
    assert_eq!(config.member.data_dir, Path::new("d"));
    assert_eq!(config.listen_client_urls[0].url.to_string(), "https://127.0.0.1:1");
    assert!(config.tls.clients.client_cert_auth);
    assert_eq!(config.tls.clients.trusted_ca_file.as_deref(), Some(Path::new("ca")));
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn a_repeated_key_has_etcds_value_and_causes_a_warning() {
    for file in ["name: a\nname: b", "Name: a\nname: b", "name: b\nName: a"] {
        let (config, warnings) = served(file);
        assert_eq!(config.member.name, "b", "{file}");
        assert!(warnings[0].contains("sets \"name\" more than once"), "{warnings:?}");
    }
    assert_eq!(served("name:\nname: b"), served("name: b"));
    assert_eq!(served("name: b\nname:").0, Config::default());
}

#[test]
fn merge_keys_share_settings() {
    let (config, _) = served(
        "<<: {data-dir: d}\n\
         peer-transport-security: &tls\n  trusted-ca-file: ca\n  client-cert-auth: true\n  \
         cert-file: peer\n  key-file: k\n\
         client-transport-security:\n  <<: *tls\n  cert-file: client\n",
    );
    assert_eq!(config.member.data_dir, Path::new("d"));
    assert!(config.tls.clients.client_cert_auth);
    let expected = Transport { cert_file: Some("client".into()), ..config.tls.peers };
    assert_eq!(config.tls.clients, expected);
}

#[test]
fn the_settings_do_not_depend_on_how_the_file_was_saved() {
    let marked = format!("\u{feff}{SETTINGS}");
    let variants: [Vec<u8>; 11] = [
        SETTINGS.replace('\n', "\r\n").into(),
        SETTINGS.replace('\n', "  \n").into(),
        SETTINGS.trim_end().into(),
        SETTINGS.replace("periodic", "Periodic").replace("v2: yes", "V2: YES").into(),
        SETTINGS.replace("[stderr, ", "[\n# stdout,\nstderr,\n").into(),
        SETTINGS
            .replace(": http://localhost:2379,", ": 'http://localhost:2379,\n")
            .replace("7001", "7001'")
            .into(),
        format!("---{SETTINGS}---\n").into(),
        [b"# caf\xe9", SETTINGS.as_bytes()].concat(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into(),
    ];
    for bytes in variants {
        let parsed = quorate::parse(["--config-file=q".into()], [], |_| Ok(bytes.clone()));
        let expected = parse(&["--config-file=q.yaml"], &[], SETTINGS);
        assert_eq!(parsed, expected, "{}", bytes.escape_ascii());
    }
}

#[test]
fn only_etcds_durations_may_be_bare_numbers() {
    for key in ["backup-retention", "backup-interval", "shutdown-wait"] {
        assert_refused(&format!("{key}: 30"), &format!("for {key}: time: missing unit"));
        assert_refused(&format!("{key}: -1s"), "negative duration");
    }
    let (config, _) = served("backup-to: /b\nbackup-retention: 0\nwarning-apply-duration: 30");
    assert_eq!(config.member.backup.unwrap().retention, None);
    assert_eq!(config.member.slow_apply, Duration::from_nanos(30));
}

#[test]
fn an_unknown_key_of_a_tls_section_is_refused() {
    for file in [
        "peer-transport-security: {x-note: 1}",
        "client-transport-security: {client-cert-auht: true}",
        "client-transport-security: {client-cert-auth true}",
        "discovery-config: {client: {secure: {ca-cert: c}}}",
    ] {
        assert_refused(file, "is not a TLS setting");
    }
    let (_, warnings) = served(
        "discovery-config: {client: {secure: {cert: c, key: k, cacert: a, server-name: n, \
         insecure-transport: false, insecure-skip-tls-verify: false}}}",
    );
    assert_eq!(warnings.len(), 1, "{warnings:?}");
}

#[test]
fn listening_for_clients_needs_no_advertised_url_in_a_file() {
    let (config, _) = served("listen-client-urls: http://127.0.0.1:7001");
    let defaults = Config::default();
    assert_eq!(config.member.advertise_client_urls, defaults.member.advertise_client_urls);
}

#[test]
fn empty_values_are_defaults() {
    for key in [
        "data-dir",
        "listen-client-urls",
        "listen-peer-urls",
        "listen-metrics-urls",
        "advertise-client-urls",
        "initial-advertise-peer-urls",
        "initial-cluster",
        "initial-cluster-state",
        "discovery",
        "discovery-fallback",
        "discovery-srv",
        "proxy",
        "auto-compaction-mode",
        "auto-compaction-retention",
        "cors",
        "host-whitelist",
        "log-level",
        "log-outputs",
    ] {
        let expected = (Config::default(), vec![]);
        assert_eq!(served(&format!("{key}: ''")), expected, "{key}");
    }
    assert_eq!(served("log-outputs: []").0, Config::default());
}

#[test]
fn numbers_can_have_an_exponent_as_from_helm() {
    for (written, bytes) in [
        ("8.589934592e+09", 8_589_934_592),
        ("1e9", 1_000_000_000),
        ("8_589_934_592", 8_589_934_592),
        ("0x40000000", 1 << 30),
    ] {
        let (config, _) = served(&format!("quota-backend-bytes: {written}"));
        assert_eq!(config.member.quota_bytes, Some(bytes), "{written}");
    }
    let (_, warnings) = served("snapshot-count: 1e+04\ngrpc-keepalive-min-time: 5e9");
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn json_is_yaml() {
    let (config, warnings) = served(
        r#"{"name": "m1", "data-dir": "/var/lib/quorate", "heartbeat-interval": 50,
            "listen-client-urls": "http://localhost:2379,http://127.0.0.1:7001",
            "advertise-client-urls": "http://a.example:2379", "enable-v2": true,
            "auto-compaction-retention": "1", "log-outputs": ["stderr", "/tmp/q.log"],
            "grpc-keepalive-min-time": 6000000000, "cors": null,
            "client-transport-security": {"client-cert-auth": false},
            "peer-transport-security": {"allowed-cn": ["a", "b"]}}"#,
    );
    check_settings(&config, &warnings);
}

#[test]
fn flags_and_variables_are_ignored_with_a_file() {
    // CONFIG-2.
    let args = &["--config-file", "q.yaml", "--name", "ignored"];
    let env = &[("ETCD_DATA_DIR", "ignored"), ("ETCD_NAME", "ignored")];
    let Ok(Invocation::Serve(config, warnings)) = parse(args, env, "heartbeat-interval: 20") else {
        panic!("not served");
    };
    let mut expected = Config::default();
    expected.member.heartbeat_interval = Duration::from_millis(20);
    assert_eq!(*config, expected);
    let warnings: Vec<_> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        warnings,
        ["reading all settings from q.yaml; ignoring --name, ETCD_DATA_DIR, ETCD_NAME"]
    );
}

#[test]
fn a_variable_may_name_the_file() {
    let Ok(Invocation::Serve(config, warnings)) =
        parse(&[], &[("ETCD_CONFIG_FILE", "q.yaml")], "name: m2")
    else {
        panic!("not served");
    };
    assert_eq!((config.member.name.as_str(), warnings.len()), ("m2", 0));
}

#[test]
fn an_empty_file_sets_nothing() {
    for file in ["", "# nothing\n", "~", "---\n"] {
        assert_eq!(served(file).0, Config::default(), "{file:?}");
    }
}

#[test]
fn scalars_are_read_as_text() {
    for (file, name) in [("name: y", "y"), ("name: 0123", "0123"), ("name: 'null'", "null")] {
        assert_eq!(served(file).0.member.name, name);
    }
}

/// The keys of the sample file of etcd 3.3.
const SAMPLE_3_3: &str = "
name: 'default'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-v2: true
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
proxy-dial-timeout: 1000
proxy-write-timeout: 5000
proxy-read-timeout: 0
client-transport-security: {ca-file: , cert-file: , key-file: , client-cert-auth: false, trusted-ca-file: , auto-tls: false}
peer-transport-security: {ca-file: , cert-file: , key-file: , peer-client-cert-auth: false, trusted-ca-file: , auto-tls: false}
debug: false
log-package-levels:
log-output: default
force-new-cluster: false
";

#[test]
fn the_sample_file_of_etcd_3_3_is_accepted() {
    let (config, warnings) = served(SAMPLE_3_3);
    let mut expected = Config::default();
    expected.member.strict_reconfig_check = false;
    assert_eq!(config, expected);
    let unknown = warnings.iter().find(|text| text.contains("neither"));
    assert_eq!(unknown, None);

    let secured = SAMPLE_3_3
        .replace("http:", "https:")
        .replace("cert-file: , key-file: ", "cert-file: c, key-file: k")
        .replace("ca-file: ,", "ca-file: ca,")
        .replace("trusted-ca-file: ca", "trusted-ca-file: ''")
        .replace("peer-client-cert-auth: false", "peer-client-cert-auth: true");
    let (config, _) = served(&secured);
    for tls in [&config.tls.clients, &config.tls.peers] {
        assert_eq!(tls.trusted_ca_file.as_deref(), Some(Path::new("ca")));
    }
    assert!(config.tls.peers.client_cert_auth);
}

#[test]
fn unknown_keys_cause_a_warning() {
    let (config, warnings) =
        served("x-note: hello\nx-more: {a: [b]}\nsocket-options: {x-note: 1}\nname: m1\n");
    assert_eq!(config.member.name, "m1");
    let warning = |path| {
        format!(
            "{path:?} in the config file is ignored: neither etcd nor Quorate has such a setting"
        )
    };
    let paths = ["x-note", "x-more", "socket-options.x-note"];
    assert_eq!(warnings, paths.map(warning));
}

#[test]
fn known_keys_in_the_wrong_section_are_refused_by_name() {
    for (file, part) in [
        ("config-file: x", "\"config-file\" cannot be set in a file"),
        (
            "client-transport-security: {data-dir: x}",
            "\"client-transport-security.data-dir\" is in the wrong place: write it as data-dir",
        ),
        (
            "peer-transport-security: {cipher-suites: x}",
            "\"peer-transport-security.cipher-suites\" is in the wrong place: write it as cipher-suites",
        ),
        (
            "allowed-cn: x",
            "\"allowed-cn\" is in the wrong place: write it as \
             client-transport-security.allowed-cn or peer-transport-security.allowed-cn",
        ),
        ("token: x", "\"token\" is in the wrong place: write it as discovery-config.token"),
    ] {
        assert_refused(file, part);
    }
}

#[test]
fn errors_name_the_key() {
    for (file, part) in [
        ("peer-transport-security: 3", "peer-transport-security must be a mapping"),
        (
            "discovery-config: {token: t}",
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        ("heartbeat-interval: abc", "invalid value \"abc\" for heartbeat-interval: parse error"),
        ("heartbeat-interval: 5x", "invalid value \"5x\" for heartbeat-interval: parse error"),
        ("enable-v2: maybe", "invalid value \"maybe\" for enable-v2: parse error"),
        ("name: {a: b}", "name must be a string, a number, a boolean or a list of these"),
        ("- name", "the file must be a mapping"),
        ("[a]: b", "the file has a key that is not a string"),
        ("name: 'a' b", "line 1"),
        ("name: a\n---\nname: b", "more than one YAML document"),
        ("name: [", "q.yaml: "),
        ("election-timeout: 60000", "--election-timeout[60000ms] is too long"),
    ] {
        assert_refused(file, part);
    }
}

#[test]
fn errors_name_a_file_that_cannot_be_read() {
    let args = ["--config-file", "none.yaml"].map(OsString::from);
    let result = quorate::parse(args, [], |_| Err(io::Error::from(io::ErrorKind::NotFound)));
    let text = result.expect_err("refused").to_string();
    assert!(text.contains("none.yaml: entity not found"), "{text}");
}

#[test]
fn both_tls_sections_have_etcds_keys() {
    let group = "
  cert-file: c
  key-file: k
  client-cert-file: cc
  client-key-file: ck
  client-cert-auth: true
  trusted-ca-file: ca
  auto-tls: true
  allowed-hostname: [h, i]
  skip-client-san-verification: true
";
    let (config, warnings) = served(&format!(
        "client-transport-security:{group}peer-transport-security:{group}\
         listen-client-urls: https://127.0.0.1:1\nadvertise-client-urls: https://127.0.0.1:1\n\
         listen-peer-urls: https://127.0.0.1:2\ncipher-suites: \
         [TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305]\n\
         self-signed-cert-validity: 3\ntls-min-version: TLS1.2\n"
    ));
    let complete = Transport {
        cert_file: Some("c".into()),
        key_file: Some("k".into()),
        client_cert_file: Some("cc".into()),
        client_key_file: Some("ck".into()),
        client_cert_auth: true,
        trusted_ca_file: Some("ca".into()),
        crl_file: None,
        allowed_cns: vec![],
        allowed_hostnames: vec!["h".to_owned(), "i".to_owned()],
        auto: true,
        skip_client_san: true,
        skip_verify: false,
    };
    assert_eq!(config.tls.peers, complete);
    let client = Transport { skip_client_san: false, ..complete };
    assert_eq!(config.tls.clients, client);
    assert_eq!(
        config.tls.cipher_suites,
        ["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]
    );
    assert_eq!(config.tls.self_signed_years, 3);
    let warnings = warnings.join("\n");
    for part in [
        "--client-skip-client-san-verification has no effect",
        "ignoring client auto TLS since certs given",
        "ignoring peer auto TLS since certs given",
    ] {
        assert!(warnings.contains(part), "{warnings}");
    }
}
