//! The Inspect service: what operators see of a running member.
//!
//! Everything is read when it is requested; requests of clients only update counters of their own
//! connection. Requires the user root, except for `Names`, `Usage`, `Writes` and `History`, which
//! require read permission for their keys, and `Undo`, which requires write permission, too.
//!
//! Keys may be as long as a request, so work and responses are limited in bytes as well as in
//! items.

mod backups;
pub(super) mod history;
mod largest;
mod members;
mod names;
mod prefixes;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_net::{CONNECTION, OpenConnection};
use quorate_proto::inspect::{
    Client, ClientsRequest, ClientsResponse, CloseClientRequest, CloseClientResponse, Watch,
    WatchesRequest, WatchesResponse,
};
use quorate_proto::method::InspectMethod;
use quorate_proto::time::unix_ms;
use quorate_store::{Requester, Revision};
use quorate_stream::{OpenWatch, Target};
use tonic::Status;

use crate::grpc::unary::{decode, framed};
use crate::grpc::{Api, encode};
use largest::Largest;

/// Number of items in a response, and the most that a client can request.
const LIMIT: usize = 1_000;
const MAX_LIMIT: usize = 10_000;
/// A list of names, groups or watches ends once it has this many bytes.
const MAX_LIST_BYTES: usize = 2 << 20;

impl Api {
    /// Executes a call of the Inspect service.
    pub(crate) async fn inspect(
        &self,
        method: InspectMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        Ok(match method {
            InspectMethod::Names => self.names(requester, decode(message)?).await?,
            InspectMethod::Usage => self.usage(requester, decode(message)?).await?,
            InspectMethod::Writes => self.writes(requester, decode(message)?).await?,
            InspectMethod::History => self.history(requester, decode(message)?).await?,
            InspectMethod::Undo => self.undo(requester, decode(message)?).await?,
            InspectMethod::Members => framed(&self.inspect_members().await),
            InspectMethod::Resize => framed(&self.resize(requester, decode(message)?).await?),
            InspectMethod::Backups => framed(&self.backups(decode(message)?).await?),
            InspectMethod::Clients => framed(&self.clients(&decode(message)?)),
            InspectMethod::Watches => framed(&self.watches(&decode(message)?)),
            InspectMethod::CloseClient => self.close_client(decode(message)?).await?,
        })
    }

    fn clients(&self, request: &ClientsRequest) -> ClientsResponse {
        let mut watches = HashMap::new();
        self.for_each_watch(&mut |watch| *watches.entry(watch.client).or_default() += 1);
        let mut clients = self.node.metrics().network.connections.all();
        let count = encode::count(clients.len() as u64);
        clients.sort_by_cached_key(|open| Reverse(open.requests()));
        clients.truncate(limit(request.limit, LIMIT));
        let clients = clients.iter();
        let clients = clients.map(|open| client(open, watches.get(&open.id).copied().unwrap_or(0)));
        ClientsResponse {
            header: self.latest_header(),
            clients: clients.collect(),
            count,
        }
    }

    async fn close_client(&self, request: CloseClientRequest) -> Result<Bytes, Status> {
        let id = request.id;
        if CONNECTION.try_with(|own| own.id == id).unwrap_or(false) {
            let reason =
                format!("client {id} is the connection of this request: disconnect instead");
            return Err(Status::invalid_argument(reason));
        }
        if !self.node.metrics().network.connections.close(id).await {
            let reason = format!("this member has no client {id}: list its clients again");
            return Err(Status::not_found(reason));
        }
        let header = self.latest_header();
        Ok(framed(&CloseClientResponse { header }))
    }

    fn watches(&self, request: &WatchesRequest) -> WatchesResponse {
        let latest = self.revision();
        let mut furthest = Largest::new(limit(request.limit, LIMIT));
        let mut count = 0;
        self.for_each_watch(&mut |watch| {
            count += 1;
            let read = watch.next.map_or(latest, Revision::previous).min(latest);
            let behind = latest.get() - read.get();
            furthest.add(behind, || self::watch(watch, read, behind));
        });
        let (mut watches, _) = furthest.into_items();
        truncate_list(&mut watches);
        WatchesResponse {
            header: Some(self.header(latest)),
            watches,
            count,
        }
    }

    fn for_each_watch(&self, seen: &mut dyn FnMut(&OpenWatch<'_>)) {
        self.node.watches().keys.for_each(seen);
        self.node.watches().tree.for_each(seen);
    }
}

/// The limit that a client asks for; 0 or less means `default`.
pub(super) fn limit(requested: i64, default: usize) -> usize {
    match usize::try_from(requested) {
        Ok(limit) if limit > 0 => limit.min(MAX_LIMIT),
        _ => default,
    }
}

/// Removes the items after the first [`MAX_LIST_BYTES`]. Returns whether there were any.
fn truncate_list(items: &mut Vec<impl Message>) -> bool {
    let (count, mut bytes) = (items.len(), 0);
    items.retain(|item| {
        let has_room = bytes < MAX_LIST_BYTES;
        bytes += item.encoded_len();
        has_room
    });
    items.len() < count
}

fn client(open: &OpenConnection, watches: i64) -> Client {
    let name = |name: Option<&Arc<str>>| name.map_or_else(String::new, |n| n.to_string());
    Client {
        id: open.id,
        address: match open.address.port() {
            0 => String::new(),
            port => SocketAddr::new(open.address.ip().to_canonical(), port).to_string(),
        },
        user: name(open.user().as_ref()),
        common_name: name(open.common_name.get()),
        is_tls: open.is_tls(),
        protocol: open.protocol.get().copied().unwrap_or_default().to_owned(),
        connected_at: unix_ms(open.since),
        requests: open.requests(),
        received_bytes: open.received_bytes.get(),
        sent_bytes: open.sent_bytes.get(),
        watches,
    }
}

fn watch(watch: &OpenWatch<'_>, read: Revision, behind: u64) -> Watch {
    let (key, range_end, is_recursive) = match watch.target {
        Target::Range(key, end) => (key.to_vec().into(), end.to_vec().into(), false),
        Target::Path(b"", recursive) => (Bytes::from_static(b"/"), Bytes::new(), recursive),
        Target::Path(path, recursive) => (Bytes::copy_from_slice(path), Bytes::new(), recursive),
    };
    Watch {
        key,
        range_end,
        is_v2: matches!(watch.target, Target::Path(..)),
        is_recursive,
        client_id: watch.client,
        revision: read.to_wire(),
        behind: encode::count(behind),
    }
}
