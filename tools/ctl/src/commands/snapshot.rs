use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::cli::progress::Progress;
use quorate_etcd_files::Download;
use quorate_os::PendingFile;
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::arguments::required;
use crate::context::Context;

/// The disk starts writing after this many bytes, so that the final sync is short.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// Save and inspect snapshot files.
///
/// To restore a snapshot, run `quorate restore --from FILE`.
#[derive(clap::Subcommand)]
pub(crate) enum Snapshot {
    /// Save a snapshot to a file.
    // The abbreviation is unique in etcdctl.
    #[command(alias = "s")]
    Save {
        /// Output file (appears only once the snapshot is complete).
        file: Option<PathBuf>,
    },
    /// Show information about a snapshot file.
    Status {
        /// Snapshot file.
        file: PathBuf,
    },
    /// Create a data directory from a snapshot file.
    Restore(Box<Restore>),
}

/// The arguments of `quorate util snapshot restore`, which applies their defaults and their rules.
#[derive(clap::Args)]
pub(crate) struct Restore {
    /// Snapshot file.
    file: PathBuf,
    /// Data directory to create [default: NAME.etcd].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<OsString>,
    /// Name of the new member [default: default].
    #[arg(long)]
    name: Option<OsString>,
    /// All members of the new cluster, as NAME=PEER-URL.
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<OsString>,
    /// The new cluster's --initial-cluster-token.
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<OsString>,
    /// Peer URLs of the new member.
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<OsString>,
    /// Increase the revision by this amount.
    #[arg(long, value_name = "NUMBER")]
    bump_revision: Option<OsString>,
    /// Mark all revisions as compacted.
    #[arg(long)]
    mark_compacted: bool,
    /// Restore the snapshot even if its SHA-256 is missing or wrong.
    #[arg(long)]
    skip_hash_check: bool,
    /// Skip users and roles.
    #[arg(long)]
    without_auth: bool,
    /// Skip all leases, and the keys with a lease or TTL.
    #[arg(long)]
    without_leased_keys: bool,
    /// Let the new directory replace the old cluster in --backup-to.
    #[arg(long)]
    continue_backup: bool,
    /// Key file for an encrypted backup.
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<OsString>,
    /// The new cluster's --backup-to.
    #[arg(long, value_name = "URL")]
    backup_to: Option<OsString>,
    /// Ignored: the log is in the data directory.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<OsString>,
}

impl Restore {
    fn arguments(&self) -> Vec<OsString> {
        let Self {
            file,
            data_dir,
            name,
            initial_cluster,
            initial_cluster_token,
            initial_advertise_peer_urls,
            bump_revision,
            mark_compacted,
            skip_hash_check,
            without_auth,
            without_leased_keys,
            continue_backup,
            backup_key_file,
            backup_to,
            wal_dir: _,
        } = self;
        let mut arguments = vec![OsString::from("restore")];
        for (flag, value) in [
            ("--data-dir=", data_dir),
            ("--name=", name),
            ("--initial-cluster=", initial_cluster),
            ("--initial-cluster-token=", initial_cluster_token),
            ("--initial-advertise-peer-urls=", initial_advertise_peer_urls),
            ("--bump-revision=", bump_revision),
            ("--backup-key-file=", backup_key_file),
            ("--backup-to=", backup_to),
        ] {
            if let Some(value) = value {
                arguments.push([OsStr::new(flag), value].join(OsStr::new("")));
            }
        }
        for (flag, is_set) in [
            ("--mark-compacted", mark_compacted),
            ("--skip-hash-check", skip_hash_check),
            ("--without-auth", without_auth),
            ("--without-leased-keys", without_leased_keys),
            ("--continue-backup", continue_backup),
        ] {
            if *is_set {
                arguments.push(flag.into());
            }
        }
        arguments.extend(["--".into(), file.into()]);
        arguments
    }
}

impl Snapshot {
    /// Commands on files run the server binary, from this directory or `PATH`. It gets the parsed
    /// values, and never the user's words, which may contain global flags.
    pub(super) fn run_locally(&self, write_out: &str) -> Option<Result<(), Failure>> {
        let arguments = match self {
            Self::Save { .. } => return None,
            Self::Status { file } => {
                let format = format!("--write-out={write_out}");
                vec!["status".into(), format.into(), "--".into(), file.into()]
            }
            Self::Restore(restore) => {
                if restore.wal_dir.is_some() {
                    note!("warning: --wal-dir has no effect in Quorate");
                }
                restore.arguments()
            }
        };
        let is_etcdctl = crate::context::is_etcdctl();
        let sibling = |name: &str| {
            let path = std::env::current_exe().ok()?.with_file_name(name);
            path.is_file().then_some(path)
        };
        let mut program = sibling("quorate");
        // Kubespray copies only etcdctl and etcdutl to the host.
        if program.is_none() && is_etcdctl {
            program = sibling("etcdutl");
        }
        let program = program.unwrap_or_else(|| "quorate".into());
        let mut command = Command::new(&program);
        if is_etcdctl {
            // The name selects the layout of a new data directory.
            command.arg0("etcd");
        }
        let error = command.args(["util", "snapshot"]).args(arguments).exec();
        Some(Err(Failure::error(format!("cannot run {}: {error}", program.display()))))
    }

    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self::Save { file } = self else { unreachable!("the other commands run locally") };
        let file = required(file, "snapshot save expects one argument <filename>")?;
        let pending = PendingFile::create(&file).map_err(|error| {
            Failure::interrupted(format!("could not open {} ({error})", file.display()))
        })?;
        let saved = save(context, pending).await;
        let version = saved.map_err(|failure| Failure::interrupted(failure.text))?;
        let print = context.print;
        print.line(format_args!("Snapshot saved at {}", file.display()))?;
        match &version[..] {
            "" => Ok(()),
            _ => print.line(format_args!("Server version {version}")),
        }
    }
}

/// Downloads the snapshot, and publishes it if its checksum is right. Returns the storage version,
/// which is empty before etcd 3.6.
async fn save(context: &Context, pending: PendingFile) -> Result<String, Failure> {
    let rpc = async |connection| {
        let client = MaintenanceClient::new(connection);
        let mut client =
            client.max_decoding_message_size(context.client.settings().receive_limit());
        client.snapshot(SnapshotRequest {}).await
    };
    let mut responses = context.client.call(rpc, true).await?;
    let mut progress = Progress::new("saving");
    let mut download = Download::new(pending.file().try_clone()?);
    let mut written = 0_u64;
    let mut version = None;
    while let Some(response) = responses.message().await? {
        version.get_or_insert(response.version);
        download.append(&response.blob)?;
        let bytes = response.blob.len() as u64;
        written += bytes;
        if written % WRITEBACK_BYTES < bytes {
            quorate_os::start_writeback(pending.file());
        }
        progress.transfer("saving", written, written + response.remaining_bytes);
    }
    let corrupted = "the snapshot was corrupted in transit (checksum mismatch): try again";
    download.finish().ok_or_else(|| Failure::error(corrupted))?;
    pending.replace()?;
    Ok(version.unwrap_or_default())
}
