use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use quorate_client::cli::failure::Failure;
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
    #[command(disable_help_flag = true)]
    Status {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<std::ffi::OsString>,
    },
    /// Create a data directory from a snapshot file.
    #[command(disable_help_flag = true)]
    Restore {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<std::ffi::OsString>,
    },
}

impl Snapshot {
    /// Commands on files run the server binary, from this directory or `PATH`.
    pub(super) fn run_locally(&self) -> Option<Result<(), Failure>> {
        let (name, words) = match self {
            Self::Save { .. } => return None,
            Self::Status { words } => ("status", words),
            Self::Restore { words } => ("restore", words),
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
        let error = command.args(["util", "snapshot", name]).args(words).exec();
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
