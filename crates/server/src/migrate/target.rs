//! The new cluster: repeats writes at their revisions.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_client::client::Client;
use quorate_proto::Unary;
use quorate_proto::inspect::NamesRequest;
use quorate_proto::mirrorpb::{
    BeginRequest, EndRequest, Lease, SetLeasesRequest, StatusRequest, StatusResponse, Write,
    WriteRequest,
};

use super::Stop;
use super::source::Source;

/// Separates nothing, so that the names below the empty prefix are all keys.
const NO_DELIMITER: &str = "\u{10ffff}\u{10ffff}";
const NAMES: i64 = 10_000;

/// The new cluster.
pub(super) struct Target {
    pub(super) client: Client,
    revision: Cell<i64>,
    /// The last compaction of the source.
    pub(super) compacted: Cell<i64>,
}

impl Target {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            revision: Cell::new(0),
            compacted: Cell::new(-1),
        }
    }

    /// The last revision that was copied, as of the last response.
    pub(super) fn revision(&self) -> i64 {
        self.revision.get()
    }

    pub(super) async fn status(&self) -> Result<StatusResponse, Stop> {
        match self.send(StatusRequest::default(), true).await {
            Err(Stop::Fail(why)) if why.contains("unknown service") => Err(Stop::Fail(
                "--to is not a cluster of Quorate: --from names etcd, also with --back".to_owned(),
            )),
            status => status,
        }
    }

    pub(super) async fn begin(&self, source: u64, complete_at: i64) -> Result<(), Stop> {
        let request = BeginRequest {
            source,
            complete_at,
        };
        self.send(request, true).await.map(drop)
    }

    /// Repeats writes, up to `revision`.
    pub(super) async fn write(
        &self,
        source: &Source,
        writes: Vec<Write>,
        revision: i64,
    ) -> Result<(), Stop> {
        self.write_after(source, self.revision(), writes, revision)
            .await
    }

    /// The same, as soon as the requests in flight have brought the cluster to the revision `after`.
    pub(super) async fn write_after(
        &self,
        source: &Source,
        after: i64,
        writes: Vec<Write>,
        revision: i64,
    ) -> Result<(), Stop> {
        let kvs = writes.iter().filter_map(|write| write.kv.as_ref());
        let leases: BTreeSet<i64> = kvs.map(|kv| kv.lease).filter(|id| *id != 0).collect();
        let request = WriteRequest {
            after,
            revision,
            compacted: self.compacted.get(),
            leases: source.leases_of_keys(Vec::from_iter(leases)).await?,
            writes,
        };
        self.send(request, false).await.map(drop)
    }

    pub(super) async fn set_leases(&self, leases: Vec<Lease>) -> Result<(), Stop> {
        self.send(SetLeasesRequest { leases }, true).await.map(drop)
    }

    /// Adds the v2 nodes of the request, and lets clients write.
    pub(super) async fn end(&self, v2: EndRequest) -> Result<(), Stop> {
        let revision = self.revision();
        self.send(EndRequest { revision, ..v2 }, false)
            .await
            .map(drop)
    }

    /// The names of all keys.
    pub(super) async fn names(&self) -> Result<Vec<Bytes>, Stop> {
        let (mut names, mut from) = (Vec::new(), Bytes::new());
        loop {
            let request = NamesRequest {
                delimiter: NO_DELIMITER.to_owned(),
                limit: NAMES,
                from,
                ..NamesRequest::default()
            };
            let response = self.client.request(request, true).await?;
            names.extend(response.names);
            from = response.next;
            if from.is_empty() {
                return Ok(names);
            }
        }
    }

    pub(super) async fn send<R: Unary<Response = StatusResponse>>(
        &self,
        request: R,
        is_repeatable: bool,
    ) -> Result<StatusResponse, Stop> {
        let response = self.client.request(request, is_repeatable).await?;
        let header = response.header.unwrap_or_default();
        self.revision.set(header.revision);
        Ok(response)
    }
}
