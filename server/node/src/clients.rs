//! Lists the connections and watches of this member's clients, for operators.
//!
//! Everything is read when it is requested; requests of clients only update counters of their own
//! connection.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_net::OpenConnection;
use quorate_proto::inspect::{Client, Watch};
use quorate_proto::time::unix_ms;
use quorate_store::Revision;
use quorate_stream::{OpenWatch, Target};

use crate::base::Base;
use crate::list::{Largest, truncate_list};

/// The clients of this member.
pub struct Clients {
    pub(crate) base: Arc<Base>,
}

impl Clients {
    /// The `limit` connections with the most requests, and the number of all.
    pub fn connections(&self, limit: usize) -> (Vec<Client>, i64) {
        let mut watches = HashMap::new();
        self.for_each_watch(&mut |watch| *watches.entry(watch.client).or_default() += 1);
        let mut clients = self.base.process.metrics().network.connections.all();
        let count = clients.len() as i64;
        // Cache the keys: the counters keep changing, and sorting requires a consistent order.
        clients.sort_by_cached_key(|open| Reverse(open.requests()));
        let clients = clients.iter().take(limit);
        let clients = clients.map(|open| client(open, watches.get(&open.id).copied().unwrap_or(0)));
        (clients.collect(), count)
    }

    /// The `limit` watches that are furthest behind, and the number of all. `limit` is not 0.
    pub fn watches(&self, limit: usize) -> (Vec<Watch>, i64) {
        let latest = self.base.published.revision();
        let mut furthest = Largest::new(limit);
        let mut count = 0;
        self.for_each_watch(&mut |watch| {
            count += 1;
            // A watch can start at a future revision, or advance after `latest` was read.
            let read = watch.next.map_or(latest, Revision::previous).min(latest);
            let behind = latest.get() - read.get();
            furthest.add(behind, || self::watch(watch, read, behind));
        });
        let (mut watches, _) = furthest.into_items();
        truncate_list(&mut watches);
        (watches, count)
    }

    pub(crate) fn watch_count(&self) -> usize {
        let hubs = &self.base.published.hubs;
        hubs.keys.watchers() + hubs.tree.watchers()
    }

    fn for_each_watch(&self, seen: &mut dyn FnMut(&OpenWatch<'_>)) {
        let hubs = &self.base.published.hubs;
        hubs.keys.for_each(seen);
        hubs.tree.for_each(seen);
    }
}

fn client(open: &OpenConnection, watches: i64) -> Client {
    let name = |name: Option<&Arc<str>>| name.map_or_else(String::new, |n| n.to_string());
    Client {
        id: open.id,
        address: match open.address.port() {
            // Clients on a Unix socket have no address.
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
        unrevoked_leases: open.leases_granted.get().saturating_sub(open.leases_revoked.get()),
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
        behind: i64::try_from(behind).unwrap_or(i64::MAX),
    }
}
