use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{IsTerminal as _, stdout};
use std::time::{Duration, Instant};

use quorate_client::cli::failure::Failure;
use quorate_proto::duration;
use quorate_proto::inspect::{
    ActivityRequest, Client, LeaseClient, MemberActivity, MethodCalls, Writes, WritesRequest,
};
use serde_json::json;

use super::clients;
use crate::context::Context;
use crate::print::{Format, columns, count, key, size};

/// Number of clients of each member whose rates are calculated.
const CLIENTS: u32 = 10_000;

/// Show live request rates, sync latency, the busiest clients and the most-written prefixes.
///
/// Also lists the clients that grant more leases than they revoke, to find one that leaks them.
#[derive(clap::Args)]
pub(crate) struct Top {
    /// Print one update and exit.
    #[arg(long)]
    once: bool,
    /// Time between updates.
    #[arg(long, value_parser = duration::parse, default_value = "2s")]
    interval: Duration,
    /// Maximum clients and prefixes to show.
    #[arg(long, default_value_t = 10)]
    limit: usize,
    /// Number of key segments to group by.
    #[arg(long, default_value_t = 1)]
    depth: i64,
}

/// The counters of all members at one time.
struct Sample {
    taken_at: Instant,
    revision: i64,
    members: Vec<MemberActivity>,
    /// Since the previous sample.
    writes: Vec<Writes>,
}

/// Rates between two samples.
#[derive(Default)]
struct Rates {
    revision: i64,
    clients: i64,
    /// The names of the members that are not included, and why.
    missing: Vec<(String, String)>,
    /// For each member, the 99th percentile of its syncs in its last sample; `None` without any.
    syncs: Vec<(String, Option<Duration>)>,
    requests: Vec<Request>,
    busiest: Vec<Busy>,
    writes: Vec<(String, f64)>,
    /// Totals since the members started, not rates.
    lease_clients: Vec<LeaseClient>,
}

#[derive(Default)]
struct Request {
    member: String,
    name: String,
    per_s: f64,
    /// The bound of the latency's bucket, if the member reports latencies.
    p99_s: Option<f64>,
}

#[derive(Default)]
struct Busy {
    member: String,
    client: Client,
    requests_per_s: f64,
    received_per_s: f64,
    sent_per_s: f64,
}

impl Top {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut before = self.sample(context, 0).await?;
        loop {
            tokio::time::sleep(self.interval).await;
            let now = self.sample(context, before.revision).await?;
            let rates = Rates::between(&before, &now, self.limit);
            before = now;
            let lines = match context.print.format {
                Format::Simple => rates.lines(),
                Format::Json => vec![rates.json()],
                Format::Fields | Format::Table | Format::Protobuf => {
                    return Err(context.print.unsupported());
                }
            };
            if !self.once && context.print.format == Format::Simple && stdout().is_terminal() {
                // Clear the screen.
                context.print.bytes(b"\x1b[H\x1b[J")?;
            }
            context.print.lines(lines)?;
            if self.once {
                return Ok(());
            }
        }
    }

    async fn sample(&self, context: &Context, since_revision: i64) -> Result<Sample, Failure> {
        let request =
            ActivityRequest { clients: CLIENTS, methods: true, samples: 1, ..Default::default() };
        let members = context.inspect(request).await?.members;
        let taken_at = Instant::now();
        let request = WritesRequest {
            since_revision,
            depth: self.depth,
            limit: self.limit as i64,
            ..WritesRequest::default()
        };
        let writes = context.inspect(request).await?;
        Ok(Sample {
            taken_at,
            revision: writes.header.map_or(0, |header| header.revision),
            members,
            writes: writes.groups,
        })
    }
}

/// The rates of a member's clients.
fn busy(before: &MemberActivity, now: &MemberActivity, elapsed_s: f64) -> Vec<Busy> {
    let previous_clients: BTreeMap<_, _> =
        before.clients.iter().map(|client| (client.id, client)).collect();
    let clients = now.clients.iter().map(|client| {
        let before = previous_clients.get(&client.id);
        let rate = |count: fn(&Client) -> u64| {
            let past = before.map_or(0, |before| count(before));
            count(client).saturating_sub(past) as f64 / elapsed_s
        };
        Busy {
            member: now.name.clone(),
            client: client.clone(),
            requests_per_s: rate(|client| client.requests),
            received_per_s: rate(|client| client.received_bytes),
            sent_per_s: rate(|client| client.sent_bytes),
        }
    });
    clients.collect()
}

/// The clients with the most unrevoked leases. A client may revoke a lease on another member than
/// the one that has granted it, so the counts of all members are added up first.
fn lease_clients(members: &[MemberActivity], limit: usize) -> Vec<LeaseClient> {
    let mut totals = BTreeMap::new();
    for client in members.iter().flat_map(|member| &member.lease_clients) {
        let total = totals.entry((&client.host, &client.user));
        let total =
            total.or_insert_with(|| LeaseClient { granted: 0, revoked: 0, ..client.clone() });
        total.granted = total.granted.saturating_add(client.granted);
        total.revoked = total.revoked.saturating_add(client.revoked);
    }
    let mut clients: Vec<_> = totals.into_values().collect();
    clients.retain(|client| client.granted > client.revoked);
    clients.sort_by_key(|client| Reverse(client.granted - client.revoked));
    clients.truncate(limit);
    clients
}

fn lease_table(clients: &[LeaseClient]) -> Vec<String> {
    if clients.is_empty() {
        return Vec::new();
    }
    columns(clients, |client| {
        let host = if client.host.is_empty() { "unix socket" } else { &client.host };
        let user = if client.user.is_empty() { "-" } else { &client.user };
        vec![
            ("HOST", host.to_owned()),
            ("USER", user.to_owned()),
            ("LEASES GRANTED", client.granted.to_string()),
            ("REVOKED", client.revoked.to_string()),
        ]
    })
}

/// The rate of each kind of request to a member.
fn requests(before: &MemberActivity, now: &MemberActivity, elapsed_s: f64) -> Vec<Request> {
    let never_called = MethodCalls::default();
    let requests = now.methods.iter().map(|calls| {
        let past = before.methods.iter().find(|past| past.name == calls.name);
        let past = past.unwrap_or(&never_called);
        Request {
            member: now.name.clone(),
            name: calls.name.clone(),
            per_s: calls.count.saturating_sub(past.count) as f64 / elapsed_s,
            p99_s: p99_s(past, calls),
        }
    });
    requests.filter(|request| request.per_s > 0.0).collect()
}

fn p99_s(before: &MethodCalls, now: &MethodCalls) -> Option<f64> {
    let mut total = 0.0;
    let buckets = now.durations.iter().enumerate().map(|(at, bucket)| {
        let past = before.durations.get(at).map_or(0, |past| past.count);
        total += bucket.count.saturating_sub(past) as f64;
        match bucket.bound_us {
            0 => (f64::INFINITY, total),
            bound_us => (bound_us as f64 / 1e6, total),
        }
    });
    let buckets: Vec<_> = buckets.collect();
    if total == 0.0 {
        return None;
    }
    let (bound, _) = buckets.into_iter().find(|(_, count)| *count >= 0.99 * total)?;
    Some(bound)
}

impl Rates {
    fn between(before: &Sample, now: &Sample, limit: usize) -> Self {
        let mut rates = Self { revision: now.revision, ..Self::default() };
        for member in &now.members {
            rates.add(before.members.iter().find(|past| past.id == member.id), member);
        }
        rates.requests.sort_by(|a, b| b.per_s.total_cmp(&a.per_s));
        let busiest = &mut rates.busiest;
        busiest.sort_by(|a, b| b.requests_per_s.total_cmp(&a.requests_per_s));
        busiest.truncate(limit);
        let elapsed_s = (now.taken_at - before.taken_at).as_secs_f64();
        let rate = |group: &Writes| (key(&group.name), group.count as f64 / elapsed_s);
        rates.lease_clients = lease_clients(&now.members, limit);
        rates.writes = now.writes.iter().map(rate).collect();
        rates
    }

    fn add(&mut self, before: Option<&MemberActivity>, now: &MemberActivity) {
        if !now.error.is_empty() {
            self.missing.push((now.name.clone(), now.error.clone()));
            return;
        }
        // The counters of a member that has restarted began at zero again.
        let before = before.filter(|past| past.error.is_empty() && past.uptime_ms <= now.uptime_ms);
        let Some(before) = before else {
            self.missing.push((now.name.clone(), "just came online".to_owned()));
            return;
        };
        let elapsed_s = (now.uptime_ms - before.uptime_ms).max(1) as f64 / 1e3;
        self.clients += now.client_count;
        let sync_us = now.samples.last().map_or(0, |sample| sample.sync_p99_us);
        let sync_time = (sync_us > 0).then(|| Duration::from_micros(sync_us.into()));
        self.syncs.push((now.name.clone(), sync_time));
        self.requests.extend(requests(before, now, elapsed_s));
        self.busiest.extend(busy(before, now, elapsed_s));
    }

    fn lines(&self) -> Vec<String> {
        let total: f64 = self.requests.iter().map(|request| request.per_s).sum();
        let requests = columns(&self.requests, |request| {
            let latency = match request.p99_s {
                None => "-".to_owned(),
                Some(bound) if bound.is_infinite() => "very slow".to_owned(),
                Some(bound) => format!("<= {} ms", bound * 1e3),
            };
            vec![
                ("MEMBER", request.member.clone()),
                ("REQUEST", request.name.clone()),
                ("PER SECOND", rate(request.per_s)),
                ("P99", latency),
            ]
        });
        let syncs = columns(&self.syncs, |(name, time)| {
            let time = time.map(|time| format!("{:.1} ms", time.as_secs_f64() * 1e3));
            vec![("MEMBER", name.clone()), ("DISK SYNC P99", time.unwrap_or("-".to_owned()))]
        });
        let clients = columns(&self.busiest, |busy| {
            vec![
                ("MEMBER", busy.member.clone()),
                ("CLIENT", busy.client.id.to_string()),
                ("ADDRESS", clients::address(&busy.client)),
                ("USER", clients::user(&busy.client)),
                ("REQUESTS/S", rate(busy.requests_per_s)),
                ("RECEIVED/S", size(busy.received_per_s as u64)),
                ("SENT/S", size(busy.sent_per_s as u64)),
                ("WATCHES", busy.client.watches.to_string()),
            ]
        });
        let writes = columns(&self.writes, |(name, per_s)| {
            vec![("WRITES/S", rate(*per_s)), ("PREFIX", name.clone())]
        });
        let leases = lease_table(&self.lease_clients);
        let mut lines = vec![format!(
            "{} requests/s, {}, revision {}",
            rate(total),
            count(self.clients, "client", "clients"),
            self.revision,
        )];
        for (name, reason) in &self.missing {
            lines.push(format!("{name} {reason}: not included"));
        }
        lines.push(String::new());
        for table in [syncs, requests, clients, leases, writes] {
            if !table.is_empty() {
                lines.extend(table);
                lines.push(String::new());
            }
        }
        lines
    }

    fn json(&self) -> String {
        let requests = self.requests.iter().map(|request| {
            json!({
                "member": request.member,
                "method": request.name,
                "per_s": request.per_s,
                "p99_s": request.p99_s,
            })
        });
        let clients = self.busiest.iter().map(|busy| {
            json!({
                "member": busy.member,
                "id": busy.client.id,
                "address": busy.client.address,
                "user": busy.client.user,
                "requests_per_s": busy.requests_per_s,
                "received_bytes_per_s": busy.received_per_s,
                "sent_bytes_per_s": busy.sent_per_s,
                "watches": busy.client.watches,
            })
        });
        let lease_clients = self.lease_clients.iter().map(|client| {
            let LeaseClient { host, user, granted, revoked } = client;
            json!({"host": host, "user": user, "granted": granted, "revoked": revoked})
        });
        let syncs = self.syncs.iter().map(
            |(name, time)| json!({"member": name, "p99_s": time.map(|time| time.as_secs_f64())}),
        );
        let writes = self.writes.iter();
        let writes = writes.map(|(name, per_s)| json!({"prefix": name, "per_s": per_s}));
        let missing = self.missing.iter();
        let missing = missing.map(|(name, reason)| json!({"member": name, "reason": reason}));
        json!({
            "missing": missing.collect::<Vec<_>>(),
            "revision": self.revision,
            "client_count": self.clients,
            "syncs": syncs.collect::<Vec<_>>(),
            "requests": requests.collect::<Vec<_>>(),
            "clients": clients.collect::<Vec<_>>(),
            "lease_clients": lease_clients.collect::<Vec<_>>(),
            "writes": writes.collect::<Vec<_>>(),
        })
        .to_string()
    }
}

/// With one decimal below 10.
fn rate(per_s: f64) -> String {
    let digits = usize::from(per_s < 10.0);
    format!("{per_s:.digits$}")
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::Bucket;

    use super::*;

    fn member(uptime_ms: u64, puts: u64, slow: u64) -> MemberActivity {
        let calls = |name: &str, count, durations: &[(u64, u64)]| MethodCalls {
            name: name.to_owned(),
            count,
            durations: (durations.iter())
                .map(|&(bound_us, count)| Bucket { bound_us, count })
                .collect(),
        };
        MemberActivity {
            uptime_ms,
            methods: vec![
                calls("Put", puts, &[(10_000, puts - slow), (0, slow)]),
                calls("Range", 5, &[]),
                calls("v2 GET", slow, &[]),
            ],
            ..MemberActivity::default()
        }
    }

    #[test]
    fn rates_and_latencies_cover_the_interval_since_the_last_sample() {
        let mut rates = Rates::default();
        rates.add(Some(&member(7_000, 1_000, 500)), &member(9_000, 1_200, 501));
        let rows = rates.requests.iter();
        let rows = rows.map(|r| (&r.name[..], r.per_s, r.p99_s));
        assert!(rows.eq([("Put", 100.0, Some(0.01)), ("v2 GET", 0.5, None)]));
    }

    #[test]
    fn a_member_without_two_samples_of_one_run_has_no_rates() {
        let down =
            MemberActivity { error: "did not respond".to_owned(), ..MemberActivity::default() };
        let older = member(9_000, 1, 0);
        let now = member(1_000, 50, 0);
        let mut rates = Rates::default();
        for before in [None, Some(&down), Some(&older)] {
            rates.add(before, &now);
        }
        rates.add(Some(&now), &down);
        assert!(rates.requests.is_empty());
        assert_eq!((rates.missing.len(), &rates.missing[3].1), (4, &down.error));
    }

    #[test]
    fn leases_that_were_revoked_on_another_member_are_no_leak() {
        let members = [("a", 900, 0), ("a", 0, 900), ("b", 2, 1), ("c", 40, 0), ("c", 30, 5)];
        let members = members.map(|(host, granted, revoked)| {
            let client = LeaseClient { host: host.into(), user: String::new(), granted, revoked };
            MemberActivity { lease_clients: vec![client], ..MemberActivity::default() }
        });
        let clients = lease_clients(&members, 10);
        let rows = clients.iter().map(|client| (&client.host[..], client.granted, client.revoked));
        assert_eq!(rows.collect::<Vec<_>>(), [("c", 70, 5), ("b", 2, 1)]);
    }
}
