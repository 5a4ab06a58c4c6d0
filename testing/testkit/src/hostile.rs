//! Generates the traffic of a hostile tenant, for a member on loopback.
//!
//! An [`Attack`] is a few bursts of concurrent calls. The seed decides the calls, but not their
//! timing. An [`Attacker`] waits briefly for each burst, and keeps its connections open until it
//! repeats the attack. So different attacks overlap, and the attacker's own resources are bounded.

/// Builds a message with these fields, and defaults for the others.
macro_rules! message {
    ($type:ty; $($field:ident: $value:expr),+) => {{
        let mut message = <$type>::default();
        $(message.$field = $value.into();)+
        message
    }};
}

/// Like `message!`, but returns the encoded message.
macro_rules! encode {
    ($($token:tt)+) => { prost::Message::encode_to_vec(&message!($($token)+)) };
}

mod attacks;
mod calls;
mod methods;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::{Member, TIMEOUT, grpc, int, os};
pub use attacks::{Attack, SILENT_CONNECTIONS};
use calls::{Burst, Connections, Target};
use methods::Generator;

/// The flag that the member needs.
pub const DOMAIN_FLAG: &str = "--tenant-domain=etcd.test";
/// Calls that take longer continue beside the next burst.
const BURST_WAIT: Duration = Duration::from_millis(400);
/// A mix closes all its connections after this many attacks.
const OVERLAPPING_ATTACKS: usize = 7;

/// A tenant that is selected by its host name. Its methods panic if a call fails.
pub struct Tenant<'a> {
    member: &'a Member,
    /// Its name.
    pub name: &'a str,
    /// The token of its root user; empty without users.
    token: String,
}

impl<'a> Tenant<'a> {
    /// Creates an open tenant. Other limits have their defaults.
    pub fn create(member: &'a Member, name: &'a str, limits: &[(&str, u64)]) -> Self {
        let limit = |(name, value): &(&str, u64)| json!({"name": name, "value": value});
        let limits: Value = limits.iter().map(limit).collect();
        let request = json!({"name": name, "openness": "OPEN", "limits": limits});
        member.call("inspect/tenant/change", request);
        let token = String::new();
        Self { member, name, token }
    }

    /// Enables authentication through v2, which also admits guests, and logs in.
    pub fn enable_users(&mut self) {
        let root = json!({"user": "root", "password": "secret"});
        self.send("PUT", "/v2/auth/users/root", &root);
        self.send("PUT", "/v2/auth/enable", &json!({}));
        self.log_in();
    }

    /// Gets a new token for root.
    pub fn log_in(&mut self) {
        let response =
            self.call("auth/authenticate", &json!({"name": "root", "password": "secret"}));
        self.token = response["token"].as_str().expect("a token").to_owned();
    }

    /// Sends a request on a new connection.
    pub fn send(&self, verb: &str, path: &str, body: &Value) -> crate::Response {
        let (host, body) = (self.host(), body.to_string());
        let mut headers = vec![("Host", &*host), ("Content-Type", "application/json")];
        headers.extend((!self.token.is_empty()).then_some(("Authorization", &*self.token)));
        let response = self.member.http(verb, path, &headers, &body);
        assert!(response.status < 300, "{host}{path}: {}", response.text());
        response
    }

    /// Calls the JSON gateway, and returns the first message.
    pub fn call(&self, path: &str, request: &Value) -> Value {
        let mut response = self.send("POST", &format!("/v3/{path}"), request);
        response.message().expect("a message")
    }

    /// Returns its `inspect.Tenant`, as the operator sees it.
    pub fn inspect(&self) -> Value {
        let request = json!({"name": self.name});
        self.member.call("inspect/tenants", request)["tenants"][0].take()
    }

    /// Deletes the tenant with its data.
    pub fn delete(self) {
        let request = json!({"action": "DELETE", "name": self.name});
        self.member.call("inspect/tenant/change", request);
    }

    fn host(&self) -> String {
        format!("{}.etcd.test", self.name)
    }
}

/// The hostile client of one tenant. Dropping it closes all its connections.
pub struct Attacker<'a> {
    tenant: &'a Tenant<'a>,
    generator: Generator,
    target: Target,
    prepared: BTreeMap<Attack, Vec<Connections>>,
    running: BTreeMap<Attack, Vec<Connections>>,
    runtime: Runtime,
}

impl<'a> Attacker<'a> {
    /// Sends nothing yet. Uses root's token for v3, if there is one, and no login for v2.
    pub fn new(tenant: &'a Tenant<'a>, seed: u64) -> Result<Self> {
        os::raise_open_files_limit()?;
        Ok(Self {
            tenant,
            generator: Generator::new(seed),
            target: Target {
                port: tenant.member.client.number,
                host: tenant.host(),
                token: tenant.token.clone(),
                outcomes: Default::default(),
            },
            prepared: BTreeMap::new(),
            running: BTreeMap::new(),
            runtime: grpc::runtime()?,
        })
    }

    /// Writes this many small keys, rounded up to thousands, for the attacks that read or delete.
    pub fn fill(&mut self, keys: u32) -> Result<()> {
        self.generator.keys = keys;
        for first in (0..keys).step_by(1_000) {
            let connections = self.send(attacks::small_keys(first..first + 1_000), TIMEOUT);
            ensure!(connections.is_finished(), "the fill timed out");
        }
        Ok(())
    }

    /// Creates the state that makes an attack expensive, such as its watches.
    pub fn prepare(&mut self, attack: Attack) {
        self.prepared.remove(&attack);
        let bursts = self.generator.preparation(attack);
        self.prepared.insert(attack, self.send_all(bursts));
    }

    /// Runs an attack once. Errors of its calls are only counted.
    pub fn run(&mut self, attack: Attack) {
        self.generator.revision = int(&self.tenant.inspect()["revision"]);
        let bursts = self.generator.bursts(attack);
        self.running.remove(&attack);
        self.running.insert(attack, self.send_all(bursts));
    }

    /// Prepares and runs every attack, in random order, while `proceed` returns true.
    pub fn run_mix(&mut self, proceed: impl Fn() -> bool) {
        let attacks = self.generator.mix().into_iter().take_while(|_| proceed());
        for (index, attack) in attacks.enumerate() {
            // A tenant that stayed at its limits would only get cheap refusals.
            if index % OVERLAPPING_ATTACKS == 0 {
                self.prepared.clear();
                self.running.clear();
            }
            self.prepare(attack);
            self.run(attack);
        }
    }

    /// Returns the number of finished calls for each status since the previous call.
    pub fn take_outcomes(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.target.outcomes.lock().expect("no holder panics"))
    }

    fn send_all(&self, bursts: Vec<Burst>) -> Vec<Connections> {
        let send = |burst| self.send(burst, BURST_WAIT);
        bursts.into_iter().map(send).collect()
    }

    fn send(&self, burst: Burst, wait: Duration) -> Connections {
        self.runtime.block_on(self.target.send(burst, wait))
    }
}
