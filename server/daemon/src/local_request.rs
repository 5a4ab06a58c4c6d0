//! Requests from commands to the server of a data directory.
//!
//! A request is a file in that directory. These commands are for times when nobody can log in, so
//! access to the data is the only authority that can be checked. The server writes the result to
//! another file.
//!
//! The command locks its request while it waits. So a request has no effect if the command was
//! interrupted before the server took it. The server locks the result until it is complete, so the
//! command can wait for as long as the server works on it.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_net::task::spawn_blocking;
use quorate_node::disk::{DirLock, FsDisk};
use quorate_store::codec::{Read, Wire as _};
use quorate_store::wire;

/// `quorate rescue` and its relatives: see [`crate::rescue`].
pub(crate) const RESCUE: LocalRequest = LocalRequest {
    file: "rescue",
    no_response: "It may still be starting: repeat the command, or stop the server first",
    // It may read and write all data, over a slow network.
    result_timeout: Duration::from_secs(4 * 3_600),
};
/// `quorate util reset-root-password`. The request is empty.
pub const RESET_ROOT_PASSWORD: LocalRequest = LocalRequest {
    file: "reset-root-password",
    no_response: "This command requires a member that was started with --root-password-file",
    result_timeout: Duration::from_secs(120),
};

/// How often a command looks for the result.
const RESULT_INTERVAL: Duration = Duration::from_millis(250);
/// How often a member looks for a request.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a server to take the request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(15);

/// One kind of request.
pub struct LocalRequest {
    /// Like the encoding of [`Response`], this must not change: the server may be older than the
    /// command.
    file: &'static str,
    /// Advice for when the server does not take the request.
    no_response: &'static str,
    /// Timeout for the result of a request that the server has taken.
    result_timeout: Duration,
}

/// The content of a result file. Each variant has the text for the operator.
pub(crate) enum Response {
    Done(String),
    /// The text is a report that explains why nothing was changed.
    Refused(String),
    Failed(String),
}

wire! {
    enum Response { 1 => Done(text), 2 => Refused(text), 3 => Failed(text), } else "response"
}

/// A request that the server has read. By now, its name may belong to a later request.
pub(crate) struct Received {
    file: File,
    pub content: Vec<u8>,
}

impl Received {
    fn read(request: &Path) -> io::Result<Self> {
        let mut file = File::open(request)?;
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok(Self { file, content })
    }
}

/// Whether a server runs on this directory. It holds the lock, except for a moment while it
/// restarts its member.
pub(crate) fn is_in_use(disk: &FsDisk) -> bool {
    if DirLock::take_to_read(disk).is_err() {
        return true;
    }
    sleep(RESULT_INTERVAL);
    DirLock::take_to_read(disk).is_err()
}

impl LocalRequest {
    /// Sends the request to the server whose files are in `path`, and returns whether it was done,
    /// and the text for the operator; `None` if no server uses the directory.
    ///
    /// # Errors
    /// If the server does not take or finish the request in time, or the request fails.
    pub fn send(&self, path: &Path, content: &[u8]) -> Result<Option<(bool, String)>, String> {
        let disk = FsDisk::open(path).map_err(|error| error.to_string())?;
        if !is_in_use(&disk) {
            return Ok(None);
        }
        let request = path.join(self.file);
        // Do not mistake an earlier command's result for this one's.
        let _ = fs::remove_file(request.with_extension("result"));
        let _lock = write_locked(&request, content)
            .map_err(|error| format!("cannot write {}.partial: {error}", request.display()))?;
        let began = Instant::now();
        let mut result = loop {
            sleep(RESULT_INTERVAL);
            if let Ok(result) = File::open(request.with_extension("result")) {
                break result;
            }
            // If the removal fails, the server has taken the request, so keep waiting.
            if began.elapsed() > ACCEPT_TIMEOUT && self.remove(path).is_ok() {
                let advice = self.no_response;
                return Err(format!(
                    "the server did not respond, and nothing was changed. {advice}"
                ));
            }
            if began.elapsed() > 2 * ACCEPT_TIMEOUT {
                return Err("another command has replaced this request: repeat it".to_owned());
            }
        };
        while matches!(result.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            if began.elapsed() > self.result_timeout {
                return Err("the server has not finished, and may still do so: see its log".into());
            }
            sleep(RESULT_INTERVAL);
        }
        let mut bytes = Vec::new();
        result.read_to_end(&mut bytes).map_err(|error| format!("{}: {error}", path.display()))?;
        match Response::decode(&mut Read::new(bytes.into())) {
            Ok(Response::Done(text)) => Ok(Some((true, text))),
            Ok(Response::Refused(text)) => Ok(Some((false, text))),
            Ok(Response::Failed(text)) => Err(text),
            Err(_) => Err("the server exited before it finished: repeat the command".to_owned()),
        }
    }

    /// Waits for a request.
    pub(crate) async fn receive(&self, path: &Path) -> Received {
        loop {
            tokio::time::sleep(REQUEST_INTERVAL).await;
            // Not on this thread, which runs Raft: the disk may stall.
            let request = path.join(self.file);
            let received = spawn_blocking(move || Received::read(&request));
            if let Ok(Ok(received)) = received.await {
                return received;
            }
        }
    }

    /// Takes the request, and responds with the result of `work`, unless its command has withdrawn
    /// it or has exited.
    pub(crate) async fn serve(
        &'static self,
        path: &Path,
        request: Received,
        work: impl Future<Output = Response>,
    ) {
        let path = path.to_owned();
        let taken = spawn_blocking(move || self.take(&path, &request)).await;
        let responded = match taken.map_err(io::Error::other).flatten() {
            Ok(mut result) => {
                let mut bytes = Vec::new();
                work.await.encode(&mut bytes);
                let written = spawn_blocking(move || result.write_all(&bytes));
                written.await.map_err(io::Error::other).flatten()
            }
            Err(error) => Err(error),
        };
        if let Err(error) = responded {
            tracing::warn!(%error, request = self.file, "cannot respond to a command");
        }
    }

    /// Returns the locked file for the result. That stays until the next request.
    fn take(&self, path: &Path, request: &Received) -> io::Result<File> {
        self.remove(path)?;
        match request.file.try_lock_shared() {
            Err(TryLockError::WouldBlock) => {
                write_locked(&path.join(self.file).with_extension("result"), b"")
            }
            Err(TryLockError::Error(error)) => Err(error),
            Ok(()) => Err(io::Error::other("the command was interrupted")),
        }
    }

    /// Removes the request. Only one of the server and the command can succeed.
    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path.join(self.file))
    }
}

/// Creates a file atomically. It stays locked until the returned file is closed.
fn write_locked(request: &Path, content: &[u8]) -> io::Result<File> {
    let unfinished = request.with_added_extension("partial");
    // Truncate only under the lock: another command may be writing to the same file.
    let mut file = File::options().append(true).create(true).open(&unfinished)?;
    file.try_lock()?;
    file.set_len(0)?;
    file.write_all(content)?;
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
        let path = dir.path().join(RESCUE.file);
        let interrupted = write_locked(&path, b"first").unwrap();
        let request = Received::read(&path).unwrap();
        interrupted.unlock().unwrap();
        let _later = write_locked(&path, b"").unwrap();
        assert!(RESCUE.take(dir.path(), &request).is_err());

        let _repeated = write_locked(&path, b"").unwrap();
        let request = Received::read(&path).unwrap();
        RESCUE.take(dir.path(), &request).unwrap();
    }

    #[test]
    fn a_command_gives_up_on_a_server_that_hangs_with_its_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        let kind = LocalRequest { result_timeout: Duration::ZERO, ..RESCUE };
        let _server = DirLock::take(&FsDisk::open(path).unwrap()).unwrap();
        std::thread::scope(|scope| {
            let command = scope.spawn(|| kind.send(path, b""));
            let attempt =
                |_| (sleep(RESULT_INTERVAL), Received::read(&path.join(kind.file))).1.ok();
            let _result = kind.take(path, &(0..1_000).find_map(attempt).unwrap()).unwrap();
            assert!(command.join().unwrap().unwrap_err().contains("has not finished"));
        });
    }

    /// The server may be older than the command. It refuses a task with an unknown tag.
    #[test]
    fn requests_and_results_keep_their_bytes() {
        use quorate_backup::{RecoveryTarget, UnixMs};
        use quorate_rescue::{Mode, Options};

        use crate::rescue::Task;

        let list = |text: &str| vec![text.to_owned()];
        // Each boolean has its own pattern across these three options.
        let options = |bit: u8, mode, restore| Options {
            mode,
            applies: bit == 0,
            ignores_backup: bit == 1,
            omits_leased_keys: bit != 2,
            keeps_leased_keys: bit == 2,
            is_latest_point: bit != 1,
            accepts_split_brain: bit != 0,
            is_verbose: true,
            omits_auth: false,
            confirmed_timelines: list("a"),
            lost: list("b"),
            stop: list("c"),
            from: list("d"),
            closed: list("e"),
            timeline: Some("f".to_owned()),
            backup_to: Some("g".to_owned()),
            key_file: Some("h".to_owned()),
            restore: Some(restore),
            from_revision: 1,
            bump_revision: Some(2),
        };
        let tasks = [
            Task::MoveAside(true),
            Task::Rescue(options(0, Mode::Rescue, RecoveryTarget::Latest)),
            Task::Rescue(options(1, Mode::Force, RecoveryTarget::Revision(3))),
            Task::Rescue(options(2, Mode::Flag, RecoveryTarget::Time(UnixMs(4)))),
        ];
        let results = [Response::Done, Response::Refused, Response::Failed];
        let number = format!("directory {}", quorate_log::FORMAT_VERSION);
        quorate_encodings::check(&number, "local requests", |section| {
            section.extensible_variants("task", &tasks);
            section.variants("result", &results.map(|result| result("text".to_owned())));
        });
    }
}
