//! The JSON gateway: v3 calls as JSON over HTTP POST, in the format of etcd 3.7.
//!
//! Defines the conversion between JSON and protobuf by message descriptors, the HTTP statuses, and
//! the JSON lines for streams. Does not interpret calls, but passes them as gRPC messages to the
//! same [`Api`] that gRPC clients use. The [`Policy`] of a method has its paths.
//!
//! GATEWAY-1: each message of a stream is one frame of the response's body, and so exactly one
//!     chunk over HTTP/1.1, however long it is. etcd3gw parses each chunk as one JSON value.
//!
//! Source: docs/spec/v3-api.md §1.1, §1.3, §1.4; testdata/conformance/v3.json has recorded answers.

mod call;
mod decode;
mod encode;
mod long;
mod requests;
mod scalar;
mod scan;
mod upgrade;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::LazyLock;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Request, Response, StatusCode};
#[cfg(fuzzing)]
use prost_reflect::DynamicMessage;
use prost_reflect::MessageDescriptor;
use quorate_proto::Reason;
use quorate_proto::method::{Kind, Method};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::audit::Source;
use crate::grpc::{Api, Effect, Policy, caller, descriptor};
use crate::web::response::json_only;
use crate::web::with_reason;
use call::Replies;
use encode::{encode, error_body, line};
use quorate_net::memory::CallMemory;
#[cfg(fuzzing)]
use quorate_net::memory::Purpose;
use quorate_net::tls::ClientCertificate;
use requests::Requests;
#[cfg(fuzzing)]
use scan::{Next, Reader};

/// Limits of a range response that is converted at once. That takes about 1 ms.
const MAX_UNSPLIT_KEYS: usize = 512;
const MAX_UNSPLIT_BYTES: usize = 128 << 10;
const METADATA: &str = "grpc-metadata-";

/// The method at a path, and the descriptors of its messages.
struct Route {
    method: Method,
    input: MessageDescriptor,
    output: MessageDescriptor,
}

/// The routes, by their paths after `/v3/`.
static ROUTES: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let routes = Method::ALL.into_iter().flat_map(|method| {
        Policy::of(method).paths.iter().map(move |path| {
            let descriptor = descriptor(method);
            let input = descriptor.input();
            let output = descriptor.output();
            let route = Route { method, input, output };
            (*path, route)
        })
    });
    routes.collect()
});

/// Returns the part of a path after the gateway's prefix, if it has one.
fn strip_prefix(path: &[u8]) -> Option<&[u8]> {
    path.strip_prefix(b"/v3/").or_else(|| path.strip_prefix(b"/v3beta/"))
}

fn route(path: &[u8]) -> Option<&'static Route> {
    ROUTES.get(std::str::from_utf8(strip_prefix(path)?).ok()?)
}

/// Whether the gateway serves requests to a path.
pub(crate) fn serves(path: &[u8]) -> bool {
    strip_prefix(path).is_some()
}

/// The method at a path.
pub(crate) fn method(path: &[u8]) -> Option<Method> {
    route(path).map(|route| route.method)
}

/// Whether a path names a method that only reads.
pub(crate) fn only_reads(path: &str) -> bool {
    route(path.as_bytes()).is_some_and(|route| Policy::of(route.method).effect == Effect::Read)
}

/// Decodes JSON, cut into pieces, as the request of one of the routes. Everything that the gateway
/// accepts must be a valid message for the services.
#[cfg(fuzzing)]
pub(crate) fn fuzz(pick: u8, piece: u8, text: &[u8]) {
    let method = descriptor(Method::ALL[usize::from(pick) % Method::ALL.len()]);
    let memory = CallMemory::for_member();
    let mut reader = Reader::new(memory.client(), Purpose::Input);
    let mut pieces = text.chunks(usize::from(piece).max(1));
    let mut ended = false;
    loop {
        match reader.next(&memory, ended) {
            Err(_) | Ok(Next::End) => return,
            Ok(Next::More) => match pieces.next() {
                Some(piece) => reader.push(piece, usize::MAX).expect("there is no pool"),
                None => ended = true,
            },
            Ok(Next::Value(value)) => {
                if let Ok(message) = decode::message(&value, &method.input(), usize::MAX) {
                    let message = &message[crate::grpc::PREFIX_BYTES..];
                    DynamicMessage::decode(method.input(), message).expect("a message");
                }
            }
        }
    }
}

/// The gateway in front of a member's services.
pub(crate) struct Gateway {
    pub(crate) api: Api,
}

impl Gateway {
    /// Serves the methods of `api` that have a path.
    pub(crate) fn new(api: Api) -> Self {
        let api = api.with_unsplit_range_limits(MAX_UNSPLIT_KEYS, MAX_UNSPLIT_BYTES);
        Self { api }
    }

    /// Serves a request to one of the gateway's paths. `path` has been unescaped.
    pub(crate) async fn respond(
        &self,
        memory: &CallMemory<'_>,
        path: &[u8],
        request: &mut Request<Body>,
        source: Source,
    ) -> Response<Body> {
        let Some(route) = route(path) else {
            return refused(&Status::not_found("Not Found"));
        };
        if *request.method() != http::Method::POST {
            return refused(&Status::unimplemented("Method Not Allowed"));
        }
        let is_change = source == Source::ConsoleChange;
        // As in etcd, a certificate names no user in the gateway, but it does in the console.
        let certificate = if source == Source::Gateway { None } else { request.extensions().get() };
        let mut call = Call {
            api: self.api.with_source(source),
            memory: memory.with_conversion(),
            certificate: certificate.cloned(),
            route,
            request,
        };
        let response = match route.method {
            Method::Unary(_) => call.unary().await,
            // CONSOLE-3: the console's changes are audited only on the unary path.
            Method::Stream(_) if is_change => {
                Err(Status::unimplemented("the console does not support streaming writes"))
            }
            Method::Stream(_) => call.stream().await,
        };
        response.unwrap_or_else(|status| refused(&status))
    }
}

/// One request to the gateway.
struct Call<'a> {
    api: Api,
    memory: CallMemory<'static>,
    certificate: Option<ClientCertificate>,
    route: &'static Route,
    request: &'a mut Request<Body>,
}

impl Call<'_> {
    async fn unary(&mut self) -> Result<Response<Body>, Status> {
        let deadline = deadline(self.request.headers())?;
        let message = self.single().await?;
        let mut replies = self.open(message.into(), deadline).await?;
        let empty = || Status::internal("the call returned no response");
        let first = replies.part().await?.ok_or_else(empty)?;
        // The call's status follows its message, and determines the HTTP status.
        let body = match replies.part().await? {
            None => Body::from(encode(&self.memory, &self.route.output, &first)),
            Some(second) => long::body(&self.memory, [first, second], replies, &self.route.output),
        };
        Ok(json_only(StatusCode::OK, body))
    }

    /// Sends no response header before the first reply, which determines the HTTP status.
    async fn stream(&mut self) -> Result<Response<Body>, Status> {
        let deadline = deadline(self.request.headers())?;
        // Watches and keep-alives keep reading requests while they send responses.
        let body = if self.route.method.kind() == Kind::BidiStream {
            Body::from_stream(self.requests().into_stream())
        } else {
            self.single().await?.into()
        };
        let opened = self.open(body, deadline).await;
        let mut replies: Pin<Box<dyn Stream<Item = _> + Send>> = match opened {
            // A failure to open is sent as a stream's error line, like any later error.
            Err(status) => Box::pin(stream::iter([Err(status)])),
            Ok(replies) => {
                let replies = stream::unfold(Some(replies), |replies| async {
                    let mut replies = replies?;
                    let reply = replies.next().await?;
                    // Nothing follows an error.
                    let rest = reply.is_ok().then_some(replies);
                    Some((reply, rest))
                });
                // A stream without any reply is polled again after its end.
                Box::pin(replies.fuse())
            }
        };
        let first = replies.next().await;
        let (status, reason) = match &first {
            Some(Err(status)) => (http_status(status.code()), Reason::of_status(status)),
            Some(Ok(_)) | None => (StatusCode::OK, None),
        };
        let replies = stream::iter(first).chain(replies);
        let output = self.route.output.clone();
        let memory = self.memory.share();
        let lines = replies.map(move |reply| Ok::<_, !>(line(&memory, &output, reply.as_deref())));
        let response = json_only(status, Body::from_stream(lines));
        Ok(with_reason(response, reason))
    }

    async fn open(&mut self, body: Body, deadline: Option<Instant>) -> Result<Replies, Status> {
        let mut request = Request::new(body);
        *request.headers_mut() = metadata(self.request.headers());
        if let Some(certificate) = &self.certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        Replies::open(&self.api, &self.memory, self.route.method, request, deadline).await
    }

    /// Takes the body of a request.
    fn requests(&mut self) -> Requests {
        let metadata = metadata(self.request.headers());
        let header = |name: &str| metadata.get(name).map(HeaderValue::as_bytes);
        let caller = caller(header, self.certificate.as_ref());
        let body = std::mem::take(self.request.body_mut());
        let Route { method, input, .. } = self.route;
        Requests::new(self.api.clone(), &self.memory, *method, input, caller, body)
    }

    /// The single message of a request, framed for gRPC.
    async fn single(&mut self) -> Result<Bytes, Status> {
        let mut requests = self.requests();
        let message = requests.single().await;
        // Hand a rejected body back to the router, which drains it or closes the connection.
        *self.request.body_mut() = requests.into_unwanted_body();
        message
    }
}

/// Returns the headers that are metadata of the call. Names that gRPC reserves (`grpc-*`) are
/// dropped.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let inner = name.as_str().strip_prefix(METADATA);
        let inner = inner.filter(|name| !name.starts_with("grpc-"));
        if let Some(Ok(name)) = inner.map(|name| HeaderName::from_bytes(name.as_bytes())) {
            metadata.append(name, value.clone());
        }
    }
    // These headers are also accepted without the `Grpc-Metadata-` prefix.
    for name in ["authorization", "traceparent", "tracestate"] {
        if let Some(value) = headers.get(name) {
            metadata.insert(name, value.clone());
        }
    }
    metadata
}

/// The deadline from `Grpc-Timeout`, which is a number and a unit.
fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(value) = headers.get("grpc-timeout") else {
        return Ok(None);
    };
    let Some(timeout) = quorate_net::parse_grpc_timeout(value.as_bytes()) else {
        let text = String::from_utf8_lossy(value.as_bytes());
        return Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}")));
    };
    // A timeout beyond the range of the clock counts as none.
    Ok(Instant::now().checked_add(timeout))
}

fn refused(status: &Status) -> Response<Body> {
    let response = json_only(http_status(status.code()), error_body(status));
    with_reason(response, Reason::of_status(status))
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // "Client Closed Request", for which `http` has no constant.
        Code::Cancelled => StatusCode::from_u16(499).expect("three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
