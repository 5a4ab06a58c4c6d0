//! Conversions for the Mirror service, which the server and the simulator share.

use quorate_store::auth::User;
use quorate_store::command::Blob;
use quorate_store::mirror::{
    Batch, Change, Refusal, V2Batch, V2Node, V2Tree, V2Write, Write as KeyWrite,
};
use quorate_store::tree::Path;
use quorate_store::{Auth, LeaseTime, Revision, Store};

use super::access;
use crate::etcdserverpb::ResponseHeader;
use crate::mirrorpb::{
    self, BeginRequest, EndRequest, Lease, SetLeasesRequest, SetUsersRequest, StatusResponse,
    Write, WriteRequest, WriteV2Request,
};

/// The response to every call. The revision of `header` is replaced by that of `store`.
pub fn status(store: &Store, header: ResponseHeader, with_leases: bool) -> StatusResponse {
    let mirror = store.last_mirror();
    let revision = store.revision().to_wire();
    let leases: Vec<LeaseTime> =
        if with_leases { store.lease_times().collect() } else { Vec::new() };
    let paused = leases.iter().filter(|lease| lease.is_paused());
    StatusResponse {
        attempt: mirror.map_or(0, |mirror| mirror.attempt),
        copied_to: mirror.map_or(0, |mirror| mirror.copied_to.to_wire()),
        paused_leases: paused.map(|lease| lease.id).collect(),
        paused_ttls: store.paused_ttls().try_into().unwrap_or(i64::MAX),
        header: Some(ResponseHeader { revision, ..header }),
        is_mirror: store.mirror().is_some(),
        source: mirror.map_or(0, |mirror| mirror.source),
        complete_at: mirror.map_or(0, |mirror| mirror.complete_at.to_wire()),
        ended_at: mirror.map_or(0, |mirror| mirror.ended_at.to_wire()),
        is_frozen: mirror.is_some_and(|mirror| mirror.is_frozen),
        has_users: mirror.is_some_and(|mirror| mirror.has_users),
        is_v2: mirror.is_some_and(|mirror| mirror.is_v2),
        has_v2_nodes: store.has_v2_nodes(),
        compacted: store.compacted(),
        leases: leases.iter().map(|lease| Lease { id: lease.id, ttl: lease.ttl_s }).collect(),
    }
}

/// A request that begins a copy or an attempt.
///
/// # Errors
/// [`Refusal::Invalid`].
pub fn begin(request: &BeginRequest) -> Result<Change, Refusal> {
    Ok(Change::Begin {
        source: request.source,
        complete_at: revision(request.complete_at)?,
        attempt: request.attempt,
    })
}

/// A request that ends a mirror.
///
/// # Errors
/// [`Refusal::Invalid`].
pub fn end(request: EndRequest) -> Result<Change, Refusal> {
    let nodes = request.v2_nodes.into_iter().map(v2_node);
    let v2 = V2Tree { index: request.v2_index, nodes: nodes.collect::<Result<_, _>>()? };
    let revision = revision(request.revision)?;
    Ok(Change::End { revision, v2, attempt: request.attempt })
}

/// A batch of v2 changes.
///
/// # Errors
/// [`Refusal::Invalid`].
pub fn write_v2(request: WriteV2Request) -> Result<Change, Refusal> {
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

/// A request that replaces the leases.
pub fn leases(request: &SetLeasesRequest) -> Change {
    Change::Leases(ids_and_ttls(&request.leases))
}

/// A request that replaces the users and roles.
pub fn users(request: SetUsersRequest) -> Change {
    let roles = request.roles.into_iter().map(|role| {
        let permissions = role.permissions.into_iter().filter_map(access);
        (role.name, permissions.collect())
    });
    let users = request.users.into_iter().map(|user| {
        let password = (!user.no_password).then_some(user.password);
        (user.name, User::new(password, user.roles))
    });
    let auth = Auth::imported(request.is_enabled, 0, roles, users);
    Change::Users(auth.into())
}

/// A batch of v3 writes.
///
/// # Errors
/// [`Refusal::Invalid`].
pub fn write(request: WriteRequest) -> Result<Change, Refusal> {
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
