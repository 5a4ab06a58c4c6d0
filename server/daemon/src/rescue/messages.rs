//! What a command and the server that works for it send to each other.
//!
//! The command sends a [`Task`]. The server sends [`Message`]s until one has the result.

use bytes::Bytes;
use quorate_backup::Download;
use quorate_rescue::{Options, RescueReport, Step};
use quorate_store::wire;

/// What a command asks for.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a command has one task")]
pub enum Task {
    /// Plan a rescue, and perhaps carry it out.
    Rescue(Options),
    /// Move the member's files aside.
    MoveAside {
        /// A running server may then create a cluster.
        may_create: bool,
    },
    /// Set root's password from `--root-password-file`. It needs a running member.
    ResetRootPassword,
}

/// The result of a task that has not failed.
#[derive(Clone, Debug)]
pub enum Response {
    /// The plan, the refusal or the result of [`Task::Rescue`].
    Rescue(RescueReport),
    /// Another task was carried out, with this text for the operator.
    Done(String),
}

/// How far a rescue is.
#[derive(Clone, Debug)]
pub enum Progress {
    /// A step begins.
    Step(Step),
    /// The step waits for files whose total size is unknown.
    Read {
        /// The server or the flag that has them.
        source: String,
        /// What the step has read from all such sources.
        bytes: u64,
    },
    /// The step reads a backup or a snapshot.
    Transfer {
        /// The label of its progress bar.
        action: String,
        /// What it has read so far.
        bytes: u64,
        /// An estimate; 0 during a listing.
        total_bytes: u64,
    },
}

impl Progress {
    /// Whether it is a transfer that has not ended.
    pub fn is_in_transfer(&self) -> bool {
        matches!(self, Self::Transfer { bytes, total_bytes, .. } if bytes < total_bytes)
    }
}

impl From<Download> for Progress {
    fn from(download: Download) -> Self {
        let Download { bytes, total_bytes, .. } = download;
        Self::Transfer { action: download.action().to_owned(), bytes, total_bytes }
    }
}

/// What a server sends to the command whose task it performs.
pub(super) enum Message {
    /// The last message of a task that has not failed.
    Finished(Response),
    /// The last message otherwise, with the text for the operator.
    Failed(String),
    /// A [`quorate_rescue::Request`] to the sources in `--from`. The command replies.
    Read(Bytes),
    /// It needs no reply.
    Progress(Progress),
    /// The server is about to change something, and waits until the command replies with `true`.
    Commit,
}

wire! {
    enum Task {
        1 => Rescue(options),
        2 => MoveAside { may_create },
        3 => ResetRootPassword,
    } else "task of a command"
}
wire! {
    enum Response { 1 => Rescue(report), 2 => Done(text), } else "result"
}
wire! {
    enum Message {
        1 => Finished(response),
        2 => Failed(text),
        3 => Read(request),
        4 => Progress(progress),
        5 => Commit,
    } else "message"
}
wire! {
    enum Progress {
        1 => Step(step),
        2 => Read { source, bytes },
        3 => Transfer { action, bytes, total_bytes },
    } else "progress"
}
