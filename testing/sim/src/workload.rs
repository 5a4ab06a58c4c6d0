//! Requests of the simulated clients.
//!
//! v2 files, directories and v3 keys have separate names, few enough to cause conflicts. v3 also
//! writes v2's files, and two keys always get the same value in one transaction, which reveals a
//! partly applied one.

mod extremes;

use bytes::Bytes;
use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, Txn,
};
use quorate_store::{Alarm, AlarmBy, AlarmKind, KeyRange, tree};

use crate::plan::Plan;
use crate::rng::Rng;
use quorate_model::Model;

/// Directories in v2. No file ever has these names.
pub(crate) const DIRS: [&str; 4] = ["/t", "/t/d", "/t/d/in", "/t/e"];
const FILES: [&str; 6] = ["/t/a", "/t/b", "/t/d/x", "/t/d/y", "/t/d/in/z", "/t/e/z"];
const KEYS: [&str; 7] = ["k0", "k1", "k2", "k3", "m0", "m1", "m2"];
/// Always written by one transaction, with the same value.
pub(crate) const PAIR: [&str; 2] = ["pair/a", "pair/b"];
const LEASES: i64 = 5;

/// Returns a random request. It uses the model so that conditions often hold.
pub(crate) fn request(rng: &mut Rng, model: &Model, plan: &Plan) -> Operation {
    let mut operation = ordinary_request(rng, model, plan.longest_value);
    if plan.has_extremes && rng.one_in(3) {
        extremes::insert(rng, &mut operation);
    }
    operation
}

fn ordinary_request(rng: &mut Rng, model: &Model, longest_value: u64) -> Operation {
    let mut draw = Generator { rng, model, longest_value };
    if (!model.alarms.is_empty() && draw.rng.one_in(3)) || draw.rng.one_in(64) {
        return draw.alarm();
    }
    match draw.rng.below(32) {
        0..=7 => draw.put(),
        8..=9 => draw.delete(),
        10..=12 => draw.pair(),
        13..=14 => draw.txn(),
        15..=16 => Operation::LeaseGrant { id: draw.lease(), ttl_s: 1 + draw.rng.below(6) as i64 },
        17 => Operation::LeaseRevoke { id: draw.lease() },
        18..=19 => draw.compact(),
        _ => draw.tree(),
    }
}

/// A put that is refused only if an alarm is active.
pub(crate) fn simple_put() -> Put {
    put("k0", Blob::new("a value of more than thirty-two bytes".into()))
}

/// A put without a lease or options.
pub(crate) fn put(key: impl Into<Bytes>, value: Blob) -> Put {
    Put {
        key: key.into(),
        value,
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

struct Generator<'a> {
    rng: &'a mut Rng,
    model: &'a Model,
    longest_value: u64,
}

impl Generator<'_> {
    fn lease(&mut self) -> i64 {
        1 + self.rng.below(LEASES as u64) as i64
    }

    fn name(&mut self, names: &[&str]) -> Bytes {
        Bytes::copy_from_slice(self.rng.pick(names).as_bytes())
    }

    fn key(&mut self) -> Bytes {
        if self.rng.one_in(4) { self.name(&FILES) } else { self.name(&KEYS) }
    }

    /// Short values are stored in the index, long ones in the log.
    fn value(&mut self) -> Blob {
        let length = match self.rng.below(4) {
            0 => self.rng.below(10),
            1 => 30 + self.rng.below(6),
            2 => self.rng.below(200),
            _ => self.rng.below(self.longest_value.max(1)),
        };
        let tag = self.rng.next().to_le_bytes();
        let bytes: Vec<u8> = tag.into_iter().cycle().take(length as usize).collect();
        Blob::new(Bytes::from(bytes))
    }

    fn put_of(&mut self, key: Bytes, value: Blob) -> Put {
        let has_lease = self.rng.one_in(4);
        Put {
            key,
            lease: if has_lease { self.lease() } else { 0 },
            prev_kv: self.rng.one_in(4),
            ..put("", value)
        }
    }

    fn put(&mut self) -> Operation {
        let (key, value) = (self.key(), self.value());
        let mut put = self.put_of(key, value);
        match self.rng.below(10) {
            0 => {
                put.value = Blob::new(Bytes::new());
                put.ignore_value = true;
            }
            1 => {
                put.lease = 0;
                put.ignore_lease = true;
            }
            _ => {}
        }
        Operation::Put(put)
    }

    fn delete_of(&mut self) -> DeleteRange {
        let range = match self.rng.below(4) {
            0 => KeyRange::from_parts(Bytes::from_static(b"k"), Bytes::from_static(b"l")),
            1 => KeyRange::from_parts(Bytes::from_static(b"/t/d/"), Bytes::from_static(b"/t/d0")),
            _ => KeyRange::point(self.key()),
        };
        let prev_kv = self.rng.one_in(3);
        DeleteRange { range, prev_kv }
    }

    fn delete(&mut self) -> Operation {
        Operation::DeleteRange(self.delete_of())
    }

    /// Writes the same value to both keys of [`PAIR`].
    fn pair(&mut self) -> Operation {
        let value = self.value();
        let success = PAIR.map(|key| Op::Put(put(key, value.clone())));
        Operation::Txn(Box::new(Txn { success: success.into(), ..Txn::default() }))
    }

    fn txn(&mut self) -> Operation {
        let key = self.key();
        let file = self.model.files.get(&key[..]);
        let operand = match (self.rng.below(4), file) {
            (0, Some(file)) => Operand::Value(file.value.clone()),
            (1, Some(file)) => Operand::Mod(file.modified as i64),
            (2, Some(file)) => Operand::Version(file.version as i64),
            (3, Some(file)) => Operand::Lease(file.lease),
            _ => Operand::Create(0),
        };
        let relation = *self.rng.pick(&[
            Relation::Equal,
            Relation::Equal,
            Relation::NotEqual,
            Relation::Less,
            Relation::Greater,
        ]);
        let value = self.value();
        let put = self.put_of(key.clone(), value);
        let other = self.value();
        let also = Put { key: Bytes::from_static(b"n/also"), ..self.put_of(key.clone(), other) };
        let delete = DeleteRange {
            range: KeyRange::from_parts(Bytes::from_static(b"m"), Bytes::from_static(b"m1")),
            prev_kv: true,
        };
        let deletes_it = delete.range.contains(&key);
        let mut success = vec![
            Op::Range(Range::all(KeyRange::point(key.clone()))),
            Op::Put(put),
            Op::Put(also.clone()),
        ];
        if !deletes_it && self.rng.one_in(2) {
            success.insert(0, Op::DeleteRange(delete));
        }
        let range = KeyRange::point(key);
        Operation::Txn(Box::new(Txn {
            compare: vec![Compare { range, relation, operand }],
            success,
            failure: vec![Op::Put(also)],
            undo: None,
        }))
    }

    /// Clears an active alarm; if there is none, raises one or clears one that is not active.
    fn alarm(&mut self) -> Operation {
        let by = *self.rng.pick(&[AlarmBy::Client, AlarmBy::Member]);
        if let Some(alarm) = self.model.alarms.keys().next() {
            let (alarm, raise) = (*alarm, false);
            return Operation::Alarm { alarm, raise, by };
        }
        let kind = *self.rng.pick(&[AlarmKind::NoSpace, AlarmKind::Corrupt]);
        let alarm = Alarm { member: self.rng.below(3), kind };
        let raise = !self.rng.one_in(4);
        Operation::Alarm { alarm, raise, by }
    }

    fn compact(&mut self) -> Operation {
        let latest = self.model.revision;
        let is_long_retention = self.rng.one_in(3);
        let max_retained = if is_long_retention { latest + 2 } else { 12 };
        let retained = self.rng.below(max_retained).min(latest);
        Operation::Compact { revision: latest as i64 + 1 - retained as i64 }
    }

    fn write(&mut self) -> tree::Write {
        let ttl = self.rng.one_in(3);
        tree::Write {
            value: self.value(),
            ttl_s: ttl.then(|| 1 + self.rng.below(6)),
            refresh: false,
        }
    }

    fn write_dir(&mut self) -> tree::Write {
        tree::Write { value: Blob::new(Bytes::new()), ..self.write() }
    }

    fn tree(&mut self) -> Operation {
        let (path, op) = match self.rng.below(16) {
            0..=4 => {
                let write = self.write();
                (self.name(&FILES), tree::Op::Set { dir: false, write })
            }
            5 => {
                let op = create(false, false, self.write());
                (self.name(&FILES), op)
            }
            6 => {
                let op = create(false, true, self.write());
                (self.name(&DIRS[1..]), op)
            }
            7..=8 => {
                let mut write = self.write();
                write.refresh = self.rng.one_in(2);
                (self.name(&FILES), tree::Op::Update { write })
            }
            9 => {
                let write = self.write_dir();
                (self.name(&DIRS[1..]), tree::Op::Update { write })
            }
            10..=11 => {
                let path = self.name(&FILES);
                let condition = self.condition(&path);
                let write = self.write();
                (path, tree::Op::CompareAndSwap { condition, write })
            }
            12 => {
                let path = self.name(&FILES);
                let condition = self.condition(&path);
                (path, tree::Op::CompareAndDelete { condition })
            }
            13 => {
                let write = self.write_dir();
                let path = self.name(&DIRS[1..]);
                let op = if self.rng.one_in(2) {
                    tree::Op::Set { dir: true, write }
                } else {
                    create(true, false, write)
                };
                (path, op)
            }
            14 => {
                let (dir, recursive) = (false, false);
                (self.name(&FILES), tree::Op::Delete { dir, recursive })
            }
            _ => {
                let (dir, recursive) = (true, self.rng.one_in(2));
                let first = usize::from(!self.rng.one_in(6));
                (self.name(&DIRS[first..]), tree::Op::Delete { dir, recursive })
            }
        };
        let path = tree::Path::parse(path).expect("scripts use clean paths");
        Operation::Tree(tree::Request { path, op })
    }

    fn condition(&mut self, path: &[u8]) -> tree::Condition {
        let file = self.model.files.get(path);
        let value = file.map_or_else(|| Bytes::from_static(b"other"), |file| file.value.clone());
        let index = file.map_or(3, |file| file.modified);
        match self.rng.below(4) {
            0 => tree::Condition { value: None, index },
            1 => tree::Condition { value: Some(Bytes::from_static(b"wrong")), index: 0 },
            _ => tree::Condition { value: Some(value).filter(|value| !value.is_empty()), index: 0 },
        }
    }
}

fn create(dir: bool, in_order: bool, write: tree::Write) -> tree::Op {
    tree::Op::Create { dir, in_order, write }
}
