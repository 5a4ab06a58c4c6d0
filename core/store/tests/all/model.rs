//! Random commands, applied to the store and to the reference store of `quorate-model`.
//!
//! Every answer is compared, and from time to time also everything that can be read, history,
//! leases, live bytes and needed segments. Purges happen at random times. So do walks, with
//! commands between their chunks: the loaded store must have the state from the start of the walk,
//! and reach the present state by the commands since. Replay one seed:
//! `SEED=n cargo test -p quorate-store model`.

mod check;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_model::{Model, Times};
use quorate_store::command::{Command, Operation, RequestLimits};
use quorate_store::{ClusterTime, Cursor, Outcome, Reply};

use crate::support::generate::Generator;
use crate::support::{Entry, Rng, World, apply, load};

const SEEDS: u64 = 200;
const COMMANDS: usize = 300;
/// Few, so that some txns have too many.
const LIMITS: RequestLimits = RequestLimits { max_txn_ops: 6 };

#[test]
fn store_matches_the_model() {
    let replayed = std::env::var("SEED").map(|seed| seed.parse().expect("SEED is a number"));
    let seeds = replayed.map_or(0..SEEDS, |seed: u64| seed..seed + 1);
    let mut seen = Seen::default();
    for seed in seeds.clone() {
        let _guard = Failing(seed);
        Run::new(seed).go(&mut seen);
    }
    if seeds.end - seeds.start == SEEDS {
        seen.check();
    }
}

/// Says which seed failed.
struct Failing(u64);

impl Drop for Failing {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("replay it with SEED={}", self.0);
        }
    }
}

/// How often each kind of thing happened, so that the test notices when it tests nothing.
#[derive(Debug, Default)]
struct Seen {
    applied: u64,
    refused_before: u64,
    refused: u64,
    expired: u64,
    compacted: u64,
    purged: u64,
    loaded: u64,
    freed: u64,
}

impl Seen {
    fn check(&self) {
        let Self { applied, refused_before, refused, expired, compacted, purged, loaded, freed } =
            self;
        let counts = [applied, refused_before, refused, expired, compacted, purged, loaded, freed];
        assert!(counts.iter().all(|&&count| count > 100), "{self:?}");
    }
}

/// Segments of the log by revision.
type Segments = BTreeMap<u64, u32>;

struct Run {
    rng: Rng,
    world: World,
    model: Model,
    /// The segment of the log that contains the command of each revision.
    segments: Segments,
    /// The compaction up to which the store was purged.
    purged_to: i64,
    walk: Option<Walk>,
}

/// A walk under way.
struct Walk {
    cursor: Cursor,
    rows: Vec<Bytes>,
    /// The state that it is of.
    model: Model,
    /// What was applied since, and what came of it.
    since: Vec<(Entry, Outcome)>,
}

impl Run {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng(seed),
            world: World::default(),
            model: Model::default(),
            segments: Segments::new(),
            purged_to: -1,
            walk: None,
        }
    }

    fn go(mut self, seen: &mut Seen) {
        for count in 1..=COMMANDS {
            self.command(seen);
            match self.walk.take() {
                Some(walk) => self.go_on(walk, seen),
                None => self.rest(seen),
            }
            check::latest(&self.world, &self.model);
            if count % 50 == 0 {
                self.check_everything(&self.model, self.purged_to);
                check::reads(&self.world, &self.model, &mut self.rng);
            }
        }
    }

    fn command(&mut self, seen: &mut Seen) {
        self.world.time = ClusterTime(self.world.time.0 + self.rng.below(500));
        let revision = self.world.store().revision().to_wire();
        let rng = &mut self.rng;
        let operation = Generator { rng, revision }.operation();
        let checked = operation.check(LIMITS);
        assert_eq!(checked, quorate_model::check_shape(&operation, LIMITS), "{operation:?}");
        if checked.is_err() {
            seen.refused_before += 1;
            return;
        }
        let entry = self.world.append(&operation);
        let outcome = apply(&mut self.world.state, &entry, &self.world.log);
        let revision = self.model.revision;
        let command = Command::decode(&entry.1).expect("it was decoded before");
        let now = command.time.0;
        let expected = self.model.apply(&command, Times { sent: now, now });
        assert_eq!(outcome, expected, "{operation:?}");
        let revisions = revision + 1..=self.model.revision;
        self.segments.extend(revisions.map(|revision| (revision, entry.0.segment)));
        seen.applied += 1;
        seen.refused += u64::from(expected.result.is_err());
        seen.expired += match operation {
            Operation::Expire => self.model.revision - revision,
            _ => 0,
        };
        seen.compacted += u64::from(outcome.result == Ok(Reply::Compacted));
        if let Some(walk) = &mut self.walk {
            walk.since.push((entry, outcome));
        }
    }

    /// What may happen while no walk is under way.
    fn rest(&mut self, seen: &mut Seen) {
        match self.rng.below(40) {
            0..8 => {
                let max = self.rng.pick(&[1, 3, 1000]);
                let more = self.world.state.purge(max);
                if !more && self.purged_to != self.model.compacted {
                    self.purged_to = self.model.compacted;
                    self.check_everything(&self.model, self.purged_to);
                    seen.purged += 1;
                }
            }
            8 | 9 => {
                self.world.log.free(&self.world.state);
                seen.freed += 1;
            }
            10 => {
                self.walk = Some(Walk {
                    cursor: self.world.state.begin_walk(),
                    rows: Vec::new(),
                    model: self.model.clone(),
                    since: Vec::new(),
                });
            }
            _ => {}
        }
    }

    fn check_everything(&self, model: &Model, purged_to: i64) {
        check::everything(&self.world, model, &self.segments, purged_to);
    }

    fn go_on(&mut self, mut walk: Walk, seen: &mut Seen) {
        let chunk = 1 + self.rng.below(3) as usize;
        let rows = &mut walk.rows;
        let mut take = |row: &[u8]| rows.push(Bytes::copy_from_slice(row));
        if self.world.state.walk(&mut walk.cursor, chunk, &mut take) {
            self.walk = Some(walk);
            return;
        }
        let loaded = load(&walk.rows).expect("a walk's rows");
        let present = std::mem::replace(&mut self.world.state, loaded);
        let loaded_to = walk.model.compacted;
        self.check_everything(&walk.model, loaded_to);
        for (entry, outcome) in &walk.since {
            let again = apply(&mut self.world.state, entry, &self.world.log);
            assert_eq!(again, *outcome, "STORE-1");
        }
        self.check_everything(&self.model, loaded_to);
        assert_eq!(self.world.store().live_memory_bytes(), present.store().live_memory_bytes());
        seen.loaded += 1;
        if self.rng.one_in(2) {
            self.world.state = present;
        } else {
            self.purged_to = loaded_to;
        }
    }
}
