//! Values in the segments of a data directory.

use std::borrow::Cow;

use quorate_log::{Disk, segment_name};
use quorate_store::{BytesError, CorruptValue, ValueAt, Values};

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

/// Never lets a command wait for values: reading one that is not in memory blocks instead.
pub(crate) struct Blocking<'a>(pub(crate) &'a dyn Values);

impl Values for Blocking<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.0.read(at)
    }

    fn corrupt(&self, value: &CorruptValue) {
        self.0.corrupt(value);
    }
}
