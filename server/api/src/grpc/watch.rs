//! The Watch service: one stream with any number of watchers.
//!
//! [`quorate_stream`] decides what is sent, and explains how watches work. This module polls it
//! ([`stream`]) and writes its messages, so that an event with many watchers is encoded once
//! ([`super::event`]) and the responses of a stream are sent together ([`output`]).

mod output;
mod stream;

use std::sync::Arc;

use axum_core::body::Body;
use http::Response;
use quorate_net::memory::CallMemory;
use quorate_net::{Continuous, WakesItself};
use quorate_proto::etcdserverpb::WatchRequest;

use super::messages::Messages;
use super::{Api, unary};
use quorate_auth::Caller;
use quorate_node::metrics::{Call, Metrics};
use stream::WatchBody;
use tonic::Status;

impl Api {
    /// Serves a Watch call until `interrupt` resolves.
    pub(super) async fn watch(
        &self,
        memory: &CallMemory<'_>,
        call: Call<Arc<Metrics>>,
        caller: Caller,
        requests: Messages<WatchRequest>,
        interrupt: impl Future<Output = Status> + Send + 'static,
    ) -> Response<Body> {
        // Makes sure that this member knows the caller's token, even after a recent login at
        // another member. Permissions are checked for each watcher.
        let _ = self.requester(&caller).await;
        let stream =
            WatchBody::new(self.clone(), memory, call, caller, requests, Box::pin(interrupt));
        let mut response = unary::grpc(Body::new(stream));
        response.extensions_mut().insert(WakesItself);
        response.extensions_mut().insert(Continuous);
        response
    }
}
