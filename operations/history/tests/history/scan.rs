//! The writes of a period, as a client gets them for a recovery.

use quorate_history::{Recovery, Source};
use quorate_proto::inspect::{Gap, Moment, RawSearch, RecoverRequest, RecoverResponse};
use quorate_store::Revision;

use crate::{Cluster, DEPLOYMENT, revision, time};

fn request(since: Option<Moment>) -> RecoverRequest {
    RecoverRequest {
        keys: vec!["/registry/".into()],
        is_prefix: true,
        since,
        raw: Some(RawSearch::default()),
        ..RecoverRequest::default()
    }
}

/// Reads one page from some stores in turn. It has about 512 KiB.
fn page(request: &RecoverRequest, stores: &[Cluster]) -> RecoverResponse {
    let mut recovery = Recovery::new(request).expect("a valid selection").with_memory(4 << 20);
    if let Some(at) = request.at {
        recovery.read_at(Revision::from_wire(at.revision).expect("a revision"));
    }
    for cluster in stores {
        let source = Source::of(&cluster.0, cluster);
        while recovery.add(recovery.read(source).expect("values in memory")).expect("no limit") {}
    }
    recovery.finish().expect("no limit")
}

fn revisions(page: &RecoverResponse) -> Vec<i64> {
    page.writes.iter().map(|write| write.revision).collect()
}

fn written(last: i64, compacted: i64) -> Cluster {
    let mut cluster = Cluster::default();
    (2..=last).for_each(|number| _ = cluster.put(DEPLOYMENT, number));
    cluster.compact(compacted);
    cluster
}

/// SCAN-1.
#[test]
fn compacted_writes_are_reported_as_a_gap() {
    let gap = |first_revision| vec![Gap { first_revision, last_revision: 6 }];
    for (since, gaps) in [(time(30), gap(0)), (revision(6), gap(6)), (time(61), vec![])] {
        let page = page(&request(since), &[written(9, 6)]);
        assert_eq!((revisions(&page), page.gaps), (vec![7, 8, 9], gaps));
    }
}

/// SCAN-1.
#[test]
fn a_scan_continues_in_the_later_stores_of_a_backup() {
    let stores = [5, 10, 10, 8, 15, 20].map(|last| written(last, (last - 6).max(1)));
    let page = page(&request(time(75)), &stores);
    assert_eq!((revisions(&page), page.gaps), ((8..=20).collect(), vec![]));
}

#[test]
fn revisions_between_the_end_of_a_backup_and_the_store_are_a_gap_also_for_a_time() {
    let gap = Gap { first_revision: 4, last_revision: 6 };
    for (compacted, expected) in [(6, vec![gap]), (3, Vec::new())] {
        let stores = [written(3, 1), written(9, compacted)];
        assert_eq!(page(&request(time(35)), &stores).gaps, expected);
    }
}

/// SCAN-1.
#[test]
fn pages_far_beyond_the_limit_have_each_write_and_each_key_once() {
    let mut cluster = Cluster::default();
    let keys: Vec<_> = (0..30_000).map(|number| format!("{DEPLOYMENT}{number:05}")).collect();
    keys.iter().for_each(|key| _ = cluster.put(key, ""));
    let deletion = cluster.delete(DEPLOYMENT);
    let stores = [cluster];
    let at = RecoverRequest { at: revision(deletion - 1), ..request(None) };
    for mut request in [request(revision(deletion)), at] {
        let mut found = Vec::new();
        loop {
            let page = page(&request, &stores);
            assert!(page.writes.len() < 10_000);
            found.extend(page.writes.into_iter().map(|write| write.key));
            request.raw = Some(RawSearch { next: page.next, ..RawSearch::default() });
            if !page.more {
                break;
            }
        }
        assert!(found.iter().eq(&keys));
    }
}
