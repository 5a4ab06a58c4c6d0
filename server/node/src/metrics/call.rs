//! Counts one gRPC call from its start to its end.

use std::ops::Deref;
use std::time::{Duration, Instant};

use quorate_proto::method::Method;
use tonic::Code;

use super::Metrics;
use crate::trace::RequestSpan;

impl Metrics {
    /// Counts a message that was received on a stream, and its length in bytes.
    pub fn received(&self, method: Method, bytes: usize) {
        self.calls.0[method.index()].received.increment();
        self.received_bytes.add(bytes as u64);
    }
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
        Self { metrics, method, span, began: Instant::now(), ended: false }
    }

    /// The same call, with metrics that outlive the handler.
    pub fn handed_to<N: Deref<Target = Metrics>>(mut self, metrics: N) -> Call<N> {
        // The new value takes over, so dropping this one must not count a cancellation.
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
        self.handled(if is_panic { Code::Internal } else { Code::Cancelled });
    }
}

#[cfg(test)]
mod tests {
    use quorate_metrics::{Counter, Histogram};

    use super::*;

    #[test]
    fn call_is_counted_once_with_its_code_or_as_cancelled() {
        let metrics = Metrics::default();
        let put = Method::find("/etcdserverpb.KV/Put").expect("a method");
        Call::begin(&metrics, put, None).end(Code::Ok);
        drop(Call::begin(&metrics, put, None));
        let counts = &metrics.calls.0[put.index()];
        let handled: Vec<u64> = counts.handled.iter().map(Counter::get).collect();
        assert_eq!((counts.started.get(), handled[..3].to_vec()), (2, vec![1, 1, 0]));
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
}
