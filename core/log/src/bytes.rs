//! Reads little-endian numbers from untrusted bytes, and computes checksums.

/// Reads numbers from the start of a byte slice; returns `None` at its end.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(count)?;
        self.0 = tail;
        Some(head)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, tail) = self.0.split_first_chunk::<N>()?;
        self.0 = tail;
        Some(*head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }
}

/// False when fuzzing: all checksums are then 0, because generated input would otherwise never pass
/// the checks.
const CHECKED: bool = !cfg!(fuzzing);

/// The checksum of `parts`, one after the other.
pub(crate) fn crc32c_of(parts: &[&[u8]]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    parts.iter().for_each(|part| digest.update(part));
    if CHECKED { digest.finalize() as u32 } else { 0 }
}

/// The CRC32C of a byte slice.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    if CHECKED { crc_fast::crc32_iscsi(bytes) } else { 0 }
}
