//! One of the two clusters of a move.

use quorate_migrate::{Request, RequestError, Response, Snapshot};
use quorate_proto::Reason;
use quorate_proto::convert::mirror as convert;
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader, WatchResponse};
use quorate_proto::inspect::change_tenant_request::{Action, Openness};
use quorate_proto::inspect::{self, ChangeTenantRequest, ChangeTenantResponse, TenantsResponse};
use quorate_proto::mirrorpb::{BeginRequest, EndRequest, FreezeRequest};
use quorate_store::command::{DeleteRange, Put};
use quorate_store::tenant::{Change, Status, Tenant};
use quorate_store::{KeyRange, Operation, Refusal, auth};

use crate::migration::cluster::NewCluster;
use crate::migration::etcd::{error, permanent};
use crate::rng::Rng;

pub(super) const NAME: &str = "a";
const ID: u64 = 7;
const ETCD_ID: u64 = 8;
const TARGET_INSTANCE: u64 = 2;
const THIRD_INSTANCE: u64 = 3;

const STATUSES: [(Status, inspect::tenant::Status); 3] = [
    (Status::Active, inspect::tenant::Status::Active),
    (Status::Suspended, inspect::tenant::Status::Suspended),
    (Status::Moved, inspect::tenant::Status::Moved),
];

/// A cluster that has at most one tenant.
#[derive(Default)]
pub(super) struct Site {
    pub(super) data: NewCluster,
}

impl Site {
    /// The tenant was migrated from an empty etcd, so it can return there.
    pub(super) fn with_tenant() -> Self {
        let mut data = NewCluster::default();
        let create = Change::Create(Tenant::new(ID, NAME));
        data.change_tenant(create, 0).expect("it is the first");
        let begin = Request::Begin(BeginRequest {
            source: ETCD_ID,
            complete_at: 1,
            attempt: 0,
        });
        data.respond(begin, 0).expect("it is empty");
        let mut site = Self { data };
        site.unfreeze(0);
        site
    }

    /// The first step of `--abort`, or of a return to etcd. Returns whether it is accepted.
    pub(super) fn freeze(&mut self, now: u64) -> bool {
        let request = Request::Freeze(FreezeRequest {});
        self.data.respond(request, now).is_ok()
    }

    pub(super) fn unfreeze(&mut self, now: u64) {
        let request = Request::End(EndRequest {
            revision: self.data.revision(),
            ..EndRequest::default()
        });
        self.data.respond(request, now).expect("it is a mirror");
    }

    /// `quoratectl tenant set --suspended=false`.
    pub(super) fn activate(&mut self, now: u64) -> Result<(), Refusal> {
        self.data
            .change_tenant(set(Some(Status::Active), None), now)
    }

    pub(super) fn suspend(&mut self, now: u64) {
        let suspended = self
            .data
            .change_tenant(set(Some(Status::Suspended), None), now);
        suspended.expect("it has not moved");
    }

    /// It is refused after the mark.
    pub(super) fn toggle_openness(&mut self, now: u64) {
        let is_open = self.tenant().map(|it| !it.is_open);
        let _ = self.data.change_tenant(set(None, is_open), now);
    }

    fn tenant(&self) -> Option<&Tenant> {
        self.data.store().tenant()
    }

    pub(super) fn status(&self) -> Option<Status> {
        Some(self.tenant()?.status)
    }

    /// The mark of a cut-over to another cluster. Returns whether it is accepted.
    pub(super) fn move_to_third_cluster(&mut self, now: u64) -> bool {
        let (id, instance) = (ID, THIRD_INSTANCE);
        let change = Change::Move { id, instance };
        self.data.change_tenant(change, now).is_ok()
    }

    pub(super) fn is_in_third_cluster(&self) -> bool {
        self.tenant()
            .is_some_and(|it| it.instance == THIRD_INSTANCE)
    }

    /// Applies the request of a client. It may be refused.
    pub(super) fn write(&mut self, rng: &mut Rng, now: u64) {
        let (key, id) = (format!("k{}", rng.below(6)), 1 + rng.below(4).cast_signed());
        let name = format!("role{id}");
        let operation = match rng.below(24) {
            0 => Operation::Compact {
                revision: self.data.revision() - id + 1,
            },
            1 => Operation::Auth(auth::Change::AddRole { name }),
            2 => Operation::Auth(auth::Change::DeleteRole { name }),
            3..6 => Operation::LeaseGrant {
                id,
                ttl_s: 60 + now.cast_signed() % 7,
            },
            6..9 => Operation::LeaseRevoke { id },
            9..12 => Operation::DeleteRange(DeleteRange {
                range: KeyRange::point(key.into()),
                prev_kv: false,
            }),
            kind => Operation::Put(Put {
                key: key.into(),
                value: quorate_store::command::Blob::new(now.to_string().into()),
                lease: if kind < 16 { id } else { 0 },
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            }),
        };
        let _ = self.data.apply(operation, now);
    }

    /// MOVE-2.
    pub(super) fn assert_serves_all_of(&self, source: &Self) {
        let content = |Self { data, .. }: &Self| {
            let (compacted, store) = (source.data.store().compacted(), data.store());
            let leases = store
                .lease_times()
                .map(|it| (it.id, it.ttl_s, it.is_paused()));
            (
                (
                    data.revision(),
                    data.history.versions(compacted, data.revision()),
                ),
                Vec::from_iter(leases),
                store.tenant().map(|it| it.is_open),
                Vec::from_iter(store.auth().roles().keys().cloned()),
            )
        };
        assert_eq!(content(self), content(source), "MOVE-2");
        assert!(self.data.is_writable(), "MOVE-2: it is still a mirror");
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let store = self.data.store();
        Snapshot {
            auth: store.auth().clone(),
            ..(self.data.history).snapshot((store.compacted(), self.data.revision()), true, 7)
        }
    }

    /// The response to a watch that is at the revision `next`.
    pub(super) fn events(&self, next: &mut i64) -> Option<WatchResponse> {
        let (compacted, last) = (self.data.store().compacted(), self.data.revision());
        let mut response = WatchResponse::default();
        if *next < compacted {
            (response.canceled, response.compact_revision) = (true, compacted);
        } else if *next <= last {
            response.events = self.data.history.events(*next..=last);
            *next = last + 1;
        } else {
            return None;
        }
        Some(response)
    }

    pub(super) fn respond(&mut self, request: Request, now: u64) -> Result<Response, RequestError> {
        let own = ResponseHeader {
            cluster_id: ID,
            revision: self.data.revision(),
            ..ResponseHeader::default()
        };
        let header = Some(own);
        let store = self.data.store();
        Ok(match request {
            Request::Tenants(_) => Box::new(self.tenants()?),
            Request::MirrorStatus(request) => {
                Box::new(convert::status(store, own, request.with_leases))
            }
            Request::ChangeTenant(request) => Box::new(self.change(&request, now)?),
            Request::Range(range) if (1..store.compacted()).contains(&range.revision) => {
                return Err(permanent(Reason::Compacted));
            }
            Request::Range(_) => Box::new(pb::RangeResponse {
                header,
                ..Default::default()
            }),
            Request::HashKv(request) => Box::new(pb::HashKvResponse {
                header,
                ..self.data.hash(request.revision)?
            }),
            Request::AuthStatus(_) => Box::new(pb::AuthStatusResponse {
                auth_revision: store.auth().revision(),
                ..Default::default()
            }),
            Request::Users(_) => Box::new(pb::AuthUserListResponse::default()),
            Request::Roles(_) => Box::new(pb::AuthRoleListResponse {
                header,
                roles: store.auth().roles().keys().cloned().collect(),
            }),
            request => self.data.respond(request, now)?,
        })
    }

    fn tenants(&self) -> Result<TenantsResponse, RequestError> {
        let missing = || permanent(Reason::TenantNotFound);
        let Tenant {
            status,
            instance,
            is_open,
            ..
        } = *self.tenant().ok_or_else(missing)?;
        let tenant = inspect::Tenant {
            id: ID,
            name: NAME.to_owned(),
            instance,
            is_open,
            is_mirror: self.data.store().mirror().is_some(),
            status: STATUSES[status as usize].1.into(),
            ..Default::default()
        };
        Ok(TenantsResponse {
            tenants: vec![tenant],
            ..Default::default()
        })
    }

    fn change(
        &mut self,
        request: &ChangeTenantRequest,
        now: u64,
    ) -> Result<ChangeTenantResponse, RequestError> {
        let is_expected = |it: &Tenant| it.has_instance(request.expected_instance);
        assert!(
            self.tenant().is_none_or(is_expected),
            "{request:?} is for another copy"
        );
        let status = STATUSES.iter().find(|(_, it)| *it == request.status());
        let status = status.map(|(status, _)| *status);
        let openness = Some(request.openness()).filter(|it| *it != Openness::Unchanged);
        let is_open = openness.map(|it| it == Openness::Open);
        let change = match request.action() {
            Action::Create => Change::Create(Tenant {
                status: status.expect("a copy is suspended"),
                instance: TARGET_INSTANCE,
                ..Tenant::new(request.id, NAME)
            }),
            Action::Set => set(status, is_open),
            Action::Move => Change::Move {
                id: request.id,
                instance: request.instance,
            },
            Action::Delete | Action::Replace => panic!("a move sends {request:?}"),
        };
        self.data.change_tenant(change, now).map_err(error)?;
        Ok(ChangeTenantResponse::default())
    }
}

fn set(status: Option<Status>, is_open: Option<bool>) -> Change {
    Change::Set {
        id: ID,
        is_open,
        status,
        limits: Vec::new(),
    }
}
