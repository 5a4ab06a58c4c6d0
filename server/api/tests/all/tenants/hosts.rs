//! Selection by the host of requests, without TLS.

use quorate_embedded::{Member, block_on};
use quorate_net::Url;
use quorate_store::tenant::Change;
use quorate_testkit::{base64, grpc, http};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{
    ANONYMOUS, CONTRADICTORY, Client, HANG_TIMEOUT, NOT_SERVED, assert_refused, change, create,
    set, start, start_with,
};
use super::jobs::{move_out, restore};

use crate::v3::http2::connect;

const MALFORMED: &str = "invalid tenant host name";

/// Sends requests over HTTP/1.1 on one connection, and returns all responses. Each is the target of
/// a GET and its headers.
async fn http1(member: &Member, requests: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (target, headers) in requests {
        text += &format!("GET {target} HTTP/1.1\r\n{headers}\r\n\r\n");
    }
    text += "GET /version HTTP/1.1\r\nConnection: close\r\n\r\n";
    let responses = http::exchange_async(member.client.address, &text);
    timeout(HANG_TIMEOUT, responses).await.expect("no hang")
}

/// Writes the name of each store to its key `k`, and to `/k` in v2.
async fn fill(member: &Member) {
    for (host, name) in [("localhost", "default"), ("a.etcd.test", "a"), ("b.etcd.test", "b")] {
        let client = Client::connect(member, host).await;
        client.put(name).await.expect("a put");
        let path = format!("/v2/keys/k?value=of-{name}");
        assert_eq!(client.http("PUT", &path, "").await.0, 201);
    }
}

/// DOMAIN-1, SELECT-2.
#[test]
fn a_host_selects_its_tenant_or_is_refused_in_all_apis() {
    block_on(async {
        let member = start().await;
        fill(&member).await;
        for (host, expected) in [
            ("a.etcd.test", Ok("a")),
            ("A.Etcd.TEST", Ok("a")),
            ("b.etcd.test.:2379", Ok("b")),
            ("b.m1.etcd.test:1", Ok("b")),
            ("127.0.0.1:2379", Ok("default")),
            ("c.etcd.test", Err(NOT_SERVED)),
            ("c.a.etcd.test", Err(NOT_SERVED)),
            ("a.b.c.etcd.test", Err(MALFORMED)),
            (".etcd.test", Err(MALFORMED)),
            ("a..etcd.test", Err(MALFORMED)),
            ("a.etcd.test..", Err(MALFORMED)),
            ("a_.etcd.test", Err(MALFORMED)),
            ("a.etcd.test.cluster.local", Err(MALFORMED)),
            ("b@a.etcd.test", Err(MALFORMED)),
        ] {
            let client = || Client::connect(&member, host);
            let grpc = client().await.get().await;
            let range = r#"{"key":"aw=="}"#;
            let (_, _, gateway) = client().await.http("POST", "/v3/kv/range", range).await;
            let v2 = http1(&member, &[("/v2/keys/k", &format!("Host: {host}"))]).await;
            match expected {
                Ok(name) => {
                    assert_eq!(grpc.unwrap(), name, "{host}");
                    let value = format!("\"{}\"", base64(name));
                    assert!(gateway.contains(&value), "{host}: {gateway}");
                    assert!(v2.contains(&format!("\"of-{name}\"")), "{host}: {v2}");
                }
                Err(text) => {
                    assert_refused(grpc, text);
                    assert!(gateway.contains(text), "{host}: {gateway}");
                    assert!(v2.contains(text) && !v2.contains("of-"), "{host}: {v2}");
                }
            }
        }
        for host in ["etcd.test", "xetcd.test", "a.etcd.testing"] {
            let client = Client::connect(&member, host).await;
            assert_eq!(client.get().await.unwrap(), "default", "{host}");
        }
        // As Go's etcd client up to 3.4 sends it.
        let v2 = http1(&member, &[("/v2/keys/k", "Host: http://a.etcd.test:2379")]).await;
        assert!(v2.contains("of-a"), "{v2}");
        member.stop().await;
    });
}

/// SELECT-2. Go's etcd client 3.5.0 sends all its endpoints as the host.
#[test]
fn a_list_of_endpoints_selects_a_store_only_if_all_of_them_do() {
    block_on(async {
        let member = start().await;
        fill(&member).await;
        let long_list = ["http://a.etcd.test:1"; 1_000].join(";");
        for (list, expected) in [
            ("http://a.etcd.test:1", Ok("a")),
            ("https://b.m1.etcd.test:1;b.m2.etcd.test:2", Ok("b")),
            (&long_list, Ok("a")),
            ("http://[::1]:1;localhost:2", Ok("default")),
            ("a.etcd.test:1;b.etcd.test:1", Err(CONTRADICTORY)),
            ("localhost:1;a.etcd.test:1", Err(CONTRADICTORY)),
            ("a.etcd.test:1;", Err(CONTRADICTORY)),
            ("a.etcd.test:1;a.b.c.etcd.test:1", Err(MALFORMED)),
        ] {
            let (mut sender, _ended) = connect(&member).await;
            // The first call of a connection takes another path than the later ones.
            for _ in 0..2 {
                // h2 cannot send such a list as `:authority`, which the server treats like `Host`.
                let request = axum::http::Request::post("/etcdserverpb.KV/Range")
                    .header("host", format!("#initially=[{list}]"))
                    .header("content-type", "application/grpc");
                let sent = sender.send_request(request.body(()).unwrap(), false);
                let (response, mut body) = sent.unwrap();
                let range = grpc::range("k");
                body.send_data(grpc::encode(&range), true).unwrap();
                let (head, mut body) = response.await.unwrap().into_parts();
                let status = tonic::Status::from_header_map(&head.headers);
                match expected {
                    Ok(value) => {
                        let message = body.data().await.expect(list).unwrap();
                        let field = [&[0x2a, value.len() as u8], value.as_bytes()].concat();
                        assert!(message.windows(field.len()).any(|part| part == field));
                    }
                    Err(text) => assert!(status.expect(list).message().contains(text), "{list}"),
                }
            }
        }
        member.stop().await;
    });
}

/// SELECT-1.
#[test]
fn a_connection_keeps_the_store_of_its_first_request() {
    block_on(async {
        let member = start().await;
        fill(&member).await;
        let hosts = ["localhost", "a.etcd.test", "b.etcd.test", "c.etcd.test"];
        for first in &hosts[..3] {
            let client = Client::connect(&member, first).await;
            let first_response = client.get().await.unwrap();
            for other in hosts.iter().filter(|other| *other != first) {
                assert_refused(client.at(other).get().await, CONTRADICTORY);
                assert_refused(client.with("host", other).get().await, CONTRADICTORY);
                let watch = client.at(other).call("Watch/Watch", json!({})).await;
                assert_refused(watch, CONTRADICTORY);
                for path in ["/v2/keys/k", "/v3/kv/range", "/ui/v3/kv/range", "/metrics"] {
                    assert_eq!(client.at(other).http("POST", path, "").await.0, 421);
                }
                let (first, other) = (format!("Host: {first}"), format!("Host: {other}"));
                let v2 = http1(&member, &[("/v2/keys/k", &first), ("/v2/keys/k", &other)]).await;
                assert!(v2.contains(CONTRADICTORY), "{v2}");
                assert_eq!(v2.matches("of-").count(), 1, "{v2}");
            }
            assert_eq!(client.at(&first.to_uppercase()).get().await.unwrap(), first_response);
        }
        member.stop().await;
    });
}

/// SELECT-2.
#[test]
fn all_hosts_of_a_request_must_agree() {
    block_on(async {
        let member = start().await;
        fill(&member).await;
        for request in [
            ("/v2/keys/k", "Host: localhost\r\nHost: a.etcd.test"),
            ("/v2/keys/k", "Host: a.etcd.test\r\nHost: b.etcd.test"),
            ("http://a.etcd.test/v2/keys/k", "Host: b.etcd.test"),
            ("http://a.etcd.test/v2/keys/k", "Host: localhost"),
            ("http://localhost/v2/keys/k", "Host: a.etcd.test"),
        ] {
            let response = http1(&member, &[request]).await;
            assert!(response.starts_with("HTTP/1.1 421"), "{response}");
        }
        let request = ("http://a.etcd.test/v2/keys/k", "Host: a.etcd.test:1");
        assert!(http1(&member, &[request]).await.contains("of-a"));
        member.stop().await;
    });
}

#[test]
fn members_have_urls_that_select_the_tenant_and_their_own_hosts_select_none() {
    block_on(async {
        let urls = "http://10.0.0.1:1,http://m1.etcd.test:2,unix:///socket";
        let member = start_with(|config| {
            config.member.name = "First".to_owned();
            config.member.advertise_client_urls = Url::parse_list(urls).unwrap();
        });
        let member = member.await;
        create(&member.node, 1, "m1", true).await;
        let tenant = Client::connect(&member, "m1.m1.etcd.test").await;
        tenant.put("tenant").await.unwrap();
        let default = Client::connect(&member, "M1.etcd.test:2").await;
        assert_eq!(default.get().await.unwrap(), "");
        let urls = ["http://m1.first.etcd.test:1", "http://m1.m1.etcd.test:2"];
        let list = tenant.ok("Cluster/MemberList", json!({})).await;
        assert_eq!(list["members"][0]["clientURLs"], json!(urls));
        assert_eq!(list["members"][0]["peerURLs"], json!(null));
        assert_eq!(tenant.http("GET", "/v2/machines", "").await.2, urls.join(", "));
        for path in ["/v2/members", "/v2/members/leader"] {
            let (_, _, text) = tenant.http("GET", path, "").await;
            let expected = format!("\"peerURLs\":[],\"clientURLs\":{}", json!(urls));
            assert!(text.contains(&expected), "{text}");
        }
        drop((tenant, default));
        member.stop().await;
    });
}

/// SELECT-3.
#[test]
fn a_host_gives_access_only_to_an_active_tenant_that_is_open_or_has_users() {
    block_on(async {
        let member = start().await;
        create(&member.node, 0xc, "c", false).await;
        set(&member.node, 0xa, None, Some(true)).await;
        move_out(&Client::connect(&member, "localhost").await, 0xb, "b").await;
        let mut responses = Vec::new();
        for host in ["unknown.etcd.test", "a.etcd.test", "b.etcd.test", "c.etcd.test"] {
            let (client, end) = Client::with_end(&member, host).await;
            let status = client.get().await.unwrap_err();
            timeout(HANG_TIMEOUT, end).await.unwrap().unwrap();
            let client = Client::connect(&member, host).await;
            let (code, _, text) = client.http("GET", "/version", "").await;
            responses.push((status.code(), status.message().to_owned(), code, text));
        }
        assert!(responses[0].1.contains(NOT_SERVED), "{responses:?}");
        assert!(responses.iter().all(|response| *response == responses[0]), "{responses:?}");
        let operator = Client::connect(&member, "localhost").await.in_tenant("c");
        operator.enable().await;
        let client = Client::connect(&member, "c.etcd.test").await;
        assert_refused(client.get().await, ANONYMOUS);
        assert_eq!(client.http("GET", "/v2/keys", "").await.0, 401);
        client.log_in("root").await.put("c").await.unwrap();
        drop((client, operator));
        member.stop().await;
    });
}

#[test]
fn connections_end_when_their_tenant_is_no_longer_served() {
    block_on(async {
        let member = start().await;
        let node = &member.node;
        let neighbour = Client::connect(&member, "b.etcd.test").await;
        let mut unaffected = neighbour.watch().await;
        for (id, cause) in (1..).zip(["delete", "suspend", "replace", "close", "disable"]) {
            create(node, id, cause, cause != "disable").await;
            let host = format!("{cause}.etcd.test");
            let operator = Client::connect(&member, "localhost").await.in_tenant(cause);
            let (mut client, end) = Client::with_end(&member, &host).await;
            if cause == "disable" {
                operator.enable().await;
                client = client.log_in("root").await;
            }
            let mut watch = client.watch().await;
            let mut idle = TcpStream::connect(member.client.address).await.unwrap();
            let request = format!("GET /version HTTP/1.1\r\nHost: {host}\r\n\r\n");
            idle.write_all(request.as_bytes()).await.unwrap();
            idle.read_u8().await.unwrap();
            match cause {
                "delete" => change(node, Change::Delete { id }).await,
                "suspend" => set(node, id, None, Some(true)).await,
                "replace" => restore(&Client::connect(&member, "localhost").await, id, cause).await,
                "close" => set(node, id, Some(false), None).await,
                _ => drop(operator.ok("Auth/AuthDisable", json!({})).await),
            }
            let status = watch.next().await.unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unavailable, "{cause}: {status}");
            timeout(HANG_TIMEOUT, end).await.unwrap().unwrap();
            let closed = timeout(HANG_TIMEOUT, idle.read_to_end(&mut Vec::new())).await;
            assert!(closed.is_ok(), "{cause}");
        }
        neighbour.put("b").await.unwrap();
        assert!(unaffected.next().await.unwrap()["events"].is_array());
        drop((neighbour, unaffected));
        member.stop().await;
    });
}

#[test]
fn an_idle_watch_learns_the_last_revision_before_its_tenant_is_suspended() {
    block_on(async {
        let member = start().await;
        let client = Client::connect(&member, "a.etcd.test").await;
        let create = json!({"create_request": {"key": "eg==", "progress_notify": true}});
        let mut watch = client.open("Watch/Watch", create).await;
        watch.next().await.unwrap();
        let last = client.put("1").await.unwrap();
        set(&member.node, 0xa, None, Some(true)).await;
        let progress = watch.next().await.unwrap();
        assert_eq!(progress["header"]["revision"], last["header"]["revision"]);
        watch.next().await.unwrap_err();
        member.stop().await;
    });
}
