//! The v3 JSON gateway: invalid JSON, and invalid messages.

use anyhow::{Context, Result, ensure};

use super::{Case, Target};
use quorate_testkit::http;

pub(super) const CASES: &[Case] = &[
    ("JSON that is none", malformed),
    ("JSON that is no request", meaningless),
    ("JSON that is too large or too deep", oversized),
    ("JSON to streams", streams),
];

/// Compares HTTP status, gRPC code, and part of the message.
fn refused(target: &Target, cases: &[(&str, Vec<u8>, u16, i64, &str)]) -> Result<String> {
    for (path, json, status, code, text) in cases {
        let response = http::post(target.client, path, json)?;
        let excerpt = json[..json.len().min(60)].escape_ascii().to_string();
        let found: serde_json::Value = serde_json::from_str(&response.body)
            .with_context(|| format!("{path} {excerpt}: {}", response.body))?;
        let message = found["message"].as_str().unwrap_or_default();
        ensure!(
            response.status == *status
                && found["code"].as_i64().unwrap_or_default() == *code
                && message.contains(text),
            "{path} {excerpt}: {} {} instead of {status} {code} {text:?}",
            response.status,
            response.body
        );
    }
    Ok(format!("{} answered as they should be", cases.len()))
}

const RANGE: &str = "/v3/kv/range";
const TXN: &str = "/v3/kv/txn";
const PUT: &str = "/v3/kv/put";

fn malformed(target: &Target) -> Result<String> {
    let texts: &[&[u8]] = &[
        b"{",
        b"{\"key\"",
        b"{\"key\":}",
        b"[1,",
        b"nul",
        b"-",
        b"1.",
        b"\"",
        b"\"\\u12\"",
        b"{\"key\":\"YQ==\",}",
        b"{'key':1}",
        b"\xff\xfe\x00",
        b"\0",
        b"<xml/>",
        b"{\"a\":1 \"b\":2}",
        b"{\"key\":\"\xff\"}",
        b"}{",
        b"]",
        b"\"\x01\"",
        b"01x",
    ];
    let cases: Vec<_> = texts.iter().map(|text| (RANGE, text.to_vec(), 400, 3, "")).collect();
    refused(target, &cases)
}

fn meaningless(target: &Target) -> Result<String> {
    let case =
        |path, json: &str, status, code, text| (path, json.as_bytes().to_vec(), status, code, text);
    #[rustfmt::skip]
    let cases = [
        case(RANGE, "[]", 400, 3, "unexpected token ["),
        case(RANGE, "null", 400, 3, "unexpected token null"),
        case(RANGE, "7", 400, 3, "unexpected token 7"),
        case(RANGE, "{}", 400, 3, "etcdserver: key is not provided"),
        case(RANGE, "", 400, 3, "etcdserver: key is not provided"),
        case(RANGE, r#"{"key":5}"#, 400, 3, "invalid value for bytes field key"),
        case(RANGE, r#"{"key":"@@"}"#, 400, 3, "invalid value for bytes field key"),
        case(RANGE, r#"{"key":"YQ==","limit":"x"}"#, 400, 3, "invalid value for int64 field limit"),
        case(RANGE, r#"{"key":"YQ==","limit":9223372036854775808}"#, 400, 3, "limit"),
        case(RANGE, r#"{"key":"YQ==","limit":1e999}"#, 400, 3, "limit"),
        case(RANGE, r#"{"key":"YQ==","sort_order":-1}"#, 400, 3, "etcdserver: invalid sort option"),
        case(RANGE, r#"{"key":"YQ==","key":"Yg=="}"#, 400, 3, r#"duplicate field "key""#),
        case(RANGE, r#"{"key":"YQ==","sort_order":"UP"}"#, 200, 0, ""),
        case(RANGE, r#"{"key":"YQ==","what":{"is":["this"]}}"#, 200, 0, ""),
        case(RANGE, r#"{"key":"YQ=="} and more"#, 200, 0, ""),
        case(TXN, r#"{"compare":[{"key":"YQ==","version":1,"lease":1}]}"#, 400, 3, "already set"),
        case(TXN, r#"{"compare":[{"key":"YQ==","target":99,"result":99}]}"#, 200, 0, ""),
        case(TXN, r#"{"success":[{}]}"#, 400, 3, "etcdserver: key not found"),
        case("/v3/lease/revoke", r#"{"ID":77}"#, 404, 5, "etcdserver: requested lease not found"),
        case("/v3/maintenance/downgrade", r#"{"action":99}"#, 500, 2, "etcdserver: unknown method"),
        case("/v3/kv/nothing", "{}", 404, 5, "Not Found"),
        case("/v3/", "{}", 404, 5, "Not Found"),
        case("/v3/kv/range%00", "{}", 404, 5, "Not Found"),
    ];
    let summary = refused(target, &cases)?;
    let response = http::get(target.client, RANGE)?;
    ensure!(response.status == 501 && response.body.contains(r#""code":12"#), "{response:?}");
    Ok(summary)
}

fn oversized(target: &Target) -> Result<String> {
    let nested = |levels: usize| {
        let open = "{\"success\":[{\"request_txn\":".repeat(levels);
        format!("{open}{{}}{}", "}]}".repeat(levels)).into_bytes()
    };
    let put = |value: usize| {
        let value = "QUFB".repeat(value / 3);
        format!("{{\"key\":\"YmlnCg==\",\"value\":\"{value}\"}}").into_bytes()
    };
    let spaces = vec![b' '; 20 << 20];
    #[rustfmt::skip]
    let cases = [
        (TXN, nested(1_000), 400, 3, ""),
        (TXN, nested(100_000), 400, 3, ""),
        (RANGE, b"[".repeat(100_000), 400, 3, "unexpected EOF"),
        (RANGE, [b"{\"a\":".repeat(9_000), b"1".to_vec(), b"}".repeat(9_000)].concat(), 400, 3, "etcdserver: key is not provided"),
        (PUT, put(1_572_864), 400, 3, "etcdserver: request is too large"),
        (PUT, put(3 << 20), 429, 8, "grpc: received message larger than max"),
        (PUT, put(30 << 20), 429, 8, "grpc: received message larger than max"),
        (RANGE, spaces, 400, 3, "etcdserver: key is not provided"),
        (RANGE, format!("{{\"key\":\"YQ==\",\"limit\":{}}}", "9".repeat(100_000)).into_bytes(), 400, 3, "limit"),
    ];
    refused(target, &cases)
}

/// Streams process the valid part of a request, then end with an error.
fn streams(target: &Target) -> Result<String> {
    let texts: &[(&[u8], u16)] = &[
        (b"", 200),
        (b"{", 400),
        (b"null", 400),
        (b"[]", 400),
        (b"\xff", 400),
        // An unknown field, so it is ignored.
        (b"{\"create_request\":{\"key\":5}}", 200),
        (b"{\"ID\":77}{\"ID\":", 200),
        (b"{\"ID\":\"x\"}", 400),
    ];
    for (text, status) in texts {
        let response = http::post(target.client, "/v3/lease/keepalive", text)?;
        ensure!(response.status == *status, "{text:?}: {response:?}");
    }
    for (text, _) in texts {
        let mut stream = http::connect(target.client)?;
        let head = format!(
            "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            text.len()
        );
        std::io::Write::write_all(&mut stream, &[head.as_bytes(), text].concat())?;
    }
    Ok(format!("{} answered, ended or silent", texts.len() * 2))
}
