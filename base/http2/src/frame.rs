//! Frames: a header of nine bytes with length, kind, flags and stream, then the payload.

/// Length of a frame's header.
pub const HEAD_BYTES: usize = 9;
/// Maximum payload in both directions: HTTP/2's default. A client may allow more, but larger frames
/// have no benefit.
pub(crate) const MAX_PAYLOAD: usize = 16 << 10;

/// Kind: a part of a body.
pub const DATA: u8 = 0;
/// Kind: the start of a header block.
pub const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
/// Kind: ends a stream with an error.
pub const RST_STREAM: u8 = 3;
/// Kind: settings of the connection.
pub const SETTINGS: u8 = 4;

/// Kind: asks for a sign of life.
pub const PING: u8 = 6;
/// Kind: ends the connection.
pub const GOAWAY: u8 = 7;
/// Kind: more room for the other side's data.
pub const WINDOW_UPDATE: u8 = 8;
/// Kind: more of a header block.
pub const CONTINUATION: u8 = 9;

/// Flag of SETTINGS and PING: an acknowledgement.
pub const ACK: u8 = 0x1;
/// Flag: the last frame of this side of a stream.
pub const END_STREAM: u8 = 0x1;
/// Flag: the end of a header block.
pub const END_HEADERS: u8 = 0x4;
pub(crate) const PADDED: u8 = 0x8;
/// Flag: five bytes of priority precede the header block.
pub const WITH_PRIORITY: u8 = 0x20;

/// The highest stream number, and the largest window.
pub const MAX_31_BITS: u32 = 0x7fff_ffff;

/// An error code of HTTP/2.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[repr(u32)]
pub enum Reason {
    /// No error.
    NoError = 0,
    /// The client violated the protocol.
    Protocol = 1,
    /// An internal error of this side.
    Internal = 2,
    /// More data than the flow-control window allows.
    FlowControl = 3,
    /// A frame on a closed stream.
    StreamClosed = 5,
    /// A frame that is too long, or has the wrong length for its kind.
    FrameSize = 6,
    /// The request was not processed and may be retried.
    Refused = 7,
    /// The response is no longer wanted or cannot be completed.
    Cancel = 8,
    /// A header block that cannot be decoded.
    Compression = 9,
    /// The client causes excessive load.
    Calm = 11,
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Head {
    /// Length of the payload.
    pub len: usize,
    /// The kind of frame.
    pub kind: u8,
    /// The flags.
    pub flags: u8,
    /// The stream; 0 for the connection.
    pub stream: u32,
}

impl Head {
    /// Reads a header.
    pub fn read(bytes: &[u8; HEAD_BYTES]) -> Self {
        let [a, b, c, kind, flags, stream @ ..] = *bytes;
        Self {
            len: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(stream) & MAX_31_BITS,
        }
    }

    /// Whether a flag is set.
    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Writes a short frame.
pub fn put(to: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    put_head(to, kind, flags, stream, payload.len());
    to.extend_from_slice(payload);
}

/// Appends the head of a frame whose payload has `len` bytes.
pub(crate) fn put_head(to: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, len: usize) {
    let len = u32::try_from(len).expect("at most MAX_PAYLOAD");
    let [_, a, b, c] = len.to_be_bytes();
    let [e, f, g, h] = stream.to_be_bytes();
    to.extend_from_slice(&[a, b, c, kind, flags, e, f, g, h]);
}

/// Writes a header block in as many frames as necessary.
pub(crate) fn put_headers(to: &mut Vec<u8>, stream: u32, block: &[u8], ended: bool) {
    let mut kind = HEADERS;
    let mut flags = if ended { END_STREAM } else { 0 };
    let mut rest = block;
    while rest.len() > MAX_PAYLOAD {
        let (piece, tail) = rest.split_at(MAX_PAYLOAD);
        put(to, kind, flags, stream, piece);
        kind = CONTINUATION;
        flags = 0;
        rest = tail;
    }
    put(to, kind, flags | END_HEADERS, stream, rest);
}

/// Removes the padding from the payload of a frame that may have some. `None` if the padding is
/// longer than the payload.
pub fn unpadded(head: Head, payload: &[u8]) -> Option<&[u8]> {
    if !head.has(PADDED) {
        return Some(payload);
    }
    let (&padding, rest) = payload.split_first()?;
    rest.len().checked_sub(padding.into()).map(|len| &rest[..len])
}
