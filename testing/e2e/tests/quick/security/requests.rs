//! Long requests and long parameters.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_testkit::grpc::frame;
use quorate_testkit::{Member, base64, bytes, cluster, http, int, wait_until};
use serde_json::{Value, json};

use super::{basic, member_with_users};

fn connect(member: &Member, input: &[u8]) -> TcpStream {
    let mut stream = http::connect(member.client.number).expect("it listens");
    stream.write_all(input).expect("it reads");
    stream
}

/// Starts a gRPC call that announces `announced` bytes, and sends `sent` of them.
fn begin_grpc(member: &Member, path: &str, announced: u32, sent: usize) -> TcpStream {
    let mut fields = vec![
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        ("content-type", "application/grpc"),
    ];
    fields.extend(member.token.as_deref().map(|token| ("token", token)));
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("a short header"));
            block.extend(text.as_bytes());
        }
    }
    let data = [&[0][..], &announced.to_be_bytes(), &vec![0; sent]].concat();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let input = [preface, frame(4, 0, 0, &[]), frame(1, 4, 1, &block), frame(0, 0, 1, &data)];
    connect(member, &input.concat())
}

/// Starts a request whose body is framed as `framing` says, and sends `body`.
fn begin_http(member: &Member, line: &str, framing: &str, body: &str) -> TcpStream {
    let form = "Content-Type: application/x-www-form-urlencoded";
    let text = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{form}\r\n{framing}\r\n\r\n{body}");
    connect(member, text.as_bytes())
}

/// Starts a watch of the gateway with an unfinished message of `length` bytes.
fn begin_json_watch(member: &Member, length: usize) -> TcpStream {
    let chunk = format!("{length:x}\r\n{}\r\n", "[".repeat(length));
    begin_http(member, "POST /v3/watch", "Transfer-Encoding: chunked", &chunk)
}

#[track_caller]
fn expect_text(mut stream: TcpStream, expected: &str) {
    let (mut text, mut buffer) = (String::new(), [0; 4_096]);
    while !text.replace("%20", " ").contains(expected) {
        let count = stream.read(&mut buffer).unwrap_or(0);
        assert!(count > 0, "no {expected:?} in {text:?}");
        text += &String::from_utf8_lossy(&buffer[..count]);
    }
}

#[test]
fn the_login_is_checked_before_a_long_message_is_read() {
    let mut member = member_with_users(&[]);
    member.call("auth/enable", json!({}));
    let no_user = "user name is empty";
    for (path, expected) in [
        ("/etcdserverpb.KV/Put", no_user),
        ("/etcdserverpb.KV/RangeStream", no_user),
        ("/etcdserverpb.Watch/Watch", no_user),
        ("/etcdserverpb.Lease/LeaseKeepAlive", no_user),
        ("/v3lockpb.Lock/Lock", no_user),
        ("/grpc.health.v1.Health/Check", no_user),
        ("/mirrorpb.Mirror/Write", no_user),
        ("/etcdserverpb.Auth/Authenticate", "authentication failed"),
    ] {
        expect_text(begin_grpc(&member, path, 2_000_000, 0), expected);
    }
    let length = "Content-Length: 2000000";
    for (line, expected) in [
        ("POST /v3/kv/put", no_user),
        ("POST /ui/v3/kv/range", no_user),
        ("PUT /v2/keys/app/a", "Insufficient credentials"),
    ] {
        expect_text(begin_http(&member, line, length, ""), expected);
    }
    expect_text(begin_json_watch(&member, 20_000), no_user);

    member.log_in("ann", "secret");
    let mirror = begin_grpc(&member, "/mirrorpb.Mirror/Write", 60_000_000, 0);
    expect_text(mirror, "permission denied");
    for path in ["/etcdserverpb.Cluster/MemberAdd", "/etcdserverpb.Auth/RoleAdd"] {
        expect_text(begin_grpc(&member, path, 2_000_000, 0), "permission denied");
    }
    let ann = basic("ann", "secret");
    let framing = format!("{length}\r\nAuthorization: {ann}");
    let other = begin_http(&member, "PUT /v2/keys/other", &framing, "");
    expect_text(other, "Insufficient credentials");

    let value = "x".repeat(1_000_000);
    member.put("/app/a", &value);
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    let headers = [("Authorization", &*ann), form];
    let response = member.http("PUT", "/v2/keys/app/a", &headers, &format!("value={value}"));
    assert_eq!(response.status, 200);
    let put = ["--user=ann:secret", "put", "/app/a", &value[..100_000]];
    member.ctl(&put).success();
}

/// ARRIVING-1
#[test]
fn unfinished_messages_count_with_the_bytes_that_have_arrived() {
    let [member] = cluster(&[]);
    let await_count = |bytes: f64| {
        let reserved = |purpose| {
            member.metric(&format!("quorate_memory_reserved_bytes{{purpose=\"{purpose}\"}}"))
        };
        // A buffer doubles.
        let is_counted = || {
            let both = reserved("input").zip(reserved("renewal"));
            both.is_some_and(|(input, renewal)| (bytes..=2.0 * bytes).contains(&(input + renewal)))
        };
        wait_until(&format!("{bytes} arriving bytes"), is_counted);
    };
    for path in [
        "/mirrorpb.Mirror/Write",
        "/etcdserverpb.KV/RangeStream",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Lease/LeaseKeepAlive",
    ] {
        let stream = begin_grpc(&member, path, 2_000_000, 9_995);
        await_count(10_000.0);
        drop(stream);
        await_count(0.0);
    }
    let stream = begin_json_watch(&member, 10_000);
    await_count(10_000.0);
    drop(stream);
    await_count(0.0);
}

#[test]
fn inspect_calls_limit_their_parameters_and_their_responses() {
    let [member] = cluster(&[]);
    for letter in ["a", "b", "c", "d", "e"] {
        member.put(&format!("/{}", letter.repeat(700_000)), "");
    }
    for call in ["inspect/usage", "inspect/writes", "inspect/names"] {
        let error = member.try_call(call, json!({"delimiter": "a".repeat(300_000)}));
        assert!(error.unwrap_err().contains("use at most 64"), "{call}");
    }
    for (call, field) in [("inspect/usage", "keys"), ("inspect/writes", "count")] {
        let response = member.call(call, json!({}));
        assert_eq!(response["groups"].as_array().unwrap().len(), 3, "{call}");
        assert_eq!(response["more"], true, "{call}");
        assert_eq!(int(&response["total"][field]), 5, "{call}");
    }
    let first = member.call("inspect/names", json!({"prefix": base64("/")}));
    let rest = member.call("inspect/names", json!({"prefix": base64("/"), "from": first["next"]}));
    let letters = |page: &Value| {
        let names = page["names"].as_array().unwrap().iter();
        names.map(|name| char::from(bytes(name)[1])).collect::<String>()
    };
    assert_eq!([letters(&first), letters(&rest)], ["abc", "de"]);
    let undo = json!({"to_revision": 1, "key": base64("/"), "range_end": base64("0")});
    assert_eq!(int(&member.call("inspect/undo", undo)["deleted"]), 5);
}

#[test]
fn undo_checks_the_permission_before_it_looks_at_revisions() {
    let mut member = member_with_users(&[]);
    let revision = member.put("/other", "");
    member.call("auth/enable", json!({}));
    let future = json!({"to_revision": 1_000, "key": base64("/other")});
    let error = member.try_call("inspect/undo", json!({"revision": 1_000}));
    assert!(error.unwrap_err().contains("user name is empty"));
    member.log_in("ann", "secret");
    for request in [future, json!({"revision": revision})] {
        let error = member.try_call("inspect/undo", request).unwrap_err();
        assert!(error.contains("permission denied"), "{error}");
    }
}

#[test]
fn long_lists_are_refused() {
    let [member] = cluster(&[]);
    let list = vec!["http://a:1"; 100_000];
    for (method, path, body) in [
        ("PUT", "/v2/auth/users/u", json!({"user": "u", "password": "p", "roles": list})),
        ("PUT", "/v2/auth/roles/r", json!({"role": "r", "grant": {"kv": {"read": list}}})),
        ("POST", "/v2/members", json!({"peerURLs": list})),
        ("POST", "/v3/cluster/member/add", json!({"peerURLs": list})),
        ("POST", "/v3/cluster/member/update", json!({"peerURLs": list})),
    ] {
        let headers = [("Content-Type", "application/json")];
        let text = member.http(method, path, &headers, &body.to_string()).text();
        assert!(text.contains("send at most 1000"), "{text}");
    }
}

#[test]
fn long_user_names_are_refused_in_both_apis() {
    let [member] = cluster(&["--bcrypt-cost=4"]);
    let (longest, name) = ("u".repeat(512), "u".repeat(16_000));
    member.call("auth/user/add", json!({"name": longest, "password": "p"}));
    let user = json!({"name": name, "user": name, "password": "p"});
    let headers = [("Content-Type", "application/json")];
    for (method, path) in
        [("POST", "/v3/auth/user/add"), ("PUT", &format!("/v2/auth/users/{name}"))]
    {
        let text = member.http(method, path, &headers, &user.to_string()).text();
        assert!(text.contains("at most 512 bytes"), "{text}");
    }
}

/// Repeats an operation `WIDTH * WIDTH` times, in nested txns.
fn repeated(op: &Value) -> Vec<Value> {
    const WIDTH: usize = 60;
    vec![json!({"request_txn": {"success": vec![op; WIDTH]}}); WIDTH]
}

#[test]
fn a_txn_cannot_repeat_work_or_its_own_values_without_limit() {
    let [member] = cluster(&[]);
    let put = |key: &str, value: &str| json!({"request_put": {"key": base64(key), "value": base64(value)}});
    for batch in 0..12 {
        let puts = (0..125).map(|number| put(&format!("/{batch}/{number}"), ""));
        member.call("kv/txn", json!({"success": puts.collect::<Vec<_>>()}));
    }
    let value = "x".repeat(400_000);
    let revision = member.put("long", &value);
    let count = json!({"key": base64("/"), "range_end": base64("0"), "count_only": true});
    let count = json!({"request_range": count});
    let compare = json!({"key": base64("long"), "target": "VALUE", "value": "eA=="});
    let compare = json!({"request_txn": {"compare": [compare]}});
    let read = json!({"request_range": {"key": base64("new")}});
    for (first, op, expected) in [
        (None, &count, "the txn is too expensive"),
        (Some(put("new", "")), &count, "the txn is too expensive"),
        (None, &compare, "the txn is too expensive"),
        (Some(put("new", &value)), &read, "would exceed 256 MiB"),
    ] {
        let ops: Vec<_> = first.into_iter().chain(repeated(op)).collect();
        let result = member.try_call("kv/txn", json!({"success": ops}));
        let error = result.map(drop).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(member.revision(), revision);
    member.call("kv/txn", json!({"success": vec![count; 128]}));
}
