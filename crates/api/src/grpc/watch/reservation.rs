//! Limits the events that the Watch streams of a tenant hold for clients that have not read them.
//!
//! A response has all events of a revision, and with `prev_kv` all values of a deletion. Streams
//! count an event each, although they may share its buffer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tonic::Status;

/// What all streams of a tenant may hold on one member, in bytes.
const MAX_TENANT_BYTES: usize = 128 << 20;
/// What each stream may hold in any case, so that a stalled one does not end those with short
/// events.
const FREE_BYTES: usize = 64 << 10;

/// A part of a tenant's `total`, until this is dropped.
pub(super) struct Reservation {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

/// A chunk that the connection has not written yet.
struct ReservedChunk {
    chunk: Bytes,
    _reservation: Reservation,
}

impl Reservation {
    pub(super) fn new(total: &Arc<AtomicUsize>) -> Self {
        let total = total.clone();
        Self { total, bytes: 0 }
    }

    /// Changes its size regardless of the limit.
    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        // The addition wraps, too.
        (self.total).fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Changes its size, or returns the status that ends the stream.
    pub(super) fn try_set(&mut self, bytes: usize) -> Result<(), Status> {
        let others = self.total.load(Ordering::Relaxed) - self.bytes;
        if bytes > MAX_TENANT_BYTES {
            return Err(Status::resource_exhausted(
                "the events of one revision exceed the tenant's limit of 128 MiB: watch without \
                 prev_kv, or from a later revision",
            ));
        } else if bytes > FREE_BYTES && others + bytes > MAX_TENANT_BYTES {
            // Clients resume their watches after this code.
            return Err(Status::unavailable(
                "the tenant's watches have 128 MiB of unread events: watch again later",
            ));
        }
        self.set(bytes);
        Ok(())
    }

    /// Lets a long chunk count until it is dropped.
    pub(super) fn attach_to(&self, chunk: Bytes) -> Bytes {
        if chunk.len() <= FREE_BYTES {
            return chunk;
        }
        let mut reservation = Self::new(&self.total);
        reservation.set(chunk.len());
        Bytes::from_owner(ReservedChunk {
            chunk,
            _reservation: reservation,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl AsRef<[u8]> for ReservedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_far_beyond_the_limit_hold_only_short_events() {
        let total = Arc::default();
        let reserve = |bytes| {
            let mut reservation = Reservation::new(&total);
            reservation.try_set(bytes).map(|()| reservation)
        };
        let mut held = Vec::from_iter((0..10_000).filter_map(|_| reserve(1 << 20).ok()));
        assert_eq!(held.len(), 128);
        assert!(reserve(FREE_BYTES).is_ok());
        let chunk = held[0].attach_to(vec![0; 1 << 20].into());
        held.clear();
        assert_eq!(total.load(Ordering::Relaxed), chunk.len());
        drop(chunk);
        assert!(reserve(MAX_TENANT_BYTES).is_ok());
    }
}
