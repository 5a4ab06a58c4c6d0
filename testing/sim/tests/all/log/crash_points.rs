//! Crashes at every disk operation of scripted runs, with each kind of crash, and again at every
//! disk operation of the recovery.

use quorate_log::{Config, DiskErrorKind, HardState, LogError, verify};
use quorate_sim::disk::{Crash, SimDisk};

use super::member::{Member, Model, RecoveredState, Step, check, entry, script};

/// Runs `steps` until they are complete or the power fails. Returns the possible states after
/// recovery.
fn run(disk: &SimDisk, config: Config, steps: &[Step]) -> Model {
    let mut model = Model::default();
    let result = (|| {
        let (mut member, found) = Member::open(disk, config)?;
        check(disk, &found, &model);
        steps.iter().try_for_each(|step| member.step(step, &mut model))
    })();
    if let Err(error) = result {
        assert!(disk.is_without_power(), "the log failed on a disk that did not: {error}");
    }
    model
}

fn crashes(seed: u64) -> [Crash; 5] {
    let torn = |number, sector_bytes| Crash::Torn { seed: seed * 8 + number, sector_bytes };
    [Crash::Clean, Crash::Lost, torn(0, 512), torn(1, 512), torn(2, 4096)]
}

/// Opens and checks the disk after a crash, then continues. Also crashes the recovery at each of
/// its disk operations and checks the second recovery.
fn recover(disk: &SimDisk, config: Config, crash: Crash, model: &Model, seed: u64) {
    let once = disk.survivors(crash);
    let undisturbed = once.survivors(Crash::Clean);
    let (member, found) = Member::open(&undisturbed, config).expect("recovery works");
    let effects = undisturbed.effects();
    if matches!(crash, Crash::Clean | Crash::Lost) {
        assert_eq!(found.recovered.torn, None, "nothing is torn");
    }
    advance(member, &found, config, model);

    for effect in 0..effects {
        let kind = usize::try_from((seed + effect) % 5).expect("less than five");
        let crash = crashes(seed + effect)[kind];
        let interrupted = once.survivors(Crash::Clean);
        interrupted.crash_at(effect);
        assert!(Member::open(&interrupted, config).is_err(), "it was without power");
        let twice = interrupted.survivors(crash);
        let (_, found) = Member::open(&twice, config).expect("the second recovery works");
        check(&twice, &found, model);
    }
}

/// Checks that everything the recovered member reported as durable is durable. Then writes more,
/// checks that too, and verifies the directory.
fn advance(mut member: Member, found: &RecoveredState, config: Config, model: &Model) {
    let disk = member.disk.clone();
    let mut model = Model { possible: vec![check(&disk, found, model)], ..model.clone() };
    let left = disk.survivors(Crash::Lost);
    let (_, found) = Member::open(&left, config).expect("it opens again");
    assert_eq!(found.recovered.torn, None, "a torn batch is dropped once");
    check(&left, &found, &model);
    let latest = model.latest().clone();
    let term = latest.term + 1;
    let hard = Some(HardState { term, vote: 9, commit: 0 });
    let entries = vec![entry(latest.last_index() + 1, term, 100)];
    let append = Step::Append { hard, entries, commit: latest.commit };
    for step in [append, Step::Sync, Step::Idle] {
        member.step(&step, &mut model).expect("the disk works");
    }
    let left = disk.survivors(Crash::Lost);
    let report = verify(&left).expect("the disk works");
    assert!(report.is_sound() && report.torn.is_none(), "{report}");
    let (_, found) = Member::open(&left, config).expect("it opens again");
    check(&left, &found, &model);
}

/// Repeats a run with a power failure at each disk operation and with each kind of crash.
fn cut_power_everywhere(script: &Script) {
    let (seed, config, steps) = (script.seed, script.config(), script.steps());
    let uninterrupted = SimDisk::new();
    run(&uninterrupted, config, &steps);
    assert!(uninterrupted.effects() > 100, "the script does something");
    for effect in 0..uninterrupted.effects() {
        let disk = SimDisk::new();
        disk.crash_at(effect);
        let model = run(&disk, config, &steps);
        assert!(disk.is_without_power(), "runs are repeatable");
        for (kind, crash) in crashes(seed + effect).into_iter().enumerate() {
            recover(&disk, config, crash, &model, seed + effect * 5 + kind as u64);
        }
    }
}

/// A run that overwrites, starts new segments, takes checkpoints and frees, as the last test here
/// checks.
struct Script {
    seed: u64,
    steps: usize,
    longest_value: u64,
    segment_bytes: u32,
}

const ROLLS_OFTEN: Script = Script { seed: 7, steps: 70, longest_value: 300, segment_bytes: 2048 };
const LONG_BATCHES: Script =
    Script { seed: 6, steps: 60, longest_value: 3000, segment_bytes: 16 << 10 };
const FULL_SEGMENTS: Script =
    Script { seed: 14, steps: 50, longest_value: 700, segment_bytes: 1024 };

impl Script {
    fn steps(&self) -> Vec<Step> {
        script(self.seed, self.steps, self.longest_value)
    }

    fn config(&self) -> Config {
        Config::fixed(self.segment_bytes)
    }
}

/// LOG-1, LOG-2, LOG-4, LOG-5, JOURNAL-1, RESERVE-1
#[test]
fn recovery_works_at_every_crash_point_with_small_segments() {
    cut_power_everywhere(&ROLLS_OFTEN);
}

#[test]
fn recovery_works_at_every_crash_point_with_multi_sector_batches() {
    cut_power_everywhere(&LONG_BATCHES);
}

#[test]
fn recovery_works_at_every_crash_point_when_one_batch_fills_a_segment() {
    cut_power_everywhere(&FULL_SEGMENTS);
}

/// JOURNAL-1, in segments that were only allocated.
#[test]
fn large_batches_get_segments_without_written_zeros_and_survive_every_crash() {
    let config = Config::fixed(4 << 20);
    let steps: Vec<_> = (1..=9)
        .flat_map(|index| {
            let hard = Some(HardState { term: 1, vote: 1, commit: 0 });
            let (entries, commit) = (vec![entry(index, 1, 1 << 20)], 0);
            let append = Step::Append { hard, entries, commit };
            [append, Step::Sync]
        })
        .collect();
    let effects = |steps| {
        let disk = SimDisk::new();
        run(&disk, config, steps);
        disk.effects()
    };
    let (opened, all) = (effects(&[]), effects(&steps));
    assert!(all - opened < opened, "two more segments took {all}");
    for effect in opened..all {
        let disk = SimDisk::new();
        disk.crash_at(effect);
        let model = run(&disk, config, &steps);
        let left = disk.survivors(crashes(effect)[4]);
        let (_, found) = Member::open(&left, config).expect("recovery works");
        check(&left, &found, &model);
    }
}

/// After a failed disk operation, the journal is closed permanently, and everything it had
/// acknowledged is still there.
#[test]
fn a_failed_effect_closes_the_journal_and_breaks_no_promise() {
    let (_, closed) = refuse_everywhere(DiskErrorKind::Other);
    assert!(closed > 50, "most effects are the journal's: {closed}");
}

/// RESERVE-2: on a full disk, operations that need space use the reserve or continue without the
/// space.
#[test]
fn a_disk_that_is_full_for_a_moment_breaks_no_promise() {
    let (survived, closed) = refuse_everywhere(DiskErrorKind::Full);
    assert!(survived > 20, "there is a reserve: {survived}");
    assert!(closed > 30, "the runs also cover closed journals: {closed}");
}

/// JOURNAL-2: a second sync could report success for pages that the kernel has dropped.
#[test]
fn a_write_to_a_full_disk_is_retried_but_a_sync_is_not() {
    let journal_that_fails_at = |effect| {
        let disk = SimDisk::new();
        let (mut member, _) = Member::open(&disk, Config::fixed(2048)).expect("the disk works");
        let hard = Some(HardState { term: 1, vote: 1, commit: 0 });
        let append = Step::Append { hard, entries: vec![entry(1, 1, 10)], commit: 0 };
        member.step(&append, &mut Model::default()).expect("the disk works");
        disk.refuse_at(disk.effects() + effect, DiskErrorKind::Full);
        (member.journal, disk)
    };
    let (mut journal, disk) = journal_that_fails_at(0);
    journal.sync().expect("the write is retried");
    assert!(disk.has_refused());

    let (mut journal, _) = journal_that_fails_at(1);
    let error = journal.sync().expect_err("the sync is not retried");
    assert!(matches!(&error, LogError::Disk(cause) if cause.operation == "sync"), "{error}");
    assert_eq!(journal.sync(), Err(LogError::Poisoned));
}

/// Repeats a run with an error at each disk operation. Returns how many runs continued, and in how
/// many the journal was closed.
fn refuse_everywhere(kind: DiskErrorKind) -> (u64, u64) {
    let config = Config::fixed(2048);
    let steps = script(4, 60, 300);
    let uninterrupted = SimDisk::new();
    run(&uninterrupted, config, &steps);
    let opened = {
        let disk = SimDisk::new();
        Member::open(&disk, config).expect("the disk works");
        disk.effects()
    };
    let (mut survived, mut closed) = (0, 0);
    for effect in opened..uninterrupted.effects() {
        let disk = SimDisk::new();
        let mut model = Model::default();
        let (mut member, _) = Member::open(&disk, config).expect("the disk works");
        disk.refuse_at(effect, kind);
        let failed = steps.iter().any(|step| member.step(step, &mut model).is_err());
        assert!(disk.has_refused(), "effect {effect} was refused");
        assert!(failed || kind == DiskErrorKind::Full, "{effect} was heeded");
        survived += u64::from(!failed);
        if member.journal.sync() == Err(LogError::Poisoned) {
            closed += 1;
            assert_eq!(member.journal.record_end(), Err(LogError::Poisoned));
        }
        drop(member);
        for crash in crashes(effect) {
            let left = disk.survivors(crash);
            let (_, found) = Member::open(&left, config).expect("recovery works");
            check(&left, &found, &model);
        }
    }
    (survived, closed)
}

/// Checks that the scripts cover all features of the log.
#[test]
fn scripts_cover_overwrites_rollovers_checkpoints_and_freeing() {
    for script in [ROLLS_OFTEN, LONG_BATCHES, FULL_SEGMENTS] {
        let disk = SimDisk::new();
        let steps = script.steps();
        let model = run(&disk, script.config(), &steps);
        let mut last = 0;
        let overwrites = steps.iter().any(|step| match step {
            Step::Append { entries, .. } => entries.iter().any(|entry| {
                let overwrites = entry.index <= last;
                last = entry.index;
                overwrites
            }),
            _ => false,
        });
        let files = verify(&disk).expect("the disk works").segments;
        assert!(overwrites, "seed {} overwrites", script.seed);
        assert!(files.len() > 3, "seed {} rolls", script.seed);
        assert!(files[0].file != "0000000001.segment", "seed {} frees", script.seed);
        assert!(model.finished > Some(5), "seed {} takes checkpoints", script.seed);
        assert!(steps.iter().any(|step| matches!(step, Step::Idle)));
    }
}
