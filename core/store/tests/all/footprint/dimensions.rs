//! The ways in which a state can be large, except users and roles.

use bytes::Bytes;
use quorate_store::command::{Blob, DeleteRange, Op, Operation, Put, Txn, UndoMark, UndoTarget};
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, KeyRange, MemberChange, Requester, Revision, Role, TimelineId, tree,
};

use super::Site;

/// One way in which a state grows.
pub(super) struct Dimension {
    pub(super) name: &'static str,
    /// Adds the item with this number.
    pub(super) write: fn(&mut Site, u64),
    /// Removes it again, if a compaction does not.
    pub(super) delete: fn(&mut Site, u64),
    /// The test uses this fraction of its usual number of items.
    pub(super) divisor: u64,
}

const KEYS: Dimension = Dimension {
    name: "keys",
    write: |site, number| write(site, key(number), 100),
    delete: |site, number| remove(site, key(number)),
    divisor: 1,
};

const HISTORY: Dimension = Dimension { delete: |_, _| {}, ..KEYS };

pub(super) const DIMENSIONS: &[Dimension] = &[
    KEYS,
    Dimension {
        name: "short keys in random order",
        write: |site, number| write(site, random_key(number), 8),
        delete: |site, number| remove(site, random_key(number)),
        ..KEYS
    },
    Dimension {
        name: "keys of 1,000 bytes",
        write: |site, number| write(site, format!("{number:01000}").into(), 8),
        delete: |site, number| remove(site, format!("{number:01000}").into()),
        divisor: 4,
    },
    Dimension {
        name: "values of 14 to 22 bytes",
        write: |site, number| write(site, key(number), 14 + number as usize % 9),
        ..KEYS
    },
    Dimension {
        name: "keys in long revisions",
        write: |site, number| {
            if number % 2_000 == 0 {
                let puts = (number..number + 2_000).map(|number| Op::Put(put(key(number), 8)));
                site.apply(&txn(puts.collect()));
            }
        },
        ..KEYS
    },
    Dimension { name: "versions of one key", write: |site, _| write(site, key(0), 100), ..HISTORY },
    Dimension {
        name: "versions of 4 kB, ten of each key",
        write: |site, number| write(site, key(number / 10), 4_000),
        ..HISTORY
    },
    Dimension {
        name: "versions, a minute apart",
        write: |site, _| {
            site.wall_ms += 60_000;
            write(site, key(0), 8);
        },
        ..HISTORY
    },
    Dimension {
        name: "tombstones",
        write: |site, number| {
            write(site, key(number), 100);
            remove(site, key(number));
        },
        ..HISTORY
    },
    Dimension {
        name: "leases",
        write: |site, number| site.apply(&grant(number as i64 + 1)),
        delete: |site, number| site.apply(&Operation::LeaseRevoke { id: number as i64 + 1 }),
        ..KEYS
    },
    Dimension {
        name: "leases with random ids",
        write: |site, number| site.apply(&grant(random(number) as i64)),
        delete: |site, number| site.apply(&Operation::LeaseRevoke { id: random(number) as i64 }),
        ..KEYS
    },
    Dimension {
        name: "leases with one key",
        write: |site, number| {
            let lease = number as i64 + 1;
            site.apply(&grant(lease));
            site.apply(&Operation::Put(Put { lease, ..put(key(number), 8) }));
        },
        ..KEYS
    },
    Dimension {
        name: "keys on one lease",
        write: |site, number| {
            if number == 0 {
                site.apply(&grant(1));
            }
            site.apply(&Operation::Put(Put { lease: 1, ..put(key(number), 8) }));
        },
        ..KEYS
    },
    Dimension {
        name: "v2 directories",
        write: |site, number| write_v2(site, number, true, None),
        delete: remove_v2,
        ..KEYS
    },
    Dimension {
        name: "v2 directories with a renewed TTL",
        write: |site, number| {
            write_v2(site, number, true, Some(60));
            let write = v2_write(Some(90));
            apply_v2(site, number, tree::Op::Update { write });
        },
        delete: remove_v2,
        ..KEYS
    },
    Dimension {
        name: "v2 keys with a renewed TTL",
        write: |site, number| {
            write_v2(site, number, false, Some(60));
            write_v2(site, number, false, Some(90));
        },
        delete: remove_v2,
        ..KEYS
    },
    Dimension {
        name: "authors",
        write: |site, number| {
            let name = format!("{:0100}", number % 50).into();
            site.requester = Requester::User { name, revision: 1 };
            write(site, key(0), 8);
        },
        ..HISTORY
    },
    Dimension {
        name: "undo marks",
        write: |site, _| {
            let target = UndoTarget::At(Revision::FIRST);
            let mark =
                UndoMark { target, shown: Revision::FIRST, operation_id: 1, is_for_v2: false };
            let success = vec![Op::Put(put(key(0), 8))];
            site.apply(&Operation::Txn(Box::new(Txn {
                success,
                undo: Some(mark),
                ..Txn::default()
            })));
        },
        ..HISTORY
    },
    Dimension {
        name: "members",
        write: |site, number| site.apply(&add_member(number + 1)),
        delete: |site, number| remove_member(site, number + 1),
        divisor: 20,
    },
    Dimension {
        name: "removed members",
        write: |site, number| {
            let id = random(number);
            site.apply(&add_member(id));
            remove_member(site, id);
        },
        ..HISTORY
    },
    Dimension {
        name: "removed members with names",
        write: |site, number| {
            let id = random(number);
            site.apply(&add_member(id));
            let name = format!("quorate-{id}");
            let peer_urls = urls(id, 2380);
            let storage = Default::default();
            let start = MemberChange::Publish { name, client_urls: urls(id, 2379), storage };
            for change in [start, MemberChange::Announce { peer_urls }] {
                site.apply(&Operation::Member { id, change });
            }
            remove_member(site, id);
        },
        delete: |_, _| {},
        divisor: 4,
    },
    Dimension {
        name: "timelines and epochs",
        write: |site, number| {
            site.state.begin_entry(number + 1, number + 1, &[u8::MAX]);
            let parent = site.state.ancestry().timeline.as_ref().expect("TIMELINE-1").id;
            let id = TimelineId::derive([number]);
            let change = MemberChange::Branch { parent, id, revision: 1, client_writes: 0 };
            site.apply(&Operation::Member { id: 0, change });
        },
        delete: |_, _| {},
        divisor: 10,
    },
    Dimension {
        name: "alarms",
        write: |site, number| set_alarm(site, number, true),
        // The test's own writes need all of them cleared.
        delete: |site, number| {
            set_alarm(site, number, false);
            set_alarm(site, number - 1, false);
        },
        divisor: 20,
    },
];

/// A name of 30 bytes.
pub(super) fn key(number: u64) -> Bytes {
    format!("/app/service/instance-{number:08}").into()
}

pub(super) fn put(key: Bytes, value_bytes: usize) -> Put {
    let value = Blob::new(vec![b'v'; value_bytes].into());
    Put { key, value, lease: 0, prev_kv: false, ignore_value: false, ignore_lease: false }
}

pub(super) fn delete(key: Bytes) -> DeleteRange {
    DeleteRange { range: KeyRange::point(key), prev_kv: false }
}

pub(super) fn txn(success: Vec<Op>) -> Operation {
    Operation::Txn(Box::new(Txn { success, ..Txn::default() }))
}

pub(super) fn grant(id: i64) -> Operation {
    Operation::LeaseGrant { id, ttl_s: 60 }
}

pub(super) fn add_member(id: u64) -> Operation {
    let change =
        MemberChange::Add { peer_urls: urls(id, 2380), role: Role::Joining, max_learners: 1 };
    Operation::Member { id, change }
}

fn remove_member(site: &mut Site, id: u64) {
    site.apply(&Operation::Member { id, change: MemberChange::Remove });
}

fn urls(id: u64, port: u16) -> Vec<String> {
    vec![format!("https://quorate-{id}.quorate.default.svc.cluster.local:{port}")]
}

fn set_alarm(site: &mut Site, member: u64, raise: bool) {
    let alarm = Alarm { member, kind: AlarmKind::NoSpace };
    site.apply(&Operation::Alarm { alarm, raise, by: AlarmBy::Client });
}

fn random(number: u64) -> u64 {
    crate::support::Rng(number).next()
}

fn random_key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&random(number).to_le_bytes())
}

fn write(site: &mut Site, key: Bytes, value_bytes: usize) {
    site.apply(&Operation::Put(put(key, value_bytes)));
}

fn remove(site: &mut Site, key: Bytes) {
    site.apply(&Operation::DeleteRange(delete(key)));
}

fn v2_write(ttl_s: Option<u64>) -> tree::Write {
    tree::Write { value: Blob::new(Bytes::new()), ttl_s, refresh: false }
}

fn write_v2(site: &mut Site, number: u64, dir: bool, ttl_s: Option<u64>) {
    apply_v2(site, number, tree::Op::Set { dir, write: v2_write(ttl_s) });
}

fn remove_v2(site: &mut Site, number: u64) {
    apply_v2(site, number, tree::Op::Delete { dir: true, recursive: false });
}

fn apply_v2(site: &mut Site, number: u64, op: tree::Op) {
    let path = tree::Path::parse(key(number)).expect("a valid path");
    site.apply(&Operation::Tree(tree::Request { path, op }));
}
