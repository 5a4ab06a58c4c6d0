//! Compresses the objects of backups, and the state on its way to another member.
//!
//! Versions of one Kubernetes object differ little, and so do objects of one kind. So the window
//! covers all of the content.

use std::io;

use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{CParameter, MAGICNUMBER, get_frame_content_size};

/// Higher levels save little more, and take several times as long.
const LEVEL: i32 = 1;
/// 8 MiB: two objects of the usual size.
const WINDOW_LOG: u32 = 23;
/// Shorter content is not compressed, in bytes.
const MIN_BYTES: usize = 256;
/// The longest content, in bytes. Its lengths are `u32`.
const MAX_BYTES: u64 = 1 << 32;

/// Returns `content` as a Zstandard frame, if that is shorter by an eighth.
pub fn compress(content: &[u8]) -> Option<Vec<u8>> {
    if content.len() < MIN_BYTES {
        return None;
    }
    let mut compressor = Compressor::new(LEVEL).ok()?;
    compressor.set_parameter(CParameter::WindowLog(WINDOW_LOG)).ok()?;
    let frame = compressor.compress(content).ok()?;
    (frame.len() <= content.len() / 8 * 7).then_some(frame)
}

/// Whether `bytes` begin as the output of [`compress`] does.
pub fn is_compressed(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGICNUMBER.to_le_bytes())
}

/// Reverses [`compress`].
///
/// # Errors
/// If the frame is invalid, or its content is longer than `max_bytes` or 4 GiB.
pub fn decompress(frame: &[u8], max_bytes: u64) -> io::Result<Vec<u8>> {
    let bytes = content_bytes(frame)?;
    if bytes > max_bytes.min(MAX_BYTES) {
        return Err(io::Error::other("invalid length"));
    }
    let mut content = Vec::new();
    content.try_reserve_exact(bytes as usize)?;
    decompress_into(frame, &mut content)?;
    Ok(content)
}

/// The size that a frame announces for its content.
pub(crate) fn content_bytes(frame: &[u8]) -> io::Result<u64> {
    get_frame_content_size(frame).ok().flatten().ok_or_else(|| io::Error::other("invalid length"))
}

/// Fails if the content exceeds the capacity of `content`.
pub(crate) fn decompress_into(frame: &[u8], content: &mut Vec<u8>) -> io::Result<()> {
    // Unlike a stream, a single call needs no window beside the content, whatever the frame says.
    Decompressor::new()?.decompress_to_buffer(frame, content).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_longer_than_the_window_returns_unchanged() {
        let content: Vec<_> = (0..3_u32 << WINDOW_LOG).map(|at| (at / 7 % 251) as u8).collect();
        let frame = compress(&content).unwrap();
        let length = content.len() as u64;
        assert!(is_compressed(&frame) && frame.len() < content.len() / 10);
        assert!(decompress(&frame, length).unwrap() == content);
        assert!(decompress(&frame, length - 1).is_err());
        assert!(decompress(&frame[..frame.len() - 1], length).is_err());
    }

    #[test]
    fn short_and_random_content_is_left_alone() {
        let mut random = vec![0; 1 << 16];
        aws_lc_rs::rand::fill(&mut random).unwrap();
        assert_eq!([compress(&random), compress(&[0; MIN_BYTES - 1])], [None, None]);
    }
}
