//! The interface that a job runs against.

use std::panic::RefUnwindSafe;
use std::sync::mpsc::{Receiver, TryRecvError};

use bytes::Bytes;
use quorate_log::{Disk, LogError};
use quorate_member::{LiveValue, LogRequest, Member, Now, StateMachine};
use quorate_store::codec::DecodeError;
use quorate_store::{ValueError, Values};

/// The parts of a member that the driver and its jobs share.
///
/// Each method takes `&mut self`, so a closure cannot take a second lock. Closures that get the
/// `Member` are `RefUnwindSafe`, which the server uses to check the order of its locks.
pub trait Shared {
    /// The data directory.
    type Disk: Disk;

    /// Runs `work` under the lock of the `Member`, with the current time.
    fn member<T>(&mut self, work: impl FnOnce(&mut Member, Now) -> T + RefUnwindSafe) -> T;

    /// Runs `work` under a read lock of the state.
    fn read<T>(&mut self, work: impl FnOnce(&StateMachine) -> T) -> T;

    /// Runs `work` under the write lock of the state.
    fn write<T>(&mut self, work: impl FnOnce(&mut StateMachine) -> T) -> T;

    /// Queues a request for the [`quorate_member::LogWriter`].
    fn log(&mut self, request: LogRequest);
}

/// The surroundings of one [`crate::BackgroundJob`]. Its methods may block for a short time.
pub trait Worker: Shared {
    /// The data directory.
    fn disk(&self) -> Self::Disk;

    /// Takes the log's response to a request.
    ///
    /// # Errors
    /// If there is none yet, or the log has ended.
    fn response<T>(&mut self, receiver: &Receiver<T>) -> Result<T, TryRecvError>;

    /// As [`Shared::read`], with the values. `attempt` runs again if a value had to be loaded or
    /// repaired.
    ///
    /// # Errors
    /// Those of the last attempt.
    fn read_values<T>(
        &mut self,
        attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, ValueError>,
    ) -> Result<T, ValueError>;

    /// Replaces a corrupt value with a peer's copy. Returns whether a peer had one; `None` if that
    /// is not known yet.
    fn repair(&mut self, value: &LiveValue) -> Option<bool>;

    /// Whether the job's connection takes another frame.
    fn can_send(&self) -> bool;

    /// Sends a frame on the job's connection.
    ///
    /// # Errors
    /// [`TransferError::Connection`].
    fn send(&mut self, frame: Bytes, is_last: bool) -> Result<(), TransferError>;

    /// The next frame on the job's connection that is not a keepalive; `None` if there is none yet.
    ///
    /// # Errors
    /// If the connection has ended, or a frame cannot be decompressed.
    fn receive(&mut self) -> Result<Option<Bytes>, TransferError>;

    /// Keeps the member's files as they are now, beside the data directory's own.
    ///
    /// # Errors
    /// Those of the disk.
    fn keep_files(&mut self) -> Result<(), LogError>;

    /// Reports that the job has begun to receive the state at this index.
    fn report_receiving(&mut self, index: u64);
}

/// Why a job has not sent or received a state. Unless the receiver halts, the leader tries again.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransferError {
    /// The connection, or the buffer before it, has failed.
    #[error("{0}")]
    Connection(String),
    /// The sender cannot read one of its values.
    #[error("{0}")]
    Value(#[from] ValueError),
    /// The receiver cannot write the values.
    #[error("{}", describe(.0))]
    Log(#[from] LogError),
    /// The frames are not a valid state.
    #[error("the received data is invalid: {0}")]
    Invalid(String),
    /// The driver has given the transfer up, or has replaced the state that was being sent.
    #[error("the transfer was cancelled")]
    Cancelled,
}

impl From<DecodeError> for TransferError {
    fn from(error: DecodeError) -> Self {
        Self::Invalid(error.to_string())
    }
}

fn describe(error: &LogError) -> String {
    if let LogError::Full(error) = error {
        return format!("the receiver's disk has no space for the state ({error}): expand it");
    }
    error.to_string()
}
