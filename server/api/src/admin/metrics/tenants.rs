//! Metrics by tenant, for the largest and the busiest ones. The others are summed. A metrics port
//! requires no login, so it names tenants only with `--metrics-tenant-names`.
//!
//! All are gauges: a counter of the others would fall whenever a tenant leaves them.

use std::cmp::Reverse;

use quorate_metrics::Text;
use quorate_node::{Load, Node};
use quorate_store::tenant::Limit;
use quorate_store::{AlarmKind, Store, StoreId};

/// For each metric, the tenants with this many of the highest values have series of all metrics.
const TOP_TENANTS: usize = 5;
/// Tenants that are read under one lock of the state.
const STEP_TENANTS: usize = 256;
/// The label of the sum. It is not a valid name.
const OTHERS: &str = "(others)";

const NAMES: [&str; 10] = [
    "quorate_tenant_bytes",
    "quorate_tenant_history_bytes",
    "quorate_tenant_full",
    "quorate_tenant_connections",
    "quorate_tenant_watches",
    "quorate_tenant_requests_last_minute",
    "quorate_tenant_refused_last_minute",
    "quorate_tenant_memory_bytes",
    "quorate_tenant_logged_bytes_last_minute",
    "quorate_tenant_thread_millicores",
];

/// The name of a tenant, and its value of each metric in [`NAMES`].
type Row = (String, [u64; NAMES.len()]);

/// The figures of all tenants.
#[derive(Default)]
pub(super) struct Tenants {
    rows: Vec<Row>,
    /// What counts against their quotas.
    pub(super) bytes: u64,
    /// Keys, including deleted ones that are not compacted.
    pub(super) keys: usize,
    /// The sum of their quotas. A tenant without one, or the copy of a job, counts at its size.
    pub(super) quota_bytes: u64,
}

impl Tenants {
    /// Reads counters only, so the work does not depend on the data of the tenants.
    pub(super) async fn collect(node: &Node) -> Self {
        let mut tenants = Self::default();
        let has_tenants = node.has_tenants().await;
        let mut next = has_tenants.then_some(StoreId::DEFAULT);
        while let Some(first) = next {
            quorate_scheduler::long_read_turn().await;
            // The lock is released between steps, so that a scrape of many tenants does not hold up
            // writes. The totals are therefore not from a single point in time.
            let step = node.view_cluster(|state| {
                let mut stores = state.stores(first);
                for (id, store) in stores.by_ref().take(STEP_TENANTS) {
                    tenants.add(store, node.state().load(id));
                }
                stores.next().map(|(id, _)| id)
            });
            next = step.await;
        }
        tenants
    }

    fn add(&mut self, store: &Store, load: Load) {
        let Some(tenant) = store.tenant() else {
            return;
        };
        // A store that a job is filling takes space, but may have the name of another one.
        if tenant.is_listed() {
            self.rows.push((tenant.name.clone(), values(store, load)));
        }
        self.bytes += store.live_bytes();
        self.keys += store.key_count();
        let quota_bytes = match tenant.limits.get(Limit::QuotaBytes) {
            bytes if bytes > 0 && tenant.is_listed() => bytes,
            _ => store.live_bytes(),
        };
        self.quota_bytes = self.quota_bytes.saturating_add(quota_bytes);
    }

    /// Adds nothing in a cluster without tenants, and only the sums without `with_names`.
    pub(super) fn render(self, out: &mut Text, with_names: bool) {
        if self.rows.is_empty() {
            return;
        }
        out.gauge("quorate_tenants", self.rows.len());
        let rows = summarize(self.rows, if with_names { TOP_TENANTS } else { 0 });
        for (column, name) in NAMES.into_iter().enumerate() {
            out.family(name, "gauge");
            for (tenant, values) in &rows {
                out.sample(&[("tenant", tenant)], values[column]);
            }
        }
    }
}

fn values(store: &Store, load: Load) -> [u64; NAMES.len()] {
    [
        store.live_bytes(),
        store.history_bytes(),
        store.is_raised(AlarmKind::NoSpace).into(),
        load.usage.connections,
        load.watches,
        load.usage.last_minute.requests,
        load.usage.last_minute.refused,
        store.memory_bytes() + load.usage.buffer_bytes,
        load.usage.last_minute.logged_bytes,
        // One millicore is 60,000 µs of thread time per minute.
        load.usage.last_minute.thread_time_us / 60_000,
    ]
}

/// Keeps the `top_count` highest rows of each metric, and adds one with the sums of the others.
fn summarize(rows: Vec<Row>, top_count: usize) -> Vec<Row> {
    let mut is_top = vec![false; rows.len()];
    for column in 0..NAMES.len() {
        // Zeros are skipped, or idle tenants would fill the top of an unused metric.
        let mut order: Vec<_> = (0..rows.len()).filter(|row| rows[*row].1[column] > 0).collect();
        order.sort_by_key(|row| Reverse(rows[*row].1[column]));
        for row in order.into_iter().take(top_count) {
            is_top[row] = true;
        }
    }
    let (mut top, mut sums) = (Vec::new(), [0; NAMES.len()]);
    for (row, is_top) in rows.into_iter().zip(is_top) {
        if is_top {
            top.push(row)
        } else {
            sums = std::array::from_fn(|column| sums[column] + row.1[column]);
        }
    }
    top.push((OTHERS.to_owned(), sums));
    top
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_tenants_have_few_series_with_the_same_sums() {
        let values = |row: u64| std::array::from_fn(|column| (row + 100 * column as u64) % 10_000);
        let rows: Vec<_> = (0..10_000).map(|row| (row.to_string(), values(row))).collect();
        let summary = summarize(rows, TOP_TENANTS);
        assert_eq!(summary.len(), TOP_TENANTS * NAMES.len() + 1);
        for column in 0..NAMES.len() {
            let values = summary.iter().map(|(_, values)| values[column]);
            assert_eq!(values.clone().sum::<u64>(), (0..10_000).sum::<u64>());
            assert!(values.clone().any(|value| value == 9_999));
        }
    }
}
