//! A process between the agent and a command, which kills the command in time.
//!
//! The fencing rule: **a command runs only while its agent repeatedly confirms that the machine's
//! lease is alive.** Each confirmation is a deadline, earlier than the lease can expire. After the
//! last deadline, the keeper kills the command and all its child processes, whether the agent has
//! lost the cluster, hangs, or has died.
//!
//! A keeper is the process `quorate-fleet keep`, which leads the command's process group. It reads
//! lines from standard input: first a [`Launch`] as JSON, then deadlines in milliseconds of the
//! monotonic clock, or `stop`. It prints one line: empty if the command has started, otherwise the
//! error. The command writes to the keeper's standard error. The keeper's exit code is that of the
//! command, or 128 plus the signal that killed it.
//!
//! The keeper has the agent's user, so a unit cannot stop it. The unit's environment applies only
//! to the command: `LD_PRELOAD` would otherwise run code as that user.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _, stderr, stdin, stdout};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::{Pid, getpgrp};
use rustix::process::{WaitId, WaitIdOptions, waitid};

use crate::launch::Launch;
use crate::unit::json;

/// Time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);

/// Returns the monotonic clock, which all processes of a machine share.
fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Duration::MAX, Duration::from)
}

/// The agent's connection to a keeper.
pub(crate) struct Keeper(ChildStdin);

impl Keeper {
    /// Starts a keeper. The command starts with the first call of [`Self::extend`].
    pub(crate) fn start(launch: &Launch, output: &File) -> io::Result<(Self, Child, ChildStdout)> {
        let mut child = Command::new(crate::os::executable_path()?)
            .arg0("quorate-fleet")
            .arg("keep")
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(output.try_clone()?)
            .process_group(0)
            .spawn()?;
        let mut keeper = Self(child.stdin.take().expect("it is piped"));
        keeper.send(&String::from_utf8_lossy(&json(launch)));
        let report = child.stdout.take().expect("it is piped");
        Ok((keeper, child, report))
    }

    /// Allows the command to run for the returned time from now on.
    pub(crate) fn extend(&mut self, by: impl FnOnce() -> Duration) {
        // Read the clock first: if the process is paused in between, the deadline is too early, not
        // too late.
        let deadline = now() + by();
        self.send(&deadline.as_millis().to_string());
    }

    /// Sends SIGTERM to the command, and SIGKILL if it does not exit.
    pub(crate) fn stop(&mut self) {
        self.send("stop");
    }

    fn send(&mut self, line: &str) {
        // The keeper may have exited.
        let _ = writeln!(self.0, "{line}");
    }
}

/// Waits until a keeper reports whether its command has started. Blocks.
pub(crate) fn wait_for_start(report: ChildStdout) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(report).read_line(&mut line)?;
    match &line[..] {
        "\n" => Ok(()),
        "" => Err(io::Error::other("its keeper process exited")),
        error => Err(io::Error::other(error.trim_end())),
    }
}

/// Waits until a keeper exits, then kills the rest of its process group. Blocks.
pub(crate) fn wait(mut keeper: Child) -> u8 {
    let pid = Pid::from_raw(keeper.id().cast_signed());
    // Reap the keeper only after the group is killed, so that its process id cannot be reused
    // before.
    let id = WaitId::Pid(rustix::process::Pid::from_child(&keeper));
    let _ = waitid(id, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    let _ = killpg(pid, Signal::SIGKILL);
    keeper.wait().map_or(255, code)
}

fn code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.unwrap_or(255).to_le_bytes()[0]
}

/// An event for a keeper.
enum Event {
    Deadline(Duration),
    Stop,
    AgentExited,
    CommandExited(u8),
}

impl Event {
    fn parse(line: &str) -> Self {
        match line.trim().parse() {
            Ok(ms) => Self::Deadline(Duration::from_millis(ms)),
            Err(_) if line.trim() == "stop" => Self::Stop,
            Err(_) => Self::AgentExited,
        }
    }
}

fn spawn(launch: &Launch) -> io::Result<Child> {
    let (program, arguments) =
        (launch.command.split_first()).ok_or_else(|| io::Error::other("the command is empty"))?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(&launch.environment);
    command.stdin(Stdio::null()).stdout(stderr());
    if let Some((user, group)) = launch.ids {
        // This also clears the supplementary groups.
        command.uid(user).gid(group);
    }
    // The unit's own directory is entered with the agent's rights, as its parents may be private.
    // Any other one is entered with those of the unit.
    std::env::set_current_dir(&launch.home)?;
    let mut subject = program.clone();
    if let Some(directory) = &launch.directory {
        command.current_dir(directory);
        subject += &format!(" in {}", directory.display());
    }
    let child = command.spawn();
    child.map_err(|error| io::Error::other(format!("cannot run {subject}: {error}")))
}

/// Runs the keeper process. Returns its exit code, unless it kills its own process group.
pub(crate) fn keep() -> u8 {
    let read_line = || stdin().lines().next()?.ok();
    let Some(Ok(launch)) = read_line().map(|line| serde_json::from_str(&line)) else {
        return 255;
    };
    // Start the command only after the first deadline was received.
    let Some(Event::Deadline(mut deadline)) = read_line().map(|line| Event::parse(&line)) else {
        return 255;
    };
    // An agent that was paused may act on a lock that another machine holds by now.
    let child = if deadline > now() {
        spawn(&launch)
    } else {
        Err(io::Error::other("the machine's lease may have expired"))
    };
    let error = child.as_ref().err().map(ToString::to_string);
    // If the agent has exited, the next read ends the command.
    let _ = writeln!(stdout(), "{}", error.unwrap_or_default().replace('\n', " "));
    let Ok(mut child) = child else {
        return 127;
    };
    // SIGTERM is for the other processes in the group. Threads started from here on also block it.
    let mut others = SigSet::empty();
    others.add(Signal::SIGTERM);
    let _ = others.thread_block();
    let (sender, events) = mpsc::channel();
    let lines = sender.clone();
    std::thread::spawn(move || {
        for line in stdin().lines().map_while(Result::ok) {
            let _ = lines.send(Event::parse(&line));
        }
        lines.send(Event::AgentExited)
    });
    std::thread::spawn(move || sender.send(Event::CommandExited(child.wait().map_or(255, code))));
    let mut kill_at = Duration::MAX;
    loop {
        let remaining = deadline.min(kill_at).saturating_sub(now());
        match events.recv_timeout(remaining) {
            Ok(Event::Deadline(later)) => deadline = later,
            Ok(Event::Stop) => {
                kill_at = now() + GRACE;
                let _ = killpg(getpgrp(), Signal::SIGTERM);
            }
            Ok(Event::CommandExited(code)) => return code,
            Ok(Event::AgentExited) | Err(_) => {
                let _ = killpg(getpgrp(), Signal::SIGKILL);
            }
        }
    }
}
