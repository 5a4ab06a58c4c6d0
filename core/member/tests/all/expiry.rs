//! P5 with many leases and v2 TTLs, on a single member in virtual time.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_log::{EntryAt, MemoryDisk};
use quorate_member::{Consensus, DiskValues, Effect, Input, Now, Persisted, Renewal, StateMachine};
use quorate_store::command::{Blob, Operation, Proposal, Put, RequestId};
use quorate_store::{Requester, tree};

/// Duration of a sync, in milliseconds.
const SYNC_MS: u64 = 100;
const TICK_MS: u64 = 100;
const TTL_MS: u64 = 4_000;
/// P5.
const LATE_MS: u64 = 1_000;

struct Leader {
    consensus: Consensus,
    state_machine: StateMachine,
    now: Now,
    counter: u64,
    /// Writes in flight, and when each is durable.
    syncs: VecDeque<(u64, Persisted)>,
    /// The largest number of changes in one applied batch.
    max_changes: usize,
}

impl Leader {
    fn start() -> Self {
        let consensus = crate::common::consensus(1);
        let mut leader = Self {
            state_machine: StateMachine::genesis(consensus.members().to_vec()),
            consensus,
            now: Now::default(),
            counter: 0,
            syncs: VecDeque::new(),
            max_changes: 0,
        };
        leader.run(1_000);
        assert!(leader.consensus.leads());
        leader
    }

    fn step(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Vec::new();
            self.consensus.step(self.now, input, &mut effects).expect("no halt");
            for effect in effects {
                if let Effect::Persist(persist) = effect {
                    let indexes = persist.entries.iter().map(|entry| entry.index);
                    let at = indexes.map(|index| (index, EntryAt::default())).collect();
                    let (due, ready) = (self.now.monotonic.0 + SYNC_MS, persist.ready);
                    self.syncs.push_back((due, Persisted { ready, at }));
                } else if let Effect::Apply(batch) = effect {
                    let values = DiskValues(MemoryDisk::default());
                    let notice = self.state_machine.apply(&batch, &values).expect("no halt").notice;
                    self.max_changes = self.max_changes.max(notice.changes);
                    inputs.push_back(Input::Applied(notice));
                }
            }
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now.monotonic.0 += 1;
            let now_ms = self.now.monotonic.0;
            while let Some((_, synced)) = self.syncs.pop_front_if(|(due, _)| *due <= now_ms) {
                self.step(Input::Persisted(synced));
            }
            if now_ms.is_multiple_of(TICK_MS) {
                self.step(Input::Tick);
            }
        }
    }

    /// Proposes commands at once, and waits for one sync.
    fn write(&mut self, operations: impl Iterator<Item = Operation>) {
        let proposals = operations.map(|operation| {
            self.counter += 1;
            let id = RequestId { member: 1, incarnation: 1, counter: self.counter };
            Proposal::requested_by(&Requester::Member, id, self.now.wall, &operation)
        });
        let proposals = proposals.collect();
        self.step(Input::Propose(proposals));
        self.run(SYNC_MS);
    }

    /// Grants leases with ids from 1 that end at the same moment.
    fn grant(&mut self, count: i64, keys_each: usize) {
        let ttl_s = TTL_MS as i64 / 1_000;
        self.write((1..=count).flat_map(|id| {
            let keys = (0..keys_each).map(move |key| put(format!("{id}/{key}"), id));
            [Operation::LeaseGrant { id, ttl_s }].into_iter().chain(keys)
        }));
        assert_eq!(self.leases(), count as usize);
        self.max_changes = 0;
    }

    fn leases(&self) -> usize {
        self.state_machine.store().leases().len()
    }
}

#[test]
fn footprint_1_leases_are_counted_with_their_timers() {
    for count in [2_000, 20_000] {
        let mut leader = Leader::start();
        for first in (1..=count).step_by(100) {
            leader.write((first..first + 100).map(|id| Operation::LeaseGrant { id, ttl_s: 600 }));
        }
        let counted = leader.state_machine.state().memory_bytes();
        let real = crate::allocator::held_bytes(leader);
        println!("{count} leases with timers: counted {counted}, allocated {real}");
        assert!(counted.abs_diff(real) <= real / 5, "counted {counted}, allocated {real}");
    }
}

fn put(key: String, lease: i64) -> Operation {
    Operation::Put(Put {
        key: key.into(),
        value: Blob::new(Bytes::new()),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

#[test]
fn thirty_thousand_leases_expire_within_a_second() {
    let mut leader = Leader::start();
    leader.grant(30_000, 1);
    leader.run(TTL_MS - 1);
    assert_eq!(leader.leases(), 30_000);
    leader.run(LATE_MS);
    assert_eq!(leader.leases(), 0);
}

#[test]
fn thirty_thousand_v2_keys_expire_within_a_second() {
    expire_v2_keys(30_000, LATE_MS);
}

#[test]
fn backlog_of_v2_keys_expires() {
    expire_v2_keys(200_000, 20 * SYNC_MS + LATE_MS);
}

fn expire_v2_keys(count: u64, late_ms: u64) {
    let mut leader = Leader::start();
    leader.write((0..count).map(|key| {
        let write = tree::Write {
            value: Blob::new(Bytes::new()),
            ttl_s: Some(TTL_MS / 1_000),
            refresh: false,
        };
        Operation::Tree(tree::Request {
            path: tree::Path::parse(format!("/{key}").into()).expect("a valid path"),
            op: tree::Op::Set { dir: false, write },
        })
    }));
    let revision = leader.state_machine.store().revision().get();
    leader.run(TTL_MS - SYNC_MS - 1);
    assert_eq!(leader.state_machine.store().revision().get(), revision);
    leader.run(late_ms);
    assert_eq!(leader.state_machine.store().revision().get(), revision + count);
}

#[test]
fn leases_with_many_keys_expire_in_bounded_rounds() {
    let mut leader = Leader::start();
    leader.grant(100, 1_000);
    leader.run(TTL_MS + LATE_MS);
    assert_eq!(leader.leases(), 0);
    assert_eq!(leader.max_changes, 20_000);
}

#[test]
fn lease_with_more_keys_than_a_round_expires_at_one_revision() {
    let mut leader = Leader::start();
    leader.grant(1, 100_000);
    let revision = leader.state_machine.store().revision();
    leader.run(TTL_MS + LATE_MS);
    assert_eq!((leader.leases(), leader.max_changes), (0, 100_000));
    assert_eq!(leader.state_machine.store().revision(), revision.next());
}

#[test]
fn backlog_of_half_a_million_leases_expires() {
    let mut leader = Leader::start();
    leader.grant(500_000, 0);
    leader.run(TTL_MS + 25 * SYNC_MS + LATE_MS);
    assert_eq!(leader.leases(), 0);
}

// LEASECLOCK-2.
#[test]
fn batch_of_renewals_protects_its_leases_while_it_is_in_flight() {
    let mut leader = Leader::start();
    leader.grant(1_500, 0);
    leader.run(TTL_MS - 1);
    assert_eq!(leader.consensus.renew(leader.now, 1), Renewal::ByLog);
    // Lease 1 is left out, and the last one does not exist.
    let ids = (2..=1_501).collect();
    leader.write([Operation::LeaseRenewBatch { ids }].into_iter());
    let renewed = Renewal::Done { ttl_s: 4 };
    assert_eq!(leader.consensus.renew(leader.now, 2), renewed);
    leader.run(TTL_MS - 1);
    assert_eq!(leader.leases(), 1_499);
}
