//! The writes of a sample. Every build must accept them, so they use only etcd's APIs and `undo`.

use std::process::Command;

use serde_json::{Value, json};

use super::{ROOT_PASSWORD, v2_as_root};
use crate::{Member, Output, base64, run, wait_for, wait_until};

/// The key whose latest version an undo has written.
pub const UNDONE_KEY: &str = "/undone";
/// The value that this undo has replaced.
pub const MISTAKE: &str = "a mistake that is too long to be inline";
/// The password of the users other than root.
pub(super) const USER_PASSWORD: &str = "user";
/// 95 years, in seconds.
const LONG_TTL: i64 = 3_000_000_000;

pub(super) fn enable_auth(member: &Member) {
    member.call("auth/user/add", json!({"name": "root", "password": ROOT_PASSWORD}));
    member.call("auth/role/add", json!({"name": "root"}));
    member.call("auth/user/grant", json!({"user": "root", "role": "root"}));
    member.call("auth/enable", json!({}));
}

/// Runs the `quoratectl` that is beside the member's server, as root.
pub(super) fn ctl(member: &Member, arguments: &[&str]) -> Output {
    let mut command = Command::new(member.server.with_file_name("quoratectl"));
    command.env("ETCDCTL_USER", format!("root:{ROOT_PASSWORD}"));
    run(command.arg(format!("--endpoints={}", member.url())).args(arguments))
}

/// Sends every kind of write. Rounds count from 1, and mostly write different keys.
pub(super) fn round(member: &mut Member, round: i64) {
    keys(member, round);
    transactions(member, round);
    leases(member, round);
    v2_keys(member, round);
    expirations(member, round);
    users(member, round);
    // A change of users makes some kinds of tokens invalid.
    member.log_in("root", ROOT_PASSWORD);
    cluster(member, round);
    member.put(UNDONE_KEY, "correct");
    let mistake = member.put(UNDONE_KEY, MISTAKE);
    ctl(member, &["undo", &format!("--revision={mistake}"), "--yes"]).success();
    member.call("kv/compaction", json!({"revision": 2 + 2 * round}));
    member.put("/last", &format!("round {round}"));
}

/// A transaction that is logged with `value`, but changes nothing.
pub(super) fn failing_txn(value: &str) -> Value {
    let compare = json!({"key": base64("/last"), "target": "VERSION", "version": 1000});
    json!({"compare": [compare], "success": [put("/never", value)]})
}

fn put(key: &str, value: &str) -> Value {
    json!({"request_put": {"key": base64(key), "value": base64(value)}})
}

fn keys(member: &Member, round: i64) {
    let key = |name: &str| format!("/app/{round}/{name}");
    member.put(&key("inline"), "first");
    member.put(&key("inline"), "22 bytes are still inl");
    member.put(&key("logged"), "23 bytes are in the log");
    member.put(&key("recreated"), &"a value in the log. ".repeat(15));
    member.call("kv/deleterange", json!({"key": base64(key("recreated")), "prev_kv": true}));
    member.put(&key("recreated"), "");
    member.put("no path", &format!("every round writes this key, last round {round}"));
    let binary = base64([0, 255, round.to_le_bytes()[0]]);
    member.call("kv/put", json!({"key": binary, "value": base64([255; 30]), "prev_kv": true}));
    member.put(&key("range/a"), "a");
    member.put(&key("range/b"), "b");
    let range = json!({"key": base64(key("range/")), "range_end": base64(key("range0"))});
    member.call("kv/deleterange", range);
}

fn transactions(member: &Member, round: i64) {
    let key = format!("/txn/{round}/object");
    // As Kubernetes creates and updates an object. The second one fails.
    let update = |revision: i64, value: &str| {
        let compare = json!({"key": base64(&key), "target": "MOD", "mod_revision": revision});
        let read = json!({"request_range": {"key": base64(&key)}});
        let txn = json!({"compare": [compare], "success": [put(&key, value)], "failure": [read]});
        member.call("kv/txn", txn);
    };
    update(0, "created by a transaction, in the log");
    update(0, "not written");
    update(member.revision(), "updated");

    let compare = json!({"key": base64(&key), "target": "VALUE", "value": base64("another")});
    let nested = json!({"success": [put(&format!("/txn/{round}/nested"), "nested")]});
    let failure = json!([
        put(&format!("/txn/{round}/else"), "written because the comparison fails"),
        {"request_delete_range": {"key": base64(&key)}},
        {"request_txn": nested},
    ]);
    member.call("kv/txn", json!({"compare": [compare], "failure": failure}));
}

fn leases(member: &Member, round: i64) {
    let key = |name: &str| format!("/leased/{round}/{name}");
    let id = 100 * round;
    member.put_leased(&key("a"), id, LONG_TTL);
    let value = base64("replaced, but it keeps its lease");
    member.call("kv/put", json!({"key": base64(key("a")), "value": value, "ignore_lease": true}));
    member.put(&key("b"), "attached later, without a new value");
    member.call("kv/put", json!({"key": base64(key("b")), "lease": id, "ignore_value": true}));
    member.call("lease/grant", json!({"ID": id + 1, "TTL": LONG_TTL - 1}));
    member.put_leased(&key("revoked"), id + 2, LONG_TTL);
    member.call("lease/revoke", json!({"ID": id + 2}));
    ctl(member, &["lease", "keep-alive", "--once", &format!("{id:x}")]).success();
}

fn v2_keys(member: &Member, round: i64) {
    let ttl = format!("ttl={LONG_TTL}");
    for (method, path, form) in [
        ("PUT", "file", "value=set".to_owned()),
        ("PUT", "file?prevExist=true", "value=updated, and too long to be inline".to_owned()),
        ("PUT", "swapped?prevExist=false", "value=created".to_owned()),
        ("PUT", "swapped?prevValue=created", "value=swapped".to_owned()),
        ("DELETE", "swapped?prevValue=swapped", String::new()),
        ("PUT", "empty", "dir=true".to_owned()),
        ("PUT", "with-ttl", format!("value=refreshed&{ttl}")),
        ("PUT", "with-ttl?prevExist=true", format!("refresh=true&{ttl}")),
        ("PUT", "queue", format!("dir=true&{ttl}")),
        ("POST", "queue", "value=in order".to_owned()),
        ("PUT", "_hidden", "value=hidden".to_owned()),
        ("PUT", "deleted/deep/file", "value=deleted".to_owned()),
        ("DELETE", "deleted?recursive=true", String::new()),
    ] {
        v2_as_root(member, method, &format!("keys/tree/{round}/{path}"), &form);
    }
}

fn expirations(member: &Member, round: i64) {
    let leased = format!("/leased/{round}/expired");
    let file = format!("/tree/{round}/expired");
    member.put_leased(&leased, 100 * round + 3, 3);
    v2_as_root(member, "PUT", &format!("keys{file}"), "value=expired&ttl=1");
    wait_until("two expirations", || member.get(&leased).or(member.get(&file)).is_none());
}

fn users(member: &Member, round: i64) {
    let call = |path: &str, message: Value| member.call(&format!("auth/{path}"), message);
    let user = format!("user-{round}");
    let role = format!("role-{round}");
    let start = base64(format!("/app/{round}/"));
    let end = base64(format!("/app/{round}0"));
    call("role/add", json!({"name": role}));
    for permission in [
        json!({"permType": "READWRITE", "key": start, "range_end": end}),
        json!({"permType": "WRITE", "key": base64("no path")}),
        json!({"permType": "READ", "key": base64("/last")}),
    ] {
        call("role/grant", json!({"name": role, "perm": permission}));
    }
    call("role/revoke", json!({"role": role, "key": base64("/last")}));
    call("user/add", json!({"name": user, "password": "replaced"}));
    call("user/changepw", json!({"name": user, "password": USER_PASSWORD}));
    call("user/grant", json!({"user": user, "role": role}));
    call("user/grant", json!({"user": user, "role": "root"}));
    call("user/revoke", json!({"name": user, "role": "root"}));
    let options = json!({"no_password": true});
    call("user/add", json!({"name": format!("certificate-{round}"), "options": options}));
    call("user/add", json!({"name": "deleted", "password": USER_PASSWORD}));
    call("user/delete", json!({"name": "deleted"}));
    call("role/add", json!({"name": "deleted"}));
    call("role/delete", json!({"role": "deleted"}));

    let name = format!("v2-{round}");
    let patterns = json!({"read": ["/last"], "write": [format!("/tree/{round}/*")]});
    let v2_role = json!({"role": name, "permissions": {"kv": patterns}});
    v2_as_root(member, "PUT", &format!("auth/roles/{name}"), &v2_role.to_string());
    let v2_user = json!({"user": name, "password": USER_PASSWORD, "roles": [name]});
    v2_as_root(member, "PUT", &format!("auth/users/{name}"), &v2_user.to_string());
}

/// Adds and removes a learner, and raises and clears an alarm.
fn cluster(member: &Member, round: i64) {
    let url = format!("unix://learner-{round}.socket:2380");
    let learner = json!({"peerURLs": [url], "isLearner": true});
    // Members must have been connected for a while.
    let added =
        wait_for("a learner", || member.try_call("cluster/member/add", learner.clone()).ok());
    member.call("cluster/member/remove", json!({"ID": added["member"]["ID"]}));
    let id = member.header_id("member_id").to_string();
    for action in ["ACTIVATE", "DEACTIVATE"] {
        member.call("maintenance/alarm", json!({"action": action, "memberID": id, "alarm": 1}));
    }
}
