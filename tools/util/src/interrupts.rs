//! What SIGINT, SIGTERM and SIGHUP do to a restore or a rescue.
//!
//! A signal and [`commit`] take the same lock, so one of them comes first. A server changes nothing
//! before the command has replied to its request to commit (RESCUE-11).
//!
//! INTERRUPT-1: a command that says it was cancelled has not committed, and never will.
//! INTERRUPT-2: after the commit, no signal ends a command that the work depends on.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_daemon::rescue::Worker;
use tokio::signal::unix::{SignalKind, signal};

use crate::output::note;

/// A signal this soon after the first is a duplicate, as GNU `timeout` sends one.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

const CANCELLED: &str = "cancelled: this command has not stopped or changed anything";

static STATE: Mutex<SignalState> =
    Mutex::new(SignalState { is_watching: false, phase: Phase::Cancellable, first_signal: None });

struct SignalState {
    is_watching: bool,
    phase: Phase,
    first_signal: Option<ReceivedSignal>,
}

#[derive(Clone, Copy)]
struct ReceivedSignal {
    number: i32,
    time: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Nothing needs to be undone.
    Cancellable,
    /// The command writes a new data directory, which it must remove before it exits.
    Writing,
    /// It moves that directory's files into place.
    Finishing,
    /// A cluster is being replaced.
    Committed(Worker),
}

/// What a signal does, with the text for the operator.
#[derive(Debug)]
enum Reaction {
    Exit(&'static str),
    Continue(&'static str),
}

/// A signal has arrived before the commit.
#[derive(Debug, thiserror::Error)]
#[error("cancelled")]
pub(crate) struct Cancelled;

impl Phase {
    fn react(self, is_repeated: bool) -> Reaction {
        use Reaction::{Continue, Exit};
        match self {
            Self::Cancellable => Exit(CANCELLED),
            Self::Writing if is_repeated => Exit(
                "cancelled, but the data directory still has unfinished files: repeat the command, \
                 or delete its folder `importing`",
            ),
            Self::Writing => Continue("cancelling: removing the unfinished files"),
            Self::Finishing => Continue("too late to cancel: this command continues for a moment"),
            Self::Committed(Worker::Server) if is_repeated => {
                Exit("the server continues to replace the cluster: its log will have the result")
            }
            Self::Committed(Worker::Server) => Continue(
                "too late to cancel: the server continues to replace the cluster, even without \
                 this command. Waiting for the result; interrupt again to stop waiting",
            ),
            Self::Committed(Worker::ServerWithSources) => Continue(
                "too late to cancel: this command continues, because the server reads --from \
                 through it. If you kill it, the cluster stays down until you repeat it",
            ),
            Self::Committed(Worker::Command) => Continue(
                "too late to cancel: this command continues to replace the cluster, because its \
                 server is not running. If you kill it, the cluster stays down until you repeat it",
            ),
        }
    }
}

/// Handles the signals from now on, except those that the process ignores, as under `nohup`.
pub(crate) fn watch() -> io::Result<()> {
    let mut state = state();
    if std::mem::replace(&mut state.is_watching, true) {
        return Ok(());
    }
    let runtime = quorate_net::runtime()?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let number = kind.as_raw_value();
        if quorate_os::ignores_signal(number) {
            continue;
        }
        let _context = runtime.enter();
        let mut signals = signal(kind)?;
        runtime.spawn(async move {
            while signals.recv().await.is_some() {
                handle(number);
            }
        });
    }
    std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(())
}

fn handle(number: i32) {
    let mut state = state();
    let is_repeated = match state.first_signal {
        Some(first) if first.time.elapsed() < DUPLICATE_WINDOW => return,
        first => first.is_some(),
    };
    state.first_signal.get_or_insert(ReceivedSignal { number, time: Instant::now() });
    match state.phase.react(is_repeated) {
        // It keeps the lock, so the command cannot commit meanwhile (INTERRUPT-1).
        Reaction::Exit(text) => exit(text, number),
        Reaction::Continue(text) => note(text),
    }
}

fn exit(text: &str, signal_number: i32) -> ! {
    crate::progress::end();
    note(text);
    // As a shell reports the end by a signal.
    std::process::exit(128 + signal_number)
}

/// Passes the point after which a signal cannot cancel the replacement of a cluster.
pub(crate) fn commit(worker: Worker) {
    state().phase = Phase::Committed(worker);
}

/// Runs `create`, which must remove its files if it fails, and fail if [`check`] or
/// [`commit_directory`] does. After a cancellation, exits instead of returning.
pub(crate) fn while_writing<T>(create: impl FnOnce() -> T) -> T {
    state().phase = Phase::Writing;
    let result = create();
    let mut state = state();
    if matches!(state.phase, Phase::Writing)
        && let Some(signal) = state.first_signal
    {
        exit("cancelled: no data directory was created", signal.number);
    }
    state.phase = Phase::Finishing;
    result
}

/// Fails if the work in [`while_writing`] should end.
pub(crate) fn check() -> Result<(), Cancelled> {
    let state = state();
    let is_cancelled = matches!(state.phase, Phase::Writing) && state.first_signal.is_some();
    if is_cancelled { Err(Cancelled) } else { Ok(()) }
}

/// Passes the point after which a signal cannot cancel the work in [`while_writing`].
pub(crate) fn commit_directory() -> Result<(), Cancelled> {
    let mut state = state();
    if state.first_signal.is_some() {
        return Err(Cancelled);
    }
    state.phase = Phase::Finishing;
    Ok(())
}

fn state() -> MutexGuard<'static, SignalState> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After the commit, only a command that the server does not need may exit (INTERRUPT-2).
    #[test]
    fn a_committed_command_exits_only_if_the_server_continues_alone() {
        for worker in [Worker::Server, Worker::ServerWithSources, Worker::Command] {
            for is_repeated in [false, true] {
                let reaction = Phase::Committed(worker).react(is_repeated);
                let may_exit = worker == Worker::Server && is_repeated;
                assert_eq!(matches!(reaction, Reaction::Exit(_)), may_exit, "{reaction:?}");
                let (Reaction::Exit(text) | Reaction::Continue(text)) = reaction;
                assert!(text.contains("continues") && !text.contains("cancelled"), "{text}");
            }
        }
    }
}
