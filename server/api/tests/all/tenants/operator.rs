//! The calls of the operator in a tenant.

use quorate_embedded::block_on;
use quorate_node::config::AuditConfig;
use quorate_store::tenant::Change;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::client::{ANONYMOUS, Client, assert_refused, change, create, set, start, start_with};

/// OPERATOR-1.
#[test]
fn only_root_of_the_default_store_acts_in_a_tenant() {
    block_on(async {
        let member = start().await;
        let tenant = Client::connect(&member, "a.etcd.test").await;
        let default = Client::connect(&member, "localhost").await;
        let al = json!({"name": "al", "password": "pw"});
        default.ok("Auth/UserAdd", al).await;
        default.enable().await;
        tenant.enable().await;
        let tenant_token = tenant.token("root").await;
        for name in ["a", "unknown"] {
            let client = default.in_tenant(name);
            assert_refused(client.put("x").await, ANONYMOUS);
            assert_refused(client.call("Auth/AuthStatus", json!({})).await, ANONYMOUS);
            assert_refused(client.log_in("al").await.get().await, "permission denied");
            let foreign = client.with("token", &tenant_token);
            assert_refused(foreign.get().await, "invalid auth token");
            let root = tenant.log_in("root").await.in_tenant(name);
            assert_refused(root.get().await, "belongs to a tenant");
        }
        let operator = default.in_tenant("a").log_in("root").await;
        let put = operator.put("operator").await.unwrap();
        assert_eq!(put["header"]["cluster_id"], "10");
        assert_eq!(tenant.log_in("root").await.get().await.unwrap(), "operator");
        let root = default.log_in("root").await;
        assert_eq!(root.get().await.unwrap(), "");
        assert_refused(root.in_tenant("unknown").get().await, "not found");
        assert_refused(root.in_tenant("").get().await, "not found");
        assert_refused(operator.in_tenant("b").get().await, "more than once");
        let removal = operator.call("Cluster/MemberRemove", json!({})).await;
        assert_refused(removal, "applies to the whole cluster");
        operator.ok("Inspect/Members", json!({})).await;
        let tenants = operator.ok("Inspect/Tenants", json!({})).await;
        assert_eq!(tenants["domain"], "etcd.test");
        let clients = operator.ok("Inspect/Clients", json!({})).await.to_string();
        assert!(clients.contains("root (tenant a)"), "{clients}");
        operator.ok("Mirror/Status", json!({})).await;
        let gateway = operator.with("authorization", &default.token("root").await);
        let (_, _, range) = gateway.http("POST", "/v3/kv/range", r#"{"key":"aw=="}"#).await;
        assert!(range.contains(r#""cluster_id":"10""#), "{range}");
        assert_eq!(gateway.http("GET", "/v2/keys", "").await.0, 400);
        set(&member.node, 0xa, None, Some(true)).await;
        assert_eq!(operator.get().await.unwrap(), "operator");
        drop((tenant, default, operator, root, gateway));
        member.stop().await;
    });
}

/// OPERATOR-2.
#[test]
fn a_stream_of_the_operator_ends_with_its_rights_or_its_tenant() {
    block_on(async {
        let member = start().await;
        let default = Client::connect(&member, "localhost").await;
        let mut watch = default.in_tenant("a").watch().await;
        default.enable().await;
        assert_refused(watch.next().await, "permission denied");
        let root = default.log_in("root").await;
        let mut lasting = root.in_tenant("b").watch().await;
        for (method, request) in [
            ("Auth/UserRevokeRole", json!({"name": "al", "role": "root"})),
            ("Auth/UserChangePassword", json!({"name": "bo", "password": "other"})),
        ] {
            let name = request["name"].as_str().unwrap();
            root.add_root(name).await;
            let mut watch = default.log_in(name).await.in_tenant("a").watch().await;
            root.ok(method, request).await;
            assert_refused(watch.next().await, "permission denied");
        }
        root.in_tenant("b").put("b").await.unwrap();
        assert!(lasting.next().await.unwrap()["events"].is_array());
        change(&member.node, Change::Delete { id: 0xb }).await;
        assert_refused(lasting.next().await, "the tenant was deleted");
        drop((default, root, watch, lasting));
        member.stop().await;
    });
}

#[test]
fn the_audit_log_names_the_tenant_and_the_operator() {
    block_on(async {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("audit");
        let audit = AuditConfig { path: path.clone(), prefixes: Vec::new(), max_bytes: None };
        let member = start_with(|config| config.member.audit = Some(audit)).await;
        create(&member.node, 0xa, "a", false).await;
        let default = Client::connect(&member, "localhost").await;
        default.add_root("olga").await;
        default.enable().await;
        let operator = default.log_in("olga").await.in_tenant("a");
        operator.enable().await;
        operator.put("operator").await.unwrap();
        let tenant = Client::connect(&member, "a.etcd.test").await;
        let root = tenant.log_in("root").await;
        root.put("tenant").await.unwrap();
        root.ok("Auth/RoleAdd", json!({"name": "r"})).await;
        drop((default, operator, tenant, root));
        member.stop().await;
        let text = std::fs::read_to_string(path).unwrap();
        let lines = text.lines().skip(5).map(|line| {
            let line: Value = serde_json::from_str(line).unwrap();
            json!(["call", "user", "tenant", "is_operator"].map(|name| &line[name]))
        });
        let expected = json!([
            ["UserAdd", "olga", "a", true],
            ["UserGrantRole", "olga", "a", true],
            ["AuthEnable", "olga", "a", true],
            ["Put", "olga", "a", true],
            ["Put", "root", "a", null],
            ["RoleAdd", "root", "a", null],
        ]);
        assert_eq!(lines.collect::<Value>(), expected, "{text}");
    });
}

/// The console decides by these.
#[test]
fn the_gateway_sends_the_reason_of_an_error_as_a_header() {
    block_on(async {
        let member = start().await;
        let tenant = Client::connect(&member, "a.etcd.test").await;
        let default = Client::connect(&member, "localhost").await;
        default.enable().await;
        let expired = default.with("authorization", "expired.1");
        let key = r#"{"key": "aw=="}"#;
        for (client, path, request, reason) in [
            (&tenant, "/v3/inspect/members", "{}", "OPERATOR_ONLY"),
            (&default, "/v3/kv/range", key, "NO_USER"),
            (&expired, "/v3/kv/range", key, "INVALID_TOKEN"),
            // A stream, and a service that drops the code.
            (&expired, "/v3/maintenance/snapshot", "{}", "INVALID_TOKEN"),
            (&expired, "/v3/lock/unlock", key, "INVALID_TOKEN"),
        ] {
            let (_, headers, body) = client.http("POST", path, request).await;
            let header = headers.get("quorate-reason").map(|value| value.as_bytes());
            assert_eq!(header, Some(reason.as_bytes()), "{path}: {body}");
        }
        member.stop().await;
    });
}
