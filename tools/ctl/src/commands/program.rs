//! Information about the program itself.

use clap::Command;
use quorate_client::cli::failure::Failure;

use crate::context::Globals;
use crate::print::Printer;

/// The release of etcdctl that this program matches.
const ETCDCTL_VERSION: &str = "3.7.1";

pub(super) fn version(print: &Printer, command: &Command) -> Result<(), Failure> {
    let version = match command.get_name() {
        "etcdctl" => ETCDCTL_VERSION,
        _ => env!("CARGO_PKG_VERSION"),
    };
    print.line(format_args!("{} version: {version}", command.get_name()))?;
    print.line(format_args!("API version: {}", &ETCDCTL_VERSION[..3]))
}

pub(super) fn options(print: &Printer) -> Result<(), Failure> {
    const TEMPLATE: &str = "The following options can be passed to any command:\n\n{all-args}\n";
    let flags = <Globals as clap::Args>::augment_args(Command::new("options"));
    let mut flags = flags.help_template(TEMPLATE).disable_help_flag(true);
    print.bytes(flags.render_help().to_string().as_bytes())
}
