//! Who may do what: guests, web pages, the console, long requests, and the log of security events.

mod audit;
mod audit_log;
mod exposure;
mod pages;
mod requests;

use quorate_testkit::{Member, base64, cluster, program, run};
use serde_json::json;

/// Starts a member with the users `root` and `ann`, whose role `guest` may use the keys below
/// `/app/`. All passwords are `secret`. Authentication is still disabled.
fn member_with_users(flags: &[&str]) -> Member {
    let [member] = cluster(&[&["--bcrypt-cost=4"], flags].concat());
    for (user, role) in [("root", "root"), ("ann", "guest")] {
        member.call("auth/user/add", json!({"name": user, "password": "secret"}));
        member.call("auth/role/add", json!({"name": role}));
        member.call("auth/user/grant", json!({"user": user, "role": role}));
    }
    let (key, range_end) = (base64("/app/"), base64("/app0"));
    let permission = json!({"permType": "READWRITE", "key": key, "range_end": range_end});
    member.call("auth/role/grant", json!({"name": "guest", "perm": permission}));
    member
}

/// The `Authorization` header for v2.
fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", base64(format!("{user}:{password}")))
}

/// Restores a snapshot of `member` as a new cluster.
fn restore(member: &Member) -> Member {
    let file = member.path("snapshot.db").display().to_string();
    member.ctl(&["--user=root:secret", "snapshot", "save", &file]).success();
    let [mut restored] = Member::group();
    let mut command = program("quorate");
    run(command.args(["restore", "--from", &file]).args(restored.identity_flags())).success();
    restored.start(&[]);
    restored.wait_ready();
    restored
}

/// USER-3
#[test]
fn guests_exist_only_if_v2_enabled_authentication() {
    let mut member = member_with_users(&[]);
    member.put("/app/key", "private");
    let statuses = |member: &Member| {
        let read = member.v2("GET", "keys/app/key", "").status;
        (read, member.v2("PUT", "keys/app/key", "value=x").status)
    };
    let watch = member.v2("GET", "keys/app/key?wait=true", "");
    member.call("auth/enable", json!({}));
    assert_eq!(statuses(&member), (401, 401));
    member.log_in("root", "secret");
    member.put("/app/key", "newer");
    let text = watch.text();
    assert!(text.contains("permission denied") && !text.contains("newer"), "{text}");
    assert_eq!(statuses(&restore(&member)), (401, 401));

    member.call("auth/disable", json!({}));
    assert_eq!(member.v2("PUT", "auth/enable", "").status, 200);
    assert_eq!(statuses(&member), (200, 200));
    assert_eq!(statuses(&restore(&member)), (200, 200));
}

#[test]
fn a_password_in_an_endpoint_is_not_printed() {
    for command in [&["endpoint", "health"][..], &["doctor"]] {
        for endpoint in ["http://ann:secret@127.0.0.1:1", "ann:secret/@localhost:1"] {
            let mut ctl = program("quoratectl");
            let text = run(ctl.args(command).args(["--endpoints", endpoint])).failure();
            assert!(text.contains("--user") && !text.contains("secret"), "{text}");
        }
    }
}
