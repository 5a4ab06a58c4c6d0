//! Settings that differ between members, and URLs that cannot work.

use std::collections::BTreeSet;

use quorate_proto::inspect::{Finding, Member, MemberStatus};
use quorate_store::command::Blob;

use crate::cluster::{Cluster, is_local_only, is_loopback};
use crate::finding::Check;

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let of_status = |check, subject, value: fn(&MemberStatus) -> String| {
        difference(cluster, check, subject, |member| member.status.as_ref().map(value))
    };
    let differences = [
        of_status(Check::Versions, "version", |status| status.version.clone()),
        unfinished_upgrade(cluster),
        of_status(Check::Quota, "--quota-backend-bytes", |status| status.quota.to_string()),
        of_status(Check::Timeouts, "--heartbeat-interval", |status| {
            format!("{} ms", status.heartbeat_interval_ms)
        }),
        of_status(Check::Timeouts, "--election-timeout", |status| {
            format!("{} ms", status.election_timeout_ms)
        }),
        difference(cluster, Check::Configuration, "TLS for clients", |member| {
            let listeners = member.status.as_ref()?.network_listeners.iter();
            let listeners = listeners.filter(|listener| !listener.is_for_peers);
            describe_tls(member.client_urls.iter().chain(listeners.map(|listener| &listener.url)))
        }),
        difference(cluster, Check::Configuration, "TLS for peers", |member| {
            describe_tls(member.peer_urls.iter())
        }),
    ];
    let mut findings: Vec<_> = differences.into_iter().flatten().collect();
    findings.extend(different_flags(cluster));
    findings.extend(cluster.members().flat_map(|member| unreachable_urls(cluster, member)));
    findings
}

/// Reports a value that differs between the members that have one.
pub(super) fn difference(
    cluster: &Cluster<'_>,
    check: Check,
    subject: &str,
    value: impl Fn(&Member) -> Option<String>,
) -> Option<Finding> {
    let values =
        cluster.members().filter_map(|member| Some((cluster.name(member.id), value(member)?)));
    let mut values: Vec<_> = values.collect();
    if values.iter().all(|(_, value)| *value == values[0].1) {
        return None;
    }
    values.sort();
    let values: Vec<_> = values.iter().map(|(name, value)| format!("{name}: {value}")).collect();
    let problem = format!("{subject} differs between members ({})", values.join(", "));
    let action = if check == Check::Versions {
        "upgrade the remaining members, one at a time"
    } else {
        "restart the members one at a time, all with the same settings"
    };
    Some(check.warning(problem, action))
}

/// The faults that remain until a cluster has a data format.
const FIXED_BY_FORMAT: &[(u32, &str)] = &[
    (7, "its log and its backup contain valid login tokens"),
    (7, "a full quota ends v2 locks"),
    (7, "`auth enable` cannot end guest access"),
    (8, "signing out of the console ends the login on only one member"),
    (8, "an undo or a bulk write in steps cannot be reverted after a restart"),
    (9, "a backup in an object store overwrites its record up to once a second"),
];

/// The cluster writes an older data format than a member could.
fn unfinished_upgrade(cluster: &Cluster<'_>) -> Option<Finding> {
    // A member that lags, or has no state yet, does not know the cluster's format.
    let format = cluster.statuses().map(|(_, status)| status.data_format).max()?;
    let max_format = cluster.statuses().map(|(_, status)| status.max_data_format).max()?;
    if format == 0 || format >= max_format {
        return None;
    }
    let waiting = FIXED_BY_FORMAT.iter().filter(|(fixed_by, _)| *fixed_by > format);
    let faults: Vec<_> = waiting.map(|(_, fault)| *fault).collect();
    let mut problem = format!(
        "the upgrade is not finished: the cluster writes data format {format}, not {max_format}, so \
         that it can be rolled back"
    );
    if !faults.is_empty() {
        problem += &format!(". Until then, {}", faults.join("; "));
    }
    let action = "once all members run the new version and you no longer need a rollback, run \
                  `quoratectl upgrade finish`";
    Some(Check::Versions.warning(problem, action))
}

/// `None` for a member that has not published its URLs yet.
fn describe_tls<'a>(urls: impl Iterator<Item = &'a String>) -> Option<String> {
    let has_tls = |url: &&String| url.starts_with("https:") || url.starts_with("unixs:");
    let (secure, cleartext): (Vec<_>, Vec<_>) = urls.partition(has_tls);
    if secure.is_empty() {
        return (!cleartext.is_empty()).then(|| "off".to_owned());
    }
    let is_exposed = cleartext.iter().any(|url| url.starts_with("http:") && !is_loopback(url));
    Some(if is_exposed { "on some URLs" } else { "on" }.to_owned())
}

/// A member of another version may report other flags, or none.
fn different_flags(cluster: &Cluster<'_>) -> Vec<Finding> {
    let settings = cluster.statuses().flat_map(|(_, status)| &status.settings);
    let flags: BTreeSet<_> = settings.map(|setting| &setting.flag).collect();
    let findings = flags.into_iter().filter_map(|flag| {
        difference(cluster, Check::Configuration, &format!("--{flag}"), |member| {
            let mut settings = member.status.as_ref()?.settings.iter();
            Some(settings.find(|setting| setting.flag == *flag)?.value.clone())
        })
    });
    findings.collect()
}

/// The URLs at which other machines cannot reach a member.
fn unreachable_urls(cluster: &Cluster<'_>, member: &Member) -> Vec<Finding> {
    let all_urls = member.client_urls.iter().chain(&member.peer_urls);
    let is_unspecified = |url: &&String| url.contains("://0.0.0.0") || url.contains("://[::]");
    let mut urls: Vec<_> = all_urls.filter(is_unspecified).collect();
    let has_remote_peers = member.peer_urls.iter().all(|url| !is_loopback(url));
    if let [url] = &member.client_urls[..]
        && is_loopback(url)
        && has_remote_peers
        && !is_local_only(cluster.report, member)
    {
        urls.push(url);
    }
    let findings = urls.into_iter().map(|url| {
        let name = cluster.name(member.id);
        let problem = format!("{name} advertises {url}, which other machines cannot reach");
        let action = "set --advertise-client-urls or --initial-advertise-peer-urls to a routable \
                      address. Without --join, also change the peer URLs in the member list";
        Finding { member_id: member.id, ..Check::Configuration.warning(problem, action) }
    });
    findings.collect()
}

/// Differs between members whose quota, timeouts or other shared flags differ. So an alert can
/// compare them without a request between members.
pub fn settings_checksum(status: &MemberStatus) -> u32 {
    let MemberStatus { quota, heartbeat_interval_ms, election_timeout_ms, .. } = status;
    let mut text = format!("{quota} {heartbeat_interval_ms} {election_timeout_ms}");
    for setting in &status.settings {
        text += &format!(" {}={}", setting.flag, setting.value);
    }
    Blob::new(text.into()).crc
}
