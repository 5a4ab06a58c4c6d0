//! Finds problems in what the members of a cluster report. Sends no requests.

mod exposure;
mod facts;
mod work;

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::TWO_HISTORIES_ADVICE;
use quorate_proto::inspect::{BackupStatus, Certificate, MemberStatus, MembersResponse};

use crate::commands::endpoint::different_clusters;
use crate::metrics::quantile;
use crate::print::size;
use facts::is_local;
pub(crate) use facts::{Cluster, Finding, Member, finding};

/// The checks that etcd does not report enough for.
pub(crate) const NEEDS_QUORATE: &[&str] = &[
    "clocks",
    "certificates",
    "free disk space",
    "quarantine",
    "timeouts",
    "backups",
    "background work",
    "open peer ports",
];

/// 99 % of the syncs should be faster. etcd recommends 10 ms; this is the next bound of the
/// metric's buckets.
const MAX_SYNC_S: f64 = 0.016;
/// With fewer syncs, a few slow ones say nothing.
const MIN_SYNCS: f64 = 1_000.0;
/// A disk that takes this long would need many minutes for these, so a few are enough.
const STALLED_SYNC_S: f64 = 0.512;
const MIN_STALLED_SYNCS: f64 = 3.0;
/// As in the server, which logs a warning.
const MAX_CLOCK_MS: u64 = 1_000;
/// A member that is further behind is catching up. Less is normal under load, since members are not
/// asked at once.
const MAX_ENTRIES_BEHIND: u64 = 10_000;
const MIN_CERTIFICATE_DAYS: i64 = 30;
const MIN_FREE_BYTES: u64 = 1 << 30;
/// Part of the quota that should be free.
const MIN_FREE_QUOTA: f64 = 0.2;

impl Cluster {
    fn growing_kind(&self) -> Option<&str> {
        let statuses = self.inspected.members.iter().flat_map(|member| &member.status);
        statuses.map(|status| &status.growing_kind[..]).find(|kind| !kind.is_empty())
    }

    /// Runs all checks.
    pub(crate) fn check(&self) -> Vec<Finding> {
        let each = self.members.iter().flat_map(|member| {
            let checks = [
                self.never_started(member),
                self.does_not_respond(member),
                member.url_error.as_ref().and_then(|error| unreachable_url(member, error)),
                slow_disk(member),
                full_quota(member, self.growing_kind()),
                full_memory(member),
            ];
            let urls = bad_urls(member, self.is_local_only(member));
            checks.into_iter().flatten().chain(urls)
        });
        let inspected = self.inspected.members.iter();
        let inspected = inspected.flat_map(|member| {
            let name = self.name(member.id);
            let status = member.status.iter();
            let status = status.flat_map(|status| of_status(&name, status));
            clock(&name, member.clock_ahead_ms).into_iter().chain(status.collect::<Vec<_>>())
        });
        let all = [
            self.different_clusters(),
            self.no_leader(),
            self.wrong_size(),
            self.even_voters(),
            self.cleartext_passwords(),
        ];
        let problems = self.inspected.problems.iter().map(|problem| {
            let check = if problem.is_conflict { "history" } else { "members" };
            finding(check, format!("{}: {}", problem.name, problem.cause), &problem.action[..])
        });
        let all = problems.chain(all.into_iter().flatten()).chain(self.alarms());
        let all = all.chain(self.dial_failures());
        let all = all.chain(each).chain(inspected).chain(self.differences());
        let all = all.chain(self.work_problems()).chain(exposure::check(self));
        let all = all.chain(self.evictions());
        all.chain(backups(&self.inspected)).collect()
    }

    /// The problems with which the restart of a member could cause an outage.
    pub(crate) fn check_before_restart(&self) -> Vec<Finding> {
        let each = self.members.iter().flat_map(|member| {
            [self.never_started(member), self.does_not_respond(member), self.catching_up(member)]
        });
        let all = [self.different_clusters(), self.no_leader()].into_iter().chain(each);
        all.flatten().chain(self.alarms()).collect()
    }

    /// Reports the members that have recently closed connections to make room for others.
    fn evictions(&self) -> impl Iterator<Item = Finding> {
        let statuses = self.statuses().filter(|(_, status)| status.evicted_connections > 0);
        statuses.map(|(member, status)| {
            let count = status.evicted_connections;
            let problem = format!(
                "{member} has closed {count} connections for lack of memory or open files, some \
                 within the last hour"
            );
            let action = "find the client with `quoratectl clients`, or raise the limit that the \
                          member's log names";
            finding("connections", problem, action)
        })
    }

    /// Describes the directories that servers have moved aside. They are no problem.
    pub(crate) fn moved_directories(&self) -> impl Iterator<Item = String> {
        self.statuses().flat_map(|(name, status)| {
            status.moved_directories.iter().map(move |moved| {
                let path = &moved.path;
                let size = size(moved.bytes);
                format!(
                    "{name} keeps {path} ({size}): its files from before a rejoin, a repair or a \
                     rescue. They may have writes that the cluster lacks; `quorate rescue` reads \
                     them"
                )
            })
        })
    }

    /// Why the queried member cannot reach its peers.
    fn dial_failures(&self) -> impl Iterator<Item = Finding> {
        let queried = self.name(self.inspected.header.map_or(0, |header| header.member_id));
        self.inspected.members.iter().filter_map(move |member| {
            let name = self.name(member.id);
            let failure = member.failure.as_ref()?;
            let problem =
                format!("the queried member, {queried}, cannot reach {name}: {}", failure.cause);
            let action = if failure.is_alive {
                "it is running, and may have newer writes: keep its data, and fix this cause"
            } else {
                "start it; if it is running, fix this cause"
            };
            // A member that has never started has its own finding.
            (failure.is_alive || !member.name.is_empty())
                .then(|| finding("members", problem, action))
        })
    }

    fn work_problems(&self) -> impl Iterator<Item = Finding> {
        self.statuses().flat_map(move |(name, status)| {
            let problems = status.work_problems.iter();
            problems.map(move |problem| work::explain(&name, &self.name(problem.peer_id), problem))
        })
    }

    fn catching_up(&self, member: &Member) -> Option<Finding> {
        let statuses = self.members.iter().flat_map(|member| &member.status);
        let committed = statuses.map(|status| status.raft_index).max()?;
        let status = member.status.as_ref().ok()?;
        let is_behind = committed.saturating_sub(status.raft_applied_index) > MAX_ENTRIES_BEHIND;
        let is_quarantined = member.metrics.total("quorate_quarantined") == Some(1.0);
        (is_behind || is_quarantined || status.leader == 0).then(|| {
            let problem = format!("{} is catching up or has no leader", member.name());
            finding("members", problem, "wait, or check its log")
        })
    }

    fn different_clusters(&self) -> Option<Finding> {
        let endpoints = self.endpoints.iter().map(|(endpoint, id)| (endpoint, *id));
        let problem = self.split.clone().or_else(|| different_clusters(endpoints))?;
        Some(finding("members", problem, TWO_HISTORIES_ADVICE))
    }

    fn has_leader(&self) -> bool {
        let mut statuses = self.members.iter().flat_map(|member| &member.status);
        statuses.any(|status| status.leader != 0)
            || self.inspected.members.iter().any(|member| member.is_leader)
    }

    /// Whether a member responds to this program or to another member.
    fn is_running(&self, member: &Member) -> bool {
        self.inspected.members.iter().any(|one| one.id == member.member.id && one.is_reachable)
            || member.url_error.is_some()
    }

    fn does_not_respond(&self, member: &Member) -> Option<Finding> {
        let error = member.status.as_ref().err()?;
        if self.is_running(member) {
            if self.is_local_only(member) {
                return None;
            }
            return unreachable_url(member, error);
        }
        (!member.member.name.is_empty()).then(|| {
            if self.is_local_only(member) {
                // Its URL leads to this machine, so the error is about another server.
                let problem = format!("{} is not responding to its peers", member.name());
                return finding("members", problem, "check that it is running, and read its log");
            }
            let problem = format!("{} is not responding: {error}", member.name());
            let action = "check that it is running and that its --advertise-client-urls are \
                          reachable from here";
            finding("members", problem, action)
        })
    }

    /// A member publishes its name only once there is a leader, so one without a name may be
    /// running.
    fn never_started(&self, member: &Member) -> Option<Finding> {
        let id = member.member.id;
        let inspected = self.inspected.members.iter().filter(|one| one.id == id);
        // In another history, it may have started long ago, and have the only copy of the data.
        let is_alive = inspected.flat_map(|one| &one.failure).any(|failure| failure.is_alive);
        if !member.member.name.is_empty() || self.is_running(member) || is_alive {
            return None;
        }
        let name = member.name();
        let (problem, action) = if self.has_leader() {
            (
                format!(
                    "{name} was added but never started; unless it is a learner, it counts as \
                         a failed voter"
                ),
                format!("start it, or run `member remove {id:x}`"),
            )
        } else {
            (
                format!("{name} has not started or is unreachable"),
                "start it; if it is already running, check its log and make sure --initial-cluster \
                 is the same on all members".to_owned(),
            )
        };
        Some(finding("members", problem, action))
    }

    fn no_leader(&self) -> Option<Finding> {
        let action = "start the members that are down: writes need a majority of the voters. If \
                      they are lost, run `quorate rescue --data-dir=DIR` on a remaining member's \
                      host; it changes nothing without --apply";
        let action =
            Some(&self.inspected.advice[..]).filter(|advice| !advice.is_empty()).unwrap_or(action);
        // If no member has reported anything, there may well be one.
        let is_known = !self.inspected.members.is_empty()
            || self.members.iter().any(|member| member.status.is_ok());
        let problem = "there is no leader".to_owned();
        (is_known && !self.has_leader()).then(|| finding("members", problem, action))
    }

    /// Whether it serves only its own machine, which is the default with `--join`.
    fn is_local_only(&self, member: &Member) -> bool {
        self.inspected.size > 0 && member.member.client_ur_ls.iter().all(|url| is_local(url))
    }

    fn wrong_size(&self) -> Option<Finding> {
        let count = self.voters();
        let size = self.inspected.size as usize;
        (size > 0 && count != size).then(|| {
            let problem =
                format!("the cluster's voter count is {count}, but its configured size is {size}");
            finding("members", problem, "run `quoratectl status` for next steps")
        })
    }

    fn even_voters(&self) -> Option<Finding> {
        let count = self.voters();
        (count > 0 && count.is_multiple_of(2)).then(|| {
            let tolerated = (count - 1) / 2;
            let less = count - 1;
            let problem =
                format!("{count} voters tolerate no more failures than {less} would ({tolerated})");
            finding("members", problem, "add or remove a voter to get an odd number")
        })
    }

    fn cleartext_passwords(&self) -> Option<Finding> {
        if self.has_users != Some(true) {
            return None;
        }
        let url = self.cleartext_urls().next()?;
        let problem = format!("clients send passwords and tokens in cleartext to {url}");
        Some(finding("configuration", problem, "use https URLs with --cert-file and --key-file"))
    }

    /// Quorate reports the causes of its alarms.
    fn alarms(&self) -> Vec<Finding> {
        let of = |id| match id {
            0 => String::new(),
            id => format!(" on {}", self.name(id)),
        };
        if !self.inspected.members.is_empty() {
            let alarms = self.inspected.alarms.iter().map(|alarm| {
                let problem = format!("{}{}: {}", alarm.name, of(alarm.member_id), alarm.cause);
                finding("alarms", problem, &alarm.action[..])
            });
            return alarms.collect();
        }
        match &self.alarms {
            Ok(alarms) => {
                let alarms = alarms.iter().map(|alarm| {
                    let name = alarm.alarm().as_str_name();
                    let problem = format!("{name}{} is active", of(alarm.member_id));
                    let action = "fix the cause (NOSPACE: compact, then defragment; CORRUPT: \
                        compare `endpoint hashkv --cluster`, and keep a copy of the data of any \
                        member that you replace), then run `alarm disarm`";
                    finding("alarms", problem, action)
                });
                alarms.collect()
            }
            Err(failure) => {
                let problem = format!("cannot read alarms: {}", failure.text);
                vec![finding("alarms", problem, "fix the other problems first")]
            }
        }
    }

    /// Settings and versions that should be the same on all members.
    fn differences(&self) -> Vec<Finding> {
        let status = self.members.iter().filter_map(|member| {
            let status = member.status.as_ref().ok()?;
            Some((member.name(), status))
        });
        let status: BTreeMap<_, _> = status.into_iter().collect();
        let inspected: BTreeMap<_, _> = self.statuses().collect();
        let ms = |ms: u64| format!("{ms} ms");
        let differences = [
            difference("versions", "API version", &status, |status| status.version.clone()),
            difference("versions", "version", &inspected, |status| status.version.clone()),
            difference("quota", "--quota-backend-bytes", &inspected, |s| s.quota.to_string()),
            difference("timeouts", "--heartbeat-interval", &inspected, |status| {
                ms(status.heartbeat_interval_ms)
            }),
            difference("timeouts", "--election-timeout", &inspected, |status| {
                ms(status.election_timeout_ms)
            }),
        ];
        differences.into_iter().flatten().collect()
    }
}

/// Checks that the leader writes the backup, and that the next one would continue it.
pub(crate) fn backups(cluster: &MembersResponse) -> Vec<Finding> {
    let members = cluster.members.iter();
    let statuses =
        members.filter_map(|member| Some((member.name.clone(), member.status.as_ref()?)));
    let statuses: BTreeMap<_, _> = statuses.collect();
    // While the leader cannot write, its followers do not see it write, either.
    let leader = cluster.members.iter().find(|member| member.is_leader);
    let leader = leader.filter(|leader| {
        let backup = leader.status.as_ref().and_then(|status| status.backup.as_ref());
        backup.is_none_or(|backup| !backup.error.is_empty())
    });
    let failing = statuses.iter().filter_map(|(name, status)| {
        if leader.is_some_and(|leader| leader.name != *name) {
            return None;
        }
        let BackupStatus { url, error, newer_write, .. } = status.backup.as_ref()?;
        let problem = format!("{name} cannot write the backup to {url}: {error}");
        let action = match newer_write {
            Some(_) => "new writes are not backed up until this is resolved",
            None => "fix the cause; the backup will resume automatically",
        };
        (!error.is_empty()).then(|| finding("backups", problem, action))
    });
    let target = |status: &&MemberStatus| match &status.backup {
        Some(backup) if backup.is_encrypted => format!("{} (encrypted)", backup.url),
        Some(backup) => backup.url.clone(),
        None => "not set".to_owned(),
    };
    let different = difference("backups", "--backup-to", &statuses, target);
    failing.chain(different).collect()
}

fn difference<S>(
    check: &'static str,
    what: &str,
    members: &BTreeMap<String, S>,
    value: impl Fn(&S) -> String,
) -> Option<Finding> {
    let values = members.iter().map(|(name, status)| (name, value(status)));
    let values: Vec<_> = values.collect();
    let different: BTreeSet<_> = values.iter().map(|(_, value)| value).collect();
    (different.len() > 1).then(|| {
        let values = values.iter().map(|(name, value)| format!("{name}: {value}"));
        let values = values.collect::<Vec<_>>().join(", ");
        let problem = format!("{what} differs between members ({values})");
        let action = match check {
            "versions" => "upgrade the remaining members, one at a time",
            _ => "restart the members one at a time, all with the same value",
        };
        finding(check, problem, action)
    })
}

/// A member that has no name has not published its URLs either.
fn unreachable_url(member: &Member, error: &str) -> Option<Finding> {
    (!member.member.name.is_empty()).then(|| {
        let name = member.name();
        let urls = member.member.client_ur_ls.join(", ");
        let problem = format!("{name} is running but unreachable from here at {urls}: {error}");
        let action = "unless you are using port forwarding or a proxy, set its \
                      --advertise-client-urls to an address that clients can reach";
        finding("configuration", problem, action)
    })
}

fn slow_disk(member: &Member) -> Option<Finding> {
    let syncs = member.metrics.buckets("etcd_disk_wal_fsync_duration_seconds");
    let (_, count) = syncs.last()?;
    let slower_than = |limit_s: f64| {
        let faster = syncs.iter().rfind(|(bound, _)| *bound <= limit_s);
        count - faster.map_or(0.0, |(_, count)| *count)
    };
    if *count < MIN_SYNCS && slower_than(STALLED_SYNC_S) < MIN_STALLED_SYNCS {
        return None;
    }
    let p99_s = quantile(&syncs, 0.99).filter(|p99_s| *p99_s > MAX_SYNC_S)?;
    let percent = 100.0 * slower_than(MAX_SYNC_S) / count;
    let bound_ms = MAX_SYNC_S * 1e3;
    let problem = format!(
        "{percent:.0}% of disk writes on {} took longer than {bound_ms} ms (p99: {})",
        member.name(),
        if p99_s.is_finite() {
            format!("up to {} ms", p99_s * 1e3)
        } else {
            "several seconds".to_owned()
        }
    );
    let action = "writes may wait for this disk: use an SSD that no other process writes to";
    Some(finding("disk latency", problem, action))
}

/// etcd's status has the quota since 3.6, its metrics in all versions.
fn full_quota(member: &Member, growing_kind: Option<&str>) -> Option<Finding> {
    let status = member.status.as_ref().ok()?;
    let quota = member.metrics.total("etcd_server_quota_backend_bytes");
    let reported = (status.db_size_quota > 0).then_some(status.db_size_quota as f64);
    let quota = reported.or(quota).filter(|quota| *quota > 0.0)?;
    let used = status.db_size as f64;
    (used > (1.0 - MIN_FREE_QUOTA) * quota).then(|| {
        let name = member.name();
        let percent = 100.0 * used / quota;
        let mut problem =
            format!("{name} is using {percent:.0}% of its {} quota", size(quota as u64));
        problem.extend(growing_kind.map(|kind| {
            format!(". {kind} is growing, and its writes will be rejected once the quota is full")
        }));
        let action = "delete keys and compact (on etcd, also defragment), or restart the members \
                      with a larger --quota-backend-bytes. `quoratectl du` shows what is using the \
                      space";
        finding("quota", problem, action)
    })
}

/// This also covers replicas, which raise no alarm.
fn full_memory(member: &Member) -> Option<Finding> {
    let used = member.metrics.total("quorate_keys_memory_bytes")?;
    let max = member.metrics.total("quorate_keys_memory_bytes_bound")?;
    let limit = size(member.metrics.total("quorate_memory_limit_bytes")? as u64);
    (used > (1.0 - MIN_FREE_QUOTA) * max).then(|| {
        let name = member.name();
        let percent = 100.0 * used / max;
        let problem = format!(
            "{name} is using {percent:.0}% of the memory available for keys \
                               (memory limit: {limit})"
        );
        let action = "delete keys or add memory (see --memory-limit-bytes). At 100%, a voter \
                      rejects writes and a replica may be killed";
        finding("memory", problem, action)
    })
}

/// URLs at which other machines cannot reach a member.
fn bad_urls(member: &Member, is_local_only: bool) -> Vec<Finding> {
    let advertised = &member.member;

    let is_elsewhere = advertised.peer_ur_ls.iter().all(|url| !is_local(url));
    let local = match &advertised.client_ur_ls[..] {
        [url] if is_local(url) && is_elsewhere && !is_local_only => Some(url),
        _ => None,
    };
    let urls = advertised.client_ur_ls.iter().chain(&advertised.peer_ur_ls);
    let unspecified = urls.filter(|url| url.contains("://0.0.0.0") || url.contains("://[::]"));
    let found = unspecified.chain(local).map(|url| {
        let problem = format!(
            "{} advertises {url}, which other machines cannot \
                               reach",
            member.name()
        );
        let action = "set --advertise-client-urls or --initial-advertise-peer-urls to a routable \
                      address; to change an existing member's peer URLs, use `member update`";
        finding("configuration", problem, action)
    });
    found.collect()
}

fn clock(name: &str, ahead_ms: i64) -> Option<Finding> {
    (ahead_ms.unsigned_abs() > MAX_CLOCK_MS).then(|| {
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let seconds = ahead_ms.unsigned_abs() as f64 / 1e3;
        let problem =
            format!("the clock on {name} is {seconds:.1} s {direction} the queried member's clock");
        let action = "synchronize the clocks on all machines, for example with chrony";
        finding("clocks", problem, action)
    })
}

/// Checks of what only Quorate reports.
fn of_status(name: &str, status: &MemberStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !status.quarantine.is_empty() {
        let problem = format!("{name} is not serving clients: {}", status.quarantine);
        let action = "it will resync from the other members automatically; if this happens again, \
                      check its memory and disk";
        findings.push(finding("quarantine", problem, action));
    }
    // A small volume is large enough while the data directory can double.
    if status.is_disk_short || status.disk_free < MIN_FREE_BYTES.min(status.db_size) {
        let free = size(status.disk_free);
        let problem = format!("the disk on {name} has only {free} left");
        let action = "delete keys and compact, free up space on the data volume, or expand the \
                      volume. When the disk is full, history is compacted early; if that is not \
                      enough, writes are rejected";
        findings.push(finding("free disk space", problem, action));
    }
    let certificates = status.certificates.iter();
    findings.extend(certificates.filter_map(|certificate| expiry(name, certificate)));
    findings
}

/// Checks a file of certificates that `owner` presents or trusts.
pub(crate) fn expiry(owner: &str, certificate: &Certificate) -> Option<Finding> {
    let file = &certificate.file;
    let flag = &certificate.flag;
    let when = match certificate.days_left {
        ..0 => "has expired".to_owned(),
        days @ 0..MIN_CERTIFICATE_DAYS => format!("expires in {days} days"),
        _ => return None,
    };
    let problem = format!("certificate {file} on {owner} (--{flag}) {when}");
    let action = if flag.ends_with("trusted-ca-file") || flag == "cacert" {
        "certificates signed by an expired CA are rejected: renew the CA on all members and \
             clients, or remove it from the file if it is no longer used"
    } else {
        "replace the file: new connections will use it without a restart"
    };
    Some(finding("certificates", problem, action))
}

#[cfg(test)]
mod tests;
