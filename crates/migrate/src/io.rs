//! Runs a migration with tokio, the client library and the terminal. Decides nothing.

mod cluster;
mod settings;
mod snapshot;

use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use quorate_client::client::Client;

use crate::command::Migrate;
use crate::host::{Cluster, Host, Side};
use crate::limits::Limits;
use crate::migration::migrate;

/// Executes the command. `--back` and `--cut-over` stop when `shutdown` resolves.
///
/// # Errors
/// An error that does not pass by itself.
pub fn run(command: &Migrate, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let runtime = quorate_client::runtime().map_err(|failure| failure.text)?;
    let limits = Limits::divided_by(command.divide_limits);
    let host = Rc::new(Process {
        command: command.clone(),
        started_at: Instant::now(),
    });
    runtime.block_on(migrate(command.clone(), limits, host, Box::pin(shutdown)))
}

struct Process {
    command: Migrate,
    started_at: Instant,
}

impl Host for Process {
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn note(&self, text: &str) {
        let _ = writeln!(io::stderr(), "quorate: {}", quorate_net::redact(text));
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

    fn connect(&self, side: Side) -> LocalBoxFuture<'_, Result<Box<dyn Cluster>, String>> {
        let settings = match side {
            Side::Source => self.command.source(),
            Side::Target => self.command.target(),
        };
        Box::pin(async {
            let client = settings.resolve().await.and_then(Client::new);
            Ok(Box::new(client.map_err(|failure| failure.text)?) as Box<dyn Cluster>)
        })
    }
}
