//! Shows the values of Kubernetes as YAML and compares them by field, for the console.
//!
//! The client sends the values, so a call reads no keys and takes no lock of the store.
//!
//! DECODER-1: one call is decoded at a time, on a blocking thread, and a bounded number waits. A
//!     decoded object can take a hundred times the memory of its value. A call gets its [`Permit`]
//!     before it copies values out of the store. Each tenant has permits of its own.
//! DECODER-2: a call that is no longer polled, because its client does not read, delays no other
//!     store's calls.

use std::sync::Arc;

use quorate_kubernetes::{Change, Error, Object, View, decode};
use quorate_proto::inspect::{DecodeRequest, DecodeResponse, FieldDifference};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tonic::Status;

/// Maximum number of calls that run or wait.
pub(crate) const MAX_CALLS: usize = 16;
/// How many of them may be recoveries, each of which can hold more than 100 MB.
const MAX_RECOVERIES: usize = 2;
/// Maximum size of the YAML in a response, and of its differences, in bytes.
const MAX_TEXT_BYTES: usize = 1 << 20;

/// The queue of a member's calls of `Decode`, `Changes` and `Recover`.
#[derive(Clone)]
pub(crate) struct Decoder {
    calls: Arc<Semaphore>,
    recoveries: Arc<Semaphore>,
    running: Arc<Mutex<()>>,
}

/// Lets one call use the decoder's thread.
pub(crate) struct Permit<'a> {
    running: &'a Arc<Mutex<()>>,
    _call: SemaphorePermit<'a>,
    _recovery: Option<SemaphorePermit<'a>>,
}

impl Default for Decoder {
    fn default() -> Self {
        Self {
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
            recoveries: Arc::new(Semaphore::new(MAX_RECOVERIES)),
            running: Arc::default(),
        }
    }
}

impl Decoder {
    /// The same queue for a tenant.
    pub(crate) fn for_tenant(&self) -> Self {
        Self {
            calls: Arc::new(Semaphore::new(MAX_CALLS / 4)),
            recoveries: Arc::new(Semaphore::new(MAX_RECOVERIES / 2)),
            // The lock is shared, so all stores together decode one call at a time (DECODER-1).
            running: self.running.clone(),
        }
    }

    /// Answers `Decode`, without a header.
    pub(crate) async fn decode(&self, request: DecodeRequest) -> Result<DecodeResponse, Status> {
        self.admit()?.run(move || respond(&request)).await
    }

    /// Admits a call, or refuses it if [`MAX_CALLS`] are in progress.
    pub(crate) fn admit(&self) -> Result<Permit<'_>, Status> {
        let reason = "this member is decoding too many values: try again shortly";
        let call = self.calls.try_acquire();
        Ok(Permit {
            running: &self.running,
            _call: call.map_err(|_| Status::resource_exhausted(reason))?,
            _recovery: None,
        })
    }

    /// Waits until a recovery may begin. Until then, it does not count as a call.
    pub(crate) async fn admit_recovery(&self) -> Permit<'_> {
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
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        run_in_turn(self.running.clone(), work).await
    }
}

/// Runs `work` on a blocking thread, while it holds the lock `turn`.
pub(crate) async fn run_in_turn<T: Send + 'static>(
    turn: Arc<Mutex<()>>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    // DECODER-2: the lock passes to the next waiter even if that is never polled. So a task waits
    // for it, which is aborted with this call.
    let (mut task, work) = (JoinSet::new(), quorate_net::charged(work));
    task.spawn(async move {
        // The thread owns the guard, because it continues if the client disconnects.
        let guard = turn.lock_owned().await;
        let decoded = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            work()
        });
        decoded.await
    });
    let decoded = task.join_next().await.expect("it was spawned").flatten();
    decoded.map_err(|error| Status::internal(format!("decoding failed: {error}")))
}

fn respond(request: &DecodeRequest) -> DecodeResponse {
    let view = View { secrets: request.show_secrets, managed_fields: request.show_managed_fields };
    let (object, previous) = (decode(&request.value), decode(&request.previous));
    let mut objects = object.iter().chain(&previous).flatten();
    let mut response = DecodeResponse {
        is_object: object.is_some(),
        previous_is_object: previous.is_some(),
        is_secret: objects.any(|object| object.kind() == "Secret"),
        ..DecodeResponse::default()
    };
    let describe = |object: Object| -> Result<(), Error> {
        // If the previous value cannot be decoded, show the whole object instead of a diff.
        if let Some(Ok(previous)) = previous {
            let changes = object.changes_since(&previous, view)?;
            (response.differences, response.is_cut) = differences(changes);
            response.is_compared = true;
        } else {
            response.yaml = object.yaml(request.revision, view)?;
            response.is_cut = truncate(&mut response.yaml, MAX_TEXT_BYTES);
        }
        Ok(())
    };
    // A value that cannot be decoded is reported in the response. The call still succeeds.
    if let Some(Err(error)) = object.map(|object| object.and_then(describe)) {
        response.error = error.to_string();
    }
    response
}

/// Returns the changes that fit into a response, and whether others are left out.
fn differences(changes: Vec<Change>) -> (Vec<FieldDifference>, bool) {
    let (count, mut bytes) = (changes.len(), 0);
    let all = changes.into_iter().map(|change| FieldDifference {
        path: change.path,
        before: change.before.unwrap_or_default(),
        after: change.after.unwrap_or_default(),
    });
    let differences: Vec<_> = all
        .take_while(|one| {
            bytes += prost::Message::encoded_len(one);
            bytes <= MAX_TEXT_BYTES
        })
        .collect();
    let is_cut = differences.len() < count;
    (differences, is_cut)
}

/// Returns whether the text was longer.
fn truncate(text: &mut String, max_bytes: usize) -> bool {
    let is_longer = text.len() > max_bytes;
    text.truncate(text.floor_char_boundary(max_bytes));
    is_longer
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
        let calls = (0..100 * MAX_CALLS).map(|_| Box::pin(decoder.decode(Default::default())));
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
        assert!(decoder.decode(Default::default()).await.is_ok());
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
    async fn decoder_2_calls_that_are_not_polled_delay_no_other_store() {
        let default = Decoder::default();
        let tenants: Vec<_> = (0..100).map(|_| default.for_tenant()).collect();
        let running = default.running.lock().await;
        let mut paused = Vec::new();
        for tenant in &tenants {
            let mut call = Box::pin(async { tenant.admit_recovery().await.run(|| ()).await });
            let polled =
                tokio::task::unconstrained(futures_util::future::poll_immediate(&mut call));
            assert!(polled.await.is_none());
            paused.push(call);
        }
        drop(running);
        let other = async { default.admit_recovery().await.run(|| ()).await };
        let ended = tokio::time::timeout(std::time::Duration::from_secs(60), other).await;
        ended.unwrap().unwrap();
    }
}
