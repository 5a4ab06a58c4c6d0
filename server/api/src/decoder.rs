//! Limits the calls that decode values, such as the objects of Kubernetes, and runs their work off
//! the threads that serve clients.
//!
//! DECODER-1: one call is decoded at a time, on a blocking thread, and a bounded number waits. A
//!     decoded object can take a hundred times the memory of its value. A call gets its [`Permit`]
//!     before it copies values out of the store.
//! DECODER-2: a call that is no longer polled, because its client does not read, delays no other
//!     call.

use std::sync::Arc;

use quorate_net::task::run_blocking_with_lock;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tonic::Status;

/// Maximum number of calls that run or wait.
pub const MAX_CALLS: usize = 16;
/// How many of them may be recoveries, each of which can hold more than 100 MB.
const MAX_RECOVERIES: usize = 2;

/// The queue of a member's calls of `Decode`, `Changes` and `Recover`.
pub struct Decoder {
    calls: Semaphore,
    recoveries: Semaphore,
    running: Arc<Mutex<()>>,
}

/// Lets one call use the decoder's thread.
pub struct Permit<'a> {
    running: &'a Arc<Mutex<()>>,
    _call: SemaphorePermit<'a>,
    _recovery: Option<SemaphorePermit<'a>>,
}

impl Default for Decoder {
    fn default() -> Self {
        Self {
            calls: Semaphore::new(MAX_CALLS),
            recoveries: Semaphore::new(MAX_RECOVERIES),
            running: Arc::default(),
        }
    }
}

impl Decoder {
    /// Admits a call, or refuses it if [`MAX_CALLS`] are in progress.
    pub fn admit(&self) -> Result<Permit<'_>, Status> {
        let reason = "this member is decoding too many values: try again shortly";
        let call = self.calls.try_acquire();
        Ok(Permit {
            running: &self.running,
            _call: call.map_err(|_| Status::resource_exhausted(reason))?,
            _recovery: None,
        })
    }

    /// Waits until a recovery may begin. Until then, it does not count as a call.
    pub async fn admit_recovery(&self) -> Permit<'_> {
        let recovery = self.recoveries.acquire().await.expect("it is never closed");
        Permit {
            running: &self.running,
            _recovery: Some(recovery),
            _call: self.calls.acquire().await.expect("it is never closed"),
        }
    }
}

impl Permit<'_> {
    /// Runs any work that decodes objects, in its turn.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        // One call runs at a time (DECODER-1), and one that is not polled blocks none (DECODER-2).
        let decoded = run_blocking_with_lock(self.running.clone(), work).await;
        decoded.map_err(|error| Status::internal(format!("decoding failed: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn decoder_1_calls_far_beyond_the_limit_are_refused_and_the_others_wait() {
        let decoder = Decoder::default();
        let running = decoder.running.lock().await;
        let decode = || async { decoder.admit()?.run(|| ()).await };
        let calls = (0..100 * MAX_CALLS).map(|_| Box::pin(decode()));
        let mut waiting = Vec::new();
        for mut call in calls {
            match call.as_mut().now_or_never() {
                Some(refused) => assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted),
                None => waiting.push(call),
            }
        }
        assert_eq!(waiting.len(), MAX_CALLS);
        drop(running);
        assert!(join_all(waiting).await.iter().all(Result::is_ok));
        assert!(decode().await.is_ok());
    }

    #[test]
    fn recoveries_far_beyond_their_limit_wait_and_leave_room_for_other_calls() {
        let decoder = Decoder::default();
        let calls = (0..100 * MAX_RECOVERIES).map(|_| Box::pin(decoder.admit_recovery()));
        let mut calls: Vec<_> = calls.collect();
        while !calls.is_empty() {
            let mut permits = Vec::new();
            calls.retain_mut(|call| {
                call.now_or_never().map(|permit| permits.push(permit)).is_none()
            });
            assert_eq!(permits.len(), MAX_RECOVERIES);
            assert_eq!(decoder.calls.available_permits(), MAX_CALLS - MAX_RECOVERIES);
        }
    }

    #[tokio::test]
    async fn decoder_2_calls_that_are_not_polled_delay_no_other_call() {
        let decoder = Decoder::default();
        let running = decoder.running.lock().await;
        let mut paused = Vec::new();
        for _ in 1..MAX_CALLS {
            let mut call = Box::pin(async { decoder.admit()?.run(|| ()).await });
            let polled =
                tokio::task::unconstrained(futures_util::future::poll_immediate(&mut call));
            assert!(polled.await.is_none());
            paused.push(call);
        }
        drop(running);
        let other = async { decoder.admit_recovery().await.run(|| ()).await };
        let ended = tokio::time::timeout(std::time::Duration::from_secs(60), other).await;
        ended.unwrap().unwrap();
    }
}
