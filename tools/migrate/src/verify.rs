//! `--verify`: compares the copy with etcd again and again, while `follow` keeps it up to date.
//!
//! The copy has etcd's revisions, so a read at a revision that both have must return the same,
//! however far the copy is behind. Only a compaction can change the response. Each [`Check`] runs
//! in a loop of its own, and pauses for as long as its share of the rate requires.
//!
//! VERIFY-1: etcd gets only reads.
//! VERIFY-2: a difference is reported only if a cluster has returned wrong data. Lag, compactions
//!     and outages never cause one.
//! VERIFY-3: a lasting difference in a key is reported with the name of the key.

mod checks;
mod difference;
mod report;
mod snapshots;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use quorate_proto::etcdserverpb;
use quorate_proto::mirrorpb::StatusRequest;

use crate::backoff::Backoff;
use crate::env::race;
use crate::pair::Pair;
use crate::stop::Stop;
use checks::{Comparison, Interruption};
use report::{Cause, Check, Outcome, Report};

const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// Time between two readings of the copy's memory and disk usage.
const USAGE_INTERVAL: Duration = Duration::from_secs(30);
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of `--verify`. It outlives the retries of the copy, and has a bounded size.
pub(crate) struct Verifier<'a> {
    pair: Pair<'a>,
    report: RefCell<Report>,
    /// By [`Check`]: the time until which its earlier reads have used up the rate.
    due_at: [Cell<Duration>; 3],
    backoff: &'a Backoff,
}

impl<'a> Verifier<'a> {
    pub(crate) fn new(pair: Pair<'a>, backoff: &'a Backoff) -> Self {
        let report = Report::new(pair.source.env.host.now());
        Self { pair, report: RefCell::new(report), due_at: Default::default(), backoff }
    }

    /// Runs `copy` until `shutdown` resolves, and prints the reports. Fails unless the clusters
    /// were compared and equal.
    pub(crate) async fn supervise(
        &self,
        copy: impl Future<Output = Result<(), String>>,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), String> {
        self.publish();
        let result = race(shutdown.map(Ok), race(copy, self.report_regularly())).await;
        if let Err(error) = &result {
            self.record_error(error);
        }
        self.read_usage().await;
        self.print_report()?;
        result?;
        self.report.borrow().verdict().map_err(str::to_owned)
    }

    /// Records why the copy or a check was interrupted, such as a full quota.
    pub(crate) fn record_error(&self, error: &str) {
        let cause = if self.pair.target.take_was_full() { Cause::NoSpace } else { Cause::Other };
        self.report.borrow_mut().interrupt(cause, error);
        self.publish();
    }

    /// Compares a complete copy, until the caller has to check the state of both clusters again.
    pub(crate) async fn run(&self) -> Result<(), Stop> {
        self.read_usage().await;
        let loops = Check::ALL.map(|check| self.repeat(check));
        try_join_all(loops).await.map(drop)
    }

    async fn repeat(&self, check: Check) -> Result<(), Stop> {
        let env = &self.pair.source.env;
        let due_at = &self.due_at[check as usize];
        let rate = self.pair.command.verify_rate;
        // Each read is charged at once, because a retry of the copy can drop this future.
        let charge = |bytes: u64| {
            due_at.set(due_at.get() + pause_for(bytes, rate));
            self.report.borrow_mut().read_bytes += bytes;
        };
        loop {
            let pause = due_at.get().saturating_sub(env.host.now());
            env.host.sleep(pause).await;
            due_at.set(env.host.now() + check.min_interval());
            let comparison = self.prepare(&charge).await?;
            let result = env.timeout(check.timeout(), comparison.run(check)).await;
            let timed_out = || Err(Interruption::Failed("timed out".to_owned()));
            self.record(check, result.unwrap_or_else(timed_out))?;
            self.publish();
        }
    }

    /// Chooses the revision: the latest one of the copy.
    async fn prepare<'b>(&'b self, charge: &'b dyn Fn(u64)) -> Result<Comparison<'b>, Stop> {
        let (source, target, _) = self.pair.parts();
        // Not `Target::status`, whose late response would set back the revision of `follow`.
        let status = target.client.request(StatusRequest::default(), true);
        let status = status.await?;
        let revision = status.header.unwrap_or_default().revision;
        let latest = source.latest().await?;
        if !status.is_mirror || status.source != latest.cluster_id || revision > latest.revision {
            return Err(Stop::retry("the new cluster is no longer a copy of etcd"));
        }
        let mut report = self.report.borrow_mut();
        // A stuck copy still compares as equal, so only progress ends an interruption.
        if revision > report.revision || revision == latest.revision {
            report.interruption = None;
            self.backoff.reset();
        }
        report.revision = revision;
        report.behind = latest.revision - revision;
        Ok(Comparison {
            pair: self.pair,
            report: &self.report,
            charge,
            revision,
            oldest: status.compacted.max(1).min(revision),
            behind: report.behind,
        })
    }

    /// Counts a comparison, and prints what is new.
    fn record(&self, check: Check, result: checks::Compared) -> Result<(), Stop> {
        let env = &self.pair.source.env;
        let mut report = self.report.borrow_mut();
        let outcome = match result {
            Ok(differences) if differences.is_empty() => Outcome::Equal,
            Ok(differences) => {
                for difference in differences {
                    if let Some(line) = report.add_difference(check, difference) {
                        env.report(line)?;
                    }
                }
                Outcome::Different
            }
            Err(Interruption::NoHistory) => return Ok(()),
            Err(Interruption::Overtaken) => Outcome::Dropped,
            Err(Interruption::Failed(error)) => {
                let error = format!("cannot compare a {}: {error}", check.name());
                env.note(&error);
                report.last_error = Some(error);
                Outcome::Failed
            }
        };
        if report.count(check, outcome) == 1 && outcome == Outcome::Equal {
            env.note(format_args!("the first {} matches", check.name()));
        }
        Ok(())
    }

    async fn report_regularly(&self) -> Result<(), String> {
        loop {
            for _ in 0..REPORT_INTERVAL.as_secs() / USAGE_INTERVAL.as_secs() {
                self.pair.source.env.host.sleep(USAGE_INTERVAL).await;
                self.read_usage().await;
            }
            self.print_report()?;
        }
    }

    /// Reads the metrics of each member of the new cluster that responds, and the size of etcd's
    /// data if that does not fit.
    async fn read_usage(&self) {
        if self.report.borrow().lacks_space() {
            let source = self.pair.source;
            let status = source.client.request(etcdserverpb::StatusRequest {}, true);
            if let Some(Ok(status)) = source.env.timeout(USAGE_TIMEOUT, status).await {
                self.report.borrow_mut().etcd = Some(status);
            }
        }
        let target = self.pair.target;
        for endpoint in target.client.endpoints() {
            let request = http::Request::get("/metrics").body(String::new());
            let response = target.client.http(endpoint, request.expect("the path is valid"));
            if let Some(Ok(response)) = target.env.timeout(USAGE_TIMEOUT, response).await {
                let metrics = String::from_utf8_lossy(response.body());
                self.report.borrow_mut().add_usage(&metrics);
            }
        }
    }

    fn print_report(&self) -> Result<(), String> {
        let host = &self.pair.source.env.host;
        host.print(&self.report.borrow().lines(host.now()))
    }

    fn publish(&self) {
        if self.pair.command.listen_metrics.is_some() {
            let metrics = self.report.borrow().metrics();
            self.pair.source.env.host.publish_metrics(metrics);
        }
    }
}

/// The time in which one check may read `bytes`, if all checks share `rate` bytes a second.
fn pause_for(bytes: u64, rate: u64) -> Duration {
    let scaled = bytes.saturating_mul(1_000 * Check::ALL.len() as u64);
    Duration::from_millis(scaled.div_ceil(rate))
}
