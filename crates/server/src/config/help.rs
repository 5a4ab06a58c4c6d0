//! The output of `--help`, generated from the table of flags.

use clap::{Command, CommandFactory as _};

use super::flags::Flag;
use super::table::{GROUPS, INERT};
use super::util::Util;

const USAGE: &str = "\
Usage:

  quorate [flags]
    Start a server.

  quorate demo [flags]
    Run three members with sample data on this machine, until you press q.

  quorate --version
    Print the versions.

  quorate -h | --help
    Print this help.

  quorate --config-file FILE
    Read all settings from a YAML or JSON file. Other flags and ETCD_* variables are then ignored.

  quorate migrate --from URLS
    Copy a running etcd into a new cluster, and follow it until clients switch.

  quorate restore --from URL [--at TIME|REVISION]
    Make a data directory from a continuous backup (--backup-to).
";

/// Lists all commands. Also printed after an error about a flag.
pub(super) fn usage() -> String {
    let mut text = USAGE.to_owned();
    list_subcommands("quorate util", &Util::command(), &mut text);
    text + "\nEach command prints its own flags with --help.\n"
}

fn list_subcommands(path: &str, parent: &Command, text: &mut String) {
    for command in parent.get_subcommands() {
        let path = format!("{path} {}", command.get_name());
        if command.has_subcommands() {
            list_subcommands(&path, command, text);
            continue;
        }
        let names = command.get_positionals();
        let names = names.flat_map(|argument| argument.get_value_names().unwrap_or_default());
        let arguments = String::from_iter(names.map(|name| format!(" {name}")));
        let about = command.get_about().unwrap_or_default();
        *text += &format!("\n  {path}{arguments}\n    {about}.\n");
    }
}

pub(super) fn text() -> String {
    let mut help = usage();
    help += "\nEach flag is also an ETCD_* variable: --data-dir is ETCD_DATA_DIR.\n";
    for (group, flags) in GROUPS {
        help += &format!("\n{group}:\n\n");
        for flag in flags {
            let (name, default, doc) = (flag.name, flag.default, flag.doc);
            help += &format!("  --{name} '{default}'\n    {doc}{}\n", older_name(flag));
        }
    }
    help += "\nFlags of etcd 3.4 to 3.7 that are accepted but have no effect:\n\n";
    for flag in INERT {
        help += &format!("  --{} ({}){}\n", flag.name, flag.doc, older_name(flag));
    }
    help
}

fn older_name(flag: &Flag) -> String {
    let older = flag
        .older_name
        .map(|name| format!(" Older name: --{name}."));
    older.unwrap_or_default()
}
