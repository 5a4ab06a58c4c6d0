//! The memory for an object, which the caller may have to grant first.

use std::sync::Arc;

use bytes::Bytes;
use quorate_backup::BackupError;

/// Reserves this number of bytes until the returned guard is dropped; `None` if they are not free.
///
/// It may be called on another thread, while the same reader holds other reservations. So it must
/// not wait for memory without a deadline.
pub type ReserveMemory = Arc<dyn Fn(u64) -> Option<Box<dyn Send + Sync>> + Send + Sync>;

/// The stored bytes or the content of an object.
pub(crate) struct Buffer {
    /// Must not grow beyond the size that it was allocated with.
    pub(crate) data: Vec<u8>,
    reservation: Option<Box<dyn Send + Sync>>,
}

impl Buffer {
    /// An empty buffer with room for `bytes` of the object `name`.
    pub(crate) fn allocate(
        name: &str,
        bytes: u64,
        reserve: Option<&ReserveMemory>,
    ) -> Result<Self, BackupError> {
        let no_memory = || BackupError::NoMemory(name.to_owned(), bytes);
        let reservation = match reserve {
            Some(reserve) => Some(reserve(bytes).ok_or_else(no_memory)?),
            None => None,
        };
        let mut data = Vec::new();
        data.try_reserve_exact(bytes as usize).map_err(|_| no_memory())?;
        Ok(Self { data, reservation })
    }

    /// The reservation lasts until the last slice of the result is dropped.
    pub(crate) fn into_bytes(self) -> Bytes {
        // `Bytes::is_unique` works only without an owner.
        if self.reservation.is_some() { Bytes::from_owner(self) } else { self.data.into() }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
