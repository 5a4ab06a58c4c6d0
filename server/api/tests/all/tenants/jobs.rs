//! The calls about jobs, and those that reach the store of one.

use quorate_embedded::block_on;
use quorate_node::config::AuditConfig;
use quorate_proto::Reason;
use quorate_store::command::TENANT_FORMAT;
use serde_json::{Value, json};
use tonic::Status;

use super::client::{
    ANONYMOUS, Client, NOT_SERVED, assert_refused, create, set, start, start_with,
};

#[track_caller]
fn assert_reason(result: Result<impl std::fmt::Debug, Status>, reason: Reason) {
    let status = result.expect_err("a refusal");
    assert_eq!(Reason::of_status(&status), Some(reason), "{status}");
}

async fn act(operator: &Client, request: Value) -> Result<Value, Status> {
    let response = operator.call("Inspect/ChangeJob", request).await;
    response.map(|response| response["job"].clone())
}

/// Starts a job, and copies the key `k` with the value `new` at revision 2.
async fn fill(operator: &Client, id: u64, kind: &str, tenant: Value) -> Client {
    let start = json!({"id": id, "kind": kind, "tenant": tenant, "command": "by hand"});
    operator.ok("Inspect/ChangeJob", start).await;
    let worker = operator.with("quorate-job", &format!("{id:x}"));
    let begin = json!({"source": 1, "complete_at": 2});
    worker.ok("Mirror/Begin", begin).await;
    let kv = json!({"key": "aw==", "value": "bmV3", "mod_revision": 2, "version": 1});
    let write = json!({"after": 1, "revision": 2, "compacted": -1, "writes": [{"kv": kv}]});
    worker.ok("Mirror/Write", write).await;
    worker
}

#[test]
fn only_the_operator_reaches_the_store_of_a_job_and_only_while_it_runs() {
    block_on(async {
        let member = start().await;
        let default = Client::connect(&member, "localhost").await;
        default.enable().await;
        let operator = default.log_in("root").await;
        let clone = json!({"id": 12, "name": "c", "is_open": true});
        let worker = fill(&operator, 0x1f, "CLONE", clone).await;
        assert_eq!(worker.get().await.unwrap(), "new");
        assert_reason(worker.put("x").await, Reason::JobEnded);
        assert_refused(default.with("quorate-job", "1f").get().await, ANONYMOUS);
        let neighbour = Client::connect(&member, "a.etcd.test").await;
        let tenant_client = neighbour.with("quorate-job", "1f");
        assert_refused(tenant_client.get().await, "belongs to a tenant");
        assert_eq!(tenant_client.http("GET", "/v2/keys", "").await.0, 400);
        assert_refused(worker.in_tenant("a").get().await, "more than once");
        assert_refused(operator.with("quorate-job", "x").get().await, "hexadecimal");
        let unknown = operator.with("quorate-job", "2");
        assert_reason(unknown.get().await, Reason::JobNotFound);
        let client = Client::connect(&member, "c.etcd.test").await;
        assert_refused(client.get().await, NOT_SERVED);
        assert_reason(operator.in_tenant("c").get().await, Reason::TenantNotFound);
        let tenants = operator.ok("Inspect/Tenants", json!({})).await;
        assert_eq!(tenants["tenants"].as_array().unwrap().len(), 2);

        let mut watch = worker.watch().await;
        let commit = json!({"id": 0x1f, "action": "COMMIT", "revision": 2});
        assert_eq!(act(&operator, commit).await.unwrap()["outcome"], "DONE");
        watch.next().await.unwrap_err();
        assert_reason(worker.get().await, Reason::JobEnded);
        let client = Client::connect(&member, "c.etcd.test").await;
        assert_eq!(client.get().await.unwrap(), "new");
        let jobs = operator.ok("Inspect/Jobs", json!({"tenant": "c"})).await;
        assert_eq!(jobs["jobs"][0]["command"], "by hand");
        let jobs = operator.ok("Inspect/Jobs", json!({"tenant": "a"})).await;
        assert!(jobs["jobs"].is_null(), "{jobs}");
        member.stop().await;
    });
}

#[test]
fn tenant_is_reported_as_suspended_by_its_job_until_the_job_is_cancelled() {
    block_on(async {
        let member = start().await;
        let operator = Client::connect(&member, "localhost").await;
        let tenant = json!({"id": 10, "name": "a", "instance": 10});
        let hold = |id| json!({"id": id, "kind": "MOVE_OUT", "tenant": tenant});
        assert_eq!(act(&operator, hold(7)).await.unwrap()["step"], "HOLDING");
        let status = async || {
            let tenants = operator.ok("Inspect/Tenants", json!({"name": "a"})).await;
            json!(["status", "is_suspended", "job"].map(|name| &tenants["tenants"][0][name]))
        };
        assert_eq!(status().await, json!(["SUSPENDED", null, "7"]));
        assert_reason(act(&operator, hold(8)).await, Reason::TenantBusy);
        let client = Client::connect(&member, "a.etcd.test").await;
        assert_refused(client.get().await, NOT_SERVED);

        let cancel = json!({"id": 7, "action": "CANCEL"});
        assert_eq!(act(&operator, cancel).await.unwrap()["step"], "DELIVERING");
        assert_eq!(status().await, json!(["ACTIVE", null, null]));
        let client = Client::connect(&member, "a.etcd.test").await;
        client.put("again").await.unwrap();
        member.stop().await;
    });
}

#[test]
fn operator_repairs_a_suspended_tenant_except_for_its_leases() {
    block_on(async {
        let member = start().await;
        set(&member.node, 0xa, None, Some(true)).await;
        let operator = Client::connect(&member, "localhost").await.in_tenant("a");
        operator.put("repaired").await.unwrap();
        operator.add_root("root").await;
        let grant = operator.call("Lease/LeaseGrant", json!({"TTL": 60})).await;
        assert_refused(grant, "resume the tenant first");
        let client = Client::connect(&member, "a.etcd.test").await;
        assert_refused(client.get().await, NOT_SERVED);
        set(&member.node, 0xa, None, Some(false)).await;
        let client = Client::connect(&member, "a.etcd.test").await;
        assert_eq!(client.get().await.unwrap(), "repaired");
        member.stop().await;
    });
}

/// TENANT-4
#[test]
fn refused_requests_do_not_raise_the_format_of_a_cluster_without_tenants() {
    block_on(async {
        let member = start_with(|_| ()).await;
        let operator = Client::connect(&member, "localhost").await;
        let restore = json!({"id": 1, "tenant": {"id": 10, "name": "a", "instance": 10}});
        assert_reason(act(&operator, restore).await, Reason::TenantNotFound);
        let cancel = json!({"id": 1, "action": "CANCEL"});
        assert_reason(act(&operator, cancel).await, Reason::JobNotFound);
        let clone = json!({"id": 1, "kind": "CLONE", "tenant": {"id": 10, "name": "Team_A"}});
        let create = json!({"action": "CREATE", "name": "Team_A"});
        for (method, request) in [("Inspect/ChangeJob", clone), ("Inspect/ChangeTenant", create)] {
            let status = operator.call(method, request).await.expect_err("a refusal");
            assert!(status.message().contains("a tenant name must be"), "{status}");
        }
        for (id, command) in [(0, String::new()), (1, "x".repeat(100_000))] {
            let tenant = json!({"id": 10, "name": "a"});
            let clone = json!({"id": id, "kind": "CLONE", "tenant": tenant, "command": command});
            let status = operator.call("Inspect/ChangeJob", clone).await.expect_err("a refusal");
            assert!(status.message().contains("is invalid"), "{status}");
        }
        assert!(member.node.reader().format().await < TENANT_FORMAT);
        member.stop().await;
    });
}

#[test]
fn audit_log_omits_only_successful_renewals() {
    block_on(async {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("audit");
        let audit = AuditConfig { path: path.clone(), prefixes: Vec::new(), max_bytes: None };
        let member = start_with(|config| config.member.audit = Some(audit)).await;
        create(&member.node, 0xa, "a", false).await;
        let operator = Client::connect(&member, "localhost").await;
        let start = json!({"id": 1, "kind": "MOVE_IN", "tenant": {"id": 11, "name": "b"}});
        act(&operator, start).await.unwrap();
        for action in ["RENEW", "RENEW", "CANCEL", "RENEW"] {
            let _ = act(&operator, json!({"id": 1, "action": action})).await;
        }
        drop(operator);
        member.stop().await;
        let text = std::fs::read_to_string(path).unwrap();
        assert_eq!(text.matches("ChangeJob").count(), 3, "{text}");
    });
}

/// Replaces the store of a tenant that has its id as its instance.
pub(super) async fn restore(operator: &Client, id: u64, name: &str) {
    let tenant = json!({"id": id, "name": name, "instance": id});
    fill(operator, 1, "RESTORE", tenant).await;
    let commit = json!({"id": 1, "action": "COMMIT", "revision": 2});
    operator.ok("Inspect/ChangeJob", commit).await;
}

/// Marks an empty tenant that has its id as its instance as moved.
pub(super) async fn move_out(operator: &Client, id: u64, name: &str) {
    let tenant = json!({"id": id, "name": name, "instance": id});
    let hold = json!({"id": 1, "kind": "MOVE_OUT", "tenant": tenant});
    let commit = json!({"id": 1, "action": "COMMIT", "revision": 1});
    for request in [hold, commit] {
        operator.ok("Inspect/ChangeJob", request).await;
    }
}
