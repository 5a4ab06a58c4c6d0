//! BACKUP-6.

use super::*;

const HOUR: u64 = 3_600_000;

/// Has the revisions up to 60, with a chunk for each, and copies of 2, 20 and 40. The wall clock
/// shows `HOUR` at time 0, but `clock` while the `wrong` revisions are written.
fn with_wrong_clock(wrong: &std::ops::Range<u64>, clock: u64) -> Source {
    let mut source = Source::new();
    for revision in 2..=60 {
        source.clock = if wrong.contains(&revision) { clock } else { HOUR };
        source.write_up_to(revision, 0);
        source.upload();
        if [2, 20, 40].contains(&revision) {
            source.copy(0).finish(&|| {}).unwrap();
        }
    }
    source
}

fn time_of(revision: u64) -> RecoveryTarget {
    Time(UnixMs(HOUR + 10 * revision + 5))
}

/// The revision of a time, and whether it is only named in a refusal because of a clock.
fn closest(source: &Source, time: RecoveryTarget) -> (u64, bool) {
    match source.keys_at(time) {
        Ok(revision) => (revision, false),
        Err(BackupError::UnknownTime(UnknownTime::ClockJump { closest, .. })) => {
            (closest.get(), true)
        }
        Err(error) => panic!("{time}: {error}"),
    }
}

/// BACKUP-6
#[test]
fn a_restore_by_time_finds_the_revision_despite_a_clock_that_was_wrong() {
    for clock in [0, 2 * HOUR] {
        for wrong in [3..4, 20..21, 5..55] {
            let source = with_wrong_clock(&wrong, clock);
            for revision in [2, 4, 19, 20, 30, 57, 59] {
                let is_contradicted = match clock {
                    0 => revision + 1 < wrong.end,
                    _ => revision >= wrong.start,
                };
                let found = closest(&source, time_of(revision));
                assert_eq!(found, (revision, is_contradicted), "{wrong:?} {clock}");
            }
        }
    }
}

#[test]
fn a_restore_to_the_moment_before_a_clock_was_set_back_for_good_is_refused() {
    let source = with_wrong_clock(&(10..61), 0);
    assert!(closest(&source, time_of(9)).1);
}

#[test]
fn a_restore_by_time_names_the_revision_after_a_clock_that_was_ahead_from_the_start() {
    let source = with_wrong_clock(&(2..55), 2 * HOUR);
    assert_eq!(closest(&source, time_of(57)), (57, true));
}

#[test]
fn a_restore_from_history_outvotes_a_wrong_clock() {
    // With the clock behind, the last copy seems to be older than the target.
    for (wrong, clock) in [(5..6, 2 * HOUR), (0..0, 0)] {
        let mut source = with_wrong_clock(&wrong, clock);
        source.clock = HOUR + 10_000;
        source.write_up_to(61, 0);
        source.clock = clock;
        source.copy(0).finish(&|| {}).unwrap();
        let log = source.catalog().log;
        source.repository.delete(log.iter().map(LogChunk::name)).unwrap();
        assert_eq!(closest(&source, time_of(50)), (50, !wrong.is_empty()));
    }
}

#[test]
fn retention_ignores_the_wall_clock() {
    for clock in [0, 2 * HOUR] {
        let source = with_wrong_clock(&(15..45), clock);
        source.expire(399);
        let copies = source.catalog().copies;
        let revisions = copies.iter().map(|copy| copy.point.revision);
        assert_eq!(revisions.collect::<Vec<_>>(), [20, 40]);
    }
}

#[test]
fn verification_reports_corrupt_objects_from_a_clock_that_was_behind() {
    let source = with_wrong_clock(&(5..15), 0);
    source.truncate(&source.catalog().log[8].name());
    let verified = verify(&source.repository, &mut journal()).unwrap();
    assert_eq!(verified.problems.len(), 1);
}

/// Uploads a chunk whose entries have these cluster times. The wall clock shows `clock` at time 0.
fn upload_ticks(source: &Source, first: u64, clock: u64, times: &[u64]) {
    let mut content = Vec::new();
    let mut end = Point { index: first - 1, ..source.now() };
    for time in times {
        end.index += 1;
        end.time = UnixMs(clock + time);
        let proposal = Proposal::new(RequestId::default(), end.time, &Operation::Tick);
        LogEntries::encode(1, &proposal.stamp(ClusterTime(*time)), &mut content);
    }
    source
        .repository
        .0
        .execute(LogEntries::put(&LogChunk { writer: 0, first, end }, content, None))
        .unwrap();
}

fn locate(source: &Source, time: u64) -> search::Boundary {
    search::locate(&source.repository, &source.catalog(), UnixMs(time)).unwrap()
}

#[test]
fn a_search_notices_that_a_clock_showed_the_time_again_much_later() {
    const MINUTE: u64 = 60_000;
    let target = 9 * HOUR + 20 * MINUTE + 45_000;
    let source = Source::new();
    for chunk in 1..=200 {
        let start = chunk * MINUTE;
        // Chunk 120 contains the time too, but chunk 20 ends closer to it.
        let clock = if chunk == 120 { target - 10_000 - start } else { 9 * HOUR };
        upload_ticks(&source, 2 * chunk, clock, &[start, start + 50_000]);
    }
    let boundary = locate(&source, target);
    assert_eq!(boundary.next, 41);
    assert!(boundary.jump.is_some());
}

#[test]
fn a_search_ignores_the_chunk_of_a_refused_clone() {
    let source = Source::new();
    upload_ticks(&source, 2, HOUR, &[2_000, 3_000]);
    // The clone has written its entry 4 much later.
    upload_ticks(&source, 4, HOUR, &[60_000]);
    upload_ticks(&source, 4, HOUR, &[4_000, 5_000, 6_000, 7_000]);
    assert_eq!(locate(&source, HOUR + 6_500).next, 7);
}
