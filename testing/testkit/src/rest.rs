//! Checks that members return to rest (promise P10).
//!
//! Each member that is healthy at the end of its test is checked when it is dropped. A test calls
//! [`crate::wait_for_rest`] only if it must reach rest at an earlier point.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::http::{self, HttpResponse};
use crate::wait::{TIMEOUT, try_wait_for};

/// Metrics that are zero on a member at rest.
const ZERO_AT_REST: [&str; 5] = [
    "quorate_state_holds",
    "quorate_work_running",
    "quorate_work_stuck_seconds",
    "quorate_work_failures",
    "etcd_server_proposals_pending",
];
/// Members of one cluster that agree on these metrics have the same state.
const POSITION: [&str; 2] =
    ["etcd_server_proposals_applied_total", "etcd_debugging_mvcc_current_revision"];
const SIZE: &str = "etcd_mvcc_db_total_size_in_bytes";
/// A member that is silent for this long at the end of its test is not checked: it may be paused.
const SILENCE: Duration = Duration::from_secs(2);

/// The database size at each position.
type Sizes = BTreeMap<[String; 2], String>;

thread_local! {
    /// The sizes of the members that this test has dropped, by their cluster.
    static FINAL_SIZES: RefCell<BTreeMap<String, Sizes>> = RefCell::default();
}

/// Waits until the members with these names and client ports are at rest.
pub(crate) fn wait(members: &[(&str, u16)]) -> Result<()> {
    retry(|| {
        let mut sizes = Sizes::new();
        let mut members = members.iter();
        members
            .try_for_each(|(name, port)| check(name, &http::read(*port, "/metrics")?, &mut sizes))
    })
}

/// Waits until a member that is being dropped is at rest, unless it is not healthy. `cluster` must
/// be the same for all members of a cluster.
pub(crate) fn wait_if_healthy(cluster: String, name: &str, port: u16) -> Result<()> {
    let read = |path| probe(port, path).ok().filter(|page| page.status == 200);
    FINAL_SIZES.with_borrow_mut(|clusters| {
        let sizes = clusters.entry(cluster).or_default();
        retry(|| {
            let metrics = read("/metrics").map(|page| page.body).unwrap_or_default();
            // A join waits for another server, which a test need not start.
            let lines = metrics.split_inclusive('\n');
            let metrics: String = lines.filter(|line| !line.contains("\"join\"")).collect();
            let result = check(name, &metrics, sizes);
            result.or_else(|error| read("/health").map_or(Ok(()), |_| Err(error)))
        })
    })
}

fn retry(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    try_wait_for("rest", TIMEOUT, || Ok(check().ok())).or_else(|_| check())
}

fn probe(port: u16, path: &str) -> Result<HttpResponse> {
    let mut stream = http::connect(port)?;
    stream.set_read_timeout(Some(SILENCE))?;
    let head = "HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close";
    stream.write_all(format!("GET {path} {head}\r\n\r\n").as_bytes())?;
    http::parse(&http::to_end(&mut stream)?)
}

fn check(name: &str, metrics: &str, sizes: &mut Sizes) -> Result<()> {
    if !metrics.contains(ZERO_AT_REST[0]) {
        return Ok(());
    }
    for line in metrics.lines() {
        let is_checked = ZERO_AT_REST.iter().any(|metric| line.starts_with(metric));
        ensure!(!is_checked || line.ends_with(" 0"), "P10: {name} has {line}");
    }
    let line = |metric| {
        let found = metrics.lines().find(|line| line.starts_with(metric));
        found.unwrap_or_default().to_owned()
    };
    let value = |metric: &str| {
        let mut lines = metrics.lines();
        lines.find_map(|line| line.strip_prefix(metric)?.strip_prefix(' ').map(str::to_owned))
    };
    let size = value(SIZE).unwrap_or_default();
    let first = sizes.entry(POSITION.map(line)).or_insert(size.clone());
    ensure!(*first == size, "P10: {name} has {size} bytes, but another member has {first}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_or_another_size_at_the_same_position_is_not_rest() {
        let mut sizes = Sizes::new();
        let mut is_at_rest = |holds: u64, index: u64, size: u64| {
            let (hold, applied) = (ZERO_AT_REST[0], POSITION[0]);
            let metrics = format!("{hold} {holds}\n{applied} {index}\n{SIZE} {size}\n");
            check("m0", &metrics, &mut sizes).is_ok()
        };
        assert!(!is_at_rest(1, 5, 100));
        assert!(is_at_rest(0, 5, 100) && is_at_rest(0, 6, 200));
        assert!(!is_at_rest(0, 5, 200));
    }
}
