//! The clients: writers that try both clusters at any time, and workers that share a lock.
//!
//! A worker uses one cluster, and follows an announcement late or never. It holds the lock until
//! the end that its last renewal has promised.

use quorate_migrate::Side;
use quorate_store::command::{Blob, Compare, DeleteRange, Op, Operand, Put, Relation, Txn};
use quorate_store::tree::{self, Path};
use quorate_store::{KeyRange, Operation, Reply};

use super::world::World;
use crate::workload;

/// Time between two steps of the workers and of expiry, in milliseconds.
const TICK_MS: u64 = 400;
const LOCK: &str = "lock";
const KEYS: u64 = 10;
/// v2 keys. Those that end with `t` have a TTL.
const V2_KEYS: [&str; 7] = ["/a", "/d/x", "/d/y", "/e/f/g", "/_h", "/t", "/d/t"];
const V2_DIRECTORIES: [&str; 3] = ["/d", "/e", "/e/f"];

/// All clients.
pub(super) struct Clients {
    /// False while the operator keeps the workers at etcd.
    pub(super) may_move: bool,
    workers: [Worker; 3],
    tick_at: u64,
    write_at: u64,
    /// Makes values and lease ids unique.
    counter: i64,
}

#[derive(Clone, Copy)]
struct Worker {
    side: Side,
    lease: i64,
    holds_until: u64,
}

impl Clients {
    /// Gives etcd its first keys.
    pub(super) fn new(world: &mut World) -> Self {
        let worker = Worker { side: Side::Source, lease: 0, holds_until: 0 };
        let mut clients =
            Self { may_move: true, workers: [worker; 3], tick_at: 0, write_at: 0, counter: 0 };
        for _ in 0..world.rng.below(30) {
            clients.write(world);
        }
        if world.plan.has_v3() {
            let written = world.apply(Side::Source, Operation::Put(put("k0", 0, 0)));
            written.expect("etcd is writable");
        }
        if world.plan.has_v2() {
            world.etcd.apply_v2(v2_set("/a", 0), world.now);
        }
        clients
    }

    pub(super) fn all_use_etcd(&self) -> bool {
        self.workers.iter().all(|worker| worker.side == Side::Source)
    }

    pub(super) fn move_all(&mut self, side: Side) {
        self.workers.iter_mut().for_each(|worker| worker.side = side);
    }

    pub(super) fn next_at(&self) -> u64 {
        self.tick_at.min(self.write_at)
    }

    /// Does what is due.
    pub(super) fn step(&mut self, world: &mut World) {
        if world.now >= self.write_at {
            self.write_at = world.now + world.draw_ms(&[world.plan.max_write_pause_ms]);
            if world.has_faults {
                self.write(world);
            }
        }
        if world.now >= self.tick_at {
            self.tick_at = world.now + TICK_MS;
            world.etcd.expire(world.now);
            world.new.expire(world.now);
            (0..self.workers.len()).for_each(|index| self.work(world, index));
        }
    }

    /// Tries a write at each cluster. Usually, one of them refuses it.
    fn write(&mut self, world: &mut World) {
        self.counter += 1;
        if world.plan.has_v2() && !world.etcd.refuses_v2_writes() {
            let operation = if world.rng.one_in(4) {
                v2_delete(world)
            } else {
                v2_set(world.rng.pick::<&str>(&V2_KEYS), self.counter)
            };
            world.etcd.apply_v2(operation, world.now);
        }
        let is_stray = world.is_back_open && world.announced == Side::Target;
        if world.plan.has_v3() && (!is_stray || world.plan.has_stray_writes && world.rng.one_in(4))
        {
            self.write_v3(world, Side::Source);
        }
        // Before the migration has begun, no client knows the new cluster.
        if world.plan.writes_to_new && world.new.store().last_mirror().is_some() {
            self.write_v3(world, Side::Target);
        }
    }

    fn write_v3(&mut self, world: &mut World, side: Side) {
        self.counter += 1;
        let (first, counter) = (world.rng.below(KEYS), self.counter);
        let key = |offset: u64| format!("k{}", (first + offset) % KEYS);
        let delete = |range| DeleteRange { range, prev_kv: false };
        let operation = match world.rng.below(10) {
            _ if world.rng.one_in(world.plan.compacts_one_in) => {
                // Not beyond etcd, or `--back` would rarely have the history that it needs.
                let newest = world.history(side).2.min(world.etcd.revision());
                Operation::Compact { revision: (newest - world.rng.below(3).cast_signed()).max(1) }
            }
            0 | 1 => Operation::DeleteRange(delete(KeyRange::point(key(0).into()))),
            2 => Operation::DeleteRange(delete(KeyRange::from_parts(key(0).into(), "l".into()))),
            3..6 => {
                let puts = (1..2 + world.rng.below(4)).map(|n| Op::Put(put(&key(n), counter, 0)));
                let deletion = Op::DeleteRange(delete(KeyRange::point(key(0).into())));
                Operation::Txn(Box::new(Txn {
                    success: puts.chain([deletion]).collect(),
                    ..Txn::default()
                }))
            }
            6 => {
                // A lease that nobody renews.
                let ttl_s = 2 + world.rng.below(10).cast_signed();
                let _ = world.apply(side, Operation::LeaseGrant { id: counter, ttl_s });
                Operation::Put(put(&key(0), counter, counter))
            }
            _ => Operation::Put(put(&key(0), counter, 0)),
        };
        let _ = world.apply(side, operation);
    }

    /// One step of a worker.
    fn work(&mut self, world: &mut World, index: usize) {
        let worker = &mut self.workers[index];
        if self.may_move && world.rng.one_in(world.plan.moves_one_in) {
            worker.side = world.announced;
        }
        let (side, id) = (worker.side, worker.lease);
        if worker.holds_until <= world.now {
            if world.plan.has_v3()
                && world.has_faults
                && (side == Side::Source || world.plan.writes_to_new)
            {
                self.acquire(world, index);
            }
        } else if world.rng.one_in(world.plan.releases_one_in) {
            worker.holds_until = 0;
            let _ = world.apply(side, Operation::LeaseRevoke { id });
        } else if let Ok(Reply::LeaseRenewed { ttl_s }) =
            world.apply(side, Operation::LeaseRenew { id })
        {
            worker.holds_until = world.now + ttl_s.cast_unsigned() * 1_000;
            if side == Side::Source && world.new.is_writable() {
                world.count("renewal at etcd after the cut-over");
            }
        }
    }

    fn acquire(&mut self, world: &mut World, index: usize) {
        let side = self.workers[index].side;
        let is_free = match side {
            Side::Source => !world.etcd.v3.files.contains_key(LOCK.as_bytes()),
            Side::Target => world.new.store().live_version(LOCK.as_bytes()).is_none(),
        };
        if !is_free || world.rng.one_in(2) {
            return;
        }
        self.counter += 1;
        let (id, ttl_s) = (self.counter, 3 + world.rng.below(8).cast_signed());
        let _ = world.apply(side, Operation::LeaseGrant { id, ttl_s });
        let range = KeyRange::point(LOCK.into());
        let txn = Txn {
            compare: vec![Compare {
                range,
                relation: Relation::Equal,
                operand: Operand::Create(0),
            }],
            success: vec![Op::Put(put(LOCK, id, id))],
            failure: Vec::new(),
            undo: None,
        };
        let result = world.apply(side, Operation::Txn(Box::new(txn)));
        if matches!(result, Ok(Reply::Txn(txn)) if txn.succeeded) {
            let holder = self.workers.iter().find(|other| other.holds_until > world.now);
            let holder = holder.map(|other| (other.side, other.lease));
            assert_eq!(holder, None, "MIGRATE-1, MIRROR-3: a second holder at {side:?}");
            let holds_until = world.now + ttl_s.cast_unsigned() * 1_000;
            self.workers[index] = Worker { side, lease: id, holds_until };
        }
    }
}

/// Between two commands, root may delete a v2 key although etcd refuses v2 writes.
pub(super) fn delete_v2_as_root(world: &mut World) {
    if world.plan.has_stray_writes && world.etcd.refuses_v2_writes() && world.rng.one_in(2) {
        let operation = v2_delete(world);
        world.log(format_args!("root: {operation:?}"));
        world.has_v2_stray |= world.etcd.apply_v2(operation, world.now);
    }
}

fn put(key: &str, value: i64, lease: i64) -> Put {
    Put { lease, ..workload::put(key.to_owned(), Blob::new(value.to_string().into())) }
}

fn v2_set(path: &'static str, value: i64) -> Operation {
    let write = tree::Write {
        value: Blob::new(value.to_string().into()),
        ttl_s: path.ends_with('t').then_some(1 + value.cast_unsigned() % 20),
        refresh: false,
    };
    v2_request(path, tree::Op::Set { dir: false, write })
}

fn v2_delete(world: &mut World) -> Operation {
    let path = if world.rng.one_in(3) {
        *world.rng.pick(&V2_DIRECTORIES)
    } else {
        *world.rng.pick(&V2_KEYS)
    };
    v2_request(path, tree::Op::Delete { dir: true, recursive: true })
}

fn v2_request(path: &'static str, op: tree::Op) -> Operation {
    let path = Path::parse(path.into()).expect("a path");
    Operation::Tree(tree::Request { path, op })
}
