//! Traces of client requests, by OpenTelemetry.
//!
//! [`Tracer`] starts the span of a request. [`RequestSpan::run`] makes it the current one while the
//! request runs, so that the steps of the request find it. A step becomes a child span once it has
//! ended. If tracing is disabled, there is no [`Tracer`], and each step costs one branch.
//! `quorate_daemon::traces` sends the spans.
//!
//! Source: OpenTelemetry's semantic conventions for RPC and HTTP, in the version of etcd 3.7.

use std::collections::VecDeque;
use std::time::{Instant, SystemTime};

use opentelemetry::context::FutureExt;
use opentelemetry::global::{self, BoxedTracer};
use opentelemetry::propagation::Extractor;
use opentelemetry::trace::{Span, SpanBuilder, SpanKind, Status, TraceContextExt, Tracer as _};
use opentelemetry::{Context, KeyValue};
use tonic::Code;

/// gRPC's status codes by number, as in `rpc.response.status_code`.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Creates the spans of a member.
pub struct Tracer(BoxedTracer);

/// The span of a sampled request. It ends when this is dropped, or earlier with a status.
pub struct RequestSpan(Context);

/// When this member processed a write.
pub(crate) struct WriteTimes {
    /// When its log had synced the entry. `None` if that was before this start of the member.
    pub(crate) synced: Option<Instant>,
    pub(crate) apply_began: Instant,
    pub(crate) applied: Instant,
}

impl Tracer {
    /// Uses the process's tracer provider and propagator.
    pub(crate) fn new() -> Self {
        Self(global::tracer("quorate"))
    }

    /// Starts the span of a gRPC call, in the trace that its headers name. Returns `None` if it is
    /// not sampled.
    pub fn call<'a>(
        &self,
        service: &str,
        method: &str,
        header: impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Option<RequestSpan> {
        let method = format!("{service}/{method}");
        self.request(method.clone(), header, || {
            [KeyValue::new("rpc.system.name", "grpc"), KeyValue::new("rpc.method", method)]
        })
    }

    /// Starts the span of an HTTP request, in the trace that its headers name. Returns `None` if it
    /// is not sampled.
    ///
    /// `route` is the part of `path` that selects the handler.
    pub fn http<'a>(
        &self,
        method: &str,
        route: &'static str,
        scheme: &'static str,
        path: &str,
        header: impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Option<RequestSpan> {
        self.request(format!("{method} {route}"), header, || {
            [
                KeyValue::new("http.request.method", method.to_owned()),
                KeyValue::new("http.route", route),
                KeyValue::new("url.scheme", scheme),
                KeyValue::new("url.path", path.to_owned()),
            ]
        })
    }

    fn request<'a, const N: usize>(
        &self,
        name: String,
        header: impl Fn(&str) -> Option<&'a [u8]>,
        attributes: impl FnOnce() -> [KeyValue; N],
    ) -> Option<RequestSpan> {
        let text = |name: &'static str| std::str::from_utf8(header(name).unwrap_or_default()).ok();
        let parent = Parent { traceparent: text("traceparent"), tracestate: text("tracestate") };
        let context = Context::new();
        let context = global::get_text_map_propagator(|propagator| {
            propagator.extract_with_context(&context, &parent)
        });
        let span = SpanBuilder::from_name(name).with_kind(SpanKind::Server);
        let mut span = self.0.build_with_context(span, &context);
        span.is_recording().then(|| {
            span.set_attributes(attributes());
            RequestSpan(context.with_span(span))
        })
    }

    /// Adds a step of the current request, if that is sampled.
    pub(crate) fn step(&self, name: &'static str, began: Instant) {
        self.steps([(name, began, Instant::now())]);
    }

    /// Adds the steps of a write that was proposed at `began`.
    pub(crate) fn write(&self, began: Instant, times: &WriteTimes) {
        let began_apply = times.apply_began;
        let applied = times.applied;
        // The batch's sync time can lie outside this write's interval. Avoid negative spans.
        let synced = times.synced.unwrap_or(began).clamp(began, began_apply);
        self.steps([
            ("log sync", began, synced),
            ("quorum", synced, began_apply),
            ("apply", began_apply, applied),
        ]);
    }

    fn steps<const N: usize>(&self, steps: [(&'static str, Instant, Instant); N]) {
        let request = Context::current();
        if !request.span().is_recording() {
            return;
        }
        // Spans need wall-clock times, so convert all instants from one reference point.
        let now = Instant::now();
        let time = SystemTime::now();
        for (name, began, ended) in steps {
            let span = SpanBuilder::from_name(name).with_start_time(time - (now - began));
            let mut span = self.0.build_with_context(span, &request);
            span.end_with_timestamp(time - (now - ended));
        }
    }
}

impl RequestSpan {
    /// Runs the request, so that its steps belong to this span.
    pub fn run<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        request.with_context(self.0.clone())
    }

    /// Ends the span of a gRPC call.
    pub(crate) fn end_call(&self, code: Code) {
        let code_text = CODES[code as usize];
        let is_error = matches!(
            code,
            Code::Unknown
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
        );
        let attribute = KeyValue::new("rpc.response.status_code", code_text);
        self.end(attribute, is_error);
    }

    /// Ends the span of an HTTP request.
    pub fn end_http(&self, status: u16) {
        let attribute = KeyValue::new("http.response.status_code", i64::from(status));
        self.end(attribute, status >= 500);
    }

    fn end(&self, attribute: KeyValue, is_error: bool) {
        let span = self.0.span();
        span.set_attribute(attribute);
        if is_error {
            span.set_status(Status::error(""));
        }
        span.end();
    }
}

/// The headers that name the parent of a request.
struct Parent<'a> {
    traceparent: Option<&'a str>,
    tracestate: Option<&'a str>,
}

impl Extractor for Parent<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            "traceparent" => self.traceparent,
            "tracestate" => self.tracestate,
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent", "tracestate"]
    }
}

/// When this member's log had synced the entries that are not applied yet.
#[derive(Default)]
pub(crate) struct SyncTimes(VecDeque<(u64, Instant)>);

impl SyncTimes {
    /// Notes that the log has just synced all entries up to this index.
    pub(crate) fn synced(&mut self, last: u64) {
        // A new leader may have replaced entries.
        while self.0.pop_back_if(|(index, _)| *index >= last).is_some() {}
        self.0.push_back((last, Instant::now()));
    }

    /// Returns when the log had synced the entry at `index`, and forgets the entries before.
    pub(crate) fn take(&mut self, index: u64) -> Option<Instant> {
        while self.0.pop_front_if(|(last, _)| *last < index).is_some() {}
        // Keep this record: the same sync may also cover the next batch.
        self.0.front().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_time_of_the_sync_that_included_it() {
        let mut times = SyncTimes::default();
        assert_eq!(times.take(1), None);
        for last in [3, 9, 5] {
            times.synced(last);
        }
        let first = times.0[0].1;
        let second = times.0[1].1;
        assert_eq!(times.0.len(), 2, "entries 6 to 9 were replaced");
        let found = [2, 3, 4, 5, 6].map(|index| times.take(index));
        let first = Some(first);
        let second = Some(second);
        assert_eq!(found, [first, first, second, second, None]);
    }
}
