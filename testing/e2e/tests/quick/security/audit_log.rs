//! The audit log.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use quorate_testkit::{Member, Signal, base64, cluster, grpc, run, scratch, wait_for, wait_until};
use serde_json::{Value, json};

use super::{basic, member_with_users};

const LOST: &str = "quorate_audit_lines_lost_total";

fn flag(path: &Path) -> String {
    format!("--audit-log={}", path.display())
}

/// The complete lines of a file.
fn lines(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let has_secret = text.contains("secret") || text.contains(&base64("secret"));
    assert!(!has_secret, "AUDITLOG-1: {text}");
    let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    complete.map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Stops a member, and returns the lines of its log.
fn stop(mut member: Member, path: &Path) -> Vec<Value> {
    member.stop().success();
    lines(path)
}

/// API, call, user, outcome and keys of a line.
fn summary(line: &Value) -> String {
    let field = |name: &str| line[name].as_str().expect(name).to_owned();
    assert!(field("remote_addr").starts_with("127.0.0.1:"), "{line}");
    assert!(field("ts").ends_with('Z'), "{line}");
    let is_done = line["outcome"] == "ok";
    assert_eq!(line["revision"].is_u64(), is_done, "{line}");
    assert_eq!(line["reason"].is_string(), !is_done, "{line}");
    let keys = line["keys"].as_array().into_iter().flatten();
    let keys = keys.map(|key| format!("{}:{}", key["op"], key["key"]).replace('"', ""));
    let fields = ["api", "call", "user", "outcome"].map(field).into_iter();
    fields.chain(keys).collect::<Vec<_>>().join(" ")
}

fn put(key: &str) -> Value {
    json!({"key": base64(key), "value": base64("secret")})
}

#[test]
fn each_write_has_one_line_through_every_api() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [member] = cluster(&[&flag(&path), "--console=write"]);
    member.ctl(&["put", "/a", "secret"]).success();
    member.ctl(&["get", "/a"]).success();
    let revision = member.put("/b", "secret");
    member.http("POST", "/ui/v3/kv/put", &[], &put("/c").to_string());
    member.v2("POST", "keys/queue", "value=secret");
    member.v2("PUT", "keys/a", "value=secret&prevValue=other+secret");
    member.v2("DELETE", "keys/queue?recursive=true", "");
    let compare = json!([{"key": base64("/a"), "target": "VALUE", "value": base64("secret")}]);
    let delete = json!({"request_delete_range": {"key": base64("/a"), "prev_kv": true}});
    let success = json!([{"request_put": put("/d")}, delete]);
    for _ in 0..2 {
        member.call("kv/txn", json!({"compare": compare, "success": success}));
    }
    member.call("lease/grant", json!({"ID": 255, "TTL": 600}));
    member.call("lock/lock", json!({"name": base64("/lock"), "lease": 255}));
    member.call("lease/revoke", json!({"ID": 255}));
    let too_large = json!({"key": base64("/e"), "value": base64("x".repeat(1_600_000))});
    member.try_call("kv/put", too_large).unwrap_err();
    member.ctl(&["del", "--prefix", "/"]).success();

    let lines = stop(member, &path);
    assert_eq!(
        lines.iter().map(summary).collect::<Vec<_>>(),
        [
            "grpc Put anonymous ok put:/a",
            "gateway Put anonymous ok put:/b",
            "console Put anonymous ok put:/c",
            "v2 Create anonymous ok put:/queue/00000000000000000005",
            "v2 CompareAndSwap anonymous refused put:/a",
            "v2 Delete anonymous ok delete:/queue",
            "gateway Txn anonymous ok put:/d delete:/a",
            "gateway Txn anonymous refused put:/d delete:/a",
            "gateway LeaseGrant anonymous ok",
            "gateway Txn anonymous ok put:/lock/ff",
            "gateway LeaseRevoke anonymous ok delete:/lock/ff",
            "gateway Put anonymous refused put:/e",
            "grpc DeleteRange anonymous ok delete:/",
        ]
    );
    assert_eq!(lines[1]["revision"], revision);
    assert_eq!(lines[9]["keys"][0]["lease"], "00000000000000ff");
    let range = json!([{"op": "delete", "key": "/", "range_end": "0", "deleted": 3}]);
    assert_eq!(lines[12]["keys"], range);
}

#[test]
fn administrative_calls_are_logged_whatever_the_prefixes() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [member] = cluster(&[&flag(&path), "--audit-log-prefixes=/x/,/app/"]);
    member.put("/other", "secret");
    let revision = member.put("/app/a", "secret");
    let mut undo = json!({"revision": revision});
    member.call("inspect/undo", undo.clone());
    undo["shown_revision"] = json!(revision);
    member.call("inspect/undo", undo);
    member.call("kv/compaction", json!({"revision": revision}));
    for action in ["ACTIVATE", "GET", "DEACTIVATE"] {
        let alarm = json!({"action": action, "memberID": 1, "alarm": "NOSPACE"});
        member.call("maintenance/alarm", alarm);
    }
    member.call("maintenance/defragment", json!({}));
    let downgrade = json!({"action": "ENABLE", "version": "3.4"});
    (member.try_call("maintenance/downgrade", downgrade)).unwrap_err();
    (member.try_call("maintenance/transfer-leadership", json!({"targetID": 1}))).unwrap_err();
    member.add_learner("http://127.0.0.1:1");
    member.ctl(&["user", "add", "ann:secret"]).success();
    let file = member.path("snapshot.db").display().to_string();
    member.ctl(&["snapshot", "save", &file]).success();

    let lines = stop(member, &path);
    assert_eq!(
        lines.iter().map(summary).collect::<Vec<_>>(),
        [
            "gateway Put anonymous ok put:/app/a",
            "gateway Txn anonymous ok delete:/app/a",
            "gateway Undo anonymous ok",
            "gateway Compact anonymous ok",
            "gateway Alarm anonymous ok",
            "gateway Alarm anonymous ok",
            "gateway Defragment anonymous ok",
            "gateway Downgrade anonymous refused",
            "gateway MoveLeader anonymous refused",
            "gateway MemberAdd anonymous ok",
            "grpc UserAdd anonymous ok",
            "grpc Snapshot anonymous ok",
        ]
    );
    assert_eq!(lines[3]["request"], format!("revision={revision}"));
    let disarm = "action=DEACTIVATE memberID=1 alarm=NOSPACE";
    assert_eq!(lines[5]["request"], disarm);
}

#[test]
fn denied_writes_are_logged_in_both_api_versions() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let mut member = member_with_users(&[&flag(&path)]);
    member.call("auth/enable", json!({}));
    member.try_call("kv/put", put("/app/a")).unwrap_err();
    let long = "secret".repeat(10_000);
    let long_put = json!({"key": base64("/app/a"), "value": base64(&long)});
    member.try_call("kv/put", long_put).unwrap_err();
    member.token = Some("expired.1".to_owned());
    member.try_call("kv/put", put("/app/a")).unwrap_err();
    member.log_in("ann", "secret");
    member.call("kv/put", put("/app/a"));
    member.try_call("kv/put", put("/other")).unwrap_err();
    (member.try_call("kv/compaction", json!({"revision": 1}))).unwrap_err();
    for (password, key, value, status) in [
        ("secret", "app/a", "secret", 200),
        ("secret", "other", "secret", 401),
        ("secret", "other", &long, 401),
        ("wrong secret", "app/a", "secret", 401),
    ] {
        let authorization = basic("ann", password);
        let form = ("Content-Type", "application/x-www-form-urlencoded");
        let headers = [("Authorization", &*authorization), form];
        let (path, body) = (format!("/v2/keys/{key}"), format!("value={value}"));
        assert_eq!(member.http("PUT", &path, &headers, &body).status, status);
    }

    let lines = stop(member, &path);
    let enabled = lines.iter().position(|line| line["call"] == "AuthEnable");
    let lines = &lines[enabled.unwrap() + 1..];
    assert_eq!(
        lines.iter().map(summary).collect::<Vec<_>>(),
        [
            "gateway Put anonymous refused put:/app/a",
            "gateway Put anonymous refused",
            "gateway Put unknown refused",
            "gateway Put ann ok put:/app/a",
            "gateway Put ann refused put:/other",
            "gateway Compact ann refused",
            "v2 Set ann ok put:/app/a",
            "v2 Set ann refused put:/other",
            "v2 Write ann refused",
            "v2 Authenticate ann refused",
        ]
    );
    assert_eq!(lines[2]["request"], "key=/app/a");
    for denied in [&lines[4], &lines[7], &lines[8]] {
        assert_eq!(denied["reason"], "permission denied");
    }
}

/// Sends a request, and waits until its write is proposed.
fn begin_write(member: &Member, request: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", member.client.number)).expect("it listens");
    let head = format!("Host: localhost\r\nContent-Length: {}", body.len());
    write!(stream, "{request} HTTP/1.1\r\n{head}\r\n\r\n{body}").expect("it reads");
    wait_until("the proposal", || member.metric("etcd_server_proposals_pending") == Some(1.0));
    stream
}

#[test]
fn auditlog_3_a_write_is_logged_after_its_client_has_left_and_at_a_stop() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    // Only the leader gets requests. It keeps its role while the other member is paused.
    let mut members: [Member; 2] = cluster(&[&flag(&path), "--election-timeout=4000"]);
    members.sort_by_key(Member::is_leader);
    let [follower, leader] = members;
    follower.signal(Signal::STOP);
    let body = put("/a").to_string();
    drop(begin_write(&leader, "POST /v3/kv/put", &body));
    let cancelled = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Put","#;
    wait_until("the cancellation of the call", || {
        let metrics = leader.http("GET", "/metrics", &[], "").text();
        let mut samples = metrics.lines();
        samples.any(|sample| sample.starts_with(cancelled) && sample.ends_with(" 1"))
    });
    follower.signal(Signal::CONT);
    let line = wait_for("the line", || lines(&path).pop());
    assert_eq!(summary(&line), "gateway Put anonymous ok put:/a");
    assert_eq!(line["revision"], leader.revision());

    follower.signal(Signal::STOP);
    let _waiting = begin_write(&leader, "PUT /v2/keys/b?value=secret", "");
    let last = stop(leader, &path).pop().unwrap();
    assert_eq!(summary(&last), "v2 Set anonymous unknown put:/b");
}

/// DeadlineExceeded means that the outcome is unknown (DEADLINE-1, AUDITLOG-3).
#[test]
fn a_write_in_flight_at_its_deadline_is_applied_and_logged() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let mut members: [Member; 2] = cluster(&[&flag(&path), "--election-timeout=4000"]);
    members.sort_by_key(Member::is_leader);
    let [follower, leader] = members;
    let runtime = grpc::runtime().unwrap();
    let body = grpc::encode(&grpc::put("/a", "secret"));
    let timeout = [("grpc-timeout", &b"500m"[..])];
    follower.signal(Signal::STOP);
    let call = grpc::call(leader.client.number, "/etcdserverpb.KV/Put", &body, &timeout);
    let status = runtime.block_on(call).unwrap();
    follower.signal(Signal::CONT);
    assert_eq!(status, (4, "context deadline exceeded".to_owned()));
    let line = wait_for("the line", || lines(&path).pop());
    assert_eq!(summary(&line), "grpc Put anonymous ok put:/a");
    assert_eq!(line["revision"], leader.revision());
}

/// A txn that puts `count` keys, which begin with `prefix`.
fn puts(prefix: &str, count: usize, lease: i64) -> Value {
    let put = |number| json!({"key": base64(format!("{prefix}{number}")), "lease": lease});
    let ops = (0..count).map(|number| json!({"request_put": put(number)}));
    json!({"success": ops.collect::<Vec<_>>()})
}

#[test]
fn the_revocation_of_a_lease_names_its_first_keys() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [member] = cluster(&[&flag(&path), "--max-txn-ops=10000"]);
    member.call("lease/grant", json!({"ID": 1, "TTL": 600}));
    member.call("kv/txn", puts("/k", 10_000, 1));
    member.call("lease/revoke", json!({"ID": 1}));
    let revoke = stop(member, &path).pop().unwrap();
    assert_eq!(revoke["keys"].as_array().unwrap().len(), 1_000);
    assert_eq!(revoke["omitted_keys"], 9_000);
}

/// The keys need several lines (AUDITLOG-5).
#[test]
fn an_undo_names_every_key() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [member] = cluster(&[&flag(&path), "--max-txn-ops=10000", "--max-request-bytes=3000000"]);
    for prefix in ["/app/a/", "/app/b/"] {
        member.call("kv/txn", puts(prefix, 10_000, 0));
    }
    member.ctl(&["del", "--prefix", "/app/"]).success();
    let deletion = member.revision();
    member.ctl(&["undo", &format!("--revision={deletion}"), "--yes"]).success();
    let mut lines = stop(member, &path);
    lines.retain(|line| line["call"] == "Txn" && line["revision"] == deletion + 1);
    let keys = lines.iter().flat_map(|line| line["keys"].as_array().unwrap());
    let names: BTreeSet<_> = keys.map(|key| key["key"].as_str().unwrap()).collect();
    assert_eq!(names.len(), 20_000);
    assert!(lines.len() > 1 && lines.iter().all(|line| line["outcome"] == "ok"));
}

#[test]
fn the_file_is_rotated_without_losing_a_line() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [member] = cluster(&[&flag(&path), "--audit-log-max-bytes=1048576"]);
    for _ in 0..25 {
        member.call("kv/txn", puts(&"k".repeat(1_000), 100, 0));
    }
    let newest = stop(member, &path);
    let older = ["audit.log.2", "audit.log.1"].map(|name| lines(&dir.path().join(name)));
    let all = older.iter().flatten().chain(&newest);
    assert!(all.map(|line| line["revision"].clone()).eq(2..27));
}

/// AUDITLOG-2
#[test]
fn lines_for_an_unwritable_file_are_counted_and_reported_later() {
    let dir = scratch();
    let logs = dir.path().join("logs");
    let path = logs.join("audit.log");
    let [mut member] = Member::group();
    let error = run(&mut member.command(&[&flag(&path)])).failure();
    assert!(error.contains("cannot open the audit log"), "{error}");

    fs::create_dir(&logs).unwrap();
    member.start(&[&flag(&path)]);
    member.wait_ready();
    fs::remove_dir_all(&logs).unwrap();
    for _ in 0..3 {
        member.put("/lost", "secret");
    }
    wait_until("the count", || member.metric(LOST) == Some(3.0));
    assert!(member.ctl(&["doctor"]).failure().contains("cannot write its audit log"));
    fs::create_dir(&logs).unwrap();
    // The gap is recorded without a further request.
    wait_until("the gap's line", || !lines(&path).is_empty());
    member.put("/logged", "secret");
    wait_until("the line", || member.metric("quorate_audit_lines_written_total") == Some(1.0));
    let lines = lines(&path);
    assert_eq!(lines[0]["lost_lines"], 3);
    assert_eq!(summary(&lines[1]), "gateway Put anonymous ok put:/logged");
    assert!(member.ctl(&["doctor"]).failure().contains("has lost 3 lines of its audit log"));
    let errors = || member.log().matches("cannot write the audit log").count();
    wait_until("one error in the log", || errors() == 1);
}

/// AUDITLOG-2
#[test]
fn a_file_that_blocks_prevents_neither_writes_nor_the_stop() {
    let dir = scratch();
    let path = dir.path().join("pipe");
    run(Command::new("mkfifo").arg(&path)).success();
    let mut options = fs::File::options();
    let _never_read = options.read(true).write(true).open(&path).unwrap();
    let [mut member] = cluster(&[&flag(&path)]);
    // Each byte of these keys takes six in a line.
    let txn = puts(&"\u{1}".repeat(2_000), 25, 0);
    wait_until("a lost line", || {
        member.call("kv/txn", txn.clone());
        member.metric(LOST) > Some(0.0)
    });
    member.process().wait_for_log("audit log buffer is full");
    member.put("/still", "served");
    assert!(member.ctl(&["doctor"]).failure().contains("is blocked"));
    member.stop().success();
    assert!(member.log().contains("timed out flushing the audit log"));

    let path = dir.path().join("audit.log");
    member.start(&[&flag(&path)]);
    member.wait_ready();
    assert_eq!(stop(member, &path)[0]["unclean_start"], true);
}

#[test]
fn auditlog_6_the_line_precedes_the_response_through_every_api() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [mut member] = cluster(&[&flag(&path), "--console=write"]);
    let requests = [
        ("POST", "/v3/kv/put", put("/a").to_string()),
        ("POST", "/ui/v3/kv/put", put("/b").to_string()),
        ("PUT", "/v2/keys/c?value=secret", String::new()),
        ("POST", "/v3/auth/role/add", json!({"name": "a"}).to_string()),
        ("PUT", "/v2/auth/roles/b", json!({"role": "b"}).to_string()),
    ];
    for (index, (method, url, body)) in requests.iter().enumerate() {
        let headers = [("Content-Type", "application/json")];
        assert!(member.http(method, url, &headers, body).status < 300, "{url}");
        if lines(&path).len() <= index {
            // An overloaded machine can delay the write beyond its timeout.
            member.process().wait_for_log("audit log is blocked");
        }
    }
}

#[test]
fn auditlog_8_only_a_start_after_a_crash_is_marked() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let [mut member] = cluster(&[&flag(&path)]);
    member.stop().success();
    member.restart();
    member.wait_ready();
    member.put("/a", "secret");
    wait_until("the line", || !lines(&path).is_empty());
    member.kill();
    let mut file = fs::File::options().append(true).open(&path).unwrap();
    write!(file, "{{\"torn").unwrap();
    member.restart();
    member.wait_ready();
    let [write, mark] = &stop(member, &path)[..] else { panic!("{:?}", lines(&path)) };
    assert_eq!(summary(write), "gateway Put anonymous ok put:/a");
    assert_eq!(mark["unclean_start"], true);
}

#[test]
fn auditlog_7_clients_without_a_login_cannot_rotate_the_file() {
    let dir = scratch();
    let path = dir.path().join("audit.log");
    let mut member = member_with_users(&[&flag(&path), "--audit-log-max-bytes=1048576"]);
    member.call("auth/enable", json!({}));
    // Each byte of these keys takes six in a line.
    let txn = puts(&"\u{1}".repeat(2_000), 2, 0);
    for _ in 0..60 {
        member.try_call("kv/txn", txn.clone()).unwrap_err();
    }
    member.log_in("ann", "secret");
    member.try_call("kv/txn", txn).unwrap_err();

    let lines = stop(member, &path);
    assert!(lines.iter().any(|line| line["call"] == "AuthEnable"));
    let refusals = |user| {
        lines.iter().filter(|line| line["call"] == "Txn" && line["user"] == user).count() as u64
    };
    let omitted: u64 = lines.iter().filter_map(|line| line["omitted_refusals"].as_u64()).sum();
    assert_eq!((refusals("anonymous"), omitted, refusals("ann")), (2, 58, 1));
}
