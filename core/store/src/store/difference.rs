//! Compares what two stores hold for their clients.
//!
//! The structs are destructured without `..`, so that a new field does not compile until someone
//! has decided whether it counts.

use alloc::collections::BTreeMap;
use core::ops::Bound::Unbounded;

use super::Store;
use crate::chain::Chain;
use crate::map::KeyMap;
use crate::{Difference, DirVersion, KeyVersion, Lease, StatePart, Value, ValueAt};

impl Difference {
    fn compare_keys(&mut self, ours: &KeyMap<Chain<KeyVersion>>, other: &Store) {
        for (key, chain) in ours.range((Unbounded, Unbounded)) {
            let Some(version) = chain.live() else { continue };
            let theirs = other.keys.get(key).and_then(Chain::live);
            self.compare(StatePart::Key(key.clone()), version, theirs, is_same_key);
        }
    }

    fn compare_directories(&mut self, ours: &KeyMap<Chain<DirVersion>>, other: &Store) {
        for (path, chain) in ours.range((Unbounded, Unbounded)) {
            let Some(version) = chain.live() else { continue };
            let theirs = other.dirs.get(path).and_then(Chain::live);
            self.compare(StatePart::Directory(path.clone()), version, theirs, is_same_directory);
        }
    }

    fn compare_leases(&mut self, ours: &BTreeMap<i64, Lease>, other: &Store) {
        for (id, lease) in ours {
            self.compare(StatePart::Lease(*id), lease, other.leases.get(id), is_same_lease);
        }
    }
}

impl Store {
    /// Returns what clients would lose if `other` replaced this store.
    ///
    /// Revisions, past versions and the remaining time of a TTL do not count, because a restore
    /// changes them. Values are compared by length and checksum.
    pub fn difference(&self, other: &Self) -> Difference {
        let Self {
            keys,
            dirs,
            leases,
            auth,
            // Revisions and past versions.
            history: _,
            authors: _,
            undo_marks: _,
            revision: _,
            compacted: _,
            purged: _,
            purged_changes: _,
            unpurged: _,
            // A cluster raises its alarms again, and a migration copies from its source again.
            alarms: _,
            mirror: _,
            // Derived from the other fields, or local to a member.
            lease_times: _,
            deadlines: _,
            paused_deadlines: _,
            live_bytes: _,
            obsolete: _,
            memory: _,
            live_memory: _,
            lease_keys_memory: _,
            digest: _,
            written: _,
            versions: _,
            segment_bytes: _,
            unsynced: _,
            is_paused: _,
        } = self;
        let mut difference = Difference::default();
        difference.compare_keys(keys, other);
        difference.compare_directories(dirs, other);
        difference.compare_leases(leases, other);
        auth.add_difference(&other.auth, &mut difference);
        difference
    }
}

fn is_same_key(ours: &KeyVersion, theirs: &KeyVersion) -> bool {
    content(ours) == content(theirs)
        && ours.expiry().lease() == theirs.expiry().lease()
        && ours.expiry().deadline().is_some() == theirs.expiry().deadline().is_some()
}

/// The length and checksum of a version's value.
fn content(version: &KeyVersion) -> (u32, u32) {
    let at = match &*version.value() {
        Value::Inline(bytes) => ValueAt::of(0, 0, bytes),
        Value::Logged(at) => *at,
        Value::Unsynced(value) => value.within,
    };
    (at.len, at.crc)
}

fn is_same_directory(ours: &DirVersion, theirs: &DirVersion) -> bool {
    let DirVersion {
        deadline,
        revision: _,
        sub: _,
        v2_event: _,
        tombstone: _,
        created: _,
        modified: _,
    } = ours;
    deadline.is_some() == theirs.deadline.is_some()
}

fn is_same_lease(ours: &Lease, theirs: &Lease) -> bool {
    // Each key is compared with its lease.
    let Lease { ttl_s, ends: _, keys: _ } = ours;
    *ttl_s == theirs.ttl_s
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;
    use crate::auth::{Access, Role, User};
    use crate::{Auth, KeyEnd, KeyRange};

    fn store_with(is_enabled: bool, roles: Vec<(String, Role)>, password: &str) -> Store {
        let mut user = User::default();
        user.password = Some(password.into());
        let auth = Auth::imported(is_enabled, 1, roles, [("ann".into(), user)]);
        Store { auth, ..Store::default() }
    }

    #[test]
    fn leases_users_roles_and_the_auth_switch_are_compared() {
        let all = KeyRange { start: Default::default(), end: KeyEnd::Open };
        let reader = Role::from([(all, Access { read: true, write: false })]);
        let roles = vec![("auditor".into(), Role::new()), ("reader".into(), reader)];
        let mut ours = store_with(true, roles, "new");
        ours.leases.insert(7, Lease { ttl_s: 5, ends: None, keys: Default::default() });
        let theirs = store_with(false, vec![("reader".into(), Role::new())], "old");

        let difference = ours.difference(&theirs);
        assert_eq!(difference.missing, [StatePart::Lease(7), StatePart::Role("auditor".into())]);
        let changed = [
            StatePart::AuthEnabled(true),
            StatePart::User("ann".into()),
            StatePart::Role("reader".into()),
        ];
        assert_eq!(difference.changed, changed);
        assert_eq!(theirs.difference(&ours).missing, []);
        assert_eq!(ours.difference(&ours), Difference::default());
    }
}
