//! Requests from `quorate util` to the server of a data directory.
//!
//! A request is a file in that directory. These commands are for times when nobody can log in, so
//! access to the data is the only authority that can be checked. The server writes the result to
//! another file.
//!
//! The command locks its request while it waits. So a request has no effect if the command was
//! interrupted before the server took it.

use std::convert::Infallible;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_node::data_dir;
use quorate_node::disk::{DirLock, FsDisk};

use crate::layout;

/// `quorate util force-new-cluster`. The request is empty, or contains [`IGNORE_BACKUP`].
pub const FORCE_NEW_CLUSTER: LocalRequest = LocalRequest {
    command: "force-new-cluster",
    file: "recover",
    success: "recovered",
    no_response: "This command requires a member that was started with --join. If the server runs \
        without --join, restart it once with --force-new-cluster instead. If it was removed from \
        the cluster but has the only copy of the data, stop it, run `quorate util export`, and \
        pass the snapshot to `quorate restore --from`",
    no_server: "start it first. If it does not use --join, start it once with --force-new-cluster \
        instead of running this command",
};
/// The request of `force-new-cluster --ignore-backup`.
pub const IGNORE_BACKUP: &str = "ignore-backup";
/// `quorate util reset-root-password`. The request is empty.
pub const RESET_ROOT_PASSWORD: LocalRequest = LocalRequest {
    command: "reset-root-password",
    file: "reset-root-password",
    success: "root password reset from --root-password-file",
    no_response: "This command requires a member that was started with --root-password-file",
    no_server: "start it first",
};

/// How often a command looks for the result.
const RESULT_INTERVAL: Duration = Duration::from_millis(250);
/// How often a member looks for a request.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a server to take the request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for the result, which may need a restart of the member.
const RESULT_TIMEOUT: Duration = Duration::from_secs(600);

/// One kind of request.
pub struct LocalRequest {
    /// The subcommand of `quorate util`.
    command: &'static str,
    /// Like `success`, this must not change: the server may be older than the command.
    file: &'static str,
    /// Begins the result of a request that has succeeded.
    pub(crate) success: &'static str,
    /// Advice for when the server does not take the request.
    no_response: &'static str,
    /// Advice for when no server is running.
    no_server: &'static str,
}

/// A request that the server has read. By now, its name may belong to a later request.
pub(crate) struct Received {
    file: File,
    pub content: String,
}

impl Received {
    fn read(request: &Path) -> io::Result<Self> {
        let file = File::open(request)?;
        let content = io::read_to_string(&file)?;
        Ok(Self { file, content })
    }
}

impl LocalRequest {
    /// Sends the request to the server of a data directory, and returns the text for the operator.
    ///
    /// # Errors
    /// If no server takes the request in time, or the server rejects it.
    pub fn send(&self, path: &Path, content: &str) -> Result<String, String> {
        let path = &layout::files(path).map_err(|error| error.to_string())?;
        data_dir::check(path)
            .map_err(|error| format!("{error}: run this on a member that has data"))?;
        let disk = FsDisk::open(path).map_err(|error| error.to_string())?;
        // A running server holds this lock.
        if DirLock::take(&disk).is_ok() {
            return Err(format!("no server is using {}: {}", path.display(), self.no_server));
        }
        let request = path.join(self.file);
        // Do not mistake an earlier command's result for this one's.
        let _ = fs::remove_file(request.with_extension("result"));
        let _lock = write_locked(&request, content)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        let began = Instant::now();
        while began.elapsed() < RESULT_TIMEOUT {
            std::thread::sleep(RESULT_INTERVAL);
            let result = fs::read_to_string(request.with_extension("result")).unwrap_or_default();
            // The result is not written atomically. The final newline shows that it is complete.
            match result.strip_suffix('\n') {
                Some(text) if text.starts_with(self.success) => return Ok(text.to_owned()),
                Some(text) => return Err(text.to_owned()),
                None => {}
            }
            // If the removal fails, the server has taken the request, so keep waiting.
            if began.elapsed() > ACCEPT_TIMEOUT && self.remove(path).is_ok() {
                return Err(format!(
                    "the server did not respond, and nothing was changed. {}",
                    self.no_response
                ));
            }
        }
        Err("timed out waiting for the server: check its log".to_owned())
    }

    /// Waits for a request.
    pub(crate) async fn receive(&self, path: &Path) -> Received {
        loop {
            tokio::time::sleep(REQUEST_INTERVAL).await;
            // Not on this thread, which runs Raft: the disk may stall.
            let request = path.join(self.file);
            let received = tokio::task::spawn_blocking(move || Received::read(&request));
            if let Ok(Ok(received)) = received.await {
                return received;
            }
        }
    }

    /// Rejects every request, so that the command does not have to time out.
    pub(crate) async fn reject_all(&'static self, path: &Path, reason: &'static str) -> Infallible {
        loop {
            self.receive(path).await;
            let path = path.to_owned();
            let _ = tokio::task::spawn_blocking(move || self.reject(&path, reason)).await;
        }
    }

    /// Informs the command that its request has no effect.
    pub(crate) fn reject(&self, path: &Path, reason: &str) {
        let _ = self.remove(path);
        self.respond(path, &format!("request rejected, nothing was changed: {reason}"));
    }

    /// Takes the request. Fails if its command has withdrawn it, or has exited.
    pub(crate) fn take(&self, path: &Path, request: &Received) -> io::Result<()> {
        self.remove(path)?;
        match request.file.try_lock_shared() {
            Err(TryLockError::WouldBlock) => Ok(()),
            Err(TryLockError::Error(error)) => Err(error),
            Ok(()) => Err(io::Error::other("the command was interrupted: run it again")),
        }
    }

    /// Removes the request. Only one of the server and the command can succeed.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path.join(self.file))
    }

    /// Writes the result. It stays until the next request: several commands may wait for it.
    pub(crate) fn respond(&self, path: &Path, text: &str) {
        tracing::warn!("quorate util {}: {text}", self.command);
        let result = path.join(self.file).with_extension("result");
        if let Err(error) = fs::write(result, format!("{text}\n")) {
            tracing::error!(%error, "failed to write command result");
        }
    }
}

/// Creates a request atomically. It stays locked until the returned file is closed.
fn write_locked(request: &Path, content: &str) -> io::Result<File> {
    let unfinished = request.with_extension("tmp");
    // Truncate only under the lock: another command may be writing to the same file.
    let mut file = File::options().append(true).create(true).open(&unfinished)?;
    file.try_lock()?;
    file.set_len(0)?;
    file.write_all(content.as_bytes())?;
    // Not `replace_file`: the server may run as another user, and must be able to read it.
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    fs::rename(unfinished, request)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_command_does_not_revive_an_interrupted_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FORCE_NEW_CLUSTER.file);
        let interrupted = write_locked(&path, IGNORE_BACKUP).unwrap();
        let request = Received::read(&path).unwrap();
        interrupted.unlock().unwrap();
        let _later = write_locked(&path, "").unwrap();
        assert!(FORCE_NEW_CLUSTER.take(dir.path(), &request).is_err());

        let _repeated = write_locked(&path, "").unwrap();
        let request = Received::read(&path).unwrap();
        FORCE_NEW_CLUSTER.take(dir.path(), &request).unwrap();
    }
}
