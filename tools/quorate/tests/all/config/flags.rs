//! All flags, in all forms that etcd accepts.

use std::collections::BTreeSet;
use std::ffi::OsString;

use quorate::Invocation;
use quorate_daemon::config::{self, Config, Flag, Kind, UsageError};

fn parse(args: &[&str], env: &[(&str, &str)]) -> Result<Invocation, UsageError> {
    let env = env.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    quorate::parse(args.iter().map(OsString::from), env, |path| {
        panic!("nothing asked for {}", path.display())
    })
}

fn served(args: &[&str], env: &[(&str, &str)]) -> (Config, Vec<String>) {
    match parse(args, env) {
        Ok(Invocation::Serve(config, warnings)) => {
            (*config, warnings.iter().map(ToString::to_string).collect())
        }
        other => panic!("{args:?} {env:?}: {other:?}"),
    }
}

fn refusal(args: &[&str], env: &[(&str, &str)]) -> (String, u8) {
    match parse(args, env) {
        Err(error) => (error.to_string(), error.exit_code()),
        Ok(invocation) => panic!("{args:?} {env:?}: {invocation:?}"),
    }
}

/// A valid value of the flag, different from its default if possible.
fn sample(flag: &Flag) -> &'static str {
    match flag.name {
        "name" => "default",
        "data-dir" => "elsewhere",
        "auth-token" => "jwt,priv-key=k,sign-method=HS256",
        "listen-client-urls" | "listen-metrics-urls" => "http://127.0.0.1:7001",
        "listen-client-http-urls" => "http://127.0.0.1:7003",
        "advertise-client-urls" => "http://a.example:7001",
        "listen-peer-urls" => "http://127.0.0.1:7002",
        "initial-advertise-peer-urls" => "http://b.example:7002",
        "initial-cluster" => "default=http://localhost:2380,b=http://b.example:2380",
        "heartbeat-interval" => "50",
        "client-threads" | "restore-at" | "restore-timeline" => "3",
        "restore-leased-keys" => "omit",
        "restore-requested-at" => "2026-12-24T18:30:00Z",
        "log-level" => "warn",
        "log-outputs" => "stdout",
        "auto-compaction-retention" => "8",
        "auto-compaction-mode" => "revision",
        "election-timeout" => "2000",
        "distributed-tracing-address" => "a.example:1",
        "discovery" => "http://d.example/token",
        "proxy" => "off",
        "tls-min-version" => "TLS1.3",
        "tls-max-version" => "TLS1.2",
        "cipher-suites" => "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        _ => match flag.kind {
            Kind::Text | Kind::Format(_) | Kind::File | Kind::List | Kind::Urls => "x",
            Kind::Bool => match flag.default {
                "true" => "false",
                _ => "true",
            },
            Kind::Uint | Kind::Uint32 | Kind::Units(_) | Kind::Int | Kind::Legacy => "7",
            Kind::Size | Kind::SignedSize => "2MiB",
            Kind::Duration | Kind::StrictDuration => "1m30s",
            Kind::Choice(words) => words[words.len() - 1],
        },
    }
}

/// Other flags that the flag requires, or without which it causes a warning.
fn companions(flag: &Flag) -> Vec<&'static str> {
    let https = "--listen-client-urls=https://127.0.0.1:1";
    let advertised = "--advertise-client-urls=http://a.example:1";
    let peers = "--listen-peer-urls=https://127.0.0.1:2";
    match flag.name {
        "listen-client-urls" => vec![advertised],
        "cert-file" => vec![https, advertised, "--key-file=k"],
        "key-file" => vec![https, advertised, "--cert-file=c"],
        "client-cert-auth" | "trusted-ca-file" => {
            vec![https, advertised, "--cert-file=c", "--key-file=k"]
        }
        "auto-tls" => vec![https, advertised],
        "client-cert-file" => vec!["--client-key-file=k"],
        "client-key-file" => vec!["--client-cert-file=c"],
        "peer-cert-file" => vec![peers, "--peer-key-file=k"],
        "peer-key-file" => vec![peers, "--peer-cert-file=c"],
        "peer-client-cert-auth" | "peer-trusted-ca-file" => {
            vec![peers, "--peer-cert-file=c", "--peer-key-file=k"]
        }
        "peer-auto-tls" => vec![peers],
        "peer-client-cert-file" => vec!["--peer-client-key-file=k"],
        "peer-client-key-file" => vec!["--peer-client-cert-file=c"],
        "backup-key-file" | "backup-interval" | "backup-retention" => vec!["--backup-to=b"],
        "audit-log-prefixes" | "audit-log-max-bytes" => vec!["--audit-log=a"],
        "force-new-cluster-despite-leader" => vec!["--force-new-cluster"],
        "join" => vec!["--join-secret-file=s"],
        "join-secret-file" => vec!["--join=x"],
        "cluster-size" | "shutdown-wait" => vec!["--join=x", "--join-secret-file=s"],
        "restore-if-empty" => vec!["--join=x", "--join-secret-file=s", "--backup-to=b"],
        "restore-from" => vec!["--join=x", "--join-secret-file=s", "--restore-at=1"],
        "restore-at" => vec!["--join=x", "--join-secret-file=s", "--restore-from=b"],
        "restore-timeline" | "restore-leased-keys" | "restore-requested-at" => {
            vec!["--join=x", "--join-secret-file=s", "--restore-from=b", "--restore-at=1"]
        }
        "discovery-srv-name" => vec!["--discovery-srv=d.example"],
        "discovery-token" => vec!["--discovery-endpoints=d:1"],
        "discovery-endpoints" => vec!["--discovery-token=t"],
        "discovery-insecure-transport"
        | "discovery-insecure-skip-tls-verify"
        | "discovery-cert"
        | "discovery-key"
        | "discovery-cacert"
        | "discovery-user"
        | "discovery-password" => {
            vec!["--discovery-token=t", "--discovery-endpoints=d:1"]
        }
        "distributed-tracing-address"
        | "distributed-tracing-service-name"
        | "distributed-tracing-instance-id"
        | "distributed-tracing-sampling-rate" => vec!["--enable-distributed-tracing"],
        _ => vec![],
    }
}

/// The settings with only the companions of a flag, if they are valid.
fn without(flag: &Flag) -> Option<Config> {
    match parse(&companions(flag), &[]) {
        Ok(Invocation::Serve(config, _)) => Some(*config),
        _ => None,
    }
}

#[test]
fn every_flag_is_accepted_in_all_forms_and_from_its_variable() {
    for flag in config::flags().filter(|flag| flag.name != "config-file") {
        let (name, value) = (flag.name, sample(flag));
        let serve = |flag_args: &[&str], env: &[(&str, &str)]| {
            let args: Vec<_> = flag_args.iter().copied().chain(companions(flag)).collect();
            parse(&args, env)
        };
        let first = serve(&[&format!("--{name}={value}")], &[]);
        assert!(first.is_ok(), "{name}: {first:?}");
        assert_eq!(serve(&[&format!("-{name}={value}")], &[]), first, "{name}");
        if flag.is_boolean() {
            let bare = serve(&[&format!("--{name}")], &[]);
            assert_eq!(serve(&[&format!("-{name}")], &[]), bare, "{name}");
            assert_eq!(serve(&[&format!("--{name}=true")], &[]), bare, "{name}");
        } else {
            assert_eq!(serve(&[&format!("--{name}"), value], &[]), first, "{name}");
            assert_eq!(serve(&[&format!("-{name}"), value], &[]), first, "{name}");
        }
        assert_eq!(serve(&[], &[(&flag.variable(), value)]), first, "{name}");
        if let Some(older) = flag.older_name {
            assert_eq!(serve(&[&format!("--{older}={value}")], &[]), first);
            let variable = format!("ETCD_{}", older.replace('-', "_").to_uppercase());
            assert_eq!(serve(&[], &[(&variable, value)]), first, "{variable}");
        }
    }
}

#[test]
fn a_flag_has_an_effect_or_causes_one_warning() {
    // CONFIG-1.
    let (unset, _) = served(&[], &[]);
    // Their samples are equal to their defaults.
    let unchanged = ["name", "logger", "proxy"];
    for flag in config::flags().filter(|flag| flag.name != "config-file") {
        let given = format!("--{}={}", flag.name, sample(flag));
        let args: Vec<_> =
            [given.as_str(), given.as_str()].into_iter().chain(companions(flag)).collect();
        let (config, warnings) = served(&args, &[]);
        if flag.has_effect {
            assert_eq!(warnings, [""; 0], "{given}");
            if let Some(without) = without(flag) {
                assert_eq!(config == without, unchanged.contains(&flag.name), "{given}");
            }
        } else {
            let effect =
                if flag.name == "wal-dir" { "does not move the log" } else { "has no effect" };
            let warning = format!("--{} {effect}: {}", flag.name, flag.doc);
            // Each value is the default of some etcd version.
            let expected = (flag.name != "pre-vote").then_some(warning);
            assert_eq!(warnings, expected.into_iter().collect::<Vec<_>>());
            // This one only serves to lock etcd out.
            assert_eq!(config == unset, flag.name != "wal-dir", "{given}");
        }
    }
}

#[test]
fn names_are_unique_and_defaults_are_valid() {
    // FLAG-1, FLAG-2.
    let mut names = BTreeSet::new();
    for flag in config::flags() {
        for name in [flag.name].into_iter().chain(flag.older_name) {
            assert!(names.insert(name), "{name} has two rows");
        }
        assert!(!flag.doc.is_empty(), "{}", flag.name);
        if !flag.default.is_empty() {
            let given = format!("--{}={}", flag.name, flag.default);
            let args: Vec<_> = [given.as_str()].into_iter().chain(companions(flag)).collect();
            // Refused only if the companions alone are refused, too.
            match parse(&args, &[]) {
                Ok(Invocation::Serve(config, warnings)) => {
                    assert_eq!(Some(*config), without(flag), "the default of {}", flag.name);
                    assert!(warnings.is_empty(), "{given}: {warnings:?}");
                }
                other => assert!(without(flag).is_none(), "{}: {other:?}", flag.name),
            }
        }
    }
}

#[test]
fn defaults_of_other_releases_of_etcd_cause_no_warning() {
    for given in [
        "--snapshot-count=100000",
        "--snapshot-count=10_000",
        "--pre-vote=false",
        "--v2-deprecation=not-yet",
        "--v2-deprecation=write-only",
    ] {
        assert_eq!(served(&[given], &[]).1, [""; 0], "{given}");
    }
}

#[test]
fn invalid_flags_have_gos_errors() {
    for (args, first_line) in [
        (&["--nope"][..], "flag provided but not defined: -nope"),
        (&["-nope=1"], "flag provided but not defined: -nope"),
        (&["--version=false", "-x"], "flag provided but not defined: -x"),
        (&["---name", "x"], "bad flag syntax: ---name"),
        (&["--=x"], "bad flag syntax: --=x"),
        (&["--name"], "flag needs an argument: -name"),
        (
            &["--enable-v2=maybe"],
            "invalid boolean value \"maybe\" for -enable-v2: parse error: must be true or false",
        ),
        (
            &["--version=junk"],
            "invalid boolean value \"junk\" for -version: parse error: must be true or false",
        ),
        (
            &["--heartbeat-interval", "abc"],
            "invalid value \"abc\" for flag -heartbeat-interval: parse error",
        ),
        (&["--max-txn-ops", "-1"], "invalid value \"-1\" for flag -max-txn-ops: parse error"),
        (
            &["--max-concurrent-streams=4294967296"],
            "invalid value \"4294967296\" for flag -max-concurrent-streams: value out of range",
        ),
        (
            &["--grpc-keepalive-min-time", "5"],
            "invalid value \"5\" for flag -grpc-keepalive-min-time: \
             time: missing unit in duration \"5\": write 5s, 5m, 5h or 5d",
        ),
        (
            &["--initial-cluster-state", "foo"],
            "invalid value \"foo\" for flag -initial-cluster-state: must be one of: new, existing",
        ),
        (
            &["--listen-client-urls", "http://127.0.0.1"],
            "invalid value \"http://127.0.0.1\" for flag -listen-client-urls: \
             URL address does not have the form \"host:port\": http://127.0.0.1",
        ),
    ] {
        let (text, code) = refusal(args, &[]);
        assert_eq!((text.lines().next(), code), (Some(first_line), 2));
        assert!(text.contains("Usage:"), "{text}");
    }
}

#[test]
fn a_typo_gets_a_suggestion() {
    let (text, _) = refusal(&["--listen-client-url=http://127.0.0.1:1"], &[]);
    let line =
        "flag provided but not defined: -listen-client-url; did you mean --listen-client-urls?";
    assert_eq!(text.lines().next(), Some(line));
    let (_, warnings) = served(&[], &[("ETCD_DATADIR", "x")]);
    let warning = "unrecognized environment variable ETCD_DATADIR; did you mean ETCD_DATA_DIR?";
    assert_eq!(warnings, [warning]);
}

#[test]
fn a_variable_with_a_misspelt_prefix_gets_a_suggestion() {
    for (name, value, meant) in [
        ("CONSOLE", "read", "ETCD_CONSOLE"),
        ("ETC_CONSOLE", "read", "ETCD_CONSOLE"),
        ("ECTD_NAME", "m1", "ETCD_NAME"),
        ("INITIAL_CLUSTER", "a=http://a:1", "ETCD_INITIAL_CLUSTER"),
    ] {
        let (_, warnings) = served(&[], &[(name, value)]);
        let expected = format!("ignoring environment variable {name}; did you mean {meant}?");
        assert_eq!(warnings, [expected]);
    }
    for (name, value) in [
        ("CONSOLE", "/dev/console"),
        ("CONSOLE_FONT", "read"),
        ("NAME", "host"),
        ("LOG_LEVEL", "debug"),
        ("LISTEN_PID", "7"),
        ("ETC_DIR", "/etc"),
        ("ETCD2_NAME", "old"),
        ("ETCDCTL_ENDPOINTS", "a:1"),
        ("_", "/usr/bin/quorate"),
    ] {
        assert_eq!(served(&[], &[(name, value)]).1, [""; 0], "{name}");
    }
}

#[test]
fn unknown_commands_get_a_hint_after_etcds_error() {
    for (word, hint) in [
        ("foo", ""),
        ("restor", "Did you mean 'quorate restore'? "),
        ("status", "Did you mean 'quoratectl status'? "),
    ] {
        let expected = format!(
            "error verifying flags, '{word}' is not a valid flag. See 'quorate --help'.\n\
             {hint}Run 'quorate help' for a list of commands.\n"
        );
        assert_eq!(refusal(&[word], &[]), (expected, 1));
    }
}

#[test]
fn util_does_not_suggest_hidden_commands() {
    let (text, _) = refusal(&["util", "restore"], &[]);
    assert!(text.contains("`quorate restore`"), "{text}");
    let (text, _) = refusal(&["util", "force-new-clutser"], &[]);
    assert!(text.contains("unrecognized") && !text.contains("force-new-cluster"), "{text}");
}

#[test]
fn the_stall_timeout_needs_a_unit() {
    let migrate = |timeout| parse(&["migrate", "--from=a:1", "--to=b:1", timeout], &[]);
    assert_eq!(migrate("--stall-timeout=5m").unwrap(), migrate("--stall-timeout=300s").unwrap());
    assert!(migrate("--stall-timeout=300").unwrap_err().to_string().contains("missing unit"));
    assert!(migrate("--stall-timeout=0").is_err());
}

#[test]
fn every_size_accepts_units() {
    for flag in config::flags().filter(|flag| flag.name.ends_with("-bytes")) {
        let serve = |value: &str| served(&companions(flag), &[(&flag.variable(), value)]);
        assert_eq!(serve("8MB"), serve("8000000"), "{}", flag.name);
        assert_eq!(serve("8MiB"), serve("8388608"), "{}", flag.name);
        assert_eq!(serve("8Mi"), serve("8388608"), "{}", flag.name);
    }
    let verify = |rate| parse(&["migrate", "--from=a:1", "--to=b:1", "--verify", rate], &[]);
    assert_eq!(verify("--verify-rate=1Mi").unwrap(), verify("--verify-rate=1048576").unwrap());
    assert!(verify("--verify-rate=3").is_err());
    let etcdutl = "etcdutl snapshot restore f --initial-memory-map-size=8Gi".split(' ');
    quorate_util::etcdutl::command_line().try_get_matches_from(etcdutl).unwrap();
    let ctl = "quoratectl get k --max-request-bytes=8Mi --max-recv-bytes=8MB".split(' ');
    quorate_ctl::command_line().try_get_matches_from(ctl).unwrap();
}

#[test]
fn a_tiny_size_never_passes_in_silence() {
    for flag in config::flags().filter(|flag| flag.name.ends_with("-bytes")) {
        let text = match parse(&companions(flag), &[(&flag.variable(), "512")]) {
            Ok(Invocation::Serve(_, warnings)) => warnings.concat(),
            other => other.unwrap_err().to_string(),
        };
        assert!(text.contains(flag.name), "{}: {text}", flag.name);
    }
    assert!(refusal(&["--memory-limit-bytes=512"], &[]).0.contains("is only 512 bytes"));
    assert!(served(&["--quota-backend-bytes=8"], &[]).1[0].contains("is only 8 bytes"));
}

#[test]
fn a_choice_ignores_case_and_its_error_lists_the_valid_words() {
    let others = ["log-level", "auto-compaction-mode"];
    for flag in config::flags() {
        if !matches!(flag.kind, Kind::Choice(_) | Kind::Bool) && !others.contains(&flag.name) {
            continue;
        }
        let word = sample(flag);
        let serve = |value: &str| parse(&companions(flag), &[(&flag.variable(), value)]);
        assert_eq!(serve(&word.to_uppercase()), serve(word), "{}", flag.name);
        assert_eq!(serve(&word.to_lowercase()), serve(word), "{}", flag.name);
        let error = serve("other").unwrap_err().to_string();
        assert!(error.contains(word), "{error}");
    }
    assert!(refusal(&["--tls-min-version=other"], &[]).0.contains("TLS1.3"));
    let min_version = |flag| served(&[flag], &[]).0.tls.min_version;
    assert_eq!(min_version("--tls-min-version=tls1.3"), min_version("--tls-min-version=TLS1.3"));
    let suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let (config, _) = served(&["--cipher-suites", &suite.to_lowercase()], &[]);
    assert_eq!(config.tls.cipher_suites, [suite]);
    assert!(refusal(&["--cipher-suites=other"], &[]).0.contains(suite));
}

#[test]
fn a_choice_without_a_default_may_be_empty() {
    assert_eq!(served(&["--restore-leased-keys="], &[]), served(&[], &[]));
    assert_eq!(served(&["--console=write", "--console="], &[]), served(&[], &[]));
}

#[test]
fn every_choice_of_a_command_ignores_case() {
    let mut pending = vec![quorate_ctl::command_line(), quorate_util::etcdutl::command_line()];
    pending.extend(quorate::command_line().get_subcommands().cloned());
    while let Some(command) = pending.pop() {
        for arg in command.get_arguments() {
            let words = arg.get_possible_values();
            let is_choice = !words.is_empty() && words.iter().all(|word| word.get_name() != "true");
            assert!(!is_choice || arg.is_ignore_case_set(), "{command}: {}", arg.get_id());
        }
        pending.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn other_arguments_have_etcds_errors() {
    for args in [&["--", "foo"][..], &["--enable-v2", "foo"], &["--name", "a", "foo"]] {
        let expected = "error verifying flags, 'foo' is not a valid flag. See 'quorate --help'.\n";
        assert_eq!(refusal(args, &[]), (expected.to_owned(), 1));
    }
    assert!(refusal(&["-", "foo"], &[]).0.contains("'-' is not a valid flag"));
    assert!(refusal(&["gateway", "start"], &[]).0.contains("Quorate has no command 'gateway'"));
    assert_eq!(served(&["--name", "a", "--"], &[]).0.member.name, "a");
    assert_eq!(
        served(&["--name", "a", "--name", "b"], &[]).0.member.name,
        "b",
        "the last one holds"
    );
    assert_eq!(
        served(&["--name", "--debug"], &[]).0.member.name,
        "--debug",
        "a value may begin so"
    );
}

#[test]
fn a_replaced_default_yields_to_flags_and_variables() {
    let default = ("QUORATE_DEFAULT_NAME", "a");
    assert_eq!(served(&[], &[default]).0.member.name, "a");
    assert_eq!(served(&["--name=b"], &[default]).0.member.name, "b");
    let (config, warnings) = served(&[], &[default, ("ETCD_NAME", "c")]);
    assert_eq!((&*config.member.name, warnings.len()), ("c", 0));
    let (text, _) = refusal(&[], &[("QUORATE_DEFAULT_CONSOLE", "on")]);
    assert!(text.contains("for QUORATE_DEFAULT_CONSOLE"), "{text}");
}

#[test]
fn a_setting_cannot_be_both_a_flag_and_a_variable() {
    let (text, code) = refusal(&["--name", "b"], &[("ETCD_NAME", "a")]);
    assert_eq!(
        text,
        "error verifying flags, conflicting environment variable \"ETCD_NAME\" is shadowed by \
         corresponding command-line flag (either unset environment variable or disable flag). \
         See 'quorate --help'.\n"
    );
    assert_eq!(code, 1);
    assert_eq!(served(&["--name", "b"], &[("ETCD_NAME", "")]).0.member.name, "b", "empty is unset");
    let (text, code) = refusal(&[], &[("ETCD_HEARTBEAT_INTERVAL", "abc")]);
    assert!(text.contains("invalid value \"abc\" for ETCD_HEARTBEAT_INTERVAL: parse error"));
    assert_eq!(code, 1);
    let (_, warnings) =
        served(&[], &[("ETCD_FOO", "1"), ("PATH", "/bin"), ("ETCDCTL_API", "3"), ("XETCD_A", "1")]);
    assert_eq!(warnings, ["unrecognized environment variable ETCD_FOO"]);
}

#[test]
fn help_and_version_take_precedence() {
    assert_eq!(parse(&["--version", "--name", "x"], &[]), Ok(Invocation::Version));
    assert_eq!(parse(&["-version=true", "foo"], &[("ETCD_NAME", "a")]), Ok(Invocation::Version));
    for args in [&["--help", "--nope"][..], &["--name", "x", "-help"]] {
        let Ok(Invocation::Help(text)) = parse(args, &[]) else { panic!("{args:?} is no help") };
        for flag in config::flags() {
            assert!(text.contains(&format!("  --{} ", flag.name)), "{} is not in it", flag.name);
        }
    }
    let lines: Vec<_> = config::version::text().lines().map(str::to_owned).collect();
    assert_eq!(lines[0], "etcd Version: 3.7.1");
    let names: Vec<_> = lines.iter().filter_map(|line| Some(line.split_once(": ")?.0)).collect();
    assert_eq!(names[1..], ["Git SHA", "Go Version", "Go OS/Arch", "Quorate Version"]);
}

#[test]
fn util_has_its_own_arguments() {
    let verify = quorate_util::UtilCommand::Verify { data_dir: "some/dir".into() };
    assert_eq!(parse(&["util", "verify", "some/dir"], &[]), Ok(Invocation::Util(verify.into())));
    let Ok(Invocation::Help(text)) = parse(&["util", "--help"], &[]) else { panic!("no help") };
    assert!(text.contains("Usage: quorate util <COMMAND>") && text.contains("verify"), "{text}");
    let Ok(Invocation::Help(text)) = parse(&["util", "import", "--help"], &[]) else {
        panic!("no help")
    };
    assert!(text.contains("etcd's data directory, or a snapshot"), "{text}");
    for args in [&["util"][..], &["util", "verify"], &["util", "nope"]] {
        assert_eq!(refusal(args, &[]).1, 2, "{args:?}");
    }
}

#[cfg(unix)]
#[test]
fn invalid_utf8_is_refused() {
    use std::os::unix::ffi::OsStringExt as _;
    let junk = || OsString::from_vec(vec![b'-', 0xff]);
    let no_file = |_: &std::path::Path| panic!("no file was named");
    let error = quorate::parse([junk()], [], no_file).expect_err("refused");
    assert!(error.to_string().contains("is not UTF-8"));
    let env = [(OsString::from("ETCD_NAME"), junk())];
    let error = quorate::parse([], env, no_file).expect_err("refused");
    assert!(error.to_string().contains("the value of ETCD_NAME is not UTF-8"));
}
