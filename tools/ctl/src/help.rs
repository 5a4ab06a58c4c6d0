//! Groups the top-level help by task, and keeps `-h` to one screen.
//!
//! `packaging/manual.awk` converts the output of `--help` to manual pages.

use clap::Command;

/// Every command, by task.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Read and write keys", &["get", "put", "del", "txn", "watch", "lease"]),
    ("Check the cluster", &["status", "doctor", "endpoint", "alarm"]),
    ("Analyze load and usage", &["top", "du", "clients", "check"]),
    ("See what changed", &["history", "changes"]),
    ("Get data back", &["undo", "recover"]),
    ("Back up", &["backup", "snapshot"]),
    ("Manage members", &["member", "cluster", "move-leader"]),
    ("Maintain and upgrade", &["compaction", "defrag", "upgrade"]),
    ("Control access", &["auth", "user", "role"]),
    ("Coordinate processes", &["lock", "elect", "reboot-lock"]),
    ("Other", &["version", "options", "completion"]),
    ("Compatibility with etcd", &["downgrade", "make-mirror"]),
];

/// clap cannot group subcommands, so `before-help` takes the place of its list.
const TEMPLATE: &str = "\
{about}

{usage-heading} {usage}

{before-help}Options:
{options}{after-help}";

/// Groups the commands of `root`, and leaves the global flags out of every `-h`.
pub(crate) fn group_by_task(root: Command) -> Command {
    let name = root.get_name();
    let footer = format!(
        "Connect with --endpoints (default: 127.0.0.1:2379), --user, --cacert, --cert and --key.\n\
         Run `{name} COMMAND -h` for help on a command, or `{name} options` for global options."
    );
    let mut rows = vec!["Commands:".to_owned()];
    let mut sections = Vec::new();
    for (task, names) in GROUPS {
        rows.push(format!("  {task:<26}{}", names.join(", ")));
        let mut section = format!("{task}:");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default();
            section += &format!("\n  {:<11}  {about}", command.get_name());
        }
        sections.push(section);
    }
    root.help_template(TEMPLATE)
        .before_help(rows.join("\n"))
        .before_long_help(sections.join("\n\n"))
        .after_help(footer)
        .mut_args(|flag| flag.hide_short_help(true))
}
