//! Runs long reads on blocking threads, for as long as their clients wait.

use std::sync::{Arc, Weak};

use quorate_store::ValueError;
use tokio::task::spawn_blocking;

/// Approximate number of value bytes read each time the state machine is locked.
const HOLD_BYTES: usize = 256 << 10;

/// The client that a thread reads for.
pub(super) struct Client(Weak<()>);

impl Client {
    /// Whether the client has disconnected.
    pub(super) fn has_left(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// Reads the values of the first items: until one is not in memory, or about [`HOLD_BYTES`]. `each` returns the length
/// of a value. Returns the number of items that were read.
///
/// # Errors
/// If the first value cannot be read.
pub(super) fn read_some<T>(
    items: impl Iterator<Item = T>,
    mut each: impl FnMut(T) -> Result<usize, ValueError>,
) -> Result<usize, ValueError> {
    let (mut count, mut bytes) = (0, 0);
    for item in items {
        match each(item) {
            // Keep what was read so far.
            Err(ValueError::NotResident(_)) if count > 0 => break,
            read => bytes += read?,
        }
        count += 1;
        if bytes >= HOLD_BYTES {
            break;
        }
    }
    Ok(count)
}

/// Runs `read` on a thread that may wait for the disk. `read` checks between its steps whether the
/// client has disconnected. It may then return anything, because the result is dropped.
pub(super) async fn on_thread<T: Send + 'static>(
    read: impl FnOnce(&Client) -> T + Send + 'static,
) -> T {
    let waiting = Arc::new(());
    let client = Client(Arc::downgrade(&waiting));
    let done = spawn_blocking(move || read(&client)).await;
    drop(waiting);
    // It is cancelled only when the runtime shuts down, which also cancels this task.
    done.expect("reading does not panic")
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_read_ends_when_its_client_leaves() {
        let (ended, is_ended) = std::sync::mpsc::channel();
        let mut reading = Box::pin(on_thread(move |client| {
            while !client.has_left() {
                std::thread::yield_now();
            }
            ended.send(()).expect("the test waits");
        }));
        assert!(reading.as_mut().now_or_never().is_none());
        drop(reading);
        is_ended.recv().expect("it ends");
        assert!(!on_thread(Client::has_left).await);
    }
}
