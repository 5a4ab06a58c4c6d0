//! The log of security events.

use quorate_testkit::{Member, base64, cluster, wait_for, wait_until};
use serde_json::{Value, json};

use super::{basic, member_with_users};

/// Events of [`member_with_users`].
const SETUP_EVENTS: usize = 7;

/// Waits until the log has an event of the call `last`, and returns all events.
fn events(member: &Member, last: &str) -> Vec<Value> {
    wait_for(last, || {
        let log = member.log();
        assert!(!log.contains("secret") && log.lines().all(|line| line.len() < 4_000));
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let events: Vec<_> = lines.filter(|line| line["outcome"].is_string()).collect();
        events.iter().any(|event| event["call"] == last).then_some(events)
    })
}

fn summary(event: &Value) -> String {
    let field = |name: &str| event[name].as_str().expect(name);
    assert!(field("remote_addr").starts_with("127.0.0.1:"), "{event}");
    let outcome = field("outcome").split(':').next().unwrap_or_default();
    [field("api"), field("call"), field("user"), outcome].join(" ")
}

/// AUDIT-1
#[test]
fn each_security_event_has_one_line_with_user_address_and_outcome() {
    let mut member = member_with_users(&["--console=write"]);
    member.call("auth/enable", json!({}));
    let wrong = json!({"name": "root", "password": "wrong secret"});
    member.try_call("auth/authenticate", wrong).unwrap_err();
    member.ctl(&["--user=ann:wrong", "get", "a"]).failure();
    member.ctl(&["--user=ann:secret", "role", "add", "r"]).failure();
    member.ctl(&["--user=root:secret", "role", "add", &"r".repeat(50_000)]).success();
    let v2 = |method, path, (user, password), body| {
        let headers = [("Authorization", &*basic(user, password))];
        member.http(method, path, &headers, body).status
    };
    assert_eq!(v2("GET", "/v2/keys/app/a", ("ann", "wrong"), ""), 401);
    assert_eq!(v2("DELETE", "/v2/auth/enable", ("root", "wrong"), ""), 401);
    let bob = r#"{"user":"bob","password":"secret","roles":["root"]}"#;
    assert_eq!(v2("PUT", "/v2/auth/users/bob", ("root", "secret"), bob), 200);
    assert_eq!(v2("DELETE", "/v2/members/1", ("root", "secret"), ""), 404);
    member.try_call("maintenance/snapshot", json!({})).unwrap_err();

    let put = json!({"key": base64(format!("/app/{}", "\0".repeat(1_000_000)))}).to_string();
    assert_eq!(member.http("POST", "/ui/v3/kv/put", &[], &put).status, 400);
    member.log_in("root", "secret");
    let token = [("Authorization", member.token.as_deref().unwrap())];
    assert_eq!(member.http("POST", "/ui/v3/kv/put", &token, &put).status, 200);
    member.http("POST", "/ui/v3/auth/user/delete", &token, r#"{"name":"bob"}"#);
    member.http("POST", "/ui/v3/maintenance/snapshot", &token, "{}").text();
    member.call("auth/disable", json!({}));
    member.http("PUT", "/config/local/log", &[], r#"{"Level":"ERROR"}"#);

    let events = events(&member, "SetLogLevel");
    let grant = &events[SETUP_EVENTS - 1];
    let expected = r#"name="guest" perm.permType=READWRITE perm.key=/app/ perm.range_end=/app0"#;
    assert_eq!(grant["request"], expected);
    assert_eq!(
        events[SETUP_EVENTS..].iter().map(summary).collect::<Vec<_>>(),
        [
            "gateway AuthEnable anonymous ok",
            "gateway Authenticate root refused",
            "grpc Authenticate ann refused",
            "grpc RoleAdd ann refused",
            "grpc RoleAdd root ok",
            "v2 Authenticate ann refused",
            "v2 AuthDisable root refused",
            "v2 UserPut root ok",
            "v2 MemberRemove root refused",
            "gateway Snapshot anonymous refused",
            "console Put anonymous refused",
            "console Put root ok",
            "console UserDelete root ok",
            "console Snapshot root ok",
            "gateway AuthDisable root ok",
            "v2 SetLogLevel anonymous ok",
        ]
    );
    assert_eq!(member.log().matches("console change").count(), 2);
}

/// AUDIT-2
#[test]
fn only_refusals_are_rate_limited() {
    let mut member = member_with_users(&[]);
    member.call("auth/enable", json!({}));
    for _ in 0..1_000 {
        member.try_call("auth/role/add", json!({"name": "r"})).unwrap_err();
    }
    member.log_in("root", "secret");
    for number in 0..50 {
        member.call("auth/role/add", json!({"name": format!("r{number}")}));
    }
    member.call("auth/disable", json!({}));
    let events = events(&member, "AuthDisable");
    let count = |text| events.iter().filter(|event| summary(event) == text).count();
    assert_eq!(count("gateway RoleAdd root ok"), 50);
    assert!((10..500).contains(&count("gateway RoleAdd anonymous refused")));
}

#[test]
fn a_wrong_v2_password_is_logged_without_a_leader() {
    let [member, mut other] = cluster(&["--bcrypt-cost=4"]);
    member.ctl(&["user", "add", "root:secret"]).success();
    member.ctl(&["auth", "enable"]).success();
    other.kill();
    wait_until("the loss of the leader", || member.metric("etcd_server_has_leader") == Some(0.0));
    let headers = [("Authorization", &*basic("root", "wrong"))];
    assert_eq!(member.http("GET", "/v2/keys/", &headers, "").status, 500);
    let last = events(&member, "Authenticate").pop().unwrap();
    assert_eq!(summary(&last), "v2 Authenticate root refused");
}

#[test]
fn promoting_a_learner_too_early_is_no_security_event() {
    let [member] = cluster(&[]);
    let peer = quorate_testkit::Port::reserve();
    let id = json!({"ID": member.add_learner(&peer.url())["member"]["ID"]});
    let promote = |id| member.try_call("cluster/member/promote", id).unwrap_err();
    assert!(promote(id.clone()).contains("in sync with leader"));
    assert!(promote(json!({"ID": 1})).contains("not found"));
    member.call("cluster/member/remove", id);
    let mut events = events(&member, "MemberRemove");
    events.retain(|event| event["call"] == "MemberPromote");
    assert_eq!(events.len(), 1, "{events:?}");
    assert!(events[0].to_string().contains("not found"));
}
