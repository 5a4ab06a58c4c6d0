//! Tests of command names and help.

use super::*;

fn parse_line(line: &str) -> Result<Cli, clap::Error> {
    let words = ["quoratectl"].into_iter().chain(line.split_whitespace());
    parse(words.map(OsString::from).collect())
}

/// The help, version or error that a command line prints.
fn output(line: &str) -> String {
    match parse_line(line) {
        Ok(_) => panic!("`{line}` would run a command"),
        Err(error) => error.render().to_string(),
    }
}

#[test]
fn version_flag_prints_the_version() {
    let expected = concat!("quoratectl ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(output("--version"), expected);
}

#[test]
fn old_names_are_accepted_but_not_listed() {
    for (parent, name) in [("cluster", "status"), ("snapshot", "restore")] {
        assert!(parse_line(&format!("{parent} {name}")).is_ok());
        let help = output(&format!("{parent} --help"));
        assert!(!help.contains(&format!("\n  {name} ")), "{help}");
    }
}

#[test]
fn abbreviations_that_are_unique_in_etcdctl_select_the_same_command() {
    let names = "alarm auth check compaction completion defrag del downgrade elect endpoint get \
                 lease lock make-mirror member move-leader options put role snapshot txn user \
                 version watch";
    for name in names.split(' ') {
        for prefix in (1..=name.len()).map(|length| &name[..length]) {
            let candidates = names.split(' ').filter(|other| other.starts_with(prefix));
            if candidates.count() == 1 {
                assert_eq!(
                    output(&format!("{prefix} -h")),
                    output(&format!("{name} -h"))
                );
            }
        }
    }
    assert_eq!(output("s s -h"), output("snapshot save -h"));
}

#[test]
fn typo_suggestions_omit_hidden_commands_and_aliases() {
    for (line, hidden) in [
        ("stauts", "'t'"),
        ("stauts", "'s'"),
        ("dox", "'do'"),
        ("snapshot svae", "'s'"),
        ("s restoer", "'restore'"),
        ("cluster rolout", "'rollout'"),
        ("--user tenant cluster stauts", "'status'"),
    ] {
        let error = output(line);
        assert!(error.contains("unrecognized subcommand"), "{error}");
        assert!(!error.contains(hidden), "{error}");
    }
    assert!(output("stauts").contains("'status'"));
    assert!(output("tenant restoer").contains("'restore'"));
}
