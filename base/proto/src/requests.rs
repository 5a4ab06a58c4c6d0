//! Plain requests, with defaults for all options.

use bytes::Bytes;

use crate::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

impl RangeRequest {
    /// Reads one key.
    pub fn of(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }
}

impl PutRequest {
    /// Writes `value` at `key`, which is attached to `lease` unless that is 0.
    pub fn of(key: Bytes, value: Bytes, lease: i64) -> Self {
        Self { key, value, lease, ..Self::default() }
    }
}

impl DeleteRangeRequest {
    /// Deletes one key.
    pub fn of(key: Bytes) -> Self {
        Self { key, ..Self::default() }
    }
}
