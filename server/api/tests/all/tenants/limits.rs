//! Tests the limits that each member enforces on the clients of a tenant.

use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use quorate_embedded::{Member, block_on};
use quorate_node::{Access, Unavailable};
use quorate_store::command::{Blob, DeleteRange, Put};
use quorate_store::tenant::{Change, Limit};
use quorate_store::{KeyRange, Operation, Requester, tree};
use quorate_testkit::base64;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::client::{Client, HANG_TIMEOUT, assert_refused, change, create, start, start_with};

/// Sets a limit of the tenant `a`.
pub(super) async fn set(member: &Member, limit: Limit, value: u64) {
    let set =
        Change::Set { id: 0xa, is_open: None, is_suspended: None, limits: vec![(limit, value)] };
    change(&member.node, set).await;
}

/// Clients of `a`, of `b`, and of the operator.
async fn connect(member: &Member) -> [Client; 3] {
    let a = Client::connect(member, "a.etcd.test").await;
    let b = Client::connect(member, "b.etcd.test").await;
    [a, b, Client::connect(member, "localhost").await]
}

async fn load(operator: &Client) -> Value {
    let tenants = operator.ok("Inspect/Tenants", json!({"name": "a"})).await;
    tenants["tenants"][0]["load"].clone()
}

/// Runs 20 at a time: the client's library closes a connection with many small unread responses.
async fn run_all<F: Future>(calls: impl Iterator<Item = F>) -> Vec<F::Output> {
    stream::iter(calls).buffer_unordered(20).collect().await
}

/// One number of the tenant's accounts.
async fn balance(operator: &Client, name: &str) -> u64 {
    let load = load(operator).await;
    load[name].as_str().map_or(0, |text| text.parse().expect("a number"))
}

#[test]
fn writes_beyond_the_rate_of_the_log_are_refused_but_reads_and_keep_alives_continue() {
    block_on(async {
        let member = start().await;
        let [a, b, operator] = connect(&member).await;
        a.ok("Lease/LeaseGrant", json!({"ID": 7, "TTL": 600})).await;
        set(&member, Limit::LogBytesPerSecond, 1).await;
        let nothing = json!({"key": base64("x".repeat(100_000))});
        a.ok("KV/DeleteRange", nothing.clone()).await;
        let text = "log-bytes-per-second limit of 1 was exceeded";
        assert_refused(a.call("KV/DeleteRange", nothing).await, text);
        assert!(a.http("PUT", "/v2/keys/k", "").await.2.contains(text));
        assert_eq!(a.ok("Lease/LeaseKeepAlive", json!({"ID": 7})).await["TTL"], "600");
        b.put("1").await.unwrap();
        operator.in_tenant("a").put("1").await.unwrap();
        assert_eq!(a.get().await.unwrap(), "1");
        assert!((100_000..101_000).contains(&balance(&operator, "logged_bytes").await));
        assert_eq!(balance(&operator, "refused_requests").await, 2);
        assert!(balance(&operator, "thread_time_us").await > 0);
        set(&member, Limit::LogBytesPerSecond, 0).await;
        a.put("2").await.unwrap();
        member.stop().await;
    });
}

#[test]
fn deep_directories_count_as_memory_which_is_free_again_after_their_deletion() {
    block_on(async {
        let member = start().await;
        let [a, b, operator] = connect(&member).await;
        set(&member, Limit::MemoryBytes, 2 << 20).await;
        let create = async |number: usize| {
            let path = format!("/v2/keys/d/{number:0>1000}{}?dir=true", "/a".repeat(100));
            a.http("PUT", &path, "").await
        };
        run_all((0..200).map(&create)).await;
        for number in 200..220 {
            create(number).await;
        }
        assert!(create(999).await.2.contains("memory-bytes limit"));
        assert!((1 << 20..9 << 18).contains(&balance(&operator, "state_memory_bytes").await));
        b.put("1").await.unwrap();
        // One revision then has more tombstones than fit, and cannot be compacted away.
        assert_eq!(a.http("DELETE", "/v2/keys/d?recursive=true", "").await.0, 200);
        for number in 0..5 {
            let is_created = async { while create(number).await.0 != 201 {} };
            timeout(HANG_TIMEOUT, is_created).await.unwrap();
        }
        member.stop().await;
    });
}

#[test]
fn watches_of_both_apis_are_limited_together() {
    block_on(async {
        let member = start().await;
        let [a, b, operator] = connect(&member).await;
        set(&member, Limit::Watches, 3).await;
        let create = |key: &str| json!({"create_request": {"key": base64(key)}});
        let long = a.ok("Watch/Watch", create(&"k".repeat(20_000))).await;
        assert!(long["cancel_reason"].to_string().contains("too large"));
        let (text, mut watches) = ("max-watches limit of 3 was exceeded", Vec::new());
        for _ in 0..100 {
            let mut responses = a.open("Watch/Watch", create("k")).await;
            match responses.next().await.unwrap()["cancel_reason"].as_str() {
                Some(reason) => assert!(reason.contains(text), "{reason}"),
                None => watches.push(responses),
            }
        }
        assert_eq!(watches.len(), 3);
        let observe = |name: &str| a.call("Election/Observe", json!({"name": base64(name)}));
        assert_refused(observe("e").await, text);
        assert_refused(observe(&"e".repeat(20_000)).await, "too large");
        let refused = a.http("GET", "/v2/keys/k?wait=true", "").await;
        assert!(refused.2.contains(text), "{refused:?}");
        assert_eq!(load(&operator).await["watches"], "3");
        b.watch().await;
        operator.in_tenant("a").watch().await;
        set(&member, Limit::Watches, 5).await;
        a.watch().await;
        member.stop().await;
    });
}

#[test]
fn connections_beyond_the_limit_are_refused_and_closed() {
    block_on(async {
        let member = start().await;
        let [a, b, operator] = connect(&member).await;
        set(&member, Limit::Connections, 1).await;
        a.get().await.unwrap();
        let refused = (0..100).map(async |_| {
            let (client, ended) = Client::with_end(&member, "a.etcd.test").await;
            assert_refused(client.get().await, "max-connections limit of 1 was exceeded");
            timeout(HANG_TIMEOUT, ended).await.unwrap().unwrap();
        });
        join_all(refused).await;
        b.get().await.unwrap();
        drop(a);
        let is_closed = async { while !load(&operator).await["connections"].is_null() {} };
        timeout(HANG_TIMEOUT, is_closed).await.unwrap();
        connect(&member).await[0].get().await.unwrap();
        member.stop().await;
    });
}

#[test]
fn meter_1_clients_without_a_login_do_not_use_up_the_limits_of_a_tenant() {
    block_on(async {
        let member = super::client::start_with(|_| ()).await;
        create(&member.node, 0xa, "a", false).await;
        let [a, _, operator] = connect(&member).await;
        operator.in_tenant("a").enable().await;
        set(&member, Limit::Connections, 1).await;
        let a = a.log_in("root").await;
        a.put("1").await.unwrap();
        a.get().await.unwrap();
        let (first, ended) = Client::with_end(&member, "a.etcd.test").await;
        first.get().await.unwrap_err();
        let anonymous = Client::connect(&member, "a.etcd.test").await;
        assert_refused(anonymous.get().await, super::client::ANONYMOUS);
        timeout(HANG_TIMEOUT, ended).await.unwrap().unwrap();
        assert_eq!(a.get().await.unwrap(), "1");
        let second = anonymous.log_in("root").await;
        assert_refused(second.get().await, "max-connections");
        member.stop().await;
    });
}

#[test]
fn a_flood_of_writes_waits_in_its_lane_and_another_tenant_overtakes_it() {
    block_on(async {
        // The request timeout grows with it, and must outlast the flood on a busy machine.
        let member = start_with(|config| config.member.election_timeout = HANG_TIMEOUT).await;
        let mut nodes = Vec::new();
        for (id, name) in [(0xa, "a"), (0xb, "b")] {
            create(&member.node, id, name, true).await;
            let store = member.node.view_cluster(|state| state.find_by_id(id)).await;
            nodes.extend(member.node.for_tenant(store.unwrap(), Access::Client));
        }
        let put = |tenant: usize| {
            let put = Operation::Put(Put {
                key: "k".into(),
                value: Blob::new("v".into()),
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            });
            nodes[tenant].proposer().propose(&Requester::Anonymous, put)
        };
        // Polls all before the driver, which runs on this thread, takes a turn.
        let mut writes: Vec<_> = (0..20_000).map(|_| Box::pin(put(0))).collect();
        writes.retain_mut(|write| match write.as_mut().now_or_never() {
            Some(result) => result.unwrap_err() != Unavailable::TooManyRequests,
            None => true,
        });
        assert_eq!(writes.len(), 128 + 8_192);
        assert_eq!(member.node.proposer().waiting().requests, 128);
        put(1).await.unwrap().result.unwrap();
        assert!(nodes[0].reader().revision().get() < 4_000);
        for (number, write) in (2..).zip(writes) {
            assert_eq!(write.await.unwrap().revision.get(), number);
        }
        member.stop().await;
    });
}

#[test]
fn few_deletions_of_ranges_are_in_flight_whatever_their_api() {
    block_on(async {
        let member = start().await;
        let [a, ..] = connect(&member).await;
        a.ok("KV/Put", json!({"key": base64("/f")})).await;
        let store = member.node.view_cluster(|state| state.find_by_id(0xa)).await;
        let node = (member.node.for_tenant(store.unwrap(), Access::Client)).unwrap();
        let v2 = |path: &'static str, recursive| {
            let (path, dir) = (tree::Path::parse(path.into()).unwrap(), false);
            let op = tree::Op::Delete { dir, recursive };
            Operation::Tree(tree::Request { path, op })
        };
        let v3 = |end: &'static str| {
            let (range, prev_kv) = (KeyRange::from_parts("a".into(), end.into()), false);
            Operation::DeleteRange(DeleteRange { range, prev_kv })
        };
        let cases = [(v3(""), 128), (v3("b"), 4), (v2("/d", false), 4), (v2("/f", true), 4)];
        for (operation, in_flight) in cases {
            let delete = |_| node.proposer().propose(&Requester::Anonymous, operation.clone());
            let mut writes: Vec<_> = (0..1_000).map(delete).map(Box::pin).collect();
            // The driver runs on this thread, and so takes no turn meanwhile.
            writes.retain_mut(|write| write.as_mut().now_or_never().is_none());
            assert_eq!(member.node.proposer().waiting().requests, in_flight);
            assert!(join_all(writes).await.iter().all(Result::is_ok));
        }
        member.stop().await;
    });
}

#[test]
fn calls_that_collect_their_response_wait_for_each_other() {
    block_on(async {
        let member = start().await;
        for client in connect(&member).await {
            client.put("1").await.unwrap();
            let calls = (0..400).map(|_| client.ok("Inspect/Names", json!({})));
            assert!(run_all(calls).await.iter().all(|response| response["names"].is_array()));
        }
        member.stop().await;
    });
}

#[test]
fn the_work_of_reading_txns_and_the_size_of_users_are_limited() {
    block_on(async {
        let member = start().await;
        let [a, _, operator] = connect(&member).await;
        let operator = operator.in_tenant("a");
        operator.put(&"x".repeat(1 << 20)).await.unwrap();
        let point = json!({"request_range": {"key": base64("k")}});
        let long = json!({"success": vec![point; 100]});
        assert_refused(a.call("KV/Txn", long).await, "would exceed 16 MiB");
        let compare = json!({"key": base64("k"), "target": "VALUE", "value": ""});
        let compares = json!({"compare": vec![compare; 100]});
        assert_refused(a.call("KV/Txn", compares).await, "too many values");
        let puts = |flag: &str| {
            let put = |key| json!({"request_put": {"key": base64(format!("p{key}")), flag: true}});
            json!({"success": (0..20).map(put).collect::<Vec<_>>()})
        };
        for key in 0..20 {
            let put = json!({"key": base64(format!("p{key}")), "value": "eHh4".repeat(350_000)});
            operator.ok("KV/Put", put).await;
        }
        assert_refused(a.call("KV/Txn", puts("prev_kv")).await, "would exceed 16");
        assert_refused(a.call("KV/Txn", puts("ignore_value")).await, "too many values");
        set(&member, Limit::KeysPerWrite, 10).await;
        assert_refused(a.call("KV/Txn", puts("prev_kv")).await, "max-keys-per-write");
        let all = json!({"key": "AA==", "range_end": "AA==", "count_only": true});
        let counts = json!({"success": vec![json!({"request_range": all}); 100]});
        assert_refused(a.call("KV/Txn", counts.clone()).await, "max-keys-per-write");
        operator.ok("KV/Txn", counts).await;
        let role = |number: usize| json!({"name": format!("{number:0>60000}")});
        let mut roles = 0;
        while a.call("Auth/RoleAdd", role(roles)).await.is_ok() && roles < 100 {
            roles += 1;
        }
        assert_eq!(roles, 17);
        assert_refused(a.call("Auth/RoleAdd", role(99)).await, "users and roles");
        let v2 = json!({"role": "r", "permissions": {"kv": {"read": ["/".repeat(60_000)]}}});
        let refused = a.http("PUT", "/v2/auth/roles/r", &v2.to_string()).await;
        assert!(refused.0 == 400 && refused.2.contains("users and roles"), "{refused:?}");
        a.ok("Auth/RoleDelete", json!({"role": role(0)["name"]})).await;
        a.ok("Auth/RoleAdd", role(99)).await;
        member.stop().await;
    });
}

#[test]
fn a_write_is_refused_if_its_ranges_or_leases_could_take_long_in_any_state() {
    block_on(async {
        let member = start().await;
        let [a, _, operator] = connect(&member).await;
        let operator = operator.in_tenant("a");
        for (count, is_accepted) in [(8, true), (9, false), (120, false)] {
            let range = json!({"request_range": {"key": base64("a"), "range_end": base64("b")}});
            let put = json!({"request_put": {"key": base64("k")}});
            let txn = json!({"success": [put], "failure": vec![range; count]});
            let result = a.call("KV/Txn", txn).await;
            if is_accepted {
                drop(result.unwrap())
            } else {
                assert_refused(result, "the txn is too expensive")
            }
        }
        let key = |number: usize| base64(format!("k{number}"));
        operator.ok("Auth/RoleAdd", json!({"name": "r"})).await;
        let grants = (0..700).map(|number| {
            let grant = json!({"name": "r", "perm": {"permType": "WRITE", "key": key(number)}});
            operator.ok("Auth/RoleGrantPermission", grant)
        });
        run_all(grants).await;
        let alice = json!({"name": "alice", "password": "pw"});
        operator.ok("Auth/UserAdd", alice).await;
        let grant = json!({"user": "alice", "role": "r"});
        operator.ok("Auth/UserGrantRole", grant).await;
        operator.enable().await;
        let a = a.log_in("alice").await;
        a.ok("Lease/LeaseGrant", json!({"ID": 1, "TTL": 600})).await;
        let puts = |leases: usize| {
            let put =
                |index| json!({"request_put": {"key": key(index), "lease": 1 + index % leases}});
            json!({"success": (0..120).map(put).collect::<Vec<_>>()})
        };
        a.ok("KV/Txn", puts(1)).await;
        assert_refused(a.call("KV/Txn", puts(120)).await, "or leases");
        member.stop().await;
    });
}

#[test]
fn the_gateway_decodes_long_messages_but_not_too_many_items() {
    block_on(async {
        let member = start().await;
        let [a, ..] = connect(&member).await;
        let put = json!({"key": base64("k"), "value": "eHh4".repeat(100_000)});
        assert_eq!(a.http("POST", "/v3/kv/put", &put.to_string()).await.0, 200);
        assert_eq!(a.get().await.unwrap().len(), 300_000);
        let txn = format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(1_000_000));
        let refused = a.http("POST", "/v3/kv/txn", &txn).await;
        assert!(refused.2.contains("too many fields"), "{refused:?}");
        member.stop().await;
    });
}

#[test]
fn open_requests_and_watches_count_as_memory_until_they_end() {
    block_on(async {
        let member = start().await;
        set(&member, Limit::MemoryBytes, 1 << 20).await;
        let [a, b, operator] = connect(&member).await;
        a.ok("Lease/LeaseGrant", json!({"ID": 7, "TTL": 600})).await;
        let create = json!({"create_request": {"key": base64("k".repeat(16_000))}});
        let mut streams = Vec::new();
        loop {
            let mut stream = a.open("Watch/Watch", create.clone()).await;
            if !stream.next().await.is_ok_and(|response| response["canceled"].is_null()) {
                break;
            }
            streams.push(stream);
        }
        assert!((1_000..2_000).contains(&streams.len()), "{}", streams.len());
        assert_refused(a.put(&"x".repeat(1 << 20)).await, "too many requests");
        assert_eq!(a.ok("Lease/LeaseKeepAlive", json!({"ID": 7})).await["TTL"], "600");
        b.put(&"x".repeat(1 << 20)).await.unwrap();
        drop((streams, a));
        let is_empty = async { while balance(&operator, "buffer_memory_bytes").await > 0 {} };
        timeout(HANG_TIMEOUT, is_empty).await.unwrap();
        member.stop().await;
    });
}

#[test]
fn a_revision_beyond_the_limit_on_unread_events_ends_only_the_watches_that_need_it() {
    block_on(async {
        let member = start().await;
        let [a, _, operator] = connect(&member).await;
        let operator = operator.in_tenant("a");
        set(&member, Limit::MemoryBytes, 128 << 20).await;
        for key in 0..140 {
            let put = json!({"key": base64(format!("p{key}")), "value": "eHh4".repeat(350_000)});
            operator.ok("KV/Put", put).await;
        }
        let (key, end) = (base64("p"), base64("q"));
        let deletion = json!({"key": key, "range_end": end});
        let revision = a.ok("KV/DeleteRange", deletion).await["header"]["revision"].take();
        let events = async |prev_kv: bool| {
            let create = json!({"create_request": {
                "key": key, "range_end": end, "prev_kv": prev_kv, "start_revision": revision,
            }});
            let mut watch = a.open("Watch/Watch", create).await;
            watch.next().await.unwrap();
            watch.next().await
        };
        assert_refused(events(true).await, "limit of 128 MiB");
        let events = events(false).await.unwrap();
        assert_eq!(events["events"].as_array().unwrap().len(), 140);
        member.stop().await;
    });
}
