use std::time::{Duration, Instant};

use crate::mutex::Mutex;

/// A step that takes longer is recorded.
const LONG: Duration = Duration::from_millis(20);

/// The last time that a step took long.
#[derive(Debug, Default)]
pub struct LastLong(Mutex<Option<(Instant, Instant)>>);

impl LastLong {
    /// Records a step that has just ended, if it took long.
    pub(crate) fn ended(&self, began: Instant, took: Duration) {
        if took > LONG {
            *self.0.lock() = Some((began, began + took));
        }
    }

    /// How much of the time since `since` it took.
    pub(crate) fn share_since(&self, since: Instant) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |(began, ended)| {
            ended.saturating_duration_since(began.max(since))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_part_of_a_step_during_the_request_counts() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let sync = LastLong::default();
        sync.ended(start, ms(10));
        assert_eq!(sync.share_since(start), ms(0), "not long");
        sync.ended(start + ms(100), ms(500));
        for (since, share) in [(0, 500), (300, 300), (700, 0)] {
            assert_eq!(sync.share_since(start + ms(since)), ms(share), "{since}");
        }
    }
}
