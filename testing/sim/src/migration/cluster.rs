//! The new cluster: a production store, with a simple leader that expires leases.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_migrate::{Request, RequestError, Response};
use quorate_proto::convert::mirror as convert;
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::command::Range;
use quorate_store::tree::View;
use quorate_store::{
    BytesError, Command, KeyKind, LogPosition, Operation, ReadError, Refusal, Reply, Store,
    ValueAt, Values,
};
use serde_json::json;

use super::api::{error, hash_kv, mirror_operation, names};
use super::etcd::command;
use super::history::{History, deletion, key_value};
use super::v2::{Listing, V2Entry, respond};
use crate::compare::everything;

/// The new cluster.
#[derive(Default)]
pub(super) struct NewCluster {
    store: Store,
    pub(super) history: History,
    /// It has acknowledged a write of a key since the last cut-over.
    pub(super) has_client_writes: bool,
    /// The end of each lease, as promised by its last grant or renewal here.
    pub(super) promises: BTreeMap<i64, u64>,
    /// When the leader expires each running lease.
    lease_ends: BTreeMap<i64, u64>,
}

/// All values are short, so the store keeps them in memory.
struct NoLog;

impl Values for NoLog {
    fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        Err(BytesError::Missing)
    }
}

impl NewCluster {
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    fn execute(&mut self, command: Command) -> Result<Reply, Refusal> {
        let position = LogPosition { segment: 0, offset: 0 };
        let outcome = self.store.apply(command, position, &NoLog);
        outcome.expect("no value is in a log").result
    }

    pub(super) fn revision(&self) -> i64 {
        self.store().revision().to_wire()
    }

    /// Whether a cut-over has let clients write.
    pub(super) fn is_writable(&self) -> bool {
        self.store().last_mirror().is_some() && self.store().mirror().is_none()
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.store().mirror().is_some_and(|mirror| mirror.is_frozen)
    }

    /// Whether it is a mirror that is neither ended nor frozen.
    pub(super) fn is_following(&self) -> bool {
        self.store().mirror().is_some() && !self.is_frozen()
    }

    pub(super) fn apply(&mut self, operation: Operation, now: u64) -> Result<Reply, Refusal> {
        let (before, is_mirror) =
            (self.store().revision(), matches!(operation, Operation::Mirror(_)));
        let lease = match operation {
            Operation::LeaseGrant { id, .. } | Operation::LeaseRenew { id } => id,
            _ => 0,
        };
        let result = self.execute(command(operation, now));
        if let Ok(Reply::LeaseGranted { ttl_s, .. } | Reply::LeaseRenewed { ttl_s }) = result {
            let end = now + ttl_s.cast_unsigned() * 1_000;
            self.promises.insert(lease, end);
            self.lease_ends.insert(lease, end);
        }
        if self.store().mirror().is_some() {
            // The leader restarts all TTLs when the mirror ends.
            self.lease_ends.clear();
        }
        self.has_client_writes |= !is_mirror && self.store().revision() > before;
        let changes = self.store.changes(before.next());
        let changes = changes.filter(|change| change.kind == KeyKind::Key);
        for change in changes.filter(|change| change.revision <= self.store.revision()) {
            let version = self.store.version_written_at(change.key, change.revision);
            let kv = match version.filter(|version| version.count() > 0) {
                Some(version) => {
                    key_value(&Store::key_value(change.key, version, &NoLog).expect("inline"))
                }
                None => deletion(change.key, change.revision.get()),
            };
            self.history.push(kv, change.sub);
        }
        result
    }

    /// Ends the leases and v2 TTLs that are due, and not paused.
    pub(super) fn expire(&mut self, now: u64) {
        let running = self.store().running_leases().filter(|lease| !lease.is_paused());
        for lease in running.collect::<Vec<_>>() {
            let restarted = now + lease.ttl_s.cast_unsigned() * 1_000;
            if *self.lease_ends.entry(lease.id).or_insert(restarted) <= now {
                let revoked = self.apply(Operation::LeaseRevoke { id: lease.id }, now);
                revoked.expect("the lease exists");
            }
        }
        if self.is_writable() && self.store().next_deadline().is_some_and(|at| at.0 <= now) {
            self.apply(Operation::Expire, now).expect("it is writable");
        }
    }

    /// The keys that a client reads; `None` if it is refused.
    pub(super) fn read_all(&self) -> Option<Vec<KeyValue>> {
        let reply = self.store().range_reply(&Range::all(everything()), &NoLog).ok()?;
        Some(reply.kvs.iter().map(key_value).collect())
    }

    /// Answers a gRPC request.
    pub(super) fn respond(&mut self, request: Request, now: u64) -> Result<Response, RequestError> {
        Ok(match request {
            Request::MirrorStatus(request) => self.status(request.with_leases),
            Request::HashKv(request) => {
                let hash_at = |revision| Ok(self.history.hash(self.store.compacted(), revision));
                Box::new(hash_kv(&self.store, request.revision, hash_at)?)
            }
            Request::Range(request) => Box::new(self.range(request)?),
            Request::Names(request) => Box::new(names(self.store(), &request)),
            Request::AuthStatus(_) => Box::new(pb::AuthStatusResponse::default()),
            Request::Users(_) => Box::new(pb::AuthUserListResponse::default()),
            Request::Roles(_) => Box::new(pb::AuthRoleListResponse::default()),
            Request::Compact(pb::CompactionRequest { revision, .. }) => {
                self.apply(Operation::Compact { revision }, now).map_err(error)?;
                Box::new(pb::CompactionResponse::default())
            }
            request => {
                let operation = mirror_operation(request.clone()).map_err(error)?;
                let operation =
                    operation.unwrap_or_else(|| panic!("the new cluster gets {request:?}"));
                self.apply(operation, now).map_err(error)?;
                self.status(false)
            }
        })
    }

    fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, RequestError> {
        let range = quorate_proto::convert::range(request).expect("a valid range");
        match self.store().range_reply(&range, &NoLog) {
            Ok(reply) => Ok(pb::RangeResponse {
                header: None,
                kvs: reply.kvs.iter().map(key_value).collect(),
                more: reply.more,
                count: reply.count.cast_signed(),
            }),
            Err(ReadError::Refused(refusal)) => Err(error(refusal)),
            Err(other) => panic!("no value is in a log: {other:?}"),
        }
    }

    fn status(&self, with_leases: bool) -> Response {
        Box::new(convert::status(self.store(), ResponseHeader::default(), with_leases))
    }

    /// Answers a request of the v2 API.
    pub(super) fn http(&self, request: &http::Request<String>, now: u64) -> http::Response<Bytes> {
        match request.uri().path() {
            "/metrics" => respond(404, &json!({})),
            "/v2/machines" => respond(200, &json!([])),
            _ if self.store().is_incomplete() => respond(503, &json!({})),
            _ => self.listing().get(request.uri(), now),
        }
    }

    pub(super) fn listing(&self) -> Listing {
        let revision = self.store().revision();
        let rows = self.store().scan(&everything(), revision);
        let files = rows.filter(|row| row.key.starts_with(b"/")).map(|row| {
            let kv = Store::key_value(row.key, row.version, &NoLog).expect("inline");
            let expires_at = row.version.expiry().deadline().map(|deadline| deadline.at.0);
            (row.key, Some(kv.value), kv.create, kv.modified, expires_at)
        });
        let dirs = View::new(self.store(), revision).entries_below(b"").map(|(path, dir)| {
            let expires_at = dir.deadline.as_ref().map(|deadline| deadline.at.0);
            (path, None, dir.created, dir.modified, expires_at)
        });
        let entries = files.chain(dirs).map(|(path, value, created, modified, expires_at)| {
            let (created, modified) = (created.get(), modified.get());
            let entry = V2Entry { value, created, modified, expires_at };
            (String::from_utf8_lossy(path).into_owned(), entry)
        });
        Listing { index: revision.get(), entries: entries.collect() }
    }
}
