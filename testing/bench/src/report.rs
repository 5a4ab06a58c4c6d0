//! Formats the figures, for the terminal and for docs/internals/benchmarks.md.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use quorate_programs::output;

use super::cases::CASES;
use super::results::{Figures, Results};
use super::{plot, targets};

/// The report on one build of Quorate.
pub(super) struct Page<'a> {
    results: &'a Results,
    /// The measured commit or program.
    subject: String,
    /// etcd version and machine.
    beside: String,
}

/// Summary line for one case and server: all figures, or the most important ones.
pub(super) fn line(figures: &Figures) -> String {
    if !figures.contains_key("load_us") {
        let figure = |(name, value): (&&str, &f64)| format!("{name} {value:.2}");
        return figures.iter().map(figure).collect::<Vec<_>>().join(", ");
    }
    let get = |name: &str| figures.get(name).copied().unwrap_or(f64::NAN);
    format!(
        "{:>8.0}/s  p50 {:>7.3} ms  p99 {:>7.2} ms  CPU {:>7.1} µs ({:.1} to {:.1})  load {:.1} µs",
        get("per_second"),
        get("p50_ms"),
        get("p99_ms"),
        get("cpu_us"),
        get("cpu_us_least"),
        get("cpu_us_most"),
        get("load_us"),
    )
}

/// Rows of the single-case tables: figure, label, decimals.
const BUSY: &[(&str, &str, usize)] = &[
    ("quiet_p50_ms", "quiet, p50 ms", 2),
    ("quiet_p99_ms", "quiet, p99 ms", 2),
    ("busy_p50_ms", "busy, p50 ms", 2),
    ("busy_p99_ms", "busy, p99 ms", 2),
    ("busy_max_ms", "busy, longest ms", 1),
    ("ratio", "busy p99 / quiet p99", 2),
    ("compactions", "compactions", 0),
    ("snapshots", "snapshots read", 0),
    ("snapshot_mb", "MB of snapshots", 0),
    ("checkpoints_quiet", "checkpoints while quiet", 0),
    ("checkpoints_busy", "checkpoints while busy", 0),
];
const BESIDE: &[(&str, &str, usize)] = &[
    ("quiet_p50_ms", "alone, p50 ms", 2),
    ("quiet_p99_ms", "alone, p99 ms", 2),
    ("busy_p50_ms", "under that load, p50 ms", 2),
    ("busy_p99_ms", "under that load, p99 ms", 2),
    ("lists_per_second", "lists/s", 0),
    ("tls_per_second", "new TLS connections/s", 0),
    ("logins_per_second", "logins/s", 0),
];
const FILL: &[(&str, &str, usize)] = &[
    ("keys", "keys", 0),
    ("per_second", "puts/s, 100 clients", 0),
    ("cpu_us", "server CPU µs per put", 1),
    ("anonymous_mb", "anonymous memory, MB", 0),
    ("resident_mb", "RSS, mapped files included, MB", 0),
    ("anonymous_restarted_mb", "anonymous memory after a restart, MB", 0),
    ("live_mb", "live data by the server's own count, MB", 0),
    ("written_mb", "files without trailing zeros, MB", 0),
    ("length_mb", "files, MB", 0),
    ("allocated_mb", "blocks on the disk, MB", 0),
    ("restart_killed_s", "restart after kill -9, s", 2),
    ("restart_s", "restart after SIGTERM, s", 2),
];

const EXPLAINED: &str = "\
Both servers use the same flags and disk, and take turns under load. Unless stated otherwise, each \
is a single member with 100,000 keys of 24 bytes and values of 256 bytes, and each client has its \
own connection with one request in flight.\n\n\
The load generator shares the cores with the server, which affects throughput and latency. Server \
CPU time per operation is more stable. The CPU ratio compares it, with the range across rounds in \
parentheses.\n\n\
To repeat this, run `cargo xtask bench --with ETCD --server QUORATE`. `--against BINARY` compares \
with an earlier build of Quorate instead.\n";

const TARGETS: &str =
    "The targets are our own goals for speed and size. They are not promises to users.\n\n";

impl<'a> Page<'a> {
    pub(super) fn new(results: &'a Results, subject: String, etcd: &Path) -> Result<Self> {
        let beside = format!("{}; {}", version(etcd)?, machine()?);
        Ok(Self { results, subject, beside })
    }

    pub(super) fn text(&self) -> String {
        let mut text = self.requests();
        let beside = "Puts at 1,000/s while 10 clients list 1,000 keys";
        text.push_str(&self.one("beside", beside, BESIDE));
        let logins = "Puts at 1,000/s with 200 new TLS connections/s and 20 logins/s";
        text.push_str(&self.one("logins", logins, BESIDE));
        text.push_str(&self.one("busy", "2 KiB puts at 5,000/s", BUSY));
        text.push_str(&self.one("fill", "Many keys", FILL));
        text.push_str(TARGETS);
        text.push_str("| target | at most | measured | | |\n|---|---:|---:|---|---|\n");
        text + &targets::rows(self.results)
    }

    /// The table of requests; a cell is etcd's figure and ours.
    fn requests(&self) -> String {
        let mut text = String::from(
            "| etcd / Quorate | operations/s | p50 ms | p99 ms | server CPU µs | CPU ratio | client CPU µs |\n\
             |---|---:|---:|---:|---:|---:|---:|\n",
        );
        for case in CASES {
            text.extend(self.row(case.name, case.about));
        }
        text.extend(self.row("watch", "event delivery, 100 watchers"));
        let sync = |figure| self.results.get("sync", "disk", figure);
        if let (Some(p50), Some(p99)) = (sync("p50_ms"), sync("p99_ms")) {
            text.push_str(&format!(
                "| disk baseline: 4 KiB write and fdatasync | | {p50:.3} | {p99:.2} | | | |\n"
            ));
        }
        text.push('\n');
        text
    }

    fn row(&self, case: &str, about: &str) -> Option<String> {
        let cell = |figure, digits: usize| {
            let [etcd, ours] = self.results.both(case, figure)?;
            Some(format!("{etcd:.digits$} / {ours:.digits$}"))
        };
        let ratio = self.results.ratio(case, "cpu_us")?;
        let [etcd_min, ours_min] = self.results.both(case, "cpu_us_least")?;
        let [etcd_max, ours_max] = self.results.both(case, "cpu_us_most")?;
        let (min, max) = (ours_min / etcd_max, ours_max / etcd_min);
        Some(format!(
            "| {about} | {} | {} | {} | {} | **{ratio:.2}** ({min:.2} to {max:.2}) | {} |\n",
            cell("per_second", 0)?,
            cell("p50_ms", 2)?,
            cell("p99_ms", 2)?,
            cell("cpu_us", 1)?,
            cell("load_us", 1)?,
        ))
    }

    /// The table of one case; empty if it was not measured.
    fn one(&self, case: &str, about: &str, rows: &[(&str, &str, usize)]) -> String {
        let mut lines = String::new();
        for &(figure, about, digits) in rows {
            if let Some([etcd, ours]) = self.results.both(case, figure) {
                lines.push_str(&format!("| {about} | {etcd:.digits$} | {ours:.digits$} |\n"));
            }
        }
        if lines.is_empty() {
            return lines;
        }
        let ours = |figure| self.results.get(case, "quorate", figure);
        let mut remarks = String::new();
        if ours("quiet_p50_ms") > ours("busy_p50_ms").map(|busy| 1.1 * busy) {
            remarks +=
                "The quiet puts took longer than the busy ones, so the ratio says nothing.\n\n";
        }
        format!("| {about} | etcd | Quorate |\n|---|---:|---:|\n{lines}\n{remarks}")
    }

    pub(super) fn save(&self, docs: &Path) -> Result<()> {
        let date = output(Command::new("date").arg("+%F"))?;
        let text = format!(
            "# Benchmarks\n\n[Performance](../performance.md) has the summary. \
             This is the last run of `cargo xtask bench --save`: Quorate, {}, against {}; {}.\n\n\
             ![CPU time and latency relative to etcd](benchmarks.svg)\n\n{EXPLAINED}\n{}",
            self.subject,
            self.beside,
            date.trim(),
            self.text()
        );
        // Sections have figures of other runs, and are written by hand.
        let previous = fs::read_to_string(docs.join("benchmarks.md")).unwrap_or_default();
        let sections = previous.find("\n## ").map_or("", |start| &previous[start..]);
        fs::write(docs.join("benchmarks.md"), wrap(&text) + sections)?;
        Ok(fs::write(docs.join("benchmarks.svg"), plot::svg(self.results))?)
    }
}

/// Wraps the paragraphs of Markdown at 100 columns. Each of them is one line of `text`.
fn wrap(text: &str) -> String {
    let mut wrapped = String::new();
    for line in text.lines() {
        let mut columns = 0;
        for word in line.split(' ') {
            let width = word.chars().count();
            if columns + width > 100 && !line.starts_with('|') {
                wrapped.pop();
                wrapped.push('\n');
                columns = 0;
            }
            wrapped.extend([word, " "]);
            columns += width + 1;
        }
        wrapped.pop();
        wrapped.push('\n');
    }
    wrapped
}

/// CPU, kernel and disk.
fn machine() -> Result<String> {
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name\t: "));
    let count = std::thread::available_parallelism()?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let mut disk = Command::new("df");
    disk.arg("--output=source,fstype").arg(tempfile::env::temp_dir());
    let disk = output(&mut disk)?;
    let disk = disk.lines().last().context("df printed nothing")?;
    Ok(format!(
        "{count} cores of {}, Linux {}, {}",
        model.context("no model name")?,
        kernel.trim(),
        disk.split_whitespace().collect::<Vec<_>>().join(" ")
    ))
}

fn version(program: &Path) -> Result<String> {
    let text = output(Command::new(program).arg("--version"))?;
    let first = text.lines().next().unwrap_or_default();
    Ok(first.replace("etcd Version: ", "etcd "))
}
