//! The console's own rules: which files and calls it serves, and what it logs.
//!
//! `cargo xtask interop console::` uses it in a browser.

use quorate_daemon::config::Console;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testkit::grpc;
use quorate_testkit::http::{self, HttpResponse};

use quorate_embedded::{Member, block_on};

/// Sends a request without a body, or a call with JSON, and returns the response.
async fn send(member: &Member, line: &str, json: &str) -> HttpResponse {
    http::fetch(member.client.address, line, "", json).await
}

async fn start(console: Console) -> Member {
    Member::start_with(|config| config.console = console).await
}

#[test]
fn the_page_and_its_files_are_served_with_strict_headers() {
    block_on(async {
        let member = start(Console::ReadLocally).await;
        for (path, kind, part) in [
            ("/ui/", "text/html", "data-access=\"read\""),
            ("/ui/main.js", "text/javascript", "import "),
            ("/ui/frame.css", "text/css", ":root"),
        ] {
            let response = send(&member, &format!("GET {path}"), "").await;
            assert_eq!(response.status, 200, "{path}");
            let response = response.to_string();
            for expected in [
                kind,
                part,
                "Content-Security-Policy: default-src 'none'; script-src 'self'",
                "frame-ancestors 'none'",
                "X-Content-Type-Options: nosniff",
                "Referrer-Policy: same-origin",
            ] {
                assert!(response.contains(expected), "{path}: no {expected} in {response}");
            }
            assert!(!response.contains("unsafe-"), "{path}");
        }
        for (path, expected) in [("/ui", 308), ("/ui/nothing", 404), ("/ui/../main.js", 404)] {
            assert_eq!(send(&member, &format!("GET {path}"), "").await.status, expected);
        }
        member.stop().await;
    });
}

#[test]
fn console_2_reads_unless_writes_are_allowed() {
    block_on(async {
        let put = r#"{"key":"YQ==","value":"Yg=="}"#;
        for (console, read, write) in
            [(Console::Off, 404, 404), (Console::Read, 200, 403), (Console::Write, 200, 200)]
        {
            let member = start(console).await;
            let range = send(&member, "POST /ui/v3/kv/range", r#"{"key":"YQ=="}"#).await;
            assert_eq!(range.status, read, "{console:?}");
            for (path, json) in [
                ("/ui/v3/kv/put", put),
                ("/ui/v3/lease/grant", r#"{"TTL":9}"#),
                ("/ui/v3/auth/role/add", r#"{"name":"r"}"#),
            ] {
                let response = send(&member, &format!("POST {path}"), json).await;
                assert_eq!(response.status, write, "{console:?} {path}: {response}");
            }
            let mut client = KvClient::new(member.channel().await);
            let found = client.range(grpc::range("a")).await.expect("it serves").into_inner();
            assert_eq!(found.count, i64::from(console == Console::Write), "{console:?}");
            member.stop().await;
        }
    });
}

#[test]
fn console_2_the_periods_of_the_backup_are_a_read_but_its_verification_is_not() {
    block_on(async {
        let member = start(Console::Read).await;
        let periods = send(&member, "POST /ui/v3/inspect/backup/periods", "{}").await;
        assert!(periods.body.contains("backup is off"), "{periods}");
        let verify = send(&member, "POST /ui/v3/inspect/backups", r#"{"verify":true}"#).await;
        assert_eq!(verify.status, 403, "{verify}");
        member.stop().await;
    });
}

#[test]
fn console_3_refuses_what_it_could_not_log() {
    block_on(async {
        let member = start(Console::Write).await;
        let renewal = send(&member, "POST /ui/v3/lease/keepalive", r#"{"ID":7}"#).await;
        assert_eq!(renewal.status, 501, "{renewal}");
        member.stop().await;
    });
}
