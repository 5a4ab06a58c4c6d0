//! Counts v2 requests for `/metrics` and `/v2/stats/store`.

use std::collections::BTreeMap;

use quorate_metrics::{Counter, Text};
use quorate_proto::inspect::MethodCalls;
use quorate_store::tree::Op;

use super::Outcomes;
use crate::mutex::Mutex;

/// The HTTP methods of `/v2/keys`.
const HTTP_METHODS: [&str; 5] = ["HEAD", "GET", "PUT", "POST", "DELETE"];
/// The writes in the order of `/v2/stats/store`, with their names there and in `/metrics`.
const WRITES: [(&str, &str); 6] = [
    ("sets", "set"),
    ("delete", "delete"),
    ("update", "update"),
    ("create", "create"),
    ("compareAndSwap", "compareAndSwap"),
    ("compareAndDelete", "compareAndDelete"),
];

/// Requests to the v2 tree on this member since its start.
#[derive(Debug, Default)]
pub struct TreeCounts {
    gets: Outcomes,
    recursive_gets: Outcomes,
    writes: [Outcomes; WRITES.len()],
    expired: Counter,
    watches: Counter,
    received: [Counter; HTTP_METHODS.len()],
    /// By method and status.
    failed: Mutex<BTreeMap<(usize, u16), u64>>,
}

/// A kind of write: its index in [`WRITES`].
#[derive(Clone, Copy, Debug)]
pub struct WriteKind(usize);

impl From<&Op> for WriteKind {
    fn from(op: &Op) -> Self {
        Self(match op {
            Op::Set { .. } => 0,
            Op::Delete { .. } => 1,
            Op::Update { .. } => 2,
            Op::Create { .. } => 3,
            Op::CompareAndSwap { .. } => 4,
            Op::CompareAndDelete { .. } => 5,
        })
    }
}

impl TreeCounts {
    /// Counts a request by its method.
    pub fn received(&self, method: &str) {
        if let Some(at) = position(method) {
            self.received[at].increment();
        }
    }

    pub fn requests(&self) -> u64 {
        self.received.iter().map(Counter::get).sum()
    }

    /// The methods that were called, with their counters.
    pub(crate) fn called(&self) -> impl Iterator<Item = MethodCalls> {
        let methods = HTTP_METHODS.iter().zip(&self.received);
        let methods = methods.map(|(name, count)| MethodCalls {
            name: format!("v2 {name}"),
            count: count.get(),
            durations: Vec::new(),
        });
        methods.filter(|calls| calls.count > 0)
    }

    /// Counts a request that was answered with an error.
    pub fn failed(&self, method: &str, status: u16) {
        if let Some(at) = position(method) {
            let mut failed = self.failed.lock();
            *failed.entry((at, status)).or_default() += 1;
        }
    }

    /// Counts a read that reached the tree.
    pub fn read(&self, is_recursive: bool, is_success: bool) {
        if is_recursive { self.recursive_gets.add(is_success) } else { self.gets.add(is_success) }
    }

    /// Counts a write that reached the tree.
    pub fn wrote(&self, kind: WriteKind, is_success: bool) {
        self.writes[kind.0].add(is_success);
    }

    /// Counts a watch request.
    pub fn watched(&self) {
        self.watches.increment();
    }

    pub fn expired(&self, nodes: u64) {
        self.expired.add(nodes);
    }

    /// The body of `/v2/stats/store`; `watchers` is the number of open watches.
    pub fn stats(&self, watchers: usize) -> String {
        let pair = |name: &str, successes: u64, failures: u64| {
            format!("\"{name}Success\":{successes},\"{name}Fail\":{failures},")
        };
        let gets = &self.gets;
        let all = &self.recursive_gets;
        let successes = gets.successes.get() + all.successes.get();
        let mut fields = pair("gets", successes, gets.failures.get() + all.failures.get());
        for ((name, _), counts) in WRITES.iter().zip(&self.writes) {
            fields += &pair(name, counts.successes.get(), counts.failures.get());
        }
        let expired = self.expired.get();
        format!("{{{fields}\"expireCount\":{expired},\"watchers\":{watchers}}}")
    }

    pub fn render(&self, out: &mut Text, watchers: usize) {
        let successes: fn(&Outcomes) -> u64 = |counts| counts.successes.get();
        let failures: fn(&Outcomes) -> u64 = |counts| counts.failures.get();
        for (suffix, value) in [("total", successes), ("failed_total", failures)] {
            let name = format!("etcd_debugging_store_reads_{suffix}");
            out.family(&name, "counter");
            out.sample(&[("action", "get")], value(&self.gets));
            out.sample(&[("action", "getRecursive")], value(&self.recursive_gets));
            let name = format!("etcd_debugging_store_writes_{suffix}");
            out.family(&name, "counter");
            for ((_, action), counts) in WRITES.iter().zip(&self.writes) {
                out.sample(&[("action", action)], value(counts));
            }
        }
        let watches = self.watches.get();
        out.counter("etcd_debugging_store_expires_total", self.expired.get());
        out.counter("etcd_debugging_store_watch_requests_total", watches);
        out.gauge("etcd_debugging_store_watchers", watchers);
        self.render_http(out);
    }

    fn render_http(&self, out: &mut Text) {
        out.family("etcd_http_received_total", "counter");
        for (method, count) in HTTP_METHODS.iter().zip(&self.received) {
            out.sample(&[("method", method)], count.get());
        }
        out.family("etcd_http_failed_total", "counter");
        let failed = self.failed.lock();
        for (&(method, status), count) in failed.iter() {
            let status = status.to_string();
            let labels = [("code", &status[..]), ("method", HTTP_METHODS[method])];
            out.sample(&labels, count);
        }
    }
}

fn position(method: &str) -> Option<usize> {
    HTTP_METHODS.iter().position(|known| *known == method)
}
