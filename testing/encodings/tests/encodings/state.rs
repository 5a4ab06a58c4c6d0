//! A logged command applies alike in every build, and the resulting state keeps its bytes.

use std::collections::BTreeMap;

use quorate_encodings::{Commands, SeededLog, check};
use quorate_etcd_files::{HashCheck, export, open};
use quorate_log::EntryAt;
use quorate_member::transfer::Sending;
use quorate_member::{Committed, HoldPurpose, StateMachine};
use quorate_store::codec::Write as _;
use quorate_store::{Command, MemberInfo};
use tempfile::NamedTempFile;

use crate::DATA_FORMATS;

const SEEDS: u64 = 100;
const COMMANDS: u64 = 400;
/// The state is encoded after each such number of commands.
const STATE_INTERVAL: u64 = 40;
/// Only so many logs end with a snapshot, which is a file.
const SNAPSHOTS: u64 = 12;
/// The buckets of a snapshot that have more than etcd defines.
const BUCKETS: [&str; 4] = ["auth", "key", "lease", "quorate"];

/// What all logs of one format have led to.
#[derive(Default)]
struct Results {
    /// Whether each command has succeeded, and the revision and the digest after it.
    effects: Vec<u8>,
    successes_by_kind: BTreeMap<u8, u64>,
    rows_by_kind: BTreeMap<u8, Vec<u8>>,
    /// The heads of transfers, which contain the metadata of a checkpoint.
    heads: Vec<u8>,
    frames: Vec<u8>,
    /// The keys and values of snapshots.
    items_by_bucket: BTreeMap<&'static str, Vec<u8>>,
}

#[test]
fn seeded_logs_lead_to_the_same_states() {
    for format in DATA_FORMATS {
        let mut results = Results::default();
        for seed in 0..SEEDS {
            let (state_machine, log) = results.replay(Commands::new(seed, format));
            if seed < SNAPSHOTS {
                results.export(&state_machine, &log);
            }
        }
        let successes = &results.successes_by_kind;
        assert!(successes.values().all(|count| *count >= 50), "too few effects: {successes:?}");

        let number = format!("data format {format}");
        check(&number, "apply", |section| {
            section.text("successes by kind", format!("{successes:?}"));
            section.digest("revisions and digests", &results.effects);
        });
        check(&number, "rows", |section| {
            section.text("kinds", format!("{:?}", results.rows_by_kind.keys()));
            for (kind, rows) in &results.rows_by_kind {
                section.digest(&format!("kind {kind:02}"), rows);
            }
        });
        // Both peers and full copies of a backup get these.
        check(&number, "state transfer", |section| {
            section.digest("heads with checkpoint metadata", &results.heads);
            section.digest("frames", &results.frames);
        });
        check(&number, "snapshot", |section| {
            for (bucket, items) in &results.items_by_bucket {
                section.digest(&format!("bucket {bucket}"), items);
            }
        });
    }
}

impl Results {
    fn replay(&mut self, mut commands: Commands) -> (StateMachine, SeededLog) {
        let member = |id| MemberInfo { id, ..MemberInfo::default() };
        let mut state_machine = StateMachine::genesis([1, 2, 3].map(member));
        let mut log = SeededLog::default();
        for index in 2..=COMMANDS {
            let data = commands.entry(state_machine.state());
            let kind = Command::kind_of(&data).expect("a command");
            let location = Some(EntryAt { segment: log.append(data.clone()), offset: 0 });
            let entry = Committed { index, term: 2 + index / 150, data, location };
            let applied = state_machine.apply(&[entry], &log).expect("a valid command");
            let (_, outcome) = &applied.outcomes[0];
            *self.successes_by_kind.entry(kind).or_default() += u64::from(outcome.result.is_ok());
            self.effects.push(outcome.result.is_ok().into());
            self.effects.extend(outcome.revision.get().to_le_bytes());
            self.effects.extend(state_machine.state().digest().to_le_bytes());
            if index.is_multiple_of(STATE_INTERVAL) {
                self.encode(&mut state_machine, &log);
            }
        }
        (state_machine, log)
    }

    fn encode(&mut self, state_machine: &mut StateMachine, log: &SeededLog) {
        let mut cursor = state_machine.state().begin_walk();
        let mut take = |row: &[u8]| self.rows_by_kind.entry(row[0]).or_default().extend(row);
        while state_machine.state().walk(&mut cursor, usize::MAX, &mut take) {}

        let mut sending = Sending::begin(state_machine, HoldPurpose::Transfer);
        self.heads.extend(sending.head());
        while sending
            .frame(state_machine, log, 1 << 20, 1 << 20, &mut self.frames)
            .expect("readable values")
        {}
        self.frames.extend(sending.end().expect("all frames were sent"));
    }

    fn export(&mut self, state_machine: &StateMachine, log: &SeededLog) {
        if state_machine.store().is_incomplete() {
            return;
        }
        let file = NamedTempFile::new().expect("a temporary file");
        export(state_machine, log, file.path(), file.reopen().expect("the same file"))
            .expect("a complete state");
        let database = open(file.path(), HashCheck::IfPresent).expect("a valid snapshot");
        for name in BUCKETS {
            let bucket = database
                .bucket(name.as_bytes())
                .expect("a valid snapshot")
                .expect("the bucket exists");
            let mut items = database.items(&bucket).expect("a valid bucket");
            let bytes = self.items_by_bucket.entry(name).or_default();
            while let Some(item) = items.next().expect("a valid item") {
                bytes.bytes(item.key);
                bytes.bytes(item.value);
            }
        }
    }
}
