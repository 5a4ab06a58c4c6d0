//! `-h`, `--help` and `quorate help`.

use std::ffi::OsString;

use clap::Command;
use quorate::Invocation;
use quorate_daemon::config::{self, UsageError};

fn parse(line: &str) -> Result<Invocation, UsageError> {
    let args = line.split_whitespace().map(OsString::from);
    quorate::parse(args, [], |_| panic!("no file is named"))
}

fn help(line: &str) -> String {
    match parse(line) {
        Ok(Invocation::Help(text)) => text,
        other => panic!("{line}: {other:?}"),
    }
}

/// All visible commands below `parent`, such as `util snapshot status`.
fn commands(parent: &Command) -> Vec<String> {
    let mut paths = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        paths.push(name.to_owned());
        paths.extend(commands(command).iter().map(|path| format!("{name} {path}")));
    }
    paths
}

#[test]
fn short_help_fits_on_one_screen() {
    let mut paths = commands(&quorate::command_line());
    paths.push(String::new());
    for path in paths {
        let text = help(&format!("{path} -h"));
        assert!(text.lines().count() <= 40, "{text}");
        assert!(text.lines().all(|line| line.len() <= 100), "{text}");
    }
}

#[test]
fn the_overview_lists_every_command_and_only_real_flags() {
    let (overview, full) = (help("-h"), help("--help"));
    for path in commands(&quorate::command_line()) {
        assert!(overview.contains(&format!("  quorate {path} ")), "{path}");
    }
    for word in overview.split_whitespace().filter(|word| word.starts_with("--")) {
        let flag = word.trim_end_matches('\'');
        assert!(flag == "--help" || full.contains(&format!(" {flag} ")), "{flag}");
    }
}

#[test]
fn the_help_command_prints_the_help_of_any_command() {
    assert_eq!(help("help"), help("-h"));
    for path in commands(&quorate::command_line()) {
        let text = help(&format!("help {path}"));
        assert!(text.contains(&format!("Usage: quorate {path}")), "{text}");
        assert_eq!(text, help(&format!("{path} --help")));
    }
    assert_eq!(help("help demo --cors"), help("help demo"));
    for line in ["help nope", "help util nope"] {
        let error = parse(line).expect_err("an unknown command");
        assert!(error.to_string().contains("'nope'"), "{error}");
    }
}

#[test]
fn advanced_flags_are_only_in_the_long_help() {
    assert!(!help("restore -h").contains("--backup-key-file"));
    assert!(help("restore --help").contains("--backup-key-file"));
}

#[test]
fn the_long_help_lists_compatibility_flags_last() {
    let text = help("--help");
    let (ours, compatibility) = text.split_once("\nCompatibility with etcd").expect("a heading");
    for flag in ["data-dir", "join", "backup-to", "cert-file", "unsafe-no-fsync"] {
        assert!(ours.contains(&format!("\n  --{flag} ")), "{flag}");
    }
    for flag in ["initial-cluster", "discovery", "discovery-srv", "proxy", "snapshot-count"] {
        assert!(compatibility.contains(&format!("\n  --{flag} ")), "{flag}");
    }
}

#[test]
fn old_command_names_are_hidden() {
    assert!(!help("util --help").contains("recover"));
    assert!(!help("util snapshot --help").contains("\n  restore"));
}

#[test]
fn each_flag_is_described_once() {
    let command = quorate::command_line();
    command.clone().debug_assert();
    let flags = config::GROUPS.iter().flat_map(|(_, flags)| *flags);
    for flag in flags {
        let named = |arg: &&clap::Arg| arg.get_long() == Some(flag.name);
        assert_eq!(command.get_arguments().filter(named).count(), 1);
    }
}

#[test]
fn a_renamed_client_explains_why_it_is_the_server() {
    let error = parse("get key").expect_err("a command of the client");
    assert!(error.to_string().contains("only if its name contains 'quoratectl'"), "{error}");
}
