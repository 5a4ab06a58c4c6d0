//! A controller fills the quota of a Kubernetes cluster with one kind of objects.

use quorate_store::command::{Blob, DeleteRange, Operation};
use quorate_store::{AlarmKind, KeyRange, Revision};

use super::host::Response;
use super::site::{LifecycleStats, Site};
use crate::plan::Plan;
use crate::trace::Trace;
use crate::workload;

const HISTORY: u64 = 0;
const QUOTA_BYTES: u64 = 512 << 10;
const KIND: &str = "/registry/example.com/widgets/";

/// The flood lasts for over a minute, with a restart. Then its objects are deleted.
///
/// # Panics
/// If an invariant of `member::maintenance::quota` is broken; the message names it.
pub(super) fn flood(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan {
        segment_bytes: 256 << 10,
        checkpoint_growth: 128 << 10,
        chunk_keys: 64,
        quota_bytes: Some(QUOTA_BYTES),
        compacts_for_quota: true,
        ..Plan::draw(seed)
    };
    let size = [1, 3][(seed / 16 % 2) as usize];
    let mut site = Site::new(plan, size, 2, trace);
    site.settle(HISTORY);
    // The largest kind, which does not grow.
    for number in 0..40 {
        site.put_anywhere(&format!("/registry/pods/default/{number}"), 8_000);
    }
    let (mut revisions, mut refusals) = (Vec::new(), 0);
    let mut has_restarted = false;
    while refusals < 80 {
        let key = format!("{KIND}{}", site.next_number());
        if !site.put_anywhere(&key, 8_000) {
            refusals += 1;
            site.keep_working(&mut revisions);
        }
        if refusals == 10 && !std::mem::replace(&mut has_restarted, true) {
            let is_created = site.put_anywhere("/registry/pods/default/new", 1_000);
            assert!(is_created, "QUOTA-3: pods are stopped");
            let index = site.rng.below(size as u64) as usize;
            site.kill(index, site.now_ms);
            site.settle(HISTORY);
        }
    }
    let range = KeyRange::from_parts(KIND.into(), format!("{KIND}~").into());
    site.execute(HISTORY, &Operation::DeleteRange(DeleteRange { range, prev_kv: false }));
    let deadline_ms = site.now_ms + 70_000;
    while site.hosts[0].state().store().live_bytes() > QUOTA_BYTES / 8 * 7 {
        assert!(site.now_ms < deadline_ms, "QUOTA-2: the history does not give way");
        site.keep_working(&mut revisions);
    }
    assert!(site.put_anywhere(&format!("{KIND}new"), 8_000), "ADMISSION-5: the kind is stopped");
    site.count("outlasts a flood");
    site.end()
}

impl Site {
    /// Returns whether the put has passed the admission.
    fn put_anywhere(&mut self, key: &str, value_bytes: usize) -> bool {
        let put = workload::put(key.to_owned(), Blob::new(vec![b'v'; value_bytes].into()));
        let index = self.rng.below(self.size as u64) as usize;
        !matches!(self.call(index, Operation::Put(put)), Response::NoSpace)
    }

    /// One second of the other controllers. `revisions` has the revision at earlier times.
    fn keep_working(&mut self, revisions: &mut Vec<(u64, Revision)>) {
        for key in ["/registry/leases/kube-system/scheduler", "/registry/pods/default/web"] {
            assert!(self.put_anywhere(key, 100), "QUOTA-3: {key} is refused");
        }
        self.run_for(1_000);
        let store = self.hosts[0].state().store();
        assert!(!store.is_raised(AlarmKind::NoSpace), "QUOTA-3: there is an alarm");
        revisions.push((self.now_ms, store.revision()));
        // With a margin for clocks that differ, and for a host that is behind.
        let recent = revisions.iter().find(|(taken_ms, _)| taken_ms + 55_000 >= self.now_ms);
        let is_kept = recent.is_some_and(|(_, revision)| store.oldest() <= *revision);
        assert!(is_kept, "QUOTA-2: the last minute is compacted");
    }
}
