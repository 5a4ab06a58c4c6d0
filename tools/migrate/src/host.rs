//! All that a migration needs from outside: a clock, a terminal and two clusters.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;
use quorate_proto::etcdserverpb::{LeaseKeepAliveResponse, WatchResponse};
use quorate_proto::mirrorpb::Write;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::Auth;

use crate::request::{Request, Response};
use crate::stop::{RequestError, Stop};

/// One of the two clusters. `--back` does not swap them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Side {
    /// etcd, at `--from`.
    Source,
    /// The new cluster, at `--to`.
    Target,
}

/// The machine on which a migration runs.
pub trait Host {
    /// The time of a monotonic clock.
    fn now(&self) -> Duration;

    /// Resolves after `duration`.
    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()>;

    /// A random number.
    fn random(&self) -> u64;

    /// Prints progress or a warning.
    fn note(&self, text: &str);

    /// Prints the lines of a result.
    ///
    /// # Errors
    /// If the output cannot be written.
    fn print(&self, lines: &[String]) -> Result<(), String>;

    /// Replaces the text that `--listen-metrics` serves, if this host has such a port.
    fn publish_metrics(&self, _text: String) {}

    /// Creates a client. May prompt for a password.
    fn connect(&self, side: Side) -> LocalBoxFuture<'_, Result<Box<dyn Cluster>, String>>;
}

/// A client of a cluster. A request that fails, or whose future is dropped, may still take effect.
pub trait Cluster {
    /// Sends a gRPC request, and repeats it after a lost connection if it `is_repeatable`.
    fn send(
        &self,
        request: Request,
        is_repeatable: bool,
    ) -> LocalBoxFuture<'_, Result<Response, RequestError>>;

    /// Sends a request of the v2 API to one of [`Self::endpoints`].
    fn http<'a>(
        &'a self,
        endpoint: &'a str,
        request: http::Request<String>,
    ) -> LocalBoxFuture<'a, Result<http::Response<Bytes>, String>>;

    /// Watches all keys from `start_revision` on.
    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_>;

    /// Downloads a snapshot, and calls `on_progress` after each part.
    fn snapshot<'a>(
        &'a self,
        on_progress: &'a dyn Fn(),
    ) -> LocalBoxFuture<'a, Result<Snapshot, Stop>>;

    /// Renews leases on one stream. Returns `None` after a failure.
    fn renew<'a>(
        &'a self,
        ids: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>>;

    /// Closes the connection. The next request goes to another member, and logs in again.
    fn disconnect(&self);

    /// Creates a client with the same settings and its own connection.
    ///
    /// # Errors
    /// If the settings are invalid.
    fn duplicate(&self) -> Result<Box<dyn Cluster>, String>;

    /// The client URLs of the members.
    fn endpoints(&self) -> &[String];

    /// Warnings about the certificates of this client, and of the member that it has connected to,
    /// that Quorate cannot verify. `None` without TLS.
    fn unsupported_certificates(&self) -> Option<Vec<String>> {
        None
    }

    /// The user's name and password, if there is a user.
    fn login(&self) -> Option<(&str, &str)>;
}

/// A watch that resumes after a lost connection.
pub trait Watch {
    /// The next response with events, progress or a cancellation. Cancel safe.
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>>;

    /// Requests a response without events, whose header has the watch's revision.
    fn request_progress(&mut self);
}

/// A downloaded snapshot.
pub struct Snapshot {
    /// The revision of the last compaction; -1 if there was none.
    pub compacted: i64,
    /// The users and roles.
    pub auth: Auth,
    /// Reads all versions that compaction has left, in the order in which they were written.
    pub read: Box<dyn Fn() -> LocalBoxStream<'static, Result<Chunk, Stop>>>,
}

/// Consecutive versions of a [`Snapshot`]. A revision may continue in the next chunk.
pub struct Chunk {
    /// The versions.
    pub writes: Vec<Write>,
    /// In the last chunk, the latest revision of the snapshot; 0 before.
    pub latest: i64,
}

impl Chunk {
    /// The versions, each with its number within its revision.
    pub(crate) fn versions(self) -> impl Iterator<Item = (KeyValue, u32)> {
        self.writes.into_iter().filter_map(|write| Some((write.kv?, write.sub)))
    }
}
