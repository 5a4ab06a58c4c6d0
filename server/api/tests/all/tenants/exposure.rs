//! Clients from the network never act as the operator of tenants (EXPOSURE-1).
//!
//! Tests listen only on loopback, so these give the router the properties of a connection instead.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use quorate_daemon::config::Config;
use quorate_embedded::{SEGMENT_BYTES, block_on, router, with_node};
use quorate_net::{ClientInfo, Handler as _, ListenUrl, Parsed, Url};
use quorate_node::Node;
use quorate_store::tenant::Change;
use quorate_testkit::base64;
use serde_json::Value;
use tempfile::TempDir;

use super::client::{ANONYMOUS, change, create, start_with};

const UNPROTECTED: &str = "this cluster has tenants";
const EXPOSED: &str = "could act as the operator at http://0.0.0.0:1";
const RANGE: &str = r#"POST /v3/kv/range {"key":"aw=="}"#;
const ADD_ROOT: &str = r#"PUT /v2/auth/users/root {"user":"root","password":"pw"}"#;

fn remote(node: &Node) -> Arc<quorate_api::Router> {
    Arc::new(router(node))
        .for_connection(ClientInfo { has_network_listener: true, ..ClientInfo::default() })
}

/// Sends `METHOD PATH BODY`, and returns the status and the body of the response.
async fn send(router: &quorate_api::Router, line: &str, authorization: &str) -> String {
    let mut words = line.split(' ');
    let mut word = || words.next().unwrap_or_default();
    let mut request = Request::builder().method(word()).uri(word());
    if !authorization.is_empty() {
        request = request.header("authorization", authorization);
    }
    let request = request.body(Body::from(word().to_owned()));
    let (head, body) = router.respond(request.expect("a request")).await.into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("a body");
    format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body))
}

/// EXPOSURE-1.
#[test]
fn the_default_store_needs_a_login_from_the_network_while_tenants_exist() {
    block_on(async {
        let member = start_with(|_| ()).await;
        let (remote, local) = (remote(&member.node), router(&member.node));
        let basic = format!("Basic {}", base64("root:pw"));
        let requests = [
            RANGE,
            "GET /v2/keys/",
            "GET /metrics",
            "GET /v2/stats/self",
            "GET /debug/vars",
            "GET /diagnosis",
        ];
        let is_fast =
            || matches!(remote.parse_fast(b"GET /v2/keys HTTP/1.1\r\n\r\n"), Parsed::Complete(..));
        let expect = async |router, authorization, requests: &[&str], text: &str| {
            for request in requests {
                let response = send(router, request, authorization).await;
                assert!(response.contains(text), "{request}: {response}");
            }
        };
        expect(&remote, "", &requests, "200 ").await;
        assert!(is_fast());
        create(&member.node, 1, "a", false).await;
        assert!(!is_fast());
        expect(&remote, "", &requests, UNPROTECTED).await;
        expect(&remote, "", &["POST /v3/watch {}", ADD_ROOT], UNPROTECTED).await;
        expect(&remote, "", &["GET /health", "GET /readyz"], "200 ").await;
        expect(&local, "", &requests, "200 ").await;
        // This gives guests all rights for keys.
        expect(&local, "", &[ADD_ROOT], "201 ").await;
        expect(&local, "", &["PUT /v2/auth/enable"], "200 ").await;
        expect(&remote, "", &[RANGE], ANONYMOUS).await;
        expect(&remote, "", &requests[1..], "401 ").await;
        expect(&remote, &basic, &requests[1..], "200 ").await;
        change(&member.node, Change::Delete { id: 1 }).await;
        expect(&remote, "", &requests[1..], "200 ").await;
        member.stop().await;
    });
}

#[test]
fn tenants_and_an_open_network_listener_need_authentication_in_either_order() {
    let directory = TempDir::new().unwrap();
    let mut config = Config::default();
    config.member.data_dir = directory.path().join("member");
    config.member.max_segment_bytes = SEGMENT_BYTES;
    config.member.logins.bcrypt_cost = 4;
    // `with_node` binds no port.
    let url = Url::parse("http://0.0.0.0:1").unwrap();
    config.listen_client_urls = vec![ListenUrl::from_url(url).unwrap()];
    block_on(with_node(&config, async |running| {
        let (node, local) = (&running.node, router(&running.node));
        let create = r#"POST /v3/inspect/tenant/change {"action":"CREATE","name":"a","id":1}"#;
        let response = send(&local, create, "").await;
        assert!(response.contains(EXPOSED), "{response}");
        for request in [ADD_ROOT, "PUT /v2/auth/enable"] {
            assert!(send(&local, request, "").await.starts_with("20"));
        }
        let login = r#"POST /v3/auth/authenticate {"name":"root","password":"pw"}"#;
        let login: Value = serde_json::from_str(&send(&local, login, "").await[4..]).unwrap();
        let token = login["token"].as_str().unwrap();
        assert!(send(&local, create, token).await.starts_with("200"));
        let basic = format!("Basic {}", base64("root:pw"));
        let disable = "POST /v3/auth/disable {}";
        for (request, authorization) in [(disable, token), ("DELETE /v2/auth/enable", &basic)] {
            let response = send(&local, request, authorization).await;
            assert!(response.contains(EXPOSED), "{response}");
        }
        change(node, Change::Delete { id: 1 }).await;
        assert!(send(&local, disable, token).await.starts_with("200"));
    }));
}

#[test]
fn no_tenant_is_created_while_the_peer_port_is_open_to_the_network() {
    let directory = TempDir::new().unwrap();
    let mut config = Config::default();
    config.member.data_dir = directory.path().join("member");
    config.member.max_segment_bytes = SEGMENT_BYTES;
    config.member.logins.bcrypt_cost = 4;
    // `with_node` binds no port.
    let url = Url::parse("http://0.0.0.0:2").unwrap();
    config.listen_peer_urls = vec![ListenUrl::from_url(url).unwrap()];
    block_on(with_node(&config, async |running| {
        let (node, local) = (&running.node, router(&running.node));
        let expect_refusal = async |token: &str| {
            let request = r#"POST /v3/inspect/tenant/change {"action":"CREATE","name":"a"}"#;
            let response = send(&local, request, token).await;
            assert!(response.contains("reach http://0.0.0.0:2"), "{response}");
        };
        expect_refusal("").await;
        // Neither users nor an earlier tenant protect that port.
        for request in [ADD_ROOT, "PUT /v2/auth/enable"] {
            assert!(send(&local, request, "").await.starts_with("20"));
        }
        let login = r#"POST /v3/auth/authenticate {"name":"root","password":"pw"}"#;
        let login: Value = serde_json::from_str(&send(&local, login, "").await[4..]).unwrap();
        let token = login["token"].as_str().unwrap();
        expect_refusal(token).await;
        create(node, 1, "earlier", false).await;
        expect_refusal(token).await;
    }));
}
