//! The old cluster: one reference store for each of etcd's two APIs, and etcd's peculiarities.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use http::Method;
use quorate_migrate::{Request, RequestError, Response};
use quorate_model::{Model, Times};
use quorate_proto::Reason;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader};
use quorate_store::command::RequestId;
use quorate_store::{ClusterTime, Command, Operation, Refusal, Reply, Requester, UnixMs};
use serde_json::json;

use super::api::{error, permanent};
use super::history::{History, deletion, key_value};
use super::v2::{CLUSTER_ID, Listing, V2Entry, respond};

/// The size that etcd reports for its database.
pub(super) const DATABASE_BYTES: u64 = 30_000;
const V2_AUTH_ENABLE: &str = "/v2/auth/enable";

/// A running etcd.
#[derive(Default)]
pub(super) struct Etcd {
    pub(super) v3: Model,
    pub(super) v2: Model,
    pub(super) history: History,
    /// The alarm CORRUPT is raised.
    pub(super) has_alarm: bool,
    /// When each expired lease has ended.
    expired: BTreeMap<i64, u64>,
    serves_v2: bool,
    /// The paths below `/v2/auth` that were written.
    v2_auth: BTreeSet<String>,
}

impl Etcd {
    pub(super) fn new(serves_v2: bool) -> Self {
        Self { serves_v2, ..Self::default() }
    }

    pub(super) fn revision(&self) -> i64 {
        self.v3.revision.cast_signed()
    }

    pub(super) fn refuses_v2_writes(&self) -> bool {
        self.v2_auth.contains(V2_AUTH_ENABLE)
    }

    /// When a lease ends or has expired.
    pub(super) fn lease_end(&self, id: i64) -> Option<u64> {
        let running = self.v3.leases.get(&id).map(|lease| lease.ends);
        running.or(self.expired.get(&id).copied())
    }

    /// Applies a v3 command. The alarm stops all but renewals.
    pub(super) fn apply(&mut self, operation: Operation, now: u64) -> Result<Reply, Refusal> {
        match operation {
            Operation::LeaseRenew { id } if self.lease_end(id) <= Some(now) => {
                return Err(Refusal::LeaseNotFound { id });
            }
            Operation::LeaseRenew { .. } => {}
            _ if self.has_alarm => return Err(Refusal::Corrupt),
            _ => {}
        }
        let known = self.v3.file_log.len();
        let outcome = self.v3.apply(&command(operation, now), times(now));
        for (revision, key, file) in &self.v3.file_log[known..] {
            self.history.append(match file {
                Some(file) => key_value(&quorate_model::key_value(key, file)),
                None => deletion(key, *revision),
            });
        }
        outcome.result
    }

    /// Applies a v2 command, as root.
    pub(super) fn apply_v2(&mut self, operation: Operation, now: u64) -> bool {
        self.v2.apply(&command(operation, now), times(now)).result.is_ok()
    }

    /// Ends the leases and v2 TTLs that are due.
    pub(super) fn expire(&mut self, now: u64) {
        let due = self.v3.leases.iter().filter(|(_, lease)| lease.ends <= now);
        for (id, ends) in due.map(|(id, lease)| (*id, lease.ends)).collect::<Vec<_>>() {
            if self.apply(Operation::LeaseRevoke { id }, now).is_ok() {
                self.expired.insert(id, ends);
            }
        }
        self.apply_v2(Operation::Expire, now);
    }

    /// Answers a keep-alive stream; `None` if it hangs at an expired lease that is not revoked.
    pub(super) fn renew(
        &mut self,
        ids: &[i64],
        now: u64,
    ) -> Option<Vec<pb::LeaseKeepAliveResponse>> {
        let renew = |&id: &i64| {
            let ttl = match self.apply(Operation::LeaseRenew { id }, now) {
                Ok(Reply::LeaseRenewed { ttl_s }) => ttl_s,
                _ if self.v3.leases.contains_key(&id) => return None,
                _ => 0,
            };
            Some(pb::LeaseKeepAliveResponse { header: None, id, ttl })
        };
        ids.iter().map(renew).collect()
    }

    /// Answers a gRPC request.
    pub(super) fn respond(&mut self, request: Request, now: u64) -> Result<Response, RequestError> {
        Ok(match request {
            Request::Range(request) => Box::new(self.range(request)?),
            Request::Txn(request) => {
                let txn = convert::unchecked_txn(request).expect("a valid transaction");
                let reply = self.apply(Operation::Txn(Box::new(txn)), now).map_err(error)?;
                let succeeded = matches!(reply, Reply::Txn(txn) if txn.succeeded);
                let (header, responses) = (self.header(), Vec::new());
                Box::new(pb::TxnResponse { header, succeeded, responses })
            }
            Request::Compact(pb::CompactionRequest { revision, .. }) => {
                self.apply(Operation::Compact { revision }, now).map_err(error)?;
                Box::new(pb::CompactionResponse::default())
            }
            Request::Grant(pb::LeaseGrantRequest { id, ttl: ttl_s }) => {
                self.apply(Operation::LeaseGrant { id, ttl_s }, now).map_err(error)?;
                Box::new(pb::LeaseGrantResponse::default())
            }
            Request::Revoke(pb::LeaseRevokeRequest { id }) => {
                self.apply(Operation::LeaseRevoke { id }, now).map_err(error)?;
                Box::new(pb::LeaseRevokeResponse::default())
            }
            Request::Alarm(request) => Box::new(self.alarm(&request)),
            Request::MoveLeader(_) => {
                // A new leader restarts all TTLs.
                self.v3.leases.values_mut().for_each(|lease| lease.renewed(now));
                Box::new(pb::MoveLeaderResponse::default())
            }
            request => return self.describe(&request, now),
        })
    }

    /// Answers a gRPC request that neither reads keys nor changes anything.
    fn describe(&self, request: &Request, now: u64) -> Result<Response, RequestError> {
        Ok(match request {
            Request::TimeToLive(request) => {
                let lease = self.v3.leases.get(&request.id).filter(|lease| lease.ends > now);
                let granted_ttl = lease.map_or(0, |lease| lease.ttl_s);
                Box::new(pb::LeaseTimeToLiveResponse { granted_ttl, ..Default::default() })
            }
            Request::Leases(_) => Box::new(pb::LeaseLeasesResponse {
                header: None,
                leases: self.v3.leases.keys().map(|&id| pb::LeaseStatus { id }).collect(),
            }),
            Request::HashKv(request) => Box::new(pb::HashKvResponse {
                header: self.header(),
                hash: self.history.hash(self.v3.compacted, self.readable(request.revision)?),
                compact_revision: self.v3.compacted,
                hash_revision: 0,
            }),
            Request::Status(_) => Box::new(pb::StatusResponse {
                db_size: DATABASE_BYTES.cast_signed(),
                ..Default::default()
            }),
            Request::Members(_) => Box::new(pb::MemberListResponse {
                header: None,
                members: vec![pb::Member { id: 2, ..Default::default() }],
            }),
            Request::Users(_) => Box::new(pb::AuthUserListResponse::default()),
            Request::Roles(_) => Box::new(pb::AuthRoleListResponse::default()),
            Request::MirrorStatus(_) => return Err(permanent(Reason::UnknownMethod)),
            request => panic!("etcd gets {request:?}"),
        })
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: CLUSTER_ID,
            revision: self.revision(),
            ..Default::default()
        })
    }

    /// The revision that a request reads; 0 is the latest.
    fn readable(&self, revision: i64) -> Result<i64, RequestError> {
        match revision {
            0 => Ok(self.revision()),
            _ if revision > self.revision() => Err(permanent(Reason::FutureRevision)),
            _ if revision < self.v3.compacted => Err(permanent(Reason::Compacted)),
            _ => Ok(revision),
        }
    }

    /// Neither sorts nor filters.
    fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, RequestError> {
        let mut kvs = self.history.keys_at(self.readable(request.revision)?);
        let request = convert::range(request).expect("a valid range");
        kvs.retain(|kv| request.range.contains(&kv.key));
        let count = kvs.len() as i64;
        let limit = match request.limit {
            _ if request.count_only => 0,
            0 => count,
            limit => limit,
        };
        Ok(pb::RangeResponse {
            header: self.header(),
            kvs: kvs.into_iter().take(limit as usize).cloned().collect(),
            more: !request.count_only && count > limit,
            count,
        })
    }

    fn alarm(&mut self, request: &pb::AlarmRequest) -> pb::AlarmResponse {
        if request.action() != AlarmAction::Get {
            self.has_alarm = request.action() == AlarmAction::Activate;
        }
        let alarm =
            pb::AlarmMember { member_id: request.member_id, alarm: pb::AlarmType::Corrupt.into() };
        pb::AlarmResponse {
            header: None,
            alarms: self.has_alarm.then_some(alarm).into_iter().collect(),
        }
    }

    /// Answers a request of the v2 API.
    pub(super) fn http(
        &mut self,
        request: &http::Request<String>,
        now: u64,
    ) -> http::Response<Bytes> {
        let (method, path) = (request.method(), request.uri().path());
        if !self.serves_v2 {
            return respond(404, &json!({}));
        }
        if path.starts_with("/v2/keys") {
            return self.listing().get(request.uri(), now);
        }
        if method == Method::GET {
            let exists = self.v2_auth.contains(path);
            let is_found = exists || [V2_AUTH_ENABLE, "/v2/auth/users"].contains(&path);
            return respond(if is_found { 200 } else { 404 }, &json!({"enabled": exists}));
        }
        let has_changed = if method == Method::PUT {
            self.v2_auth.insert(path.to_owned())
        } else {
            self.v2_auth.remove(path)
        };
        // etcd keeps its v2 users in the v2 store.
        self.v2.revision += u64::from(has_changed);
        respond(if has_changed { 200 } else { 409 }, &json!({}))
    }

    pub(super) fn listing(&self) -> Listing {
        let files = self.v2.files.iter().map(|(path, file)| {
            (path, Some(file.value.clone()), file.create, file.modified, file.due)
        });
        let dirs = self.v2.dirs.iter();
        let dirs = dirs.map(|(path, dir)| (path, None, dir.created, dir.modified, dir.due));
        let entries = files.chain(dirs).map(|(path, value, created, modified, due)| {
            let expires_at = due.map(|due| due.at);
            let entry = V2Entry { value, created, modified, expires_at };
            (String::from_utf8_lossy(path).into_owned(), entry)
        });
        Listing { index: self.v2.revision, entries: entries.collect() }
    }
}

/// A command of a client.
pub(super) fn command(operation: Operation, now: u64) -> Command {
    Command {
        format: quorate_store::command::FORMAT,
        id: RequestId { counter: 1, ..RequestId::default() },
        time: ClusterTime(now),
        wall: UnixMs(now),
        requester: Requester::Anonymous,
        operation,
    }
}

fn times(now: u64) -> Times {
    Times { now, ..Times::default() }
}
