//! The memory of a connection that no call has reserved: its calls, and their short responses.

use quorate_memory::Purpose;

use super::ALLOWANCE_BYTES;
use super::reservation::Reservation;

/// Counts that memory in steps of [`ALLOWANCE_BYTES`], so that most polls take no lock.
#[derive(Debug)]
pub(crate) struct ConnectionCharge {
    reservation: Reservation,
    /// While the client is behind: how many bytes it must have read in all to count as reading.
    due_bytes: Option<u64>,
}

impl Default for ConnectionCharge {
    fn default() -> Self {
        Self { reservation: Reservation::new(Purpose::Output), due_bytes: None }
    }
}

impl ConnectionCharge {
    /// Call this after each poll. The calls have `call_bytes`, their short responses
    /// `unsent_bytes`, and the connection has sent `sent_bytes` since it began.
    #[inline]
    pub(crate) fn update(&mut self, call_bytes: u64, unsent_bytes: u64, sent_bytes: u64) {
        let bytes = call_bytes + unsent_bytes;
        if bytes.abs_diff(self.reservation.bytes()) >= ALLOWANCE_BYTES {
            if self.reservation.bytes() == 0 {
                // The client may have logged in since the last charge.
                *self = Self::default();
            }
            self.reservation.charge(if bytes < ALLOWANCE_BYTES { 0 } else { bytes });
        }
        let is_behind = unsent_bytes > 0;
        // Reading a byte now and then must not restart the time.
        let has_changed = match self.due_bytes {
            None => is_behind,
            Some(due_bytes) => !is_behind || sent_bytes >= due_bytes,
        };
        if has_changed {
            self.due_bytes = is_behind.then(|| sent_bytes + unsent_bytes.max(ALLOWANCE_BYTES));
            self.reservation.await_client(is_behind);
        }
    }
}
