//! `/v2/keys`: converts requests to operations on the tree, and encodes the responses.
//!
//! Source: docs/spec/v2-api.md §1.3 to §1.8.

use std::time::Instant;

use axum_core::body::Body;
use bytes::Bytes;
use http::header::{HeaderValue, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body as _;
use quorate_store::command::{Blob, Operation};
use quorate_store::tree::{self, Condition, Event, FileOrDir, GuestScope, Op, Path, View, Write};
use quorate_store::{
    Action, Outcome, ReadError, Refusal, Reply, Requester, Revision, Store, ValueError, Values,
};

use super::access::{self, Client};
use super::error::{Code, Error, unavailable};
use super::events::EventSource;
use super::listing::{self, Listing, ListingOptions};
use super::params::Params;
use super::request::read_form;
use super::response::{Content, KeysResponse, failure, found, needs_disconnect};
use super::values::{self, ReservedValues};
use super::{render, watch};
use crate::audit::{AuditEntry, Source};
use crate::web::form::{Form, FormError};
use crate::web::login::{self, Credentials};
use crate::web::method_not_allowed;
use quorate_net::body::MAX_ANONYMOUS_BYTES;
use quorate_net::memory::CallMemory;
use quorate_node::IdentifyError;
use quorate_node::metrics::WriteKind;
use quorate_node::{Node, Unavailable};

/// Maximum length of one byte of a form after escaping.
const ESCAPED_BYTES: u64 = 3;
/// Bytes that a form may have in addition to its value.
const FORM_SLACK_BYTES: u64 = 64 << 10;

/// Answers a request for `key`, the decoded and clean path after `/v2/keys`.
pub(super) async fn handle(
    node: &Node,
    memory: &CallMemory<'_>,
    key: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    let method = request.method().clone();
    if !matches!(method, Method::HEAD | Method::GET | Method::PUT | Method::POST | Method::DELETE) {
        return method_not_allowed("HEAD,GET,PUT,POST,DELETE");
    }
    let credentials = Credentials::of(request);
    let length = request.body().size_hint().upper();
    // A chunked body has no known length, so assume that it is long.
    let may_be_long = length.is_none_or(|length| length > MAX_ANONYMOUS_BYTES as u64);
    if may_be_long
        && !matches!(method, Method::HEAD | Method::GET)
        && let Err(error) = admit_long(node, &credentials, key).await
    {
        // `execute` normally counts the request, but is not reached.
        node.metrics().tree.received(method.as_str());
        return failure(node, &method, &error).into_response(node);
    }
    // This only bounds the escaped form. `admit_write` checks the decoded size.
    let limit = node.config().max_request_bytes * ESCAPED_BYTES + FORM_SLACK_BYTES;
    let parsed = KeysRequest {
        method,
        key: key.to_vec(),
        credentials,
        event_source: EventSource::of(request.headers()),
        needs_disconnect: needs_disconnect(
            request.headers().get(USER_AGENT).map(HeaderValue::as_bytes),
        ),
        form: read_form(memory, request, limit).await,
    };
    execute(node, memory, parsed).await.into_response(node)
}

/// Checks that the client may write `key`, before a long body is read.
async fn admit_long(node: &Node, credentials: &Credentials, key: &[u8]) -> Result<(), Error> {
    if !node.logins().identities().is_enabled() {
        return Ok(());
    }
    let requester = identify(node, credentials, false).await?;
    let permitted = access::may_write(node, &requester, key, false).await;
    if let Err(error) = &permitted {
        // The kind of the write is in its body.
        let mut entry = AuditEntry::new(Source::V2, "Write").only_audit_log(node);
        entry.set_requester(&requester, false);
        entry.describe(format_args!("key={}", key.escape_ascii()));
        entry.refuse(&reason(error));
    }
    permitted
}

/// The reason for a refusal before a write was proposed, for the audit log.
fn reason(error: &Error) -> String {
    match error.code {
        Code::Unauthorized => "permission denied".to_owned(),
        _ => String::from_utf8_lossy(&error.cause).into_owned(),
    }
}

async fn identify(
    node: &Node,
    credentials: &Credentials,
    is_local: bool,
) -> Result<Requester, Error> {
    let requester = login::requester(node, credentials, is_local).await;
    requester.map_err(|error| match error {
        IdentifyError::Token => Error::unauthorized(),
        IdentifyError::Unavailable(reason) => unavailable(reason),
    })
}

/// A request, independent of how it was received.
pub(crate) struct KeysRequest {
    pub(crate) method: Method,
    /// The decoded and clean path after `/v2/keys`.
    pub(crate) key: Vec<u8>,
    pub(crate) credentials: Credentials,
    pub(crate) form: Result<Form, FormError>,
    /// A client that receives a watch as server-sent events.
    pub(crate) event_source: Option<EventSource>,
    /// See [`needs_disconnect`].
    pub(crate) needs_disconnect: bool,
}

/// Executes a request.
pub(crate) async fn execute(
    node: &Node,
    memory: &CallMemory<'_>,
    request: KeysRequest,
) -> KeysResponse {
    let counts = &node.metrics().tree;
    let method = request.method.clone();
    counts.received(method.as_str());
    let began = Instant::now();
    let needs_disconnect = request.needs_disconnect;
    let response = perform(node, memory, request).await;
    // A read may wait for a change.
    if !matches!(method, Method::GET | Method::HEAD) {
        node.slow_requests().report_if_slow(method.as_str(), began.elapsed());
    }
    match response {
        Ok(response) => response,
        Err(error) if error.needs_other_member && needs_disconnect => {
            failure(node, &method, &error).disconnecting()
        }
        Err(error) => failure(node, &method, &error),
    }
}

async fn perform(
    node: &Node,
    memory: &CallMemory<'_>,
    request: KeysRequest,
) -> Result<KeysResponse, Error> {
    let method = &request.method;
    let key = &request.key[..];
    let form = request.form.map_err(|error| match error {
        FormError::NoMemory(refusal) => unavailable(refusal.into()),
        error => Error::invalid_form(error),
    })?;
    let params = Params::parse(form, method)?;
    // Unlike in v3, reads are served from the local state by default.
    let is_local = matches!(*method, Method::GET | Method::HEAD) && !params.quorum;
    let requester = identify(node, &request.credentials, is_local).await?;
    let caller = Client { requester, path: key };
    // The store ignores a trailing slash, but permission checks use the path as it was sent.
    let path = key.trim_suffix(b"/");
    let path = Path::parse(Bytes::copy_from_slice(path)).map_err(Error::invalid_form)?;
    node.reader().admit_reader().map_err(unavailable)?;
    // As in etcd, `quorum` takes precedence over `wait`.
    if method == Method::GET && params.quorum {
        node.reader().read_index().await.map_err(unavailable)?;
        return get(node, memory, &caller, &path, &params).await;
    }
    if method == Method::GET && params.wait {
        return watch::begin(node, memory, path, &params, request.event_source, caller).await;
    }
    let Some(op) = operation(method, &params) else {
        return get(node, memory, &caller, &path, &params).await;
    };
    let request = tree::Request { path, op };
    if let Err(error) = admit_write(node, &caller, &request, params.recursive).await {
        // The proposer normally writes the audit line, but it never sees this request.
        if let Some(log) = node.process().audit_log() {
            let client = quorate_audit::Client::new(Source::V2.name(), &caller.requester);
            log.refuse(client, Operation::Tree(request), &reason(&error));
        }
        return Err(error);
    }
    write(node, memory, &caller, request, &params).await
}

/// Checks the permission and the size of a write.
async fn admit_write(
    node: &Node,
    caller: &Client<'_>,
    request: &tree::Request,
    recursive: bool,
) -> Result<(), Error> {
    access::may_write(node, &caller.requester, caller.path, recursive).await?;
    // Not left to the store: all versions must apply a logged command in the same way.
    if let Op::CompareAndSwap { .. } | Op::CompareAndDelete { .. } = request.op {
        access::may_compare(node, caller).await?;
    }
    if request.size_bytes() as u64 > node.config().max_request_bytes {
        return Err(Error::invalid_form(FormError::TooLarge));
    }
    Ok(())
}

/// Returns the write that a request asks for; `None` for methods that read.
fn operation(method: &Method, params: &Params) -> Option<Op> {
    let has_condition = params.prev_value.is_some() || params.prev_index > 0;
    let value = params.prev_value.as_ref();
    let condition = Condition {
        value: value.map(|value| Bytes::copy_from_slice(value)),
        index: params.prev_index,
    };
    let write = Write {
        value: Blob::new(Bytes::copy_from_slice(&params.value)),
        ttl_s: params.ttl_s,
        refresh: params.refresh,
    };
    let dir = params.dir;
    let recursive = params.recursive;
    let in_order = *method == Method::POST;
    // The order of the arms matters: `prevExist=false` wins over a comparison, which wins over
    // `prevExist=true`.
    Some(match (method, params.prev_exist) {
        (&Method::POST, _) | (&Method::PUT, Some(false)) => Op::Create { dir, in_order, write },
        (&Method::PUT, _) if has_condition => Op::CompareAndSwap { condition, write },
        (&Method::PUT, Some(true)) => Op::Update { write },
        (&Method::PUT, None) => Op::Set { dir, write },
        (&Method::DELETE, _) if has_condition => Op::CompareAndDelete { condition },
        (&Method::DELETE, _) => Op::Delete { dir, recursive },
        _ => return None,
    })
}

async fn write(
    node: &Node,
    memory: &CallMemory<'_>,
    caller: &Client<'_>,
    request: tree::Request,
    params: &Params,
) -> Result<KeysResponse, Error> {
    // A stalled member could get the write committed, but would time out waiting to apply it. So
    // would a member that has long had no leader.
    node.cluster().check_writable().map_err(unavailable)?;
    if params.value.len() >= values::LONG_BYTES {
        // The response repeats the value.
        let reserved = memory.reserve(values::memory_bytes(&params.value)).await;
        reserved.map_err(|refusal| unavailable(refusal.into()))?;
    }
    let kind = WriteKind::from(&request.op);
    let proposed = node
        .proposer()
        .propose_for_client(memory, Source::V2.name(), &caller.requester, Operation::Tree(request))
        .await;
    let outcome = proposed.map_err(unavailable)?;
    node.metrics().tree.wrote(kind, outcome.result.is_ok());
    if outcome.result.is_ok() {
        node.metrics().writers.count(&caller.requester);
    }
    // v2 returns the previous value with a write, which a write-only user must not see.
    let is_readable = access::may_read_back(node, &caller.requester, caller.path).await;
    let hide = |result: &mut _| {
        if !is_readable {
            access::hide_values(result, params.refresh);
        }
    };
    let event = write_event(outcome, hide)?;
    let is_new =
        event.action == Action::Create || (event.action == Action::Set && event.previous.is_none());
    let removed = matches!(event.action, Action::Delete | Action::CompareAndDelete);
    let mut body = Vec::with_capacity(512);
    if params.no_value_on_success && !removed {
        body = format!("{{\"action\":\"{}\"}}", render::action_name(event.action)).into_bytes();
    } else {
        if params.refresh {
            // Both nodes have the stored value. If this fails, the client may simply repeat it.
            let value = event.node.value.as_deref().unwrap_or_default();
            let reserved = memory.reserve(2 * values::memory_bytes(value)).await;
            reserved.map_err(|refusal| unavailable(refusal.into()))?;
        }
        render::event(&mut body, &event, 0);
    }
    body.push(b'\n');
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok(found(node, status, event.revision, Content::Buffered(body)))
}

fn write_event(
    outcome: Outcome,
    hide: impl FnOnce(&mut Result<Event, tree::Refusal>),
) -> Result<Event, Error> {
    let mut result = match outcome.result {
        Ok(Reply::Tree(event)) => Ok(*event),
        Ok(other) => unreachable!("a write to the tree is answered by {other:?}"),
        Err(Refusal::Tree(refusal)) => Err(refusal),
        Err(Refusal::Auth(_)) => return Err(Error::unauthorized()),
        // v2 has no error codes for these, so they are reported as internal errors.
        Err(refusal) => {
            let cause = match refusal {
                Refusal::NoSpace => "etcdserver: mvcc: database space exceeded".to_owned(),
                Refusal::Corrupt => "etcdserver: corrupt cluster".to_owned(),
                other => other.to_string(),
            };
            return Err(Error {
                index: outcome.revision.get(),
                ..Error::of_request(Code::RaftInternal, cause)
            });
        }
    };
    hide(&mut result);
    result.map_err(|refusal| Error::of_store(&refusal, outcome.revision.get()))
}

async fn get(
    node: &Node,
    memory: &CallMemory<'_>,
    caller: &Client<'_>,
    path: &Path,
    params: &Params,
) -> Result<KeysResponse, Error> {
    // The closure runs again if a value must first be loaded from disk, so the metric is recorded
    // outside it.
    let mut exists = None;
    let attempt = |store: &Store, values: &dyn Values| {
        let (found, options) = match find(store, caller, path, params, &mut exists) {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let values = &ReservedValues::new(memory, values);
        let mut body = Vec::with_capacity(512);
        let now = node.cluster().cluster_time();
        let mut listing = Listing::begin(&mut body, path, found, options, now, values)?;
        // The first piece is written here, while an error can still set the HTTP status.
        listing.write(&mut body, store, values)?;
        Ok(Ok((store.revision(), listing.into_content(memory, node.reader(), store, body))))
    };
    // A recursive listing can be large, so it takes turns with other long reads.
    let read = if params.recursive {
        node.reader().read_in_turn(memory, attempt).await
    } else {
        node.reader().read(memory, attempt).await
    };
    if let Some(exists) = exists {
        node.metrics().tree.read(params.recursive, exists);
    }
    let (current, body) = read.map_err(unreadable)??;
    Ok(found(node, StatusCode::OK, current, body))
}

/// Looks up the path of a get that the caller may read. Sets `exists` once it has looked.
fn find<'a>(
    store: &'a Store,
    caller: &Client<'_>,
    path: &Path,
    params: &Params,
    exists: &mut Option<bool>,
) -> Result<(FileOrDir<'a>, ListingOptions), Error> {
    let rights = caller.may_read(store, params.recursive)?;
    if store.is_incomplete() {
        return Err(unavailable(Unavailable::Incomplete));
    }
    // If `recursive`, everything below the path is readable. Otherwise each child is checked.
    let child_rights = (!params.recursive && !rights.is_root()).then(|| rights.into_owned());
    let at = revision_to_read(store, params.revision)?;
    let found = View::new(store, at).find(path);
    *exists = Some(found.is_ok());
    let found = found.map_err(|refusal| Error::of_store(&refusal, store.revision().get()))?;
    let guest = GuestScope::of(store, &caller.requester);
    if guest.as_ref().is_some_and(|guest| !guest.shows(path.as_bytes(), found)) {
        return Err(Error::unauthorized());
    }
    let last =
        if params.sorted { None } else { listing::oldest_last(store, path, at, guest.clone()) };
    Ok((found, ListingOptions { at, recursive: params.recursive, child_rights, last, guest }))
}

/// Returns the revision to read. If `requested` is 0, that is the latest one.
fn revision_to_read(store: &Store, requested: u64) -> Result<Revision, Error> {
    let current = store.revision();
    match requested {
        0 => Ok(current),
        requested if requested > current.get() => {
            let cause = "invalid value for \"revision\"";
            Err(Error::of_request(Code::IndexNotANumber, cause))
        }
        requested if requested < store.oldest().get() => {
            let outdated = tree::Refusal::Outdated { oldest: store.oldest(), requested };
            Err(Error::of_store(&outdated, current.get()))
        }
        requested => Ok(Revision::new(requested)),
    }
}

fn unreadable(error: ReadError) -> Error {
    match error {
        ReadError::Value(ValueError::NoMemory(refusal)) => unavailable(refusal.into()),
        // `Reader::read` loads such a value, so this is not expected. Nothing was done.
        ReadError::Value(ValueError::NotResident(_)) => unavailable(Unavailable::TooManyRequests),
        ReadError::Value(ValueError::Corrupt(_)) | ReadError::Refused(_) => {
            Error::of_request(Code::RaftInternal, format!("quorate: {error}"))
        }
    }
}
