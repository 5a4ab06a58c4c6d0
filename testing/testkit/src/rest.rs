//! Checks that members return to rest (promise P10).

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::http;
use crate::member::Member;
use crate::wait::{TIMEOUT, try_wait_for};

/// Metrics that are zero on a member at rest.
const ZERO_AT_REST: [&str; 5] = [
    "quorate_state_holds",
    "quorate_work_running",
    "quorate_work_stuck_seconds",
    "quorate_work_failures",
    "etcd_server_proposals_pending",
];

/// Waits until no member has background work, holds or queued writes, and those that have applied
/// the same entries report the same database size. Servers without these metrics are skipped.
///
/// # Errors
/// After [`TIMEOUT`], with what is left.
pub fn wait_for_rest<'a>(members: impl IntoIterator<Item = &'a Member>) -> Result<()> {
    let members: Vec<&Member> = members.into_iter().collect();
    let is_at_rest = || Ok(check_rest(&members).ok());
    try_wait_for("rest", TIMEOUT, is_at_rest).or_else(|_| check_rest(&members))
}

fn check_rest(members: &[&Member]) -> Result<()> {
    let mut sizes = BTreeMap::new();
    for member in members {
        let (name, text) = (&member.name, http::read(member.client.number, "/metrics")?);
        if !text.contains(ZERO_AT_REST[0]) {
            continue;
        }
        for line in text.lines() {
            let is_checked = ZERO_AT_REST.iter().any(|metric| line.starts_with(metric));
            ensure!(
                !is_checked || line.ends_with(" 0"),
                "P10: {name} has {line}"
            );
        }
        let line = |metric| {
            text.lines()
                .find(|line| line.starts_with(metric))
                .map(str::to_owned)
        };
        let size = line("etcd_mvcc_db_total_size_in_bytes");
        let position = [
            "etcd_server_proposals_applied_total",
            "etcd_debugging_mvcc_current_revision",
        ];
        let first = sizes
            .entry(position.map(line))
            .or_insert_with(|| size.clone());
        ensure!(
            *first == size,
            "P10: {name} has {size:?}, another member {first:?}"
        );
    }
    Ok(())
}
