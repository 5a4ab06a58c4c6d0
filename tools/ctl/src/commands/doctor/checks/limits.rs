//! Checks which limits refuse clients, and whether a member can afford those of its tenants.
//!
//! Limits that add up to more than a member has are normal, since few tenants reach theirs. That is
//! only a note, until the member is half full.

use std::collections::BTreeMap;

use quorate_proto::inspect::{Capacity, LimitRefusals, MemberStatus};

use super::facts::{Cluster, Finding, finding};
use crate::print::size;

/// Something that the tenants on a member share.
struct Resource {
    capacity: fn(&MemberStatus) -> Option<Capacity>,
    /// The limit of tenants that bounds its use.
    flag: &'static str,
    name: &'static str,
    format: fn(u64) -> String,
    /// How to get more of it.
    remedy: &'static str,
}

const RESOURCES: [Resource; 3] = [
    Resource {
        capacity: |status| status.memory,
        flag: "--memory-bytes",
        name: "memory for keys",
        format: size,
        remedy: "add memory (see --memory-limit-bytes)",
    },
    Resource {
        capacity: |status| status.disk,
        flag: "--quota-bytes",
        name: "disk space",
        format: size,
        remedy: "expand the disk",
    },
    Resource {
        capacity: |status| status.connections,
        flag: "--max-connections",
        name: "connections",
        format: |count| count.to_string(),
        remedy: "raise the member's open file limit",
    },
];

pub(super) fn check(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let crowded = overcommitted(cluster).filter(|(_, is_crowded, _)| *is_crowded);
    let crowded = crowded.map(|(resource, _, text)| {
        let action = format!(
            "tenants can exhaust this resource without exceeding their limits, which would stop \
             all of them: {}, move tenants to another cluster, or lower {}",
            resource.remedy, resource.flag
        );
        finding("capacity", text, action)
    });
    let evictions = cluster.statuses().filter(|(_, status)| status.evicted_connections > 0);
    let evictions = evictions.map(|(member, status)| {
        let count = status.evicted_connections;
        let problem = format!(
            "{member} has closed {count} connections for lack of memory or open files, some within \
             the last hour"
        );
        let action = "find the client with `quoratectl clients`, or raise the limit that the \
                      member's log names";
        finding("connections", problem, action)
    });
    refusals(cluster).into_iter().chain(crowded).chain(evictions)
}

/// Describes the overcommitted resources that are no problem yet.
pub(crate) fn notes(cluster: &Cluster) -> Vec<String> {
    let harmless = overcommitted(cluster).filter(|(_, is_crowded, _)| !is_crowded);
    harmless.map(|(.., text)| text).collect()
}

/// One finding for each limit of a tenant, over all members.
fn refusals(cluster: &Cluster) -> Vec<Finding> {
    let mut by_limit = BTreeMap::<_, Vec<(String, &LimitRefusals)>>::new();
    for (member, status) in cluster.statuses() {
        for refusals in &status.refusals {
            let key = (&refusals.tenant, &refusals.limit, refusals.value);
            by_limit.entry(key).or_default().push((member.clone(), refusals));
        }
    }
    let findings = by_limit.into_iter().map(|((tenant, limit, value), reports)| {
        let (limit, action) = if value == 0 {
            let action = "reduce the tenant's load (fewer or smaller requests, less data or \
                              history), or add memory or disk space to the members";
            (format!("the built-in limit on {limit}"), action.to_owned())
        } else {
            let action = format!(
                "unless its clients are misbehaving, raise the limit with `quoratectl tenant \
                     set {tenant} --{limit}`"
            );
            (format!("its --{limit} of {value}"), action)
        };
        let counts: Vec<_> = (reports.iter())
            .map(|(member, refusals)| format!("{} on {member}", refusals.count))
            .collect();
        let age_ms = reports.iter().map(|(_, refusals)| refusals.age_ms).min();
        let problem = format!(
            "{tenant} has reached {limit}. Rejections: {}; most recently {} s ago",
            counts.join(", "),
            age_ms.unwrap_or(0) / 1_000
        );
        finding("limits", problem, action)
    });
    findings.collect()
}

/// Each resource whose limits exceed a member, whether the fullest such member is over half full,
/// and a description.
fn overcommitted(cluster: &Cluster) -> impl Iterator<Item = (Resource, bool, String)> {
    let fullness = |capacity: &Capacity| capacity.used as f64 / capacity.total as f64;
    RESOURCES.into_iter().filter_map(move |resource| {
        let (member, capacity) = cluster
            .statuses()
            .filter_map(|(member, status)| Some((member, (resource.capacity)(status)?)))
            // A member reports a total of 0 until it has measured it.
            .filter(|(_, capacity)| capacity.total > 0 && capacity.limit_sum > capacity.total)
            .max_by(|(_, one), (_, other)| fullness(one).total_cmp(&fullness(other)))?;
        let sum = match capacity.limit_sum {
            u64::MAX => "unlimited".to_owned(),
            sum => (resource.format)(sum),
        };
        let text = format!(
            "overcommitted {}: {member} has {} ({:.0}% used); the tenants' combined {} is {sum}",
            resource.name,
            (resource.format)(capacity.total),
            100.0 * fullness(&capacity),
            resource.flag
        );
        Some((resource, fullness(&capacity) > 0.5, text))
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::healthy;
    use super::*;

    fn status(cluster: &mut Cluster, index: usize) -> &mut MemberStatus {
        cluster.inspected.members[index].status.as_mut().expect("a status")
    }

    #[test]
    fn refusals_on_all_members_are_reported_once_for_each_limit() {
        let mut cluster = healthy();
        for (index, limit, value, count) in
            [(0, "max-watches", 9, 1), (2, "max-watches", 9, 4), (2, "requests in flight", 0, 7)]
        {
            status(&mut cluster, index).refusals.push(LimitRefusals {
                tenant: "shop".to_owned(),
                limit: limit.to_owned(),
                value,
                count,
                age_ms: 1_000 * count,
            });
        }
        let problems: Vec<_> = check(&cluster).map(|finding| finding.problem).collect();
        let expected = [
            "shop has reached its --max-watches of 9. Rejections: 1 on m1, 4 on m3; most recently \
             1 s ago",
            "shop has reached the built-in limit on requests in flight. Rejections: 7 on m3; most \
             recently 7 s ago",
        ];
        assert_eq!(problems, expected);
    }

    #[test]
    fn overcommitment_is_a_note_until_a_member_is_half_full() {
        for (used, limit_sum, expected) in
            [(90, 100, (0, 0)), (50, 100_000, (3, 0)), (1, u64::MAX, (3, 0)), (51, 101, (0, 3))]
        {
            let mut cluster = healthy();
            for (index, used) in [0, used, 0].into_iter().enumerate() {
                let capacity = Some(Capacity { total: 100, used, limit_sum });
                let status = status(&mut cluster, index);
                (status.memory, status.disk, status.connections) = (capacity, capacity, capacity);
            }
            let counts = (notes(&cluster).len(), cluster.check().len());
            assert_eq!(counts, expected, "{used} {limit_sum}");
            assert!(check(&cluster).all(|finding| finding.problem.contains("m2 has 100")));
        }
    }
}
