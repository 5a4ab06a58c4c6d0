//! Reads the bodies and parameters of v2 requests, within their limits.

use axum_core::body::Body;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Request};
use hyper::body::Body as _;
use quorate_net::body::{BodyError, InputBuffer, next_frame};
use quorate_net::memory::{CallMemory, Purpose};
use quorate_node::Node;
use tokio::task::coop::consume_budget;

use super::params;
use crate::MAX_LIST_ITEMS;
use crate::web::discard;
use crate::web::form::{Form, FormError, media_type};
use crate::web::response::V2Error;

/// Number of bytes discarded from a body that is too large: clients send the whole body before they
/// read the error.
const MAX_DISCARDED_BYTES: usize = 16 << 20;
/// The memory of a parsed form and its command, and that of parsed JSON, for each byte of the text.
const FORM_FACTOR: u64 = 3;
const JSON_FACTOR: u64 = 32;

/// Reads the parameters of a request from its body, of at most `limit` bytes, and its query.
pub(super) async fn read_form(
    memory: &CallMemory<'_>,
    request: &mut Request<Body>,
    limit: u64,
) -> Result<Form, FormError> {
    let kind = request.headers().get(header::CONTENT_TYPE);
    let kind = BodyKind::of(request.method(), kind.map(HeaderValue::as_bytes))?;
    let mut text = Bytes::new();
    if kind != BodyKind::Unread {
        let body = std::mem::take(request.body_mut());
        text = read_limited(memory, body, limit).await?;
        memory.reserve(FORM_FACTOR * text.len() as u64).await?;
    }
    // Reading, parsing and proposing a long value are separate steps, between which other
    // tasks may run.
    consume_budget().await;
    let query = request.uri().query().unwrap_or_default();
    let form = parameters(kind, &text, query.as_bytes());
    // Do not keep a second copy of the value while yielding.
    drop(text);
    consume_budget().await;
    form
}

/// How to treat a request's body.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum BodyKind {
    /// It is not read, and may be anything.
    Unread,
    /// It contains parameters, or nothing.
    Form,
    /// It is not a form: a write is refused unless the body is empty.
    Absent,
}

impl BodyKind {
    /// Returns the kind for a method and a Content-Type.
    ///
    /// # Errors
    /// The Content-Type is invalid.
    pub(crate) fn of(method: &Method, kind: Option<&[u8]>) -> Result<Self, FormError> {
        match *method {
            Method::DELETE => return Ok(Self::Absent),
            Method::PUT | Method::POST => {}
            _ => return Ok(Self::Unread),
        }
        let Some(kind) = kind.filter(|kind| !kind.is_empty()) else {
            return Ok(Self::Absent);
        };
        let (kind, validity) = media_type(&String::from_utf8_lossy(kind));
        validity?;
        if kind == "application/x-www-form-urlencoded" { Ok(Self::Form) } else { Ok(Self::Absent) }
    }
}

/// Parses the parameters in a body and a query.
///
/// # Errors
/// An invalid query or form; [`FormError::NotUnderstood`] for a body of another kind.
pub(crate) fn parameters(kind: BodyKind, text: &[u8], query: &[u8]) -> Result<Form, FormError> {
    let mut form = Form::default();
    if kind != BodyKind::Unread && !text.is_empty() {
        if kind == BodyKind::Form {
            form.add(text)?;
        }
        // Any other body leaves the form empty, and fails here too. Ignoring it would silently
        // write an empty value.
        if !params::is_form(&form) {
            return Err(FormError::NotUnderstood);
        }
    }
    // The query comes second, so that parameters in the body take precedence, as in Go.
    form.add(query)?;
    Ok(form)
}

async fn read_limited(
    memory: &CallMemory<'_>,
    mut body: Body,
    limit: u64,
) -> Result<Bytes, FormError> {
    let announced = body.size_hint().upper().unwrap_or(limit).min(limit);
    let mut text = InputBuffer::new(memory.client(), Purpose::Input);
    while let Some(frame) = next_frame(&mut body).await {
        let piece = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            Err(late @ BodyError::TimedOut) => return Err(FormError::Late(late.to_string())),
            Err(BodyError::NoMemory(refusal)) => return Err(refusal.into()),
            Err(BodyError::Broken(_)) => return Err(FormError::Truncated),
        };
        if (text.len() + piece.len()) as u64 > limit {
            // Release the memory first: a slow client can make the discarding take a long time.
            drop(text);
            discard(&mut body, MAX_DISCARDED_BYTES).await;
            return Err(FormError::TooLarge);
        }
        text.push(&piece, announced as usize)?;
    }
    Ok(text.take(memory, text.len()))
}

/// Reads the body of a request outside `/v2/keys`.
pub(super) async fn read_body(
    node: &Node,
    memory: &CallMemory<'_>,
    request: &mut Request<Body>,
) -> Result<Bytes, V2Error> {
    let body = std::mem::take(request.body_mut());
    let body = read_limited(memory, body, node.config().max_request_bytes).await;
    let body = body.map_err(|error| match error {
        FormError::NoMemory(refusal) => V2Error::unavailable(refusal),
        error => V2Error::bad_request(error),
    })?;
    memory.reserve(JSON_FACTOR * body.len() as u64).await.map_err(V2Error::unavailable)?;
    Ok(body)
}

/// Refuses a list that has more than [`MAX_LIST_ITEMS`].
pub(super) fn check_list<T>(list: &[T]) -> Result<(), V2Error> {
    if list.len() <= MAX_LIST_ITEMS {
        return Ok(());
    }
    Err(V2Error::bad_request(format!(
        "a list in the request has {} items: send at most {MAX_LIST_ITEMS} per request",
        list.len()
    )))
}
