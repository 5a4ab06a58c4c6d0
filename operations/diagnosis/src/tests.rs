//! A matrix: each fault must cause its finding, and no other.

use quorate_proto::inspect::{
    Alarm, BackupStatus, Certificate, DialFailure, Finding, Health, LastWrite, Listener, Member,
    MemberStatus, MembersResponse, Setting, Severity, SlowSyncs, VoterFault, VoterFaultKind,
    WorkProblem,
};
use quorate_store::Revision;
use quorate_store::mirror::Mirror;

use crate::cluster::{Cluster, StoreFacts};
use crate::{Check, Names, checks};

/// Three members with TLS, users and a backup. m1 leads, and is asked.
struct Site {
    report: MembersResponse,
    store: StoreFacts,
}

/// A change of a healthy site, its only finding, and a part of that finding's text.
type Case = (fn(&mut Site), Check, Severity, &'static str);

impl Site {
    fn healthy() -> Self {
        let status = MemberStatus {
            version: "0.2.0".into(),
            quota: 100,
            db_size_in_use: 80,
            keys_memory_bytes: 80,
            max_keys_memory_bytes: 100,
            db_size: 2 << 30,
            disk_free: 1 << 30,
            certificates: vec![Certificate {
                flag: "cert-file".into(),
                file: "server.crt".into(),
                days_left: 30,
                ..Certificate::default()
            }],
            backup: Some(BackupStatus { url: "s3://b".into(), ..BackupStatus::default() }),
            network_listeners: vec![Listener {
                url: "https://0.0.0.0:2379".into(),
                serves_v2: true,
                ..Listener::default()
            }],
            settings: vec![Setting { flag: "max-txn-ops".into(), value: "128".into() }],
            last_write: Some(LastWrite { cluster_id: 7, revision: 2, ..LastWrite::default() }),
            ..MemberStatus::default()
        };
        let member = |id| Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("https://10.0.0.{id}:2380")],
            client_urls: vec![format!("https://10.0.0.{id}:2379")],
            is_leader: id == 1,
            is_reachable: true,
            clock_ahead_ms: 1_000,
            status: Some(status.clone()),
            ..Member::default()
        };
        let members = (1..=3).map(member).collect();
        let health = Some(Health { tolerated_failures: 1, faults: Vec::new() });
        Self {
            report: MembersResponse { members, health, ..MembersResponse::default() },
            store: StoreFacts { is_auth_enabled: true, ..StoreFacts::default() },
        }
    }

    fn findings(&self, names: Names) -> Vec<Finding> {
        let store = Some(&self.store);
        checks::run(&Cluster { report: &self.report, observer: Some(1), store, names })
    }

    fn member(&mut self, id: usize) -> &mut Member {
        &mut self.report.members[id - 1]
    }

    fn status(&mut self, id: usize) -> &mut MemberStatus {
        self.member(id).status.as_mut().unwrap()
    }

    fn backup(&mut self, id: usize) -> &mut BackupStatus {
        self.status(id).backup.as_mut().unwrap()
    }

    fn disconnect(&mut self, id: usize, is_alive: bool) {
        let member = self.member(id);
        member.is_reachable = false;
        member.status = None;
        let cause = "a cause".into();
        member.failure = Some(DialFailure { cause, is_alive, is_host_reachable: true });
        self.fail(id as u64, VoterFaultKind::Silent);
    }

    /// Adds a fault to the leader's verdict. That of a path is with m3.
    fn fail(&mut self, member_id: u64, kind: VoterFaultKind) {
        let health = self.report.health.as_mut().unwrap();
        health.tolerated_failures = 0;
        health.faults.push(VoterFault { member_id, kind: kind.into(), peer_id: 3 });
    }

    fn begin_migration(&mut self, complete_at: Revision, is_frozen: bool) {
        self.store.revision = Revision::FIRST;
        self.store.mirror = Some(Mirror {
            source: 1,
            complete_at,
            ended_at: Revision::ZERO,
            is_frozen,
            has_users: false,
            is_v2: false,
            attempt: 0,
            copied_to: Revision::ZERO,
            has_paused_ttls: false,
        });
    }
}

fn assert_cases(cases: &[Case]) {
    for (change, check, severity, text) in cases {
        let mut site = Site::healthy();
        change(&mut site);
        let findings = site.findings(Names::Visible);
        let [finding] = &findings[..] else { panic!("{text}: {findings:#?}") };
        assert_eq!((&finding.check[..], finding.severity()), (check.name(), *severity), "{text}");
        assert!(finding.problem.contains(text), "{finding:?}");
        assert!(!finding.action.is_empty());
    }
}

fn stuck(work: &str) -> WorkProblem {
    WorkProblem { work: work.into(), stuck_ms: 10_000, ..WorkProblem::default() }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(Site::healthy().findings(Names::Visible), []);
}

#[test]
fn a_member_that_rejects_writes_has_one_finding() {
    use Severity::{Error, Outage};
    assert_cases(&[
        (|site| site.disconnect(2, false), Check::Members, Error, "m2 is not responding: a cause"),
        (|site| site.status(2).is_cut_off = true, Check::Members, Error, "m2 is not keeping up"),
        (|site| site.member(1).is_leader = false, Check::Members, Outage, "there is no leader"),
        (|site| site.status(2).is_disk_short = true, Check::FreeDiskSpace, Error, "m2 is out of"),
        (
            |site| {
                site.status(2).quarantine = "it differs".into();
                site.status(2).is_cut_off = true;
            },
            Check::Quarantine,
            Error,
            "m2 is not serving clients: it differs",
        ),
        (
            |site| {
                site.status(2).work_problems.push(stuck("log"));
                site.status(2).is_cut_off = true;
            },
            Check::DiskLatency,
            Error,
            "writing the log on m2 has made no progress for 10 s",
        ),
        (
            |site| {
                site.status(2).keys_memory_bytes = 101;
                site.status(2).is_memory_short = true;
            },
            Check::Memory,
            Error,
            "m2 is using 101%",
        ),
        (
            |site| site.status(2).is_out_of_inodes = true,
            Check::FreeDiskSpace,
            Error,
            "no free inodes",
        ),
        (
            |site| {
                site.status(2).is_disk_short = true;
                site.report.alarms.push(Alarm {
                    member_id: 2,
                    name: "NOSPACE".into(),
                    cause: "the disk is full".into(),
                    action: "expand it".into(),
                });
            },
            Check::Alarms,
            Outage,
            "NOSPACE alarm on m2: the disk is full",
        ),
    ]);
}

#[test]
fn each_phase_of_a_migration_has_one_finding() {
    use Check::Migration;
    use Severity::{Outage, Warning};
    assert_cases(&[
        (|site| site.begin_migration(Revision::FIRST.next(), false), Migration, Outage, "1 of 2"),
        (|site| site.begin_migration(Revision::FIRST, false), Migration, Outage, "the target"),
        (|site| site.begin_migration(Revision::FIRST, true), Migration, Outage, "back to etcd"),
        (|site| site.store.paused_leases = vec![1], Migration, Warning, "1 leases from etcd"),
        (|site| site.store.paused_ttls = 2, Migration, Warning, "2 v2 TTLs"),
    ]);
}

#[test]
fn a_member_at_risk_has_one_warning() {
    use Severity::Warning;
    assert_cases(&[
        (
            |site| {
                let syncs = SlowSyncs { count: 9, total: 10, mean_ms: 120, window_s: 15 };
                site.status(2).slow_syncs = Some(syncs);
            },
            Check::DiskLatency,
            Warning,
            "the disk on m2 is slow: 9 of its 10 syncs in the last 15 s took 120 ms",
        ),
        (|site| site.status(2).disk_free = 1_000_000, Check::FreeDiskSpace, Warning, "1.0 MB left"),
        (|site| site.status(2).keys_memory_bytes = 81, Check::Memory, Warning, "m2 is using 81%"),
        (|site| site.status(2).db_size_in_use = 81, Check::Quota, Warning, "81% of its 100 B"),
        (|site| site.status(2).evicted_connections = 3, Check::Connections, Warning, "closed 3"),
        (|site| site.status(2).repaired_values = 2, Check::Corruption, Warning, "values 2 times"),
        (|site| site.member(2).clock_ahead_ms = -1_500, Check::Clocks, Warning, "1.5 s behind"),
        (
            |site| site.status(2).certificates[0].days_left = 29,
            Check::Certificates,
            Warning,
            "server.crt on m2 (--cert-file) expires in 29 days",
        ),
        (
            |site| site.status(2).work_problems.push(stuck("checkpoint")),
            Check::BackgroundWork,
            Warning,
            "the checkpoint on m2",
        ),
    ]);
}

#[test]
fn a_setting_that_differs_has_one_warning() {
    use Check::{Backups, Configuration, Quota, Timeouts, Versions};
    use Severity::Warning;
    assert_cases(&[
        (|site| site.status(2).quota = 200, Quota, Warning, "m1: 100, m2: 200, m3: 100"),
        (|site| site.status(2).election_timeout_ms = 9, Timeouts, Warning, "m2: 9 ms"),
        (|site| site.status(2).backup = None, Backups, Warning, "m2: not set"),
        (|site| site.backup(2).is_encrypted = true, Backups, Warning, "m2: s3://b (encrypted)"),
        (|site| site.status(2).settings[0].value = "9".into(), Configuration, Warning, "m2: 9"),
        (
            |site| {
                site.status(2).version = "9.9.9".into();
                site.status(2).settings.clear();
            },
            Versions,
            Warning,
            "m2: 9.9.9",
        ),
        (
            |site| {
                site.report.size = 3;
                site.member(2).client_urls = vec!["http://localhost:2379".into()];
                site.status(2).network_listeners.clear();
            },
            Configuration,
            Warning,
            "TLS for clients differs between members (m1: on, m2: off, m3: on)",
        ),
        (
            |site| site.status(2).network_listeners[0].url = "http://0.0.0.0:2379".into(),
            Configuration,
            Warning,
            "TLS for clients differs between members (m1: on, m2: on some URLs, m3: on)",
        ),
        (
            |site| site.member(2).client_urls = vec!["https://localhost:2379".into()],
            Configuration,
            Warning,
            "m2 advertises https://localhost:2379",
        ),
        (
            |site| site.member(2).peer_urls.push("https://0.0.0.0:2380".into()),
            Configuration,
            Warning,
            "m2 advertises https://0.0.0.0:2380",
        ),
    ]);
}

#[test]
fn a_cluster_on_the_network_needs_a_login_or_certificates_and_a_backup() {
    use Check::{Backups, Configuration, Security};
    use Severity::Warning;
    assert_cases(&[
        (
            |site| site.store.is_auth_enabled = false,
            Security,
            Warning,
            "authentication is disabled",
        ),
        (|site| site.store.is_open_to_guests = true, Security, Warning, "the guest role"),
        (
            |site| site.status(2).network_listeners[0].is_for_peers = true,
            Security,
            Warning,
            "the peer port is open",
        ),
        (
            |site| {
                (1..=3).for_each(|id| site.member(id).client_urls.push("http://10.0.0.2:1".into()))
            },
            Configuration,
            Warning,
            "cleartext to http://10.0.0.2:1",
        ),
        (
            |site| (1..=3).for_each(|id| site.status(id).backup = None),
            Backups,
            Warning,
            "no backup",
        ),
    ]);
    let mut site = Site::healthy();
    site.store.is_auth_enabled = false;
    (1..=3).for_each(|id| site.status(id).network_listeners[0].requires_certificate = true);
    assert_eq!(site.findings(Names::Visible), []);
}

#[test]
fn a_failing_backup_has_one_finding() {
    use Severity::{Error, Warning};
    assert_cases(&[
        (
            |site| site.backup(2).error = "another key".into(),
            Check::Backups,
            Warning,
            "m2 could not take over the backup at s3://b: another key",
        ),
        (
            |site| (2..=3).for_each(|id| site.backup(id).error = "another key".into()),
            Check::Backups,
            Warning,
            "the leader, m1, writes to s3://b (m2: another key; m3: another key)",
        ),
        (
            |site| (1..=3).for_each(|id| site.backup(id).error = "denied".into()),
            Check::Backups,
            Warning,
            "the backup to s3://b is failing on m1: denied",
        ),
        (
            |site| site.backup(1).invalid_object = "object f1/record is corrupt".into(),
            Check::Backups,
            Warning,
            "unexpected data in the backup at s3://b: object f1/record is corrupt",
        ),
        (
            |site| {
                site.backup(1).other_timeline = "the backup location has timeline c1".to_owned();
            },
            Check::Timeline,
            Error,
            "Two timelines: the backup location has timeline c1",
        ),
    ]);
}

#[test]
fn a_leader_without_the_backup_of_its_followers_is_named() {
    let mut site = Site::healthy();
    site.backup(2).url.push('/');
    assert_eq!(site.findings(Names::Visible), []);
    site.status(1).backup = None;
    let findings = site.findings(Names::Visible);
    assert!(findings[0].problem.starts_with("new writes are not backed up"), "{findings:#?}");
}

#[test]
fn a_wrong_number_of_voters_has_one_finding() {
    use Severity::{Error, Warning};
    assert_cases(&[
        (|site| site.report.size = 5, Check::Members, Error, "its configured size is 5"),
        (|site| site.report.members.truncate(2), Check::Members, Warning, "2 voters tolerate"),
        (
            |site| {
                site.disconnect(2, false);
                site.member(2).name.clear();
            },
            Check::Members,
            Error,
            "the member at https://10.0.0.2:2380 was added but never started",
        ),
        (
            |site| {
                let learner = Member { id: 4, is_learner: true, ..site.member(3).clone() };
                site.report.members.push(learner);
            },
            Check::Members,
            Warning,
            "is a learner, so it does not vote",
        ),
        (
            |site| {
                let learner = Member { id: 4, is_learner: true, ..site.member(3).clone() };
                site.report.members.push(learner);
                site.status(4).db_size_in_use = 101;
            },
            Check::Members,
            Warning,
            "the quota (--quota-backend-bytes) of the learner",
        ),
    ]);
}

/// A rescue is the advice only if waiting cannot help (DIAGNOSIS-1).
#[test]
fn members_that_show_life_are_not_called_lost() {
    // Voters by letter: Follower, Quarantined, Down, or Refusing its peers.
    for (letters, advice) in [
        ("FDD", "If they or their data are lost"),
        ("FRD", "a missing member is running"),
        ("FFD", "a majority of the members responds"),
        ("FQD", "too few members have intact data"),
    ] {
        let mut site = Site::healthy();
        site.member(1).is_leader = false;
        for (id, letter) in (1..).zip(letters.chars()) {
            match letter {
                'D' | 'R' => site.disconnect(id, letter == 'R'),
                'Q' => site.status(id).quarantine = "its log is damaged".into(),
                _ => site.status(id).is_cut_off = true,
            }
        }
        let findings = site.findings(Names::Visible);
        assert!(findings[0].action.contains(advice), "{letters}: {findings:#?}");
        let is_harmless = |finding: &Finding| {
            !finding.action.contains("member remove") && !finding.action.contains("rescue")
        };
        assert!(findings[1..].iter().all(is_harmless), "{letters}: {findings:#?}");
    }
}

/// DIAGNOSIS-4
#[test]
fn a_voter_that_fails_for_no_known_cause_is_an_error() {
    use Check::Members;
    use Severity::Error;
    use VoterFaultKind::{Behind, Disconnected, NotServing, Silent};
    assert_cases(&[
        (|site| site.fail(2, Silent), Members, Error, "m2 is not answering the leader"),
        (|site| site.fail(2, Behind), Members, Error, "m2 is not acknowledging"),
        (|site| site.fail(2, NotServing), Members, Error, "m2 is stalled, quarantined or"),
        (|site| site.fail(2, Disconnected), Members, Error, "m2 and m3 cannot exchange large"),
        (|site| site.report.health = None, Members, Error, "m1 has no answer from the leader"),
    ]);
}

/// DIAGNOSIS-1
#[test]
fn a_member_that_is_cut_off_gives_its_own_view_and_suggests_no_rescue() {
    let mut site = Site::healthy();
    site.member(1).is_leader = false;
    (2..=3).for_each(|id| site.disconnect(id, false));
    site.member(3).failure.as_mut().unwrap().is_host_reachable = false;
    let findings = site.findings(Names::Visible);
    assert!(findings[0].problem.ends_with("This is only its own view"), "{findings:#?}");
    assert!(findings.iter().all(|finding| !finding.action.contains("rescue")), "{findings:#?}");
}

#[test]
fn a_single_voter_that_refuses_other_servers_is_an_error() {
    let mut site = Site::healthy();
    site.report.size = 3;
    site.status(1).applicants = vec!["m2".into(), "m3".into(), "spare".into()];
    assert_eq!(site.findings(Names::Visible), []);
    site.report.size = 1;
    site.report.members.truncate(1);
    site.status(1).applicants.pop();
    let [finding] = &site.findings(Names::Visible)[..] else { panic!("expected one finding") };
    assert_eq!(finding.severity(), Severity::Error);
    assert!(finding.action.contains("`quoratectl cluster resize 3`"), "{finding:?}");
}

#[test]
fn a_member_that_responds_to_the_client_is_not_called_lost() {
    let mut site = Site::healthy();
    site.member(1).is_leader = false;
    (2..=3).for_each(|id| site.disconnect(id, false));
    let mut findings = site.findings(Names::Visible);
    assert!(findings[0].action.contains("rescue"));
    assert!(findings[0].action.contains("If a restore was interrupted"));
    for id in [1, 2, 3, 3] {
        crate::note_running(&mut site.report, &mut findings, id);
    }
    assert_eq!(findings.len(), 3, "{findings:#?}");
    assert!(findings.iter().all(|finding| finding.action.contains("is running")), "{findings:#?}");
    assert_eq!(findings[2].problem.matches("this client can").count(), 1, "{findings:#?}");
}

#[test]
fn the_first_member_of_a_new_cluster_only_waits() {
    let mut site = Site::healthy();
    (2..=3).for_each(|id| site.disconnect(id, false));
    for member in &mut site.report.members {
        member.name.clear();
        member.client_urls.clear();
        member.is_leader = false;
    }
    site.report.health = None;
    let findings = site.findings(Names::Hidden);
    assert_eq!(findings.len(), 1, "{findings:#?}");
    assert_eq!(findings[0].problem, "this new cluster is waiting for member 2 and member 3");
    assert!(!findings[0].action.contains("rescue"));
}

#[test]
fn another_cluster_is_reported_once_and_keeps_members_from_being_replaced() {
    let mut site = Site::healthy();
    site.disconnect(3, false);
    for (id, member_id, revision) in [(1, 3, 9), (2, 0xa, 8)] {
        let theirs =
            LastWrite { cluster_id: 7, member_id, revision, written_at: 1_000, is_stopped: false };
        site.status(id).other_timelines.push(theirs);
    }
    let findings = site.findings(Names::Visible);
    let problems: Vec<_> = findings.iter().map(|finding| &finding.problem).collect();
    let split = "Two timelines: another cluster with the same ID is running on m3, member a. Its \
        last write is revision 9 at 1970-01-01T00:00:01.000Z; that of this cluster (7) is revision 2";
    assert_eq!(problems, [split, "m3 is not responding: a cause"]);
    assert!(!findings[1].action.contains("member remove"));
}
