//! The state of one stream.

use bytes::Bytes;

/// A stream that is open in at least one direction.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// Whether the request is complete.
    pub(crate) is_half_closed: bool,
    /// `Connection::turn` when the request arrived.
    pub(crate) opened: u64,
    /// Bytes of the body that are still missing according to `content-length`.
    pub(crate) missing: Option<u64>,
    /// Remaining receive window, in bytes.
    pub(crate) receivable: u32,
    /// Bytes received and not yet released.
    pub(crate) unreleased: u32,
    /// Released bytes that the client has not been told about yet.
    pub(crate) released: u32,
    /// Remaining send window minus the initial one, in bytes. Only `Windows` changes it.
    pub(crate) credit: i64,
    /// Whether the client has enlarged the send window.
    pub(crate) is_being_read: bool,
    pub(crate) body: Bytes,
    /// Whether `body` counts in [`crate::Connection::buffered`].
    pub(crate) is_counted: bool,
    /// What `body` counts in [`crate::Connection::short_bytes`].
    pub(crate) short_bytes: usize,
    /// Whether `body` is from [`crate::Connection::reserved_data`].
    pub(crate) is_reserved: bool,
    pub(crate) end: BodyEnd,
    /// Whether it is in the queue of streams that can send.
    pub(crate) queued: bool,
    pub(crate) room: Room,
}

/// Whether the caller waits for room to continue the response.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Room {
    #[default]
    NotAwaited,
    /// It waits until `body` has been moved to the output.
    Awaited,
    /// It is in the list of streams that may continue.
    Listed,
}

/// What follows the buffered data.
#[derive(Debug, Default)]
pub(crate) enum BodyEnd {
    /// More data, later.
    #[default]
    Open,
    End,
    /// A final header block.
    Trailers(Bytes),
}
