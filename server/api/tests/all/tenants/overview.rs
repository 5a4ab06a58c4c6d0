//! What the operator gets about a whole cluster includes its tenants, or fails.

use axum::body::Body;
use axum::http::Request;
use quorate_embedded::{block_on, respond};
use quorate_node::{Access, Unavailable};
use quorate_store::tenant::{Change, Limit, TenantLimits};
use quorate_testkit::base64;
use serde_json::json;

use super::client::{Client, assert_refused, change, create, start, start_with};
use super::limits::set;
use crate::metrics::client::HttpClient as _;

#[test]
fn save_1_a_call_must_name_its_store_while_tenants_exist() {
    block_on(async {
        let member = start().await;
        let operator = Client::connect(&member, "localhost").await;
        let a = Client::connect(&member, "a.etcd.test").await;
        let save = async |client: &Client| client.call("Maintenance/Snapshot", json!({})).await;
        let store = |client: &Client, name| client.with("quorate-store", name);
        for advice in ["--backup-to", "--tenant NAME", "--default-store"] {
            assert_refused(save(&operator).await, advice);
        }
        assert_refused(save(&store(&operator, "a")).await, "must be `default`");
        assert_refused(save(&store(&a, "default")).await, "targets a tenant");
        for client in [
            store(&operator, "default"),
            store(&operator, "current"),
            operator.in_tenant("b"),
            store(&a, "current"),
            a.clone(),
        ] {
            save(&client).await.unwrap();
        }

        let path = "/v3/maintenance/snapshot";
        let (status, _, text) = operator.http("POST", path, "{}").await;
        assert!(status == 400 && text.contains("has tenants"), "{text}");
        let request = Request::post(path).header("quorate-store", "current");
        let request = request.body(Body::from("{}")).unwrap();
        assert_eq!(respond(&member.node, request).await.status(), 200);

        for id in [0xa, 0xb] {
            change(&member.node, Change::Delete { id }).await;
        }
        save(&operator).await.unwrap();
        drop((operator, a));
        member.stop().await;
    });
}

#[test]
fn only_a_metrics_port_names_tenants_and_only_on_request() {
    block_on(async {
        for with_names in [false, true] {
            let member = start_with(|config| config.metrics_tenant_names = with_names).await;
            create(&member.node, 0xa, "bakery", true).await;
            let client = Client::connect(&member, "bakery.etcd.test").await;
            client.put("1").await.unwrap();
            let text = member.fetch_metrics("/metrics").await.body;
            let label = if with_names { "bakery" } else { "(others)" };
            let series = format!("\nquorate_tenant_connections{{tenant=\"{label}\"}} 1\n");
            assert!(text.contains("\nquorate_tenants 1\n") && text.contains(&series));
            assert_eq!(text.contains("bakery"), with_names);
            for request in ["GET /metrics", "GET /debug/vars"] {
                let response = member.fetch(request).await;
                assert!(response.status == 200 && !response.body.contains("bakery"));
                assert!(!response.body.contains("quorate_tenant"));
            }
            drop(client);
            member.stop().await;
        }
    });
}

#[test]
fn the_metrics_of_etcd_cover_all_stores() {
    block_on(async {
        let member = start().await;
        // More than are read in one step.
        for id in 256..556 {
            create(&member.node, id, &format!("t{id}"), true).await;
        }
        let mut watches = Vec::new();
        for host in ["localhost", "a.etcd.test", "t555.etcd.test"] {
            let client = Client::connect(&member, host).await;
            client.put(&"x".repeat(100_000)).await.unwrap();
            client.ok("Lease/LeaseGrant", json!({"TTL": 600})).await;
            watches.push(client.watch().await);
        }
        let scrape = member.scrape().await;
        let get = |name: &str| scrape.get(name, &[]).unwrap() as u64;
        for name in [
            "etcd_debugging_mvcc_keys_total",
            "etcd_debugging_mvcc_watcher_total",
            "etcd_debugging_mvcc_watch_stream_total",
            "etcd_debugging_lease_granted_total",
        ] {
            assert_eq!(get(name), 3, "{name}");
        }
        assert_eq!(get("quorate_tenants"), 302);
        assert_eq!(get("etcd_mvcc_db_total_size_in_bytes") / 100_000, 3);
        assert_eq!(get("quorate_default_store_bytes") / 100_000, 1);
        let quota = "etcd_server_quota_backend_bytes";
        let of_tenants = 302 * TenantLimits::default().get(Limit::QuotaBytes);
        assert_eq!(get(quota), get("quorate_default_store_quota_bytes") + of_tenants);
        set(&member, Limit::QuotaBytes, 0).await;
        let of_others = get(quota) - TenantLimits::default().get(Limit::QuotaBytes);
        let of_all = member.scrape().await.get(quota, &[]).unwrap() as u64;
        assert_eq!((of_all - of_others) / 100_000, 1);
        drop(watches);
        member.stop().await;
    });
}

#[test]
fn a_member_reports_each_limit_that_has_refused_a_client_until_it_is_raised() {
    block_on(async {
        let member = start().await;
        let a = Client::connect(&member, "a.etcd.test").await;
        a.put("1").await.unwrap();
        a.ok("Lease/LeaseGrant", json!({"TTL": 600})).await;
        let watch = a.watch().await;
        let limits = [Limit::Connections, Limit::Keys, Limit::Leases, Limit::Watches];
        for limit in limits {
            set(&member, limit, 1).await;
        }
        let second = Client::connect(&member, "a.etcd.test").await;
        assert_refused(second.get().await, "max-connections");
        let put = a.call("KV/Put", json!({"key": base64("other")})).await;
        assert_refused(put, "max-keys");
        let grant = a.call("Lease/LeaseGrant", json!({"TTL": 600})).await;
        assert_refused(grant, "max-leases");
        // The refusal is a response, and not the status of the call.
        let create = json!({"create_request": {"key": base64("k")}});
        let _ = a.call("Watch/Watch", create).await;

        let reported = async || {
            let status = member.node.inspector().local_status().await;
            let refusals = status.refusals.into_iter();
            let mut names: Vec<_> =
                refusals.map(|refusals| (refusals.tenant, refusals.limit)).collect();
            names.sort();
            names
        };
        let expected = limits.map(|limit| ("a".to_owned(), limit.name().to_owned()));
        assert_eq!(reported().await, expected);
        set(&member, Limit::Connections, 2).await;
        assert_eq!(reported().await, expected[1..]);
        let connections = member.node.inspector().local_status().await.connections;
        let default = TenantLimits::default().get(Limit::Connections);
        assert_eq!(connections.unwrap().limit_sum, 2 + default);
        drop((a, second, watch));
        member.stop().await;
    });
}

#[test]
fn a_status_has_only_the_most_frequent_refusals_of_a_thousand_tenants() {
    block_on(async {
        let member = start_with(|_| ()).await;
        for id in 1..=1_000 {
            create(&member.node, id, &format!("t{id}"), true).await;
        }
        for id in (1..=1_000).chain([777]) {
            let store = member.node.view_cluster(|all| all.find_by_id(id)).await;
            let node = member.node.for_tenant(store.unwrap(), Access::Client);
            node.unwrap().scope().meter.refuse(Unavailable::TooManyRequests);
        }
        let refusals = member.node.inspector().local_status().await.refusals;
        assert_eq!((refusals.len(), &*refusals[0].tenant), (100, "t777"));
        member.stop().await;
    });
}
