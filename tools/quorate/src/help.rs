//! The output of `-h`, which fits on one screen, and of `--help`, which lists all flags.
//!
//! packaging/manual.awk builds the manual pages from `--help`. It relies on headings that end with
//! a colon, and finds the commands in the indented lines that begin with `quorate`.

use clap::Arg;
use quorate_daemon::config::{Flag, GROUPS, INERT};

/// The width of `-h`.
const MAX_COLUMNS: usize = 100;

const COMMANDS: &str = "\
An etcd-compatible distributed key-value store

Usage: quorate [COMMAND] [flags]

Run:
  quorate [flags]                    Start a server
  quorate demo                       Run a local three-member cluster with sample data
  quorate test-server                Run a disposable server for tests, and print its URL

Set up:
  quorate init --hosts HOSTS         Create the files for a cluster with TLS, a login and a backup
  quorate util certificates          Create TLS certificates for members and clients
  quorate util secret FILE           Generate a join secret, root password or backup key
  quorate util completion SHELL      Print a shell completion script

Migrate to or from etcd:
  quorate migrate --from URLS        Replicate a running etcd cluster until clients switch
  quorate util import FILE           Import the data directory of a stopped etcd member
  quorate util export DIR FILE       Export a data directory as an etcd snapshot
  quorate util revert                Convert a data directory back to etcd's format, in place

Restore and repair:
  quorate rescue                     Bring back a cluster after quorum loss or damage
  quorate restore --from FILE|URL    Create a data directory from a snapshot or continuous backup
  quorate util move-aside            Keep a member's files, and let the server rejoin
  quorate util reset-root-password   Reset the root password from --root-password-file
  quorate util verify DIR            Check a data directory for corruption
  quorate util snapshot status FILE  Print a snapshot's hash, revision, key count and size
";

const COMMON_FLAGS: &str = "
Common server flags:
  --data-dir DIR                     Data directory [default: default.etcd]
  --listen-client-urls URLS          Where to listen for clients [default: http://localhost:2379]
  --advertise-client-urls URLS       URLs that clients use to reach this member
  --join HOSTS                       Form or join a cluster with these servers
  --join-secret-file FILE            Secret shared by all servers; required with --join
  --backup-to URL                    Back up continuously to a directory or bucket
  --config-file FILE                 Read all settings from a YAML or JSON file

Run 'quorate --help' for all server flags, or 'quorate help COMMAND' for a command's flags.
Use quoratectl to read and write keys and to manage a running cluster.";

const MORE_HELP: &str = "
Help:
  quorate -h                         Print a one-screen overview
  quorate help COMMAND               Print a command's flags
  quorate --version                  Print version information

Server flags can also be set as environment variables: --data-dir is ETCD_DATA_DIR.
Defaults are shown in quotes.
";

/// The output of `quorate demo --help`.
pub(crate) const DEMO: &str = "\
Run a local three-member cluster with sample data. Press q to quit.

Usage: quorate demo [flags]

Server flags, such as --quota-backend-bytes=1000000, are passed to all members; see
'quorate --help'. Names, data directories, URLs and cluster membership cannot be changed.

The console is writable unless you set --console. The backup is deleted on exit unless you set
--backup-to.
";

/// The output of `quorate test-server --help`.
pub(crate) const TEST_SERVER: &str = "\
Run a disposable server for tests, and print its URL when it is ready (preview).

Usage: quorate test-server [flags]

The server listens on a free port of 127.0.0.1, and keeps its data in a new directory in TMPDIR.
It stops and deletes that directory when its parent process exits, or on SIGTERM, SIGINT or SIGHUP.

It ignores ETCD_* variables. Server flags, such as --max-txn-ops=1000 or --log-level=info, work as
usual; see 'quorate --help'. Those for directories, URLs, clustering and backups are refused.
";

/// Command flags that `-h` omits, so that it fits on one screen.
const ADVANCED_FLAGS: [&str; 25] = [
    "accept-split-brain",
    "allow-different-users",
    "backup-key-file",
    "confirm-certificates",
    "confirm-retention",
    "force",
    "from-cacert",
    "from-cert",
    "from-key",
    "ignore-backup",
    "initial-cluster-token",
    "listen-metrics",
    "lost",
    "mark-compacted",
    "show-values",
    "skip-hash-check",
    "stall-timeout",
    "stop",
    "to-cacert",
    "to-cert",
    "to-key",
    "v2-hidden",
    "v2-writers-stopped",
    "verify-rate",
    "without-v2-hidden",
];

/// The output of `-h` and `help`.
pub(crate) fn overview() -> String {
    format!("{COMMANDS}{COMMON_FLAGS}")
}

/// The output of `--help`.
pub(crate) fn text() -> String {
    let mut help = format!("{COMMANDS}{MORE_HELP}");
    for (group, flags) in GROUPS {
        help += &format!("\n{group}:\n\n");
        for flag in flags {
            let name = flag.name;
            let default = flag.default;
            let doc = flag.doc;
            help += &format!("  --{name} '{default}'\n    {doc}{}\n", older_name(flag));
        }
    }
    help += "\nCompatibility with etcd: flags of 3.4 to 3.7 that have no effect:\n\n";
    for flag in INERT {
        help += &format!("  --{} ({}){}\n", flag.name, flag.doc, older_name(flag));
    }
    help
}

/// Hides an advanced flag from a command's `-h`.
pub(crate) fn hide_advanced(arg: Arg) -> Arg {
    if arg.get_long().is_some_and(|name| ADVANCED_FLAGS.contains(&name)) {
        arg.hide_short_help(true)
    } else {
        arg
    }
}

/// Wraps the long lines of a command's `-h`, which clap does only with an extra dependency.
pub(crate) fn wrap(text: &str) -> String {
    let mut lines = Vec::new();
    for line in text.lines() {
        // The description starts after the last gap, and continues in the same column.
        let (term, description) = line.split_at(line.rfind("  ").map_or(0, |gap| gap + 2));
        let mut current = term.to_owned();
        for word in description.split_inclusive(' ') {
            if current.len() + word.trim_end().len() > MAX_COLUMNS {
                lines.push(current.trim_end().to_owned());
                current = " ".repeat(term.len());
            }
            current.push_str(word);
        }
        lines.push(current);
    }
    lines.join("\n")
}

fn older_name(flag: &Flag) -> String {
    let older = flag.older_name.map(|name| format!(" Formerly --{name}."));
    older.unwrap_or_default()
}
