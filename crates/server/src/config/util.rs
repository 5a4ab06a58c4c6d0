//! The arguments of `quorate util`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use quorate_etcd_files::{Options, SnapshotStatus};

/// Tools for snapshots and the data directories of stopped members.
#[derive(Debug, Parser)]
#[command(
    name = "quorate util",
    bin_name = "quorate util",
    disable_version_flag = true
)]
pub(super) struct Util {
    #[command(subcommand)]
    pub(super) command: UtilCommand,
}

/// A command of `quorate util`.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
pub enum UtilCommand {
    /// Check every record of a data directory, without changing it.
    Verify {
        /// The data directory, as given to --data-dir.
        data_dir: PathBuf,
    },
    /// Continue a cluster that has lost its quorum for good with the member that runs here.
    ///
    /// Run it beside the running server, which must have --join. The server restarts as a new
    /// cluster of one, and empty servers join it. Writes that only the other members had are lost.
    /// It is refused if the other members have a leader, or if one of them or the backup is newer.
    #[command(alias = "recover")]
    ForceNewCluster {
        /// The data directory of the server.
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
        /// Recover even if the backup has newer writes, or cannot be read.
        #[arg(long)]
        ignore_backup: bool,
    },
    /// Set the password of root to the one in the server's --root-password-file, once.
    ///
    /// Run it beside a running member of a cluster that has a quorum. It needs no login.
    ResetRootPassword {
        /// The data directory of the server.
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
    },
    /// Inspect or restore a snapshot, as saved by `etcdctl snapshot save`.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Make a data directory from that of a stopped etcd 3, or from a snapshot.
    ///
    /// FILE is etcd's --data-dir, or a snapshot. Keys keep their revisions, history and leases.
    /// From a data directory, the write-ahead log is replayed, so no acknowledged write is missing,
    /// even after a crash; and v2 keys (--enable-v2, up to etcd 3.5) are imported.
    Import(Import),
    /// Write a data directory as a snapshot that etcdutl and etcdctl can restore.
    Export {
        /// The data directory, as given to --data-dir. No server may be using it.
        data_dir: PathBuf,
        /// The snapshot to write. Must not exist.
        file: PathBuf,
        /// Write this tenant instead of the default store.
        #[arg(long, value_name = "NAME")]
        tenant: Option<String>,
    },
    /// Turn the data directory of a stopped cluster of one into etcd's, in place.
    ///
    /// etcd then starts on it with all keys, revisions, leases and users, and with the same ids.
    /// Quorate's files are kept in member/quorate-N. If the command is interrupted, run it again.
    Revert {
        /// The data directory of the server.
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
    },
    /// Create certificates for members and clients, and the settings of the members.
    ///
    /// The first call creates a certificate authority in DIRECTORY, and later calls use it. To use
    /// another one, put its certificate and key there, as ca.crt and ca.key.
    Certificates {
        /// The directory for the files.
        directory: PathBuf,
        /// NAME=HOST for a member, with its address or host name, and further ones after commas,
        /// which may begin with `*.`. NAME for a client, with the name of its user.
        #[arg(required = true, value_name = "NAME[=HOST]")]
        subjects: Vec<Subject>,
    },
    /// Create a file with a random secret, unless it exists. Only its owner may read it.
    ///
    /// It suits --join-secret-file, --root-password-file and --backup-key-file.
    Secret {
        /// The file.
        file: PathBuf,
    },
    /// Print the completion script of a shell, to be sourced or installed.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

/// A command of `quorate util snapshot`.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
#[allow(
    clippy::large_enum_variant,
    reason = "there is one, for each run of the program"
)]
pub enum SnapshotCommand {
    /// Print the hash, the revision, the number of keys and the size of a snapshot.
    Status {
        /// The snapshot.
        file: PathBuf,
        /// The output format.
        #[arg(short, long, value_enum, default_value_t)]
        write_out: WriteOut,
    },
    /// Make a data directory from a snapshot, after checking its SHA-256.
    #[command(hide = true)]
    Restore {
        /// The snapshot.
        file: PathBuf,
        /// The new member.
        #[command(flatten)]
        restore: Restore,
        /// Restore a file without a SHA-256, or with a wrong one.
        #[arg(long)]
        skip_hash_check: bool,
    },
}

/// The format of a status.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
pub enum WriteOut {
    /// One line of comma-separated values.
    #[default]
    Simple,
    /// JSON.
    Json,
    /// A table.
    Table,
}

impl WriteOut {
    pub(crate) fn format(self, status: &SnapshotStatus) -> String {
        match self {
            Self::Simple => status.simple(),
            Self::Json => status.json(),
            Self::Table => status.table(),
        }
    }
}

/// The owner of a certificate: a member, or a client, which has no hosts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Subject {
    /// The name of the member, or of the client's user.
    pub name: String,
    /// Addresses and host names. URLs contain the first one.
    pub hosts: Vec<String>,
}

impl FromStr for Subject {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, hosts) = match text.split_once('=') {
            Some((name, hosts)) => (name, hosts.split(',').map(str::to_owned).collect()),
            None => (text, Vec::new()),
        };
        let all = |text: &str, others: &str| {
            let mut chars = text.chars();
            chars.all(|char| char.is_ascii_alphanumeric() || others.contains(char))
        };
        if name.is_empty() || name.starts_with('.') || !all(name, "-_.@") {
            return Err("a name has letters, digits, and - _ . @");
        }
        let is_host = |(position, host): (usize, &String)| {
            // The first host is also used in URLs.
            let name = host
                .strip_prefix("*.")
                .filter(|_| position > 0)
                .unwrap_or(host);
            host.parse::<IpAddr>().is_ok() || !name.is_empty() && all(name, "-.")
        };
        if !hosts.iter().enumerate().all(is_host) {
            return Err("a host is an address or a name, without a port");
        }
        let name = name.to_owned();
        Ok(Self { name, hosts })
    }
}

/// The arguments of `quorate util import`.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct Import {
    /// etcd's data directory, or a snapshot.
    pub file: PathBuf,
    /// The new member.
    #[command(flatten)]
    pub restore: Restore,
    /// The --wal-dir of etcd, if it was set.
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
    /// Put etcd's v2 keys below this path, such as /v2. By default they keep their names, and the
    /// import fails if a key also exists in the v3 store.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub v2_prefix: String,
    /// Leave out etcd's v2 keys.
    #[arg(long, conflicts_with = "v2_prefix")]
    pub without_v2: bool,
}

/// The new member. Variables of the server's settings are used, so that they need not be repeated.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[group(skip)]
pub struct Restore {
    /// The new data directory, which must be missing or empty. Default: NAME.etcd.
    #[arg(long, env = "ETCD_DATA_DIR", hide_env_values = true)]
    pub data_dir: Option<String>,
    /// The name of the new member.
    #[arg(
        long,
        default_value = "default",
        env = "ETCD_NAME",
        hide_env_values = true
    )]
    pub name: String,
    /// All members of the new cluster as NAME=PEER-URL. Make all their data directories from the
    /// same source.
    #[arg(long, env = "ETCD_INITIAL_CLUSTER", hide_env_values = true)]
    pub initial_cluster: Option<String>,
    /// The --initial-cluster-token of the new cluster.
    #[arg(long, env = "ETCD_INITIAL_CLUSTER_TOKEN", hide_env_values = true)]
    pub initial_cluster_token: Option<String>,
    /// The peer URLs of the new member.
    #[arg(long, env = "ETCD_INITIAL_ADVERTISE_PEER_URLS", hide_env_values = true)]
    pub initial_advertise_peer_urls: Option<String>,
    /// Add this to the last revision, so that clients never see a revision twice.
    #[arg(long, default_value_t, requires = "mark_compacted")]
    pub bump_revision: u64,
    /// Mark all revisions as compacted, so that watches of older ones end.
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
    /// Leave out users and roles, for example if the password of root is lost.
    #[arg(long)]
    pub without_auth: bool,
    /// With ETCD_JOIN: confirm that only this machine gets the data. It becomes a cluster of one,
    /// which empty servers join after `quoratectl cluster resize`.
    #[arg(long)]
    pub alone: bool,
    /// Let the new cluster back up to the location of the old one, as its next generation, which
    /// later restores take. For a snapshot, ETCD_BACKUP_TO names the location.
    #[arg(long)]
    pub new_generation: bool,
    /// The key of the continuous backup, if it is encrypted.
    #[arg(
        long,
        value_name = "FILE",
        env = "ETCD_BACKUP_KEY_FILE",
        hide_env_values = true
    )]
    pub backup_key_file: Option<PathBuf>,
    /// The server's --backup-to.
    #[arg(long, hide = true, env = "ETCD_BACKUP_TO", default_value = "")]
    pub backup_to: String,
    /// The server's --join.
    #[arg(long, hide = true, env = "ETCD_JOIN", default_value = "")]
    pub join: String,
}

impl Restore {
    /// What the operator does next with the member of this name.
    pub fn next_step(&self, name: &str) -> String {
        match self.alone {
            true => "start all servers, and run `quoratectl cluster resize` here".to_owned(),
            false => format!("start it with --name={name} and the same peer URLs"),
        }
    }

    /// The changes to the restored state.
    pub fn options(&self) -> Options {
        Options {
            without_auth: self.without_auth,
            bump_revision: self.bump_revision,
            mark_compacted: self.mark_compacted,
        }
    }
}
