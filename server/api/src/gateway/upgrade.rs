//! The handshake for a call over WebSocket. `quorate_net::websocket` carries the call.
//!
//! A page cannot set headers on a WebSocket, so etcd takes its token from a subprotocol or a
//! cookie.

use axum_core::body::Body;
use http::header::{AUTHORIZATION, COOKIE, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue, Request, Response};
use quorate_net::body::MAX_ANONYMOUS_BYTES;
use quorate_net::websocket::{self, Call};
use quorate_proto::method::Kind;

use super::requests::JSON_FACTOR;
use super::{Gateway, metadata, route};
use crate::grpc::caller;
use crate::{AllowList, origin};

impl Gateway {
    /// Answers a request for a WebSocket at one of the gateway's paths, which has been unescaped.
    pub(crate) async fn upgrade(
        &self,
        path: &[u8],
        request: &mut Request<Body>,
        cors: &AllowList,
    ) -> Response<Body> {
        // Python's websocket-client sends the server's own origin.
        let is_library = !origin::is_foreign(request) && !origin::may_be_link(request.headers());
        let mut head = std::mem::take(request).map(drop);
        let bearer = list(head.headers(), SEC_WEBSOCKET_PROTOCOL.as_str(), ',');
        let bearer = bearer.skip_while(|item| *item != "Bearer").nth(1);
        let has_bearer = bearer.is_some();
        let token = cookie(head.headers(), cors, is_library).or(bearer);
        let token = token.and_then(|token| token.parse().ok());
        if let Some(token) = token {
            head.headers_mut().insert(AUTHORIZATION, token);
        }
        let mut call =
            Call { head, has_many_messages: false, max_message_bytes: MAX_ANONYMOUS_BYTES };
        if let Some(method) = route(path).map(|route| route.method) {
            let metadata = metadata(call.head.headers());
            let caller = caller(|name| metadata.get(name).map(HeaderValue::as_bytes), None);
            call.has_many_messages = method.kind() == Kind::BidiStream;
            if self.api.admit_long(method, &caller).await.is_ok() {
                call.max_message_bytes = self.api.max_request_bytes(method) * JSON_FACTOR;
            }
        }
        let mut response = websocket::accept(call);
        if has_bearer {
            let protocol = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        response
    }
}

/// The token in the cookie. Browsers send it for any page, so `--cors` must name the page's origin.
fn cookie<'a>(headers: &'a HeaderMap, cors: &AllowList, is_library: bool) -> Option<&'a str> {
    let is_named = |origin| *cors != AllowList::All && cors.allows(origin);
    let token = list(headers, COOKIE.as_str(), ';').find_map(|item| item.strip_prefix("token="))?;
    (is_library || list(headers, ORIGIN.as_str(), ',').all(is_named)).then_some(token)
}

/// The items in all headers of a name. A value that is not text counts as one empty item.
fn list<'a>(
    headers: &'a HeaderMap,
    name: &str,
    separator: char,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name).into_iter().map(|value| value.to_str().unwrap_or_default());
    values.flat_map(move |value| value.split(separator)).map(str::trim)
}
