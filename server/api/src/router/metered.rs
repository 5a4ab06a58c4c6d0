//! Charges the requests of a tenant to its account, in all APIs.
//!
//! A request is admitted before its API sees it. Its bytes count as memory of the tenant until its
//! response ends, because a request that waits, such as a campaign, keeps its message.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorate_net::body::OverBudget;
use quorate_net::{CONNECTION, CallResponse};
use quorate_node::{Scope, Unavailable};
use quorate_proto::method::{Method, StreamMethod};
use quorate_scheduler::MemoryCharge;
use quorate_store::tenant::Limit;

use crate::grpc::status;
use crate::{gateway, v2, web};

/// Delay of a refusal. A client that retries at once would otherwise keep the member busy.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);
pub(super) const KEEP_ALIVE: Method = Method::Stream(StreamMethod::LeaseKeepAlive);

/// The API in whose format a request gets an error.
#[derive(Clone, Copy)]
pub(super) enum Format {
    Grpc,
    Gateway,
    V2,
    Text,
}

impl Format {
    pub(super) fn of(request: &Request<Body>, is_grpc: bool) -> Self {
        let path = request.uri().path();
        match path.strip_prefix("/ui").unwrap_or(path) {
            _ if is_grpc => Self::Grpc,
            path if gateway::serves(path.as_bytes()) => Self::Gateway,
            path if path.starts_with("/v2/") => Self::V2,
            _ => Self::Text,
        }
    }

    /// The v3 method that a request in this format calls.
    pub(super) fn method(self, request: &Request<Body>) -> Option<Method> {
        match self {
            Self::Grpc => Method::find(request.uri().path()),
            Self::Gateway => gateway::method(request.uri().path()),
            Self::V2 | Self::Text => None,
        }
    }

    /// Returns the response to a request that a limit has refused.
    pub(super) async fn refuse(self, refusal: Unavailable) -> Response<Body> {
        tokio::time::sleep(REFUSAL_DELAY).await;
        let is_excess = matches!(refusal, Unavailable::Exceeded(Limit::Connections, _));
        // Close a connection that the tenant has no slot for. Otherwise it would stay open without
        // counting against any limit.
        let _ = CONNECTION.try_with(|open| {
            if is_excess || open.account().is_none() {
                open.drain();
            }
        });
        let code = StatusCode::TOO_MANY_REQUESTS;
        match self {
            Self::Grpc => status::unavailable(refusal).into_http(),
            Self::Gateway => gateway::refused(&status::unavailable(refusal)),
            Self::V2 => v2::refused(code, refusal),
            Self::Text => web::text_response(code, format!("{refusal}\n")),
        }
    }
}

/// Passes a request to `respond`, unless a limit refuses it.
pub(super) async fn serve<F: Future<Output = Response<Body>>>(
    scope: &Arc<Scope>,
    format: Format,
    request: Request<Body>,
    respond: impl FnOnce(Request<Body>) -> F,
) -> Response<Body> {
    let method = format.method(&request);
    let is_keep_alive = method == Some(KEEP_ALIVE);
    let headers = request.headers().iter();
    let head_bytes = headers.map(|(name, value)| name.as_str().len() + value.len());
    let target = request.uri().path_and_query();
    let head_bytes = head_bytes.sum::<usize>() + target.map_or(0, |target| target.as_str().len());
    // The request body and the response body share the charge, and the last one releases it.
    let charge = match scope.meter.begin_request(is_keep_alive, head_bytes) {
        Ok(charge) => Arc::new(Mutex::new(charge)),
        Err(refusal) => {
            // Free the request before the delay, since its memory is not charged to anyone.
            drop(request);
            return format.refuse(refusal).await;
        }
    };
    // These two streams drop each message once they have handled it.
    let keeps_body = !is_keep_alive && method != Some(Method::Stream(StreamMethod::Watch));
    let request =
        request.map(|body| Metered::wrap(body, charge.clone(), keeps_body.then(|| scope.clone())));
    respond(request).await.map(|body| Metered::wrap(body, charge, None))
}

/// Keeps the charge of a unary call while its long response is sent.
pub(super) fn finish_call(charge: Option<MemoryCharge>, response: CallResponse) -> CallResponse {
    match (charge, response) {
        (Some(charge), CallResponse::Http(response)) => {
            let charge = Arc::new(Mutex::new(charge));
            CallResponse::Http(response.map(|body| Metered::wrap(body, charge, None)))
        }
        (_, response) => response,
    }
}

/// A body that keeps the charge of its request.
struct Metered {
    body: Body,
    charge: Arc<Mutex<MemoryCharge>>,
    /// Present if the bytes of the body are added to the charge.
    scope: Option<Arc<Scope>>,
}

impl Metered {
    fn wrap(body: Body, charge: Arc<Mutex<MemoryCharge>>, scope: Option<Arc<Scope>>) -> Body {
        Body::new(Self { body, charge, scope })
    }
}

impl HttpBody for Metered {
    type Data = Bytes;
    type Error = axum_core::BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
            && let Some(scope) = &this.scope
        {
            let mut charge = this.charge.lock().unwrap_or_else(PoisonError::into_inner);
            scope.meter.grow(&mut charge, data.len() as u64).map_err(|_| OverBudget)?;
        }
        // Unwrap the error, so that wrapping this body does not add another layer around it.
        Poll::Ready(frame.map(|frame| frame.map_err(axum_core::Error::into_inner)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
