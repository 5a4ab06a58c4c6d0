//! The lines that wait for the file.
//!
//! They are collected in one buffer, which the thread takes as a whole: waking it and a system call
//! would cost more than a put. A request then waits for the batch that has its line.

use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_metrics::Counter;
use quorate_planted::test_assert;
use tokio::sync::watch;

use super::line::Line;

/// How long a request waits for its line. The file counts as blocked after that (AUDITLOG-2).
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum size of the waiting lines: about 80,000 puts.
const MAX_WAITING_BYTES: usize = 16 << 20;
/// Capacity that a buffer keeps after a backlog.
const RETAINED_BYTES: usize = 2 << 20;
/// How long lines are collected if no request waits for them.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which the line that reports a gap is retried while no other lines arrive.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Counts the batches, from 1.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct BatchNumber(u64);

/// Why requests are acknowledged without their lines.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Fault {
    /// A write to the file takes too long. The lines are buffered, as far as they fit.
    Blocked,
    /// The last write to the file has failed with this error.
    Failing(String),
}

/// A write that failed after `written_bytes` of complete lines.
#[derive(Debug)]
pub(super) struct WriteError {
    pub(super) written_bytes: usize,
    pub(super) source: io::Error,
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    /// Notified for the first line of a batch, for the first request that waits for it, and when
    /// the queue is closed.
    changed: Condvar,
    /// The last batch whose lines are written or counted as lost. Changes under the lock.
    finished: watch::Sender<BatchNumber>,
    pub(super) written_lines: Counter,
    pub(super) lost_lines: Counter,
}

#[derive(Default)]
struct Waiting {
    batch: Batch,
    /// The last batch that the thread has taken.
    taken: BatchNumber,
    /// A request has timed out, and the thread has not caught up since.
    is_blocked: bool,
    /// The error of the last batch.
    error: Option<String>,
    last_loss: Option<Instant>,
    is_closed: bool,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    lines: u64,
    /// Lines that were dropped because the buffer was full, or the queue was closed.
    dropped_lines: u64,
    is_awaited: bool,
}

impl Queue {
    /// Adds a line, or counts it as lost. Never waits for the file.
    pub(super) fn push(&self, line: &[u8]) {
        test_assert!(line.ends_with(b"\n"), "AUDITLOG-4: the line is incomplete");
        let mut waiting = self.waiting();
        let Waiting { batch, is_closed, last_loss, .. } = &mut *waiting;
        // After the first dropped line, shorter ones are dropped too, so that there is one gap.
        let is_full = batch.dropped_lines > 0 || batch.bytes.len() + line.len() > MAX_WAITING_BYTES;
        if is_full || *is_closed {
            batch.dropped_lines += 1;
            // The thread cannot log this while it is blocked.
            if batch.dropped_lines == 1 && !*is_closed {
                tracing::warn!("audit log buffer is full; dropping lines");
            }
            *last_loss = Some(Instant::now());
            return self.lost_lines.increment();
        }
        batch.bytes.extend_from_slice(line);
        batch.lines += 1;
        if batch.lines == 1 {
            self.changed.notify_one();
        }
    }

    /// Makes the thread write the waiting lines at once. Returns the batch that has the last line,
    /// or `None` if the file is blocked, so that waiting is useless.
    pub(super) fn request_write(&self) -> Option<BatchNumber> {
        let mut waiting = self.waiting();
        if waiting.is_blocked {
            return None;
        }
        if waiting.batch.lines == 0 {
            return Some(waiting.taken);
        }
        if !waiting.batch.is_awaited {
            waiting.batch.is_awaited = true;
            self.changed.notify_one();
        }
        Some(BatchNumber(waiting.taken.0 + 1))
    }

    /// Waits until the lines of a batch are written, or counted as lost.
    pub(super) async fn wait_for(&self, number: BatchNumber) {
        let mut finished = self.finished.subscribe();
        // This fails only without a sender, and `self` has it.
        let _ = finished.wait_for(|finished| *finished >= number).await;
    }

    /// Records that a request has stopped waiting for a batch. Later requests do not wait.
    pub(super) fn note_timeout(&self, number: BatchNumber) {
        let mut waiting = self.waiting();
        // Only the end of a batch clears the flag, so one must be outstanding.
        if *self.finished.borrow() < number && !waiting.is_blocked {
            waiting.is_blocked = true;
            tracing::error!("audit log is blocked; acknowledging writes before their lines");
        }
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        let waiting = self.waiting();
        if waiting.is_blocked {
            return Some(Fault::Blocked);
        }
        waiting.error.clone().map(Fault::Failing)
    }

    /// Time since a line was last lost.
    pub(super) fn loss_age(&self) -> Option<Duration> {
        self.waiting().last_loss.map(|time| time.elapsed())
    }

    /// Lets [`Self::drain`] return after the waiting lines.
    pub(super) fn close(&self) {
        self.waiting().is_closed = true;
        self.changed.notify_one();
    }

    /// Passes batches of lines to `append` until the queue is closed. Returns whether the file
    /// reports all gaps.
    pub(super) fn drain(&self, mut append: impl FnMut(&[u8]) -> Result<(), WriteError>) -> bool {
        let mut batch = Batch::default();
        let mut gap_lines = 0;
        loop {
            let is_last = self.take(&mut batch, gap_lines > 0);
            let began = Instant::now();
            let result = self.write(&batch, &mut gap_lines, &mut append);
            self.finish(&batch, result, began.elapsed());
            if is_last {
                // The last gap is reported too, if that is possible.
                let _ = self.write(&Batch::default(), &mut gap_lines, &mut append);
                return gap_lines == 0;
            }
        }
    }

    /// Records the result of writing a batch, and releases the requests that wait for it.
    fn finish(&self, batch: &Batch, result: io::Result<()>, elapsed: Duration) {
        let mut waiting = self.waiting();
        let was_failing = waiting.error.is_some();
        let had_fault = was_failing || waiting.is_blocked;
        // Requests do not wait for a file that stays slow.
        if elapsed < WRITE_TIMEOUT || waiting.batch.lines == 0 {
            waiting.is_blocked = false;
        }
        if result.is_err() && batch.lines > 0 {
            waiting.last_loss = Some(Instant::now());
        }
        waiting.error = result.as_ref().err().map(ToString::to_string);
        let has_recovered = had_fault && result.is_ok() && !waiting.is_blocked;
        self.finished.send_replace(waiting.taken);
        drop(waiting);
        // Log only transitions. A full disk would otherwise produce an error for every batch.
        if let Err(error) = result
            && !was_failing
        {
            tracing::error!(%error, "cannot write the audit log; dropping lines");
        }
        if has_recovered {
            tracing::info!("audit logging resumed");
        }
        if batch.dropped_lines > 0 {
            let lines = batch.dropped_lines;
            tracing::error!(lines, "audit log writes are too slow; lines were dropped");
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next batch, and exchanges it for `batch`. Returns whether it is the last one.
    /// With `has_gap`, the batch may be empty.
    fn take(&self, batch: &mut Batch, has_gap: bool) -> bool {
        let mut bytes = std::mem::take(&mut batch.bytes);
        bytes.clear();
        bytes.shrink_to(RETAINED_BYTES);
        *batch = Batch { bytes, ..Batch::default() };
        let is_idle = |state: &mut Waiting| state.batch.lines == 0 && !state.is_closed && !has_gap;
        let waiting = self.changed.wait_while(self.waiting(), is_idle);
        let waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        // Let more lines accumulate, so that one system call writes them all.
        let interval = if waiting.batch.lines == 0 { RETRY_INTERVAL } else { BATCH_INTERVAL };
        let may_wait = |state: &mut Waiting| !state.batch.is_awaited && !state.is_closed;
        let waited = self.changed.wait_timeout_while(waiting, interval, may_wait);
        let (mut waiting, _) = waited.unwrap_or_else(PoisonError::into_inner);
        // Swapping reuses both buffers, and lets the caller write without holding the lock.
        std::mem::swap(&mut waiting.batch, batch);
        waiting.taken.0 += 1;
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

    #[test]
    fn auditlog_6_requests_wait_for_one_write_of_all_their_lines() {
        let queue = Queue::default();
        let mut numbers = Vec::new();
        for line in ["a\n", "b\n"] {
            queue.push(line.as_bytes());
            numbers.push(queue.request_write().unwrap());
        }
        queue.close();
        let mut writes = Vec::new();
        queue.drain(|bytes| {
            if !bytes.is_empty() {
                // The line of a request may be in flight before it begins to wait.
                numbers.push(queue.request_write().unwrap());
                assert!(numbers.iter().all(|number| *queue.finished.borrow() < *number));
                writes.push(lines(bytes));
            }
            Ok(())
        });
        assert_eq!(writes, [["a", "b"]]);
        assert_eq!(numbers, [*queue.finished.borrow(); 3]);
    }

    #[test]
    fn auditlog_2_no_request_waits_after_a_timeout_until_the_file_keeps_up() {
        let queue = Queue::default();
        let mut batch = Batch::default();
        queue.push(b"a\n");
        let first = queue.request_write().unwrap();
        queue.take(&mut batch, false);
        queue.note_timeout(first);
        queue.push(b"b\n");
        queue.finish(&batch, Ok(()), WRITE_TIMEOUT);
        assert_eq!((queue.request_write(), queue.fault()), (None, Some(Fault::Blocked)));

        queue.close();
        queue.take(&mut batch, false);
        queue.finish(&batch, Ok(()), Duration::ZERO);
        // A request may time out just as its batch ends.
        queue.note_timeout(first);
        assert!(queue.request_write().is_some());
        assert_eq!((queue.fault(), queue.loss_age()), (None, None));
    }
}
