//! Clients that remember what was acknowledged to them.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use quorate_testkit::{Member, base64, bytes, int};
use serde_json::json;

/// Keys of each client. It overwrites them, so that segments are reclaimed and recycled.
const KEYS: u64 = 12;

/// One client, with one request in flight.
pub(crate) struct Client {
    prefix: String,
    rng: fastrand::Rng,
    /// The number of the last write that was sent.
    sent: u64,
    /// For each key, the number and the revision of its last acknowledged write.
    acknowledged: BTreeMap<String, (u64, i64)>,
    pub(crate) acknowledged_count: u64,
}

impl Client {
    pub(crate) fn new(id: usize, seed: u64) -> Self {
        let (prefix, rng) = (format!("{id}/"), fastrand::Rng::with_seed(seed));
        Self { prefix, rng, sent: 0, acknowledged: BTreeMap::new(), acknowledged_count: 0 }
    }

    /// Writes a key, and sometimes compacts. Returns whether the write was acknowledged.
    pub(crate) fn write(&mut self, member: &Member) -> bool {
        self.sent += 1;
        let key = format!("{}{}", self.prefix, self.rng.u64(..KEYS));
        let put = json!({"key": base64(&key), "value": base64(value(self.sent))});
        let Ok(response) = member.try_call("kv/put", put) else {
            return false;
        };
        let revision = int(&response["header"]["revision"]);
        self.acknowledged.insert(key, (self.sent, revision));
        self.acknowledged_count += 1;
        if self.rng.u8(..50) == 0 {
            // Another client may have compacted further.
            let _ = member.try_call("kv/compaction", json!({"revision": revision}));
        }
        true
    }

    /// Checks that each key has its acknowledged write or a later one, intact. What it reads counts
    /// as acknowledged from now on.
    pub(crate) fn check(&mut self, member: &Member) -> Result<()> {
        let end = self.prefix.replace('/', "0");
        let range = json!({"key": base64(&self.prefix), "range_end": base64(end)});
        let response = member.try_call("kv/range", range).map_err(|error| anyhow!(error))?;
        let mut found = BTreeMap::new();
        for entry in response["kvs"].as_array().into_iter().flatten() {
            let (key, text) = (String::from_utf8(bytes(&entry["key"]))?, bytes(&entry["value"]));
            let number = String::from_utf8_lossy(&text[..text.len().min(10)]).parse()?;
            ensure!(text == value(number).as_bytes(), "{key} has a corrupt value");
            found.insert(key, (number, int(&entry["mod_revision"])));
        }
        for (key, expected) in &self.acknowledged {
            let actual = found.get(key).copied().unwrap_or_default();
            // A write that timed out may take effect after a later one, so revisions decide.
            let is_kept = actual == *expected || actual.1 > expected.1 && actual.0 != expected.0;
            ensure!(is_kept, "{key} has lost write {expected:?}, and has {actual:?}");
        }
        self.acknowledged = found;
        Ok(())
    }
}

/// From ten bytes to many blocks.
fn value(number: u64) -> String {
    format!("{number:010}").repeat([1, 30, 500, 60, 6_000][(number % 5) as usize])
}
