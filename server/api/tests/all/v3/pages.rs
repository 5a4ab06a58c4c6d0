//! Requests as browsers send them: web pages must change nothing, on any port, unless `--cors`
//! allows it.

use quorate_daemon::config::AllowList;
use quorate_testkit::http;

use quorate_embedded::{Member, ReservedUrl, block_on};

/// Sends a form, which browsers allow pages to do without a preflight request. Returns the status.
async fn status(port: &ReservedUrl, line: &str, headers: &str) -> u16 {
    let request = format!(
        "{line} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: 7\r\n\r\nvalue=x"
    );
    let response = http::exchange_async(port.address, &request).await;
    http::parse(response.as_bytes()).expect("a response").status
}

#[test]
fn pages_of_other_sites_are_kept_out_of_every_port() {
    block_on(async {
        let member = Member::start().await;
        let before = member.node.reader().revision();
        let (client, peer, metrics) = (&member.client, &member.peer, &member.metrics);
        let grpc = "Content-Type: application/grpc\r\nHost: ";
        for (port, line) in [
            (client, "PUT /v2/keys/a"),
            (client, "POST /v2/keys/a"),
            (client, "DELETE /v2/keys/a"),
            (client, "GET /v2/keys"),
            (client, "GET /new"),
            (client, "POST /v3/kv/put"),
            (client, "PUT /config/local/log"),
            (client, "OPTIONS /v2/keys/a"),
            (client, "POST /etcdserverpb.KV/Put"),
            (client, "GET /metrics"),
            (metrics, "GET /metrics"),
            (metrics, "GET /readyz/data_corruption"),
            (peer, "GET /version"),
            (peer, "GET /members"),
            (peer, "POST /quorate/2/late"),
        ] {
            for host in ["page.example", "page.example:2379", "10.0.0.1", "localhost.page.example"]
            {
                let host = format!("Host: {host}\r\nOrigin: http://{host}");
                assert_eq!(status(port, line, &host).await, 421, "{line} {host}");
            }
            for origin in ["http://page.example", "http://localhost:1", "null", "", "\u{e9}"] {
                let origin = format!("Host: localhost\r\nOrigin: {origin}");
                assert_eq!(status(port, line, &origin).await, 403, "{line} {origin}");
            }
        }
        for port in [client, metrics] {
            for line in ["GET /health", "GET /livez", "GET /readyz"] {
                assert_eq!(status(port, line, "Host: upstream").await, 200, "{line}");
            }
        }
        // Links and images send no origin.
        let link = "Host: localhost\r\nSec-Fetch-Site: cross-site";
        assert_eq!(status(client, "GET /new", link).await, 403);
        assert_eq!(status(client, "GET /v2/keys", link).await, 200);
        assert_eq!(member.node.reader().revision(), before);

        // Over HTTP/1.1 no request is gRPC, regardless of its type.
        let put = "POST /etcdserverpb.KV/Put";
        assert_eq!(status(client, put, &format!("{grpc}page.example")).await, 421);
        assert_eq!(status(client, put, &format!("{grpc}localhost")).await, 404);

        let local_host = format!("localhost:{}", client.address.port());
        for headers in [
            "Host: localhost",
            "Host: LOCALHOST:1",
            "Host: 127.8.8.8:80",
            "Host: [::1]:2379",
            "Host: ",
            &format!("Host: {local_host}\r\nOrigin: http://{local_host}"),
        ] {
            let form = format!("{headers}\r\nContent-Type: application/x-www-form-urlencoded");
            let put = status(client, "PUT /v2/keys/a", &form).await;
            assert!(matches!(put, 200 | 201), "{headers}: {put}");
            assert_eq!(status(metrics, "GET /metrics", headers).await, 200, "{headers}");
            assert_eq!(status(peer, "GET /version", headers).await, 200, "{headers}");
        }
        member.stop().await;
    });
}

#[test]
fn hosts_and_origins_can_be_allowed() {
    block_on(async {
        let allow = |name: &str| AllowList::Only([name.to_owned()].into());
        let member = Member::start_with(|config| {
            config.host_whitelist = allow("DB.example");
            config.cors = allow("HTTP://page.example");
        })
        .await;
        for (headers, expected) in [
            ("Host: db.example:1", 200),
            ("Host: localhost", 200),
            ("Host: other.example", 421),
            ("Host: localhost\r\nOrigin: http://page.example", 200),
            ("Host: localhost\r\nOrigin: https://page.example", 403),
        ] {
            assert_eq!(
                status(&member.client, "GET /v2/keys", headers).await,
                expected,
                "{headers}"
            );
        }
        member.stop().await;
    });
}
