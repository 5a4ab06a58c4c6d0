//! Limits the effect of a panic in a handler to its request.
//!
//! The process's panic hook has logged the cause. Handlers only read the member's state and queue
//! commands, so that state is intact after a panic.
//!
//! PANICS-1: a panic in a handler fails its request with a server error, and is counted. Other
//!     requests on the same HTTP/2 connection continue.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::Poll;

use axum_core::body::Body;
use http::Response;

use crate::Counters;

const MESSAGE: &str = "internal error: this is a bug in Quorate; see the member's log for \
     details. The request may have taken effect";

type Panic = Box<dyn Any + Send>;

/// Runs a part of a handler.
///
/// # Errors
/// The payload of its panic.
pub(crate) fn catch<T>(counters: &Counters, work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).inspect_err(|_| counters.panics.increment())
}

/// Like [`catch`], for a future. Returns `None` after a panic.
pub(crate) fn catch_future<F: Future>(
    counters: &Counters,
    mut work: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| match catch(counters, || work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Some),
        Err(_) => Poll::Ready(None),
    })
}

/// Drops the state of a request that panicked, such that its destructors see the panic. They then
/// count the request as failed instead of cancelled.
pub(crate) fn drop_unwinding<T>(state: T, panic: Panic) {
    let _ = catch_unwind(AssertUnwindSafe(move || {
        let _state = state;
        // Unlike `panic!`, this skips the panic hook, so nothing is logged twice.
        resume_unwind(panic)
    }));
}

/// The response to a request whose handler panicked: gRPC's Internal, or HTTP's 500.
pub(crate) fn response(is_grpc: bool) -> Response<Body> {
    let response = Response::builder();
    let response = if is_grpc {
        let response = response.header("content-type", "application/grpc");
        let response = response.header("grpc-status", "13");
        response.header("grpc-message", MESSAGE).body(Body::empty())
    } else {
        let response = response.status(500).header("content-type", "text/plain");
        response.body(format!("{MESSAGE}\n").into())
    };
    response.expect("the headers are valid")
}

/// [`response`] as the last bytes of an HTTP/1.1 connection.
pub(crate) fn raw_response() -> Vec<u8> {
    let head =
        "HTTP/1.1 500 Internal Server Error\r\nContent-Type: text/plain\r\nConnection: close";
    let length = MESSAGE.len() + 1;
    format!("{head}\r\nContent-Length: {length}\r\n\r\n{MESSAGE}\n").into_bytes()
}

#[cfg(test)]
mod tests;
