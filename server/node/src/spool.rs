//! Keeps a slow receiver of the whole state from blocking purging.
//!
//! A snapshot, a full copy for the backup and a state transfer walk over the state, and nothing is
//! purged until the walk ends. Normally, the walk proceeds at the pace of its receiver and needs no
//! disk space. Once a compaction waits to be purged, the walk runs ahead, and its output waits for
//! the receiver in a temporary file in the data directory.
//!
//! Source: docs/decisions/005-snapshots.md.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::Sender;
use tokio::time::timeout;

use crate::reader::Reader;

/// While the receiver is busy, the member's state is checked at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same after the walk, when only disk space and time limits matter.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Disk space that is left to the log. The file stops growing at twice as much.
const MIN_FREE_BYTES: u64 = 128 << 20;
/// Without disk space for the file, a receiver may delay purging for this long in total.
const MAX_PURGE_DELAY: Duration = Duration::from_secs(60);
/// The same once the quota is full, or the disk is filling up. A write waits longer than this
/// before it is refused.
const MAX_WRITE_DELAY: Duration = Duration::from_secs(1);

/// Passes the output of a walk to a channel, in order. Its methods block.
pub struct Spool {
    reader: Arc<Reader>,
    sender: Sender<Bytes>,
    /// For timers. Those of the member panic once it has stopped, which a walk can outlast.
    runtime: Runtime,
    queue: FileQueue,
    /// The chunks that the receiver still uses, so that this thread is the one that frees them. The
    /// allocator lets up to a hundred buffers pile up that other threads have freed.
    in_flight: Vec<Bytes>,
    /// For how long the receiver has delayed purging.
    purge_delay: Duration,
    /// The member's number of writes that waited for purging, before the walk.
    delayed_writes: u64,
    /// The disk's free space before the walk, in bytes.
    initial_free_bytes: u64,
    /// The longest wait for the receiver.
    stall_timeout: Option<Duration>,
    /// When the receiver must have received everything.
    deadline: Option<Instant>,
}

/// What to do with a chunk while the receiver is busy.
#[derive(Debug, Eq, PartialEq)]
enum Action {
    Wait,
    WriteToFile,
    Abort,
}

/// Chunks in a file without a name, which disappears when it is closed.
#[derive(Default)]
struct FileQueue {
    file: Option<File>,
    chunks: VecDeque<Chunk>,
    bytes: u64,
}

/// A chunk in the file of a [`FileQueue`].
struct Chunk {
    offset: u64,
    length: usize,
    checksum: u32,
}

impl Spool {
    /// Must be used and dropped on a thread that may block.
    pub fn new(reader: &Arc<Reader>, sender: Sender<Bytes>) -> Self {
        let runtime = Builder::new_current_thread().enable_time().build();
        Self {
            reader: reader.clone(),
            sender,
            runtime: runtime.expect("a runtime without I/O needs no resources"),
            queue: FileQueue::default(),
            in_flight: Vec::new(),
            purge_delay: Duration::ZERO,
            delayed_writes: reader.base.space.delayed_writes(),
            initial_free_bytes: free_bytes(reader),
            stall_timeout: None,
            deadline: None,
        }
    }

    /// Fails if the receiver accepts nothing for `stall`, or is not done at `deadline`.
    pub fn limit_time(&mut self, stall: Duration, deadline: Option<Instant>) {
        self.stall_timeout = Some(stall);
        self.deadline = deadline;
    }

    /// Sends a chunk, or queues it.
    ///
    /// # Errors
    /// If the receiver is gone or too slow, or the file cannot be used.
    pub fn send(&mut self, chunk: Bytes) -> io::Result<()> {
        let mut progress = Instant::now();
        loop {
            let began = Instant::now();
            // A walk that is already running ahead does not wait.
            let wait = if self.queue.chunks.is_empty() { POLL_INTERVAL } else { Duration::ZERO };
            if self.is_receiver_ready(wait, progress)? {
                // Preserve the order: chunks in the file go before the new one.
                match self.queue.pop()? {
                    Some(earlier) => self.deliver(earlier)?,
                    None => return self.deliver(chunk),
                }
                progress = Instant::now();
                continue;
            }
            let is_purge_due = !*self.reader.base.state.is_purged.borrow();
            let free_bytes = free_bytes(&self.reader);
            // No segment is freed meanwhile, and a full disk would stop the writes of all members.
            let delays_writes = free_bytes <= self.initial_free_bytes.min(2 * MIN_FREE_BYTES) / 2
                || self.reader.base.space.delayed_writes() > self.delayed_writes;
            match decide(
                is_purge_due,
                free_bytes,
                self.queue.bytes,
                self.purge_delay,
                delays_writes,
            ) {
                Action::WriteToFile => {
                    return self.queue.push(&self.reader.base.process.config().data_dir, &chunk);
                }
                Action::Abort => return Err(no_space()),
                Action::Wait => std::thread::sleep(POLL_INTERVAL - wait),
            }
            // A slow receiver is harmless while there is nothing to purge.
            if is_purge_due {
                self.purge_delay += began.elapsed();
            }
        }
    }

    /// Sends the queued chunks, and then the last one. End the walk first.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub fn finish(mut self, last: Bytes) -> io::Result<()> {
        let mut last = Some(last);
        while let Some(chunk) = self.queue.pop()?.or_else(|| last.take()) {
            let progress = Instant::now();
            while !self.is_receiver_ready(IDLE_INTERVAL, progress)? {
                if self.queue.bytes > 0 && free_bytes(&self.reader) < MIN_FREE_BYTES {
                    return Err(no_space());
                }
            }
            self.deliver(chunk)?;
        }
        Ok(())
    }

    /// `progress` is when the receiver last accepted a chunk.
    fn is_receiver_ready(&self, wait: Duration, progress: Instant) -> io::Result<bool> {
        // A closed channel counts as ready, so that `deliver` reports the disconnect.
        if self.sender.is_closed() || self.sender.capacity() > 0 {
            return Ok(true);
        }
        let is_stalled = self.stall_timeout.is_some_and(|stall| progress.elapsed() > stall);
        if is_stalled || self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            return Err(io::Error::other("the receiver took too long"));
        }
        // This is the only sender, so the capacity remains after the permit is dropped.
        let ready = async { timeout(wait, self.sender.reserve()).await.is_ok() };
        Ok(!wait.is_zero() && self.runtime.block_on(ready))
    }

    fn deliver(&mut self, chunk: Bytes) -> io::Result<()> {
        self.in_flight.retain(|chunk| !chunk.is_empty() && !chunk.is_unique());
        self.in_flight.push(chunk.clone());
        let sent = self.sender.try_send(chunk);
        sent.map_err(|_| io::Error::other("the receiver disconnected"))
    }
}

fn free_bytes(reader: &Reader) -> u64 {
    if reader.base.space.is_low_on_space() {
        return 0;
    }
    reader.base.space.free_bytes().unwrap_or(u64::MAX)
}

fn decide(
    is_purge_due: bool,
    free_bytes: u64,
    file_bytes: u64,
    purge_delay: Duration,
    delays_writes: bool,
) -> Action {
    // Aborting deletes the file, which returns its space to the log.
    if file_bytes > 0 && free_bytes < MIN_FREE_BYTES {
        return Action::Abort;
    }
    if !is_purge_due {
        return Action::Wait;
    }
    if free_bytes >= 2 * MIN_FREE_BYTES {
        return Action::WriteToFile;
    }
    // There is no space for the file, so the receiver delays the purge, but only for a while.
    let max_delay = if delays_writes { MAX_WRITE_DELAY } else { MAX_PURGE_DELAY };
    if purge_delay < max_delay { Action::Wait } else { Action::Abort }
}

fn no_space() -> io::Error {
    io::Error::other(
        "not enough disk space in the data directory to buffer the state for a slow receiver: free \
         up some space",
    )
}

impl FileQueue {
    fn push(&mut self, data_dir: &Path, chunk: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(data_dir)?),
        };
        file.write_all_at(chunk, self.bytes)?;
        let checksum = crc_fast::crc32_iscsi(chunk);
        self.chunks.push_back(Chunk { offset: self.bytes, length: chunk.len(), checksum });
        self.bytes += chunk.len() as u64;
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<Bytes>> {
        let Some(Chunk { offset, length, checksum }) = self.chunks.pop_front() else {
            return Ok(None);
        };
        let file = self.file.as_ref().expect("`push` has created the file");
        let mut chunk = vec![0; length];
        file.read_exact_at(&mut chunk, offset)?;
        if crc_fast::crc32_iscsi(&chunk) != checksum {
            return Err(io::Error::other("a temporary file is corrupt: check the disk"));
        }
        // The receiver has caught up, so release the disk space.
        if self.chunks.is_empty() {
            assert_eq!(offset + length as u64, self.bytes, "the last chunk ends the file");
            self.bytes = 0;
            file.set_len(0)?;
        }
        Ok(Some(chunk.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_used_only_for_a_purge_and_never_fills_the_disk() {
        let plenty = 100 * MIN_FREE_BYTES;
        let little = MIN_FREE_BYTES;
        let soon = Duration::ZERO;
        let late = 100 * MAX_PURGE_DELAY;
        assert_eq!(decide(false, plenty, 0, late, false), Action::Wait);
        assert_eq!(decide(true, plenty, 1, late, false), Action::WriteToFile);
        assert_eq!(decide(true, little, 1, soon, false), Action::Wait);
        assert_eq!(decide(true, little, 1, late, false), Action::Abort);
        assert_eq!(decide(true, little / 100, 0, soon, false), Action::Wait);
        assert_eq!(decide(false, little / 100, 1, soon, false), Action::Abort);
    }

    #[test]
    fn without_disk_space_the_walk_ends_before_a_write_is_refused() {
        let plenty = 100 * MIN_FREE_BYTES;
        let little = MIN_FREE_BYTES;
        let delay = MAX_WRITE_DELAY;
        assert_eq!(decide(true, little, 0, delay, false), Action::Wait);
        assert_eq!(decide(true, little, 0, delay, true), Action::Abort);
        assert_eq!(decide(true, plenty, 0, delay, true), Action::WriteToFile);
    }
}
