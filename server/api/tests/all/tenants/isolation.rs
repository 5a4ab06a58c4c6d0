//! What the root of a tenant can do and learn.

use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_api::grpc::{Policy, Tenancy};
use quorate_daemon::config::{JwtKeys, TokenKind};
use quorate_embedded::block_on;
use quorate_node::{Access, StoreClosed, StoreHandle};
use quorate_proto::method::Method;
use quorate_store::tenant::Change;
use quorate_store::{ReadError, Refusal, Store, tenant};
use quorate_testkit::base64;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::client::{Client, assert_refused, change, create, set, start, start_with};

const OPERATOR_ONLY: &str = "only the cluster operator";

/// POLICY-2.
#[test]
fn root_of_a_tenant_calls_only_the_methods_of_its_store() {
    block_on(async {
        let member = start().await;
        let client = Client::connect(&member, "a.etcd.test").await;
        client.enable().await;
        let (mut permitted, token) = (Vec::new(), client.token("root").await);
        let root = client.with("authorization", &token);
        // It would end the login.
        let methods = Method::ALL.into_iter().filter(|method| method.name() != "AuthDisable");
        for method in methods {
            let name = format!("{}/{}", method.service(), method.name());
            let request = match method.name() {
                "Watch" if name.starts_with("etcd") => json!({"create_request": {"key": "aw=="}}),
                // Two calls with one name would wait for each other.
                "Lock" | "Campaign" => json!({"name": base64(method.name())}),
                "Observe" => {
                    root.ok("KV/Put", json!({"key": base64("e/1")})).await;
                    json!({"name": base64("e")})
                }
                _ => json!({}),
            };
            let status = root.call(&name, request).await.err();
            let text = status.as_ref().map_or("", |status| status.message());
            assert!(!text.contains("token") && !text.contains("denied"), "{name}: {text}");
            let is_store = Tenancy::of(method) == Tenancy::Store;
            assert_eq!(text.contains(OPERATOR_ONLY), !is_store, "{name}: {text}");
            for path in Policy::of(method).paths.iter().filter(|_| !is_store) {
                let (status, _, text) = root.http("POST", &format!("/v3/{path}"), "{}").await;
                assert!(status == 403 && text.contains(OPERATOR_ONLY), "{path}: {text}");
            }
            let services = ["Cluster", "Maintenance", "Inspect", "Mirror"];
            if is_store && services.iter().any(|service| method.service().ends_with(service)) {
                permitted.push(method.name());
            }
        }
        permitted.sort_unstable();
        assert_eq!(
            permitted.join(" "),
            "Alarm Changes Decode Defragment Deletions Hash HashKV History MemberList Names \
             Recover Snapshot Status Undo Usage Writes"
        );
        let root = client.with("authorization", &format!("Basic {}", base64("root:pw")));
        for (method, path) in [
            ("GET", "/metrics"),
            ("GET", "/%6detrics"),
            ("GET", "/debug/vars"),
            ("PUT", "/config/local/log"),
            ("POST", "/v2/members"),
            ("PUT", "/v2/members/1"),
            ("DELETE", "/v2/members/1"),
        ] {
            let (status, _, text) = root.http(method, path, "").await;
            assert!(status == 403 && text.contains(OPERATOR_ONLY), "{path}: {text}");
        }
        member.stop().await;
    });
}

/// Everything that a client reads about its store and the cluster, without the times.
async fn observe(client: &Client) -> Vec<Value> {
    let mut seen = Vec::new();
    for method in [
        "Maintenance/Status",
        "Maintenance/Alarm",
        "Maintenance/Hash",
        "Maintenance/HashKV",
        "Cluster/MemberList",
        "Lease/LeaseLeases",
        "Auth/AuthStatus",
        "Auth/UserList",
        "Inspect/Names",
        "Inspect/Usage",
    ] {
        seen.push(client.ok(method, json!({})).await);
    }
    for path in ["/v2/keys", "/v2/stats/store", "/v2/stats/leader", "/health", "/readyz?verbose"] {
        let (status, headers, text) = client.http("GET", path, "").await;
        assert_eq!(status, 200, "{path}: {text}");
        let index = headers.get("x-raft-index").map(|value| value.to_str().ok());
        seen.push(json!([path, index, text]));
    }
    seen
}

async fn snapshot(client: &Client) -> Vec<u8> {
    let mut responses = client.open("Maintenance/Snapshot", json!({})).await;
    let mut file = Vec::new();
    while let Ok(response) = responses.next().await {
        assert!(response["blob"].is_string(), "a blob");
        file.extend(quorate_testkit::bytes(&response["blob"]));
    }
    file
}

/// VIEW-1.
#[test]
fn a_tenant_sees_nothing_of_what_other_stores_do() {
    block_on(async {
        let member = start().await;
        let client = Client::connect(&member, "a.etcd.test").await;
        let grant = async |client: &Client| {
            let lease = client.ok("Lease/LeaseGrant", json!({"TTL": 600})).await;
            lease["ID"].as_str().unwrap().parse::<i64>().unwrap()
        };
        let first_lease = grant(&client).await;
        let mut watch = client.watch().await;
        let before = observe(&client).await;
        for host in ["b.etcd.test", "localhost"] {
            let other = Client::connect(&member, host).await;
            // This caches the event of the revision that the tenant will write.
            let mut watch = other.watch().await;
            other.put("secret").await.unwrap();
            watch.next().await.unwrap();
            grant(&other).await;
            other.add_root("secret").await;
            assert_eq!(other.http("PUT", "/v2/keys/secret", "").await.0, 201);
        }
        assert_eq!(observe(&client).await, before);
        assert_eq!(grant(&client).await, first_lease + 1);
        client.put("own value").await.unwrap();
        let event = watch.next().await.unwrap();
        assert_eq!(event["events"][0]["kv"]["value"], base64("own value"));
        let file = snapshot(&client).await;
        let has = |text: &str| file.windows(text.len()).any(|window| window == text.as_bytes());
        assert!(has("own value") && !has("secret") && !has("2380"));
        drop((client, watch));
        member.stop().await;
    });
}

#[test]
fn a_tenant_sees_the_alarms_that_stop_it_and_clears_only_its_own() {
    block_on(async {
        let member = start().await;
        let tenant = Client::connect(&member, "a.etcd.test").await;
        let alarm = |action| json!({"action": action, "memberID": 1, "alarm": "NOSPACE"});
        for (host, is_stopped) in [("b.etcd.test", false), ("localhost", true)] {
            let other = Client::connect(&member, host).await;
            other.ok("Maintenance/Alarm", alarm("ACTIVATE")).await;
            tenant.ok("Maintenance/Alarm", alarm("DEACTIVATE")).await;
            let alarms = tenant.ok("Maintenance/Alarm", json!({})).await;
            let status = tenant.ok("Maintenance/Status", json!({})).await;
            let seen = [
                tenant.put("a").await.is_err(),
                alarms["alarms"].is_array(),
                status["errors"].is_array(),
                tenant.http("GET", "/health", "").await.0 == 503,
            ];
            assert_eq!(seen, [is_stopped; 4], "{host}");
        }
        let raise =
            |id| tenant.call("Maintenance/Alarm", json!({"action": 1, "memberID": id, "alarm": 1}));
        for id in 0..64 {
            raise(id).await.unwrap();
        }
        assert_refused(raise(64).await, "maximum of 64 alarms");
        drop(tenant);
        member.stop().await;
    });
}

/// ISSUER-1.
#[test]
fn a_token_is_valid_only_in_its_own_store() {
    let directory = TempDir::new().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "known to all members").unwrap();
    let signed = TokenKind::Jwt(JwtKeys {
        method: "HS256".parse().unwrap(),
        public: None,
        private: Some(secret),
        ttl: Duration::from_secs(600),
    });
    for kind in [TokenKind::Simple, signed] {
        block_on(async {
            let member = start_with(|config| config.member.logins.tokens = kind).await;
            let mut tokens = Vec::<String>::new();
            // The users and auth revisions of all stores are the same.
            for (id, name) in [(1, "a"), (2, "b"), (3, "a"), (0, "")] {
                if id == 3 {
                    change(&member.node, Change::Delete { id: 1 }).await;
                }
                if id != 0 {
                    create(&member.node, id, name, true).await;
                }
                let host = format!("{name}.etcd.test");
                let client = Client::connect(&member, host.trim_start_matches('.')).await;
                client.enable().await;
                for token in &tokens {
                    assert_refused(client.with("token", token).get().await, "invalid auth token");
                }
                tokens.push(client.token("root").await);
                client.log_in("root").await.get().await.unwrap();
            }
            let client = Client::connect(&member, "b.etcd.test").await;
            let of_default = client.with("token", &tokens[3]).get().await;
            assert_refused(of_default, "invalid auth token");
            drop(client);
            member.stop().await;
        });
    }
}

#[test]
fn a_tenant_cannot_occupy_the_snapshots_or_the_password_checks_of_a_member() {
    block_on(async {
        let member = start().await;
        let client = Client::connect(&member, "a.etcd.test").await;
        // More than a snapshot buffers, so it lasts until it is read.
        client.put(&"x".repeat(1_000_000)).await.unwrap();
        let mut streams = Vec::new();
        for is_served in [true, true, false] {
            let client = Client::connect(&member, "a.etcd.test").await;
            let mut stream = client.open("Maintenance/Snapshot", json!({})).await;
            assert_eq!(stream.next().await.is_ok(), is_served);
            streams.push(stream);
        }
        assert!(!snapshot(&Client::connect(&member, "b.etcd.test").await).await.is_empty());
        let operator = Client::connect(&member, "localhost").await.in_tenant("a");
        assert!(!snapshot(&operator).await.is_empty());
        client.add_root("root").await;
        for (cost, is_accepted) in [(10, true), (11, false)] {
            let hash = format!("$2b${cost}$abcdefghijklmnopqrstuuWddY5gVmxAK1EDtNZQyj..q4mmDTL2W");
            let request = json!({"name": "root", "hashedPassword": base64(&hash)});
            let changed = client.call("Auth/UserChangePassword", request).await;
            assert_eq!(changed.is_ok(), is_accepted, "{changed:?}");
        }
        drop((client, streams));
        member.stop().await;
    });
}

#[test]
fn reads_of_a_closed_store_fail_at_once() {
    block_on(async {
        let member = start().await;
        let store = member.node.view_cluster(|all| all.find_by_id(0xa)).await.unwrap();
        let handle = |access| member.node.for_tenant(store, access).unwrap();
        let (client, operator) = (handle(Access::Client), handle(Access::Operator));
        let assert_closed = |handle: &StoreHandle| {
            let reader = handle.reader();
            assert_eq!(reader.view(|_| ()).now_or_never(), Some(Err(StoreClosed)));
            assert_eq!(reader.purged().now_or_never(), Some(Err(StoreClosed)));
            assert!(matches!(handle.head().now_or_never(), Some(Err(StoreClosed))));
            let refused = ReadError::Refused(Refusal::Tenant(tenant::Refusal::Closed));
            assert_eq!(reader.read(|_, _| Ok(())).now_or_never(), Some(Err(refused)));
        };
        set(&member.node, 0xa, None, Some(true)).await;
        assert_closed(&client);
        assert_eq!(operator.reader().view(|_| ()).await, Ok(()));
        set(&member.node, 0xa, None, Some(false)).await;
        assert_eq!(client.reader().view(|_| ()).await, Ok(()));
        change(&member.node, Change::Delete { id: 0xa }).await;
        assert_closed(&client);
        assert_closed(&operator);
        member.stop().await;
    });
}

#[test]
fn a_snapshot_waits_until_an_earlier_one_no_longer_keeps_compacted_versions() {
    block_on(async {
        let member = start().await;
        let a = Client::connect(&member, "a.etcd.test").await;
        a.put("compacted").await.unwrap();
        let store = member.node.view_cluster(|all| all.find_by_id(0xa)).await;
        let node = member.node.for_tenant(store.unwrap(), Access::Client);
        let reader = node.unwrap().reader().clone();
        // An unread Snapshot call would not do: after a compaction, it finishes into a file.
        let (began, has_begun) = oneshot::channel();
        let (finish, may_finish) = oneshot::channel();
        reader.clone().hold(move |_header, _walk| {
            began.send(()).unwrap();
            let _ = may_finish.blocking_recv();
        });
        has_begun.await.unwrap();
        let revision = a.put("live").await.unwrap()["header"]["revision"].take();
        a.ok("KV/Compact", json!({"revision": revision})).await;
        let second = async {
            a.ok("Maintenance/Snapshot", json!({})).await;
            assert!(reader.view(Store::is_purged).await.unwrap());
        };
        let finish_first = async {
            // Each takes a turn of the member, in which it could purge or start the snapshot.
            for _ in 0..100 {
                a.get().await.unwrap();
            }
            assert!(!reader.view(Store::is_purged).await.unwrap());
            finish.send(()).unwrap();
        };
        tokio::join!(second, finish_first);
        member.stop().await;
    });
}
