//! The requests that a recovery sends to Kubernetes.

use std::time::Duration;

use serde_json::Value;

/// A connection to Kubernetes' API server.
pub trait ApiServer {
    /// Sends a request for a path, which may have a query, and returns the response's body.
    ///
    /// # Errors
    /// [`ApiError`].
    fn send(&mut self, path: &str, request: ApiRequest<'_>) -> Result<Value, ApiError>;

    /// Waits before a retry.
    fn sleep(&mut self, duration: Duration);
}

/// A method with its body.
#[derive(Clone, Copy, Debug)]
pub enum ApiRequest<'a> {
    /// GET.
    Get,
    /// POST.
    Create(&'a Value),
    /// PUT, which fails unless the object still has the body's `resourceVersion`.
    Replace(&'a Value),
}

/// A request has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// Determines what happens next.
    pub kind: ApiErrorKind,
    /// For the operator.
    pub message: String,
}

/// The cause of an [`ApiError`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ApiErrorKind {
    /// The object, its namespace or its resource does not exist.
    NotFound,
    /// The object exists already, or has changed: read it again.
    Conflict,
    /// A field has a value that is not allowed.
    Invalid,
    /// Any other refusal. Requests for other objects may succeed.
    Refused,
    /// There was no response, so a write may have happened. The recovery stops.
    Unreachable,
}

impl ApiError {
    pub(super) fn refused(message: impl Into<String>) -> Self {
        Self { kind: ApiErrorKind::Refused, message: message.into() }
    }

    /// Returns the message of an error that concerns only one request.
    pub(super) fn into_refusal(self) -> Result<String, Self> {
        if self.kind == ApiErrorKind::Unreachable { Err(self) } else { Ok(self.message) }
    }
}

/// Returns `None` if there is nothing at the path.
pub(super) fn get(server: &mut dyn ApiServer, path: &str) -> Result<Option<Value>, ApiError> {
    match server.send(path, ApiRequest::Get) {
        Err(error) if error.kind == ApiErrorKind::NotFound => Ok(None),
        response => response.map(Some),
    }
}

/// The path at which an `apiVersion` lists its resources.
pub(super) fn version_path(version: &str) -> String {
    match version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", escape(group), escape(version)),
        None => format!("/api/{}", escape(version)),
    }
}

pub(super) fn collection_path(version: &str, namespace: Option<&str>, resource: &str) -> String {
    let scope = namespace.map(|name| format!("/namespaces/{}", escape(name)));
    format!("{}{}/{}", version_path(version), scope.unwrap_or_default(), escape(resource))
}

/// The name of a role may have spaces and question marks.
pub(super) fn escape(segment: &str) -> String {
    let bytes = segment.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    bytes.collect()
}

/// A string, which may be missing.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}
