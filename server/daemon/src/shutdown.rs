//! Handles SIGTERM and SIGINT, and ends the process if its shutdown hangs.
//!
//! A shutdown waits for threads that use the disk, and the main thread may block, too. A watchdog
//! thread therefore receives the signals, and exits the process after a deadline or another signal.
//! That is as safe as a crash: acknowledged writes are on disk already.
//!
//! SIGHUP is only logged: logrotate's scripts often send it, and it must not end the server.
//!
//! Only the program starts the watchdog. Members in the process of a test have none, and their
//! calls of [`enter`] do nothing.
//!
//! SHUTDOWN-1: the process ends within a bounded time after a signal, whichever threads block.

use std::future::pending;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::logging;

/// Time for a shutdown after the wait for the quorum, in addition to two election timeouts. The
/// timeouts for the last backup, open requests, the audit log and traces add up to 10 s.
const TIMEOUT: Duration = Duration::from_secs(15);
/// A signal this soon after another one is a duplicate. For example, GNU `timeout` signals its
/// child and then the child's process group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

/// The phase of the process, once the watchdog runs.
static PHASE: OnceLock<watch::Sender<Phase>> = OnceLock::new();

/// The phases of the process, in their order. It may skip some, but never goes back.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Phase {
    /// The server serves nobody yet, so a signal ends it at once.
    Starting,
    /// A signal starts a shutdown.
    Running,
    /// A signal has arrived.
    Signalled,
    /// The member keeps serving during its last checkpoint, or while the quorum needs it. Another
    /// signal ends the wait.
    Waiting,
    /// The process has a deadline for its exit.
    Stopping,
}

/// Starts the watchdog. Returns a future that resolves when the server must stop.
///
/// # Errors
/// If the system refuses a thread, an event queue or a signal handler.
pub fn start_watchdog(config: &Config) -> io::Result<impl Future<Output = ()> + Send + use<>> {
    let join = config.join.as_ref();
    let quorum_wait = join.map_or(Duration::ZERO, |join| join.shutdown_wait);
    // One election timeout for the leader transfer, and one for the writes in flight.
    let limit = TIMEOUT + 2 * config.member.election_timeout;
    // The watchdog needs its own runtime, because the server's may be the one that hangs.
    let runtime = quorate_net::runtime()?;
    // Install the handlers before returning, so that no signal is missed while the thread starts.
    let signals = runtime.block_on(async { Signals::new() })?;
    let hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
    runtime.spawn(log_hangups(hangups));
    PHASE.get_or_init(|| watch::Sender::new(Phase::Starting));
    let run = move || {
        let exit_code = runtime.block_on(async {
            tokio::select! {
                exit_code = handle_signals(signals) => exit_code,
                () = wait_for_deadline(quorum_wait, limit) => 1,
            }
        });
        // `process::exit` does not wait for queued log lines.
        logging::flush();
        process::exit(exit_code)
    };
    let builder = thread::Builder::new().name("watchdog".to_owned());
    builder.spawn::<_, ()>(run)?;
    Ok(async {
        // This runs on the first poll. Until then, nothing would react to a graceful stop.
        enter(Phase::Running);
        reached(Phase::Signalled).await;
    })
}

/// Enters a phase, unless the process is in a later one.
pub fn enter(phase: Phase) {
    if let Some(sender) = PHASE.get() {
        sender.send_modify(|current| *current = phase.max(*current));
    }
}

/// Resolves in this phase or a later one; never without a watchdog.
pub(crate) async fn reached(phase: Phase) {
    let Some(sender) = PHASE.get() else {
        return pending().await;
    };
    let mut receiver = sender.subscribe();
    // This cannot fail, because the sender is never dropped.
    let _ = receiver.wait_for(|current| *current >= phase).await;
}

/// Resolves on SIGTERM or SIGINT. For commands, which have no watchdog.
pub async fn next_signal() {
    // Without handlers, the signals kill the process.
    let Ok(mut signals) = Signals::new() else {
        return pending().await;
    };
    signals.next().await;
}

fn is_in(phase: Phase) -> bool {
    PHASE.get().is_some_and(|sender| *sender.borrow() == phase)
}

/// Returns an exit code when a signal must end the process at once.
async fn handle_signals(mut signals: Signals) -> i32 {
    let name = signals.next().await;
    if is_in(Phase::Starting) {
        tracing::info!("received {name} while starting: exiting");
        return 0;
    }
    tracing::info!("received {name}: stopping");
    enter(Phase::Signalled);
    let mut name = signals.next_after_duplicates().await;
    // During a wait, a second signal only ends the wait. A third forces the exit.
    if is_in(Phase::Waiting) {
        tracing::info!("received {name}: no longer waiting");
        enter(Phase::Stopping);
        name = signals.next_after_duplicates().await;
    }
    tracing::error!("received {name} while stopping: exiting without a clean shutdown");
    1
}

async fn log_hangups(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::info!("received SIGHUP: ignoring it");
    }
}

/// Resolves when a shutdown has taken too long.
async fn wait_for_deadline(quorum_wait: Duration, limit: Duration) {
    reached(Phase::Signalled).await;
    // A main thread that blocks never reports the end of its wait.
    let _ = timeout(quorum_wait, reached(Phase::Stopping)).await;
    sleep(limit).await;
    tracing::error!(
        limit_s = limit.as_secs(),
        "shutdown timed out, probably due to a hung disk: exiting without a clean shutdown"
    );
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the handlers. Must be called within a runtime.
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal, and returns its name.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// As [`Self::next`], but ignores duplicates of the signal that has just arrived.
    async fn next_after_duplicates(&mut self) -> &'static str {
        let received = Instant::now();
        loop {
            let name = self.next().await;
            if received.elapsed() >= DUPLICATE_WINDOW {
                return name;
            }
        }
    }
}
