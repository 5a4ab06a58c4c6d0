//! The responses of the v2 API, with its headers.

use std::fmt::Display;
use std::io;

use axum_core::body::Body;
use futures_util::stream;
use http::header::HeaderValue;
use http::{Method, Response, StatusCode};
use quorate_node::Node;
use quorate_store::Revision;

use super::error::Error;

const JSON: &str = "application/json";

/// A response, independent of how it is sent.
pub(crate) struct KeysResponse {
    pub(crate) status: StatusCode,
    /// The body's content type.
    pub(super) kind: &'static str,
    index: u64,
    /// The committed index and the current term. Only successful responses have them.
    raft: Option<(u64, u64)>,
    pub(crate) body: Content,
}

pub(crate) enum Content {
    Buffered(Vec<u8>),
    Stream(Body),
}

impl KeysResponse {
    /// Passes the headers to `add_header`, in order.
    pub(crate) fn headers(
        &self,
        node: &Node,
        mut add_header: impl FnMut(&'static str, &dyn Display),
    ) {
        add_header("Content-Type", &self.kind);
        add_header("X-Etcd-Cluster-Id", &format_args!("{:x}", node.cluster_id()));
        add_header("X-Etcd-Index", &self.index);
        if let Some((index, term)) = &self.raft {
            add_header("X-Raft-Index", index);
            add_header("X-Raft-Term", term);
        }
    }

    /// Replaces the body by one that breaks the connection; see [`needs_disconnect`].
    pub(super) fn disconnecting(self) -> Self {
        let error = io::Error::from(io::ErrorKind::ConnectionAborted);
        let body = Body::from_stream(stream::iter([Err::<Vec<u8>, _>(error)]));
        Self { body: Content::Stream(body), ..self }
    }

    pub(super) fn into_response(self, node: &Node) -> Response<Body> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = self.status;
        self.headers(node, |name, value| {
            let value = HeaderValue::try_from(value.to_string());
            let value = value.expect("numbers and a media type are visible ASCII");
            response.headers_mut().insert(name, value);
        });
        *response.body_mut() = match self.body {
            Content::Buffered(bytes) => Body::from(bytes),
            Content::Stream(body) => body,
        };
        response
    }
}

/// Returns a successful response at `index`.
pub(super) fn found(
    node: &Node,
    status: StatusCode,
    index: Revision,
    body: Content,
) -> KeysResponse {
    let raft = node.cluster().status();
    KeysResponse {
        status,
        kind: JSON,
        index: index.get(),
        raft: Some((raft.committed, raft.term)),
        body,
    }
}

/// Whether a client tries another member only after a connection has failed. Patroni and
/// python-etcd do: after an error response, they would stay on a member that is cut off.
///
/// Source: Patroni 4.1.5, python-etcd 0.4.5.
pub(crate) fn needs_disconnect(user_agent: Option<&[u8]>) -> bool {
    let user_agent = user_agent.unwrap_or_default();
    user_agent.starts_with(b"Patroni/") || user_agent.starts_with(b"python-urllib3/")
}

/// Counts a failed request, and returns its response.
pub(super) fn failure(node: &Node, method: &Method, error: &Error) -> KeysResponse {
    let (status, _) = error.code.status_and_message();
    node.metrics().tree.failed(method.as_str(), status);
    KeysResponse {
        status: StatusCode::from_u16(status).expect("a constant of `Code`"),
        kind: JSON,
        index: error.index,
        raft: None,
        body: Content::Buffered(error.body()),
    }
}
