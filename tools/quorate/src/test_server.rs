//! `quorate test-server`: a disposable single member for the tests of applications.
//!
//! It has no watchdog, unlike a regular server: the watchdog's immediate exits would leave the
//! directory behind.
//!
//! TESTSERVER-2: standard output has one line, the client URL, which accepts writes by then.
//! TESTSERVER-3: the server stops and deletes its directory when its parent process exits, when
//!     the URL cannot be printed, and on SIGTERM, SIGINT or SIGHUP.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use quorate_daemon::config::Config;
use quorate_daemon::{logging, memory, serve};
use quorate_node::{MemoryBudget, Node};
use quorate_os::Parent;
use quorate_util::{Done, note};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the server until its parent exits or a signal arrives.
///
/// # Errors
/// If the parent has already exited, the server fails, or its URL cannot be printed.
pub fn run(mut config: Config, warnings: &[String]) -> Done {
    let parent = Parent::find().ok_or(
        "the process that started this test server has already exited: start it directly from \
         the process that runs the tests",
    )?;
    warnings.iter().for_each(note);
    memory::configure(MemoryBudget::of(&config.member));
    logging::init(&config)?;
    quorate_net::limits::raise_max_open_files();
    let runtime = quorate_net::runtime()?;
    runtime.spawn(memory::return_unused());
    let result = runtime.block_on(async {
        // Handle signals first, so that none can kill the process while the directory exists.
        let stop = stop_request(parent)?;
        let directory = TemporaryDirectory::create()?;
        config.member.data_dir = directory.0.clone();
        serve_until(&config, stop).await
    });
    logging::flush();
    // Dropping the runtime would wait for its blocking tasks.
    runtime.shutdown_background();
    result
}

/// Prints the URL once the server is ready, and serves until `stop` resolves.
async fn serve_until(config: &Config, stop: impl Future<Output = ()> + Send) -> Done {
    let (sender, printed) = oneshot::channel();
    let print_url = |node: &Node| {
        let url = &node.config().advertise_client_urls[0];
        let _ = sender.send(writeln!(io::stdout(), "{url}"));
    };
    let mut print_error = None;
    let stop = async {
        tokio::select! {
            () = stop => {}
            // A closed pipe also reveals a dead parent that `Parent::find` has missed.
            Ok(Err(error)) = printed => print_error = Some(error),
        }
    };
    serve::run(config, stop, print_url).await?;
    match print_error {
        Some(error) => Err(format!("cannot print the test server's URL: {error}").into()),
        None => Ok(true),
    }
}

/// Installs the signal handlers. The result resolves on a signal, or when the parent has exited.
fn stop_request(parent: Parent) -> io::Result<impl Future<Output = ()> + Send> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            () = wait_for_exit(parent) => {}
        }
    })
}

async fn wait_for_exit(parent: Parent) {
    while !parent.has_exited() {
        tokio::time::sleep(PARENT_POLL_INTERVAL).await;
    }
}

/// A directory that this process has created, and deletes when this is dropped.
struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    fn create() -> io::Result<Self> {
        let suffix = u64::from_le_bytes(quorate_os::random());
        let path = std::env::temp_dir().join(format!("quorate-test-{suffix:016x}"));
        // This fails if the path exists, so the server never deletes files that are not its own.
        if let Err(error) = DirBuilder::new().mode(0o700).create(&path) {
            let path = path.display();
            return Err(io::Error::other(format!(
                "cannot create {path}: {error}; set TMPDIR to a writable directory"
            )));
        }
        Ok(Self(path))
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                note(format!("cannot delete {}: {error}", self.0.display()));
            }
            _ => {}
        }
    }
}
