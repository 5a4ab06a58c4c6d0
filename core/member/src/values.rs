//! Values in the segments of a data directory.

use std::borrow::Cow;

use quorate_log::{Disk, segment_name};
use quorate_store::{BytesError, ValueAt, Values};

/// Reads values from the segments of a data directory.
#[derive(Clone, Debug)]
pub struct DiskValues<D>(pub D);

impl<D: Disk> Values for DiskValues<D> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let mut bytes = vec![0; at.len as usize];
        let name = segment_name(at.segment);
        match self.0.read_at(&name, at.offset.into(), &mut bytes) {
            Ok(count) if count == bytes.len() => Ok(Cow::Owned(bytes)),
            Ok(_) | Err(_) => Err(BytesError::Missing),
        }
    }
}
