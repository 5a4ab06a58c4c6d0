//! Frames on a connection between members: length, checksum, bytes.
//!
//! The checksum detects corruption by the network. Otherwise corrupt entries would reach the log
//! and get a valid checksum there (P6).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::{BufMut as _, Bytes, BytesMut};
use quorate_driver::Traffic;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Length and checksum, in bytes.
pub(crate) const HEAD: usize = 8;
/// Longest frame in bytes: a batch of entries, one of which may fill a segment.
pub(crate) const MAX_BYTES: usize = 80 << 20;
/// Bytes to read at once.
const READ_BYTES: usize = 64 << 10;

/// The header of a frame with these bytes.
pub(crate) fn head(parts: &[&[u8]]) -> [u8; HEAD] {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let length = u32::try_from(length).expect("a frame is shorter than a segment");
    let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        crc.update(part);
    }
    let mut head = [0; HEAD];
    head[..4].copy_from_slice(&length.to_le_bytes());
    head[4..].copy_from_slice(&(crc.finalize() as u32).to_le_bytes());
    head
}

/// Reads frames, several at once if they are short.
pub(crate) struct Frames<R> {
    from: R,
    buffer: BytesMut,
    traffic: Arc<TrafficCounters>,
}

/// The [`Traffic`] of a connection, shared between its task and the driver.
#[derive(Default)]
pub(crate) struct TrafficCounters {
    heard: AtomicU64,
    pub(crate) progress: AtomicU64,
    /// The task does not read, so it cannot tell whether the peer is silent.
    pub(crate) is_paused: AtomicBool,
}

impl TrafficCounters {
    pub(crate) fn read(&self) -> Traffic {
        // Advance the counter while paused, so that the driver does not time out the connection.
        let paused = u64::from(self.is_paused.load(Relaxed));
        Traffic {
            heard: self.heard.fetch_add(paused, Relaxed) + paused,
            progress: self.progress.load(Relaxed),
        }
    }
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(crate) fn new(from: R, traffic: Arc<TrafficCounters>) -> Self {
        Self { from, traffic, buffer: BytesMut::new() }
    }

    /// The next frame, in its own allocation; `None` at the end.
    ///
    /// # Errors
    /// Those of the connection; a frame that is truncated, too long or corrupt.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            if self.buffer.capacity() - self.buffer.len() < READ_BYTES {
                self.buffer.reserve(READ_BYTES);
            }
            if self.from.read_buf(&mut self.buffer).await? == 0 {
                if self.buffer.is_empty() {
                    return Ok(None);
                }
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            // Count reads, not frames: a large frame on a slow link still shows that the peer is
            // alive.
            self.traffic.heard.fetch_add(1, Relaxed);
            // A keepalive is an empty frame, whose length and checksum are zero.
            if self.buffer.iter().any(|byte| *byte != 0) {
                self.traffic.progress.fetch_add(1, Relaxed);
            }
        }
    }

    fn take(&mut self) -> io::Result<Option<Bytes>> {
        let Some(head) = self.buffer.first_chunk::<HEAD>() else {
            return Ok(None);
        };
        let [a, b, c, d, crc @ ..] = *head;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if length > MAX_BYTES {
            let reason = format!("a frame of {length} bytes exceeds the limit of {MAX_BYTES}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        if self.buffer.len() < HEAD + length {
            // ARRIVING-1: the buffer grows as the bytes arrive.
            return Ok(None);
        }
        // Copy, because a slice would keep the whole read buffer alive as long as the frame.
        let frame = Bytes::copy_from_slice(&self.buffer[HEAD..HEAD + length]);
        if self::head(&[&frame])[4..] != crc {
            let reason = "frame checksum mismatch";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        bytes::Buf::advance(&mut self.buffer, HEAD + length);
        Ok(Some(frame))
    }
}

/// Appends a frame.
pub(crate) fn put(frame: &[u8], into: &mut BytesMut) {
    into.reserve(HEAD + frame.len());
    into.put_slice(&head(&[frame]));
    into.put_slice(frame);
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(bytes: &[u8]) -> io::Result<Vec<Bytes>> {
        let mut frames = Frames::new(bytes, Arc::default());
        let mut found = Vec::new();
        while let Some(frame) = frames.next().await? {
            found.push(frame);
        }
        Ok(found)
    }

    #[tokio::test]
    async fn frames_come_out_as_they_were_put_in_and_not_otherwise() {
        let long = vec![7; 300_000];
        let mut bytes = BytesMut::new();
        for frame in [&b"one"[..], b"", &long] {
            put(frame, &mut bytes);
        }
        assert_eq!(read(&bytes).await.expect("it is whole"), [&b"one"[..], b"", &long]);
        for cut in [1, HEAD, HEAD + 2, bytes.len() - 1] {
            assert!(read(&bytes[..cut]).await.is_err(), "cut at {cut}");
        }
        for at in [4, HEAD, HEAD + 3 + 4, bytes.len() - 1] {
            let mut garbled = bytes.clone();
            garbled[at] ^= 4;
            assert!(read(&garbled).await.is_err(), "garbled at {at}");
        }
        let mut endless = bytes.clone();
        endless[3] = 0xff;
        assert!(read(&endless).await.is_err(), "a length of gigabytes");
    }

    #[tokio::test]
    async fn part_of_a_frame_is_progress_but_a_keepalive_is_not() {
        for (frame, progress) in [(&b""[..], 0), (b"value", 1)] {
            let mut bytes = BytesMut::new();
            let traffic = Arc::<TrafficCounters>::default();
            put(frame, &mut bytes);
            let _ = Frames::new(&bytes[..HEAD], traffic.clone()).next().await;
            let traffic = traffic.read();
            assert_eq!((traffic.heard, traffic.progress), (1, progress));
        }
    }

    #[tokio::test]
    async fn an_announced_length_reserves_no_memory() {
        let head = [(MAX_BYTES as u32).to_le_bytes(), [0; 4]].concat();
        let mut frames = Frames::new(&head[..], Arc::default());
        assert!(frames.next().await.is_err(), "the frame is incomplete");
        assert!(frames.buffer.capacity() <= 4 * READ_BYTES);
    }
}
