//! Attributes buffers to connections, so that the memory guard knows which ones to close.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::open::{CONNECTION, OpenConnection};

/// Memory that counts for a connection until this is dropped. The default counts for none.
#[derive(Debug, Default)]
pub struct MemoryCharge {
    connection: Option<Arc<OpenConnection>>,
    bytes: u64,
}

impl MemoryCharge {
    /// An empty charge for the connection that this task serves.
    #[inline]
    pub fn current() -> Self {
        Self { connection: CONNECTION.try_with(Arc::clone).ok(), bytes: 0 }
    }

    /// Its size, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets its size. If the memory runs out, the largest connections are closed.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        if bytes != self.bytes
            && let Some(connection) = &self.connection
        {
            // The difference wraps around if the charge shrinks, and so does the addition.
            connection.charged_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for MemoryCharge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open::BASE_BYTES;

    #[test]
    fn a_charge_counts_for_its_connection_until_it_is_dropped() {
        let open = OpenConnection::new(1, ([127, 0, 0, 1], 0).into(), true);
        let mut charge = CONNECTION.sync_scope(open.clone(), MemoryCharge::current);
        for bytes in [5_000, 100] {
            charge.set(bytes);
            assert_eq!(open.estimated_bytes(), BASE_BYTES + bytes);
        }
        drop(charge);
        assert_eq!(open.estimated_bytes(), BASE_BYTES);
    }
}
