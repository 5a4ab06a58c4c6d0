//! The arguments of `quorate util` and `quorate restore`.

use std::error::Error;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::Resettable;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Id, Parser, Subcommand, ValueEnum, ValueHint};
use clap_complete::Shell;
use quorate_backup::KeyFile;
use quorate_backup_io::Location;
use quorate_client::cli::time::MOMENT;
use quorate_daemon::config::Config;
use quorate_etcd_files::{Options, SnapshotStatus};
use quorate_rescue::{AuthChoice, RestoreSettings};
use quorate_store::TimelineId;

use crate::confirmation::Confirmation;
use crate::interaction::Interaction;
use crate::variables::VariablesCommand;

/// The help for `--bump-revision` in `quorate restore`.
const EXACT_BUMP: &str = "Increase the revision by exactly this amount, instead of deriving it \
    from the clock. 0 keeps the revisions and the history, which is only safe for a cluster that \
    old clients do not use";

/// Tools for setup, repair, snapshots and data directories.
#[derive(Debug, Parser)]
#[command(name = "quorate util", bin_name = "quorate util", disable_version_flag = true)]
pub struct Util {
    /// The command to run.
    #[command(subcommand)]
    pub command: UtilCommand,
}

/// A command of `quorate util`.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
pub enum UtilCommand {
    /// Check a data directory for corruption, without modifying it.
    Verify {
        /// The server's --data-dir.
        data_dir: PathBuf,
    },
    /// Like `quorate rescue --apply`, but treats all missing members as lost.
    #[command(hide = true)]
    ForceNewCluster {
        /// The server's --data-dir (default: from ETCD_DATA_DIR or ETCD_CONFIG_FILE).
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Do not read the server's backup.
        #[arg(long)]
        ignore_backup: bool,
    },
    /// Move a member's files into a subdirectory, so that the server can join as a new member.
    ///
    /// Nothing is deleted, and `quorate rescue` still reads the files. A running server restarts
    /// without its member, and then only joins an existing cluster. Unless it uses --join, remove
    /// the member and add it again.
    MoveAside {
        /// Also let the running server create a new, empty cluster. A restart ends this permission.
        #[arg(long)]
        new_cluster: bool,
        /// The server's --data-dir (default: from ETCD_DATA_DIR or ETCD_CONFIG_FILE).
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Reset the root password from the server's --root-password-file.
    ///
    /// Run this on the host of a running member. The cluster must have a quorum. No login is
    /// required.
    ResetRootPassword {
        /// The server's --data-dir (default: from ETCD_DATA_DIR or ETCD_CONFIG_FILE).
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Inspect a snapshot file. To restore one, use `quorate restore`.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Import the data directory of a stopped etcd 3 member, or a snapshot.
    ///
    /// Keys keep their revisions, history and leases. Importing a data directory replays its
    /// write-ahead log, so no acknowledged write is lost even if etcd crashed. It also imports v2
    /// keys (--enable-v2, up to etcd 3.5). Flags that the server has, too, default to its ETCD_*
    /// variables or its ETCD_CONFIG_FILE.
    Import(Import),
    /// Export a data directory as an etcd snapshot.
    Export {
        /// The --data-dir of a stopped server.
        data_dir: PathBuf,
        /// The snapshot file to create. Must not exist.
        file: PathBuf,
    },
    /// Convert a data directory back to etcd's format, in place.
    ///
    /// The server must be stopped and must be its cluster's only member. etcd can then start with
    /// all keys, revisions, leases and users, and the same IDs. Quorate's files are kept in
    /// member/quorate-N. If the command is interrupted, run it again.
    Revert {
        /// The server's --data-dir (default: from ETCD_DATA_DIR or ETCD_CONFIG_FILE).
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Create member and client TLS certificates, plus each member's settings.
    ///
    /// The first run creates a certificate authority in DIRECTORY, and later runs reuse it. To use
    /// your own CA, put its certificate and key there as ca.crt and ca.key.
    Certificates {
        /// The output directory.
        directory: PathBuf,
        /// NAME=HOST for a member, or a user name for a client.
        ///
        /// HOST is a comma-separated list of IP addresses and host names. All but the first may be
        /// wildcards (`*.example.com`).
        #[arg(required = true, value_name = "NAME[=HOST]")]
        subjects: Vec<Subject>,
    },
    /// Generate a join secret, root password or backup key.
    ///
    /// Use the file as --join-secret-file, --root-password-file or --backup-key-file. It is
    /// readable only by its owner. An existing file is never overwritten.
    Secret {
        /// The file to create.
        file: PathBuf,
    },
    /// Read or change a file of variables (used by the scripts of `quorate init`).
    #[command(subcommand, hide = true)]
    Variables(VariablesCommand),
    /// Print a shell completion script.
    Completion {
        /// The shell to generate the script for.
        #[arg(ignore_case = true)]
        shell: Shell,
    },
}

/// A command of `quorate util snapshot`.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "there is one, for each run of the program")]
pub enum SnapshotCommand {
    /// Print a snapshot's hash, revision, key count and size.
    Status {
        /// The snapshot file.
        file: PathBuf,
        /// The output format.
        #[arg(short, long, value_enum, default_value_t, ignore_case = true)]
        write_out: WriteOut,
    },
    /// Like `quorate restore --from FILE`, but keeps the revision by default, as etcd does.
    #[command(hide = true)]
    Restore {
        /// The snapshot file.
        file: PathBuf,
        /// The new member.
        #[command(flatten)]
        restore: Restore,
        /// Restore the snapshot even if its SHA-256 is missing or wrong.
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
    /// One line for each value.
    Fields,
    /// A table.
    Table,
}

impl WriteOut {
    pub(crate) fn format(self, status: &SnapshotStatus) -> String {
        match self {
            Self::Simple => status.simple(),
            Self::Json => status.json(),
            Self::Fields => status.fields(),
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
            return Err("a name may contain only letters, digits and - _ . @");
        }
        let is_host = |(position, host): (usize, &String)| {
            // The first host is also used in URLs.
            let name = if position > 0 { host.trim_prefix("*.") } else { host };
            host.parse::<IpAddr>().is_ok() || !name.is_empty() && all(name, "-.")
        };
        if !hosts.iter().enumerate().all(is_host) {
            return Err("a host must be an IP address or a host name, without a port");
        }
        Ok(Self { name: name.to_owned(), hosts })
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
    /// etcd's --wal-dir, if it had one.
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
    /// Import v2 keys under this path, such as /v2.
    ///
    /// By default they keep their names, and the import fails if a key also exists in the v3 store.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub v2_prefix: String,
    /// Skip etcd's v2 keys.
    #[arg(long, conflicts_with = "v2_prefix")]
    pub without_v2: bool,
    /// Import v2 keys although that compacts the v3 history.
    #[arg(long, hide_short_help = true, conflicts_with = "without_v2")]
    pub drop_history: bool,
    /// Import although etcd was never compacted.
    ///
    /// Its clients may rely on old revisions, which Quorate compacts by default. To keep them,
    /// start the server with --auto-compaction-retention=0.
    #[arg(long, hide_short_help = true)]
    pub confirm_retention: bool,
    /// Confirm that no other member's log ends later than this one.
    #[arg(long, hide_short_help = true)]
    pub confirm_newest: bool,
    /// Import a copy of member/snap/db, which may lack recent writes.
    #[arg(long, hide_short_help = true, conflicts_with = "wal_dir")]
    pub without_wal: bool,
    /// Import a file's keys with a lease or TTL, although their holders may have changed.
    #[arg(long, hide_short_help = true, conflicts_with = "without_leased_keys")]
    pub with_leased_keys: bool,
}

/// Go back to a point in a continuous backup, or to a snapshot.
///
/// If the server of --data-dir is running or has --join, run this on one machine only. It prints a
/// plan, and asks. It then stops the old members, keeps their files, and starts a new cluster,
/// which the other servers join. Without a terminal or --yes, it changes nothing, and prints the
/// command that carries out the plan.
///
/// Otherwise, it creates a data directory. To restore a static cluster, stop its servers, and run
/// this for each member with the same --from, --at, --timeline and --initial-cluster, and the
/// --bump-revision that the first run prints.
///
/// By default, the new cluster starts at a revision that is derived from the clock, above the
/// source and every earlier restore, with its history compacted. Watches then fail, so that clients
/// reload their keys.
///
/// Flags that the server has, too, default to its ETCD_* variables or its ETCD_CONFIG_FILE.
#[derive(Clone, Debug, Eq, Parser, PartialEq)]
#[command(name = "quorate restore", bin_name = "quorate restore", disable_version_flag = true)]
#[command(mut_arg("bump_revision", |arg| arg.requires(Resettable::<Id>::Reset).help(EXACT_BUMP)))]
#[command(mut_arg("bump_revision", |arg| arg.hide_short_help(true)))]
pub struct RestoreBackup {
    /// A snapshot file, or the directory or URL of a continuous backup.
    ///
    /// Defaults to the server's --backup-to, and uses the same credential environment variables. It
    /// is only read.
    #[arg(long, value_name = "FILE|URL")]
    pub from: Option<String>,
    /// Restore a continuous backup to this revision or time.
    ///
    /// Use 5m for five minutes ago, or a timestamp with its time zone: 2026-12-24T18:30:00Z. With
    /// several members in --initial-cluster, a duration only prints the timestamp to use for all.
    #[arg(long, value_name = MOMENT, default_value = "latest")]
    pub at: String,
    /// The timeline to restore, as --list names it (default: the latest, or its ancestor).
    #[arg(long, value_name = "ID")]
    pub timeline: Option<TimelineId>,
    /// List the restorable ranges of a continuous backup and exit.
    #[arg(long, conflicts_with_all = ["at", "timeline", "continue_backup"])]
    pub list: bool,
    /// Restore a snapshot even if its SHA-256 is missing or wrong.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Restore the keys with a lease or TTL, although their holders may have changed since.
    #[arg(long, conflicts_with = "without_leased_keys")]
    pub with_leased_keys: bool,
    /// Keep this cluster's users, roles and passwords, as in a refresh of staging.
    ///
    /// Authentication stays enabled or disabled, too. This needs the plan of a whole cluster.
    #[arg(long, hide_short_help = true, conflicts_with_all = ["restore_auth", "without_auth", "list"])]
    pub keep_auth: bool,
    /// Restore the source's users, roles and passwords, although it may be another cluster's.
    #[arg(long, hide_short_help = true, conflicts_with = "without_auth")]
    pub restore_auth: bool,
    /// The new member.
    #[command(flatten)]
    pub member: Restore,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
    #[command(flatten)]
    pub(crate) interaction: Interaction,
}

impl RestoreBackup {
    /// The changes to the restored state.
    pub(crate) fn settings(&self) -> RestoreSettings {
        RestoreSettings { keeps_leased_keys: self.with_leased_keys, ..self.member.settings(true) }
    }

    pub(crate) fn auth(&self) -> AuthChoice {
        if self.keep_auth {
            AuthChoice::Keep
        } else if self.restore_auth {
            AuthChoice::Restore
        } else if self.member.without_auth {
            AuthChoice::Omit
        } else {
            AuthChoice::Default
        }
    }

    /// Whether a flag is set that only the plan of a whole cluster has.
    pub(crate) fn has_plan_flag(&self) -> bool {
        self.keep_auth || self.confirmation != Confirmation::default()
    }

    /// The first flag that is set and applies only to a continuous backup.
    pub(crate) fn backup_only_flag(&self) -> Option<&'static str> {
        let flags = [
            ("--at", !self.at.eq_ignore_ascii_case("latest")),
            ("--timeline", self.timeline.is_some()),
            ("--list", self.list),
        ];
        flags.into_iter().find_map(|(flag, is_set)| is_set.then_some(flag))
    }
}

/// The new member. The server's settings provide the defaults, so that they need not be repeated.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[group(skip)]
pub struct Restore {
    /// The data directory to create (default: NAME.etcd).
    ///
    /// If the directory exists, it must be empty, as after `quorate util move-aside`.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// The new member's name (default: default).
    #[arg(long)]
    pub name: Option<String>,
    /// All members of the new cluster, as NAME=PEER-URL.
    ///
    /// Create every member's data directory from the same source.
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,
    /// The new cluster's --initial-cluster-token.
    #[arg(long, value_name = "TOKEN")]
    pub initial_cluster_token: Option<String>,
    /// The new member's peer URLs.
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,
    /// Increase the revision by this amount, so clients never see a revision reused.
    #[arg(long, value_name = "NUMBER", requires = "mark_compacted")]
    pub bump_revision: Option<u64>,
    /// Mark all revisions as compacted, which cancels watches on older ones.
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
    /// Skip users and roles, for example if the root password is lost.
    #[arg(long)]
    pub without_auth: bool,
    /// Skip all leases, and the keys with a lease or TTL, such as locks and Patroni's leader key.
    #[arg(long)]
    pub without_leased_keys: bool,
    /// Let a new directory replace the old cluster in --backup-to.
    ///
    /// The new cluster backs up there as a new timeline, which later restores use by default.
    #[arg(long, hide_short_help = true)]
    pub continue_backup: bool,
    /// Key file for an encrypted backup.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::AnyPath)]
    #[arg(value_parser = PathBufValueParser::new().map(KeyFile::new))]
    pub backup_key_file: Option<KeyFile>,
    /// The new cluster's --backup-to. For a trial, pass an empty value.
    ///
    /// A trial also needs a new --data-dir. A restore that prints a plan refuses any other value
    /// than the server's.
    #[arg(long, value_name = "URL")]
    pub backup_to: Option<String>,
    /// The server's --join.
    #[arg(long, hide = true)]
    pub join: Option<String>,
}

impl Restore {
    /// Whether the server finds its cluster with `--join`.
    pub(crate) fn has_join(&self) -> bool {
        self.join.as_ref().is_some_and(|join| !join.is_empty()) && self.initial_cluster.is_none()
    }

    /// The new cluster's backup location, if it has one.
    pub(crate) fn backup_to(&self) -> Option<&str> {
        self.backup_to.as_deref().filter(|url| !url.is_empty())
    }

    /// The settings with which the new member starts.
    pub(crate) fn config(&self) -> Result<Config, Box<dyn Error>> {
        if self.has_join() {
            return Err(
                "ETCD_JOIN is set, so running this command on every machine would create separate \
                 clusters. Run `quorate restore --data-dir=DIR --from=SNAPSHOT` on one machine: it \
                 prints a plan for the whole cluster"
                    .into(),
            );
        }
        // Use the server's rules, so that the member gets the IDs and defaults it will start with.
        let flags = [
            ("name", self.name.as_ref()),
            ("data-dir", self.data_dir.as_ref()),
            ("initial-cluster", self.initial_cluster.as_ref()),
            ("initial-cluster-token", self.initial_cluster_token.as_ref()),
            ("initial-advertise-peer-urls", self.initial_advertise_peer_urls.as_ref()),
        ];
        let flags = flags.into_iter().filter_map(|(name, value)| Some((name, value?.as_str())));
        Ok(Config::from_flags(flags)?)
    }

    /// The backup at `url`, with this command's key.
    pub(crate) fn location(&self, url: &str) -> Location {
        Location { url: url.to_owned(), key_file: self.backup_key_file.clone() }
    }

    /// What the operator does next with member `name` of a new cluster of `size` members.
    pub(crate) fn next_step(name: &str, size: usize) -> String {
        let scope = if size == 1 {
            "This is a single-member cluster. Do not repeat this command on other machines: each \
             would\nbecome a separate cluster (split brain)."
                .to_owned()
        } else {
            format!("Create the data directories of all {size} members from the same data.")
        };
        let name = quorate_proto::shell::quote(name);
        format!("{scope}\nNext, start the server with --name={name} and the same peer URLs.")
    }

    /// The changes to the restored state. etcd's tools protect clients only on request.
    pub(crate) fn settings(&self, protects_by_default: bool) -> RestoreSettings {
        RestoreSettings {
            options: Options {
                without_auth: self.without_auth,
                without_leases: self.without_leased_keys,
                bump_revision: self.bump_revision.unwrap_or(0),
                mark_compacted: self.mark_compacted,
            },
            protects_clients: protects_by_default && self.bump_revision != Some(0),
            is_current: false,
            keeps_leased_keys: !protects_by_default,
            now: quorate_backup_io::wall_clock(),
            continues_backup: self.continue_backup,
            source_revision: 0,
        }
    }
}
