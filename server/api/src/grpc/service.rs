//! Serves admitted calls: receives their requests, counts them, and passes them to their handlers.
//!
//! A call takes these steps, however it has arrived.
//!
//! 1. [`Api::admit`] checks its method and metadata.
//! 2. [`Api::unary`] receives its message and reserves memory for it, or [`Api::stream`] opens its
//!    streams.
//! 3. [`Api::authorize`] identifies its user and checks the declared permission.
//! 4. A `match` without a wildcard selects its handler.

use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::{HeaderValue, Request, Response};
use quorate_net::body::MAX_ANONYMOUS_BYTES;
use quorate_net::memory::{ALLOWANCE_BYTES, CallMemory, Purpose};
use quorate_net::{CallResponse, Continuous};
use tonic::{Code, Status};

use super::admission::Admitted;
use super::cluster::ClusterApi;
use super::descriptors::input;
use super::encoding::Encoding;
use super::maintenance::MaintenanceApi;
use super::messages::{self, Messages, RequestBody, Responses};
use super::mirror::MirrorApi;
use super::policy::{Effect, Permission, Policy};
use super::recipes::RecipeApi;
use super::resources::Resources;
use super::response::UnaryResponse;
use super::unary::{self, PREFIX_BYTES, decode};
use super::users::AuthApi;
use super::{Api, InspectHandler, health, limits, reflection, status, wire};
use crate::audit::Source;
use quorate_auth::Caller;
use quorate_node::Node;
use quorate_node::metrics::{Call, Metrics};
use quorate_node::{TimeoutCause, Unavailable};
use quorate_proto::method::{Kind, Method, StreamMethod, UnaryMethod};

/// A request of up to this many bytes is decoded without counting its elements.
const SHORT_REQUEST_BYTES: usize = 1 << 10;

/// The body of a unary call: one message with its prefix.
pub(crate) enum Payload {
    /// It arrived in one piece, like that of nearly every call.
    Received(Bytes),
    Arriving(Body),
}

impl Api {
    /// Creates the v3 API of a member. `progress_interval` is etcd's
    /// `watch-progress-notify-interval`.
    pub fn new(node: Node, progress_interval: Duration) -> Self {
        Self {
            receive_bytes: limits::receive_bytes(node.config()),
            resources: Arc::new(Resources::new(node.member_id())),
            node,
            source: Source::Grpc,
            progress_interval,
            range_limits: Default::default(),
            inspect: |_, _, _, _, _| {
                Box::pin(async { Err(Status::unimplemented("this server has no Inspect service")) })
            },
        }
    }

    /// Adds the Inspect service. Without it, its calls fail with `Unimplemented`.
    #[must_use]
    pub fn with_inspect(mut self, inspect: InspectHandler) -> Self {
        self.inspect = inspect;
        self
    }

    /// Sets the largest range response, in keys and bytes, that is sent as a whole. Larger ones are
    /// sent in pieces.
    #[must_use]
    pub fn with_unsplit_range_limits(mut self, keys: usize, bytes: usize) -> Self {
        self.range_limits = quorate_node::RangeLimits { keys, bytes };
        self
    }

    /// The same API for calls from another source.
    pub(crate) fn with_source(&self, source: Source) -> Self {
        Self { source, ..self.clone() }
    }

    /// Serves a gRPC request.
    pub async fn respond(&self, memory: &CallMemory<'_>, request: Request<Body>) -> Response<Body> {
        match Method::find(request.uri().path()) {
            Some(method) => self.serve(memory, method, request).await,
            None if reflection::PATHS.contains(&request.uri().path()) => {
                self.reflect(memory, request).unwrap_or_else(Status::into_http)
            }
            None => status::unknown_path(request.uri().path()).into_http(),
        }
    }

    /// Serves a call of `method`. Ignores the request's path.
    pub(crate) async fn serve(
        &self,
        memory: &CallMemory<'_>,
        method: Method,
        request: Request<Body>,
    ) -> Response<Body> {
        let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
        let admitted = match self.admit(method, header, request.extensions().get()) {
            Ok(admitted) => admitted,
            Err(status) => return status.into_http(),
        };
        if self.node.logins().identities().is_enabled() {
            // Before the body arrives, so that its memory counts for this user.
            self.node.logins().note_user(&admitted.caller).await;
        }
        match method {
            // Boxed to keep the future of the frequent calls small.
            Method::Stream(method) => {
                Box::pin(self.stream(memory, method, admitted, request)).await
            }
            Method::Unary(method) => {
                let payload = Payload::Arriving(request.into_body());
                match self.unary(memory, method, admitted, payload).await {
                    CallResponse::Message(message) => unary::respond(message),
                    CallResponse::Http(response) => response,
                }
            }
        }
    }

    /// Serves a unary call.
    pub(crate) async fn unary(
        &self,
        memory: &CallMemory<'_>,
        method: UnaryMethod,
        admitted: Admitted,
        payload: Payload,
    ) -> CallResponse {
        let metrics = self.node.metrics();
        let caller = &admitted.caller;
        let call = Call::begin(&**metrics, Method::Unary(method), admitted.span);
        let result = match self
            .receive(memory, call.method, caller, payload, admitted.encoding)
            .await
        {
            Ok(message) => {
                metrics.received_bytes.add(message.len() as u64);
                // Boxed to keep the future of the frequent calls small.
                match (&call.span, admitted.needs_leader) {
                    (None, false) => self.execute(memory, method, caller, message).await,
                    (Some(span), false) => {
                        Box::pin(span.run(self.execute(memory, method, caller, message))).await
                    }
                    (None, true) => {
                        Box::pin(execute_with_leader(self, memory, method, caller, message)).await
                    }
                    (Some(span), true) => {
                        Box::pin(
                            span.run(execute_with_leader(self, memory, method, caller, message)),
                        )
                        .await
                    }
                }
            }
            Err(status) => Err(status),
        };
        match result {
            Ok(UnaryResponse::Buffered(message)) => {
                let bytes = message.len() - PREFIX_BYTES;
                metrics.sent_bytes.add(bytes as u64);
                self.end_unary(call, Code::Ok);
                CallResponse::Message(message)
            }
            Ok(UnaryResponse::Pieces(listing)) => {
                // The body outlives this function, and records the call's metrics when it ends.
                let call = call.handed_to(metrics.clone());
                CallResponse::Http(unary::grpc(listing.into_body(call)))
            }
            Err(status) => {
                self.end_unary(call, status.code());
                CallResponse::Http(status.into_http())
            }
        }
    }

    /// Returns the message of a call that has one, without its prefix.
    async fn receive(
        &self,
        memory: &CallMemory<'_>,
        method: Method,
        caller: &Caller,
        payload: Payload,
        encoding: Encoding,
    ) -> Result<Bytes, Status> {
        let limit = self.max_request_bytes(method);
        let received = match payload {
            Payload::Received(received) => received,
            Payload::Arriving(body) => {
                // Passed as a callback, so that short messages do not pay for an extra permission
                // check.
                let admit_long = move || self.admit_long(method, caller).boxed();
                unary::receive(memory, body, limit, admit_long).await?
            }
        };
        let is_compressed = unary::is_compressed(&received);
        let mut message = unary::message(received, limit)?;
        if is_compressed {
            // Boxed to keep the future of the frequent calls small.
            let admit_long = self.admit_long(method, caller).boxed();
            message = encoding
                .decompress(memory, Purpose::Input, message, limit, admit_long)
                .boxed()
                .await?;
        }
        if message.len() > SHORT_REQUEST_BYTES {
            // Boxed to keep the future of the frequent calls small.
            Box::pin(self.reserve_for_decoding(memory, method, caller, &message)).await?;
        }
        Ok(message)
    }

    /// Waits for the memory of the decoded request, and of the command that it may become.
    async fn reserve_for_decoding(
        &self,
        memory: &CallMemory<'_>,
        method: Method,
        caller: &Caller,
        message: &[u8],
    ) -> Result<(), Status> {
        // The command's buffer may double at its end. A lock's name is in each operation of several
        // transactions.
        let is_recipe =
            matches!(method, Method::Unary(UnaryMethod::Lock(_) | UnaryMethod::Election(_)));
        let key_copies = if is_recipe { 12 } else { 3 };
        let message_copies = if is_recipe { 5 } else { 3 };
        let element_bytes = wire::element_bytes(input(method), message, key_copies);
        let mut bytes = element_bytes + message_copies * message.len() as u64;
        if self.is_audited(method) {
            // The audit entry decodes it again.
            bytes *= 2;
        }
        // The sender of a longer message was checked before that was read.
        if bytes > ALLOWANCE_BYTES && message.len() <= MAX_ANONYMOUS_BYTES {
            self.admit_long(method, caller).await?;
        }
        memory.reserve(bytes).await.map_err(status::no_memory)
    }

    /// Counts a call, and logs it if it was slow.
    fn end_unary(&self, call: Call<&Metrics>, code: Code) {
        let method = call.method;
        let duration = call.end(code);
        if !Policy::of(method).may_wait {
            self.node.slow_requests().report_if_slow(method.name(), duration);
        }
    }

    async fn execute(
        &self,
        memory: &CallMemory<'_>,
        method: UnaryMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        if self.is_audited(Method::Unary(method)) {
            // Boxed to keep the future of the frequent calls small.
            return Box::pin(self.execute_audited(memory, method, caller, message)).await;
        }
        self.dispatch(memory, method, caller, message).await
    }

    /// Checks the permission of a unary call, and passes it to the module of its service.
    pub(super) async fn dispatch(
        &self,
        memory: &CallMemory<'_>,
        method: UnaryMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        let requester = match self.authorize(Method::Unary(method), caller).await {
            Ok(requester) => requester,
            Err(status) => {
                let method = Method::Unary(method);
                Box::pin(self.audit_unauthorized(method, caller, message, &status)).await;
                return Err(status);
            }
        };
        // All but KV are boxed, to keep the future of the frequent calls small.
        let response = match method {
            UnaryMethod::Kv(method) => return self.kv(memory, method, requester, message).await,
            UnaryMethod::Lease(method) => self.lease(memory, method, &requester, message).boxed(),
            UnaryMethod::Cluster(method) => {
                ClusterApi { api: self }.cluster(method, &requester, message).boxed()
            }
            UnaryMethod::Maintenance(method) => MaintenanceApi { api: self, memory }
                .maintenance(method, &requester, message)
                .boxed(),
            UnaryMethod::Inspect(method) => {
                (self.inspect)(self, memory, method, &requester, message)
            }
            // These wait before they read or write, and then identify the caller again.
            UnaryMethod::Auth(method) => {
                AuthApi { api: self, memory }.auth(method, caller, message).boxed()
            }
            UnaryMethod::Mirror(method) => {
                MirrorApi { api: self, memory }.mirror(method, caller, message).boxed()
            }
            UnaryMethod::Lock(method) => {
                RecipeApi::new(self).lock(memory, method, caller, message).boxed()
            }
            UnaryMethod::Election(method) => {
                RecipeApi::new(self).election(memory, method, caller, message).boxed()
            }
            UnaryMethod::Health(method) => {
                return self.health(method, message).map(UnaryResponse::Buffered);
            }
        };
        response.await.map(UnaryResponse::Buffered)
    }

    /// Serves a streaming call.
    async fn stream(
        &self,
        memory: &CallMemory<'_>,
        method: StreamMethod,
        admitted: Admitted,
        request: Request<Body>,
    ) -> Response<Body> {
        let body = RequestBody { body: request.into_body(), encoding: admitted.encoding };
        let metrics = self.node.metrics().clone();
        let call = Call::begin(metrics, Method::Stream(method), admitted.span);
        let needs_apply = Policy::of(Method::Stream(method)).needs_apply;
        let interrupt = self.interrupt(admitted.needs_leader, needs_apply);
        let caller = admitted.caller;
        let mut interrupt = Box::pin(interrupt);
        // Watches and keep-alives check permissions per message. The other streams have a single
        // request, which `request` receives first.
        let responses = match method {
            StreamMethod::Watch => {
                let requests = self.messages(memory, &caller, body, &call);
                return self.watch(memory, call, caller, requests, interrupt).await;
            }
            StreamMethod::LeaseKeepAlive => {
                let requests = self.messages(memory, &caller, body, &call);
                messages::await_first(self.keep_alives(caller, requests), &mut interrupt).await
            }
            StreamMethod::KvRangeStream => {
                let request = self.request(memory, &caller, body, &call);
                request.and_then(|request| self.range_stream(memory, &caller, request)).await
            }
            StreamMethod::MaintenanceSnapshot => {
                let request = self.request(memory, &caller, body, &call);
                let maintenance = MaintenanceApi { api: self, memory };
                request.and_then(|()| maintenance.snapshot(&caller)).await
            }
            StreamMethod::ElectionObserve => {
                let request = self.request(memory, &caller, body, &call);
                request
                    .and_then(|request| RecipeApi::new(self).observe(memory, &caller, request))
                    .and_then(|responses| messages::await_first(responses, &mut interrupt))
                    .await
            }
            StreamMethod::HealthWatch => {
                let request = self.request(memory, &caller, body, &call).await;
                request.map(|request| health::watch(self.node.clone(), request))
            }
        };
        respond_with(call, interrupt, responses)
    }

    /// Returns the requests of a call that has several.
    fn messages<Q: prost::Message + Default>(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        body: RequestBody,
        call: &Call<Arc<Metrics>>,
    ) -> Messages<Q> {
        let api = self.clone();
        let caller = caller.clone();
        let admit_long =
            Box::new(move |context: &mut Context<'_>| api.check_login(context, &caller));
        let limit = self.max_request_bytes(call.method);
        Messages::new(memory, body, limit, call, admit_long)
    }

    /// Returns the request of a streaming call that has only one, and checks the permission.
    async fn request<Q: prost::Message + Default>(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        RequestBody { body, encoding }: RequestBody,
        call: &Call<Arc<Metrics>>,
    ) -> Result<Q, Status> {
        let message = self.receive(memory, call.method, caller, Payload::Arriving(body), encoding);
        let message = message.await?;
        call.metrics.received(call.method, message.len());
        // Not earlier: a client can delay its request until it has lost the permission. A stream
        // that needs rights for keys reports a refusal in its responses, as in etcd.
        if Policy::of(call.method).permission != Permission::Keys
            && let Err(status) = self.authorize(call.method, caller).await
        {
            self.audit_unread(call.method, caller, &status).await;
            return Err(status);
        }
        decode(message)
    }
}

/// Executes a unary call that requires a leader. It fails once this member has lost its leader.
async fn execute_with_leader(
    api: &Api,
    memory: &CallMemory<'_>,
    method: UnaryMethod,
    caller: &Caller,
    message: Bytes,
) -> Result<UnaryResponse, Status> {
    let cluster = api.node.cluster();
    let error = match Policy::of(Method::Unary(method)).effect {
        Effect::Read => Unavailable::NoLeader,
        Effect::Other => {
            // A write that waits here is certainly not executed if the election fails.
            cluster.wait_for_election().await.map_err(status::unavailable)?;
            // From now on a leader may have it, and clients would repeat it after `no leader`.
            Unavailable::TimedOut(TimeoutCause::LeaderLost)
        }
    };
    let leader_loss = cluster.isolated(|raft| raft.lacks_leader().then_some(()));
    tokio::select! {
        biased;
        response = api.execute(memory, method, caller, message) => response,
        () = leader_loss => Err(status::unavailable(error)),
    }
}

/// Returns the response of a streaming call, which ends early if `interrupt` resolves.
fn respond_with(
    call: Call<Arc<Metrics>>,
    interrupt: impl Future<Output = Status> + Send + 'static,
    responses: Result<Responses, Status>,
) -> Response<Body> {
    let responses = match responses {
        Ok(responses) => responses,
        Err(status) => {
            call.end(status.code());
            return status.into_http();
        }
    };
    let is_bidirectional = call.method.kind() == Kind::BidiStream;
    let mut response = messages::respond(call, interrupt, responses);
    if is_bidirectional {
        response.extensions_mut().insert(Continuous);
    }
    response
}
