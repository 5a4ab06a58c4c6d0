//! A logout ends a login on all members, or says why it cannot.

use std::fs;
use std::time::SystemTime;

use quorate_testkit::stored::{ROOT_PASSWORD, Sample, start_as_root};
use quorate_testkit::{
    Member, Signal, base64, cluster, http, int, scratch, server, single, wait_for,
};
use serde_json::{Value, json};

const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";

fn enable_auth(member: &mut Member) {
    member.call("auth/user/add", json!({"name": "root", "password": ROOT_PASSWORD}));
    member.call("auth/user/grant", json!({"user": "root", "role": "root"}));
    member.call("auth/enable", json!({}));
    member.log_in("root", ROOT_PASSWORD);
}

fn log_in(member: &Member) -> String {
    let login = json!({"name": "root", "password": ROOT_PASSWORD});
    member.call("auth/authenticate", login)["token"].as_str().expect("a token").to_owned()
}

fn call(member: &Member, token: &str, path: &str, message: &Value) -> Result<Value, String> {
    http::call(member.client.number, &[("Authorization", token)], path, message)
}

fn log_out(member: &Member, token: &str) -> Value {
    call(member, token, "inspect/logout", &json!({"token": token})).expect("a logout")
}

/// Whether a member accepts a token once it has caught up.
fn accepts(member: &Member, token: &str) -> bool {
    // A login is applied after all earlier commands.
    log_in(member);
    match call(member, token, "kv/range", &json!({"key": base64("key")})) {
        Ok(_) => true,
        Err(error) if error.contains("invalid auth token") => false,
        Err(error) => panic!("{error}"),
    }
}

/// TOKEN-2.
#[test]
fn a_logout_ends_one_login_on_all_members_and_for_good() {
    let mut members: [Member; 3] = cluster(&[CHEAP_PASSWORDS]);
    enable_auth(&mut members[0]);
    let token = log_in(&members[0]);
    let other_token = log_in(&members[0]);
    assert!(members.iter().all(|member| accepts(member, &token)));
    assert_eq!(log_out(&members[1], &token).get("outcome"), None, "ENDED is the default");
    for member in &members {
        assert!(!accepts(member, &token) && accepts(member, &other_token), "{}", member.name);
        assert!(!member.log().contains(&token), "the log contains the token");
    }
    members.iter_mut().for_each(Member::kill);
    start_as_root(&mut members);
    assert!(!members.iter().any(|member| accepts(member, &token)));
}

/// TOKEN-2.
#[test]
fn a_member_that_skips_a_logout_with_a_state_transfer_refuses_the_token() {
    let mut members: [Member; 3] = cluster(&[CHEAP_PASSWORDS]);
    let leader = wait_for("a leader", || members.iter().position(Member::is_leader));
    members.swap(0, leader);
    let [leader, _, absent] = &mut members;
    enable_auth(leader);
    let token = log_in(leader);
    assert!(accepts(absent, &token));
    absent.signal(Signal::STOP);
    // Otherwise the logout would wait in the socket's buffer.
    leader.process().wait_for_log("no data received for");
    assert_eq!(log_out(leader, &token).get("outcome"), None);
    // The leader keeps its log back to the older of its two checkpoints.
    let count_checkpoints = || leader.log().matches("checkpoint taken").count();
    let last_checkpoint = count_checkpoints() + 3;
    let mut value = vec![0; 1 << 20];
    while count_checkpoints() < last_checkpoint {
        fastrand::fill(&mut value);
        let response =
            leader.call("kv/put", json!({"key": base64("key"), "value": base64(&value)}));
        leader.call("kv/compaction", json!({"revision": response["header"]["revision"]}));
    }
    absent.signal(Signal::CONT);
    absent.process().wait_for_log("installed the state");
    absent.wait_ready();
    assert!(!accepts(absent, &token));
}

#[test]
fn without_a_quorum_a_logout_is_not_confirmed() {
    let mut members: [Member; 3] = cluster(&[CHEAP_PASSWORDS]);
    enable_auth(&mut members[0]);
    let token = log_in(&members[0]);
    members[1..].iter_mut().for_each(Member::kill);
    let response = log_out(&members[0], &token);
    assert_eq!(response["outcome"], "UNCONFIRMED");
    assert!(call(&members[0], &token, "maintenance/status", &json!({})).is_err());
}

#[test]
fn before_the_upgrade_is_finished_a_logout_reaches_only_one_member() {
    let sample = Sample::unpack("format-7");
    let mut members = sample.members(&server());
    start_as_root(&mut members);
    let token = log_in(&members[0]);
    let response = log_out(&members[0], &token);
    assert_eq!(response["outcome"], "NEEDS_UPGRADE");
    assert_eq!(int(&response["idle_timeout_s"]), 300);
    assert!(!accepts(&members[0], &token) && accepts(&members[1], &token));
    assert_eq!(members[0].metric("quorate_data_format"), Some(7.0));

    wait_for("the consent", || members[0].try_call("inspect/upgrade/finish", json!({})).ok());
    // This member no longer knows the token.
    let response = members[0].call("inspect/logout", json!({"token": token}));
    assert_eq!(response.get("outcome"), None);
    assert!(!accepts(&members[1], &token));
}

#[test]
fn a_jwt_stays_valid_and_the_logout_says_until_when() {
    let directory = scratch();
    let secret = directory.path().join("secret");
    fs::write(&secret, "long enough to be a secret").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", secret.display());
    let mut member = single(&server(), &[CHEAP_PASSWORDS, &flag]);
    enable_auth(&mut member);
    let now_s = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let before_s = now_s();
    let token = log_in(&member);
    let response = log_out(&member, &token);
    assert_eq!(response["outcome"], "SIGNED_TOKEN");
    let issued_at_s = int(&response["expires_at"]) / 1_000 - 3_600;
    assert!((before_s..=now_s()).contains(&issued_at_s), "{response}");
    assert!(accepts(&member, &token));
}
