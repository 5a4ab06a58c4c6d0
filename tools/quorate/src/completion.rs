//! Describes the command line to `clap`, which generates the completion scripts from it.
//!
//! It does not parse the command line: see [`quorate_daemon::config`].

use clap::{Arg, ArgAction, Command, CommandFactory as _, ValueHint};
use quorate_daemon::config::version::QUORATE_VERSION;
use quorate_daemon::config::{Flag, GROUPS, Kind};
use quorate_migrate::Migrate;
use quorate_util::{Init, Rescue, RestoreBackup, Util};

/// The flags that have an effect, and `quorate util`.
#[must_use]
pub fn command_line() -> Command {
    let flags = GROUPS.iter().flat_map(|(group, flags)| {
        let described = flags.iter().map(describe);
        described.map(|flag| flag.help_heading(*group))
    });
    let print = |name, help| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    Command::new("quorate")
        .disable_help_flag(true)
        .disable_version_flag(true)
        .version(QUORATE_VERSION)
        .about("An etcd-compatible distributed key-value store")
        .arg(print("help", "Print all flags (-h: an overview).").short('h'))
        .arg(print("version", "Print version information."))
        .args(flags)
        .subcommand(Command::new("demo").about("Run a local three-member cluster with sample data"))
        .subcommand(Init::command().name("init"))
        .subcommand(Migrate::command().name("migrate"))
        .subcommand(Rescue::command().name("rescue"))
        .subcommand(RestoreBackup::command().name("restore"))
        .subcommand(Command::new("test-server").about("Run a disposable server for tests"))
        .subcommand(Util::command().name("util"))
}

fn describe(flag: &Flag) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).help(flag.doc);
    if flag.is_boolean() && flag.default == "false" {
        return arg.action(ArgAction::SetTrue);
    }
    let arg = match flag.default {
        "" => arg,
        default => arg.default_value(default),
    };
    let arg = arg.value_name(flag.kind.value_name());
    match flag.kind {
        Kind::Choice(words) => arg.value_parser(words.to_vec()),
        Kind::File => arg.value_hint(ValueHint::AnyPath),
        _ => arg.require_equals(flag.is_boolean()),
    }
}
