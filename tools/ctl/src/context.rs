//! The global flags, and what every command gets: a client and a printer.

use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::flags::ConnectionFlags;
use quorate_client::{Client, Error, Reason, Settings};
use quorate_proto::Unary;

use crate::print::Printer;

const BACKUP_SEARCH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Global flags.
#[derive(clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Output format. Not every command supports every format.
    #[arg(short, long, default_value = "simple", value_name = "simple|json|fields|table|protobuf")]
    pub(crate) write_out: String,
    /// Print keys and values in hex.
    #[arg(long)]
    pub(crate) hex: bool,
    /// Print Kubernetes objects as YAML (always on for `history` and `undo`).
    #[arg(long)]
    pub(crate) decode: bool,
    /// Show the data in decoded Secrets.
    #[arg(long)]
    pub(crate) show_secrets: bool,
    /// Show managedFields in decoded objects.
    #[arg(long)]
    pub(crate) show_managed_fields: bool,
}

/// The environment of a command.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) print: Printer,
}

impl Context {
    /// Sends a write, and prints `text` when it is done.
    pub(crate) async fn write(&self, request: impl Unary, text: &str) -> Result<(), Failure> {
        let response = self.client.write(request).await?;
        self.print.response(&response, |out| out.line(text))
    }

    /// A context for requests in which a member may search its backup.
    pub(crate) async fn for_backup_search(&self) -> Result<Self, Failure> {
        let client = with_min_timeout(&self.client, BACKUP_SEARCH_TIMEOUT).await?;
        Ok(Self { client, print: self.print })
    }

    /// Sends a request of the Inspect service, which only Quorate has.
    pub(crate) async fn inspect<R: Unary>(&self, request: R) -> Result<R::Response, Failure> {
        self.client.read(request).await.map_err(inspect_failure)
    }
}

/// Explains the error of a request to the Inspect service.
pub(crate) fn inspect_failure(error: Error) -> Failure {
    if error.reason() != Some(Reason::UnknownMethod) {
        return error.into();
    }
    let text = "the server does not support this command: it is running etcd or an older version of \
                Quorate";
    Failure { reason: error.reason(), ..Failure::feature(text) }
}

/// Returns a client for requests that may take `timeout`. It first connects within the usual
/// timeout, so that a wrong endpoint fails as early as in other commands.
pub(crate) async fn with_min_timeout(
    client: &Client,
    timeout: Duration,
) -> Result<Client, Failure> {
    client.connect().await?;
    Ok(client.with_timeout(timeout.max(client.settings().request_timeout)))
}

/// A client of one member, with a short timeout, so that it does not delay the others' results.
pub(crate) fn member_client(settings: &Settings, endpoints: &[String]) -> Result<Client, Error> {
    let endpoints = endpoints.to_vec();
    let request_timeout = settings.dial_timeout;
    Client::new(Settings { endpoints, request_timeout, ..settings.clone() })
}

/// Whether this process was called as `etcdctl`, also with a suffix such as `-3.7`.
pub(crate) fn is_etcdctl() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    std::path::Path::new(&program)
        .file_name()
        .is_some_and(|name| name.to_string_lossy().contains("etcdctl"))
}
