//! `quorate migrate` between the reference model and a production store.

use std::collections::BTreeSet;

use quorate_sim::{Trace, migration};

// MIGRATE-1, MIGRATE-2, MIGRATE-3, MIGRATE-4, MIGRATE-5, COPY-1, BACK-1, BACK-2, WINDOW-1,
// VERIFY-1, VERIFY-2, VERIFY-3.
#[test]
fn migrations_keep_their_invariants_on_each_rare_path() {
    let runs = (0..200).map(|seed| migration::run(seed, Trace::Silent));
    let events: BTreeSet<_> = runs.flat_map(|(_, events)| events.into_keys()).collect();
    let missing = [
        "cut-over",
        "cut-over of v2 keys",
        "second copy",
        "incomplete copy",
        "checksums differ",
        "v2 difference",
        "smaller window",
        "stall",
        "release",
        "no release",
        "late End",
        "fenced End",
        "refused abort",
        "abort without the new cluster",
        "renewal at etcd after the cut-over",
        "confirmation",
        "stray write",
        "revived leases",
        "cancelled freeze",
        "return",
        "verified copy",
        "rejected copy",
        "reported difference",
        "dropped comparison",
    ]
    .into_iter()
    .filter(|event| !events.contains(event));
    assert_eq!(missing.collect::<Vec<_>>(), [""; 0], "no seed reaches these");
}

#[test]
fn a_migration_depends_only_on_its_seed() {
    let run = || {
        let (tally, events) = migration::run(1, Trace::Silent);
        (tally.ms, tally.operations, events)
    };
    assert_eq!(run(), run());
}
