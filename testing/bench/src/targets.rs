//! Performance targets, and whether they were met.

use super::results::Results;

/// CPU time of an etcd put, in µs, that the absolute targets assume. Measured times are scaled to
/// it.
const SCALE_US: f64 = 55.0;

/// The targets as rows of a table.
pub(super) fn rows(results: &Results) -> String {
    let ratio = |case, figure| results.ratio(case, figure);
    let scaled = |case| {
        let etcd_put = results.get("put-100", "etcd", "cpu_us")?;
        Some(results.get(case, "quorate", "cpu_us")? / etcd_put * SCALE_US)
    };
    let ours = |case, figure| results.get(case, "quorate", figure);
    // A quick run has fewer keys.
    let keys = results.get("fill", "quorate", "keys");
    let million = |figure| ours("fill", figure).filter(|_| keys >= Some(1e6));
    // If quiet puts were slower than busy ones, the machine was not quiet.
    let quiet_p50 = ours("busy", "quiet_p50_ms");
    let was_quiet = quiet_p50 <= ours("busy", "busy_p50_ms").map(|busy| 1.1 * busy);
    let sync_ms = results.get("sync", "disk", "p50_ms");
    // As `scaled`, but with three members the targets assume that an etcd put costs 150 µs.
    let three_range = ours("three-range", "cpu_us")
        .zip(results.get("three-put-100", "etcd", "cpu_us"))
        .map(|(ours, put)| ours / put * 150.0);
    let one_put = sync_ms.map_or(f64::NAN, |ms| 1.3 * ms + 0.15);
    let of_etcd = "of etcd's";
    #[rustfmt::skip]
    let targets = [
        ("CPU of a put, 100 clients", 0.27, ratio("put-100", "cpu_us"), of_etcd),
        ("p50 of a put, 100 clients", 0.5, ratio("put-100", "p50_ms"), of_etcd),
        ("p99 of a put, 100 clients", 0.5, ratio("put-100", "p99_ms"), of_etcd),
        ("p50 of a put, 1 client (1.3 × the disk's fdatasync + 0.15 ms)", one_put, ours("put-1", "p50_ms"), "ms"),
        ("CPU of a range of one key, scaled to a 55 µs etcd put", 10.0, scaled("range"), "µs"),
        ("CPU of a range of 1,000 keys", 0.1, ratio("list", "cpu_us"), of_etcd),
        ("CPU of a txn, scaled to a 55 µs etcd put", 16.0, scaled("txn"), "µs"),
        ("CPU of a lease grant", 0.15, ratio("lease", "cpu_us"), of_etcd),
        ("CPU of a delivered event, its put included", 0.5, ratio("watch", "cpu_us"), of_etcd),
        ("p50 of a delivered event, from its put", 1.0, ratio("watch", "p50_ms"), of_etcd),
        ("p99 of a delivered event, from its put", 1.0, ratio("watch", "p99_ms"), of_etcd),
        ("CPU of a v2 put", 0.35, ratio("v2-put", "cpu_us"), of_etcd),
        ("CPU of a v2 get", 0.45, ratio("v2-get", "cpu_us"), of_etcd),
        ("CPU of a v2 quorum get", 0.3, ratio("v2-quorum", "cpu_us"), of_etcd),
        ("3 members: CPU of a put, 100 clients, all members'", 0.3, ratio("three-put-100", "cpu_us"), of_etcd),
        ("3 members: p50 of a put, 1 client", 0.5, ratio("three-put-1", "p50_ms"), of_etcd),
        ("3 members: p99 of a put, 100 clients", 0.5, ratio("three-put-100", "p99_ms"), of_etcd),
        ("3 members: CPU of a range of one key, scaled to a 150 µs etcd put", 16.0, three_range, "µs"),
        ("p99 of a put beside clients that list", 2.0, ours("beside", "ratio"), "of the p99 alone"),
        ("p99 of a put beside new TLS connections and logins", 2.0, ours("logins", "ratio"), "of the p99 alone"),
        ("Raft thread's time for a put, 1,000 clients", 2.0, ours("raft-put", "main_cpu_us"), "µs"),
        ("Raft thread's time for a range of one key, 1,000 clients", 0.3, ours("raft-range", "main_cpu_us"), "µs"),
        ("p99 of a put while the server is busy", 1.5, ours("busy", "ratio").filter(|_| was_quiet), "of the quiet p99"),
        ("1 M keys: anonymous memory", 150.0, million("anonymous_mb"), "MB"),
        ("1 M keys: restart", 0.5, million("restart_s"), "s"),
        ("1 M keys: restart after kill -9", 0.5, million("restart_killed_s"), "s"),
        ("1 M keys: log and checkpoints", 520.0, million("written_mb"), "MB"),
        ("1 M keys: allocated on the disk", 720.0, million("allocated_mb"), "MB"),
    ];
    let row = |(about, max, measured, unit): (&str, f64, Option<f64>, &str)| {
        let verdict = match measured {
            None => "not measured",
            Some(measured) if measured <= max => "met",
            Some(_) => "MISSED",
        };
        let measured = measured.map_or("-".into(), |measured| format!("{measured:.3}"));
        format!("| {about} | {max:.2} | {measured} | {unit} | {verdict} |\n")
    };
    targets.map(row).concat()
}
