//! Requests to other members outside the log. Only the leader knows the remaining time of a lease
//! and can renew it; any member may have an intact copy of a value that is corrupt here; and each
//! reports its status and activity to operators.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_store::codec::Read;
use tokio::sync::oneshot;

/// What a request asks for. The number is its code on the connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RequestKind {
    RenewLeases = 1,
    LeaseTime = 2,
    Value = 3,
    Status = 4,
    Activity = 5,
    CloseClient = 6,
    // 7 and 8 are retired (020), and must not be used again.
}

impl RequestKind {
    /// `None` for a request that only a later version knows.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        let kinds = [
            Self::RenewLeases,
            Self::LeaseTime,
            Self::Value,
            Self::Status,
            Self::Activity,
            Self::CloseClient,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == code)
    }
}

/// Requests that wait for an answer.
#[derive(Default)]
pub(crate) struct PeerRequests(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    last: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Bytes>>,
}

impl PeerRequests {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Numbers a request, and returns the channel for its response.
    pub(super) fn begin(&self) -> (PendingRequest<'_>, oneshot::Receiver<Bytes>) {
        let (sender, response) = oneshot::channel();
        let mut pending = self.pending();
        pending.last += 1;
        let number = pending.last;
        pending.waiting.insert(number, sender);
        (PendingRequest { requests: self, number }, response)
    }

    /// Passes an answer to the task that asked.
    pub(crate) fn complete(&self, frame: Bytes) {
        let mut read = Read::new(frame);
        let Ok(number) = read.u64() else {
            return;
        };
        if let Some(waiting) = self.pending().waiting.remove(&number) {
            // The task may have ended.
            let _ = waiting.send(read.rest());
        }
    }
}

/// Removes a request when its task stops waiting.
pub(super) struct PendingRequest<'a> {
    requests: &'a PeerRequests,
    pub(super) number: u64,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.requests.pending().waiting.remove(&self.number);
    }
}
