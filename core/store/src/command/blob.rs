//! The value in a command.

use bytes::Bytes;

/// A value and its checksum.
#[derive(Clone, Debug, PartialEq)]
pub struct Blob {
    /// The bytes.
    pub bytes: Bytes,
    /// CRC32C of them.
    pub crc: u32,
    /// Offset of the bytes in a decoded command; else 0.
    pub at: u32,
}

impl Blob {
    /// A value to encode.
    pub fn new(bytes: Bytes) -> Self {
        Self { crc: crc_fast::crc32_iscsi(&bytes), bytes, at: 0 }
    }
}
