//! The Maintenance service: status, alarms, checksums, snapshots, and leader transfer.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::memory::CallMemory;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentResponse, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusResponse, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction,
};
use quorate_proto::method::MaintenanceMethod;
use quorate_store::{
    Alarm, AlarmBy, Operation, ReplicatedState, Reply, Requester, Revision, Store,
};
use tonic::Status;

use super::messages::{self, Responses};
use super::unary::{decode, framed};
use super::{Api, encode, hash, snapshot, status};
use crate::audit::AuditEntry;
use crate::version;
use quorate_auth::Caller;
use quorate_node::{Unavailable, describe};

/// Added to the quota usage when the store's size is reported: etcd's file has at least four pages,
/// and clients divide by its size.
pub(crate) const EMPTY_BYTES: u64 = 16 << 10;

/// How long Defragment waits for a compaction that this member has not applied yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);

/// The handlers of the Maintenance service.
pub(super) struct MaintenanceApi<'a> {
    pub(super) api: &'a Api,
    pub(super) memory: &'a CallMemory<'a>,
}

impl MaintenanceApi<'_> {
    /// Executes a unary call of the Maintenance service.
    pub(super) async fn maintenance(
        self,
        method: MaintenanceMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let api = self.api;
        Ok(match method {
            MaintenanceMethod::Alarm => self.alarm(requester, decode(message)?).await?,
            MaintenanceMethod::Status => framed(&self.status().await),
            MaintenanceMethod::Defragment => framed(&self.defragment().await),
            MaintenanceMethod::Hash => {
                let hash = hash::state(&api.node, self.memory).await?;
                framed(&HashResponse { header: api.latest_header(), hash })
            }
            MaintenanceMethod::HashKV => {
                let HashKvRequest { revision } = decode(message)?;
                let hashes = &api.resources.hashes;
                let found = hash::keys(self.memory, api.node.reader(), hashes, revision).await?;
                // Clients before etcd 3.6 learn only from the header which revision was hashed.
                let header = match revision {
                    0 => Some(api.header(found.revision)),
                    _ => api.latest_header(),
                };
                framed(&HashKvResponse {
                    header,
                    hash: found.crc,
                    compact_revision: found.compacted,
                    hash_revision: found.revision.to_wire(),
                })
            }
            MaintenanceMethod::MoveLeader => {
                let MoveLeaderRequest { target_id } = decode(message)?;
                self.move_leader(target_id).await?;
                // etcd sends no header either.
                framed(&MoveLeaderResponse { header: None })
            }
            MaintenanceMethod::Downgrade => framed(&self.downgrade(&decode(message)?)?),
        })
    }

    /// Only starts the work: k3s and cron jobs give this call little time.
    async fn defragment(&self) -> DefragmentResponse {
        // The caller may just have compacted through another member. As in etcd, the call succeeds
        // without a quorum, too.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.api.linearize()).await;
        let compacted = self.api.view(Store::compacted).await;
        self.api.node.cluster().request_defrag(compacted.try_into().unwrap_or(0));
        DefragmentResponse::default()
    }

    async fn status(&self) -> StatusResponse {
        let node = &self.api.node;
        let alarms = node.reader().alarms().await;
        let is_learner = !node.members().is_voter().await;
        self.api.view(|store| self.status_in(store, &alarms, is_learner)).await
    }

    fn status_in(
        &self,
        store: &Store,
        alarms: &BTreeSet<Alarm>,
        is_learner: bool,
    ) -> StatusResponse {
        let raft = self.api.node.cluster().status();
        let header = self.api.header(Revision::ZERO);
        let size = encode::count(EMPTY_BYTES + store.live_bytes());
        let mut errors = Vec::new();
        if raft.leader.is_none() {
            errors.push(status::NO_LEADER.to_owned());
        }
        errors.extend(self.api.node.state().quarantine().map(describe));
        if store.is_incomplete() {
            errors.push(Unavailable::Incomplete.to_string());
        }
        errors.extend(alarms.iter().map(alarm_text));
        let quota_bytes = self.api.node.config().quota_bytes.unwrap_or(0);
        StatusResponse {
            header: Some(encode::at(header, store.revision())),
            version: version::API_VERSION.to_owned(),
            db_size: size,
            leader: raft.leader.unwrap_or(0),
            raft_index: raft.committed,
            raft_term: raft.term,
            raft_applied_index: raft.applied,
            errors,
            // A defragmentation frees nothing that counts, so both sizes are the same.
            db_size_in_use: size,
            is_learner,
            storage_version: version::CLUSTER_VERSION.to_owned(),
            db_size_quota: encode::count(quota_bytes),
            downgrade_info: Some(DowngradeInfo::default()),
        }
    }

    async fn alarm(&self, requester: &Requester, request: AlarmRequest) -> Result<Bytes, Status> {
        let kind = convert::alarm_kind(request.alarm);
        let action = AlarmAction::try_from(request.action);
        let alarms = match (action, kind) {
            (Ok(AlarmAction::Get), _) => {
                let linearized = self.api.linearize().await?;
                let raised = |store: &Store| store.alarms().keys().copied().collect();
                let mut raised: Vec<Alarm> =
                    linearized.view(raised).await.map_err(status::unavailable)?;
                raised.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
                raised.iter().map(convert::alarm).collect()
            }
            (Ok(action), Some(kind)) => {
                let operation = Operation::Alarm {
                    alarm: Alarm { member: request.member_id, kind },
                    raise: action == AlarmAction::Activate,
                    by: AlarmBy::Client,
                };
                match self.api.propose(self.memory, requester, 0, operation).await? {
                    (_, Reply::Alarm(affected)) => affected.iter().map(convert::alarm).collect(),
                    (_, other) => return Err(status::mismatch(&other)),
                }
            }
            // As in etcd, a request without a valid alarm or action does nothing.
            _ => {
                // Nothing is proposed, so the store does not check the permission.
                self.api.permit_root(requester).await?;
                Vec::new()
            }
        };
        Ok(framed(&AlarmResponse { header: self.api.latest_header(), alarms }))
    }

    /// Sends a snapshot of the store.
    pub(super) async fn snapshot(&self, caller: &Caller) -> Result<Responses, Status> {
        let entry = AuditEntry::new(self.api.source, "Snapshot").with_audit_log(&self.api.node);
        let entry = self.api.begin_audit(entry, caller).await;
        Ok(messages::framed(snapshot::stream(self.api, self.memory, entry).await?))
    }

    async fn move_leader(&self, target: u64) -> Result<(), Status> {
        let node = &self.api.node;
        let local_id = node.member_id();
        if node.cluster().status().leader != Some(local_id) {
            return Err(Status::failed_precondition("etcdserver: not leader"));
        }
        // As in etcd, transferring leadership to the current leader succeeds.
        if target == local_id {
            return Ok(());
        }
        let is_voter = |state: &ReplicatedState| state.membership().voters().any(|id| id == target);
        if !node.view_cluster(is_voter).await {
            return Err(Status::failed_precondition("etcdserver: bad leader transferee"));
        }
        let timeout = node.config().election_timeout;
        if !node.cluster().transfer(target, timeout).await {
            let reason = "etcdserver: request timed out, leader transfer took too long";
            return Err(Status::unknown(reason));
        }
        Ok(())
    }

    /// Refuses every target: no older version can read this version's data.
    fn downgrade(&self, request: &DowngradeRequest) -> Result<DowngradeResponse, Status> {
        let reason = match DowngradeAction::try_from(request.action) {
            // No downgrade is in progress, which is what the client wants.
            Ok(DowngradeAction::Cancel) => {
                return Ok(DowngradeResponse {
                    header: self.api.latest_header(),
                    version: version::minor().to_owned(),
                });
            }
            Ok(_) if is_version(&request.version) => "etcdserver: invalid downgrade target version",
            Ok(_) => "etcdserver: wrong downgrade target version format",
            Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
        };
        Err(Status::invalid_argument(reason))
    }
}

/// Formats an alarm as in etcd's Status response: protobuf's text format, with its two spaces.
fn alarm_text(alarm: &Alarm) -> String {
    let kind = convert::alarm(alarm).alarm().as_str_name();
    format!("memberID:{}  alarm:{kind}", alarm.member)
}

/// Whether a text is a version: two or three numbers.
fn is_version(text: &str) -> bool {
    let is_number = |part: &str| part.parse::<u32>().is_ok();
    matches!(text.split('.').count(), 2 | 3) && text.split('.').all(is_number)
}
