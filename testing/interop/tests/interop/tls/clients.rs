//! The clients of the scenarios, with their certificates.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::Secured;
use quorate_testkit::certificates::Identity;

/// Runs curl, which must succeed.
pub(super) fn curl(arguments: &[&str]) -> Result<String> {
    try_curl(arguments, true)
}

/// curl, which must fail to connect; its error.
pub(super) fn curl_refused(arguments: &[&str]) -> Result<String> {
    try_curl(arguments, false)
}

/// Runs curl, and returns its output if `is_served`, or else its error.
pub(super) fn try_curl(arguments: &[&str], is_served: bool) -> Result<String> {
    let mut command = Command::new("curl");
    command.args(["-sS", "--max-time", "20", "--noproxy", "*"]);
    let output = command.args(arguments).output().context("curl")?;
    let [response, error] = [output.stdout, output.stderr].map(String::from_utf8);
    let (response, error) = (response?, error?);
    let is_right = output.status.success() == is_served;
    ensure!(is_right, "curl {arguments:?}: {response}{error}");
    Ok(if is_served { response } else { error })
}

/// An etcdctl client, with its trusted authority and its certificate.
pub(super) struct Requester<'a> {
    pub(super) server: &'a Secured,
    pub(super) trusted: &'a Path,
    pub(super) identity: Option<&'a Identity>,
}

impl Requester<'_> {
    /// Checks a command's output.
    pub(super) fn gets(&self, arguments: &[&str], printed: &str) -> Result<()> {
        let output = self.command("10s").args(arguments).output()?;
        let all = [&output.stdout[..], &output.stderr[..]].concat();
        let all = String::from_utf8_lossy(&all).into_owned();
        ensure!(output.status.success() && all.contains(printed), "{all}");
        Ok(())
    }

    /// Checks that it can write.
    pub(super) fn writes(&self) -> Result<()> {
        self.gets(&["put", "a", "b"], "OK")
    }

    /// Checks that it can read what [`Self::writes`] wrote.
    pub(super) fn reads(&self) -> Result<()> {
        self.gets(&["get", "a"], "a\nb")
    }

    /// Checks that a command fails. etcdctl retries until its timeout.
    pub(super) fn is_refused(&self) -> Result<()> {
        let output = self.command("1s").args(["put", "refused", "x"]).output()?;
        let all = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(!output.status.success(), "{all}");
        Ok(())
    }

    /// Creates an etcdctl command without arguments.
    pub(super) fn command(&self, limit: &str) -> Command {
        let mut command = Command::new(&self.server.client);
        command.env("ETCDCTL_API", "3");
        command.arg(format!("--dial-timeout={limit}"));
        command.arg(format!("--command-timeout={limit}"));
        command.arg(format!("--endpoints={}", self.server.url("")));
        command.arg("--cacert").arg(self.trusted);
        if let Some(Identity { cert, key, .. }) = self.identity {
            command.arg("--cert").arg(cert).arg("--key").arg(key);
        }
        command
    }
}

/// Runs `openssl s_client`, sends `words`, and returns all its output.
pub(super) fn openssl(port: u16, arguments: &[&str], words: &str) -> Result<String> {
    use std::io::Write as _;
    let mut command = Command::new("openssl");
    let address = format!("127.0.0.1:{port}");
    command.args(["s_client", "-ign_eof", "-connect", &address]);
    let mut child = command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("openssl")?;
    let input = child.stdin.as_mut().context("no input")?;
    // Fails if it was refused.
    let _ = input.write_all(words.as_bytes());
    let output = child.wait_with_output()?;
    let all = [output.stdout, output.stderr].concat();
    Ok(String::from_utf8_lossy(&all).into_owned())
}
