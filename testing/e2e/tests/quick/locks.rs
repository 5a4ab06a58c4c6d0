//! Who writes, who has leases, and who holds or waits for a lock, whichever member is asked.

use quorate_testkit::{Member, base64, bytes, cluster, int, server, single, wait_for};
use serde_json::{Value, json};

const FLAGS: &[&str] = &["--bcrypt-cost=4", "--enable-v2"];

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(field: &Value) -> String {
    String::from_utf8(bytes(field)).expect("UTF-8")
}

/// Joins the queue of a lock with a new lease.
fn contend(member: &Member, name: &str, lease: i64) {
    member.put_leased(&format!("{name}/{lease:x}"), lease, 600);
}

/// Each lock as `NAME: HOLDER, WAITERS`, or with its blocking key in place of the holder.
fn locks(member: &Member) -> Vec<String> {
    let response = member.call("inspect/locks", json!({}));
    let locks = items(&response["locks"]).iter().map(|lock| {
        let holder = match lock.get("holder") {
            Some(holder) => text(&holder["key"]),
            None => format!("blocked by {}", text(&lock["blocking_key"])),
        };
        let waiters = items(&lock["waiters"]).iter().map(|waiter| text(&waiter["key"]));
        format!("{}: {holder}, [{}]", text(&lock["name"]), waiters.collect::<Vec<_>>().join(" "))
    });
    locks.collect()
}

/// Enables authentication. The user ann may read and write the keys below `/app/`.
fn add_users(member: &Member) {
    member.call("auth/role/add", json!({"name": "app"}));
    let permission =
        json!({"permType": "READWRITE", "key": base64("/app/"), "range_end": base64("/app0")});
    member.call("auth/role/grant", json!({"name": "app", "perm": permission}));
    for (user, role) in [("root", "root"), ("ann", "app")] {
        member.call("auth/user/add", json!({"name": user, "password": "pw"}));
        member.call("auth/user/grant", json!({"user": user, "role": role}));
    }
    member.call("auth/enable", json!({}));
}

/// LOCKLIST-1.
#[test]
fn only_a_contender_of_exactly_that_lock_is_its_holder() {
    let member = single(&server(), FLAGS);
    member.put("/jobs/config", "important data");
    contend(&member, "/jobs", 1);
    contend(&member, "/db/users", 2);
    contend(&member, "/db", 3);
    // The order of the queue is neither that of the keys nor that of the leases.
    for lease in [0x30, 0x40, 0x10] {
        contend(&member, "/queue", lease);
    }
    member.put("/queue/0-newer", "does not block");
    member.put("/plain/5", "has no lease");
    member.put_leased("/other/5", 6, 600);
    member.put_leased("/negative/-7", -7, 600);
    let expected = [
        "/db: blocked by /db/users/2, [/db/3]",
        "/db/users: /db/users/2, []",
        "/jobs: blocked by /jobs/config, [/jobs/1]",
        "/negative: /negative/-7, []",
        "/queue: /queue/30, [/queue/40 /queue/10]",
    ];
    assert_eq!(locks(&member), expected);
    let response = member.call("inspect/locks", json!({"limit": 2}));
    assert_eq!((items(&response["locks"]).len(), &response["more"]), (2, &json!(true)));
}

#[test]
fn locks_are_found_beyond_one_step_of_keys_and_long_queues_are_counted() {
    let member = single(&server(), FLAGS);
    for lease in 1..=103 {
        contend(&member, "/busy", lease);
    }
    member.call("lease/grant", json!({"ID": 0x100, "TTL": 600}));
    for batch in 0..30 {
        let puts = (0..100).map(|number| {
            json!({"request_put": {"key": base64(format!("/z/0/{batch}.{number}")), "lease": 0x100}})
        });
        member.call("kv/txn", json!({"success": puts.collect::<Vec<_>>()}));
    }
    member.call("kv/put", json!({"key": base64("/z/100"), "lease": 0x100}));
    let response = member.call("inspect/locks", json!({}));
    let [busy, last] = items(&response["locks"]) else { panic!("{response}") };
    assert_eq!((items(&busy["waiters"]).len(), int(&busy["waiter_count"])), (100, 102));
    assert_eq!(text(&last["blocking_key"]), "/z/0/0.0");
    assert_eq!(text(&last["waiters"][0]["key"]), "/z/100");
}

#[test]
fn root_sees_all_clients_and_a_user_its_own_leases_and_locks() {
    let mut members: [Member; 3] = cluster(FLAGS);
    add_users(&members[0]);
    let [root, ann, other_ann] = &mut members;
    root.log_in("root", "pw");
    ann.log_in("ann", "pw");
    other_ann.log_in("ann", "pw");
    contend(root, "/secret", 1);
    contend(ann, "/app/lock", 2);
    contend(root, "/app/lock", 3);

    let response = root.call("inspect/locks", json!({}));
    let holder = &response["locks"][0]["holder"];
    let grant = &holder["lease"]["grant"];
    assert_eq!((&holder["user"], &grant["user"]), (&json!("ann"), &json!("ann")));
    assert!(grant["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{grant}");
    assert!((1..=700_000).contains(&int(&holder["lease"]["left_ms"])), "{holder}");

    assert_eq!(locks(other_ann), ["/app/lock: /app/lock/2, [/app/lock/3]"]);
    assert!(!other_ann.call("inspect/locks", json!({})).to_string().contains("root"));
    let response = other_ann.call("inspect/leases", json!({}));
    let [own, other] = items(&response["leases"]) else { panic!("{response}") };
    assert_eq!(own["lease"]["grant"]["user"], "ann");
    assert_eq!((int(&other["lease"]["id"]), other["lease"].get("grant")), (3, None));
    let denied = other_ann.try_call("inspect/leases", json!({"id": 1}));
    assert!(denied.unwrap_err().contains("permission denied"));
    assert_eq!(other_ann.call("inspect/leases", json!({"id": 9})).get("leases"), None);

    // Without the member that has served the grant, the log still has the user.
    ann.kill();
    let response = wait_for("a leader", || root.try_call("inspect/locks", json!({})).ok());
    let holder = &response["locks"][0]["holder"];
    assert_eq!((&holder["user"], holder["lease"].get("grant")), (&json!("ann"), None));
}

#[test]
fn writes_and_leases_are_counted_for_clients_that_have_disconnected() {
    let mut member = single(&server(), FLAGS);
    member.v2("PUT", "keys/a", "value=1").text();
    add_users(&member);
    member.log_in("ann", "pw");
    for number in 0..5 {
        member.put("/app/key", &number.to_string());
    }
    member.try_call("kv/put", json!({"key": base64("/denied")})).unwrap_err();
    member.log_in("root", "pw");
    for lease in 1..=3 {
        member.call("lease/grant", json!({"ID": lease, "TTL": 600}));
    }
    member.call("lease/revoke", json!({"ID": 2}));
    let totals = wait_for("the end of the lease", || {
        let response = member.call("inspect/activity", json!({"clients": 1}));
        let clients = items(&response["members"][0]["client_totals"]["clients"]).iter();
        let totals = clients.map(|client| {
            let user = client["user"].as_str().unwrap_or_default().to_owned();
            (user, int(&client["writes"]), int(&client["leases"]))
        });
        let totals: Vec<_> = totals.collect();
        (totals.last()?.2 == 2).then_some(totals)
    });
    assert_eq!(totals, [(String::new(), 1, 0), ("ann".into(), 5, 0), ("root".into(), 0, 2)]);
}

#[test]
fn the_period_of_a_write_rate_continues_after_the_last_write() {
    let member = single(&server(), FLAGS);
    member.put("/idle/key", "1");
    let period_ms = || int(&member.call("inspect/writes", json!({}))["period_ms"]);
    let first_ms = period_ms();
    assert!(first_ms > 0);
    wait_for("a longer period", || (period_ms() > first_ms).then_some(()));
}
