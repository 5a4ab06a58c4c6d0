//! Runs a command that may run only while a lock or leadership is held, and stops it.
//!
//! The command is a separate job, so that it can be killed with all its child processes. On a
//! terminal it is the foreground job, as in a shell: it reads the keyboard, receives Ctrl-C, and
//! Ctrl-Z stops both.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal as _, stdin};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};
use quorate_client::cli::failure::Failure;
use quorate_client::{Contender, LockGuard, Loss};
use quorate_proto::etcdserverpb::RangeRequest;
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};

use crate::context::Context;

const LOST: &str = "lost the lock: its key was deleted or its lease expired";

/// Waits for a lock or leadership, then holds it until a signal arrives, or while the command runs.
///
/// `ETCD_LOCK_KEY` contains the held key and `ETCD_LOCK_REV` its create revision, the fencing
/// token. Returns the command's exit code.
pub(crate) async fn hold(
    context: &Context,
    ttl_s: i64,
    contender: impl FnOnce(i64) -> Contender,
    command: &[OsString],
) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    // The server raises a TTL that is too short.
    let ttl = Duration::from_secs(ttl_s.max(0).unsigned_abs());
    let session = context.client.session(ttl).await?;
    let contender = contender(session.lease());
    let lock = tokio::select! {
        lock = session.acquire(contender) => lock.map_err(Failure::from),
        _ = signals.next() => Err(Failure::error("context canceled")),
    };
    let outcome = match lock {
        Ok(lock) if command.is_empty() => tokio::select! {
            outcome = wait_for_signal(context, &lock, &mut signals) => outcome,
            // The exit is the only sign of the loss, so it must not wait for a revocation.
            _ = lock.lost() => return Err(Failure::error(LOST)),
        },
        Ok(lock) => {
            let mut job = Command::new(&command[0]);
            job.args(&command[1..])
                .env("ETCD_LOCK_KEY", OsStr::from_bytes(&lock.grant().key))
                .env("ETCD_LOCK_REV", lock.token().to_string());
            let result = run(job, lock.lost(), &mut signals).await;
            result.map_err(|mut failure| {
                if failure.text.is_empty() {
                    failure.text = format!("exit status {}", failure.code);
                }
                failure
            })
        }
        Err(failure) => Err(failure),
    };
    let closed = session.close().await;
    outcome.and(closed.map_err(Failure::from))
}

/// Prints the held key, and holds it until a signal arrives.
async fn wait_for_signal(
    context: &Context,
    lock: &LockGuard,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let response = context.client.read(RangeRequest::of(lock.grant().key.clone())).await?;
    super::get::show(context, &response)?;
    signals.next().await;
    Ok(())
}

/// Runs a command, and kills it if `loss` completes. Forwards signals to it.
pub(crate) async fn run(
    mut command: Command,
    loss: impl Future<Output = Loss>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let name = command.get_program().display().to_string();
    let child = command
        .process_group(0)
        .spawn()
        .map_err(|error| Failure::error(format!("cannot run {name}: {error}")))?;
    let job = Pid::from_raw(child.id().cast_signed());
    let mut exited = tokio::task::spawn_blocking(move || wait(job));
    let mut is_lost = false;
    let mut loss = pin!(loss);
    loop {
        // Signals may fail because the job has just ended.
        tokio::select! {
            code = &mut exited => {
                let code = code.map_err(|error| Failure::error(error.to_string()))?;
                return match code {
                    _ if is_lost => Err(Failure::error(format!("{LOST}; {name} was killed"))),
                    Ok(0) => Ok(()),
                    Ok(code) => Err(Failure::exit(code)),
                    Err(error) => Err(Failure::error(format!("{name}: {error}"))),
                };
            }
            _ = &mut loss, if !is_lost => {
                is_lost = true;
                let _ = killpg(job, Signal::SIGKILL);
            }
            signal = signals.next() => {
                let _ = killpg(job, signal);
            }
        }
    }
}

/// Waits for the job, and returns a shell's exit code: 128 plus the signal if killed.
fn wait(job: Pid) -> nix::Result<u8> {
    let is_foreground = give_terminal(job);
    let code = loop {
        match waitpid(job, Some(WaitPidFlag::WUNTRACED))? {
            WaitStatus::Exited(_, code) => break code.to_le_bytes()[0],
            WaitStatus::Signaled(_, signal, _) => break 128 + signal as u8,
            WaitStatus::Stopped(..) if is_foreground => {
                take_terminal();
                // Pauses here until the shell resumes both.
                kill(Pid::from_raw(0), Signal::SIGSTOP)?;
                give_terminal(job);
            }
            _ => {}
        }
    };
    if is_foreground {
        take_terminal();
    }
    Ok(code)
}

/// Makes the job the foreground job, if this process is.
fn give_terminal(job: Pid) -> bool {
    let is_foreground = stdin().is_terminal() && tcgetpgrp(stdin()) == Ok(getpgrp());
    if is_foreground {
        let _ = tcsetpgrp(stdin(), job);
    }
    // The job is stopped if it reads from the terminal before it is the foreground job.
    let _ = killpg(job, Signal::SIGCONT);
    is_foreground
}

fn take_terminal() {
    // A background process that uses the terminal is stopped, unless it blocks this signal.
    let mut blocked = SigSet::empty();
    blocked.add(Signal::SIGTTOU);
    let _ = blocked.thread_block();
    let _ = tcsetpgrp(stdin(), getpgrp());
    let _ = blocked.thread_unblock();
}

/// Signals that terminate the program.
pub(crate) struct Signals {
    interrupt: SignalStream,
    terminate: SignalStream,
    hang_up: SignalStream,
    /// Whether one has arrived.
    pub(crate) is_interrupted: bool,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
            is_interrupted: false,
        })
    }

    pub(crate) async fn next(&mut self) -> Signal {
        let signal = tokio::select! {
            _ = self.interrupt.recv() => Signal::SIGINT,
            _ = self.terminate.recv() => Signal::SIGTERM,
            _ = self.hang_up.recv() => Signal::SIGHUP,
        };
        self.is_interrupted = true;
        signal
    }
}
