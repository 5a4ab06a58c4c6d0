//! Shows that each kind of difference is detected, with a server that sends fixed responses.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener};

use serde_json::{Value, json};

use super::{Api, Client, Report, replay_scenario, v2};

/// Replays steps against a server that sends `responses`. The index and the revision start at 10.
fn differences(api: Api, steps: Value, responses: &[&str]) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = Client::new(listener.local_addr().unwrap().port());
    let base = "HTTP/1.1 200 OK\r\nX-Etcd-Index: 10\r\n\r\n{\"header\":{\"revision\":\"10\"}}";
    let responses: Vec<_> = [base].iter().chain(responses).map(|text| text.to_string()).collect();
    std::thread::spawn(move || {
        for response in responses {
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(response.as_bytes()).unwrap();
            // An empty or chunked response leaves its connection open.
            if !response.is_empty() && !response.contains("chunked") {
                stream.shutdown(Shutdown::Write).unwrap();
            }
            std::thread::spawn(|| BufReader::new(stream).skip_until(0));
        }
    });
    let scenario = json!({"id": "s", "name": "s", "steps": steps});
    let mut report = Report::default();
    replay_scenario(api, &scenario, &mut client, &mut report);
    report.differences
}

fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nA: 12\r\n\r\n{body}")
}

fn stream(chunks: &[&str]) -> String {
    let encode = |chunk: &&str| format!("{:x}\r\n{chunk}\r\n", chunk.len());
    let body: String = chunks.iter().map(encode).collect();
    format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}")
}

#[track_caller]
fn assert_one(differences: Vec<String>, prefix: &str) {
    let is_expected = matches!(&differences[..], [line] if line.starts_with(prefix));
    assert!(is_expected, "expected {prefix}, got {differences:?}");
}

#[test]
fn differences_must_be_exactly_the_listed_deviations() {
    let report = Report {
        scenarios: vec!["a".into()],
        steps: 12,
        differences: vec!["a#12: status: expected 1, got 2".into()],
    };
    assert!(report.violations("# comment\n\na#12: status\n").is_empty());
    assert_one(report.violations("# none\n\n"), "a#12: status");
    assert_one(report.violations("a#12:\na#1:"), "a#1: (listed, but gone)");
    assert_one(report.violations("a#12:\nb#1:"), "b#1: (listed, but gone)");
    assert!(report.has_violations("a#12:\na#1:") && report.has_violations(""));
    assert!(!report.has_violations("a#12:\nab#1:"));
}

#[test]
fn v2_status_headers_and_body_are_compared() {
    let check = |mut expect: Value, response: &str| {
        expect["status"] = expect.get("status").cloned().unwrap_or(json!(200));
        let step = json!({"method": "GET", "path": "/", "expect": expect});
        differences(Api::V2, json!([step]), &[response])
    };
    let response = ok(r#"{"a":[1]}"#);
    let matching = json!({"headers": {"A": "+2"}, "json": {"a": [1]}, "raw_contains": ["[1]"]});
    assert_eq!(check(matching, &response), [""; 0]);
    for (expect, difference) in [
        (json!({"status": 201}), "status"),
        (json!({"headers": {"A": "+1"}}), "header A"),
        (json!({"headers": {"A": "0"}}), "header A"),
        (json!({"headers": {"B": "<uint>"}}), "header B"),
        (json!({"headers": {"Content-Type": "<uint>"}}), "header"),
        (json!({"headers": {"Content-Type": "<hexid>"}}), "header"),
        (json!({"headers_absent": ["a"]}), "header a: unexpected"),
        (json!({"json": {}}), "json.a: unexpected"),
        (json!({"json": {"a": [1], "b": 1}}), "json.b: missing"),
        (json!({"json": {"a": []}}), "json.a: expected []"),
        (json!({"json": {"a": ["1"]}}), "json.a[0]: expected"),
        (json!({"json": {"a": [2]}}), "json.a[0]: expected"),
        (json!({"text": "{}"}), "text"),
        (json!({"raw_contains": ["[2]"]}), "text"),
    ] {
        assert_one(check(expect, &response), &format!("s#1: {difference}"));
    }
    let untyped = "HTTP/1.1 200 OK\r\n\r\n{}";
    assert_one(check(json!({"json": {}}), untyped), "s#1: json");
    let truncated = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}";
    assert_one(check(json!({}), truncated), "s: failed after 0 steps");
}

#[test]
fn v2_order_of_nodes_matters_only_if_sorted() {
    let check = |parameter: &str| {
        let expect =
            json!({"status": 200, "json": {"node": {"nodes": [{"key": "a"}, {"key": "b"}]}}});
        let query = json!([[parameter, "true"]]);
        let step = json!({"method": "GET", "path": "/", "query": query, "expect": expect});
        let response = ok(r#"{"node":{"nodes":[{"key":"b"},{"key":"a"}]}}"#);
        differences(Api::V2, json!([step]), &[&response]).len()
    };
    assert_eq!((check("recursive"), check("sorted")), (0, 2));
}

#[test]
fn v2_events_and_the_end_of_a_watch_are_compared() {
    let check = |then: &str, chunks: &[&str]| {
        let watch = json!({"method": "GET", "path": "/", "async": "w", "expect": {"status": 200}});
        let join = json!({"join": "w", "expect": {"events": ["+1"], "then": then}});
        differences(Api::V2, json!([watch, join]), &[&stream(chunks)])
    };
    assert_eq!(check("eof", &["1", "1\n", ""]), [""; 0]);
    assert_eq!(check("silent", &["11\n"]), [""; 0]);
    assert_one(check("eof", &["12\n", ""]), "s#2: events[0]");
    assert_one(check("eof", &[""]), "s#2: events");
    assert_one(check("eof", &["11\n12\n", ""]), "s#2: then");
    assert_one(check("silent", &["11\n", ""]), "s#2: then");
    assert_one(check("silent", &["11\n12\n"]), "s#2: then");
}

#[test]
fn v2_markers_match_only_their_values() {
    // The request is sent at 00:01:40 on the first day of 1970.
    let time = |rest: &str| format!("1970-01-01T00:{rest}");
    let cases = json!([
        ["+2", [2], [3, "2", "+2"]],
        ["{+2}/{+3:020}{x}", ["2/00000000000000000003{x}"], ["2/3{x}"]],
        ["<uint>", [0], [-1, 1.5, "1"]],
        ["<number>", [1.5], ["1"]],
        ["<string>", [""], [1]],
        ["<hexid>", ["0f"], ["", "0F", "00000000000000000", 1]],
        ["<url>", ["http://a"], ["a"]],
        ["<duration>", ["1h2m3.5s", "5ms", "1.5µs"], ["s", "5", "1m", "1m2h3s"]],
        ["<rfc3339>", [time("00:00Z"), time("00:00.5-01:30")], [time("00:00"), time("00:00.Z")]],
        ["<ttl:9>", [8, 9], [7, 10, "9"]],
        ["<expiration:+9>", [time("01:47.5Z"), time("01:51Z")], [time("01:46.9Z")]],
        ["<expiration:+9>", [], [time("01:51.2Z"), time("01:49+00:00")]],
    ]);
    for case in cases.as_array().unwrap() {
        for (values, count) in [(&case[1], 0), (&case[2], 1)] {
            for value in values.as_array().unwrap() {
                let differences =
                    v2::Context::default().compare("", &case[0], value, (100.0, 100.1));
                assert_eq!(differences.len(), count, "{} and {value}", case[0]);
            }
        }
    }
}

#[test]
fn v2_tolerances_grow_by_the_time_since_the_write() {
    let mut context = v2::Context::default();
    let expected = json!({"expiration": "<expiration:+50>", "ttl": "<ttl:50>"});
    let mut check = |seconds: u8, ttl: u8, time: f64| {
        let actual = json!({"expiration": format!("1970-01-01T00:00:{seconds}Z"), "ttl": ttl});
        context.compare("", &expected, &actual, (time, time))
    };
    assert_eq!(check(50, 50, 0.0), [""; 0]);
    assert_eq!(check(50, 45, 5.0), [""; 0]);
    assert_one(check(50, 43, 5.0), ".ttl");
    assert_one(check(51, 50, 5.0), ".expiration");
}

#[test]
fn v3_status_body_and_placeholders_are_compared() {
    let check = |second: &str| {
        let json = json!({"id": "{{id}}", "revision": "{{R+1}}", "term": "{{any}}"});
        let step = json!({"method": "POST", "path": "/", "status": 200, "json": json});
        let mut steps = json!([step, step]);
        steps[0]["capture"] = json!({"id": "id"});
        let first = ok(r#"{"id":"1234","revision":"11","term":1}"#);
        differences(Api::V3, steps, &[&first, second])
    };
    let response = ok(r#"{"id":"1234","revision":"11","term":[]}"#);
    assert_eq!(check(&response), [""; 0]);
    for (from, to, difference) in [
        ("200", "400", "status"),
        ("1234", "1235", "json.id"),
        (r#""11""#, r#""12""#, "json.revision"),
        (r#""11""#, "11", "json.revision"),
        (r#","term":[]"#, "", "json.term: missing"),
        ("{", "", "text"),
    ] {
        let differences = check(&response.replace(from, to));
        assert_one(differences, &format!("s#2: {difference}"));
    }
}

#[test]
fn v3_messages_and_silence_are_compared() {
    let check = |status: u16, messages: Value, timeout: f64, response: &str| {
        let mut step =
            json!({"method": "POST", "path": "/", "status": status, "messages": messages});
        step["stream"] = json!({"max": 2, "timeout": timeout});
        differences(Api::V3, json!([step]), &[response])
    };
    assert_eq!(check(0, json!([]), 0.01, ""), [""; 0]);
    assert_eq!(check(200, json!([1]), 0.01, &stream(&["1\n"])), [""; 0]);
    assert_one(check(0, json!([]), 90.0, &stream(&[""])), "s#1: status");
    for chunks in [["1\n", "2\n"], ["2\n", ""], ["", ""]] {
        let differences = check(200, json!([1]), 90.0, &stream(&chunks));
        assert_one(differences, "s#1: messages");
    }
}
