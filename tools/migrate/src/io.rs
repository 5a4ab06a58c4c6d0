//! Runs a migration with tokio, the client library and the terminal. Decides nothing.

mod cluster;
mod errors;
mod metrics;
mod settings;
mod snapshot;

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use quorate_backup::Restored;
use quorate_client::cli::flags::with_password;
use quorate_client::{Client, Settings};
use quorate_etcd_files::bolt::Database;
use quorate_proto::inspect::{Tenant, TenantsRequest};
use quorate_store::Values;
use tokio::sync::watch;

use crate::command::Migrate;
use crate::env::race;
use crate::host::{Cluster, Host, Side, Snapshot};
use crate::limits::CopyLimits;
use crate::migration::migrate;
use crate::restore::{Destination, RestoreError, restore};
use crate::stop::Stop;
use cluster::RemoteCluster;
use errors::{Program, settings_error};

/// Executes the command. `--verify`, `--back` and `--cut-over` stop when `shutdown` resolves.
///
/// # Errors
/// An error that does not pass by itself.
pub fn run(command: &Migrate, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let runtime = quorate_client::cli::runtime().map_err(|failure| failure.text)?;
    let limits = CopyLimits::divided_by(command.divide_limits);
    let host = Process::new("quorate", [command.source(), command.target()]);
    runtime.block_on(async {
        if let Some(address) = command.listen_metrics {
            metrics::listen(address, host.metrics.subscribe()).await?;
        }
        migrate(command.clone(), limits, host.clone(), Box::pin(shutdown)).await?;
        if command.back && command.cut_over && command.to_tenant.is_none() {
            host.warn_of_tenants().await;
        }
        Ok(())
    })
}

/// Runs [`restore()`] in the cluster of `client`.
///
/// # Errors
/// [`RestoreError`].
pub async fn run_restore(
    client: &Client,
    data: Data,
    destination: &Destination,
    shutdown: impl Future<Output = ()>,
) -> Result<i64, RestoreError> {
    let mut shutdown = pin!(shutdown);
    let interrupted = (&mut shutdown).map(|()| Err(Stop::fail("the command was interrupted")));
    let snapshot = race(data.open(client), interrupted).await;
    let snapshot = snapshot.map_err(|stop| RestoreError::RolledBack(stop.into_text()))?;
    let host = Process::new("note", [(); 2].map(|()| client.settings().clone()));
    let limits = CopyLimits::divided_by(1);
    let cluster = RemoteCluster { client: client.clone(), program: Program::Ctl };
    restore(host, limits, &cluster, &snapshot, destination, shutdown).await
}

/// What [`run_restore`] copies.
pub enum Data {
    /// A snapshot.
    File(Database),
    /// A store that was restored from a backup, and its values.
    Backup(Box<Restored>, Box<dyn Values + Send + Sync>),
    /// The current state of this tenant.
    Tenant(Tenant),
    /// The current state of the store that this job fills.
    Job(u64),
}

impl Data {
    async fn open(self, client: &Client) -> Result<Snapshot, Stop> {
        let (tenant, job) = match self {
            Self::File(database) => return snapshot::open(database),
            Self::Backup(restored, values) => return snapshot::of_backup(*restored, values).await,
            Self::Tenant(tenant) => (Some(tenant), None),
            Self::Job(id) => (None, Some(id)),
        };
        let mut settings = client.settings().clone();
        (settings.tenant, settings.job) = (tenant.as_ref().map(|tenant| tenant.name.clone()), job);
        let client = Client::new(settings).map_err(|error| Program::Ctl.request_error(error))?;
        client.bind_tenant(tenant.map_or(0, |tenant| tenant.instance));
        snapshot::download(&client, Program::Ctl, &|| {}).await
    }
}

struct Process {
    /// The first word of each note.
    label: &'static str,
    /// By [`Side`]. They have the passwords once those were entered.
    settings: [RefCell<Settings>; 2],
    started_at: Instant,
    metrics: watch::Sender<String>,
}

impl Process {
    fn new(label: &'static str, settings: [Settings; 2]) -> Rc<Self> {
        Rc::new(Self {
            label,
            settings: settings.map(RefCell::new),
            started_at: Instant::now(),
            metrics: watch::Sender::new(String::new()),
        })
    }

    /// After a return to etcd, the operator may think that the new cluster is no longer needed.
    async fn warn_of_tenants(&self) {
        let client = Client::new(self.settings[Side::Target as usize].borrow().clone());
        if let Ok(client) = client
            && let Ok(response) = client.read(TenantsRequest::default()).await
            && !response.tenants.is_empty()
        {
            self.note(&format!(
                "warning: only the default store was moved back to etcd. The new cluster still \
                 serves {} tenant{}: keep it running, or save each with `quoratectl --tenant NAME \
                 snapshot save`",
                response.tenants.len(),
                if response.tenants.len() == 1 { "" } else { "s" }
            ));
        }
    }
}

impl Host for Process {
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }

    fn note(&self, text: &str) {
        let _ = writeln!(io::stderr(), "{}: {}", self.label, quorate_net::redact(text));
    }

    fn print(&self, text: &str) -> Result<(), String> {
        match writeln!(io::stdout(), "{text}") {
            // Readers such as `head` stop early.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(format!("standard output: {error}"))
            }
            _ => Ok(()),
        }
    }

    fn publish_metrics(&self, text: String) {
        self.metrics.send_replace(text);
    }

    fn connect(&self, side: Side) -> LocalBoxFuture<'_, Result<Box<dyn Cluster>, String>> {
        Box::pin(async move {
            let settings = self.settings[side as usize].borrow().clone();
            let settings = with_password(settings).map_err(|failure| failure.text)?;
            self.settings[side as usize].replace(settings.clone());
            let client = Client::new(settings).map_err(settings_error)?;
            client.bind_tenant(0);
            Ok(Box::new(RemoteCluster { client, program: Program::Migrate }) as Box<dyn Cluster>)
        })
    }
}
