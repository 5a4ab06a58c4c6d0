//! Runs strace on a member of the test, to record its system calls or to fail one kind.

use std::fs;
use std::process::Command;

use anyhow::Result;
use quorate_testkit::{Member, Process, Signal, scratch, wait_until};
use tempfile::TempDir;

pub(super) struct Tracer {
    /// The call that fails; `None` to record all calls.
    failing_call: Option<String>,
    /// strace, if it was attached to a running member.
    process: Option<Process>,
    directory: TempDir,
}

impl Tracer {
    pub(super) fn new(failing_call: Option<&str>) -> Self {
        Self { failing_call: failing_call.map(str::to_owned), process: None, directory: scratch() }
    }

    /// Traces a running member until [`Self::finish`].
    pub(super) fn attach(&mut self, member: &Member) {
        let mut strace = Command::new("strace");
        strace.args(self.flags()).arg(format!("--attach={}", member.pid()));
        let process = Process::spawn(&mut strace);
        process.wait_for_log("attached");
        self.process = Some(process);
    }

    /// Starts a member, and traces it until it exits.
    pub(super) fn start(&self, member: &mut Member) {
        // With `--daemonize`, the server remains the test's child.
        member.wrapper = vec!["strace".into(), "--daemonize".into()];
        member.wrapper.extend(self.flags());
        member.restart();
        member.wrapper.clear();
    }

    /// Ends the tracing, and returns the traced calls that the member has made, sorted.
    pub(super) fn finish(self) -> Result<Vec<String>> {
        let path = self.directory.path().join("summary");
        if let Some(mut process) = self.process {
            process.signal(Signal::TERM);
            process.wait();
        } else if self.failing_call.is_none() {
            wait_until("strace's summary", || {
                fs::read_to_string(&path).is_ok_and(|text| text.contains("total"))
            });
        }
        let summary = fs::read_to_string(path)?;
        let names = summary.lines().map(str::trim);
        let names =
            names.filter(|name| !name.starts_with('-') && !["syscall", "total"].contains(name));
        Ok(names.map(str::to_owned).collect())
    }

    fn flags(&self) -> Vec<String> {
        let mut flags = vec![
            "--follow-forks".to_owned(),
            "--summary-only".to_owned(),
            "--summary-columns=name".to_owned(),
            "--summary-sort-by=name".to_owned(),
            format!("--output={}", self.directory.path().join("summary").display()),
        ];
        if let Some(call) = &self.failing_call {
            flags.push(format!("--trace={call}"));
            flags.push(format!("--inject={call}:error=EPERM"));
        }
        flags
    }
}
