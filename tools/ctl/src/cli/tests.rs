//! Tests of command names and help.

use super::*;
use crate::help::GROUPS;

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

#[tokio::test]
async fn an_invalid_choice_lists_the_valid_words() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap();
    for (line, choices) in [
        ("get k --write-out=x", "simple, json, fields, table or protobuf"),
        ("get k --consistency=x", "l or s"),
        ("get k --order=x", "ASCEND or DESCEND"),
        ("get k --sort-by=x", "CREATE, KEY, MODIFY, VALUE or VERSION"),
        ("member list --consistency=x", "l or s"),
        ("check perf --load=x", "s, m, l or xl"),
        ("role grant-permission r x k", "read, write or readwrite"),
    ] {
        let cli = parse_line(&format!("--endpoints={endpoint} {line}")).unwrap();
        let text = cli.run().await.unwrap_err().text;
        assert!(text.ends_with(&format!(": expected {choices}")), "{line}: {text}");
    }
}

#[test]
fn snapshot_restore_of_etcdctl_is_accepted_but_not_listed() {
    assert!(parse_line("snapshot restore file").is_ok());
    let help = output("snapshot --help");
    assert!(!help.contains("\n  restore "), "{help}");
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
                assert_eq!(output(&format!("{prefix} -h")), output(&format!("{name} -h")));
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
        ("--user snapshot cluster rolout", "'rollout'"),
    ] {
        let error = output(line);
        assert!(error.contains("unrecognized subcommand"), "{error}");
        assert!(!error.contains(hidden), "{error}");
    }
    assert!(output("stauts").contains("'status'"));
    assert!(output("backup stauts").contains("'status'"));
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let root = command();
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let mut names: Vec<_> = visible.map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|group| group.1).copied().collect();
    names.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, names);
    let short = output("-h");
    let long = output("--help");
    for name in names {
        assert!(short.contains(name), "{name}: {short}");
        assert!(long.contains(&format!("\n  {name}  ")), "{name}: {long}");
    }
}

#[test]
fn short_help_fits_on_one_screen() {
    let root = command();
    let mut pending = vec![(String::new(), &root)];
    let mut oversized = String::new();
    while let Some((path, command)) = pending.pop() {
        let help = output(&format!("{path} -h"));
        assert!(help.contains("-h, --help"), "{help}");
        if help.lines().count() > 40 || help.lines().any(|line| line.chars().count() > 100) {
            oversized += &help;
        }
        for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
            pending.push((format!("{path} {}", child.get_name()), child));
        }
    }
    assert!(oversized.is_empty(), "{oversized}");
}

#[test]
fn restore_points_to_the_server_command() {
    let text = output("restore");
    assert!(text.contains("`quorate restore`"), "{text}");
    assert!(!text.contains("recover"), "{text}");
}
