//! Prints how far the copy is.

use std::time::Duration;

use crate::env::Env;

const INTERVAL: Duration = Duration::from_secs(5);

/// Prints a line now and then.
pub(crate) struct Progress<'a> {
    env: &'a Env,
    action: &'static str,
    /// The time and the revision of the last line, or of the start.
    printed_at: Duration,
    printed_revision: i64,
}

impl<'a> Progress<'a> {
    /// Starts at `revision`.
    pub(crate) fn new(env: &'a Env, action: &'static str, revision: i64) -> Self {
        let now = env.host.now();
        Self { env, action, printed_at: now, printed_revision: revision }
    }

    /// Prints the progress if the last line is old enough.
    pub(crate) fn show(&mut self, revision: i64, latest: i64) {
        let now = self.env.host.now();
        let elapsed = now - self.printed_at;
        if elapsed < INTERVAL {
            return;
        }

        let behind = latest - revision;
        let left = match seconds_left(elapsed, revision - self.printed_revision, behind) {
            Some(seconds) if behind > 0 => format!(", about {seconds} s left"),
            _ => String::new(),
        };
        let action = self.action;
        self.env
            .note(format_args!("{action} revision {revision} of {latest}: {behind} behind{left}"));
        self.printed_at = now;
        self.printed_revision = revision;
    }
}

/// The time for `left` revisions if they take as long as the `done` ones.
fn seconds_left(took: Duration, done: i64, left: i64) -> Option<u64> {
    let rate = done as f64 / took.as_secs_f64();
    (done > 0).then(|| (left as f64 / rate).ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_assumes_the_last_speed() {
        let took = Duration::from_secs(5);
        assert_eq!(seconds_left(took, 1_000, 10_000), Some(50));
        assert_eq!(seconds_left(took, 0, 10_000), None);
    }
}
