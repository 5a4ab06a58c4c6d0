//! What `--verify` has found so far, as a text and as metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_metrics::Text;
use quorate_proto::etcdserverpb::StatusResponse;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::size::size;

use super::difference::{Difference, quote};

/// Keys that the report names for each check, and for the limits.
pub(super) const MAX_FINDINGS: usize = 100;

/// A metric of the new cluster, the metric of its limit, what it measures, and the flag.
const CAPACITIES: [[&str; 4]; 3] = [
    [
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_server_quota_backend_bytes",
        "the data",
        "--quota-backend-bytes",
    ],
    ["quorate_history_bytes", "quorate_history_max_bytes", "the history", "--history-memory-bytes"],
    [
        "quorate_keys_memory_bytes",
        "quorate_keys_memory_bytes_bound",
        "the key index",
        "--memory-limit-bytes",
    ],
];

/// Why the copy has stopped.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    /// The new cluster is full.
    NoSpace,
    Other,
}

/// A kind of comparison.
#[derive(Clone, Copy)]
pub(super) enum Check {
    Checksum,
    Range,
    Watch,
}

impl Check {
    pub(super) const ALL: [Self; 3] = [Self::Checksum, Self::Range, Self::Watch];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Checksum => "checksum",
            Self::Range => "range",
            Self::Watch => "watch",
        }
    }

    /// Limits the number of requests if they read little.
    pub(super) fn min_interval(self) -> Duration {
        Duration::from_secs(match self {
            Self::Checksum => 10,
            Self::Range => 1,
            Self::Watch => 5,
        })
    }

    pub(super) fn timeout(self) -> Duration {
        Duration::from_secs(match self {
            // It may download two snapshots.
            Self::Checksum => 3_600,
            Self::Range | Self::Watch => 60,
        })
    }
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Outcome {
    Equal,
    Different,
    Dropped,
    Failed,
}

/// By [`Outcome`].
const OUTCOMES: [&str; 4] = ["equal", "different", "dropped", "failed"];

/// One line for each of the first [`MAX_FINDINGS`] subjects.
#[derive(Default)]
struct Findings {
    lines: BTreeMap<String, String>,
    has_more: bool,
}

impl Findings {
    /// Returns the line if it is new.
    fn add(&mut self, label: &str, subject: String, detail: &str) -> Option<String> {
        if self.lines.contains_key(&subject) {
            return None;
        } else if self.lines.len() == MAX_FINDINGS {
            self.has_more = true;
            return None;
        }
        let line = format!("{label}: {subject} {detail}");
        self.lines.insert(subject, line.clone());
        Some(line)
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        let more = format!("… and more (only the first {MAX_FINDINGS} are shown)");
        let lines = self.lines.values().cloned();
        lines.chain(self.has_more.then_some(more))
    }
}

#[derive(Default)]
pub(super) struct Report {
    started_at: Duration,
    /// By [`Check`] and [`Outcome`].
    counts: [[u64; 4]; 3],
    /// By [`Check`].
    differences: [Findings; 3],
    beyond_limits: Findings,
    /// The copy's revision at the last comparison, and how far it was behind etcd.
    pub(super) revision: i64,
    pub(super) behind: i64,
    /// Where the next range begins; `None` at the start of a pass over all keys.
    pub(super) next_key: Option<Bytes>,
    passes: u64,
    pub(super) read_bytes: u64,
    /// Unequal checksums, after which snapshots had to decide.
    pub(super) snapshots: u64,
    pub(super) last_error: Option<String>,
    /// Set from an error that stops the copy until the copy makes progress.
    pub(super) interruption: Option<Cause>,
    pub(super) etcd: Option<StatusResponse>,
    /// The highest readings of any member.
    memory_bytes: Option<u64>,
    disk_bytes: Option<u64>,
    max_request_bytes: Option<u64>,
}

impl Report {
    pub(super) fn new(started_at: Duration) -> Self {
        Self { started_at, ..Self::default() }
    }

    /// Counts a comparison, and returns the new count.
    pub(super) fn count(&mut self, check: Check, outcome: Outcome) -> u64 {
        let count = &mut self.counts[check as usize][outcome as usize];
        *count += 1;
        *count
    }

    /// Returns the line to print, unless the difference is known or there are too many.
    pub(super) fn add_difference(
        &mut self,
        check: Check,
        difference: Difference,
    ) -> Option<String> {
        let label = format!("Difference ({})", check.name());
        self.differences[check as usize].add(&label, difference.subject, &difference.detail)
    }

    /// Records that the keys before `next_key` were compared; with `None`, all keys.
    pub(super) fn advance(&mut self, next_key: Option<Bytes>) {
        self.passes += u64::from(next_key.is_none());
        self.next_key = next_key;
    }

    pub(super) fn interrupt(&mut self, cause: Cause, error: &str) {
        self.interruption = Some(cause);
        self.last_error = Some(error.to_owned());
    }

    /// Whether the copy has stopped because the new cluster is full.
    pub(super) fn lacks_space(&self) -> bool {
        self.interruption == Some(Cause::NoSpace)
    }

    /// Records a version that is copied, but that a client could not write to the new cluster.
    pub(super) fn check_limits(&mut self, kv: &KeyValue) {
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        if let Some(max) = self.max_request_bytes.filter(|max| bytes > *max) {
            let detail = format!("is {bytes} bytes, but --max-request-bytes is {max}");
            self.beyond_limits.add("Limit", quote(&kv.key), &detail);
        }
    }

    /// Takes the usage and the limits from the metrics of a member.
    pub(super) fn add_usage(&mut self, metrics: &str) {
        let gauge = |name: &str| {
            let mut samples = metrics.lines().filter_map(|line| line.split_once(' '));
            let (_, value) = samples.find(|(metric, _)| *metric == name)?;
            value.parse::<u64>().ok()
        };
        let memory_bytes = gauge("quorate_anonymous_memory_bytes");
        self.memory_bytes = self.memory_bytes.max(memory_bytes);
        self.disk_bytes = self.disk_bytes.max(gauge("quorate_data_directory_bytes"));
        self.max_request_bytes = gauge("quorate_request_bytes_bound").or(self.max_request_bytes);
        for [used, limit, subject, flag] in CAPACITIES {
            if let Some(used) = gauge(used)
                && let Some(limit @ 1..) = gauge(limit)
                && used >= limit - limit / 10
            {
                let detail = format!("uses {} of {}: raise {flag}", size(used), size(limit));
                self.beyond_limits.add("Limit", subject.to_owned(), &detail);
            }
        }
    }

    /// Succeeds if all data was compared at least once, nothing has differed, and the copy follows.
    pub(super) fn verdict(&self) -> Result<(), &'static str> {
        let mut counts = self.counts.iter();
        if counts.any(|counts| counts[Outcome::Different as usize] > 0) {
            Err("the copy differs from etcd: do not cut over, and please report this as a bug")
        } else if self.lacks_space() {
            Err("the data does not fit into the new cluster, so the copy is not verified")
        } else if self.counts[Check::Checksum as usize][Outcome::Equal as usize] == 0 {
            Err("no checksum has been compared yet, so the copy is not verified")
        } else if self.interruption.is_some() {
            Err("the copy has stopped following etcd, so it is not verified: see the last error")
        } else {
            Ok(())
        }
    }

    pub(super) fn lines(&self, now: Duration) -> Vec<String> {
        let minutes = now.saturating_sub(self.started_at).as_secs() / 60;
        let hours = minutes / 60;
        let minutes = minutes % 60;
        let verdict = self.verdict().err().unwrap_or("no differences");
        let row = |name: &str, cells: [String; 4]| format!("  {name:8}{}", cells.concat());
        let mut lines = vec![
            format!("Report after {hours} h {minutes} min: {verdict}"),
            row("", OUTCOMES.map(|name| format!("{name:>11}"))),
        ];
        for (check, counts) in Check::ALL.into_iter().zip(self.counts) {
            lines.push(row(check.name(), counts.map(|count| format!("{count:11}"))));
        }
        lines.extend(self.differences.iter().flat_map(Findings::lines));
        lines.extend(self.beyond_limits.lines());
        if self.lacks_space()
            && let Some(etcd) = &self.etcd
        {
            let needed = size(etcd.db_size.unsigned_abs());
            lines.push(format!("Limit: etcd's v3 data needs a quota of at most {needed}"));
        } else if self.beyond_limits.lines.is_empty() {
            let is_checked =
                self.passes > 0 && self.interruption.is_none() && self.max_request_bytes.is_some();
            let state = if is_checked { "none exceeded" } else { "not all keys were checked" };
            lines.push(format!("Limits: {state}"));
        }
        lines.extend(self.details());
        lines
    }

    fn details(&self) -> Vec<String> {
        let etcd_bytes = self.etcd.as_ref().map(|etcd| etcd.db_size.unsigned_abs());
        let describe = |bytes: Option<u64>| bytes.map_or("unknown".to_owned(), size);
        let memory = describe(self.memory_bytes);
        let disk = describe(self.disk_bytes);
        let etcd = describe(etcd_bytes);
        let revision = self.revision;
        let behind = self.behind;
        let passes = self.passes;
        let mut lines = vec![
            format!("Copy: revision {revision}, {behind} behind; passes over all keys: {passes}"),
            format!("Peak usage per member: memory {memory}, disk {disk}"),
            format!("etcd: database {etcd}, read for comparisons {}", size(self.read_bytes)),
        ];
        if self.snapshots > 0 {
            lines.push(format!(
                "Checksum mismatches resolved by comparing snapshots: {}",
                self.snapshots
            ));
        }
        let alarms = self.etcd.iter().flat_map(|etcd| &etcd.errors);
        lines.extend(alarms.map(|alarm| format!("etcd reports: {alarm}")));
        lines.extend(self.last_error.iter().map(|error| format!("Last error: {error}")));
        lines.push("Not tested: client writes, leases, failover, users and v2 keys".to_owned());
        lines
    }

    /// In the text format of Prometheus.
    pub(super) fn metrics(&self) -> String {
        let mut out = Text::new(include_str!("../../../../docs/verify.md"));
        out.family("quorate_verify_comparisons_total", "counter");
        for (check, counts) in Check::ALL.into_iter().zip(self.counts) {
            for (outcome, count) in OUTCOMES.into_iter().zip(counts) {
                out.sample(&[("check", check.name()), ("result", outcome)], count);
            }
        }
        out.counter("quorate_verify_passes_total", self.passes);
        out.counter("quorate_verify_read_bytes_total", self.read_bytes);
        out.gauge("quorate_verify_interrupted", u64::from(self.interruption.is_some()));
        out.gauge("quorate_verify_revisions_behind", self.behind);
        out.gauge("quorate_verify_limit_findings", self.beyond_limits.lines.len());
        out.into_string()
    }
}
