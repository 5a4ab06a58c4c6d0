//! Progress messages on standard error.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

use quorate_proto::size::size;
use quorate_proto::text::escape;

/// Time between two updates on a terminal, and between two lines elsewhere.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The width of a bar, in characters.
const BAR_WIDTH: u64 = 20;

/// One line on a terminal, which is erased at the end.
pub struct Progress {
    is_terminal: bool,
    is_visible: bool,
    updated: Instant,
    transfer_began: Instant,
    /// Bytes of the current transfer so far.
    transferred_bytes: u64,
}

impl Progress {
    /// Shows a first text on a terminal, unless it is empty.
    pub fn new(text: &str) -> Self {
        let is_terminal = stderr().is_terminal();
        let now = Instant::now();
        let is_visible = is_terminal && !text.is_empty();
        if is_visible {
            let _ = write!(stderr(), "{}", escape(text));
        }
        Self { is_terminal, is_visible, updated: now, transfer_began: now, transferred_bytes: 0 }
    }

    /// Replaces the text on a terminal, at most five times per second. Prints nothing elsewhere.
    pub fn update(&mut self, text: impl FnOnce() -> String) {
        if self.is_terminal && self.updated.elapsed() >= TERMINAL_INTERVAL {
            self.updated = Instant::now();
            self.is_visible = true;
            let _ = write!(stderr(), "\r\x1b[K{}", escape(text()));
        }
    }

    /// Shows that `done` of `total` bytes are transferred: as a bar on a terminal, and elsewhere as
    /// a line every ten seconds. Another transfer may follow once `done` has reached `total`.
    pub fn transfer(&mut self, action: &str, done: u64, total: u64) {
        if done >= total || done < self.transferred_bytes {
            self.transfer_began = Instant::now();
            self.transferred_bytes = 0;
            return self.clear();
        }
        self.transferred_bytes = done;
        let elapsed = self.transfer_began.elapsed();
        if self.is_terminal {
            let filled = "#".repeat((done * BAR_WIDTH / total) as usize);
            let width = BAR_WIDTH as usize;
            self.update(|| format!("{action} [{filled:width$}] {}", summary(done, total, elapsed)));
        } else {
            self.report(|| format!("{action}: {}", summary(done, total, elapsed)));
        }
    }

    /// As [`Self::update`] on a terminal. Elsewhere, prints a line every ten seconds.
    pub fn report(&mut self, text: impl FnOnce() -> String) {
        if self.is_terminal {
            self.update(text);
        } else if self.updated.elapsed() >= LINE_INTERVAL {
            self.updated = Instant::now();
            let _ = writeln!(stderr(), "{}", escape(text()));
        }
    }

    /// Erases the line, so that other output can follow.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_visible) {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn summary(done: u64, total: u64, elapsed: Duration) -> String {
    let left_s = (elapsed.as_secs_f64() * (total - done) as f64 / done.max(1) as f64).ceil();
    let left =
        if done == 0 { String::new() } else { format!(", {} left", duration(left_s as u64)) };
    format!("{} of {}{left}", size(done), size(total))
}

/// Formats an estimated number of seconds.
pub fn duration(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120.. => format!("{} min", seconds.div_ceil(60)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_rate_so_far() {
        let after = |done, seconds| summary(done, 4_000_000, Duration::from_secs(seconds));
        assert_eq!(after(0, 5), "0 B of 4.0 MB");
        assert_eq!(after(1_000_000, 5), "1.0 MB of 4.0 MB, 15 s left");
        assert_eq!(after(1_000_000, 100), "1.0 MB of 4.0 MB, 5 min left");
    }
}
