//! The requests of the demo's client, which give every page of the console some content. No I/O.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::objects::{self, Deployment, Object};

/// The number of requests in a round, which takes about a second. Most of them are reads, so that
/// the page Changes stays readable.
const ROUND_REQUESTS: usize = 20;
/// Rounds between two renewals of the leases, and between two changes of the Deployment.
const RENEWAL_ROUNDS: u64 = 3;
const CHANGE_ROUNDS: u64 = 10;
const LEASE_SECONDS: u64 = 60;

/// The key that `u` deletes and restores.
pub(super) const UNDO_KEY: &str = "/config/motd";
/// Keys without a lease.
const KEYS: [(&str, &str); 6] = [
    ("/config/checkout", r#"{"workers": 16, "log_level": "info"}"#),
    ("/config/search", r#"{"workers": 4, "index": "products-7"}"#),
    ("/feature-flags/new-cart", "true"),
    // The README deletes these two, and undoes that.
    ("/app/database", "postgres://db1/shop"),
    ("/app/replicas", "3"),
    (UNDO_KEY, "Welcome to the shop."),
];
/// The id of each lease, and the address and value of the service that holds it.
const SERVICES: [(u64, &str, &str); 3] = [
    (0x694d_8f31_c2a0_7b01, "checkout/10.0.0.11:8443", r#"{"version": "4.2.1"}"#),
    (0x694d_8f31_c2a0_7b02, "checkout/10.0.0.12:8443", r#"{"version": "4.2.1"}"#),
    (0x694d_8f31_c2a0_7b03, "search/10.0.0.21:9200", r#"{"version": "1.9.0"}"#),
];

/// A call of the JSON gateway.
pub(super) struct Call {
    /// The path after `/v3/`.
    pub(super) path: &'static str,
    pub(super) request: Value,
}

/// An endless sequence of calls: the sample data, then rounds of changes and reads.
pub(super) struct Samples {
    pending: VecDeque<Call>,
    round: u64,
    started_at: u64,
    deployment: Deployment,
}

impl Samples {
    /// `now` is in seconds since 1970.
    pub(super) fn new(now: u64) -> Self {
        let deployment = Deployment::new(now);
        let mut pending = VecDeque::from(KEYS.map(|(key, value)| put(key, value, 0)));
        pending.extend(services());
        pending.extend(users());
        pending.push_back(reboot_lock(now));
        let deleted = objects::config_map(now);
        let deletion = delete(&deleted.key);
        let objects = [objects::namespace, objects::secret, objects::service].map(|new| new(now));
        pending.extend(objects.map(put_object));
        pending.extend([deleted, deployment.object()].map(put_object));
        pending.push_back(deletion);
        Self { pending, round: 0, started_at: now, deployment }
    }

    /// Returns the same call until it is [`Self::done`].
    pub(super) fn next(&mut self, now: u64) -> &Call {
        if self.pending.is_empty() {
            self.begin_round(now);
        }
        &self.pending[0]
    }

    pub(super) fn done(&mut self) {
        self.pending.pop_front();
    }

    fn begin_round(&mut self, now: u64) {
        let round = self.round;
        let calls = &mut self.pending;
        self.round += 1;
        let sensor = format!("/sensors/{}", round % 7);
        calls.push_back(put(&sensor, round.to_string(), 0));
        if round.is_multiple_of(RENEWAL_ROUNDS) {
            calls.push_back(put_object(objects::lease(self.started_at, now)));
            calls.extend(SERVICES.map(|(id, ..)| call("lease/keepalive", json!({"ID": id}))));
        }
        // Not in the first round: managedFields tell writers apart by the second.
        if round % CHANGE_ROUNDS == 2 {
            self.deployment.change(now);
            calls.push_back(put_object(self.deployment.object()));
        }
        let read = || call("kv/range", json!({"key": base64(KEYS[0].0)}));
        calls.resize_with(ROUND_REQUESTS, read);
    }
}

/// The write that shows when the cluster has a leader again.
pub(super) fn failover_probe() -> Call {
    put("/demo/failover", "The leader was killed.", 0)
}

pub(super) fn status() -> Call {
    call("maintenance/status", json!({}))
}

pub(super) fn transfer(member_id: &str) -> Call {
    call("maintenance/transfer-leadership", json!({"targetID": member_id}))
}

pub(super) fn delete(key: &str) -> Call {
    call("kv/deleterange", json!({"key": base64(key)}))
}

/// Registers the services. The first one holds a lock, and the second one waits for it.
fn services() -> Vec<Call> {
    let mut calls = Vec::new();
    for (id, address, value) in SERVICES {
        calls.push(call("lease/grant", json!({"ID": id, "TTL": LEASE_SECONDS})));
        calls.push(put(&format!("/services/{address}"), value, id));
    }
    let contenders = SERVICES[..2].iter();
    let contend =
        |(id, address, _): &(_, _, _)| put(&format!("/locks/billing/{id:x}"), address, *id);
    calls.extend(contenders.map(contend));
    calls
}

/// A user and a role. Authentication stays disabled, and the user has no password.
fn users() -> [Call; 4] {
    let key = base64("/config/");
    let range_end = base64("/config0");
    let permission = json!({"permType": "READ", "key": key, "range_end": range_end});
    let user = "checkout";
    let role = "config-reader";
    let options = json!({"no_password": true});
    [
        call("auth/role/add", json!({"name": role})),
        call("auth/role/grant", json!({"name": role, "perm": permission})),
        call("auth/user/add", json!({"name": user, "options": options})),
        call("auth/user/grant", json!({"user": user, "role": role})),
    ]
}

fn reboot_lock(now: u64) -> Call {
    let value = json!({"semaphore": 1, "max": 2, "holders": ["node-3"], "since": {"node-3": now}});
    let key = "/coreos.com/updateengine/rebootlock/semaphore";
    put(key, value.to_string(), 0)
}

fn call(path: &'static str, request: Value) -> Call {
    Call { path, request }
}

fn put(key: &str, value: impl AsRef<[u8]>, lease: u64) -> Call {
    let request = json!({"key": base64(key), "value": base64(value), "lease": lease});
    call("kv/put", request)
}

fn put_object(object: Object) -> Call {
    put(&object.key, object.value, 0)
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}
