//! Real faults reach the diagnosis, and `doctor`, `status` and the metric report them alike. The
//! texts of all findings are in operations/diagnosis/testdata.

use std::fs;
use std::time::Duration;

use quorate_testkit::{Member, chaos, cluster, http, int, program, run, scratch, wait_until};
use serde_json::{Value, json};

use crate::join::{servers, wait_for_reason};

/// The disk of a busy test machine may really be slow.
pub(crate) const SKIP_DISK: &str = "--skip=disk latency";

/// The findings of `doctor`, each as `check: problem`.
fn doctor(member: &Member, flags: &[&str]) -> Vec<String> {
    let output = member.ctl(&[&["doctor", "-w", "json"], flags].concat());
    let report: Value = serde_json::from_str(&output.text).unwrap_or_else(|_| panic!("{output:?}"));
    let problems = report["problems"].as_array().expect("a list");
    assert_eq!(output.code, Some(i32::from(!problems.is_empty())), "{output:?}");
    let text = |field: &Value| field.as_str().expect("a string").to_owned();
    problems.iter().map(|found| text(&found["check"]) + ": " + &text(&found["problem"])).collect()
}

/// Waits until `doctor` has exactly one finding for each of these beginnings, and `status` prints
/// them too and exits with `status_code`.
#[track_caller]
fn expect(member: &Member, expected: &[&str], status_code: i32) {
    let mut previous = Vec::new();
    wait_until(&format!("the findings {expected:?}"), || {
        let findings = doctor(member, &[SKIP_DISK]);
        if findings != previous {
            println!("{findings:#?}");
            previous.clone_from(&findings);
        }
        let has = |start: &&str| findings.iter().any(|finding| finding.starts_with(start));
        if findings.len() != expected.len() || !expected.iter().all(has) {
            return false;
        }
        let status = member.ctl(&["status"]);
        status.code == Some(status_code) && expected.iter().all(|start| status.text.contains(start))
    });
}

#[track_caller]
fn expect_metric(member: &Member, check: &str, count: u32) {
    let name = format!("quorate_findings{{check=\"{check}\"}}");
    wait_until(&name, || member.metric(&name) == Some(count.into()));
}

/// Waits until all tools give this number, whichever of the members they ask.
#[track_caller]
fn expect_tolerance(members: &[&Member], count: u32) {
    let text = ["tolerates no member failure", "tolerates 1 member failure"][count as usize];
    for member in members {
        wait_until(text, || {
            member.metric("quorate_tolerated_failures") == Some(count.into())
                && member.ctl(&["status"]).text.contains(text)
                && member.ctl(&["doctor"]).text.contains(text)
                && member.ctl(&["upgrade", "check"]).code == Some(i32::from(count == 0))
        });
    }
}

#[test]
fn a_member_that_is_down_and_a_lost_quorum_are_reported_until_they_end() {
    let [first, mut second, mut third] = cluster(&[]);
    expect(&first, &[], 0);
    expect_tolerance(&[&first, &second, &third], 1);
    third.kill();
    expect_tolerance(&[&first, &second], 0);
    let down = "members: m2 is not responding: nothing listens";
    expect(&first, &[down], 1);
    expect_metric(&first, "members", 1);
    second.kill();
    let no_quorum = "members: no quorum: m0 reaches 1 of 3 voters";
    expect(&first, &[no_quorum, "members: m1 is not responding", down], 1);
    expect_metric(&first, "members", 3);
    second.restart();
    third.restart();
    expect(&first, &[], 0);
    expect_metric(&first, "members", 0);
}

/// Its writes of the log still succeed, but it would stop at its next segment (HEALTH-1).
#[test]
fn a_busy_voter_that_cannot_create_files_does_not_count() {
    let [first, _second, mut broken] = cluster(&[]);
    // Unlike permissions, a directory in the file's place also stops root.
    let obstacle = broken.data_dir().join("probe.tmp");
    fs::create_dir(&obstacle).unwrap();
    wait_until("the finding", || {
        broken.put("key", "value");
        let findings = doctor(&first, &[SKIP_DISK]);
        findings.iter().any(|text| text.starts_with("members: m2") && text.contains("its disk"))
    });
    broken.process().wait_for_log("cannot create probe.tmp");
    expect_tolerance(&[&first], 0);
    fs::remove_dir(obstacle).unwrap();
    expect_tolerance(&[&first], 1);
}

/// The other members pass the finding on (DIAGNOSIS-3).
#[test]
fn a_slow_disk_is_reported_for_its_member_and_shown_by_top() {
    let library = scratch();
    let [first, _second, mut slow] = cluster(&[]);
    chaos::delay_syncs(library.path(), &mut slow, Duration::from_millis(120)).unwrap();
    slow.restart();
    slow.wait_ready();
    wait_until("the finding", || {
        first.put("key", "value");
        let finding = "disk latency: the disk on m2 is slow";
        doctor(&first, &[]).iter().any(|text| text.starts_with(finding))
            && first.ctl(&["status"]).text.contains(finding)
    });
    expect_metric(&slow, "disk latency", 1);
    expect(&first, &[], 0);
    wait_until("the latency in top", || {
        first.put("key", "value");
        let text = first.ctl(&["top", "--once", "--interval=10ms", "-w", "json"]).success();
        let top: Value = serde_json::from_str(&text).unwrap();
        top["syncs"][2]["member"] == "m2" && top["syncs"][2]["p99_s"].as_f64() > Some(0.064)
    });
}

#[test]
fn a_value_that_cannot_be_repaired_is_reported_until_its_key_is_written() {
    let [member] = cluster(&[]);
    crate::rescue::write_keys(std::slice::from_ref(&member));
    crate::rescue::flip_value(&member, 7);
    member.ctl(&["get", "k7"]).failure();
    expect(&member, &["corruption: m0 has corrupt values"], 1);
    member.put("k7", "new");
    expect(&member, &[], 0);
}

#[test]
fn a_member_with_a_damaged_log_is_reported_until_it_is_repaired() {
    let mut members = cluster::<3>(&[]);
    crate::rescue::write_keys(&members);
    let [first, damaged, third] = &mut members;
    // Without a leader, the member cannot repair itself.
    first.kill();
    third.kill();
    damaged.kill();
    crate::rescue::flip_value(damaged, 7);
    first.restart();
    damaged.restart();
    damaged.process().wait_for_log("no leader yet");
    let quarantine = "quarantine: m1 is not serving clients";
    let down = "members: m2 is not responding";
    expect(first, &["members: there is no leader", down, quarantine], 1);
    expect_metric(damaged, "quarantine", 1);
    third.restart();
    expect(first, &[], 0);
    expect_metric(damaged, "quarantine", 0);
}

#[test]
fn another_ca_or_key_for_tokens_is_a_warning() {
    let mut members = Member::group::<3>();
    let files = scratch();
    let path = |name: &str| files.path().join(name).display().to_string();
    for owner in ["most", "m2"] {
        run(program("quorate").args(["util", "certificates", &path(owner), "alice"])).success();
        fs::write(path(&format!("{owner}/secret")), owner).unwrap();
    }
    for member in &mut members {
        let dir = path(if member.name == "m2" { "m2" } else { "most" });
        member.start(&[
            &format!("--peer-trusted-ca-file={dir}/ca.crt"),
            &format!("--auth-token=jwt,sign-method=HS256,priv-key={dir}/secret"),
        ]);
    }
    let expected = [
        "configuration: --auth-token differs between members (m0: HS256 with fingerprint",
        "configuration: --peer-trusted-ca-file differs between members (m0: fingerprint",
    ];
    members.iter_mut().for_each(Member::wait_ready);
    expect(&members[0], &expected, 0);
}

/// The member has priority 0, so it finds the problem as a follower (BACKUP-14).
#[test]
fn another_backup_key_is_reported_before_its_member_leads() {
    let location = scratch();
    let mut members = Member::group::<3>();
    for member in &mut members {
        let key = member.path("key");
        fs::write(&key, "k".repeat(32)).unwrap();
        let priority = u8::from(member.name != "m2");
        member.start(&[
            &format!("--backup-to={}", location.path().display()),
            &format!("--backup-key-file={}", key.display()),
            &format!("--leader-priority={priority}"),
        ]);
    }
    let [first, _second, third] = &mut members;
    wait_until("a backup", || first.ctl(&["backup", "status"]).code == Some(0));
    fs::write(third.path("key"), "x".repeat(32)).unwrap();
    wait_until("the changed file", || first.ctl(&["doctor"]).text.contains("has changed"));
    third.stop();
    third.restart();
    expect(first, &["backups: m2 could not take over the backup"], 0);
    assert!(first.ctl(&["backup", "status"]).failure().contains("a different key"));
    expect_metric(third, "backups", 1);
    third.wait_ready();
    third.put("key", "it still serves");

    fs::write(third.path("key"), "k".repeat(32)).unwrap();
    third.restart();
    expect(first, &[], 0);
}

/// Routine work raises no false alarm (DIAGNOSIS-2).
#[test]
fn a_rolling_restart_with_a_backup_and_compactions_leaves_no_finding() {
    let location = scratch();
    let backup = format!("--backup-to={}", location.path().display());
    let mut members = cluster::<3>(&[&backup, "--backup-interval=1s"]);
    for position in 0..members.len() {
        let member = &mut members[position];
        member.stop();
        member.restart();
        member.wait_ready();
        let revision = member.put("key", "value");
        member.call("kv/compaction", json!({"revision": revision}));
        members.iter().for_each(|member| expect(member, &[], 0));
    }
}

#[test]
fn checking_with_a_password_writes_nothing_fails_no_call_and_needs_no_quorum() {
    let mut members = cluster::<3>(&["--bcrypt-cost=4"]);
    members[0].ctl(&["user", "add", "root:r"]).success();
    members[0].ctl(&["auth", "enable"]).success();
    for member in &mut members {
        member.log_in("root", "r");
    }
    let endpoints = members.each_ref().map(Member::url).join(",");
    let check = |user: &str, command: &[&str]| {
        run(program("quoratectl").args(["--endpoints", &endpoints, user]).args(command))
    };
    let failed_calls = |member: &Member| {
        let text = member.http("GET", "/metrics", &[], "").text();
        let calls = text.lines().filter(|line| line.starts_with("grpc_server_handled_total"));
        calls.filter(|line| !line.contains("\"OK\"") && !line.ends_with(" 0")).count()
    };
    let position = |member: &Member| {
        let status = member.call("maintenance/status", json!({}));
        (int(&status["raftTerm"]), int(&status["raftIndex"]))
    };
    let failed_before = members.each_ref().map(failed_calls);
    // An election also adds to the log.
    wait_until("checks that leave the log as it is", || {
        let before = position(&members[0]);
        check("--user=root:r", &["doctor", SKIP_DISK]).code == Some(0)
            && check("--user=root:r", &["status"]).code == Some(0)
            && position(&members[0]) == before
    });
    assert_eq!(members.each_ref().map(failed_calls), failed_before);
    assert!(check("--user=root:x", &["status"]).failure().contains("authentication failed"));
    wait_until("the failed login", || members.iter().any(|one| one.log().contains("invalid user")));

    members[1..].iter_mut().for_each(Member::kill);
    let no_quorum = "members: no quorum: m0 reaches 1 of 3 voters";
    wait_until(no_quorum, || members[0].ctl(&["--user=root:r", "doctor"]).text.contains(no_quorum));
}

#[test]
fn the_first_server_of_a_new_cluster_says_only_that_it_waits() {
    let [mut first, _second, _third] = Member::group();
    first.start(&[]);
    wait_until("a running member", || http::get(first.client.number, "/livez").is_ok());
    expect(&first, &["members: this new cluster is waiting for the member at"], 1);

    let [mut joining, _second, _third] = servers(&[]);
    joining.restart();
    wait_for_reason(&joining, "waiting for the other servers");
    let report = joining.ctl(&["doctor", "--command-timeout=1s"]).failure();
    assert!(report.contains("waiting for the other servers"), "{report}");
    for text in [first.log(), joining.log(), report] {
        assert!(!text.contains("rescue"), "{text}");
    }
}
