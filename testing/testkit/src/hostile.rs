//! Generates the traffic of a hostile client, for a member on loopback.
//!
//! An attack is a few bursts of concurrent calls. The seed decides the calls, but not their
//! timing. An [`Attacker`] waits briefly for each burst, and keeps its connections open until it
//! repeats the attack. So different attacks overlap, and the attacker's own resources are bounded.

mod attacks;
mod calls;
mod methods;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::{Member, TIMEOUT, base64, grpc, int, os};
use attacks::Attack;
use calls::{Burst, Connections, Target};
use methods::Generator;

/// Calls that take longer continue beside the next burst.
const BURST_WAIT: Duration = Duration::from_millis(400);
/// A mix closes all its connections after this many attacks.
const OVERLAPPING_ATTACKS: usize = 7;

/// A hostile client. Dropping it closes all its connections.
pub struct Attacker<'a> {
    member: &'a Member,
    generator: Generator,
    target: Target,
    prepared: BTreeMap<Attack, Vec<Connections>>,
    running: BTreeMap<Attack, Vec<Connections>>,
    runtime: Runtime,
}

impl<'a> Attacker<'a> {
    /// Sends nothing yet. Uses `token` for v3, and no login for v2.
    pub fn new(member: &'a Member, token: Option<&str>, seed: u64) -> Result<Self> {
        os::raise_open_files_limit()?;
        Ok(Self {
            member,
            generator: Generator::new(seed),
            target: Target {
                port: member.client.number,
                token: token.unwrap_or_default().to_owned(),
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
    fn prepare(&mut self, attack: Attack) {
        self.prepared.remove(&attack);
        let bursts = self.generator.preparation(attack);
        self.prepared.insert(attack, self.send_all(bursts));
    }

    /// Runs an attack once. Errors of its calls are only counted.
    fn run(&mut self, attack: Attack) {
        // An overloaded member may refuse this call, too.
        if let Ok(response) = self.member.try_call("kv/range", json!({"key": base64("\0")})) {
            self.generator.revision = int(&response["header"]["revision"]);
        }
        let bursts = self.generator.bursts(attack);
        self.running.remove(&attack);
        self.running.insert(attack, self.send_all(bursts));
    }

    /// Prepares and runs every attack, in random order.
    pub fn run_mix(&mut self) {
        for (index, attack) in self.generator.mix().into_iter().enumerate() {
            // A client that stayed at the member's limits would only get cheap refusals.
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
