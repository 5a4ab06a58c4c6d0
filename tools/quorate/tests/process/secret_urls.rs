//! No message has the login or the query of a URL (REDACT-1).

use std::ffi::OsString;

use quorate::Invocation;
use quorate_daemon::config::flags;
use quorate_testkit::{Port, program, run};
use serde_json::json;

use crate::new_member;

const SECRET: &str = "hunter2";
const URLS: [&str; 2] = ["https://ann:hunter2@a.invalid:1/p", "https://a.invalid:1/p?sig=hunter2"];

/// Settings whose values are names or keys, are never printed, or have a test below.
const ACCEPTING: &str = "audit-log-prefixes client-cert-allowed-cn discovery discovery-endpoints \
    discovery-password discovery-proxy discovery-token discovery-user from-user initial-cluster \
    initial-cluster-token lost name peer-cert-allowed-cn prefix stop to-user v2-hidden v2-prefix";

/// Checks that a setting is refused or may have a secret, and that no message shows it.
fn check(name: &str, arguments: &[String], variables: &[(OsString, OsString)]) {
    let arguments_os = arguments.iter().map(OsString::from);
    let no_file = |_: &_| Err(std::io::ErrorKind::NotFound.into());
    let text = match quorate::parse(arguments_os, variables.to_vec(), no_file) {
        Err(error) => error.to_string(),
        Ok(invocation) => {
            let is_known = ACCEPTING.split(' ').any(|known| known == name);
            assert!(is_known, "{arguments:?} {variables:?} is accepted");
            match invocation {
                Invocation::Serve(_, warnings) => warnings.concat(),
                _ => String::new(),
            }
        }
    };
    assert!(!text.contains(SECRET), "{arguments:?}: {text}");
}

#[test]
fn every_setting_of_the_server_refuses_or_hides_a_secret_url() {
    for flag in flags() {
        for url in URLS {
            check(flag.name, &[format!("--{}={url}", flag.name)], &[]);
            check(flag.name, &[], &[(flag.variable().into(), url.into())]);
        }
    }
}

/// `path` has the names that lead to `command`.
fn check_command(path: &[String], command: &clap::Command) {
    for target in command.get_arguments() {
        for url in URLS {
            let mut arguments = path.to_vec();
            for argument in command.get_arguments() {
                let value = if argument == target { url } else { "a" };
                if argument == target || argument.is_required_set() {
                    let flag = argument.get_long().map(|name| format!("--{name}="));
                    arguments.push(flag.unwrap_or_default() + value);
                }
            }
            check(target.get_long().unwrap_or_default(), &arguments, &[]);
        }
    }
    for subcommand in command.get_subcommands() {
        check_command(&[path, &[subcommand.get_name().to_owned()]].concat(), subcommand);
    }
}

#[test]
fn every_argument_of_a_command_refuses_or_hides_a_secret_url() {
    for command in quorate::command_line().get_subcommands() {
        check_command(&[command.get_name().to_owned()], command);
    }
    for url in URLS {
        let text = run(program("etcdutl").args(["snapshot", "status", url])).failure();
        assert!(text.contains("***") && !text.contains(SECRET), "{text}");
    }
}

#[test]
fn usage_errors_hide_a_secret_url() {
    for name in ["quoratectl", "etcdutl"] {
        for url in URLS {
            let text = run(program(name).args(["status", url])).failure();
            assert!(!text.contains(SECRET), "{text}");
            let text = run(program(name).arg(url)).failure();
            assert!(text.contains("***") && !text.contains(SECRET), "{text}");
        }
    }
    for flag in ["--advertise-client-urls=", "--initial-cluster=m1="] {
        check("", &[format!("{flag}http://ann:{SECRET},rest@a.invalid:1")], &[]);
    }
}

#[test]
fn commands_hide_a_secret_url_in_the_settings_of_the_server() {
    let member = new_member();
    std::fs::create_dir(member.data_dir()).unwrap();
    for variable in ["ETCD_BACKUP_TO", "ETCD_JOIN", "ETCD_INITIAL_CLUSTER", "ETCD_CONFIG_FILE"] {
        for (command, url) in ["rescue", "restore"].into_iter().zip(URLS) {
            let mut quorate = program("quorate");
            quorate.args([command, "--data-dir"]).arg(member.data_dir()).env(variable, url);
            let text = run(&mut quorate).failure();
            assert!(!text.contains(SECRET), "{text}");
        }
    }
}

#[test]
fn the_log_hides_the_secrets_of_a_discovery_service() {
    let closed = Port::reserve();
    let address = format!("ann:{SECRET}@127.0.0.1:{}", closed.number);
    for flags in [
        format!("--discovery=http://{address}/token --discovery-proxy=http://{address}"),
        format!("--discovery-token=t --discovery-endpoints=http://{address}?{SECRET}"),
        format!("--discovery-token=t --discovery-endpoints={address},{address}"),
    ] {
        let mut member = new_member();
        member.initial_cluster.clear();
        member.start(&flags.split(' ').chain(["--log-level=debug"]).collect::<Vec<_>>());
        member.process().wait_for_log("error connecting to discovery service");
        member.kill();
        assert!(!member.log().contains(SECRET), "{}", member.log());
    }
}

#[test]
fn the_logs_hide_the_secrets_of_a_rejected_peer_url_but_not_a_name() {
    let mut member = new_member();
    let path = member.path("audit.log");
    member.start(&[&format!("--audit-log={}", path.display())]);
    member.wait_ready();
    for url in URLS {
        let request = json!({"peerURLs": [url]});
        member.try_call("cluster/member/add", request.clone()).unwrap_err();
        let headers = [("Content-Type", "application/json")];
        member.http("POST", "/v2/members", &headers, &request.to_string());
    }
    let role = "sip:ann@example.com";
    member.call("auth/role/add", json!({"name": role}));
    member.stop();
    for log in [std::fs::read_to_string(path).unwrap(), member.log()] {
        assert!(log.contains("https://***@a.invalid:1/p") && log.contains(role), "{log}");
        assert!(!log.contains(SECRET), "{log}");
    }
}
