//! Metrics by tenant, for the largest and the busiest ones. The others are summed.
//!
//! All are gauges: a counter of the others would fall whenever a tenant leaves them.

use std::cmp::Reverse;

use quorate_metrics::Text;
use quorate_node::{Load, Node};
use quorate_store::{AlarmKind, Store, StoreId};

/// For each metric, the tenants with this many of the highest values have series of all metrics.
const TOP_TENANTS: usize = 5;
/// Tenants that are read under one lock of the state.
const STEP_TENANTS: usize = 256;
/// The label of the sum. It is not a valid name.
const OTHERS: &str = "(others)";

const NAMES: [&str; 8] = [
    "quorate_tenant_bytes",
    "quorate_tenant_history_bytes",
    "quorate_tenant_full",
    "quorate_tenant_connections",
    "quorate_tenant_watches",
    "quorate_tenant_requests_last_minute",
    "quorate_tenant_refused_last_minute",
    "quorate_tenant_transferred_bytes_last_minute",
];

/// The name of a tenant, and its value of each metric in [`NAMES`].
type Row = (String, [u64; NAMES.len()]);

/// Adds nothing in a cluster without tenants.
pub(super) async fn render(out: &mut Text, node: &Node) {
    let (mut rows, mut next) = (Vec::new(), Some(StoreId::DEFAULT));
    while let Some(first) = next.take() {
        let step = node.reader().view_in_turn(|default| {
            for (id, store) in default.stores(first).take(STEP_TENANTS) {
                rows.extend(row(store, node.state().load(id)));
                next = Some(StoreId(id.0 + 1));
            }
        });
        step.await;
    }
    if rows.is_empty() {
        return;
    }
    out.gauge("quorate_tenants", rows.len());
    let rows = summarize(rows);
    for (column, name) in NAMES.into_iter().enumerate() {
        out.family(name, "gauge");
        for (tenant, values) in &rows {
            out.sample(&[("tenant", tenant)], values[column]);
        }
    }
}

fn row(store: &Store, load: Load) -> Option<Row> {
    let values = [
        store.live_bytes(),
        store.history_bytes(),
        store.is_raised(AlarmKind::NoSpace).into(),
        load.connections,
        load.watches,
        load.last_minute.requests,
        load.last_minute.refused,
        load.last_minute.bytes,
    ];
    Some((store.tenant()?.name.clone(), values))
}

/// Keeps the top rows of each metric, and adds one with the sums of the others.
fn summarize(rows: Vec<Row>) -> Vec<Row> {
    let mut is_top = vec![false; rows.len()];
    for column in 0..NAMES.len() {
        let mut order = Vec::from_iter((0..rows.len()).filter(|row| rows[*row].1[column] > 0));
        order.sort_by_key(|row| Reverse(rows[*row].1[column]));
        for row in order.into_iter().take(TOP_TENANTS) {
            is_top[row] = true;
        }
    }
    let (mut top, mut sums) = (Vec::new(), [0; NAMES.len()]);
    for (row, is_top) in rows.into_iter().zip(is_top) {
        match is_top {
            true => top.push(row),
            false => sums = std::array::from_fn(|column| sums[column] + row.1[column]),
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
        let rows = Vec::from_iter((0..10_000).map(|row| (row.to_string(), values(row))));
        let summary = summarize(rows);
        assert_eq!(summary.len(), TOP_TENANTS * NAMES.len() + 1);
        for column in 0..NAMES.len() {
            let values = summary.iter().map(|(_, values)| values[column]);
            assert_eq!(values.clone().sum::<u64>(), (0..10_000).sum::<u64>());
            assert!(values.clone().any(|value| value == 9_999));
        }
    }
}
