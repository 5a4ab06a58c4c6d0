//! Enforces a tenant's limits on the requests of its connections, in all APIs.
//!
//! A request is admitted before its API sees it. Its bytes and those of its response are counted
//! as they pass, and a response in several pieces is slowed: a long list, a snapshot or a watch.
//! `quorate_node::Account` decides.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorate_net::body::OverBudget;
use quorate_net::{CONNECTION, CallResponse, OpenConnection};
use quorate_node::{Account, OpenRequest, Rate, RateLimiter, Unavailable};
use quorate_proto::method::{Method, StreamMethod};
use quorate_store::tenant::Limit;

use crate::grpc::status;
use crate::{gateway, v2, web};

/// Delay of a refusal. A client that retries at once would otherwise keep the member busy.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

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

    /// Returns the response to a request that a limit has refused.
    pub(super) async fn refuse(self, refusal: Unavailable) -> Response<Body> {
        tokio::time::sleep(REFUSAL_DELAY).await;
        if matches!(refusal, Unavailable::Exceeded(Limit::Connections, _)) {
            let _ = CONNECTION.try_with(OpenConnection::drain);
        }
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
    account: &Arc<Account>,
    format: Format,
    request: Request<Body>,
    respond: impl FnOnce(Request<Body>) -> F,
) -> Response<Body> {
    let method = match format {
        Format::Grpc => Method::find(request.uri().path()),
        Format::Gateway => gateway::method(request.uri().path()),
        Format::V2 | Format::Text => None,
    };
    let is_keep_alive = method == Some(Method::Stream(StreamMethod::LeaseKeepAlive));
    let headers = request.headers().iter();
    let head_bytes = headers.map(|(name, value)| name.as_str().len() + value.len());
    let target = request.uri().path_and_query();
    let head_bytes = head_bytes.sum::<usize>() + target.map_or(0, |it| it.as_str().len());
    let open = match account.begin_request(is_keep_alive, head_bytes) {
        Ok(open) => Arc::new(open),
        Err(refusal) => {
            drop(request);
            return format.refuse(refusal).await;
        }
    };
    open.wait().await;
    // The messages of a keep-alive stream have a limit of their own (USAGE-2).
    let charge = match method {
        Some(Method::Stream(StreamMethod::LeaseKeepAlive)) => Charge::Nothing,
        Some(Method::Stream(StreamMethod::Watch)) => Charge::Count,
        _ => Charge::Keep,
    };
    let request = request.map(|body| Metered::wrap(body, open.clone(), charge));
    let charge = match is_keep_alive {
        true => Charge::Nothing,
        false => Charge::slow(account),
    };
    let response = respond(request).await;
    response.map(|body| Metered::wrap(body, open, charge))
}

/// Counts the response to a unary call whose request was counted.
pub(super) fn finish_call(
    account: &Arc<Account>,
    open: OpenRequest,
    response: CallResponse,
) -> CallResponse {
    match response {
        CallResponse::Message(message) => {
            open.charge(message.len());
            CallResponse::Message(message)
        }
        CallResponse::Http(response) => {
            let charge = Charge::slow(account);
            CallResponse::Http(response.map(|body| Metered::wrap(body, Arc::new(open), charge)))
        }
    }
}

/// What happens to the bytes of a body.
enum Charge {
    Nothing,
    Count,
    /// They are counted, and may stay in memory until the request ends.
    Keep,
    Slow(RateLimiter),
}

impl Charge {
    fn slow(account: &Arc<Account>) -> Self {
        Self::Slow(RateLimiter::new(account.clone(), Rate::Bytes))
    }
}

/// A body that keeps its request open.
struct Metered {
    body: Body,
    open: Arc<OpenRequest>,
    charge: Charge,
}

impl Metered {
    fn wrap(body: Body, open: Arc<OpenRequest>, charge: Charge) -> Body {
        Body::new(Self { body, open, charge })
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
        if let Charge::Slow(limiter) = &mut this.charge {
            ready!(limiter.poll_ready(context));
        }
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            match &mut this.charge {
                Charge::Nothing => {}
                Charge::Count => this.open.charge(data.len()),
                Charge::Keep => {
                    this.open.charge(data.len());
                    this.open.keep(data.len()).map_err(|_| OverBudget)?;
                }
                Charge::Slow(limiter) => limiter.charge(data.len()),
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(axum_core::Error::into_inner)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
