//! Runs reads of the disk on another thread, and logs those that are slow.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// A load that takes longer is logged.
const SLOW_LOAD: Duration = Duration::from_secs(1);

/// Runs `load`, which reads `count` values for `waiter`, such as "a read". `None` if it panics.
pub(crate) async fn spawn_load<T: Send + 'static>(
    waiter: &str,
    count: usize,
    load: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let mut thread = spawn_blocking(load);
    // The timeout only triggers the warning. The read cannot be canceled, so keep waiting.
    if let Ok(result) = timeout(SLOW_LOAD, &mut thread).await {
        return result.ok();
    }
    tracing::warn!(
        values = count,
        "slow disk: {waiter} is waiting for values that are not in memory"
    );
    thread.await.ok()
}
