//! The Mirror service, with which `quorate migrate` copies another cluster into this one.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::convert;
use quorate_proto::method::MirrorMethod;
use quorate_proto::mirrorpb::{
    self, BeginRequest, EndRequest, Lease, SetLeasesRequest, SetUsersRequest, StatusRequest,
    StatusResponse, Write, WriteRequest, WriteV2Request,
};
use quorate_store::auth::User;
use quorate_store::command::Blob;
use quorate_store::mirror::{
    Batch, Change, Refusal, V2Batch, V2Node, V2Tree, V2Write, Write as KeyWrite,
};
use quorate_store::tree::Path;
use quorate_store::{Auth, Body, LeaseTime, Revision, Store};
use tokio::time::timeout;
use tonic::Status;

use crate::grpc::unary::{decode, framed};
use crate::grpc::{Api, encode, status};
use quorate_node::auth::Caller;

/// Time that a batch waits for the one before it.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);

impl Api {
    /// Executes a call of the Mirror service.
    pub(crate) async fn mirror(
        &self,
        method: MirrorMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let change = match method {
            MirrorMethod::Begin => begin(&decode(message)?),
            MirrorMethod::Write => write(decode(message)?),
            MirrorMethod::WriteV2 => write_v2(decode(message)?),
            MirrorMethod::SetLeases => {
                let SetLeasesRequest { leases } = decode(message)?;
                Ok(Change::Leases(ids_and_ttls(&leases)))
            }
            MirrorMethod::End => end(decode(message)?),
            MirrorMethod::Freeze => Ok(Change::Freeze),
            MirrorMethod::ResumeExpiry => Ok(Change::ResumeExpiry),
            MirrorMethod::SetUsers => Ok(users(decode(message)?)),
            MirrorMethod::Status => {
                let StatusRequest { with_leases } = decode(message)?;
                self.linearize().await?;
                return Ok(self.mirror_status(with_leases).await);
            }
        };
        let change = change.and_then(|change| change.check().map(|()| change));
        let change = change.map_err(|refusal| status::refused(refusal.into()))?;
        let requester = self.requester(caller).await?;
        if let Change::Write(batch) = &change {
            self.await_turn(batch).await;
        }
        self.propose(&requester, 0, Body::Mirror(change)).await?;
        Ok(self.mirror_status(false).await)
    }

    /// Several batches may be in flight, and arrive in any order. The store refuses one that still comes too early.
    async fn await_turn(&self, batch: &Batch) {
        let mut proposed = self.mirror_proposed.subscribe();
        let is_next = |last: &Revision| *last == batch.after || self.revision() >= batch.after;
        let _ = timeout(ORDER_TIMEOUT, proposed.wait_for(is_next)).await;
        self.mirror_proposed.send_replace(batch.revision);
    }

    async fn mirror_status(&self, with_leases: bool) -> Bytes {
        let status = self.view(|store| self.mirror_status_of(store, with_leases));
        framed(&status.await)
    }

    fn mirror_status_of(&self, store: &Store, with_leases: bool) -> StatusResponse {
        let header = self.header(Revision::ZERO);
        let mirror = store.last_mirror();
        let leases = || store.lease_times().take_while(|_| with_leases);
        let paused = leases().filter(LeaseTime::is_paused);
        StatusResponse {
            attempt: mirror.map_or(0, |mirror| mirror.attempt),
            copied_to: mirror.map_or(0, |mirror| mirror.copied_to.to_wire()),
            paused_leases: paused.map(|lease| lease.id).collect(),
            paused_ttls: encode::count(store.paused_ttls() as u64),
            header: Some(encode::at(header, store.revision())),
            is_mirror: store.mirror().is_some(),
            source: mirror.map_or(0, |mirror| mirror.source),
            complete_at: mirror.map_or(0, |mirror| mirror.complete_at.to_wire()),
            ended_at: mirror.map_or(0, |mirror| mirror.ended_at.to_wire()),
            is_frozen: mirror.is_some_and(|mirror| mirror.is_frozen),
            has_users: mirror.is_some_and(|mirror| mirror.has_users),
            is_v2: mirror.is_some_and(|mirror| mirror.is_v2),
            has_v2_nodes: store.has_v2_nodes(),
            compacted: store.compacted(),
            leases: Vec::from_iter(leases().map(|lease| Lease {
                id: lease.id,
                ttl: lease.ttl_s,
            })),
        }
    }

    /// Refuses a request about leases: their time does not run in a mirror.
    pub(crate) async fn refuse_in_mirror(&self) -> Result<(), Status> {
        match self.view(|store| store.mirror().is_some()).await {
            false => Ok(()),
            true => Err(status::refused(Refusal::ReadOnly.into())),
        }
    }
}

fn begin(request: &BeginRequest) -> Result<Change, Refusal> {
    Ok(Change::Begin {
        source: request.source,
        complete_at: revision(request.complete_at)?,
        attempt: request.attempt,
    })
}

fn end(request: EndRequest) -> Result<Change, Refusal> {
    let nodes = request.v2_nodes.into_iter().map(v2_node);
    let v2 = V2Tree {
        index: request.v2_index,
        nodes: nodes.collect::<Result<_, _>>()?,
    };
    let revision = revision(request.revision)?;
    Ok(Change::End {
        revision,
        v2,
        attempt: request.attempt,
    })
}

fn write_v2(request: WriteV2Request) -> Result<Change, Refusal> {
    let writes = request.writes.into_iter().map(|write| {
        Ok(V2Write {
            revision: revision(write.revision)?,
            create: Revision::from_wire(write.create_revision).unwrap_or(Revision::ZERO),
            node: v2_node(write.node.unwrap_or_default())?,
        })
    });
    Ok(Change::WriteV2(V2Batch {
        after: revision(request.after)?,
        revision: revision(request.revision)?,
        writes: writes.collect::<Result<_, _>>()?,
    }))
}

fn v2_node(node: mirrorpb::V2Node) -> Result<V2Node, Refusal> {
    Ok(V2Node {
        path: Path::parse(node.path).map_err(|_| Refusal::Invalid("path"))?,
        is_dir: node.is_dir,
        value: Blob::new(node.value),
        ttl_s: Some(node.ttl).filter(|ttl_s| *ttl_s > 0),
    })
}

fn users(request: SetUsersRequest) -> Change {
    let roles = request.roles.into_iter().map(|role| {
        let permissions = role.permissions.into_iter().filter_map(convert::access);
        (role.name, permissions.collect())
    });
    let users = request.users.into_iter().map(|user| {
        let password = (!user.no_password).then_some(user.password);
        (user.name, User::new(password, user.roles))
    });
    Change::Users(Auth::imported(request.is_enabled, 0, roles, users).into())
}

fn write(request: WriteRequest) -> Result<Change, Refusal> {
    let writes = request.writes.into_iter().map(key_write);
    Ok(Change::Write(Batch {
        after: revision(request.after)?,
        revision: revision(request.revision)?,
        compacted: request.compacted,
        leases: ids_and_ttls(&request.leases),
        writes: writes.collect::<Result<_, _>>()?,
    }))
}

fn key_write(write: Write) -> Result<KeyWrite, Refusal> {
    let kv = write.kv.unwrap_or_default();
    let revision = revision(kv.mod_revision)?;
    let version = u64::try_from(kv.version);
    Ok(KeyWrite {
        revision,
        sub: write.sub,
        key: kv.key,
        create: Revision::from_wire(kv.create_revision).unwrap_or(revision),
        version: version.map_err(|_| Refusal::Invalid("version of a key"))?,
        lease: kv.lease,
        value: Blob::new(kv.value),
    })
}

fn revision(wire: i64) -> Result<Revision, Refusal> {
    Revision::from_wire(wire).ok_or(Refusal::Invalid("revision"))
}

fn ids_and_ttls(leases: &[Lease]) -> Vec<(i64, i64)> {
    let leases = leases.iter();
    leases.map(|lease| (lease.id, lease.ttl)).collect()
}
