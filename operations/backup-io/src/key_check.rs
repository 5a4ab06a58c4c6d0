//! Checks the key file on another thread, so that backups continue while its volume hangs.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{io, thread};

use quorate_backup::BackupError;

use crate::location::Location;

/// Time after which the key file counts as unreadable.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Repeated checks of a key file. At most one of them is in progress.
#[derive(Default)]
pub struct KeyCheck {
    /// A check that has timed out, and has not been seen to finish.
    pending: Option<Receiver<Result<(), BackupError>>>,
}

impl KeyCheck {
    /// As [`Location::check_key`], but blocks for at most a second, and only once for each hang.
    ///
    /// # Errors
    /// [`BackupError::KeyChanged`], also while the file hangs.
    pub fn run(&mut self, location: &Location) -> Result<(), BackupError> {
        let Some(file) = &location.key_file else {
            return Ok(());
        };
        let (receiver, timeout) = match self.pending.take() {
            Some(receiver) => (receiver, Duration::ZERO),
            None => {
                let (sender, receiver) = mpsc::channel();
                let location = location.clone();
                let check = move || drop(sender.send(location.check_key()));
                let _ = thread::Builder::new().spawn(check);
                (receiver, TIMEOUT)
            }
        };
        match receiver.recv_timeout(timeout) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => {
                self.pending = Some(receiver);
                file.check_unchanged(&|_| Err(io::ErrorKind::TimedOut.into()))
            }
            // The system has refused the thread. The next call tries again.
            Err(RecvTimeoutError::Disconnected) => {
                Err(BackupError::member("cannot start a thread to check the key file"))
            }
        }
    }
}
