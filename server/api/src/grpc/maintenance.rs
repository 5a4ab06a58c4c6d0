//! The Maintenance service: status, alarms, checksums, snapshots, and leader transfer.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::HeaderValue;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentResponse, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusResponse, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction,
};
use quorate_proto::method::MaintenanceMethod;
use quorate_store::tenant::Limit;
use quorate_store::{Alarm, AlarmBy, Operation, Reply, Requester, Revision, Store};
use tonic::Status;

use super::messages::{self, Responses};
use super::unary::{decode, framed};
use super::{Api, StoreApi, encode, hash, snapshot, status};
use crate::audit::{AuditEntry, Outcome};
use crate::version;
use quorate_auth::Caller;
use quorate_node::Unavailable;

/// Added to the quota usage when the store's size is reported: etcd's file has at least four pages,
/// and clients divide by its size.
pub(crate) const EMPTY_BYTES: u64 = 16 << 10;

impl Api {
    /// Executes a unary call of the Maintenance service.
    pub(super) async fn maintenance(
        &self,
        method: MaintenanceMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let maintenance = MaintenanceApi { api: self };
        Ok(match method {
            MaintenanceMethod::Alarm => maintenance.alarm(requester, decode(message)?).await?,
            MaintenanceMethod::Status => framed(&maintenance.status().await?),
            // Space is reclaimed automatically.
            MaintenanceMethod::Defragment => framed(&DefragmentResponse::default()),
            MaintenanceMethod::Hash => {
                let hash = hash::state(&self.node).await?;
                framed(&HashResponse { header: self.latest_header(), hash })
            }
            MaintenanceMethod::HashKV => {
                let HashKvRequest { revision } = decode(message)?;
                let found =
                    hash::keys(self.node.reader(), &self.resources.hashes, revision).await?;
                // Clients before etcd 3.6 learn only from the header which revision was hashed.
                let header = match revision {
                    0 => Some(self.header(found.revision)),
                    _ => self.latest_header(),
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
                self.cluster_api()?.move_leader(target_id).await?;
                // etcd sends no header either.
                framed(&MoveLeaderResponse { header: None })
            }
            MaintenanceMethod::Downgrade => framed(&maintenance.downgrade(&decode(message)?)?),
        })
    }
}

/// The handlers of the Maintenance service that concern one store.
pub(super) struct MaintenanceApi<'a> {
    pub(super) api: &'a StoreApi,
}

impl MaintenanceApi<'_> {
    async fn status(&self) -> Result<StatusResponse, Status> {
        let node = &self.api.node;
        let (alarms, is_learner) = (node.alarms().await, !node.is_voter().await);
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
        let no_leader = raft.leader.is_none().then(|| status::NO_LEADER.to_owned());
        let size = encode::count(EMPTY_BYTES + store.live_bytes());
        let incomplete = store.is_incomplete().then_some(Unavailable::Incomplete);
        let incomplete = incomplete.map(|reason| reason.to_string());
        let errors = [no_leader, self.api.node.quarantine(), incomplete];
        let errors = errors.into_iter().flatten();
        // Raft indexes would reveal the activity of other stores to a tenant (VIEW-1).
        let index = |index| self.api.node.log_index(index, store.revision());
        let quota_bytes = match store.tenant() {
            Some(tenant) => tenant.limits.get(Limit::QuotaBytes),
            None => self.api.node.config().quota_bytes.unwrap_or(0),
        };
        StatusResponse {
            header: Some(encode::at(header, store.revision())),
            version: version::API_VERSION.to_owned(),
            db_size: size,
            leader: raft.leader.unwrap_or(0),
            raft_index: index(raft.committed),
            raft_term: raft.term,
            raft_applied_index: index(raft.applied),
            errors: errors.chain(alarms.iter().map(alarm_text)).collect(),
            // There is never anything to defragment, so both sizes are the same.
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
                self.api.linearize().await?;
                let mut raised = self.api.node.alarms().await;
                raised.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
                raised.iter().map(convert::alarm).collect()
            }
            (Ok(action), Some(kind)) => {
                let operation = Operation::Alarm {
                    alarm: Alarm { member: request.member_id, kind },
                    raise: action == AlarmAction::Activate,
                    by: AlarmBy::Client,
                };
                match self.api.propose(requester, 0, operation).await? {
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

    /// Sends a snapshot of the store. `store` is the header that names it.
    pub(super) async fn snapshot(
        &self,
        caller: &Caller,
        store: Option<HeaderValue>,
    ) -> Result<Responses, Status> {
        let entry = AuditEntry::new(self.api.source, "Snapshot").with_audit_log(&self.api.node);
        let entry = self.api.begin_audit(entry, caller).await;
        if let Err(status) = snapshot::check_store(self.api, store).await {
            entry.finish(Outcome::Refused(status.message()));
            return Err(status);
        }
        Ok(messages::framed(snapshot::stream(self.api, entry)?))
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
