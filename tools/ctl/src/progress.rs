//! Progress messages on a terminal.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::Instant;

/// A progress line on a terminal; prints nothing elsewhere.
pub(crate) struct Progress {
    is_visible: bool,
    updated: Instant,
}

impl Progress {
    pub(crate) fn new(text: &str) -> Self {
        let is_visible = stderr().is_terminal();
        if is_visible {
            let _ = write!(stderr(), "{text}");
        }
        let updated = Instant::now();
        Self { is_visible, updated }
    }

    /// Replaces the text, at most five times per second.
    pub(crate) fn update(&mut self, text: impl FnOnce() -> String) {
        if self.is_visible && self.updated.elapsed().as_millis() >= 200 {
            self.updated = Instant::now();
            let _ = write!(stderr(), "\r\x1b[K{}", text());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_visible {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }
}
