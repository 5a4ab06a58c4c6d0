//! The lines that wait for the file.
//!
//! They are collected in one buffer, which the thread takes as a whole: waking it and a system call
//! would cost more than a put.

use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_metrics::Counter;
use quorate_planted::test_assert;

use super::line::Line;

/// Maximum size of the waiting lines: about 80,000 puts.
const MAX_WAITING_BYTES: usize = 16 << 20;
/// Capacity that a buffer keeps after a backlog.
const RETAINED_BYTES: usize = 2 << 20;
/// How long lines are collected before they are written.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// A write that failed after `written_bytes` of complete lines.
#[derive(Debug)]
pub(super) struct WriteError {
    pub(super) written_bytes: usize,
    pub(super) source: io::Error,
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    /// Notified for the first line of a batch, and when the queue is closed.
    changed: Condvar,
    pub(super) written_lines: Counter,
    pub(super) lost_lines: Counter,
}

#[derive(Default)]
struct Waiting {
    batch: Batch,
    is_closed: bool,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    lines: u64,
    /// Lines that were dropped because the buffer was full, or the queue was closed.
    dropped_lines: u64,
}

impl Queue {
    /// Adds a line, or counts it as lost. Never waits for the file (AUDITLOG-2).
    pub(super) fn push(&self, line: &[u8]) {
        test_assert!(line.ends_with(b"\n"), "AUDITLOG-4: the line is incomplete");
        let mut waiting = self.waiting();
        let Waiting { batch, is_closed } = &mut *waiting;
        // After the first dropped line, shorter ones are dropped too, so that there is one gap.
        let is_full = batch.dropped_lines > 0 || batch.bytes.len() + line.len() > MAX_WAITING_BYTES;
        if is_full || *is_closed {
            batch.dropped_lines += 1;
            // The thread cannot log this while it is blocked.
            if batch.dropped_lines == 1 && !*is_closed {
                tracing::warn!("audit log buffer is full; dropping lines");
            }
            return self.lost_lines.increment();
        }
        batch.bytes.extend_from_slice(line);
        batch.lines += 1;
        if batch.lines == 1 {
            self.changed.notify_one();
        }
    }

    /// Lets [`Self::drain`] return after the waiting lines.
    pub(super) fn close(&self) {
        self.waiting().is_closed = true;
        self.changed.notify_one();
    }

    /// Passes batches of lines to `append` until the queue is closed.
    pub(super) fn drain(&self, mut append: impl FnMut(&[u8]) -> Result<(), WriteError>) {
        let mut batch = Batch::default();
        let mut gap_lines = 0;
        let mut is_failing = false;
        loop {
            let is_last = self.take(&mut batch);
            let result = self.write(&batch, &mut gap_lines, &mut append);
            // Log only transitions. A full disk would otherwise produce an error for every batch.
            match (&result, is_failing) {
                (Err(error), false) => {
                    tracing::error!(%error, "cannot write the audit log; dropping lines");
                }
                (Ok(()), true) => tracing::info!("audit logging resumed"),
                (Err(_), true) | (Ok(()), false) => {}
            }
            is_failing = result.is_err();
            if batch.dropped_lines > 0 {
                let lines = batch.dropped_lines;
                tracing::error!(lines, "audit log writes are too slow; lines were dropped");
            }
            if is_last {
                // The last gap is reported too, if that is possible.
                let _ = self.write(&Batch::default(), &mut gap_lines, &mut append);
                return;
            }
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next batch, and exchanges it for `batch`. Returns whether it is the last one.
    fn take(&self, batch: &mut Batch) -> bool {
        batch.bytes.clear();
        batch.bytes.shrink_to(RETAINED_BYTES);
        batch.lines = 0;
        batch.dropped_lines = 0;
        let is_idle = |state: &mut Waiting| state.batch.lines == 0 && !state.is_closed;
        let waiting = self.changed.wait_while(self.waiting(), is_idle);
        let waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        // Let more lines accumulate, so that one system call writes them all.
        let waited =
            self.changed.wait_timeout_while(waiting, BATCH_INTERVAL, |state| !state.is_closed);
        let (mut waiting, _) = waited.unwrap_or_else(PoisonError::into_inner);
        // Swapping reuses both buffers, and lets the caller write without holding the lock.
        std::mem::swap(&mut waiting.batch, batch);
        waiting.is_closed
    }

    /// Writes a batch, and counts its lines. `gap_lines` are the lost lines that the file does not
    /// report yet.
    fn write(
        &self,
        batch: &Batch,
        gap_lines: &mut u64,
        append: &mut impl FnMut(&[u8]) -> Result<(), WriteError>,
    ) -> io::Result<()> {
        // The gap marker goes first. If it cannot be written, the batch joins the gap (AUDITLOG-2).
        let reported = match *gap_lines {
            0 => Ok(()),
            count => append(&Line::gap(count)),
        };
        let result = reported.and_then(|()| {
            *gap_lines = 0;
            append(&batch.bytes)
        });
        let written = match &result {
            Ok(()) => batch.lines,
            Err(error) => {
                let written = batch.bytes[..error.written_bytes].iter();
                written.filter(|byte| **byte == b'\n').count() as u64
            }
        };
        let lost = batch.lines - written;
        self.written_lines.add(written);
        self.lost_lines.add(lost);
        // `push` has counted the dropped lines as lost already.
        *gap_lines += lost + batch.dropped_lines;
        result.map_err(|error| error.source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of an output, with `gap N` for those that report a gap.
    fn lines(output: &[u8]) -> Vec<String> {
        let summary = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
            Ok(gap) => format!("gap {}", gap["lost_lines"]),
            Err(_) => line.to_owned(),
        };
        let text = str::from_utf8(output).unwrap();
        text.lines().map(summary).collect()
    }

    #[test]
    fn auditlog_2_lines_beyond_the_buffer_are_counted_and_reported() {
        let queue = Queue::default();
        let line = "x".repeat(999) + "\n";
        let fitting = MAX_WAITING_BYTES / line.len();
        // Nothing takes the lines, as if the file blocked.
        for _ in 0..10 * fitting {
            queue.push(line.as_bytes());
        }
        queue.push(b"short\n");
        let lost = 9 * fitting as u64 + 1;
        assert_eq!(queue.lost_lines.get(), lost);
        let mut output = Vec::new();
        queue.drain(|bytes| {
            if output.is_empty() {
                queue.push(b"later\n");
                queue.close();
            }
            output.extend_from_slice(bytes);
            Ok(())
        });
        let gap = format!("gap {lost}");
        assert_eq!(lines(&output)[fitting..], [&gap, "later"]);
        assert_eq!(queue.written_lines.get(), fitting as u64 + 1);
        assert_eq!(queue.lost_lines.get(), lost);
    }

    #[test]
    fn auditlog_2_lines_that_the_file_refuses_are_counted_and_reported() {
        let queue = Queue::default();
        let mut output = Vec::new();
        let mut attempts = 0;
        for line in ["a\n", "b\n", "c\n"] {
            queue.push(line.as_bytes());
        }
        queue.drain(|bytes| {
            attempts += 1;
            // The disk is full after the first line, and during the second batch.
            let (written_bytes, next_line) = match attempts {
                1 => (2, "d\n"),
                2 => (0, "e\n"),
                _ => {
                    queue.close();
                    output.extend_from_slice(bytes);
                    return Ok(());
                }
            };
            queue.push(next_line.as_bytes());
            output.extend_from_slice(&bytes[..written_bytes]);
            let source = io::ErrorKind::StorageFull.into();
            Err(WriteError { written_bytes, source })
        });
        assert_eq!(lines(&output), ["a", "gap 3", "e"]);
        assert_eq!((queue.written_lines.get(), queue.lost_lines.get()), (2, 3));
    }
}
