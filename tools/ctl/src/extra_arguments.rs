//! What etcdctl does with more arguments than a command takes: it has an error text for most
//! commands, and ignores them for the others. There, we print a warning.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;

const ID: &str = "extra";

/// Commands that run despite extra arguments.
const IGNORING: [&str; 11] = [
    "check datascale",
    "check perf",
    "defrag",
    "downgrade cancel",
    "endpoint hashkv",
    "endpoint health",
    "endpoint status",
    "lease list",
    "member list",
    "options",
    "version",
];

/// The error text of a command such as `lease grant`, if it has one.
fn error_text(path: &str) -> Option<String> {
    let text = match path {
        "alarm list" | "alarm disarm" => &format!("{path} command accepts no arguments"),
        "auth enable" | "auth disable" | "auth status" => {
            &format!("{path} command does not accept any arguments")
        }
        "compaction" | "lease revoke" | "move-leader" => {
            &format!("{path} command needs 1 argument")
        }
        "downgrade enable" | "downgrade validate" | "member add" => "too many arguments",
        "lease grant" => "lease grant command needs TTL argument",
        "lease timetolive" | "lease keep-alive" => {
            &format!("{path} command needs lease ID as argument")
        }
        "make-mirror" => "make-mirror takes one destination argument",
        "member remove" | "member update" | "member promote" => "member ID is not provided",
        "role list" | "user list" => &format!("{path} command requires no arguments"),
        "role add" | "role delete" | "role get" => {
            &format!("{path} command requires role name as its argument")
        }
        "snapshot save" => "snapshot save expects one argument <filename>",
        "txn" => "txn command does not accept argument",
        "user add" | "user delete" | "user get" | "user passwd" => {
            &format!("{path} command requires user name as its argument")
        }
        "user grant-role" => "user grant command requires user name and role name as its argument",
        "user revoke-role" => "user revoke-role requires user name and role name as its argument",
        _ => return None,
    };
    Some(text.to_owned())
}

/// Makes the subcommands of `command` collect extra arguments for [`check`]. `parent` has the names
/// of the commands that lead to them, each followed by a space.
pub(crate) fn accept(command: Command, parent: &str) -> Command {
    command.mut_subcommands(|command| {
        let path = format!("{parent}{}", command.get_name());
        if error_text(&path).is_some() || IGNORING.contains(&&path[..]) {
            command.arg(Arg::new(ID).num_args(1..).hide(true))
        } else {
            accept(command, &format!("{path} "))
        }
    })
}

/// Checks the arguments that [`accept`] has collected from `line`.
pub(crate) fn check(mut matches: &ArgMatches, line: &[OsString]) -> Result<(), Failure> {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    let path = names.join(" ");
    if path == "watch" && line.iter().position(|word| word == "--") == Some(line.len() - 1) {
        let text = "bad number of arguments (found separator --, but no commands)";
        return Err(Failure::arguments(text));
    }
    let Ok(Some(extra)) = matches.try_get_many::<String>(ID) else {
        return Ok(());
    };
    let Some(mut text) = error_text(&path) else {
        note!("warning: {path} takes no arguments, and ignores them");
        return Ok(());
    };
    if path == "member add" {
        let urls = extra.filter(|word| word.to_lowercase().starts_with("http"));
        text.extend(urls.map(|url| format!(", did you mean --peer-urls={url}")));
    }
    Err(Failure::arguments(text))
}
