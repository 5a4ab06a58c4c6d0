//! Runs work that decodes values, such as the objects of Kubernetes, off the threads that serve
//! clients.
//!
//! DECODER-1: one step is decoded at a time, on a blocking thread, and within the memory that it
//!     has reserved. A decoded object can take a hundred times the memory of its value.
//! DECODER-2: a call that is no longer polled, because its client does not read, delays no other
//!     call.

use std::sync::Arc;

use quorate_net::memory::{CallMemory, Client};
use quorate_net::task::run_blocking_with_lock;
use tokio::sync::Mutex;
use tonic::Status;

use super::status;

/// The most memory that decoding can use, in bytes. The format's own limits keep it below that.
const MAX_BYTES: u64 = 320 << 20;

/// The queue of a member's calls of `Decode`, `Changes` and `Recover`.
#[derive(Default)]
pub struct Decoder {
    running: Arc<Mutex<()>>,
}

impl Decoder {
    /// The memory for the objects of one step of a client, in bytes. It leaves room for what
    /// the call collects, and for other calls.
    fn memory_bytes(client: &Client) -> u64 {
        MAX_BYTES.min(client.share_bytes() / 2)
    }

    /// Runs any work that decodes objects, in its turn. It gets the number of bytes that it may
    /// use.
    ///
    /// # Errors
    /// If there is no memory in time, or the work panics.
    pub async fn run<T: Send + 'static>(
        &self,
        memory: &CallMemory<'_>,
        work: impl FnOnce(u64) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let bytes = Self::memory_bytes(memory.client());
        let reservation = memory.reserve_apart(bytes).await.map_err(status::no_memory)?;
        // The thread continues if the call is cancelled.
        let reservations = (reservation, memory.keep());
        let work = move || {
            let _reservations = reservations;
            work(bytes)
        };
        // One step runs at a time (DECODER-1), and one that is not polled blocks none (DECODER-2).
        let decoded = run_blocking_with_lock(self.running.clone(), work).await;
        decoded.map_err(|error| Status::internal(format!("decoding failed: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    /// DECODER-1, DECODER-2
    #[tokio::test]
    async fn steps_run_one_at_a_time_even_behind_a_call_that_is_not_polled() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        let decoder = Decoder::default();
        let memory = CallMemory::for_member();
        let step = |_| {
            let others = RUNNING.fetch_add(1, SeqCst);
            std::thread::yield_now();
            RUNNING.fetch_sub(1, SeqCst);
            others
        };
        let mut paused = Box::pin(decoder.run(&memory, step));
        assert!(paused.as_mut().now_or_never().is_none());
        let results = join_all((0..200).map(|_| decoder.run(&memory, step))).await;
        assert!(results.into_iter().all(|others| others.unwrap() == 0));
    }
}
