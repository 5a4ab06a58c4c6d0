//! A request that selects a tenant is refused on every path, and never reaches the store.

use quorate_daemon::config::Console;
use quorate_embedded::{Member, block_on};
use quorate_store::retired::TENANTS_REMOVED;
use quorate_testkit::{grpc, http};
use tonic::Code;

const HEADERS: [&str; 2] = ["quorate-tenant", "quorate-job"];

#[test]
fn grpc_calls_with_a_retired_header_are_refused() {
    block_on(async {
        let member = Member::start().await;
        let port = member.client.address.port();
        let revision = member.node.reader().revision();
        let put = grpc::encode(&grpc::put("k", "v"));
        for name in HEADERS {
            // A long message arrives in pieces, and takes another path than a short one.
            let long_put = grpc::encode(&grpc::put("k", vec![b'v'; 100_000]));
            for (path, message) in [
                ("/etcdserverpb.KV/Put", put.clone()),
                ("/etcdserverpb.KV/Put", long_put),
                ("/etcdserverpb.Watch/Watch", grpc::encode(&())),
                ("/etcdserverpb.Maintenance/Snapshot", grpc::encode(&())),
            ] {
                let (code, text) = grpc::call(port, path, &message, &[(name, b"a")]).await.unwrap();
                assert_eq!(Code::from(code), Code::InvalidArgument, "{name} {path}");
                assert!(text.ends_with(TENANTS_REMOVED), "{name} {path}: {text}");
            }
        }
        assert_eq!(member.node.reader().revision(), revision);
        member.stop().await;
    });
}

#[test]
fn http_requests_with_a_retired_header_are_refused() {
    block_on(async {
        let member = Member::start_with(|config| config.console = Console::Write).await;
        let revision = member.node.reader().revision();
        let put = r#"{"key":"aw=="}"#;
        let websocket = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
            Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
        for name in HEADERS.into_iter().chain(["Grpc-Metadata-Quorate-Tenant"]) {
            for (line, headers, body) in [
                ("POST /v3/kv/put", "", put),
                ("POST /ui/v3/kv/put", "", put),
                ("GET /v3/watch", websocket, ""),
                ("PUT /v2/keys/k?value=v", "", ""),
                ("GET /v2/members", "", ""),
            ] {
                // The first request could take the fast path. The second one ends the connection.
                let requests = format!(
                    "{line} HTTP/1.1\r\nHost: localhost\r\n{name}: a\r\n{headers}\
                     Content-Length: {}\r\n\r\n{body}\
                     GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
                    body.len()
                );
                let responses = http::exchange_async(member.client.address, &requests).await;
                assert!(responses.starts_with("HTTP/1.1 400"), "{name} {line}: {responses}");
                assert!(responses.contains(TENANTS_REMOVED), "{name} {line}: {responses}");
            }
        }
        assert_eq!(member.node.reader().revision(), revision);
        member.stop().await;
    });
}
