//! A digest that covers the history, too.

use core::ops::Bound::Unbounded;

use super::Store;
use crate::digest::{mix, of_dir, of_key, parts};

impl Store {
    /// Like [`Self::digest`], but also covers past versions, the compacted revision and alarms.
    ///
    /// Visits all versions, so it is meant for stores that do not serve clients.
    pub fn digest_with_history(&self) -> u64 {
        let mut digest = parts([self.digest(), self.compacted as u64]);
        let mut add = |part: u64| digest = mix(digest ^ part);
        let (oldest, last) = (self.oldest(), self.revision);
        for (key, chain) in self.keys.range((Unbounded, Unbounded)) {
            // Skip compacted versions, so that the result does not depend on how far the purge is.
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_key(key, version)));
        }
        for (path, chain) in self.dirs.range((Unbounded, Unbounded)) {
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_dir(path, version)));
        }
        for alarm in self.alarms.keys() {
            add(parts([alarm.member, alarm.kind as u64]));
        }
        digest
    }
}
