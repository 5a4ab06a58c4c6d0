//! The parts of a member's API that need only its store. They use the server's conversions.

use bytes::Bytes;
use quorate_migrate::{Request, RequestError};
use quorate_proto::Reason;
use quorate_proto::convert::mirror as convert;
use quorate_proto::etcdserverpb::HashKvResponse;
use quorate_proto::inspect::{NamesRequest, NamesResponse};
use quorate_store::{Operation, Refusal, Store, mirror};

use crate::compare::everything;

/// The command of a request that changes a mirror; `None` for any other request.
pub(super) fn mirror_operation(request: Request) -> Result<Option<Operation>, Refusal> {
    let change = match request {
        Request::Begin(request) => convert::begin(&request)?,
        Request::Write(request) => convert::write(request)?,
        Request::WriteV2(request) => convert::write_v2(request)?,
        Request::SetLeases(request) => convert::leases(&request),
        Request::SetUsers(request) => convert::users(request),
        Request::End(request) => convert::end(request)?,
        Request::Freeze(_) => mirror::Change::Freeze,
        Request::ResumeExpiry(_) => mirror::Change::ResumeExpiry,
        _ => return Ok(None),
    };
    change.check()?;
    Ok(Some(Operation::Mirror(change)))
}

/// Refuses to read an incomplete copy, or a revision that it lacks. A revision of 0 is the latest.
pub(super) fn check_readable(store: &Store, revision: i64) -> Result<(), RequestError> {
    if let Some(complete_at) = store.incomplete_until() {
        let refusal = mirror::Refusal::Incomplete(complete_at);
        Err(error(refusal.into()))
    } else if revision > store.revision().to_wire() {
        Err(permanent(Reason::FutureRevision))
    } else if (1..store.compacted()).contains(&revision) {
        Err(permanent(Reason::Compacted))
    } else {
        Ok(())
    }
}

/// The response to HashKV, without a header. `hash_at` returns the checksum up to a revision.
pub(super) fn hash_kv(
    store: &Store,
    revision: i64,
    hash_at: impl FnOnce(i64) -> Result<u32, RequestError>,
) -> Result<HashKvResponse, RequestError> {
    check_readable(store, revision)?;
    let revision = match revision {
        0 => store.revision().to_wire(),
        _ if revision <= store.compacted() => return Err(permanent(Reason::Compacted)),
        _ => revision,
    };
    Ok(HashKvResponse {
        header: None,
        hash: hash_at(revision)?,
        compact_revision: store.compacted(),
        hash_revision: revision,
    })
}

/// A page of the names of all keys.
pub(super) fn names(store: &Store, request: &NamesRequest) -> NamesResponse {
    let rows = store.scan(&everything(), store.revision());
    let names = rows.map(|row| Bytes::copy_from_slice(row.key));
    let mut names = names.filter(|name| *name >= request.from);
    NamesResponse {
        header: None,
        details: Vec::new(),
        names: names.by_ref().take(request.limit as usize).collect(),
        next: names.next().unwrap_or_default(),
    }
}

pub(super) fn permanent(reason: Reason) -> RequestError {
    RequestError { text: reason.name().to_owned(), reason: Some(reason), is_temporary: false }
}

/// The error that either cluster sends for a refusal.
pub(super) fn error(refusal: Refusal) -> RequestError {
    use mirror::Refusal::{Incomplete, Invalid, LeaseMissing, OtherRevision};
    match refusal {
        Refusal::Compacted { .. } => permanent(Reason::Compacted),
        Refusal::Future { .. } => permanent(Reason::FutureRevision),
        Refusal::LeaseNotFound { .. } => permanent(Reason::LeaseNotFound),
        Refusal::LeaseExists { .. } => permanent(Reason::LeaseExists),
        Refusal::Mirror(Invalid(part)) => panic!("migrate sends an invalid {part}"),
        Refusal::Mirror(refusal) => RequestError {
            is_temporary: matches!(refusal, Incomplete(_) | LeaseMissing(_) | OtherRevision(_)),
            reason: Reason::of_mirror(&refusal),
            text: refusal.to_string(),
        },
        refusal => RequestError { is_temporary: false, reason: None, text: refusal.to_string() },
    }
}
