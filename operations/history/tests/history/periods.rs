//! Which deletions a recovery takes from a period.

use quorate_history::{Recovery, Source};
use quorate_proto::inspect::RecoverRequest;
use quorate_store::UnixMs;

use crate::{Cluster, DEPLOYMENT, NAMESPACE, deletion, named, object, shop, time};

const GRANT: &str = "/registry/rolebindings/shop/admin";

fn has_separate_deletions(cluster: &Cluster, request: &RecoverRequest) -> bool {
    let mut recovery = Recovery::new(request).expect("a valid selection");
    let batch = recovery.read(Source::of(&cluster.0, cluster)).expect("values in memory");
    recovery.add(batch).expect("within the limit");
    recovery.has_separate_deletions()
}

#[test]
fn an_earlier_deletion_in_a_namespace_that_exists_is_a_separate_one() {
    let mut cluster = Cluster::default();
    for key in [NAMESPACE, GRANT, DEPLOYMENT] {
        cluster.put(key, object("Thing", 1));
    }
    cluster.delete(GRANT);
    assert!(!has_separate_deletions(&cluster, &shop()));
    cluster.apply_at(UnixMs(3_600_000), deletion(DEPLOYMENT));
    assert!(has_separate_deletions(&cluster, &shop()));
    let both = RecoverRequest { keys: vec![GRANT.into(), DEPLOYMENT.into()], ..named(GRANT) };
    assert!(!has_separate_deletions(&cluster, &both));
}

#[test]
fn compacted_history_is_a_gap_only_if_it_could_add_objects() {
    let mut cluster = Cluster::default();
    for key in [NAMESPACE, GRANT, DEPLOYMENT] {
        cluster.put(key, object("Thing", 1));
    }
    cluster.compact(4);
    cluster.delete(DEPLOYMENT);
    let gaps = |request| cluster.recover(&RecoverRequest { since: time(1), ..request }).gaps.len();
    assert_eq!([named(DEPLOYMENT), named(GRANT), shop()].map(gaps), [0, 1, 1]);
}
