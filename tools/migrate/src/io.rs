//! Runs a migration with tokio, the client library and the terminal. Decides nothing.

mod cluster;
mod errors;
mod metrics;
mod settings;
mod snapshot;

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use quorate_client::cli::flags::with_password;
use quorate_client::{Client, Settings};
use quorate_proto::text::{escape, escape_lines};
use tokio::sync::watch;

use crate::command::Migrate;
use crate::host::{Cluster, Host, Side};
use crate::limits::CopyLimits;
use crate::migration::migrate;
use cluster::RemoteCluster;
use errors::settings_error;

/// Executes the command. `--verify`, `--back` and `--cut-over` stop when `shutdown` resolves.
///
/// # Errors
/// A permanent error. Temporary ones are retried.
pub fn run(command: &Migrate, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let runtime = quorate_client::cli::runtime().map_err(|failure| failure.text)?;
    let limits = CopyLimits::divided_by(command.divide_limits);
    let host = Rc::new(Process {
        settings: command.connections()?.map(RefCell::new),
        started_at: Instant::now(),
        metrics: watch::Sender::new(String::new()),
    });
    runtime.block_on(async {
        if let Some(address) = command.listen_metrics {
            metrics::listen(address, host.metrics.subscribe()).await?;
        }
        migrate(command.clone(), limits, host, Box::pin(shutdown)).await
    })
}

struct Process {
    /// By [`Side`]. They have the passwords once those were entered.
    settings: [RefCell<Settings>; 2],
    started_at: Instant,
    metrics: watch::Sender<String>,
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
        let _ = writeln!(io::stderr(), "quorate: {}", escape(text));
    }

    fn print(&self, lines: &[String]) -> Result<(), String> {
        match writeln!(io::stdout(), "{}", escape_lines(lines)) {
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
            Ok(Box::new(RemoteCluster { client }) as Box<dyn Cluster>)
        })
    }
}
