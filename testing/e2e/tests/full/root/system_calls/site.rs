//! A cluster with authentication and a backup, and what its clients have seen.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_testkit::{
    Member, Output, TIMEOUT, base64, int, program, run, scratch, start_all, try_wait_for, wait_for,
};
use serde_json::json;
use tempfile::TempDir;

const PASSWORD: &str = "a-password-for-root";
/// Time after which a step has failed, although the member has reported no error.
const STEP_TIMEOUT: Duration = Duration::from_secs(40);
/// The same once it has reported one, which would explain the failure.
const REPORTED_STEP_TIMEOUT: Duration = Duration::from_secs(6);
/// A workload ends after this many failed steps, because each may wait for a timeout.
const MAX_FAILURES: usize = 2;
/// The exit code of the dynamic loader.
const LOADER_FAILURE: i32 = 127;
/// How a program reports EPERM. Rust's allocator and glibc omit the system's error.
const ERROR_TEXTS: [&str; 4] =
    ["Operation not permitted", "(os error 1)", "memory allocation of", "Fatal glibc error"];

/// The result of one attempt of a step: what the client got, or how it failed.
pub(super) type Attempt<T> = std::result::Result<T, String>;

pub(super) struct Site {
    /// The member whose calls fail. It is the first leader.
    pub(super) victim: Member,
    pub(super) peers: Vec<Member>,
    /// The steps that have failed, with their errors.
    pub(super) failures: Vec<String>,
    acknowledged: BTreeMap<String, String>,
    /// The revision of the last acknowledged write.
    pub(super) revision: i64,
    directory: TempDir,
}

impl Site {
    pub(super) fn start() -> Result<Self> {
        let directory = scratch();
        let password_file = directory.path().join("password");
        fs::write(&password_file, PASSWORD)?;
        let backup = directory.path().join("backup");
        fs::create_dir(&backup)?;
        let flags = [
            &format!("--root-password-file={}", password_file.display()),
            &format!("--backup-to={}", backup.display()),
            "--backup-interval=5s",
            "--bcrypt-cost=4",
        ];
        let mut peers = Vec::from(start_all(Member::group::<3>(), &flags));
        for peer in &mut peers {
            peer.log_in("root", PASSWORD);
        }
        let leader = wait_for("a leader", || peers.iter().position(Member::is_leader));
        Ok(Self {
            victim: peers.remove(leader),
            peers,
            failures: Vec::new(),
            acknowledged: BTreeMap::new(),
            revision: 0,
            directory,
        })
    }

    /// The first line in which the victim, or an error that it has returned, reports the fault.
    pub(super) fn error_report(&self) -> Option<String> {
        let text = self.victim.log() + &self.failures.join("\n");
        text.lines().find(|line| is_report(line)).map(str::to_owned)
    }

    /// Whether the dynamic loader or Rust's runtime has ended the victim before it logged a line.
    pub(super) fn has_ended_before_main(&mut self) -> bool {
        let status = self.victim.process().status();
        status.is_some_and(|status| matches!(status.code(), None | Some(LOADER_FAILURE)))
            && !self.victim.log().contains("\"level\":")
    }

    /// Repeats `attempt` until it succeeds. Otherwise records the failure, and returns `None`.
    pub(super) fn step<T>(
        &mut self,
        name: &str,
        mut attempt: impl FnMut(&Self) -> Attempt<T>,
    ) -> Option<T> {
        if self.failures.len() >= MAX_FAILURES {
            return None;
        }
        let started = Instant::now();
        let mut last_error = String::new();
        let result = try_wait_for(name, STEP_TIMEOUT, || {
            if let Some(status) = self.victim.process().status() {
                last_error = format!("the member has ended with {status}");
                return Ok(Some(None));
            }
            match attempt(self) {
                Ok(value) => return Ok(Some(Some(value))),
                Err(error) => last_error = error,
            }
            let is_reported = is_report(&last_error) || self.error_report().is_some();
            Ok((is_reported && started.elapsed() > REPORTED_STEP_TIMEOUT).then_some(None))
        });
        let value = result.ok().flatten();
        if value.is_none() {
            self.failures.push(format!("{name}: {}", last_error.trim()));
        }
        value
    }

    /// Runs `quoratectl` on the victim, and returns its output.
    pub(super) fn ctl(&self, arguments: &[&str]) -> Attempt<String> {
        let Output { code, text } = self.ctl_output(arguments);
        if code == Some(0) { Ok(text) } else { Err(text) }
    }

    fn ctl_output(&self, arguments: &[&str]) -> Output {
        self.victim.ctl(&[&[&format!("--user=root:{PASSWORD}")[..]], arguments].concat())
    }

    /// Writes a new key through a peer.
    pub(super) fn put(&mut self, key: &str, value: &str) {
        let request = json!({"key": base64(key), "value": base64(value)});
        let response = self.step("put", |site| site.peers[0].try_call("kv/put", request.clone()));
        if let Some(response) = response {
            self.revision = int(&response["header"]["revision"]);
            self.acknowledged.insert(key.to_owned(), value.to_owned());
        }
    }

    /// Writes a new key through the victim.
    pub(super) fn put_at_victim(&mut self, key: &str, value: &str) {
        if self.step("put at the member", |site| site.ctl(&["put", key, value])).is_some() {
            self.acknowledged.insert(key.to_owned(), value.to_owned());
        }
    }

    fn get(&self, key: &str) -> Attempt<String> {
        Ok(self.ctl(&["get", "--print-value-only", key])?.trim_end().to_owned())
    }

    /// Reads a key from the victim.
    ///
    /// # Errors
    /// If it returns another value than the acknowledged one.
    pub(super) fn check_read(&mut self, key: &str) -> Result<()> {
        let found = self.step("get", |site| site.get(key));
        if let Some((found, expected)) = found.zip(self.acknowledged.get(key)) {
            ensure!(found == *expected, "SYSCALLS-1: {key} is {found:.100}");
        }
        Ok(())
    }

    /// Saves a snapshot of the victim.
    ///
    /// # Errors
    /// If that succeeds, but the file cannot be restored.
    pub(super) fn check_snapshot(&mut self) -> Result<()> {
        let file = self.directory.path().join("snapshot").display().to_string();
        if self.step("snapshot", |site| site.ctl(&["snapshot", "save", &file])).is_some() {
            let output = run(program("quorate").args(["util", "snapshot", "status", &file]));
            ensure!(output.code == Some(0), "SYSCALLS-1: the snapshot is damaged: {}", output.text);
        }
        Ok(())
    }

    /// Whether the backup has all acknowledged writes.
    pub(super) fn backup_status(&self) -> Attempt<()> {
        let text = self.ctl(&["backup", "status"])?;
        let number = text.split_once("up to revision ").and_then(|(_, rest)| rest.split_once(','));
        let revision = number.and_then(|(number, _)| number.parse::<i64>().ok());
        if revision >= Some(self.revision) { Ok(()) } else { Err(text) }
    }

    /// Checks SYSCALLS-3, after the fault has ended.
    pub(super) fn recover(&mut self) -> Result<()> {
        self.victim.process().allow_panics();
        // It may still be stopping because of the fault.
        let mut may_restart = true;
        let recovered = try_wait_for("the member to count as a voter", TIMEOUT, || {
            if !self.victim.process().is_running() {
                ensure!(std::mem::take(&mut may_restart), "it does not start again");
                self.victim.restart();
            }
            let status = self.ctl_output(&["status"]).text;
            Ok(status.contains("tolerates 1 member failure").then_some(()))
        });
        recovered.with_context(|| format!("SYSCALLS-3: {}", self.victim.log_tail()))?;
        for (key, expected) in &self.acknowledged {
            let found = try_wait_for(key, STEP_TIMEOUT, || Ok(self.get(key).ok()));
            let found = found.with_context(|| format!("SYSCALLS-3: {:?}", self.get(key).err()))?;
            ensure!(found == *expected, "SYSCALLS-3: {key} is {found:.100}");
        }
        let backed_up = try_wait_for("the backup", TIMEOUT, || {
            let status = self.backup_status();
            // std panics if it cannot close a directory, which ends the thread of the backup.
            if status.as_ref().is_err_and(|text| text.contains("until this member restarts"))
                && std::mem::take(&mut may_restart)
            {
                self.victim.restart();
            }
            Ok(status.and_then(|()| self.ctl(&["backup", "verify"])).ok())
        });
        backed_up.with_context(|| format!("SYSCALLS-3: {:?}", self.backup_status()))?;
        Ok(())
    }
}

fn is_report(text: &str) -> bool {
    ERROR_TEXTS.iter().any(|error| text.contains(error))
}

impl Drop for Site {
    fn drop(&mut self) {
        // A library may report a failed call with a panic.
        self.victim.process().allow_panics();
        self.victim.kill();
        self.peers.iter_mut().for_each(Member::kill);
    }
}
