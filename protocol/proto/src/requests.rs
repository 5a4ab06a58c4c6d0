//! Plain requests, with defaults for all options.

use bytes::Bytes;
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, SnapshotRequest};

/// A snapshot has one store. While tenants exist, a call to the default store must have this header
/// to show that its client knows that. etcd ignores it.
impl SnapshotRequest {
    /// The name of the header.
    pub const STORE_HEADER: &str = "quorate-store";
    /// Its value for the default store. A call that reaches a tenant is refused.
    pub const DEFAULT_STORE: &str = "default";
    /// Its value for whichever store the call reaches.
    pub const CURRENT_STORE: &str = "current";

    /// The request with one of these values.
    pub fn of(store: &'static str) -> Request<Self> {
        let mut request = Request::new(Self {});
        let value = MetadataValue::from_static(store);
        request.metadata_mut().insert(Self::STORE_HEADER, value);
        request
    }
}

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
