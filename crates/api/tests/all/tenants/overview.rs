//! What the operator gets about a whole cluster includes its tenants, or fails.

use quorate_embedded::block_on;
use quorate_store::tenant::Change;
use serde_json::json;

use super::client::{Client, assert_refused, change, start};

#[test]
fn snapshot_1_a_call_must_name_its_store_while_tenants_exist() {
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
        assert_refused(save(&store(&a, "default")).await, "reaches a tenant");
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
        let (status, ..) = store(&operator, "current").http("POST", path, "{}").await;
        assert_eq!(status, 200);

        for id in [0xa, 0xb] {
            change(&member.node, Change::Delete { id }).await;
        }
        save(&operator).await.unwrap();
        drop((operator, a));
        member.stop().await;
    });
}
