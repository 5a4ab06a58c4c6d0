//! The findings for each fault, as a golden text. `UPDATE=1` accepts the current ones.

use std::fmt::Write as _;
use std::{env, fs};

use quorate_proto::inspect::{
    AuditLogStatus, BackupStatus, Certificate, DialFailure, Finding, Health, LastWrite, Listener,
    Member, MemberStatus, MembersResponse, MovedDirectory, Namesake, Setting, SlowSyncs,
    VoterFault, VoterFaultKind, WorkProblem,
};
use quorate_store::codec::Wire as _;
use quorate_store::mirror::Mirror;
use quorate_store::{Alarm, AlarmBy, AlarmKind, Ancestry, Revision};

use VoterFaultKind::{Behind, Disconnected, NotServing, Silent};

use crate::cluster::{Cluster, StoreFacts};
use crate::{Check, Names, checks};

mod skip;

/// Three members with TLS, users and a backup. m1 leads, and is asked.
struct Site {
    report: MembersResponse,
    store: StoreFacts,
}

/// What has happened, and its effect on a healthy site.
type Case = (&'static str, fn(&mut Site));

impl Site {
    fn healthy() -> Self {
        let status = MemberStatus {
            version: "0.2.0".into(),
            data_dir: "/var/lib/quorate".into(),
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
        let report = &self.report;
        checks::run(&Cluster { report, observer: Some(1), store, names, skipped: &[] })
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

    fn audit_log(&mut self, id: usize) -> &mut AuditLogStatus {
        self.status(id).audit_log.get_or_insert_default()
    }

    fn disconnect(&mut self, id: usize, is_alive: bool) {
        let member = self.member(id);
        member.is_reachable = false;
        member.status = None;
        let cause = "a cause".into();
        member.failure = Some(DialFailure { cause, is_alive, is_host_reachable: true });
        self.fail(id as u64, Silent);
    }

    /// Adds a fault to the leader's verdict. That of a path is with m3.
    fn fail(&mut self, member_id: u64, kind: VoterFaultKind) {
        let health = self.report.health.as_mut().unwrap();
        health.tolerated_failures = 0;
        health.faults.push(VoterFault { member_id, kind: kind.into(), peer_id: 3 });
    }

    /// Leaves the site without a leader. Each letter is a voter: a Follower, Quarantined, Down, or
    /// Refusing its peers.
    fn lose_leader(&mut self, letters: &str) {
        self.member(1).is_leader = false;
        for (id, letter) in (1..).zip(letters.chars()) {
            match letter {
                'D' | 'R' => self.disconnect(id, letter == 'R'),
                'Q' => self.status(id).quarantine = "its log is damaged".into(),
                _ => self.status(id).is_cut_off = true,
            }
        }
        self.report.health = None;
    }

    /// Lets a member report a second m3.
    fn add_namesake(&mut self, id: usize, responds_at_peer_urls: bool) {
        self.status(id).namesakes.push(Namesake {
            name: "m3".into(),
            member_id: 3,
            source_address: "10.0.0.9".into(),
            peer_urls: vec!["https://10.0.0.3:2380".into()],
            responds_at_peer_urls,
            member_source_address: "10.0.0.7".into(),
        });
    }

    fn keep_old_directory(&mut self, bytes: u64) {
        let directory = MovedDirectory { bytes, ..MovedDirectory::default() };
        self.status(2).moved_directories.push(directory);
    }

    /// Raises an alarm for m2.
    fn raise(&mut self, kind: AlarmKind, by: AlarmBy) {
        let raised = [(Alarm { member: 2, kind }, by)].into();
        self.report.alarms = checks::alarms::explain(&raised, &self.report.members);
    }

    fn add_learner(&mut self) {
        let name = "m4".to_owned();
        let learner = Member { id: 4, name, is_learner: true, ..self.member(3).clone() };
        self.report.members.push(learner);
    }

    fn stall(&mut self, work: &str) {
        let cause = "a cause".into();
        let problem =
            WorkProblem { work: work.into(), peer_id: 3, stuck_ms: 10_000, failures: 0, cause };
        self.status(2).work_problems.push(problem);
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

/// Faults of the membership, the quorum and the voters.
const MEMBERS: &[Case] = &[
    ("nothing is wrong", |_| {}),
    ("a member of a static cluster is down", |site| site.disconnect(2, false)),
    ("a member with --join is down", |site| {
        site.report.size = 3;
        site.disconnect(2, false);
    }),
    ("a member refuses its peers", |site| site.disconnect(2, true)),
    ("a member was added, and never started", |site| {
        site.disconnect(2, false);
        site.member(2).name.clear();
    }),
    ("a member's status is unreadable", |site| site.member(2).status = None),
    ("a member lags", |site| site.status(2).is_cut_off = true),
    ("a member is in quarantine", |site| {
        site.status(2).quarantine = "it differs".into();
        site.status(2).is_cut_off = true;
    }),
    ("a voter is silent for no known cause", |site| site.fail(2, Silent)),
    ("a voter is behind for no known cause", |site| site.fail(2, Behind)),
    ("a voter does not serve for no known cause", |site| site.fail(2, NotServing)),
    ("a path loses large messages", |site| site.fail(2, Disconnected)),
    ("the leader's check takes too long", |site| site.report.health = None),
    ("the leader has not answered", |site| {
        site.report.health = None;
        site.member(1).is_leader = false;
        site.member(2).is_leader = true;
    }),
    ("two members are down", |site| site.lose_leader("FDD")),
    ("one member is down, and one refuses its peers", |site| site.lose_leader("FRD")),
    ("a majority is electing a leader", |site| site.lose_leader("FFD")),
    ("one member is down, and one is in quarantine", |site| site.lose_leader("FQD")),
    ("the observer is cut off", |site| {
        site.lose_leader("FDD");
        site.member(3).failure.as_mut().unwrap().is_host_reachable = false;
    }),
    ("the observer has no state yet", |site| site.report.members.clear()),
    ("the cluster has too few voters", |site| site.report.size = 5),
    ("the cluster has too many voters", |site| site.report.size = 1),
    ("the number of voters is even", |site| site.report.members.truncate(2)),
    ("a spare server waits", |site| {
        site.report.size = 3;
        site.status(1).applicants = vec!["m2".into(), "spare".into()];
    }),
    ("a single voter refuses other servers", |site| {
        site.report.size = 1;
        site.report.members.truncate(1);
        site.status(1).applicants = vec!["m2".into(), "m3".into()];
    }),
    ("a clone advertises the address of its original", |site| {
        site.add_namesake(1, false);
        site.add_namesake(2, false);
    }),
    ("only one member reaches a namesake at its address", |site| {
        site.add_namesake(1, false);
        site.add_namesake(2, true);
    }),
    ("a clone and its original ask for a free slot", |site| {
        site.add_namesake(1, false);
        site.status(1).namesakes[0].member_id = 0;
    }),
    ("a static cluster has a learner", |site| site.add_learner()),
    ("a learner has too small a quota", |site| {
        site.add_learner();
        site.status(4).db_size_in_use = 101;
    }),
    ("two members have the same name", |site| {
        site.report.size = 3;
        site.member(3).name = "m2".into();
    }),
    ("a replica votes", |site| {
        site.report.size = 3;
        site.status(2).has_replica_flag = true;
    }),
    ("two members were rolled back", |site| {
        for (id, command) in [(1, b"new"), (2, b"new"), (3, b"old")] {
            let mut ancestry = Ancestry::default();
            ancestry.epochs.append(3, 2, command);
            let mut bytes = Vec::new();
            ancestry.encode(&mut bytes);
            site.status(id).ancestry = bytes.into();
        }
    }),
    ("another cluster runs on some servers", |site| {
        site.disconnect(3, false);
        for (id, member_id, revision) in [(1, 3, 9), (2, 0xa, 8)] {
            let theirs = LastWrite {
                cluster_id: 7,
                member_id,
                revision,
                written_at: 1_000,
                is_stopped: false,
            };
            site.status(id).other_timelines.push(theirs);
        }
    }),
];

/// Faults of a member's disk, memory, clock and background work.
const RESOURCES: &[Case] = &[
    ("the quota is almost full", |site| site.status(2).db_size_in_use = 81),
    ("the quota is full", |site| site.raise(AlarmKind::NoSpace, AlarmBy::Member)),
    ("the data directory cannot be measured", |site| site.status(2).db_size = 0),
    ("the disk is almost full", |site| site.status(2).disk_free = 100_000_000),
    ("the disk has no room for a segment", |site| site.status(2).disk_free = 1_000_000),
    ("the disk is full", |site| site.status(2).is_disk_short = true),
    ("the disk is full, with an alarm", |site| {
        site.status(2).is_disk_short = true;
        site.raise(AlarmKind::NoSpace, AlarmBy::Member);
    }),
    ("old directories fill the disk", |site| {
        site.status(2).disk_free = 100 << 20;
        site.keep_old_directory(1 << 30);
    }),
    ("old directories have filled the disk of a voter", |site| {
        site.status(2).is_disk_short = true;
        site.keep_old_directory(1 << 30);
        site.raise(AlarmKind::NoSpace, AlarmBy::Member);
    }),
    ("an almost full disk has only a small old directory", |site| {
        site.status(2).disk_free = 100 << 20;
        site.keep_old_directory(1 << 20);
    }),
    ("the file system has no inodes", |site| site.status(2).is_out_of_inodes = true),
    ("the memory is almost full", |site| site.status(2).keys_memory_bytes = 81),
    ("the memory is full", |site| {
        site.status(2).keys_memory_bytes = 101;
        site.status(2).is_memory_short = true;
    }),
    ("the memory is full, with an alarm", |site| {
        site.status(2).is_memory_short = true;
        site.raise(AlarmKind::NoSpace, AlarmBy::Member);
    }),
    ("a client has raised NOSPACE", |site| site.raise(AlarmKind::NoSpace, AlarmBy::Client)),
    ("a client has raised CORRUPT", |site| site.raise(AlarmKind::Corrupt, AlarmBy::Client)),
    ("no majority has the same data", |site| site.raise(AlarmKind::Corrupt, AlarmBy::Member)),
    ("a value cannot be repaired", |site| site.status(2).corrupt_keys = vec!["key".into()]),
    ("values were repaired twice", |site| site.status(2).repaired_values = 2),
    ("a revocation list is invalid", |site| {
        site.status(2).tls_reload_errors = vec!["--client-crl-file: a cause".into()];
    }),
    ("the audit log is blocked", |site| site.audit_log(2).is_blocked = true),
    ("the audit log fails", |site| site.audit_log(2).error = "No space left on device".into()),
    ("the audit log has lost lines", |site| site.audit_log(2).lost_lines = 3),
    ("the disk is slow", |site| {
        let syncs = SlowSyncs { count: 9, total: 10, mean_ms: 120, window_s: 15 };
        site.status(2).slow_syncs = Some(syncs);
    }),
    ("the disk is stalled", |site| {
        site.stall("log");
        site.status(2).is_cut_off = true;
    }),
    ("reading the log is stuck", |site| site.stall("read-log")),
    ("a checkpoint is stuck", |site| site.stall("checkpoint")),
    ("the purge is stuck", |site| site.stall("purge")),
    ("a join is stuck", |site| site.stall("join")),
    ("receiving a state is stuck", |site| site.stall("receive-state")),
    ("sending a state keeps failing", |site| {
        site.stall("send-state");
        site.status(2).work_problems[0].failures = 4;
    }),
    ("connections were closed", |site| site.status(2).evicted_connections = 3),
    ("a clock is behind", |site| site.member(2).clock_ahead_ms = -1_500),
    ("a certificate expires soon", |site| site.status(2).certificates[0].days_left = 29),
    ("a certificate has expired", |site| site.status(2).certificates[0].days_left = -1),
];

/// Mistakes in the settings, and the phases of a migration.
const SETTINGS: &[Case] = &[
    ("the quota differs", |site| site.status(2).quota = 200),
    ("the election timeout differs", |site| site.status(2).election_timeout_ms = 9),
    ("another flag differs", |site| site.status(2).settings[0].value = "9".into()),
    ("secrets have invisible bytes", |site| {
        site.status(2).backup_key_flaw = "is in UTF-16".into();
        site.status(3).join_secret_flaw = "has a byte order mark".into();
        site.status(3).root_password_flaw = "has a byte order mark".into();
    }),
    ("the version differs", |site| {
        site.status(2).version = "9.9.9".into();
        site.status(2).settings.clear();
    }),
    ("a member serves only its own machine", |site| {
        site.report.size = 3;
        site.member(2).client_urls = vec!["http://localhost:2379".into()];
        site.status(2).network_listeners.clear();
    }),
    ("a member also listens without TLS", |site| {
        site.status(2).network_listeners[0].url = "http://0.0.0.0:2379".into();
    }),
    ("a member advertises localhost", |site| {
        site.member(2).client_urls = vec!["https://localhost:2379".into()];
    }),
    ("a member advertises 0.0.0.0", |site| {
        site.member(2).peer_urls.push("https://0.0.0.0:2380".into());
    }),
    ("authentication is disabled", |site| site.store.is_auth_enabled = false),
    ("authentication is disabled, but clients need certificates", |site| {
        site.store.is_auth_enabled = false;
        (1..=3).for_each(|id| site.status(id).network_listeners[0].requires_certificate = true);
    }),
    ("guests may read all keys", |site| site.store.is_open_to_guests = true),
    ("the peer port needs no certificate", |site| {
        site.status(2).network_listeners[0].is_for_peers = true;
    }),
    ("passwords are sent in cleartext", |site| {
        (1..=3).for_each(|id| site.member(id).client_urls.push("http://10.0.0.2:1".into()));
    }),
    ("a migration is copying", |site| site.begin_migration(Revision::FIRST.next(), false)),
    ("a migration waits for its cut-over", |site| site.begin_migration(Revision::FIRST, false)),
    ("a migration goes back", |site| site.begin_migration(Revision::FIRST, true)),
    ("leases are paused", |site| {
        site.store.paused_leases = crate::cluster::PausedLeases::of(1..=1)
    }),
    ("TTLs are paused", |site| site.store.paused_ttls = 2),
];

/// Faults of the backup.
const BACKUPS: &[Case] = &[
    ("there is no backup", |site| (1..=3).for_each(|id| site.status(id).backup = None)),
    ("a follower has no backup", |site| site.status(2).backup = None),
    ("the leader has no backup", |site| site.status(1).backup = None),
    ("a location ends with a slash", |site| site.backup(2).url.push('/')),
    ("only one member encrypts", |site| site.backup(2).is_encrypted = true),
    ("a follower cannot use the backup", |site| site.backup(2).error = "another key".into()),
    ("no follower can use the backup", |site| {
        (2..=3).for_each(|id| site.backup(id).error = "another key".into());
    }),
    ("the backup is failing", |site| {
        (1..=3).for_each(|id| site.backup(id).error = "denied".into())
    }),
    ("the backup has a corrupt object", |site| {
        site.backup(1).invalid_object = "object f1/record is corrupt".into();
    }),
    ("the backup has lost objects", |site| site.backup(1).lost_points = "up to revision 9".into()),
    ("the first full copy has just begun", |site| site.backup(1).unconfirmed_ms = 1_000),
    ("the first full copy takes long", |site| site.backup(1).unconfirmed_ms = 20_000),
    ("the search for gaps takes long", |site| {
        site.backup(1).complete_at = 1;
        site.backup(1).unconfirmed_ms = 20_000;
    }),
    ("the backup has another timeline", |site| {
        site.backup(1).other_timeline = "the backup location has timeline c1".into();
    }),
];

fn findings_after(change: fn(&mut Site), names: Names) -> Vec<Finding> {
    let mut site = Site::healthy();
    change(&mut site);
    site.findings(names)
}

/// The cases without a leader show DIAGNOSIS-1, and those without a known cause DIAGNOSIS-4.
#[test]
fn each_fault_has_its_findings_and_no_others() {
    let mut text = String::new();
    for (name, change) in [MEMBERS, RESOURCES, SETTINGS, BACKUPS].concat() {
        writeln!(text, "# {name}").unwrap();
        for finding in findings_after(change, Names::Visible) {
            let Finding { check, problem, action, .. } = &finding;
            writeln!(text, "{:?} [{check}] {problem}\n    {action}", finding.severity()).unwrap();
        }
        text.push('\n');
    }
    for check in Check::ALL {
        assert!(text.contains(&format!("[{}]", check.name())), "{check:?} has no case");
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/findings.txt");
    if env::var_os("UPDATE").is_some() {
        fs::write(path, &text).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == text, "run this with UPDATE=1, and read the diff");
}

#[test]
fn a_caller_without_a_login_sees_no_path_or_url() {
    for (name, change) in MEMBERS {
        let findings = findings_after(*change, Names::Hidden);
        for Finding { problem, action, .. } in findings {
            assert!(!problem.contains("10.0.0."), "{name}: {problem}");
            assert!(!action.contains("/var/lib") && !action.contains("://"), "{name}: {action}");
        }
    }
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
