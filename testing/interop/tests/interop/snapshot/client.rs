//! Writes to a server, and reads all that its clients can see.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, request_op::Request as Op,
};
use quorate_proto::mvccpb::KeyValue;
use tonic::Status;
use tonic::transport::Channel;

use quorate_testkit::grpc;

const KEYS: usize = 150;
/// Number of revisions that are read.
const REVISIONS: i64 = 12;
/// Long enough that no lease expires during a test.
const TTL_S: i64 = 5_000;

pub(crate) struct Client {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    compacted: i64,
    /// HashKV and keys by revision. The last one is the latest.
    at: BTreeMap<i64, (u32, Vec<KeyValue>)>,
    /// TTL and keys by id.
    leases: BTreeMap<i64, (i64, Vec<Bytes>)>,
}

impl State {
    pub(crate) fn revision(&self) -> i64 {
        self.at.keys().next_back().copied().unwrap_or_default()
    }

    pub(crate) fn revisions(&self) -> Vec<i64> {
        self.at.keys().copied().collect()
    }

    /// Adds a lease with the keys that name it at the latest revision.
    pub(crate) fn add_lease(&mut self, id: i64, ttl: i64) {
        let keys = self.at[&self.revision()].1.iter().filter(|kv| kv.lease == id);
        self.leases.insert(id, (ttl, keys.map(|kv| kv.key.clone()).collect()));
    }

    pub(crate) fn compare(&self, found: &Self) -> Result<()> {
        let (is, was) = (found.compacted, self.compacted);
        ensure!(is == was, "compacted at {is}, not {was}");
        let (is, was) = (found.revisions(), self.revisions());
        ensure!(is == was, "revisions {is:?}, not {was:?}");
        for (revision, (hash, keys)) in &self.at {
            let (found_hash, found_keys) = &found.at[revision];
            let (is, was) = (found_keys.len(), keys.len());
            ensure!(is == was, "{is} keys at {revision}, not {was}");
            for (expected, found) in keys.iter().zip(found_keys) {
                ensure!(expected == found, "{:?} differs at {revision}", expected.key);
            }
            ensure!(hash == found_hash, "HashKV differs at {revision}");
        }
        ensure!(self.leases == found.leases, "leases {:?}", found.leases);
        Ok(())
    }
}

impl Client {
    pub(crate) fn new(port: u16) -> Result<Self> {
        let channel = grpc::channel(port)?;
        Ok(Self {
            kv: grpc::kv(port)?,
            lease: LeaseClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel),
        })
    }

    /// Puts of all sizes, deletes, txns, leases, and a compaction.
    pub(crate) async fn write(&mut self, seed: u64, writes: usize) -> Result<()> {
        let mut chance = fastrand::Rng::with_seed(seed);
        let mut leases = vec![0, 0, 0];
        for number in 0..5 {
            let id = i64::try_from(seed)? * 100 + number;
            let request = LeaseGrantRequest { id, ttl: TTL_S + number };
            self.lease.lease_grant(request).await?;
            leases.push(id);
        }
        // Keep one lease without keys.
        let idle = leases.pop().context("five leases")?;
        ensure!(idle > 0, "the last lease is one");
        for number in 0..writes {
            let lease = leases[chance.usize(..leases.len())];
            self.write_one(&mut chance, lease).await?;
            if number == writes / 2 {
                let revision = self.revision().await? - 200;
                self.kv.compact(grpc::compaction(revision)).await?;
            }
        }
        Ok(())
    }

    /// A put, delete or txn.
    async fn write_one(&mut self, chance: &mut fastrand::Rng, lease: i64) -> Result<(), Status> {
        match chance.u32(..10) {
            0 => self.kv.delete_range(delete(chance)).await.map(drop),
            1 => self.kv.txn(txn(chance, lease)).await.map(drop),
            _ => self.kv.put(put(chance, lease)).await.map(drop),
        }
    }

    /// Grants a lease that expires soon, unless it is kept alive.
    pub(crate) async fn grant(&mut self, ttl: i64) -> Result<i64, Status> {
        let request = LeaseGrantRequest { id: 0, ttl };
        Ok(self.lease.lease_grant(request).await?.into_inner().id)
    }

    /// Writes and compacts until the task is aborted.
    pub(crate) async fn load(port: u16) -> Result<()> {
        let mut client = Self::new(port)?;
        let mut chance = fastrand::Rng::with_seed(9);
        for number in 1_u64.. {
            client.kv.put(put(&mut chance, 0)).await?;
            if number.is_multiple_of(200) {
                let revision = client.revision().await? - 5_000;
                let request = CompactionRequest { revision, physical: false };
                // Fails if nothing can be compacted.
                let _ = client.kv.compact(request).await;
            }
        }
        Ok(())
    }

    pub(crate) async fn revision(&mut self) -> Result<i64> {
        let response = self.kv.range(grpc::range("none")).await?.into_inner();
        Ok(response.header.context("a header")?.revision)
    }

    /// Reads everything at the latest revision and at some earlier ones.
    pub(crate) async fn read_state(&mut self) -> Result<State> {
        let revision = self.revision().await?;
        let request = HashKvRequest { revision };
        let hash = self.maintenance.hash_kv(request).await?.into_inner();
        // HashKV of etcd 3.4 fails at the compacted revision itself.
        let oldest = hash.compact_revision.max(0) + 1;
        let at = |number| oldest + (revision - oldest) * number / REVISIONS;
        self.read_state_at((0..=REVISIONS).map(at).collect()).await
    }

    /// The state without leases.
    pub(crate) async fn keys_and_hashes(&mut self, revisions: Vec<i64>) -> Result<State> {
        let mut state = State::default();
        for revision in revisions {
            let request = HashKvRequest { revision };
            let hash = self.maintenance.hash_kv(request).await?.into_inner();
            state.compacted = hash.compact_revision;
            let keys = self.keys_at(revision).await?;
            state.at.insert(revision, (hash.hash, keys));
        }
        let last = self.revision().await?;
        ensure!(state.revision() == last, "{last} is the latest revision");
        Ok(state)
    }

    pub(crate) async fn read_state_at(&mut self, revisions: Vec<i64>) -> Result<State> {
        let mut state = self.keys_and_hashes(revisions).await?;
        let leases = self.lease.lease_leases(LeaseLeasesRequest {}).await?;
        for lease in leases.into_inner().leases {
            let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let lease = self.lease.lease_time_to_live(request).await?.into_inner();
            let mut keys = lease.keys;
            keys.sort();
            state.leases.insert(lease.id, (lease.granted_ttl, keys));
        }
        Ok(state)
    }

    /// Reads all keys at a revision; 0 for the latest.
    pub(crate) async fn keys_at(&mut self, revision: i64) -> Result<Vec<KeyValue>> {
        let request = RangeRequest { revision, ..grpc::range_between("\0", "\0") };
        Ok(self.kv.range(request).await?.into_inner().kvs)
    }
}

fn key(chance: &mut fastrand::Rng) -> Bytes {
    let number = chance.usize(..KEYS);
    // v2 paths, text, and invalid UTF-8.
    let key = match number % 3 {
        0 => format!("/dir{}/file{number}", number % 7).into_bytes(),
        1 => format!("key{number}").into_bytes(),
        _ => vec![255, u8::try_from(number).unwrap_or_default(), 0],
    };
    key.into()
}

fn put(chance: &mut fastrand::Rng, lease: i64) -> PutRequest {
    let longest = [0, 1, 32, 33, 300, 4_096, 20_000, 300_000];
    let class = chance.usize(..8).min(chance.usize(..8));
    let bytes = chance.usize(..=longest[class]);
    let key = key(chance);
    let value: Vec<u8> = (0..bytes).map(|_| chance.u8(..)).collect();
    PutRequest { lease, ..grpc::put(key, value) }
}

fn delete(chance: &mut fastrand::Rng) -> DeleteRangeRequest {
    let key = key(chance);
    let range_end = match chance.u32(..10) {
        0 => Bytes::from([&key[..], b"9"].concat()),
        _ => Bytes::new(),
    };
    DeleteRangeRequest { key, range_end, prev_kv: false }
}

/// Up to four puts of different keys.
fn txn(chance: &mut fastrand::Rng, lease: i64) -> TxnRequest {
    let puts = std::iter::repeat_with(|| put(chance, lease)).take(4);
    let puts: BTreeMap<Bytes, PutRequest> = puts.map(|put| (put.key.clone(), put)).collect();
    grpc::txn(puts.into_values().map(Op::RequestPut))
}
