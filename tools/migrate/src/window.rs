//! The size of the batches that a copy may have in flight.
//!
//! A member with a small disk has a short queue of writes, so a copy that has overrun it would fail
//! again with the same window. But other clients may have filled the queue only for a moment, so
//! the window grows again. It must do so ever more slowly: each failure costs another snapshot.
//!
//! WINDOW-1: a full queue halves the window. It grows by an eighth of the copied bytes, and eight
//!     times more slowly after each further full queue.

use quorate_planted::planted;

#[derive(Clone, Copy)]
pub(crate) struct Window {
    pub(crate) bytes: usize,
    /// Copied bytes for which the window grows by one.
    divisor: usize,
}

impl Window {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { bytes, divisor: 1 }
    }

    pub(crate) fn halved(self) -> Self {
        let divisor = self.divisor.saturating_mul(8);
        if planted!(KeepsWindow) {
            return Self { divisor, ..self };
        }
        Self { bytes: self.bytes / 2, divisor }
    }

    pub(crate) fn grown(self, copied_bytes: usize, max_bytes: usize) -> Self {
        let bytes = max_bytes.min(self.bytes + copied_bytes / self.divisor);
        Self { bytes, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::Window;

    const MIB: usize = 1 << 20;

    // WINDOW-1.
    #[test]
    fn window_recovers_from_a_single_full_queue() {
        let mut window = Window::new(8 * MIB).halved();
        let sizes = [16, 16, 16].map(|copied| {
            window = window.grown(copied * MIB, 8 * MIB);
            window.bytes / MIB
        });
        assert_eq!(sizes, [6, 8, 8]);
    }

    #[test]
    fn long_copy_overruns_a_short_queue_only_a_few_times() {
        let mut window = Window::new(8 * MIB);
        let mut overruns = 0;
        for _ in 0..10_000 {
            overruns += u32::from(window.bytes > 3 * MIB);
            window =
                if window.bytes > 3 * MIB { window.halved() } else { window.grown(MIB, 8 * MIB) };
        }
        assert_eq!(overruns, 5);
    }
}
