//! What each member reports about itself.

use quorate_proto::inspect::{Certificate, Finding, Member, MemberStatus, Severity};
use quorate_proto::size::size;

use super::alarms::{FREE_INODES, advise_on_old_files};
use super::work;
use crate::cluster::{Cluster, Names};
use crate::finding::Check;

/// As in the server, which logs a warning.
const MAX_CLOCK_MS: u64 = 1_000;
const MIN_CERTIFICATE_DAYS: i64 = 30;
const MIN_FREE_BYTES: u64 = 1 << 30;
/// With less free space, the next segment takes the reserve, and writes are rejected.
const MIN_SEGMENT_BYTES: u64 = 4 << 20;
/// The part of the quota, and of the memory for keys, that may be used without a warning.
const MAX_USED_PERCENT: u64 = 80;

/// The report of one member.
struct Report<'a> {
    cluster: &'a Cluster<'a>,
    member: &'a Member,
    status: &'a MemberStatus,
    name: String,
}

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let reports = cluster.statuses().map(|(member, status)| {
        let name = cluster.name(member.id);
        Report { cluster, member, status, name }
    });
    let mut findings: Vec<_> = reports.flat_map(|report| report.findings()).collect();
    findings.extend(quota(cluster));
    findings.extend(cluster.members().filter_map(|member| missing_status(cluster, member)));
    findings
}

/// The other checks pass over a member without a status.
fn missing_status(cluster: &Cluster<'_>, member: &Member) -> Option<Finding> {
    // A caller without a login causes no requests for a status.
    if !member.is_reachable || member.status.is_some() || cluster.names == Names::Hidden {
        return None;
    }
    let problem = format!(
        "{} responds without a readable status, so its disk, memory, certificates and backup were \
         not checked",
        cluster.name(member.id)
    );
    let action = "read its log, and compare its version with that of the other members";
    Some(Finding { member_id: member.id, ..Check::Members.warning(problem, action) })
}

impl Report<'_> {
    fn findings(&self) -> Vec<Finding> {
        let checks = [
            self.quarantine(),
            self.cut_off(),
            self.corrupt_values(),
            self.repeated_repairs(),
            self.slow_disk(),
            self.free_disk_space(),
            self.memory(),
            self.evictions(),
            self.clock(),
            self.stale_tls_files(),
            self.flawed_backup_key(),
            self.flawed_join_secret(),
            self.flawed_root_password(),
        ];
        let mut findings: Vec<_> = checks.into_iter().flatten().collect();
        for problem in &self.status.work_problems {
            findings.push(work::explain(&self.name, &self.cluster.name(problem.peer_id), problem));
        }
        for certificate in &self.status.certificates {
            findings.extend(certificate_expiry(&self.name, certificate));
        }
        for finding in &mut findings {
            finding.member_id = self.member.id;
        }
        findings
    }

    /// The finding of the alarm has the cause, and says more about the consequences.
    fn has_space_alarm(&self) -> bool {
        if !self.cluster.shows(Check::Alarms) {
            return false;
        }
        let mut alarms = self.cluster.report.alarms.iter();
        alarms.any(|alarm| alarm.member_id == self.member.id && alarm.name == "NOSPACE")
    }

    fn quarantine(&self) -> Option<Finding> {
        if self.status.quarantine.is_empty() {
            return None;
        }
        let problem = format!("{} is not serving clients: {}", self.name, self.status.quarantine);
        let action = if self.cluster.has_leader() {
            "it will resync from the other members automatically; if this happens again, check its \
             memory and disk"
        } else {
            "keep its files: they may have the only copy of some writes"
        };
        Some(Check::Quarantine.finding(Severity::Error, problem, action))
    }

    fn cut_off(&self) -> Option<Finding> {
        let is_quarantined = !self.status.quarantine.is_empty();
        let is_disk_stalled = self.status.work_problems.iter().any(work::is_stalled_log);
        let has_known_cause = !self.cluster.has_leader()
            || is_quarantined && self.cluster.shows(Check::Quarantine)
            || is_disk_stalled && self.cluster.shows(Check::DiskLatency);
        if !self.status.is_cut_off || has_known_cause {
            return None;
        }
        let problem =
            format!("{} is not keeping up with the leader, so writes to it fail", self.name);
        let action = "if its log says that it is receiving the state, wait. Otherwise check its \
                      disk, and its connection to the leader";
        Some(Check::Members.finding(Severity::Error, problem, action))
    }

    fn corrupt_values(&self) -> Option<Finding> {
        if self.status.corrupt_keys.is_empty() {
            return None;
        }
        let problem = format!(
            "{} has corrupt values, and no other member has sent an intact copy: {}",
            self.name,
            self.status.corrupt_keys.join(", ")
        );
        let action = "start any members that are down, and read these keys again. If that fails, \
                      write them again, for example from a backup. Check this member's disk";
        Some(Check::Corruption.finding(Severity::Error, problem, action))
    }

    /// A single repair may be bad luck.
    fn repeated_repairs(&self) -> Option<Finding> {
        let count = self.status.repaired_values;
        (count > 1).then(|| {
            let problem = format!(
                "{} has repaired corrupt values {count} times, most recently within the last hour",
                self.name
            );
            let action = "check this member's disk, file system and memory. Its log names the \
                          files and offsets";
            Check::Corruption.warning(problem, action)
        })
    }

    fn stale_tls_files(&self) -> Option<Finding> {
        let errors = &self.status.tls_reload_errors;
        (!errors.is_empty()).then(|| {
            let problem = format!(
                "{} still uses earlier TLS files, so a renewal or a revocation has no effect: {}",
                self.name,
                errors.join("; ")
            );
            let action = "fix the file, which the member then reloads. Do not restart the member \
                          before that: it could not start";
            Check::Certificates.warning(problem, action)
        })
    }

    fn flawed_secret(&self, flag: &str, flaw: &str, action: &str) -> Option<Finding> {
        if flaw.is_empty() {
            return None;
        }
        let name = &self.name;
        let problem =
            format!("{flag} of {name} {flaw}, so a copy of its text would be a different secret");
        Some(Check::Configuration.warning(problem, action))
    }

    fn flawed_backup_key(&self) -> Option<Finding> {
        let action = "do not edit or delete the file, and keep an exact copy: the existing backups \
            can only be restored with it. Create one new key file with `quorate util secret FILE`, \
            and restart all members with it and a new, empty --backup-to location";
        self.flawed_secret("--backup-key-file", &self.status.backup_key_flaw, action)
    }

    /// The file may lack its last newline, and an editor would keep its byte order mark.
    fn flawed_join_secret(&self) -> Option<Finding> {
        let action = "create one new secret with `quorate util secret FILE`, and append it on a \
            line of its own to every member's file. When all members have logged the change, copy \
            FILE over their files";
        self.flawed_secret("--join-secret-file", &self.status.join_secret_flaw, action)
    }

    fn flawed_root_password(&self) -> Option<Finding> {
        let action = format!(
            "keep an exact copy of the file, which root's clients may need. Save it as one line of \
             UTF-8 without a byte order mark, and restart the member. To give root that password, \
             run `quorate util reset-root-password --data-dir={}` on its host, and update root's \
             clients",
            quorate_proto::shell::quote(&self.status.data_dir)
        );
        self.flawed_secret("--root-password-file", &self.status.root_password_flaw, &action)
    }

    fn slow_disk(&self) -> Option<Finding> {
        let syncs = self.status.slow_syncs?;
        let problem = format!(
            "the disk on {} is slow: {} of its {} syncs in the last {} s took {} ms on average",
            self.name, syncs.count, syncs.total, syncs.window_s, syncs.mean_ms
        );
        let action = if self.cluster.has_leader() {
            "writes may wait for this disk. Check what else writes to it, and whether its volume \
             is throttled. `quoratectl top --once` shows the load"
        } else {
            "an election waits for two such syncs. Keep the member running, and check its volume. \
             Requests time out if a sync takes over 3 s, unless you raise --election-timeout"
        };
        Some(Check::DiskLatency.warning(problem, action))
    }

    fn free_disk_space(&self) -> Option<Finding> {
        let status = self.status;
        if status.is_out_of_inodes {
            let problem = format!("the file system on {} has no free inodes", self.name);
            let finding = Check::FreeDiskSpace.finding(Severity::Error, problem, FREE_INODES);
            return (!self.has_space_alarm()).then_some(finding);
        }
        let old_files = advise_on_old_files(status);
        let action = old_files.as_deref().unwrap_or(
            "delete keys, free up space on the data volume, or expand the volume. When the disk is \
             full, history is compacted early; if that is not enough, writes are rejected",
        );
        if status.is_disk_short {
            let problem = format!("{} is out of disk space", self.name);
            let finding = Check::FreeDiskSpace.finding(Severity::Error, problem, action);
            return (!self.has_space_alarm()).then_some(finding);
        }
        // A data directory is never empty. etcd reports neither its path nor any size.
        let is_unmeasured = status.db_size == 0 && !status.data_dir.is_empty();
        let is_known_full = (1..MIN_SEGMENT_BYTES).contains(&status.disk_free);
        if is_unmeasured && !is_known_full {
            let problem = format!("{} could not measure its data directory", self.name);
            let action = "try again. If this lasts, check the data volume with df";
            return Some(Check::FreeDiskSpace.warning(problem, action));
        }
        // A small volume is large enough while the data directory can double.
        (is_known_full || status.disk_free < MIN_FREE_BYTES.min(status.db_size)).then(|| {
            let free = size(status.disk_free);
            let problem = format!("the disk on {} has only {free} left", self.name);
            let is_full = status.disk_free < MIN_SEGMENT_BYTES;
            let severity = if is_full { Severity::Error } else { Severity::Warning };
            Check::FreeDiskSpace.finding(severity, problem, action)
        })
    }

    /// This also covers replicas, which raise no alarm.
    fn memory(&self) -> Option<Finding> {
        let status = self.status;
        let percent = percent(status.keys_memory_bytes, status.max_keys_memory_bytes)?;
        if percent <= MAX_USED_PERCENT || (status.is_memory_short && self.has_space_alarm()) {
            return None;
        }
        let problem = format!(
            "{} is using {percent}% of the memory available for keys (memory limit: {})",
            self.name,
            size(status.memory_limit_bytes)
        );
        let action = "delete keys or unused leases, users and roles, or add memory (see \
                      --memory-limit-bytes). At 100%, a voter rejects writes and a replica may be \
                      killed";
        let severity = if status.is_memory_short { Severity::Error } else { Severity::Warning };
        Some(Check::Memory.finding(severity, problem, action))
    }

    fn evictions(&self) -> Option<Finding> {
        let count = self.status.evicted_connections;
        (count > 0).then(|| {
            let problem = format!(
                "{} has closed {count} connections for lack of memory or open files, some within \
                 the last hour",
                self.name
            );
            let action = "find the client with `quoratectl clients`, or raise the limit that the \
                          member's log names";
            Check::Connections.warning(problem, action)
        })
    }

    fn clock(&self) -> Option<Finding> {
        let ahead_ms = self.member.clock_ahead_ms;
        (ahead_ms.unsigned_abs() > MAX_CLOCK_MS).then(|| {
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() as f64 / 1e3;
            let problem = format!(
                "the clock on {} is {seconds:.1} s {direction} the clock on {}",
                self.name,
                self.cluster.observer_name()
            );
            let action = "synchronize the clocks on all machines, for example with chrony";
            Check::Clocks.warning(problem, action)
        })
    }
}

/// All members have the same data, so only the fullest voter is reported. The quota of a member
/// without a vote rejects no write.
fn quota(cluster: &Cluster<'_>) -> Option<Finding> {
    let voters = cluster.statuses().filter(|(member, _)| !member.is_learner);
    let usage = voters.filter_map(|(member, status)| {
        Some((percent(status.db_size_in_use, status.quota)?, member, status))
    });
    let (percent, member, status) = usage.max_by_key(|(percent, ..)| *percent)?;
    if percent <= MAX_USED_PERCENT {
        return None;
    }
    let name = cluster.name(member.id);
    let mut problem = format!("{name} is using {percent}% of its {} quota", size(status.quota));
    let mut kinds = cluster.statuses().map(|(_, status)| &status.growing_kind);
    if let Some(kind) = kinds.find(|kind| !kind.is_empty()) {
        problem += &format!(". {kind} is growing, and its writes are rejected at a full quota");
    }
    let action = "delete keys, or restart the members with a larger \
                  --quota-backend-bytes. `quoratectl du` shows what is using the space";
    Some(Check::Quota.warning(problem, action))
}

/// `None` if there is no limit.
fn percent(bytes: u64, max_bytes: u64) -> Option<u64> {
    bytes.saturating_mul(100).checked_div(max_bytes)
}

/// Checks a file of certificates that `owner` presents or trusts.
pub fn certificate_expiry(owner: &str, certificate: &Certificate) -> Option<Finding> {
    let file = &certificate.file;
    let flag = &certificate.flag;
    let expiry = match certificate.days_left {
        ..0 => "has expired".to_owned(),
        days @ 0..MIN_CERTIFICATE_DAYS => format!("expires in {days} days"),
        _ => return None,
    };
    let problem = format!("certificate {file} on {owner} (--{flag}) {expiry}");
    let is_authority = flag.ends_with("trusted-ca-file") || flag == "cacert";
    let action = if is_authority {
        "certificates signed by an expired CA are rejected: renew the CA on all members and \
         clients, or remove it from the file if it is no longer used"
    } else {
        "replace the file: new connections will use it without a restart. \"Renew certificates\" in \
         the guide shows how to get a new one, also for a cluster from quorate init"
    };
    // Open connections last, but none can be made after a restart. A bundle may have an unused CA.
    let is_unusable = certificate.days_left < 0 && !is_authority;
    let severity = if is_unusable { Severity::Error } else { Severity::Warning };
    Some(Check::Certificates.finding(severity, problem, action))
}
