//! The history that a member streams, compared with that of the real store.

use quorate_store::command::{Compare, DeleteRange, Op, Operand, Range, Relation, Txn};
use quorate_store::{Alarm, AlarmBy, AlarmKind, KeyRange, Position, Revision};

use super::*;

const END: (Revision, UnixMs) = (Revision::MAX_LOADED, UnixMs(u64::MAX));

fn reader(source: &Source, max_bytes: usize) -> HistoryReader<'_> {
    HistoryReader { repository: &source.repository, max_bytes, on_progress: &|| true }
}

/// Returns the writes, and the other events as text.
fn read(source: &Source, since: (u64, u64), max_bytes: usize) -> (Vec<LoggedWrite>, Vec<String>) {
    let query = WriteQuery {
        since: (Position::start_of(Revision::new(since.0)), UnixMs(since.1)),
        until: END,
        wants: &|_, _| true,
        needs_previous: &|_, _| true,
    };
    let (mut all, mut others) = (Vec::new(), Vec::new());
    let mut emit = |event| match event {
        HistoryEvent::Writes(writes, _) => all.extend(writes),
        HistoryEvent::Gap(first, last) => others.push(format!("gap {first} {last}")),
        HistoryEvent::Problem(error) => others.push(error.to_string()),
    };
    reader(source, max_bytes).writes(&query, &mut emit).unwrap();
    (all, others)
}

fn revisions(writes: &[LoggedWrite]) -> Vec<u64> {
    let revisions = writes.iter().map(|write| write.position.revision.get());
    revisions.collect()
}

/// Draws commands of which many fail.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: i64) -> i64 {
        self.0 = (self.0.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        (self.0 >> 33) as i64 % end
    }

    fn range(&mut self, prefix: i64) -> KeyRange {
        let end = [String::new(), format!("{prefix}~")][usize::from(self.below(4) == 0)].clone();
        KeyRange::from_parts(format!("{prefix}{}", self.below(3)).into(), end.into())
    }

    fn value(&mut self) -> Bytes {
        "0123456789abcdef".repeat(self.below(4) as usize).into()
    }

    fn compare(&mut self, revision: i64) -> Compare {
        use Relation::{Equal, Greater, Less, NotEqual};
        let prefix = self.below(3);
        Compare {
            range: self.range(prefix),
            relation: [Equal, Greater, Less, NotEqual][self.below(4) as usize],
            operand: match self.below(5) {
                0 => Operand::Version(self.below(3)),
                1 => Operand::Create(revision - self.below(9)),
                2 => Operand::Mod(revision - self.below(9)),
                3 => Operand::Lease(self.below(3)),
                _ => Operand::Value(self.value()),
            },
        }
    }

    /// Each operation of a branch has its own prefix, so that most txns are valid.
    fn txn(&mut self, prefixes: &[i64], revision: i64) -> Box<Txn> {
        let mut branch = || (prefixes.iter().map(|prefix| self.op(*prefix, revision))).collect();
        Box::new(Txn {
            success: branch(),
            failure: branch(),
            compare: (0..self.below(3)).map(|_| self.compare(revision)).collect(),
        })
    }

    fn op(&mut self, prefix: i64, revision: i64) -> Op {
        let (range, prev_kv) = (self.range(prefix), false);
        let (value, lease) = (self.value(), self.below(3) * self.below(2));
        match self.below(8) {
            0 => Op::Txn(self.txn(&[prefix], revision)),
            1 => Op::Range(Range {
                revision: [-1, 0, revision + 1 - self.below(20)][self.below(3) as usize],
                ..Range::all(range)
            }),
            2 | 3 => Op::DeleteRange(DeleteRange { range, prev_kv }),
            _ => Op::Put(Put {
                key: range.start,
                prev_kv,
                ignore_value: value.is_empty() && self.below(3) == 0,
                ignore_lease: lease == 0 && self.below(9) == 0,
                value: Blob::new(value),
                lease,
            }),
        }
    }

    fn operation(&mut self, revision: i64) -> Operation {
        let id = 1 + self.below(2);
        match (self.below(12), self.op(id, revision)) {
            (0 | 1, _) => Operation::LeaseGrant { id, ttl_s: 60 },
            (2, _) => Operation::LeaseRevoke { id },
            (3, _) => Operation::Compact { revision: revision + 1 - self.below(9) },
            (4, _) => Operation::Alarm {
                alarm: Alarm {
                    member: 1,
                    kind: [AlarmKind::NoSpace, AlarmKind::Corrupt][id as usize - 1],
                },
                raise: self.below(8) == 0,
                by: AlarmBy::Client,
            },
            (5..8, Op::Put(put)) => Operation::Put(put),
            (5..8, Op::DeleteRange(delete)) => Operation::DeleteRange(delete),
            _ => Operation::Txn(self.txn(&[0, 1, 2], revision)),
        }
    }
}

fn stored_writes(source: &Source, first: Revision) -> impl Iterator<Item = LoggedWrite> {
    let store = source.state_machine.default_store();
    store.changes(first).map(move |change| {
        let (key, revision, sub) = (change.key.clone(), change.revision, change.sub);
        let [before, after] = [revision.previous(), revision].map(|at| {
            let value = store.version_at(&key, at)?.read(&key, &source.log);
            Some(Bytes::from(value.unwrap().into_owned()))
        });
        LoggedWrite { key, position: Position { revision, sub }, time: change.wall, before, after }
    })
}

/// LOOKBACK-1. The cache holds about one upload, so values are downloaded again.
#[test]
fn streamed_writes_are_those_of_the_store_for_random_commands() {
    let (mut source, mut dice, mut expected) = (Source::new(), Dice(1), Vec::new());
    for step in 0..5_000 {
        if step % 503 == 0 {
            source.copy(0).finish(&|| {}).unwrap();
        }
        let revision = Revision::new(source.now().revision);
        let operation = dice.operation(revision.to_wire());
        // A request that writes a key twice never reaches the log.
        let proposal = Proposal::new(RequestId::default(), UnixMs(0), &operation);
        let is_valid = quorate_store::Command::decode(&proposal.stamp(ClusterTime(0))).is_ok();
        let operation = if is_valid { operation } else { Operation::Tick };
        // The commands of other stores do not count.
        let store = StoreId(u64::from(step % 17 == 0));
        source.apply_in(store, &Requester::Anonymous, &operation, step);
        expected.extend(stored_writes(&source, revision.next()));
        if step % 10 == 9 {
            source.upload();
        }
    }
    let (writes, others) = read(&source, (0, 0), 32 << 10);
    assert_eq!(others, [""; 0]);
    assert!(expected.len() > 1_000 && writes.len() == expected.len());
    for (write, expected) in writes.iter().zip(&expected) {
        assert_eq!(write, expected);
    }
}

#[test]
fn streamed_history_reports_damage_as_a_gap_and_continues_with_the_next_copy() {
    let source = Source::filled();
    let (writes, others) = read(&source, (0, 275), 1 << 20);
    assert_eq!((revisions(&writes), others.len()), (vec![28, 29, 30], 0));
    source.truncate(&source.catalog().log[2].name());
    let (writes, others) = read(&source, (3, 0), 1 << 20);
    assert!(revisions(&writes).into_iter().eq((6..=10).chain(16..=30)));
    assert_eq!([&others[0], &others[2]], ["gap 3 5", "gap 11 15"]);
    assert!(others[1].contains("is corrupt"));
}

/// LOOKBACK-2.
#[test]
fn writes_that_the_index_cannot_confirm_are_not_streamed() {
    for reason in ["cannot determine which writes", "v2 writes"] {
        let mut source = Source::filled();
        source.write_up_to(32, 0);
        if reason == "v2 writes" {
            source.apply(&Operation::Expire, 320);
        } else {
            source.log.0.last_mut().unwrap().clear();
        }
        source.upload();
        let (writes, others) = read(&source, (30, 0), 1 << 20);
        assert!(revisions(&writes) == [30] && others[0].contains(reason));
    }
}

#[test]
fn streaming_far_beyond_the_memory_limit_is_refused() {
    let mut source = Source::filled();
    source.write_up_to(20_000, 0);
    source.upload();
    let (writes, others) = read(&source, (30, 0), 100_000);
    assert!(revisions(&writes) == [30] && others[0].contains("not have enough memory"));
    let (writes, _) = read(&source, (30, 0), 100 << 20);
    assert!(revisions(&writes).into_iter().eq(30..=20_000));
}

#[test]
fn versions_and_moments_of_a_key_are_streamed_across_copies() {
    let source = Source::filled();
    let (reader, mut next, mut all) = (reader(&source, 1 << 20), Some(END.0), Vec::new());
    while let Some(before) = next {
        let page = reader.versions(b"k", before, 4).unwrap();
        all.extend(page.versions.into_iter().map(|(.., value)| value));
        next = page.next_before;
    }
    all.dedup();
    assert_eq!(all, (5..=30).rev().map(value).collect::<Vec<_>>());
    for revision in 4..=31 {
        let mut found = None;
        let result = reader.keys_at((Revision::new(revision), END.1), &|_| true, &mut |event| {
            if let HistoryEvent::Writes(mut writes, _) = event {
                found = writes.remove(0).after;
            }
        });
        assert_eq!(result.is_ok(), (5..=30).contains(&revision));
        assert_eq!(found, result.ok().map(|()| Bytes::from(value(revision))));
    }
}
