//! gRPC's server reflection, with which tools such as grpcurl need no `.proto` files.
//!
//! It returns only the descriptors that every copy of this program has, so it needs no login. It is
//! not a [`Method`]: the metrics have no series for it, and it does not list itself. Its messages
//! are declared here, with only the fields that we use. They are the same in v1 and v1alpha.
//!
//! Source: the gRPC Server Reflection Protocol.

use std::sync::{Arc, LazyLock};

use axum_core::body::Body;
use futures_util::{TryStreamExt as _, stream};
use http::{HeaderValue, Request, Response};
use prost::Message;
use prost_reflect::FileDescriptor;
use quorate_net::memory::CallMemory;
use quorate_node::metrics::{Call, Metrics};
use quorate_proto::method::{HealthMethod, Method, UnaryMethod};
use tonic::{Code, Status};

use super::Api;
use super::descriptors::DESCRIPTOR_POOL;
use super::messages::{self, Messages, RequestBody};

pub(super) const PATHS: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
/// A request has only a host and one name.
const MAX_REQUEST_BYTES: usize = 1 << 10;
/// Reflection is admitted and traced as this method, which is also public and reads no keys.
const HEALTH_CHECK: Method = Method::Unary(UnaryMethod::Health(HealthMethod::Check));
/// Takes the counts of these calls, so that the member does not report them as health checks.
static UNREPORTED: LazyLock<Arc<Metrics>> = LazyLock::new(Arc::default);

#[derive(Message)]
struct ReflectionRequest {
    #[prost(string, optional, tag = "3")]
    file_by_filename: Option<String>,
    #[prost(string, optional, tag = "4")]
    file_containing_symbol: Option<String>,
    #[prost(string, optional, tag = "7")]
    list_services: Option<String>,
}

#[derive(Message)]
struct ReflectionResponse {
    #[prost(message, optional, tag = "2")]
    original_request: Option<ReflectionRequest>,
    #[prost(message, optional, tag = "4")]
    files: Option<EncodedList>,
    #[prost(message, optional, tag = "6")]
    services: Option<EncodedList>,
    #[prost(message, optional, tag = "7")]
    error: Option<ErrorResponse>,
}

/// A `FileDescriptorResponse` or a `ListServiceResponse`: each is a list of encoded messages.
#[derive(Message)]
struct EncodedList(#[prost(bytes = "vec", repeated, tag = "1")] Vec<Vec<u8>>);

#[derive(Message)]
struct ErrorResponse {
    /// A gRPC status code.
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

impl Api {
    /// Serves a call to one of [`PATHS`].
    pub(super) fn reflect(
        &self,
        memory: &CallMemory<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
        let admitted = self.admit(HEALTH_CHECK, header, request.extensions().get())?;
        let call = Call::begin(UNREPORTED.clone(), HEALTH_CHECK, admitted.span);
        let body = RequestBody { body: request.into_body(), encoding: admitted.encoding };
        // No request is long enough to need a login.
        let admit_long = Box::new(|_: &mut std::task::Context<'_>| Ok(()));
        let mut requests = Messages::new(memory, body, MAX_REQUEST_BYTES, &call, admit_long);
        let requests = stream::poll_fn(move |context| requests.poll_next(context));
        let responses = messages::framed(requests.map_ok(response));
        // Not `Continuous`: a response has tens of KiB, so it must wait for room.
        Ok(messages::respond(call, self.interrupt(admitted.needs_leader, false), responses))
    }
}

fn response(request: ReflectionRequest) -> ReflectionResponse {
    let mut response = ReflectionResponse::default();
    let symbol = request.file_containing_symbol.as_deref().unwrap_or_default();
    // Each file has a package of its own. The client looks the symbol up in the file.
    let file = DESCRIPTOR_POOL.files().find(|file| {
        request.file_by_filename.as_deref() == Some(file.name())
            || symbol.starts_with(&format!("{}.", file.package_name()))
    });
    if request.list_services.is_some() {
        let services = Method::ALL.into_iter().map(Method::service);
        // A `String` is encoded as field 1 of a message, like the name in a `ServiceResponse`.
        let mut services: Vec<_> = services.map(|name| name.to_owned().encode_to_vec()).collect();
        services.dedup();
        response.services = Some(EncodedList(services));
    } else if let Some(file) = file {
        add_with_imports(&file, &mut response.files.get_or_insert_default().0);
    } else {
        // Also the response to a request for extensions, because no message has any.
        response.error =
            Some(ErrorResponse { code: Code::NotFound.into(), message: "not found".to_owned() });
    }
    ReflectionResponse { original_request: Some(request), ..response }
}

fn add_with_imports(file: &FileDescriptor, files: &mut Vec<Vec<u8>>) {
    let encoded = file.encode_to_vec();
    if !files.contains(&encoded) {
        files.push(encoded);
        file.dependencies().for_each(|import| add_with_imports(&import, files));
    }
}
