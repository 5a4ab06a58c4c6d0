//! Waits for a condition, instead of for a fixed time.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// Timeout of every wait. It only ends tests that fail, so it is generous.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Calls `poll` until it returns a value.
///
/// # Errors
/// If `poll` fails, or after `timeout`, with a message that names `subject`.
pub fn try_wait_for<T>(
    subject: &str,
    timeout: Duration,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(value) = poll()? {
            return Ok(value);
        }
        let elapsed = started.elapsed();
        ensure!(elapsed < timeout, "timed out after {timeout:?}: {subject}");
        // Short waits end promptly, and long ones cost little CPU time.
        let pause = (elapsed / 8).clamp(Duration::from_millis(2), Duration::from_millis(50));
        std::thread::sleep(pause);
    }
}

/// Calls `poll` until it returns a value.
///
/// # Panics
/// After [`TIMEOUT`], with a message that names `subject`.
#[track_caller]
pub fn wait_for<T>(subject: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    match try_wait_for(subject, TIMEOUT, || Ok(poll())) {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

/// Calls `condition` until it is true, like [`wait_for`].
#[track_caller]
pub fn wait_until(subject: &str, mut condition: impl FnMut() -> bool) {
    wait_for(subject, || condition().then_some(()));
}
