//! gRPC calls, counted by method and outcome as `grpc_server_*`.

use std::array::from_fn;

use quorate_metrics::{Bounds, Counter, Doubling, Histogram, Text};
use quorate_proto::inspect::{Bucket, MethodCalls};
use quorate_proto::method::Kind::{self, BidiStream, ServerStream, Unary};
use quorate_proto::method::{
    KvMethod, LeaseMethod, MaintenanceMethod, Method, StreamMethod, UnaryMethod,
};
use tonic::Code;

/// The number of gRPC's status codes.
const CODES: usize = 17;

/// The bounds of `grpc_server_handling_seconds`, which are the default of Prometheus' library for
/// Go.
const HANDLING_US: [u64; 11] = [
    5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// The bounds of `etcd_server_request_duration_seconds`.
type RequestBounds = Doubling<1_000, 14>;

/// All of these bounds, so that a call is counted once for both metrics.
#[derive(Debug)]
pub(super) struct CallBounds;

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
pub struct Calls(pub(super) [Counts; Method::ALL.len()]);

/// Messages of unary calls are not counted: each receives one, and sends one if it succeeds.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) started: Counter,
    pub(super) handled: [Counter; CODES],
    pub(super) received: Counter,
    pub(super) sent: Counter,
    /// Durations of failed and of successful calls.
    pub(super) times: [Histogram<CallBounds>; 2],
}

impl Default for Calls {
    fn default() -> Self {
        Self(from_fn(|_| Counts::default()))
    }
}

impl Calls {
    pub(super) fn started(&self) -> u64 {
        self.0.iter().map(|counts| counts.started.get()).sum()
    }

    /// The methods that were called, with their counters.
    pub(crate) fn called(&self) -> impl Iterator<Item = (Method, MethodCalls)> {
        let called = Method::ALL.into_iter().zip(&self.0);
        let called = called.filter(|(_, counts)| counts.started.get() > 0);
        called.map(|(method, counts)| {
            let calls = MethodCalls {
                name: method.name().to_owned(),
                count: counts.started.get(),
                durations: buckets(&counts.times),
            };
            (method, calls)
        })
    }

    pub fn render(&self, out: &mut Text) {
        let started = |counts: &Counts, _| counts.started.get();
        self.family(out, "grpc_server_started_total", started);
        out.family("grpc_server_handled_total", "counter");
        let codes: Vec<String> = (0..CODES).map(name).collect();
        for (method, counts) in Method::ALL.into_iter().zip(&self.0) {
            for (code, count) in codes.iter().zip(&counts.handled) {
                let labels = [&[("grpc_code", &code[..])], &labels(method)[..]].concat();
                out.sample(&labels, count.get());
            }
        }
        let received = |counts: &Counts, kind| match kind {
            Unary => counts.started.get(),
            ServerStream | BidiStream => counts.received.get(),
        };
        self.family(out, "grpc_server_msg_received_total", received);
        let sent = |counts: &Counts, kind| match kind {
            Unary => counts.handled[Code::Ok as usize].get(),
            ServerStream | BidiStream => counts.sent.get(),
        };
        self.family(out, "grpc_server_msg_sent_total", sent);
        out.family("etcd_server_client_requests_total", "counter");
        for (kind, is_unary) in [("stream", false), ("unary", true)] {
            let calls = Method::ALL.into_iter().zip(&self.0);
            let calls = calls.filter(|(method, _)| (method.kind() == Unary) == is_unary);
            let count: u64 = calls.map(|(_, counts)| counts.started.get()).sum();
            out.sample(&[("client_api_version", "unknown"), ("type", kind)], count);
        }
        self.render_times(out);
    }

    /// Renders the durations of the methods that were called.
    fn render_times(&self, out: &mut Text) {
        let called = Method::ALL.into_iter().zip(&self.0);
        let called = called.filter(|(_, counts)| counts.started.get() > 0);
        out.family("grpc_server_handling_seconds", "histogram");
        for (method, counts) in called.clone() {
            let [failed, done] = &counts.times;
            out.durations(&labels(method), &HANDLING_US, &[failed, done]);
        }
        out.family("etcd_server_request_duration_seconds", "histogram");
        for (method, counts) in called {
            let Some(kind) = request_type(method) else {
                continue;
            };
            for (success, times) in ["false", "true"].into_iter().zip(&counts.times) {
                let labels = [("type", &kind[..]), ("success", success)];
                out.durations(&labels, RequestBounds::US, &[times]);
            }
        }
    }

    fn family(&self, out: &mut Text, name: &str, value: impl Fn(&Counts, Kind) -> u64) {
        out.family(name, "counter");
        for (method, counts) in Method::ALL.into_iter().zip(&self.0) {
            out.sample(&labels(method), value(counts, method.kind()));
        }
    }
}

/// The sum of histograms, as the API has it.
pub(crate) fn buckets<B: Bounds>(histograms: &[Histogram<B>]) -> Vec<Bucket> {
    // A bound of 0 marks the overflow bucket.
    let bounds = B::US.iter().copied().chain([0]);
    let mut buckets: Vec<_> = bounds.map(|bound_us| Bucket { bound_us, count: 0 }).collect();
    for histogram in histograms {
        for (bucket, count) in buckets.iter_mut().zip(histogram.counts()) {
            bucket.count += count;
        }
    }
    buckets
}

fn labels(method: Method) -> [(&'static str, &'static str); 3] {
    let kind = match method.kind() {
        Unary => "unary",
        ServerStream => "server_stream",
        BidiStream => "bidi_stream",
    };
    [("grpc_method", method.name()), ("grpc_service", method.service()), ("grpc_type", kind)]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_counted_within_the_bounds_of_both_metrics() {
        let is_bound = |bound: &u64| CallBounds::US.contains(bound);
        assert!(HANDLING_US.iter().chain(RequestBounds::US).all(is_bound));
        assert!(CallBounds::US.is_sorted());
    }
}
