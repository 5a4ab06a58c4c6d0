//! gRPC calls, counted by method and outcome as `grpc_server_*`.

use std::array::from_fn;
use std::ops::Deref;
use std::time::{Duration, Instant};

use quorate_metrics::{Bounds, Counter, Doubling, Histogram, Text};
use quorate_proto::method::Kind::{self, BidiStream, ServerStream, Unary};
use quorate_proto::method::{
    KvMethod, LeaseMethod, MaintenanceMethod, Method, StreamMethod, UnaryMethod,
};
use tonic::Code;

use super::Metrics;
use crate::trace::RequestSpan;

/// The number of gRPC's status codes.
const CODES: usize = 17;

/// The bounds of `grpc_server_handling_seconds`, which are the default of Prometheus' library for Go.
const HANDLING_US: [u64; 11] = [
    5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// The bounds of `etcd_server_request_duration_seconds`.
type RequestBounds = Doubling<1_000, 14>;

/// All of these bounds, so that a call is counted once for both metrics.
#[derive(Debug)]
struct CallBounds;

impl Bounds for CallBounds {
    const US: &'static [u64] = &[
        1_000, 2_000, 4_000, 5_000, 8_000, 10_000, 16_000, 25_000, 32_000, 50_000, 64_000, 100_000,
        128_000, 250_000, 256_000, 500_000, 512_000, 1_000_000, 1_024_000, 2_048_000, 2_500_000,
        4_096_000, 5_000_000, 8_192_000, 10_000_000,
    ];
}

/// The name of a status code in Go.
fn name(code: usize) -> String {
    match Code::from_i32(code as i32) {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    }
}

/// The counters of all methods.
#[derive(Debug)]
pub struct Calls([Counts; Method::ALL.len()]);

/// Messages of unary calls are not counted: each receives one, and sends one if it succeeds.
#[derive(Debug, Default)]
struct Counts {
    started: Counter,
    handled: [Counter; CODES],
    received: Counter,
    sent: Counter,
    /// Durations of failed and of successful calls.
    times: [Histogram<CallBounds>; 2],
}

impl Default for Calls {
    fn default() -> Self {
        Self(from_fn(|_| Counts::default()))
    }
}

impl Metrics {
    /// Counts a message that was received on a stream, and its length in bytes.
    pub fn received(&self, method: Method, bytes: usize) {
        self.calls.0[method.index()].received.increment();
        self.received_bytes.add(bytes as u64);
    }
}

impl Calls {
    pub(super) fn started(&self) -> u64 {
        self.0.iter().map(|counts| counts.started.get()).sum()
    }

    pub fn render(&self, out: &mut Text) {
        self.family(out, "grpc_server_started_total", |counts, _| {
            counts.started.get()
        });
        out.family("grpc_server_handled_total", "counter");
        let codes: Vec<String> = (0..CODES).map(name).collect();
        for (method, counts) in Method::ALL.into_iter().zip(&self.0) {
            for (code, count) in codes.iter().zip(&counts.handled) {
                let labels = [&[("grpc_code", &code[..])], &labels(method)[..]].concat();
                out.sample("grpc_server_handled_total", &labels, count.get());
            }
        }
        self.family(
            out,
            "grpc_server_msg_received_total",
            |counts, kind| match kind {
                Unary => counts.started.get(),
                ServerStream | BidiStream => counts.received.get(),
            },
        );
        self.family(
            out,
            "grpc_server_msg_sent_total",
            |counts, kind| match kind {
                Unary => counts.handled[Code::Ok as usize].get(),
                ServerStream | BidiStream => counts.sent.get(),
            },
        );
        self.render_times(out);
    }

    /// Renders the durations of the methods that were called.
    fn render_times(&self, out: &mut Text) {
        let called = Method::ALL.into_iter().zip(&self.0);
        let called = called.filter(|(_, counts)| counts.started.get() > 0);
        let name = "grpc_server_handling_seconds";
        out.family(name, "histogram");
        for (method, counts) in called.clone() {
            let [failed, done] = &counts.times;
            out.durations(name, &labels(method), &HANDLING_US, &[failed, done]);
        }
        let name = "etcd_server_request_duration_seconds";
        out.family(name, "histogram");
        for (method, counts) in called {
            let Some(kind) = request_type(method) else {
                continue;
            };
            for (success, times) in ["false", "true"].into_iter().zip(&counts.times) {
                let labels = [("type", &kind[..]), ("success", success)];
                out.durations(name, &labels, RequestBounds::US, &[times]);
            }
        }
    }

    fn family(&self, out: &mut Text, name: &str, value: impl Fn(&Counts, Kind) -> u64) {
        out.family(name, "counter");
        for (method, counts) in Method::ALL.into_iter().zip(&self.0) {
            out.sample(name, &labels(method), value(counts, method.kind()));
        }
    }
}

fn labels(method: Method) -> [(&'static str, &'static str); 3] {
    let kind = match method.kind() {
        Unary => "unary",
        ServerStream => "server_stream",
        BidiStream => "bidi_stream",
    };
    [
        ("grpc_method", method.name()),
        ("grpc_service", method.service()),
        ("grpc_type", kind),
    ]
}

/// The `type` of a method in `etcd_server_request_duration_seconds`, if it is one that etcd times.
fn request_type(method: Method) -> Option<String> {
    use UnaryMethod::{Auth, Kv, Lease, Maintenance};
    let name = method.name();
    Some(match method {
        Method::Unary(Kv(KvMethod::Compact)) => "Compaction".to_owned(),
        Method::Unary(Auth(_)) if !name.starts_with("Auth") => format!("Auth{name}"),
        Method::Unary(
            Kv(_)
            | Auth(_)
            | Lease(LeaseMethod::LeaseGrant | LeaseMethod::LeaseRevoke)
            | Maintenance(MaintenanceMethod::Alarm),
        )
        | Method::Stream(StreamMethod::KvRangeStream) => name.to_owned(),
        Method::Unary(_) | Method::Stream(_) => return None,
    })
}

/// A running call. If it is dropped before [`Self::end`], its client has cancelled it, or its
/// handler has panicked.
pub struct Call<M: Deref<Target = Metrics>> {
    pub metrics: M,
    pub method: Method,
    /// Present if the call is traced.
    pub span: Option<RequestSpan>,
    began: Instant,
    ended: bool,
}

impl<M: Deref<Target = Metrics>> Call<M> {
    pub fn begin(metrics: M, method: Method, span: Option<RequestSpan>) -> Self {
        metrics.calls.0[method.index()].started.increment();
        Self {
            metrics,
            method,
            span,
            began: Instant::now(),
            ended: false,
        }
    }

    /// The same call, with metrics that outlive the handler.
    pub fn handed_to<N: Deref<Target = Metrics>>(mut self, metrics: N) -> Call<N> {
        self.ended = true;
        Call {
            metrics,
            method: self.method,
            span: self.span.take(),
            began: self.began,
            ended: false,
        }
    }

    /// Counts messages that were sent on a stream, and their length in bytes.
    pub fn sent(&self, messages: u64, bytes: usize) {
        self.metrics.calls.0[self.method.index()].sent.add(messages);
        self.metrics.sent_bytes.add(bytes as u64);
    }

    /// Ends the call. Returns how long it took.
    pub fn end(mut self, code: Code) -> Duration {
        self.handled(code)
    }

    fn handled(&mut self, code: Code) -> Duration {
        self.ended = true;
        let counts = &self.metrics.calls.0[self.method.index()];
        counts.handled[code as usize].increment();
        let took = self.began.elapsed();
        counts.times[usize::from(code == Code::Ok)].record(took);
        if let Some(span) = &self.span {
            span.end_call(code);
        }
        took
    }
}

impl<M: Deref<Target = Metrics>> Drop for Call<M> {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let is_panic = std::thread::panicking();
        self.handled(if is_panic {
            Code::Internal
        } else {
            Code::Cancelled
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_ends_once_with_its_code_or_as_given_up() {
        let metrics = Metrics::default();
        let put = Method::find("/etcdserverpb.KV/Put").expect("a method");
        Call::begin(&metrics, put, None).end(Code::Ok);
        drop(Call::begin(&metrics, put, None));
        let counts = &metrics.calls.0[put.index()];
        let handled: Vec<u64> = counts.handled.iter().map(Counter::get).collect();
        assert_eq!(
            (counts.started.get(), handled[..3].to_vec()),
            (2, vec![1, 1, 0])
        );
        assert_eq!(handled.iter().sum::<u64>(), 2);
        assert_eq!(counts.times.each_ref().map(Histogram::count), [1, 1]);
    }

    #[test]
    fn a_call_that_panics_counts_as_a_server_error() {
        let metrics = Metrics::default();
        let put = Method::find("/etcdserverpb.KV/Put").expect("a method");
        let handler = std::panic::AssertUnwindSafe(|| {
            let _call = Call::begin(&metrics, put, None);
            panic!("a bug");
        });
        assert!(std::panic::catch_unwind(handler).is_err());
        let handled = &metrics.calls.0[put.index()].handled;
        assert_eq!(handled[Code::Internal as usize].get(), 1);
    }

    #[test]
    fn a_call_is_counted_within_the_bounds_of_both_metrics() {
        let is_bound = |bound: &u64| CallBounds::US.contains(bound);
        assert!(HANDLING_US.iter().chain(RequestBounds::US).all(is_bound));
        assert!(CallBounds::US.is_sorted());
    }
}
