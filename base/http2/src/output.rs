//! The output buffer of a connection: small writes are copied into one buffer, large ones are kept
//! as they are.
//!
//! OUTPUT-1: bytes are sent in the order in which they were added, each exactly once.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Data of at least this many bytes is not copied.
const SHARED_BYTES: usize = 2 << 10;
/// Sent bytes are removed from the buffer once there are this many, even if others still wait.
const MAX_SENT_BYTES: usize = 32 << 10;

/// A buffer with more capacity than this is not reused.
const MAX_REUSED_BYTES: usize = 256 << 10;

/// Bytes waiting for the socket.
#[derive(Debug, Default)]
pub struct Output {
    pub(crate) buffer: Vec<u8>,
    /// How much of the buffer has been sent.
    sent: usize,
    shared: VecDeque<Uncopied>,
    shared_bytes: usize,
    /// See [`crate::Connection::reserved_bytes`].
    pub(crate) reserved_bytes: usize,
}

#[derive(Debug)]
struct Uncopied {
    /// Its position in the buffer.
    at: usize,
    data: Bytes,
    is_reserved: bool,
}

impl Output {
    /// Number of bytes that are waiting.
    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len() - self.sent + self.shared_bytes
    }

    /// Whether everything has been sent.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All waiting bytes, if they are in one slice.
    pub fn single(&self) -> Option<&[u8]> {
        let all = &self.buffer[self.sent..];
        self.shared.is_empty().then_some(all)
    }

    /// Fills `to` with the next bytes to send, and returns the number of slices used.
    pub fn slices<'a>(&'a self, to: &mut [IoSlice<'a>]) -> usize {
        let begins = std::iter::once(self.sent).chain(self.shared.iter().map(|piece| piece.at));
        let between = begins.zip(&self.shared).flat_map(|(begin, piece)| {
            let small = &self.buffer[begin..piece.at];
            [small, &piece.data]
        });
        let tail_start = self.shared.back().map_or(self.sent, |piece| piece.at);
        let all = between.chain(std::iter::once(&self.buffer[tail_start..]));
        let mut count = 0;
        for (slot, slice) in to.iter_mut().zip(all.filter(|slice| !slice.is_empty())) {
            *slot = IoSlice::new(slice);
            count += 1;
        }
        count
    }

    /// Removes `count` bytes that have been sent.
    pub fn advance(&mut self, mut count: usize) {
        while let Some(Uncopied { at, data, is_reserved }) = self.shared.front_mut() {
            let small = count.min(*at - self.sent);
            let large = (count - small).min(data.len());
            self.sent += small;
            data.advance(large);
            self.shared_bytes -= large;
            if *is_reserved {
                self.reserved_bytes -= large;
            }
            count -= small + large;
            if !data.is_empty() {
                break;
            }
            self.shared.pop_front();
        }
        self.sent += count;
        assert!(self.sent <= self.buffer.len(), "OUTPUT-1: no more bytes are sent than were added");
        if self.is_empty() {
            self.buffer.clear();
            self.sent = 0;
        } else if self.sent >= MAX_SENT_BYTES {
            self.buffer.drain(..self.sent);
            self.shared.iter_mut().for_each(|piece| piece.at -= self.sent);
            self.sent = 0;
        }
    }

    /// Swaps in a shared buffer if no bytes are waiting.
    pub fn lend(&mut self, buffer: &mut Vec<u8>) {
        if self.is_empty() {
            std::mem::swap(&mut self.buffer, buffer);
        }
    }

    /// Returns the buffer if no bytes are waiting; the caller keeps the larger of the two.
    pub fn give_back(&mut self, buffer: &mut Vec<u8>) {
        if self.is_empty() {
            let released = std::mem::take(&mut self.buffer);
            if (buffer.capacity()..=MAX_REUSED_BYTES).contains(&released.capacity()) {
                *buffer = released;
            }
        }
    }

    pub(crate) fn add(&mut self, data: Bytes, is_reserved: bool) {
        if data.len() < SHARED_BYTES {
            self.buffer.extend_from_slice(&data);
        } else {
            self.shared_bytes += data.len();
            if is_reserved {
                self.reserved_bytes += data.len();
            }
            self.shared.push_back(Uncopied { at: self.buffer.len(), data, is_reserved });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// OUTPUT-1
    #[test]
    fn partial_writes_send_each_byte_once_and_in_order() {
        for takes in [1, 700, 5_000, 100_000] {
            let mut output = Output::default();
            let mut expected = Vec::new();
            let mut sent = Vec::<u8>::new();
            for step in 0..300_usize {
                let len = step * 7_919 % 6_000;
                let data: Vec<u8> = (0..len).map(|at| (at + step) as u8).collect();
                expected.extend_from_slice(&data);
                output.add(data.into(), step % 3 == 0);
                let mut left = takes;
                let mut slices = [IoSlice::new(&[]); 3];
                let count = output.slices(&mut slices);
                for slice in &slices[..count] {
                    let len = slice.len().min(left);
                    sent.extend_from_slice(&slice[..len]);
                    left -= len;
                }
                output.advance(takes - left);
                assert_eq!(output.len(), expected.len() - sent.len());
            }
            assert!(output.buffer.len() < 2 * MAX_SENT_BYTES + expected.len() - sent.len());
            while !output.is_empty() {
                let mut slices = [IoSlice::new(&[]); 2];
                let count = output.slices(&mut slices);
                let taken: Vec<u8> = slices[..count].iter().flat_map(|s| s.to_vec()).collect();
                output.advance(taken.len());
                sent.extend(taken);
            }
            assert_eq!(output.reserved_bytes, 0);
            assert!(sent == expected, "U1, {takes} bytes a write");
        }
    }
}
