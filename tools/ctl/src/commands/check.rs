//! Measures a cluster under a defined load.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_client::{Client, prefix_end};
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use tokio::time::{Instant, sleep_until};

use super::defrag::defragment;
use super::work::Signals;
use quorate_proto::shell;

use crate::context::Context;

const PERF_TIME: Duration = Duration::from_secs(60);
/// Limits for a healthy cluster.
const MAX_LATENCY_S: f64 = 0.5;
const MAX_STDDEV_S: f64 = 0.1;

/// Run a load test, then delete the test keys.
#[derive(clap::Subcommand)]
pub(crate) enum Check {
    /// Check that the cluster can sustain a write load for one minute.
    ///
    /// Workloads: 150 (s), 1,000 (m), 8,000 (l) and 15,000 (xl) writes per second.
    Perf(Options),
    /// Measure the first endpoint's memory usage after writing test keys.
    ///
    /// Workloads: 10,000 (s), 100,000 (m), 1 million (l) and 3 million (xl) keys of 1 KiB each.
    Datascale(Options),
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Workload size: s, m, l or xl.
    #[arg(long, default_value = "s")]
    load: String,
    /// Prefix for the test keys.
    ///
    /// Defaults to `/etcdctl-check-perf/` or `/etcdctl-check-datascale/`.
    #[arg(long)]
    prefix: Option<String>,
    /// Compact the history after the test.
    #[arg(long)]
    auto_compact: bool,
    /// Defragment after the test.
    #[arg(long)]
    auto_defrag: bool,
}

/// Writes at a fixed rate, or at full speed.
struct Load {
    clients: usize,
    writes: usize,
    /// Interval between the starts of two writes; zero to write at full speed.
    pause: Duration,
    timeout: Duration,
    prefix: String,
    random_key_bytes: usize,
    value: Bytes,
}

struct Outcome {
    elapsed: Duration,
    latencies: Vec<Duration>,
    errors: Vec<String>,
    /// A signal has ended the load early, so it proves nothing.
    is_interrupted: bool,
}

impl Check {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Perf(options) => {
                let (clients, rate) = options.select([150, 1000, 8000, 15_000])?;
                let prefix = options.prefix.clone();
                let load = Load {
                    clients,
                    writes: rate * PERF_TIME.as_secs() as usize,
                    pause: Duration::from_secs(1) / rate as u32,
                    timeout: PERF_TIME,
                    prefix: prefix.unwrap_or_else(|| "/etcdctl-check-perf/".to_owned()),
                    random_key_bytes: 256,
                    value: vec![0; 1024].into(),
                };
                load.check_empty(&context.client, "'").await?;
                let outcome = load.run(context).await?;
                load.clean_up(context, &options, &outcome).await?;
                outcome.check(context, rate)
            }
            Self::Datascale(options) => {
                let (clients, writes) = options.select([10_000, 100_000, 1_000_000, 3_000_000])?;
                let prefix = options.prefix.clone();
                let load = Load {
                    clients,
                    writes,
                    pause: Duration::ZERO,
                    timeout: Duration::MAX,
                    prefix: prefix.unwrap_or_else(|| "/etcdctl-check-datascale/".to_owned()),
                    random_key_bytes: 512,
                    value: vec![0; 512].into(),
                };
                load.check_empty(&context.client, "").await?;
                let before = resident_bytes(context, "before").await?;
                context.print.line(format_args!(
                    "Start data scale check for work load [{writes} key-value pairs, 1024 bytes \
                     per key-value, {clients} concurrent clients]."
                ))?;
                let outcome = load.run(context).await?;
                let after = resident_bytes(context, "after").await;
                load.clean_up(context, &options, &outcome).await?;
                let used = (after? - before) / 1024.0 / 1024.0;
                outcome.print_errors(context)?;
                if !outcome.errors.is_empty() {
                    return Err(Failure::exit(1));
                }
                context.print.line(format!("PASS: Approximate system memory used : {used:.2} MB."))
            }
        }
    }
}

impl Options {
    /// Returns the number of clients, and one of `sizes`.
    fn select(&self, sizes: [usize; 4]) -> Result<(usize, usize), Failure> {
        let index = match &self.load.to_lowercase()[..] {
            "s" | "small" => 0,
            "m" | "medium" => 1,
            "l" | "large" => 2,
            "xl" | "xlarge" => 3,
            _ => {
                let text = format!("unknown load option {}: expected s, m, l or xl", self.load);
                return Err(Failure::feature(text));
            }
        };
        Ok(([50, 200, 500, 1000][index], sizes[index]))
    }
}

impl Load {
    /// Writes until it is done or a signal arrives.
    async fn run(&self, context: &Context) -> Result<Outcome, Failure> {
        let settings = context.client.settings();
        let clients = (0..self.clients).map(|_| Client::new(settings.clone()));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        let progress = RefCell::new(Progress::new("starting"));
        let latencies = RefCell::new(Vec::new());
        let errors = RefCell::new(Vec::new());
        let started = Instant::now();
        let next = Cell::new(0);
        let writers = clients.iter().map(async |client| {
            while next.get() < self.writes && started.elapsed() < self.timeout {
                let number = next.replace(next.get() + 1);
                sleep_until(started + self.pause * number as u32).await;
                let sent = Instant::now();
                match client.write(self.request()).await {
                    Ok(_) => latencies.borrow_mut().push(sent.elapsed()),
                    Err(error) => errors.borrow_mut().push(Failure::from(error).text),
                }
                let text = || format!("{number} of {} written", self.writes);
                progress.borrow_mut().update(text);
            }
        });
        let mut writers = pin!(join_all(writers));
        let mut signals = Signals::new()?;
        tokio::select! {
            _ = &mut writers => {}
            _ = signals.next() => {
                // Wait for the writes in flight, so that the cleanup deletes them, too.
                next.set(self.writes);
                writers.await;
            }
        }
        Ok(Outcome {
            elapsed: started.elapsed(),
            latencies: latencies.take(),
            errors: errors.take(),
            is_interrupted: signals.is_interrupted,
        })
    }

    fn request(&self) -> PutRequest {
        let mut key = self.prefix.clone().into_bytes();
        key.extend((0..self.random_key_bytes).map(|_| fastrand::u8(..)));
        PutRequest::of(key.into(), self.value.clone(), 0)
    }

    /// `quote` surrounds the command in the error, which differs between etcdctl's two checks.
    async fn check_empty(&self, client: &Client, quote: &str) -> Result<(), Failure> {
        let prefix = &self.prefix;
        let range_end = prefix_end(prefix.as_bytes());
        let request = RangeRequest { range_end, limit: 1, ..RangeRequest::of(prefix.clone()) };
        if client.read(request).await?.kvs.is_empty() {
            return Ok(());
        }
        let separator = if prefix.starts_with('-') { "-- " } else { "" };
        let word = shell::quote(prefix);
        let command = format!("{quote}etcdctl del --prefix {separator}{word}{quote}");
        Err(Failure::input(format!("prefix {prefix:?} has keys. Delete with {command} first")))
    }

    /// Deletes the test keys. After an interruption, it then fails, and compacts nothing.
    async fn clean_up(
        &self,
        context: &Context,
        options: &Options,
        outcome: &Outcome,
    ) -> Result<(), Failure> {
        let request = DeleteRangeRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            prev_kv: false,
        };
        // `read` may repeat the request, which is safe for a delete.
        let deleted = context.client.read(request).await?;
        if outcome.is_interrupted {
            return Err(Failure::interrupted("interrupted; the test keys were deleted"));
        }
        let print = context.print;
        if options.auto_compact {
            let revision = deleted.header.map_or(0, |header| header.revision);
            print.line(format_args!("Compacting with revision {revision}"))?;
            let request = CompactionRequest { revision, physical: true };
            context.client.write(request).await?;
            print.line(format_args!("Compacted with revision {revision}"))?;
        }
        if options.auto_defrag {
            for endpoint in &context.client.settings().endpoints {
                print.line(format_args!("Defragmenting {endpoint:?}"))?;
                defragment(context, endpoint).await?;
                print.line(format_args!("Defragmented {endpoint:?}"))?;
            }
        }
        Ok(())
    }
}

impl Outcome {
    /// Prints how often each error has occurred.
    fn print_errors(&self, Context { print, .. }: &Context) -> Result<(), Failure> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for error in &self.errors {
            *counts.entry(error).or_default() += 1;
        }
        if !counts.is_empty() {
            print.line("FAIL: too many errors")?;
        }
        let mut counts = counts.iter();
        counts.try_for_each(|(error, count)| print.line(format!("FAIL: ERROR({error}) -> {count}")))
    }

    /// Prints throughput and latencies, and whether they are sufficient for `rate` writes per
    /// second.
    fn check(&self, context: &Context, rate: usize) -> Result<(), Failure> {
        self.print_errors(context)?;
        let seconds = self.latencies.iter().map(Duration::as_secs_f64);
        let count = self.latencies.len().max(1) as f64;
        let mean = seconds.clone().sum::<f64>() / count;
        let stddev = (seconds.clone().map(|s| (s - mean).powi(2)).sum::<f64>() / count).sqrt();
        let slowest = seconds.fold(0.0, f64::max);
        let throughput = self.latencies.len() as f64 / self.elapsed.as_secs_f64();
        let writes = throughput.floor() + 1.0;
        let results = [
            if throughput > 0.9 * rate as f64 {
                format!("PASS: Throughput is {writes} writes/s")
            } else {
                format!("FAIL: Throughput too low: {writes} writes/s")
            },
            if slowest <= MAX_LATENCY_S {
                format!("PASS: Slowest request took {slowest:.6}s")
            } else {
                format!("Slowest request took too long: {slowest:.6}s")
            },
            if stddev <= MAX_STDDEV_S {
                format!("PASS: Stddev is {stddev:.6}s")
            } else {
                format!("Stddev too high: {stddev:.6}s")
            },
        ];
        context.print.line(results.join("\n"))?;
        let passes = self.errors.is_empty() && results.iter().all(|line| line.starts_with("PASS"));
        context.print.line(if passes { "PASS" } else { "FAIL" })?;
        if passes { Ok(()) } else { Err(Failure::exit(1)) }
    }
}

/// Resident memory of the first endpoint's process, from its metrics. `time` is for the error.
async fn resident_bytes(context: &Context, time: &str) -> Result<f64, Failure> {
    const NAME: &str = "process_resident_memory_bytes";
    let metrics = context.client.http_get("/metrics").await;
    let result = metrics.map_err(Failure::from).and_then(|text| {
        let bytes = text.lines().find_map(|line| line.strip_prefix(NAME)?.trim().parse().ok());
        bytes.ok_or_else(|| Failure::error(format!("the server's /metrics has no {NAME}")))
    });
    if result.is_err() {
        let line = format!("FAIL: Could not read {NAME} {time} the put operations.");
        context.print.line(line)?;
    }
    result
}
