//! What `status` and `doctor` say about a split brain, and about peers that cannot connect.

use std::fs;

use quorate_testkit::{Member, cluster, int, program, run, wait_for, wait_until};
use serde_json::json;

use crate::findings::SKIP_DISK;

/// Waits until a command of `quoratectl` fails with this text, and returns its output.
#[track_caller]
fn wait_for_failure(member: &Member, args: &[&str], text: &str) -> String {
    wait_for(text, || {
        let output = member.ctl(args);
        (output.code == Some(1) && output.text.contains(text)).then_some(output.text)
    })
}

/// CONTACTS-1
#[test]
fn both_sides_of_a_split_brain_report_both_last_writes_and_stay_ready() {
    let [mut survivor, mut emptied @ ..] = cluster::<3>(&[]);
    wait_until("the directories of all members", || {
        let list = survivor.call("cluster/member/list", json!({}));
        (0..3).all(|position| list["members"][position]["name"].is_string())
    });
    for _ in 0..5 {
        survivor.put("key", "value");
    }
    survivor.stop();
    emptied.iter_mut().for_each(Member::kill);
    for member in &mut emptied {
        fs::remove_dir_all(member.data_dir()).unwrap();
        member.start(&[]);
    }
    emptied.iter_mut().for_each(Member::wait_ready);
    assert_eq!(emptied[0].put("other", "value"), 2);
    survivor.start(&[]);
    // Without a leader, it applies only the entries that it knows to be committed.
    let status = wait_for("a status", || survivor.try_call("maintenance/status", json!({})).ok());
    let revision = int(&status["header"]["revision"]);
    assert!(revision > 2);

    for (member, ours, theirs) in [(&emptied[0], 2, revision), (&survivor, revision, 2)] {
        for command in ["status", "doctor"] {
            let other = format!("Its last write is revision {theirs} at 2");
            let text = wait_for_failure(member, &[command], &other);
            assert!(text.contains("Two timelines: another cluster with the same ID"), "{text}");
            assert!(text.contains(&format!(") is revision {ours} at 2")), "{text}");
            assert!(text.contains("quorate rescue") && !text.contains("member remove"), "{text}");
        }
    }
    wait_until("the metrics", || {
        let theirs = emptied[0].metric("quorate_last_write_revision{side=\"other\"}");
        theirs == Some(revision as f64) && survivor.metric("quorate_split_brain_peers") == Some(2.0)
    });
    assert_eq!(emptied[0].http("GET", "/readyz", &[], "").status, 200);
    let endpoints = format!("--endpoints={},{}", emptied[0].url(), survivor.url());
    let text = run(program("quoratectl").args([&endpoints, "status"])).failure();
    assert!(text.contains(&format!("{}, whose last write is revision {revision}", survivor.url())));
}

/// DIAGNOSIS-1
#[test]
fn an_expired_peer_certificate_is_named_on_both_sides() {
    let mut members = Member::group::<2>();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "ca");
    let [authority_key, key] = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap());
    let trusted = authority.self_signed(&authority_key).unwrap().pem();
    let issuer = rcgen::Issuer::new(authority, authority_key);
    let url = |member: &Member| member.peer.url().replace("http", "https");
    let peers = members.each_ref().map(|member| format!("{}={}", member.name, url(member)));
    for (member, last_year) in members.iter_mut().zip([2001, 4000]) {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let cert = params.signed_by(&key, &issuer).unwrap().pem();
        member.flags = vec![
            format!("--initial-cluster={}", peers.join(",")),
            format!("--listen-peer-urls={}", url(member)),
            format!("--initial-advertise-peer-urls={}", url(member)),
            "--peer-client-cert-auth".to_owned(),
        ];
        for (name, text) in
            [("cert", &cert), ("key", &key.serialize_pem()), ("trusted-ca", &trusted)]
        {
            fs::write(member.path(name), text).unwrap();
            member.flags.push(format!("--peer-{name}-file={}", member.path(name).display()));
        }
        member.restart();
    }
    let causes = ["certificate of the queried member as expired", "its certificate has expired"];
    for (member, cause) in members.iter().zip(causes) {
        for command in ["status", "doctor"] {
            let text = wait_for_failure(member, &[command], cause);
            assert!(!text.contains("lost") && !text.contains("rescue"), "{text}");
        }
    }
}

#[test]
fn the_cause_of_a_lost_quorum_is_shown_without_a_login() {
    let [member, mut peer] = cluster(&["--bcrypt-cost=4"]);
    member.ctl(&["user", "add", "root:r"]).success();
    member.ctl(&["auth", "enable"]).success();
    peer.kill();
    // The first dial may still reach the dying process, and fail for another reason.
    let cause = "is not responding: nothing listens";
    wait_for_failure(&member, &["status"], cause);
    for command in ["status", "doctor"] {
        let no_quorum = "no quorum: this member reaches 1 of 2 voters";
        let text = wait_for_failure(&member, &[command], no_quorum);
        assert!(text.contains(cause), "{text}");
        assert!(text.contains("quorate rescue"), "{text}");
    }
    let text = member.http("GET", "/diagnosis", &[], "").text();
    assert!(!text.contains(&peer.name) && !text.contains("127.0.0.1"), "{text}");
}

#[test]
fn doctor_lists_directories_that_were_moved_aside() {
    let [member] = cluster(&[]);
    let moved = member.data_dir().join("removed-ab-1");
    fs::create_dir(&moved).unwrap();
    fs::write(moved.join("identity"), [0; 56]).unwrap();
    let note = format!("note: m0 keeps {} (", moved.display());
    wait_until(&note, || {
        let output = member.ctl(&["doctor", SKIP_DISK]);
        output.code == Some(0) && output.text.contains(&note)
    });
    let text = member.ctl(&["doctor", SKIP_DISK]).text;
    assert!(text.contains("not proven safe") && !text.contains("rm -r"), "{text}");
}
