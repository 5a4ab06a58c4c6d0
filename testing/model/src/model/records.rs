//! The keys, directories and leases that the model stores.

use bytes::Bytes;
use quorate_store::{KeyRange, KeyValue, Revision};

/// A key or path.
pub type Name = Vec<u8>;

/// A key; also a v2 file if its name is a path.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct File {
    /// Its value.
    pub value: Bytes,
    /// The revision that set the value; older than `modified` if a later write kept the value.
    pub value_from: u64,
    /// The revision at which the key was created.
    pub create: u64,
    /// The revision of the last write.
    pub modified: u64,
    /// Number of writes since the creation, from 1.
    pub version: u64,
    /// The lease; 0 for none.
    pub lease: i64,
    /// When it expires, if it has a v2 TTL.
    pub due: Option<Due>,
}

/// A directory entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Dir {
    /// v2 `createdIndex`.
    pub created: u64,
    /// v2 `modifiedIndex`.
    pub modified: u64,
    /// When it expires, if it has a TTL.
    pub due: Option<Due>,
}

/// When a v2 node expires.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Due {
    /// In cluster time, in milliseconds.
    pub at: u64,
    /// The wall-clock time that clients see, in milliseconds.
    pub expiration_ms: u64,
    /// Earliest correct time, in milliseconds of the test's clock: when the request was sent, plus
    /// the TTL.
    pub not_before: u64,
}

/// A lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// Earliest correct expiration, in milliseconds of the test's clock.
    pub ends: u64,
    /// The expiration in cluster time, if the log contains it.
    pub logged: Option<u64>,
}

impl Lease {
    /// A lease that may have ended already.
    pub(crate) fn new(ttl_s: i64) -> Self {
        Self { ttl_s, ends: 0, logged: None }
    }

    /// Restarts the TTL at `now_ms`.
    pub fn renewed(&mut self, now_ms: u64) {
        let ttl_ms = u64::try_from(self.ttl_s).unwrap_or(0) * 1000;
        self.ends = self.ends.max(now_ms + ttl_ms);
    }
}

/// Times of a command, in milliseconds of the test's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Times {
    /// When the client sent the request.
    pub sent: u64,
    /// When the command is applied.
    pub now: u64,
}

/// Whether a key is below a directory, at any depth.
pub fn is_below(key: &[u8], path: &[u8]) -> bool {
    key.strip_prefix(path).is_some_and(|rest| rest.first() == Some(&b'/'))
}

/// A key as v3 shows it.
pub fn key_value(key: &[u8], file: &File) -> KeyValue {
    KeyValue {
        key: key.into(),
        create: Revision::new(file.create),
        modified: Revision::new(file.modified),
        version: file.version,
        lease: file.lease,
        value: file.value.clone(),
    }
}

pub(super) fn contains(range: &KeyRange, key: &[u8]) -> bool {
    use quorate_store::KeyEnd::{Before, Open, Point};
    match &range.end {
        Point => key == range.start,
        Before(end) => range.start <= key && key < &end[..],
        Open => range.start <= key,
    }
}
