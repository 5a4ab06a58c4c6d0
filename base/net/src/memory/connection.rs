//! The memory of a connection that no call has reserved: its calls, and their short responses.

use quorate_memory::{Owner, Purpose};

use super::ALLOWANCE_BYTES;
use super::reservation::{Client, Reservation};
use crate::open::OpenConnection;

/// Counts that memory in steps of [`ALLOWANCE_BYTES`], so that most polls take no lock.
#[derive(Debug)]
pub(crate) struct ConnectionCharge {
    calls: Reservation,
    /// For whom `calls` counts.
    owner: Option<Owner>,
    output: Reservation,
    /// While the client is behind: how many bytes it must have read in all to count as reading.
    due_bytes: Option<u64>,
}

/// What a connection has after a poll.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionUsage {
    pub(crate) call_bytes: u64,
    /// The short responses of its calls, and the part of them that has reservations of its own.
    pub(crate) unsent_bytes: u64,
    pub(crate) reserved_bytes: u64,
    /// All that it has sent since it began.
    pub(crate) sent_bytes: u64,
}

impl ConnectionCharge {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            calls: client.reservation(Purpose::Resident),
            owner: None,
            output: client.reservation(Purpose::Output),
            due_bytes: None,
        }
    }

    /// Whether its calls may have `call_bytes` in all. A call can stay for as long as its client
    /// likes, so it must be refused before it begins.
    #[inline]
    pub(crate) fn admits_calls(&mut self, call_bytes: u64) -> bool {
        call_bytes < self.calls.bytes() + ALLOWANCE_BYTES || self.try_grow(call_bytes)
    }

    fn try_grow(&mut self, call_bytes: u64) -> bool {
        // The client may have logged in, or authentication may have been enabled.
        let client = self.calls.client();
        let owner = client.connection().map(OpenConnection::memory_owner);
        if owner != self.owner {
            let mut calls = client.reservation(Purpose::Resident);
            calls.charge(self.calls.bytes());
            self.calls = calls;
            self.owner = owner;
        }
        self.calls.try_resize(call_bytes).is_ok()
    }

    /// Call this after each poll.
    #[inline]
    pub(crate) fn update(&mut self, usage: ConnectionUsage) {
        // After most polls, everything was sent, and nothing is reserved.
        let counted_bytes = usage.unsent_bytes | self.calls.bytes() | self.output.bytes();
        if counted_bytes != 0 || self.due_bytes.is_some() {
            self.resize(usage);
        }
    }

    fn resize(&mut self, usage: ConnectionUsage) {
        let ConnectionUsage { call_bytes, unsent_bytes, reserved_bytes, sent_bytes } = usage;
        if call_bytes + ALLOWANCE_BYTES <= self.calls.bytes() {
            self.calls.shrink(if call_bytes < ALLOWANCE_BYTES { 0 } else { call_bytes });
        }
        // Their buffers double.
        let bytes = 2 * (unsent_bytes - reserved_bytes);
        if bytes.abs_diff(self.output.bytes()) >= ALLOWANCE_BYTES {
            if self.output.bytes() == 0 {
                // The client may have logged in since the last charge.
                self.output.clear();
                self.due_bytes = None;
            }
            self.output.charge(if bytes < ALLOWANCE_BYTES { 0 } else { bytes });
        }
        let is_behind = unsent_bytes > 0;
        // Reading a byte now and then must not restart the time.
        let has_changed = match self.due_bytes {
            None => is_behind,
            Some(due_bytes) => !is_behind || sent_bytes >= due_bytes,
        };
        if has_changed {
            self.due_bytes = is_behind.then(|| sent_bytes + unsent_bytes.max(ALLOWANCE_BYTES));
            self.output.await_client(is_behind);
        }
    }
}
