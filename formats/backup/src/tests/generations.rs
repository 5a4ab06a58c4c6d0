use super::*;
use crate::lookup::{Lookup, Placement};

/// The generation that a cluster with one member would write, and a newer one.
fn look_up(source: &Source, cluster_id: u64) -> Option<(u64, Option<u64>)> {
    let mut lookup = Lookup::new(cluster_id, Owner::new(cluster_id, &[1]).unwrap());
    let location = Repository(source.store.clone());
    let Placement { current, newer } = location.run(|response| lookup.step(response)).ok()?;
    Some((current.0, newer.map(|newer| newer.0)))
}

/// Lets a cluster claim a generation, and take a full copy there.
fn use_generation(source: &mut Source, generation: u64, cluster_id: u64) {
    let location = source.repository.clone();
    source.repository = location.generation(Generation(generation));
    assert!(source.claims(cluster_id, &[1]));
    source.copy(0).finish(&|| {}).unwrap();
    source.repository = location;
}

/// GENERATION-1
#[test]
fn only_a_registered_cluster_gets_a_later_generation() {
    let mut source = Source::filled();
    assert!(source.claims(7, &[1]));
    for (cluster_id, generation) in [(8, 2), (9, 3), (8, 2)] {
        let founding = source.repository.plan_founding(cluster_id, 30).unwrap();
        source.repository.register(founding, cluster_id).unwrap();
        assert_eq!(founding.generation, Generation(generation));
    }
    let found = [7, 8, 9, 10].map(|id| look_up(&source, id).unwrap());
    assert_eq!(found, [(1, None), (2, None), (3, None), (1, None)]);
    assert_eq!(source.repository.newest_generation().unwrap().0, 1);

    use_generation(&mut source, 2, 8);
    assert_eq!(source.repository.newest_generation().unwrap().0, 2);
    assert_eq!(look_up(&source, 7), Some((1, Some(2))));
    source.truncate("generations/00000000000000000002");
    assert_eq!(look_up(&source, 8), Some((2, None)));
    source.store.0.borrow_mut().remove("owner");
    assert_eq!(look_up(&source, 10), None);
}

/// GENERATION-2
#[test]
fn of_two_clusters_that_plan_the_same_generation_one_plans_again() {
    let location = Source::filled().repository;
    let [first, second] = [1, 2].map(|id| location.plan_founding(id, 30).unwrap());
    location.register(first, 11).unwrap();
    let refused = location.register(second, 12);
    assert!(matches!(refused, Err(BackupError::GenerationTaken(2))));
    let second = location.plan_founding(2, 30).unwrap();
    assert_eq!(second.generation, Generation(3));
    assert!(first.revision >= 30 + REVISION_BUMP);
    assert!(second.revision >= first.revision + REVISION_BUMP);
    assert_eq!(location.plan_founding(1, 30).unwrap(), first);
}

/// GENERATION-2
#[test]
fn a_repeated_manual_restore_gets_a_generation_and_revisions_of_its_own() {
    let mut source = Source::filled();
    let register = |source: &Source| {
        let revision = crate::revision_above(source.repository.highest_revision(5, 30).unwrap());
        let generation = source.repository.register_restored(8, 5, revision).unwrap();
        (generation.0, revision / REVISION_BUMP)
    };
    assert_eq!([register(&source), register(&source)], [(2, 2); 2]);
    assert_eq!(source.repository.highest_revision(6, 20).unwrap(), 2 * REVISION_BUMP);
    use_generation(&mut source, 2, 8);
    assert_eq!([register(&source), register(&source)], [(3, 4); 2]);
    assert_eq!(look_up(&source, 8), Some((3, None)));
}

#[test]
fn founders_restore_the_surveyed_index_despite_gaps_and_later_uploads() {
    assert_eq!(Source::new().repository.survey().unwrap(), None);
    let mut source = Source::filled();
    let index = source.now().index;
    let before = source.repository.survey().unwrap();
    source.write_up_to(32, 0);
    source.uploaded = source.now().index;
    source.write_up_to(34, 0);
    source.upload();
    let survey = source.repository.survey().unwrap().unwrap();
    assert_eq!(survey.index, index);
    assert_ne!(survey.activity, before.unwrap().activity);
    source.copy(0).finish(&|| {}).unwrap();
    let restore = |index| restore_index(&source.repository, index, &mut journal());
    assert_eq!(restore(index).unwrap().head.revision.get(), 30);
    let in_gap = restore(index + 1);
    assert!(matches!(in_gap, Err(BackupError::IndexNotCovered(_))));
}

#[test]
fn a_time_before_the_newest_generation_selects_the_one_that_covers_it() {
    let source = Source::filled();
    let location = &source.repository;
    let (first, last) = source.catalog().periods()[0];
    let start = last.time.0 + 1_000;
    let generation = location.register_restored(8, 8, 0).unwrap();
    let copy = FullCopy { point: Point { time: UnixMs(start), ..last }, parts: 1, bytes: 1 };
    location.generation(generation).put(&copy.name(), Vec::new()).unwrap();
    let select = |generation: Option<u64>, time| {
        let at = RecoveryTarget::Time(UnixMs(time));
        location.select(generation.map(Generation), at).map(|(generation, ..)| generation.0)
    };
    let times = [first.time.0, last.time.0, start];
    assert_eq!(times.map(|time| select(None, time).unwrap()), [1, 1, 2]);
    assert!(matches!(select(None, start - 1), Err(BackupError::NoGenerationAt(_))));
    assert_eq!(select(Some(1), start - 1).unwrap(), 1);
    assert!(matches!(select(Some(3), start), Err(BackupError::NoGeneration(3))));
}
