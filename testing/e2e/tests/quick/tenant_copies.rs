//! Tenants are backed up, restored, cloned and moved.

mod cluster;
mod jobs;
mod moving;
mod restore;

use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_proto::time::{rfc3339, unix_ms};
use quorate_testkit::{Member, Output, Response, base64, bytes, http, int, wait_until};
use serde_json::{Value, json};

const DOMAIN: &str = "--tenant-domain=tenants.test";

/// Starts a member that backs up to its file `backup`, and has these open tenants.
fn start(tenants: &[&str], flags: &[&str]) -> Member {
    let [mut member] = Member::group();
    let backup = format!("--backup-to={}", path(&member, "backup"));
    member.start(&[&[DOMAIN, &backup], flags].concat());
    member.wait_ready();
    for name in tenants {
        ctl(&member, &format!("tenant create {name} --open")).success();
    }
    // A tenant that is deleted or compacted before the first full copy never reaches the backup.
    wait_until("the first full copy", || {
        let status = ctl(&member, "backup status").text;
        status.contains("complete up to revision")
    });
    member
}

fn path(member: &Member, name: &str) -> String {
    Path::display(&member.path(name)).to_string()
}

#[track_caller]
fn ctl(member: &Member, line: &str) -> Output {
    member.ctl(&line.split_whitespace().collect::<Vec<_>>())
}

/// Asserts that a command fails with this text.
#[track_caller]
fn assert_fails(output: Output, text: &str) {
    let error = output.failure();
    assert!(error.contains(text), "{error}");
}

fn wait_for_backup(member: &Member) {
    let complete = format!("complete up to revision {},", member.put("mark", ""));
    wait_until(&complete, || ctl(member, "backup status").text.contains(&complete));
}

/// A time after all earlier writes, and before all later ones.
fn now() -> String {
    let pause = || std::thread::sleep(Duration::from_millis(3));
    pause();
    let time = rfc3339(unix_ms(SystemTime::now()));
    pause();
    time
}

/// A client that selects its tenant by the host name.
#[derive(Clone, Copy)]
struct Client<'a>(&'a Member, &'a str);

impl Client<'_> {
    fn http(self, method: &str, path: &str, body: &str) -> std::io::Result<Response> {
        let host = format!("{}.tenants.test", self.1);
        let form = ("Content-Type", "application/x-www-form-urlencoded");
        let headers = [("Host", &*host), form];
        let headers = &headers[..if path.starts_with("/v2") { 2 } else { 1 }];
        http::open(self.0.client.number, method, path, headers, body.as_bytes())
    }

    fn try_call(self, path: &str, message: &Value) -> Result<Value, String> {
        let host = format!("{}.tenants.test", self.1);
        http::call(self.0.client.number, &[("Host", &host)], path, message)
    }

    #[track_caller]
    fn call(self, path: &str, message: &Value) -> Value {
        self.try_call(path, message).expect(path)
    }

    #[track_caller]
    fn v2(self, method: &str, path: &str, form: &str) -> Value {
        let response = self.http(method, &format!("/v2/keys{path}"), form);
        serde_json::from_str(&response.expect("a response").text()).expect("JSON")
    }

    fn try_put(self, key: &str, value: &str) -> Result<i64, String> {
        let message = json!({"key": base64(key), "value": base64(value)});
        Ok(int(&self.try_call("kv/put", &message)?["header"]["revision"]))
    }

    #[track_caller]
    fn put(self, key: &str, value: &str) -> i64 {
        self.try_put(key, value).expect("a write")
    }

    #[track_caller]
    fn put_leased(self, key: &str, id: i64, ttl_s: i64) {
        self.call("lease/grant", &json!({"ID": id, "TTL": ttl_s}));
        self.call("kv/put", &json!({"key": base64(key), "lease": id}));
    }

    #[track_caller]
    fn get(self, key: &str) -> Option<String> {
        let response = self.call("kv/range", &json!({"key": base64(key)}));
        Some(String::from_utf8(bytes(&response["kvs"].get(0)?["value"])).expect("UTF-8"))
    }

    #[track_caller]
    fn range(self) -> Value {
        self.call("kv/range", &json!({"key": base64("\0"), "range_end": base64("\0")}))
    }

    /// All keys with their revisions, versions and leases.
    #[track_caller]
    fn keys(self) -> Value {
        self.range()["kvs"].take()
    }

    #[track_caller]
    fn revision(self) -> i64 {
        int(&self.range()["header"]["revision"])
    }

    #[track_caller]
    fn id(self) -> Value {
        self.range()["header"]["cluster_id"].take()
    }

    fn is_compacted(self, revision: i64) -> bool {
        let result = self.try_call("kv/range", &json!({"key": base64("k"), "revision": revision}));
        result.is_err_and(|error| error.contains("has been compacted"))
    }

    /// Watches all keys. The response that confirms it is already read.
    #[track_caller]
    fn watch(self, start: i64) -> Response {
        let all = base64("\0");
        let create = json!({"key": all, "range_end": all, "start_revision": start});
        let body = json!({"create_request": create}).to_string();
        let mut response = self.http("POST", "/v3/watch", &body).expect("a watch");
        assert_eq!(response.message().expect("a response")["result"]["created"], true);
        response
    }
}
